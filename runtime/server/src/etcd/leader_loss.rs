//! Leader loss: when a stream ends whose client requires a leader.
//!
//! The group's events say that the leader is gone, and its status says later whether it still is. The two are
//! published one after the other, so the status is never read in answer to an event: it may be the one from before.

use std::time::Duration;

use polyraft::GroupEvent;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::sleep;

/// Resolves once the replica is still without a leader `timeout` after it has lost one.
pub(super) async fn leader_lost(
    mut events: Receiver<GroupEvent>,
    is_leaderless: impl Fn() -> bool,
    timeout: Duration,
) {
    if !is_leaderless() {
        // The loss may have been raised just before the subscription, and not be in the status yet.
        let missed = async {
            sleep(timeout).await;
            if !is_leaderless() {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = next_loss(&mut events) => {}
            () = missed => {}
        }
    }
    loop {
        sleep(timeout).await;
        if is_leaderless() {
            return;
        }
        next_loss(&mut events).await;
    }
}

/// Resolves when the leader is lost, or may have been.
async fn next_loss(events: &mut Receiver<GroupEvent>) {
    loop {
        match events.recv().await {
            Ok(GroupEvent::LeaderChanged { leader: None, .. }) | Err(RecvError::Lagged(_)) => {
                return;
            }
            Ok(_) => {}
            Err(RecvError::Closed) => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use polyraft::Term;
    use tokio::sync::broadcast;
    use tokio::time::Instant;

    use super::*;

    /// What the group does, in its own order.
    #[derive(Clone, Copy)]
    enum Step {
        RaisesLoss,
        PublishesLoss,
        PublishesLeader,
    }

    /// The second at which a stream with a timeout of 3 s ends, if the group takes each step at its second.
    async fn end_of_stream(steps: &[(u64, Step)]) -> Option<u64> {
        let (began, is_leaderless) = (Instant::now(), Cell::new(false));
        let (raised, events) = broadcast::channel(4);
        let group = async {
            for (second, step) in steps {
                tokio::time::sleep_until(began + Duration::from_secs(*second)).await;
                match step {
                    Step::RaisesLoss => {
                        let lost = GroupEvent::LeaderChanged { term: Term::new(2), leader: None };
                        raised.send(lost).unwrap();
                    }
                    Step::PublishesLoss => is_leaderless.set(true),
                    Step::PublishesLeader => is_leaderless.set(false),
                }
            }
            sleep(Duration::from_secs(100)).await;
        };
        tokio::select! {
            () = leader_lost(events, || is_leaderless.get(), Duration::from_secs(3)) => {
                Some(began.elapsed().as_secs())
            }
            () = group => None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_loss_counts_though_the_status_follows_its_event() {
        let late = [(10, Step::RaisesLoss), (11, Step::PublishesLoss)];
        assert_eq!(end_of_stream(&late).await, Some(13));
        let raised_before_the_stream = [(1, Step::PublishesLoss)];
        assert_eq!(end_of_stream(&raised_before_the_stream).await, Some(6));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_outlives_an_election() {
        let election =
            [(10, Step::RaisesLoss), (10, Step::PublishesLoss), (12, Step::PublishesLeader)];
        assert_eq!(end_of_stream(&election).await, None);
        let again = [&election[..], &[(20, Step::RaisesLoss), (20, Step::PublishesLoss)]].concat();
        assert_eq!(end_of_stream(&again).await, Some(23));
    }
}
