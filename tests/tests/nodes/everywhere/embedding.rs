//! Sessions, leader guards, events, feeds and typed calls, one rule at a time. The workload `sessions` has them under faults.

use polyraft::typed::{CallError, Json, Machine, Prost, Typed};
use polyraft::{FeedError, GroupEvent, GroupHandle, Health, LogIndex, Role};
use polyraft_actors::runtime::guard::KillMode;
use polyraft_actors::runtime::mailbox::ActorKind;
use polyraft_tests::harness::actor_kill::kill_of;
use tokio::sync::broadcast::error::RecvError;

use super::*;

/// Emits each command, and answers with it.
struct Echo;

impl StateMachine for Echo {
    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        state.emit(command.to_vec().into())?;
        match command {
            b"reject" => Err(ApplyError::reject("as asked")),
            b"fault" => Err(ApplyError::other("as asked")),
            _ => Ok(Response::Accepted(command.to_vec().into())),
        }
    }

    fn query(&self, _: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        panic!("feeds and guards do not ask the machine")
    }

    fn feed_bytes_max(&self) -> u64 {
        2 << 20
    }
}

/// The group is on nodes 1 to 3.
async fn start_with<M: StateMachine>(machine: fn() -> M) -> (MemoryCluster, [GroupHandle; 5]) {
    let mut options = MemoryOptions::new(Threads::One, 1);
    options.machine = Arc::new(move |_, _| Box::new(machine()));
    let (cluster, _) = start(options, &[1, 2, 3]).await;
    let groups =
        [1, 2, 3, 4, 5].map(|node| cluster.node(node).api.group(NAME).expect("it is known"));
    (cluster, groups)
}

#[test]
fn a_session_answers_a_retry_on_any_node_and_names_each_mistake() {
    simulate(async {
        let (cluster, groups) = start_with(|| Echo).await;
        let refusal = async |name: &str, sequence, command: Vec<u8>| {
            groups[4].with_session(name, sequence).propose(command).await.unwrap_err().to_string()
        };
        assert!(refusal("a", 0, vec![]).await.contains("never opened"));
        assert_eq!(groups[4].open_session("a").await, Ok(0));
        groups[0].with_session("a", 4).propose_batch(vec!["x".into(); 2]).await.unwrap();
        let atomic = groups[0].with_session("a", 4).propose_atomic(vec!["x".into(); 2]).await;
        assert!(matches!(atomic, Err(ProposeError::StaleSequence { .. })), "{atomic:?}");
        let commands = || vec!["one".into(), "reject".into()];
        let first = groups[0].with_session("a", 5).propose_batch(commands()).await.unwrap();
        for group in &groups {
            assert_eq!(group.with_session("a", 5).propose_batch(commands()).await.unwrap(), first);
            assert_eq!(group.open_session("a").await, Ok(6));
        }
        assert!(refusal("a", 4, vec![]).await.contains("4 is used up; the session goes on from 6"));
        assert!(refusal("a", 5, vec![]).await.contains("5 is used up"));
        assert!(refusal(&"n".repeat(256), 0, vec![]).await.contains("name of 256 bytes"));
        let largest = vec![1; COMMAND_BYTES_MAX];
        let index = groups[0].with_session("a", 6).propose(largest.clone()).await.unwrap().index;
        assert!(refusal("a", 6, largest).await.contains(&format!("applied at entry {index},")));
        cluster.stop().await;
    });
}

#[test]
fn a_guard_ends_for_every_cause_and_its_node_says_so() {
    for cause in ["transfer", "isolation", "panic", "fault", "removal", "stop"] {
        simulate(async {
            let (cluster, groups) = start_with(|| Echo).await;
            let (group, node) = (&groups[0], cluster.node(1));
            node.api.move_leader(group.id(), node.id).await.unwrap();
            let (guard, mut events) = (group.lead().await.unwrap(), node.api.subscribe());
            guard.group().propose("duty").await.unwrap();
            assert_eq!(guard.run(sleep(DEADLINE)).await, Some(()));
            let strike = async {
                match cause {
                    "transfer" => assert!(group.transfer_leader(NodeId::new(2))),
                    "isolation" => cluster.isolate(1, true),
                    "panic" => {
                        drop(kill_of(&node.parts, group.id(), ActorKind::Group, KillMode::Panic))
                    }
                    "fault" => drop(group.propose("fault").await.unwrap_err()),
                    "removal" => node.api.remove_group(group.id()).await.unwrap(),
                    _ => node.api.stop().await,
                }
            };
            assert!(tokio::join!(timeout(WAIT_MAX, guard.ended()), strike).0.is_ok(), "{cause}");
            let is_end = |(id, event)| {
                id == group.id() && matches!(event, GroupEvent::BecameFollower { .. })
            };
            while !is_end(timeout(WAIT_MAX, events.recv()).await.expect(cause).expect(cause)) {}
            assert_ne!((group.status().role, group.status().term), (Role::Leader, guard.term()));
            let late = guard.group().propose("duty").await.unwrap_err();
            match cause {
                "transfer" | "panic" => assert_eq!(late.as_str(), "deposed"),
                "removal" | "stop" => assert!(group.lead().await.is_none()),
                _ => assert!(!guard.is_held()),
            }
            cluster.stop().await;
        });
    }
}

#[test]
fn events_follow_a_group_from_its_creation_to_its_removal() {
    simulate(async {
        let (cluster, _) = start_with(|| Echo).await;
        let [one, five] = [1, 5].map(|node| &cluster.node(node).api);
        let mut far = five.subscribe();
        let id = one.add_group("new", on(&[1])).await.unwrap();
        let mut near = one.group("new").unwrap().subscribe();
        while !matches!(near.recv().await.unwrap(), GroupEvent::BecameLeader { .. }) {}
        while far.recv().await.unwrap() != (id, GroupEvent::GroupCreated { name: "new".into() }) {}
        one.remove_group(id).await.unwrap();
        let (again, same) = tokio::join!(one.ensure_group("new"), five.ensure_group("new"));
        assert!(same.unwrap().id() == again.as_ref().unwrap().id() && again.unwrap().id() != id);
        while far.recv().await.unwrap() != (id, GroupEvent::GroupRemoved) {}
        while near.recv().await.unwrap() != GroupEvent::GroupRemoved {}
        assert_eq!(near.recv().await, Err(RecvError::Closed));
        cluster.stop().await;
    });
}

/// The leader still receives the changes, but nobody hears it.
#[test]
fn changes_succeed_while_the_registry_loses_its_leader() {
    simulate(async {
        let (cluster, groups) = start_with(|| Echo).await;
        sleep(DEADLINE).await;
        let leader = cluster.leader(polyraft::REGISTRY_GROUP, WAIT_MAX).await;
        let others = || cluster.nodes.iter().filter(|node| node.id.get() != leader);
        others().for_each(|node| cluster.network.cut(NodeId::new(leader), node.id));
        let node = &others().next().unwrap().api;
        let (ensured, added, removed) = tokio::join!(
            node.ensure_group("new"),
            node.add_group("other", on(&[1, 2, 3])),
            node.remove_group(groups[0].id())
        );
        assert_eq!((ensured.map(drop), added.map(drop), removed), (Ok(()), Ok(()), Ok(())));
        cluster.stop().await;
    });
}

#[test]
fn calls_say_that_their_group_is_faulted_long_before_their_deadline() {
    simulate(async {
        let (cluster, groups) = start_with(|| Echo).await;
        let (group, began) = (groups[0].id(), Instant::now());
        let groups = groups.map(|handle| handle.with_deadline(WAIT_MAX * 10));
        assert_eq!(groups[4].propose("fault").await, Err(ProposeError::Unknown { group }));
        let is_faulted = |it: &&GroupHandle| matches!(it.status().health, Health::Faulted(_));
        let faulted = groups.iter().find(is_faulted).expect("it was applied");
        for handle in [faulted, &groups[3]] {
            assert_eq!(handle.propose("late").await, Err(ProposeError::Faulted { group }));
        }
        assert!(began.elapsed() < WAIT_MAX / 2, "{:?}", began.elapsed());
        let node = &cluster.node(1).api;
        node.ready(WAIT_MAX).await.expect("other groups can be served");
        assert!(node.unready().iter().any(|why| why.starts_with(NAME)), "{:?}", node.unready());
        let stop = async {
            sleep(Duration::from_secs(1)).await;
            node.stop().await;
        };
        let (ready, ()) = tokio::join!(node.ready(WAIT_MAX), stop);
        assert!(ready.is_err(), "it stopped while it waited for the group");
        cluster.stop().await;
    });
}

#[test]
fn waiting_calls_end_when_their_node_is_removed_or_stops() {
    simulate(async {
        let (cluster, groups) = start_with(|| Echo).await;
        let remove = cluster.node(1).api.remove_node(NodeId::new(5), false);
        let (led, removed) = tokio::join!(timeout(WAIT_MAX, groups[4].lead()), remove);
        assert_eq!(removed, Ok(()));
        assert!(led.is_ok_and(|guard| guard.is_none()));
        cluster.isolate(4, true);
        let (alone, began) = (&cluster.node(4).api, Instant::now());
        assert!(alone.ensure_group("").await.unwrap_err().to_string().contains("1 to 255 bytes"));
        let stop = async {
            sleep(Duration::from_millis(100)).await;
            alone.stop().await;
        };
        let (ensured, ()) = tokio::join!(alone.ensure_group("new"), stop);
        assert!(ensured.unwrap_err().to_string().contains("out of service"));
        assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
        cluster.stop().await;
    });
}

#[test]
fn a_feed_has_whole_entries_and_says_why_it_cannot_go_on() {
    simulate(async {
        let (cluster, groups) = start_with(|| Echo).await;
        let large: Vec<Bytes> = (0..15).map(|byte| vec![byte; 100_000].into()).collect();
        groups[0].propose_atomic(vec!["undone".into(), "reject".into()]).await.unwrap();
        let first = groups[0].propose_batch(large.clone()).await.unwrap().index;
        let mut feeds = [0, 4].map(|node| groups[node].feed(LogIndex::ZERO));
        for feed in &mut feeds {
            assert!(feed.next().await.is_ok_and(|it| it.index == first && it.changes == large));
            assert!(timeout(WAIT_MAX, feed.next()).await.is_err(), "an idle group is no error");
        }
        for (node, feed) in [1, 5].into_iter().zip(&mut feeds) {
            cluster.isolate(node, true);
            let impatient = async {
                loop {
                    if let Ok(next) = timeout(DEADLINE / 5, feed.next()).await {
                        return next;
                    }
                }
            };
            assert!(matches!(
                timeout(WAIT_MAX, impatient).await,
                Ok(Err(FeedError::Unavailable(_)))
            ));
            cluster.isolate(node, false);
        }
        let (group, after) = (groups[0].id(), LogIndex::ZERO);
        cluster.node(1).api.move_group(group, on(&[3, 4, 5])).await.unwrap();
        let second = groups[2].propose_batch(large).await.unwrap().index;
        assert_eq!(
            groups[2].feed(after).next().await,
            Err(FeedError::Trimmed { group, after, kept_after: first })
        );
        wait_until("the move", WAIT_MAX, || !groups[0].is_here()).await;
        for feed in &mut feeds {
            assert_eq!(feed.next().await.unwrap().index, second);
        }
        cluster.node(1).api.remove_group(group).await.unwrap();
        for feed in &mut feeds {
            assert_eq!(feed.next().await, Err(FeedError::Closed { group }));
        }
        cluster.stop().await;
    });
}

macro_rules! root {
    ($name:ident, $format:ty) => {
        struct $name;

        impl Machine for $name {
            type Format = $format;
            type Command = f64;
            type Output = f64;
            type Query = String;
            type Answer = u64;

            fn apply(
                &mut self,
                _: &mut dyn State,
                _: &ApplyContext,
                of: f64,
            ) -> Result<f64, ApplyError> {
                (of >= 0.0).then(|| of.sqrt()).ok_or(ApplyError::reject("negative"))
            }

            fn query(&self, _: &dyn State, text: String) -> Result<u64, ApplyError> {
                text.parse().map_err(ApplyError::other)
            }
        }
    };
}
root!(JsonRoot, Json);
root!(ProstRoot, Prost);

#[test]
fn typed_calls_tell_rejections_from_failures_and_send_nothing_unreadable() {
    simulate(async {
        let (cluster, groups) = start_with(|| Typed(JsonRoot)).await;
        let root = groups[4].typed::<JsonRoot>();
        assert!(matches!(root.propose(&f64::NAN).await, Err(CallError::Request(_))));
        assert_eq!(root.propose(&-1.0).await.unwrap_err().to_string(), "rejected: negative");
        for square in (0..50).map(|it| f64::from(it) / 7.0) {
            assert_eq!(root.propose(&square).await.unwrap(), square.sqrt());
        }
        assert!(root.read(&"x".into()).await.unwrap_err().to_string().contains("invalid digit"));
        cluster.stop().await;
        let (cluster, groups) = start_with(|| Typed(ProstRoot)).await;
        let root = groups[0].typed::<ProstRoot>();
        assert_eq!(
            (root.propose(&9.0).await.unwrap(), root.read(&"7".into()).await.unwrap()),
            (3.0, 7)
        );
        cluster.stop().await;
    });
}
