//! Cells and their lookup.

use polyraft_core::entry::{Configuration, Member};
use polyraft_core::ids::ReplicaId;
use polyraft_core::ports::GroupIdentity;
use polyraft_core::status::initial_status;
use tokio::sync::broadcast::error::TryRecvError;

use super::*;

/// Goal: a faulted group stays faulted. Method: its last incarnation publishes itself once more.
#[test]
fn a_dying_incarnation_cannot_undo_a_fault() {
    let identity = GroupIdentity { name: "g".into(), replica: ReplicaId::new(101) };
    let status = initial_status(GroupId::new(1), &identity, Configuration::default());
    let cell = GroupCell::new(status.clone());
    cell.publish(
        GroupStatus { health: Health::Healthy, ..status.clone() },
        &ApplyProgress::default(),
    );
    assert_eq!(cell.status().health, Health::Healthy);
    cell.publish_health(Health::Faulted("a reason".into()));
    cell.publish(GroupStatus { health: Health::Healthy, ..status }, &ApplyProgress::default());
    assert_eq!(cell.status().health, Health::Faulted("a reason".into()));
}

/// Goal: the published applied index never falls. Method: a worker is faster than the group's turn.
#[test]
fn a_status_does_not_undo_what_a_worker_has_published() {
    let identity = GroupIdentity { name: "g".into(), replica: ReplicaId::new(101) };
    let status = initial_status(GroupId::new(1), &identity, Configuration::default());
    let (cell, progress) = (GroupCell::new(status.clone()), ApplyProgress::default());
    progress.reach(LogIndex::new(7));
    cell.publish_applied(LogIndex::new(7));
    cell.publish(status, &progress);
    assert_eq!(cell.status().applied, LogIndex::new(7));
}

#[test]
fn state_files_stay_cached_on_a_leader_and_for_a_while_after_a_read() {
    let identity = GroupIdentity { name: "g".into(), replica: ReplicaId::new(101) };
    let status = initial_status(GroupId::new(1), &identity, Configuration::default());
    let cell = GroupCell::new(status.clone());
    cell.publish_time(1_000);
    assert!(!cell.has_file_readers());
    cell.note_file_read();
    cell.publish_time(999 + READERS_STAY_MS);
    assert!(cell.has_file_readers());
    cell.publish_time(1_000 + READERS_STAY_MS);
    assert!(!cell.has_file_readers());
    cell.publish(GroupStatus { role: Role::Leader, ..status }, &ApplyProgress::default());
    assert!(cell.has_file_readers());
}

/// Goal: a restart names the actor that died first. Method: the deaths of one incarnation, in the
/// order in which they are reported, and one of the next.
#[test]
fn a_restart_names_the_actor_that_died_first() {
    let identity = GroupIdentity { name: "g".into(), replica: ReplicaId::new(101) };
    let cell = GroupCell::new(initial_status(GroupId::new(1), &identity, Configuration::default()));
    let restarted = |lives: u64| {
        cell.incarnations.store(lives, Ordering::Relaxed);
        cell.restarted()
    };
    assert_eq!(restarted(1), None, "a first incarnation is no restart");
    for actor in [ActorKind::Applier, ActorKind::Group, ActorKind::Batcher] {
        cell.note_down(Incarnation::new(7), actor);
    }
    assert_eq!(restarted(2), Some(GroupEvent::ActorRestarted { actor: "applier", lives: 2 }));
    cell.note_down(Incarnation::new(8), ActorKind::Batcher);
    assert_eq!(restarted(3), Some(GroupEvent::ActorRestarted { actor: "batcher", lives: 3 }));
}

fn event(term: u64) -> GroupEvent {
    GroupEvent::BecameLeader { term: Term::new(term) }
}

/// Goal: EV-2. Method: more events than are kept, to one who reads them and one who does not.
#[test]
fn a_subscriber_that_falls_behind_is_told_how_far_and_holds_nobody_up() {
    let identity = GroupIdentity { name: "g".into(), replica: ReplicaId::new(101) };
    let cell = GroupCell::new(initial_status(GroupId::new(1), &identity, Configuration::default()));
    let (mut prompt, mut late) = (cell.subscribe(), cell.subscribe());
    let (events, kept) = (1_000, events::EVENTS_BUFFERED as u64);
    for term in 1..=events {
        cell.raise(event(term));
        assert_eq!(prompt.try_recv(), Ok(event(term)), "who keeps up misses nothing");
    }
    assert_eq!(late.try_recv(), Err(TryRecvError::Lagged(events - kept)));
    for term in events - kept + 1..=events {
        assert_eq!(late.try_recv(), Ok(event(term)), "what is kept comes in order");
    }
    assert_eq!(late.try_recv(), Err(TryRecvError::Empty));
    cell.raise(event(events + 1));
    assert_eq!(late.try_recv(), Ok(event(events + 1)), "and then it is like the others");
}

fn insert(directory: &Directory, id: u64, name: &str) -> bool {
    let identity = GroupIdentity { name: name.to_owned(), replica: ReplicaId::new(101) };
    let group = GroupId::new(id);
    let status = initial_status(group, &identity, Configuration::default());
    directory.insert_group(group, status).1
}

#[test]
fn groups_are_found_by_name_until_they_are_removed() {
    let directory = Directory::default();
    assert!(insert(&directory, 1, "a") && insert(&directory, 2, "b"));
    assert!(!insert(&directory, 1, "a"));
    let named = |name| directory.group_named(name).map(|(id, _)| id);
    assert_eq!((named("a"), named("b")), (Some(GroupId::new(1)), Some(GroupId::new(2))));
    directory.remove_group(GroupId::new(1));
    assert_eq!((named("a"), named("b")), (None, Some(GroupId::new(2))));
    assert!(insert(&directory, 3, "a"));
    assert_eq!(named("a"), Some(GroupId::new(3)));
}

#[test]
fn a_cell_that_is_replaced_or_removed_wakes_its_callers() {
    let (directory, group) = (Directory::default(), GroupId::new(1));
    let watch = |replica| {
        let identity = GroupIdentity { name: "g".into(), replica: ReplicaId::new(replica) };
        let status = initial_status(group, &identity, Configuration::default());
        directory.insert_group(group, status).0.watch()
    };
    let (first, second) = (watch(1), watch(2));
    assert_eq!(first.borrow().health, Health::Stopped);
    assert!(!second.borrow().health.is_out());
    directory.remove_group(group);
    assert_eq!(second.borrow().health, Health::Stopped);
}

/// Goal: callers are served by a replica that is a member again, or that took another one's place.
#[test]
fn a_replica_has_left_only_while_it_is_no_member() {
    let (directory, group) = (Directory::default(), GroupId::new(1));
    let status = |replica, members: &[u64]| {
        let identity = GroupIdentity { name: "g".into(), replica: ReplicaId::new(replica) };
        let member = |id: &u64| Member { replica: ReplicaId::new(*id), node: NodeId::new(*id) };
        let configuration = Configuration::initial(members.iter().map(member).collect());
        initial_status(group, &identity, configuration)
    };
    let (cell, _) = directory.insert_group(group, status(3, &[1, 2]));
    for (members, has_left) in [(&[1, 2][..], true), (&[1, 2, 3], false), (&[1, 2], true)] {
        cell.publish(status(3, members), &ApplyProgress::default());
        assert_eq!(cell.has_left(), has_left, "{members:?}");
    }
    let (next, is_new) = directory.insert_group(group, status(4, &[1, 2, 4]));
    assert!(is_new && !next.has_left(), "replica 3 never came to be");
    next.mark_stored();
    assert!(!directory.insert_group(group, status(5, &[5])).1);
}
