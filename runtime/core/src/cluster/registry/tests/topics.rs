//! Topics, layouts, the feed and the balancer, on a registry of cluster version 6.

use std::time::Duration;

use super::*;
use crate::cluster::balancer::{self, BalanceConfig, Balancer, GroupUsage, Usage};
use crate::cluster::cluster_version::{WITH_BACKUPS, WITH_MACHINES};
use crate::cluster::placement::{Assignment, Domain, NodeLabels, Spread};
use crate::cluster::planner::{self, Measure};
use crate::cluster::registry::feed::{Reader, Update};
use crate::cluster::topic::TopicSpec;
use crate::time::Moment;

/// A node in each of these datacentres.
fn labelled(datacenters: &[&str]) -> Log {
    let mut log = bootstrapped(datacenters.len() as u64);
    let nodes = log.registry().nodes().keys().copied().collect();
    log.apply(&Command::RaiseVersion { version: WITH_TOPICS, nodes }).unwrap();
    for (id, name) in (1..).zip(datacenters) {
        let labels = NodeLabels { datacenter: (*name).into(), ..NodeLabels::default() };
        let profile = NodeProfile { labels, replicas_max: 1_000, ..NodeProfile::default() };
        log.apply(&LayoutCommand::SetProfile(node(id), profile).into()).unwrap();
    }
    log
}

/// Of nodes 1 to `up`, each of which leads what it should.
fn usages(registry: &Registry, up: u64) -> BTreeMap<NodeId, Usage> {
    let usage = |node| {
        let led = registry.groups().keys().filter(|id| registry.layout(**id).leader == Some(node));
        (
            node,
            Usage { led: led.map(|id| (*id, GroupUsage::default())).collect(), ..Usage::default() },
        )
    };
    (1..=up).map(node).map(usage).collect()
}

fn command(log: &Log, drafts: &[TopicDraft], up: u64) -> Result<Command, MetadataError> {
    let cluster = balancer::cluster(log.registry(), &usages(log.registry(), up));
    log.registry().place_drafts(drafts, &cluster).map(Command::PutTopics)
}

fn creation(log: &Log, specs: &[TopicSpec], up: u64) -> Result<Command, MetadataError> {
    let mut ids = (u128::from(log.registry().revision()) << 8..).map(TopicId::new);
    command(log, &TopicDraft::create(specs.to_vec(), 1, || ids.next().unwrap())?, up)
}

fn create(log: &mut Log, spec: TopicSpec, up: u64) -> Topic {
    log.apply(&creation(log, std::slice::from_ref(&spec), up).unwrap()).unwrap();
    log.registry().topic(&spec.name).unwrap().clone()
}

fn spec(name: &str) -> TopicSpec {
    TopicSpec::new(name, "log")
}

#[test]
fn bad_topics_are_refused_by_value_and_rule() {
    let mut log = labelled(&["a"; 3]);
    let topic = create(&mut log, spec("old").partitions(2), 3);
    let all = [1, 2, 3].map(node);
    for (bad, why) in [
        (spec("good"), "\"good\" appears twice"),
        (spec("old"), "\"old\" exists already"),
        (spec(".."), "topic name \"..\""),
        (TopicSpec::new("t", "a/b"), "kind \"a/b\""),
        (spec("t").partitions(0), "0 partitions"),
        (spec("t").partitions(10_000), "10001 partitions"),
        (spec("t").voters(8), "8 voters"),
        (spec("t").min_in_sync(4), "min_in_sync is 4"),
        (spec("t").metadata(vec![0; 16_385]), "metadata: 16385 bytes"),
        (spec("t").pin(0, all).pin(0, all), "partition 0 exists already or appears twice"),
        (spec("t").pin(1, all), "partition 1 is out of range"),
        (spec("t").pin(0, [1, 1, 2].map(node)), "pinned to 2 different nodes"),
        (spec("t").pin(0, [1, 2, 9].map(node)), "node 9"),
    ] {
        let error = creation(&log, &[spec("good"), bad], 3).unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
    let grow =
        |indexes: [u32; 2]| TopicDraft::grow(&topic, indexes.map(Into::into).into(), 2).err();
    assert_eq!(grow([3, 2]), None);
    assert_eq!(
        [[1, 2], [3, 3]].map(grow),
        [1, 3].map(|it| Some(MetadataError::DuplicatePartition(it)))
    );
    assert_eq!(grow([2, 4]), Some(MetadataError::PartitionIndex { index: 4, partitions: 4 }));
}

#[test]
fn of_two_racing_changes_one_wins_whole_and_its_retry_gets_the_same_answer() {
    let mut log = labelled(&["a"; 3]);
    let late = creation(&log, &[spec("other"), spec("t")], 3).unwrap();
    log.apply(&LayoutCommand::Resume.into()).unwrap();
    let topic = create(&mut log, spec("t"), 3);
    let grow = |request| {
        command(&log, &[TopicDraft::grow(&topic, vec![1.into()], request).unwrap()], 3).unwrap()
    };
    let [first, second] = [7, 8].map(grow);
    let (answer, rows) = (log.apply(&first).unwrap(), log.rows.clone());
    assert_eq!(log.apply(&first), Ok(answer));
    for lost in [second, late, Command::DeleteTopic(topic.id(), topic.epoch())] {
        assert_eq!(log.apply(&lost), Err(Refusal::Outdated));
    }
    let group = FIRST_GROUP;
    assert_eq!(log.apply(&Command::RemoveGroup { group }), Err(Refusal::Partition(group)));
    assert_eq!(
        log.apply(&Command::MoveGroup { group, placement: on(&[1]) }),
        Err(Refusal::BelowMinimum(group))
    );
    assert_eq!(log.rows, rows);
}

#[test]
fn a_late_retry_does_not_bring_a_deleted_topic_back() {
    let mut log = labelled(&["a"]);
    let retry = creation(&log, &[spec("t").voters(1)], 1).unwrap();
    let topic = create(&mut log, spec("t").voters(1), 1);
    let replica = log.group(FIRST_GROUP).first[0].replica;
    log.apply(&Command::DeleteTopic(topic.id(), topic.epoch())).unwrap();
    log.apply(&Command::ReplicaGone { group: FIRST_GROUP, replica }).unwrap();
    assert_eq!(log.apply(&retry), Err(Refusal::Outdated));
}

#[test]
fn the_minimum_never_rises_before_the_voters_are_there() {
    let mut log = labelled(&["a"; 3]);
    let topic = create(&mut log, spec("t").voters(1), 3);
    let alter = |spec: TopicSpec| command(&log, &[TopicDraft::alter(&topic, spec.config, 2)], 3);
    assert_eq!(
        alter(spec("t").min_in_sync(2)),
        Err(MetadataError::MinInSync { min_in_sync: 2, voters: 1 })
    );
    log.apply(&alter(spec("t")).unwrap()).unwrap();
    assert_eq!(log.registry().topic("t").unwrap().min_in_sync(), 1);
}

/// Brings `copy` up to date, while `between` runs after each answer but the last. Returns the bytes of all answers.
pub(super) fn follow(
    log: &mut Log,
    copy: &mut Registry,
    mut between: impl FnMut(&mut Log),
) -> usize {
    let (mut reader, mut bytes) = (Reader::new(copy.revision()), 0);
    while let Some(position) = reader.position() {
        let answer = log.machine.query(&log.rows, &position.encode()).unwrap();
        bytes += answer.len();
        match reader.take(answer).unwrap() {
            Update::Reset(whole) => *copy = *whole,
            Update::Changes(changes) => assert!(changes.iter().all(|change| copy.update(change))),
        }
        reader.position().inspect(|_| between(log));
    }
    assert_eq!(copy, log.registry());
    bytes
}

#[test]
fn pages_add_up_to_the_registry_although_it_changes_and_restarts_between_them() {
    let (mut log, mut pages) = (labelled(&["a"; 3]), 0);
    let mut topic = create(&mut log, spec("t").partitions(30), 3);
    follow(&mut log, &mut Registry::default(), |log| {
        pages += 1;
        if pages < 40 && pages % 4 == 0 {
            log.apply(&Command::DeleteTopic(topic.id(), topic.epoch())).unwrap();
            topic = create(log, spec("t").setting("page", pages.to_string()), 3);
        }
        if pages == 8 {
            log.machine.open(&log.rows).unwrap();
        }
    });
    assert!(pages > 20);
    let whole = Reader::new(3).take(codec::encode_registry(log.registry()));
    assert!(
        matches!(whole, Ok(Update::Reset(it)) if *it == *log.registry()),
        "as an earlier version answers"
    );
}

#[test]
fn a_registry_keeps_more_changes_the_more_groups_it_has() {
    let keeps = |partitions, changes| {
        let mut log = labelled(&["a"; 3]);
        create(&mut log, spec("t").partitions(partitions), 3);
        let mut reader = Reader::new(log.registry().revision());
        for leader in [None, Some(node(2))].into_iter().cycle().take(changes) {
            log.apply(&LayoutCommand::SetLeader(FIRST_GROUP, leader).into()).unwrap();
        }
        let answer = log.machine.query(&log.rows, &reader.position().unwrap().encode()).unwrap();
        matches!(reader.take(answer).unwrap(), Update::Changes(changes) if !changes.is_empty())
    };
    assert_eq!([keeps(1, 1_000), keeps(1, 4_000), keeps(900, 4_000)], [true, false, true]);
}

#[test]
fn the_bytes_of_one_change_do_not_grow_with_the_partitions() {
    let [few, many] = [1, 900].map(|partitions| {
        let mut log = labelled(&["a"; 3]);
        create(&mut log, spec("t").partitions(partitions), 3);
        let mut copy = log.registry().clone();
        log.apply(&LayoutCommand::SetLeader(FIRST_GROUP, Some(node(2))).into()).unwrap();
        follow(&mut log, &mut copy, |_| ())
    });
    assert_eq!(few, many);
}

#[test]
fn a_removed_nodes_replicas_keep_their_datacenter_and_role() {
    let mut log = labelled(&["a", "b", "c", "a", "b", "c"]);
    let spread =
        Spread::voters(2).voters_in("c", 0).distinct(Domain::Datacenter).learners_in("c", 1);
    create(&mut log, spec("t").spread(spread), 3);
    for leaving in [2, 3] {
        log.apply(&removal(leaving, &[1, 2, 3, 4, 5, 6], false)).unwrap();
    }
    let Assignment { voters, learners, .. } = log.registry().assignment(FIRST_GROUP).unwrap();
    assert_eq!((voters, learners), (ids(&[1, 5]), ids(&[6])));
    log.apply(&Command::CancelRemoval { node: node(3) }).unwrap();
    assert_eq!(log.registry().assignment(FIRST_GROUP).unwrap().learners, ids(&[3]));
    log.apply(&removal(3, &[1, 2, 3, 4, 5], false)).unwrap();
    assert_eq!(
        log.registry().assignment(FIRST_GROUP).unwrap().learners,
        ids(&[]),
        "node 6 is down"
    );
}

#[test]
fn the_balancer_keeps_its_limit_and_moves_end_by_settling_timeout_or_cancellation() {
    let (mut log, config) = (labelled(&["a"; 4]), BalanceConfig::default());
    create(&mut log, spec("t").partitions(24), 3);
    let mut balancer = Balancer::new(config);
    let cluster = balancer::cluster(log.registry(), &usages(log.registry(), 4));
    balancer.on_plan(log.registry(), planner::plan(&cluster, Measure::Count));
    let step = |log: &mut Log, balancer: &mut Balancer, seconds| {
        for (command, _) in balancer.step(log.registry(), Moment::new(Duration::from_secs(seconds)))
        {
            log.apply(&command).unwrap();
        }
        log.registry().balancing().collect::<Vec<_>>()
    };
    let first = step(&mut log, &mut balancer, 0);
    assert_eq!((first.len(), &first), (config.moves_max, &step(&mut log, &mut balancer, 1)));
    log.settle(first[0]).unwrap();
    assert_eq!(step(&mut log, &mut balancer, 2).len(), 3);
    let mut successor = Balancer::new(config);
    assert_eq!([3, 303, 304].map(|at| step(&mut log, &mut successor, at).len()), [3, 3, 0]);
    assert_eq!(step(&mut log, &mut balancer, 305).len(), 3);
    successor.is_due(log.registry(), ids(&[1, 2, 3]), ids(&[4]), Moment::START);
    assert_eq!(step(&mut log, &mut successor, 305), [], "their target is dead");
    assert_eq!(step(&mut log, &mut balancer, 306).len(), 3);
    log.apply(&LayoutCommand::Cancel.into()).unwrap();
    let on_new =
        log.registry().groups().iter().filter(|(_, it)| it.wished_nodes().contains(&node(4)));
    assert_eq!(on_new.map(|(id, _)| *id).collect::<Vec<_>>(), [first[0], REGISTRY_GROUP]);
}

#[test]
fn small_groups_are_repaired_at_once_and_evened_out_gradually() {
    let begun = |partitions, dead: &[u64]| {
        let mut log = labelled(&["a"; 4]);
        create(&mut log, spec("t").partitions(partitions), 3);
        let mut usages = usages(log.registry(), 4);
        usages.retain(|node, _| !dead.contains(&node.get()));
        for usage in usages.values_mut() {
            usage.dead = ids(dead);
            usage.led.values_mut().for_each(|group| group.bytes = Some(100));
        }
        let mut plan = balancer::plan(log.registry(), &usages, Measure::Count);
        plan.moves.retain(|it| (&it.to.nodes() - &it.from.nodes()).contains(&node(4)));
        let mut balancer = Balancer::new(BalanceConfig::default());
        balancer.on_plan(log.registry(), plan);
        balancer.step(log.registry(), Moment::START).len()
    };
    assert_eq!([200, 900].map(|partitions| begun(partitions, &[])), [3, 9]);
    assert_eq!(begun(200, &[3]), 64);
}

#[test]
fn a_group_with_an_outvoted_replica_is_not_moved() {
    let mut log = labelled(&["a"; 4]);
    create(&mut log, spec("t").partitions(12), 3);
    let moves_replicas = |usages: &BTreeMap<NodeId, Usage>| {
        let plan = balancer::plan(log.registry(), usages, Measure::Count);
        plan.moves.iter().any(|it| it.to.nodes() != it.from.nodes())
    };
    let mut usages = usages(log.registry(), 4);
    assert!(moves_replicas(&usages));
    let outvoted = GroupUsage { is_fixed: true, ..GroupUsage::default() };
    let all = log.registry().groups().keys().map(|id| (*id, outvoted));
    usages.entry(node(3)).or_default().led.extend(all);
    assert!(!moves_replicas(&usages));
}

#[test]
fn the_registrys_voters_spread_over_datacenters_from_version_7_on() {
    let mut log = labelled(&["a", "a", "a", "a", "b", "b", "c", "c"]);
    let mut usages = usages(log.registry(), 8);
    usages.entry(node(1)).or_default().led.insert(REGISTRY_GROUP, GroupUsage::default());
    let moves = |log: &Log| balancer::plan(log.registry(), &usages, Measure::Count).moves;
    assert_eq!(moves(&log), []);
    let mut older = log.registry().clone();
    log.apply(&Command::RaiseVersion { version: 7, nodes: (1..=8).map(node).collect() }).unwrap();
    let (to, generation) = (moves(&log).remove(0).to, log.group(REGISTRY_GROUP).generation);
    assert!(to.voters.is_superset(&ids(&[1, 5, 6, 7, 8])), "{to:?}");
    let command: Command = LayoutCommand::Move(REGISTRY_GROUP, generation, to.clone()).into();
    assert_eq!(older.apply(command.clone()), Err(Refusal::ReservedGroup));
    log.apply(&command).unwrap();
    assert_eq!(log.apply(&command), Err(Refusal::Outdated));
    log.settle(REGISTRY_GROUP).unwrap();
    assert_eq!((log.group(REGISTRY_GROUP).wished_nodes(), moves(&log)), (to.voters, vec![]));
}

#[test]
fn a_warning_names_topic_and_partition() {
    let mut log = labelled(&["a"; 3]);
    create(&mut log, spec("orders"), 3);
    let mut usages = usages(log.registry(), 2);
    usages.values_mut().for_each(|usage| usage.dead = ids(&[3]));
    let warnings = balancer::plan(log.registry(), &usages, Measure::Count).warnings;
    assert!(warnings[0].ends_with("on a dead node: group orders/0"), "{warnings:?}");
}

#[test]
fn a_new_topic_follows_a_restored_one_of_its_name_or_any_that_a_backup_may_lack() {
    let follows = |log: &Log, name| {
        let drafts = TopicDraft::create(vec![spec(name)], 1, || TopicId::new(1 << 64).dated(1));
        let draft = drafts.unwrap().remove(0).following(log.registry());
        let Ok(Command::PutTopics(updates)) = command(log, &[draft], 3) else { panic!("{name}") };
        updates[0].topic.id().follows_restored()
    };
    let mut log = labelled(&["a"; 3]);
    let version = crate::cluster::cluster_version::WITH_DATED_IDS;
    log.apply(&Command::RaiseVersion { version, nodes: ids(&[1, 2, 3]) }).unwrap();
    let [deleted, internal] = ["t", "__own"].map(|name| create(&mut log, spec(name), 3));
    log.apply(&Command::DeleteRestoredTopic(deleted.id(), deleted.epoch())).unwrap();
    assert_eq!((follows(&log, "t"), follows(&log, "other")), (true, false));

    let group = log.registry().partition(&internal, 0).unwrap();
    let restoration = Restoration {
        generation: log.group(group).generation,
        running: ids(&[1, 2, 3]),
        ..Restoration::of_partition(&internal, 0, 7)
    };
    log.apply(&Command::Restore(Box::new(restoration))).unwrap();
    assert!(follows(&log, "other"));
}

#[test]
fn a_lost_partition_gets_its_own_backup_unless_its_topic_was_deleted() {
    // Each partition twice, as after an interruption.
    let are_others = |log: &mut Log, saved: &Topic| {
        [0, 1, 0, 1].map(|index| {
            let nodes = RestoreNodes { running: ids(&[1, 2, 3]), ..RestoreNodes::default() };
            let restoration = Restoration::of_partition(saved, index, 7)
                .in_same_cluster(true)
                .fitted(log.registry(), &nodes, |_, _| Assignment::on(&[node(1)]));
            let restored = log.apply(&Command::Restore(Box::new(restoration))).unwrap();
            log.registry().is_source_other_group(restored.group.unwrap())
        })
    };
    let delete_removed = |log: &mut Log| {
        for (group, record) in log.registry().groups().clone() {
            for &replica in record.replicas.keys().filter(|_| record.is_removed) {
                log.apply(&Command::ReplicaGone { group, replica }).unwrap();
            }
        }
    };
    let mut log = labelled(&["a"; 3]);
    let version = crate::cluster::cluster_version::WITH_RESTORE_SOURCE;
    log.apply(&Command::RaiseVersion { version, nodes: ids(&[1, 2, 3]) }).unwrap();
    let saved = create(&mut log, spec("t").partitions(2).voters(1), 3);
    let lost = (0..2).map(|index| log.registry().partition(&saved, index).unwrap()).collect();
    log.apply(&Command::Recover(Box::new(Recovery { lost, ..Recovery::default() }))).unwrap();
    delete_removed(&mut log);
    assert_eq!(log.registry().lost_partitions().count(), 2);
    assert_eq!(are_others(&mut log, &saved), [false; 4]);

    let epoch = log.registry().topic("t").unwrap().epoch();
    log.apply(&Command::DeleteTopic(saved.id(), epoch)).unwrap();
    delete_removed(&mut log);
    assert_eq!(are_others(&mut log, &saved), [true; 4]);
    let later = log.registry().topic("t").unwrap().clone();
    assert_eq!(are_others(&mut log, &later), [false; 4]);
}

#[test]
fn a_copy_from_an_earlier_cluster_version_does_not_own_the_backup_of_its_original() {
    let (mut log, newest) =
        (labelled(&["a"; 3]), crate::cluster::cluster_version::WITH_RESTORE_SOURCE);
    let saved = create(&mut log, spec("t").voters(1), 3);
    for version in [newest - 1, newest] {
        log.apply(&Command::RaiseVersion { version, nodes: ids(&[1, 2, 3]) }).unwrap();
        let nodes = RestoreNodes { running: ids(&[1, 2, 3]), ..RestoreNodes::default() };
        let copy = Restoration::of_partition(&saved, 0, 7).in_same_cluster(true).in_topic("u");
        let copy = copy.fitted(log.registry(), &nodes, |_, _| Assignment::on(&[node(1)]));
        let group = log.apply(&Command::Restore(Box::new(copy))).unwrap().group.unwrap();
        assert_eq!(log.registry().is_source_other_group(group), version == newest);
    }
}

const RECOVERED_MS: u64 = 1_800_000_000_000;

/// Recovers without nodes 2 and 3. Node 1 has partition 2 of `topic`, which the registry does not know. Returns its group.
fn recover_with_late_partition(
    log: &mut Log,
    topic: &Topic,
    topics: Option<KnownTopics>,
) -> GroupId {
    let (group, replica) = (GroupId::new(FIRST_GROUP.get() + 99), ReplicaId::new(u32::MAX.into()));
    let (name, members) = (topic.group_name(2), vec![Member { replica, node: node(1) }]);
    let recovery = Recovery {
        dead: [(node(2), 2), (node(3), 3)].into(),
        survivors: [(node(1), ("host1:7400".into(), 1))].into(),
        held: vec![StoredGroup { group, name, members, is_everywhere: true }],
        topics,
        time_ms: RECOVERED_MS,
        ..Recovery::default()
    };
    log.apply(&Command::Recover(Box::new(recovery))).unwrap();
    group
}

/// The registry's survivor knows one partition. Nobody has read more.
#[test]
fn a_partition_that_outlives_its_record_never_gets_a_second_group() {
    for is_by_earlier_release in [false, true] {
        let mut log = labelled(&["a"; 3]);
        let version = WITH_BACKUPS;
        log.apply(&Command::RaiseVersion { version, nodes: ids(&[1, 2, 3]) }).unwrap();
        let topic = create(&mut log, spec("t").voters(1), 3);
        let known = (!is_by_earlier_release).then(|| KnownTopics::of(log.registry(), 0));
        let group = recover_with_late_partition(&mut log, &topic, known);
        let topic = log.registry().topic("t").unwrap();
        assert_eq!(log.registry().partition(topic, 2), Some(group));
        if !is_by_earlier_release {
            assert_eq!((topic.partitions(), &log.group(group).placement), (3, &on(&[1])));
        } else {
            let grown = TopicDraft::grow(topic, vec![1.into(), 2.into()], 2).unwrap();
            assert_eq!(command(&log, &[grown], 1), Err(MetadataError::DuplicatePartition(2)));
        }
    }
}

/// The survivor was a deposed leader. Its own entries have taken the revisions of a committed change.
#[test]
fn entries_that_were_never_committed_hide_no_change_of_a_topic() {
    let [mut deposed, mut committed] = [(); 2].map(|()| labelled(&["a"; 3]));
    let topic = create(&mut deposed, spec("t").voters(1), 3);
    let own = deposed.registry().revision();
    let same = create(&mut committed, spec("t").voters(1), 3);
    let mut config = same.config().clone();
    config.settings.insert("retention".into(), "for ever".into());
    let alter = command(&committed, &[TopicDraft::alter(&same, config, 2)], 3).unwrap();
    committed.apply(&alter).unwrap();
    create(&mut deposed, spec("u").voters(1), 3);
    let known = KnownTopics::of(committed.registry(), own);
    recover_with_late_partition(&mut deposed, &topic, Some(known));
    assert!(deposed.registry().topic("t").unwrap().config().settings.contains_key("retention"));
    assert!(deposed.registry().topic("u").is_some());
}

#[test]
fn only_a_version_that_all_replicas_store_has_the_time_of_a_recovery() {
    for version in [WITH_BACKUPS, WITH_MACHINES] {
        let mut log = labelled(&["a"; 3]);
        log.apply(&Command::RaiseVersion { version, nodes: ids(&[1, 2, 3]) }).unwrap();
        let topic = create(&mut log, spec("t").voters(1), 3);
        recover_with_late_partition(&mut log, &topic, None);
        assert_eq!(
            log.registry().recoveries(),
            (1, (version == WITH_MACHINES).then_some(RECOVERED_MS))
        );
    }
}
