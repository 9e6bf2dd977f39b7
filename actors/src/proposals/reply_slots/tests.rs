use std::time::Duration;

use bytes::Bytes;
use polyraft_core::ids::GroupId;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};

use super::*;
use crate::testing::paused;

fn after(seconds: u64) -> Instant {
    Instant::now() + Duration::from_secs(seconds)
}

fn one(sub_index: u32) -> Outcome {
    Outcome::One(LogIndex::new(7), Term::new(2), sub_index, Response::Accepted(Bytes::new()))
}

async fn sub_index(answer: Answer) -> u32 {
    answer.await.unwrap().unwrap().first_sub_index
}

#[test]
fn calls_share_blocks_and_each_gets_its_own_outcome() {
    paused(async {
        let (replies, answers): (Vec<_>, Vec<_>) = (0..40).map(|_| slot(after(1))).unzip();
        let blocks = answers.chunk_by(|one, next| Arc::ptr_eq(&one.block, &next.block));
        assert_eq!(blocks.map(<[_]>::len).collect::<Vec<_>>(), [16, 16, 8]);
        let callers: Vec<_> = answers.into_iter().map(sub_index).map(tokio::spawn).collect();
        sleep(Duration::from_millis(1)).await;
        let began = Instant::now();
        for (number, mut reply) in replies.into_iter().enumerate().rev() {
            reply.send(one(number as u32));
        }
        for (number, caller) in (0..).zip(callers) {
            assert_eq!(caller.await.unwrap(), number);
        }
        assert_eq!(began.elapsed(), Duration::ZERO, "none needed the alarm");
    });
}

#[test]
fn an_error_arrives_and_a_dropped_reply_is_told() {
    paused(async {
        let [(mut refused, first), (dropped, second)] = [after(1); 2].map(slot);
        let error = ProposeError::Stopped { group: GroupId::new(1) };
        refused.send(Outcome::Any(Err(error.clone())));
        drop((refused, dropped));
        assert_eq!((first.await, second.await), (Ok(Err(error)), Err(NoAnswer::Dropped)));
    });
}

#[test]
fn each_call_times_out_at_its_own_time() {
    paused(async {
        let call = |until| {
            let (reply, answer) = slot(until);
            tokio::spawn(async move {
                assert_eq!(answer.await, Err(NoAnswer::TimedOut));
                assert_eq!(Instant::now(), until);
                drop(reply);
            })
        };
        for caller in [3, 5, 1, 3, 0, 2].map(after).map(call) {
            caller.await.unwrap();
        }
    });
}

#[test]
fn a_call_outlasts_the_one_that_set_the_alarm() {
    paused(async {
        let [first, (mut reply, answer), (_kept, unpolled)] = [1, 9, 9].map(after).map(slot);
        drop(first);
        let caller = tokio::spawn(sub_index(answer));
        sleep(Duration::from_secs(5)).await;
        reply.send(one(4));
        assert_eq!(caller.await.unwrap(), 4);
        let unanswered = timeout(Duration::from_secs(5), unpolled).await;
        assert_eq!(unanswered, Ok(Err(NoAnswer::TimedOut)), "it waits only after the alarm");
    });
}

#[test]
fn a_call_that_moves_to_another_task_wakes_that() {
    paused(async {
        let (mut reply, mut answer) = slot(after(9));
        timeout(Duration::from_secs(1), &mut answer).await.unwrap_err();
        let caller = tokio::spawn(sub_index(answer));
        sleep(Duration::from_secs(1)).await;
        reply.send(one(4));
        assert_eq!(timeout(Duration::from_secs(1), caller).await.unwrap().unwrap(), 4);
    });
}

#[test]
fn a_call_needs_no_other_runtime_of_its_thread() {
    let runtime = || Builder::new_current_thread().enable_time().start_paused(true).build();
    let [idle, running]: [Runtime; 2] = [(); 2].map(|()| runtime().unwrap());
    let _waiting = idle.block_on(async { slot(after(1)) });
    running.block_on(async {
        let until = after(2);
        let (_reply, answer) = slot(until);
        let caller = timeout(Duration::from_secs(9), tokio::spawn(answer));
        assert_eq!(caller.await.unwrap().unwrap(), Err(NoAnswer::TimedOut));
    });
}

#[test]
fn a_block_ends_with_its_calls() {
    paused(async {
        let (mut reply, answer) = slot(after(1));
        let block = Arc::downgrade(&answer.block);
        reply.send(one(0));
        sub_index(answer).await;
        assert!(block.upgrade().is_none());
    });
}
