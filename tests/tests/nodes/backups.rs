//! Goal: a backup brings back topics, sessions and feeds, and an unfit one changes nothing (SN-5, ST-10).
//! Method: real nodes in this process, and real files. Faults at every step are in the simulator's workload `disasters`.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft::backup::{self, BackupError, BackupOptions, Progress, RestoreOptions};
use polyraft::{
    ApplyContext, ApplyError, FeedError, GroupHandle, LocalCluster, LogIndex, Node, Response,
    State, StateMachine, TopicSpec,
};
use polyraft_tests::harness::cluster::{Cluster, Shape, wait_until};
use polyraft_tests::harness::toy_cipher::ToyCipher;
use tokio::sync::Notify;
use tokio::time::timeout;

const DEADLINE: Duration = Duration::from_secs(60);

/// Appends each command to its one row, and emits it.
struct Text;

impl StateMachine for Text {
    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        let text = Bytes::from([&self.query(state, b"")?[..], command].concat());
        state.put(b"text", text.clone())?;
        state.emit(Bytes::copy_from_slice(command))?;
        Ok(Response::Accepted(text))
    }

    fn query(&self, state: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(state.get(b"text")?.unwrap_or_default())
    }
}

async fn start(nodes: u64) -> LocalCluster {
    LocalCluster::start(nodes, || Text).await.expect("free ports")
}

async fn group(node: &Node, name: &str) -> GroupHandle {
    node.ensure_group(name).await.expect("a healthy cluster").with_deadline(DEADLINE)
}

async fn write(node: &Node, name: &str, text: impl Into<Bytes>) -> LogIndex {
    group(node, name).await.propose(text.into()).await.expect("a healthy cluster").index
}

async fn read(node: &Node, name: &str) -> Bytes {
    group(node, name).await.read("").await.expect("a healthy cluster")
}

fn restoring(change: impl FnOnce(&mut RestoreOptions)) -> RestoreOptions {
    let mut options = RestoreOptions::default();
    change(&mut options);
    options
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_and_sessions_return_in_a_cluster_of_another_size() {
    let (old, dir) = (start(3).await, tempfile::tempdir().unwrap());
    let spec = TopicSpec::new("events", "log").partitions(3).voters(3);
    let topic = old.node(1).create_topic(spec).await.unwrap();
    for index in 0..3 {
        let partition = old.node(1).partition(&topic, index).unwrap();
        partition.propose(format!("record {index}")).await.unwrap();
    }
    let jobs = group(old.node(2), "jobs").await;
    jobs.open_session("loader").await.unwrap();
    jobs.with_session("loader", 0).propose("once").await.unwrap();
    let taken = old.node(3).backup(&dir, BackupOptions::default()).await.unwrap();
    assert!(taken.manifest.is_complete() && taken.manifest.groups.len() == 4, "{taken:?}");
    old.stop().await;

    let new = start(1).await;
    let first = restoring(|it| it.groups = vec!["events/2".into()]);
    let first = new.node(1).restore(&dir, first).await.unwrap();
    assert!(first.restored == ["events/2"] && first.warnings[0].contains("3 voters"), "{first:?}");
    let hiding = new.node(1).backup(&dir, BackupOptions::default()).await.unwrap_err().to_string();
    assert!(hiding.contains("an earlier cluster of this name"), "{hiding}");
    let rest = new.node(1).restore(&dir, RestoreOptions::default()).await.unwrap();
    assert_eq!((rest.restored.len(), rest.skipped), (3, vec!["events/2".to_owned()]));
    let registry = new.node(1).read_metadata().await.unwrap();
    let restored = registry.topic("events").expect("it was in the backup");
    for index in 0..3 {
        let partition = new.node(1).partition(restored, index).unwrap();
        assert_eq!(partition.read("").await.unwrap(), format!("record {index}"));
    }
    let jobs = group(new.node(1), "jobs").await;
    jobs.with_session("loader", 0).propose("once").await.unwrap();
    assert_eq!(read(new.node(1), "jobs").await, "once");

    write(new.node(1), "events", "a keyspace").await;
    new.node(1).backup(&dir, BackupOptions::default()).await.expect("it was restored from there");
    let both =
        refusal(new.node(1), dir.path(), restoring(|it| it.groups = vec!["events".into()])).await;
    assert!(both.contains("means several groups"), "{both}");
    new.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_is_replaced_only_if_asked_and_its_readers_learn_of_the_gap() {
    let (cluster, dir) = (start(3).await, tempfile::tempdir().unwrap());
    let (node, kept) = (cluster.node(1), write(cluster.node(1), "jobs", "a").await);
    node.backup(&dir, BackupOptions::default()).await.unwrap();
    let lost = write(node, "jobs", "b").await;
    let refused = node.restore(&dir, RestoreOptions::default()).await;
    assert!(matches!(&refused, Err(BackupError::Occupied(it)) if it == &["jobs"]), "{refused:?}");
    node.restore(&dir, restoring(|it| it.rename = Some("old".into()))).await.unwrap();
    assert_eq!([read(node, "jobs").await, read(node, "old").await], ["ab", "a"]);

    node.restore(&dir, restoring(|it| it.replace = true)).await.unwrap();
    assert!(write(cluster.node(2), "jobs", "c").await > lost);
    let jobs = group(cluster.node(3), "jobs").await;
    assert_eq!(jobs.read("").await.unwrap(), "ac");
    assert_eq!(jobs.feed(kept).next().await.unwrap().changes, ["c"]);
    let ahead = jobs.feed(lost).next().await;
    assert!(matches!(ahead, Err(FeedError::Trimmed { .. })), "{ahead:?}");

    cluster.node(3).stop().await;
    wait_until(DEADLINE, "a lost link", || node.links().iter().any(|it| !it.connected)).await;
    let again = node.restore(&dir, restoring(|it| it.replace = true)).await.unwrap();
    assert!(
        again.copying.is_empty() && again.warnings[0].contains("node 3 does not run"),
        "{again:?}"
    );
    assert_eq!(read(cluster.node(2), "jobs").await, "a");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resumed_backup_is_current_and_the_next_reads_only_what_has_changed() {
    let (cluster, dir) = (start(1).await, tempfile::tempdir().unwrap());
    let node = cluster.node(1);
    for name in ["a", "b", "c", "d", "e", "f"] {
        write(node, name, vec![b'x'; 512 << 10]).await;
    }
    let (mut slow, has_one) = (BackupOptions::default(), Arc::new(Notify::new()));
    let told = has_one.clone();
    slow.bytes_per_second = backup::RATE_MIN;
    slow.progress = (move |it: Progress| (0..it.done).for_each(|_| told.notify_one())).into();
    tokio::select! {
        ended = node.backup(&dir, slow) => panic!("3 MiB take three seconds: {ended:?}"),
        () = has_one.notified() => {}
    }
    let unfinished = backup::verify(&dir).unwrap_err().to_string();
    assert!(unfinished.contains("unfinished"), "{unfinished}");
    let written = write(node, "a", "y").await.get();
    let resumed = node.backup(&dir, BackupOptions::default()).await.unwrap().manifest;
    assert!(resumed.is_of_one_moment() && resumed.groups[0].index == written, "{resumed:?}");

    write(node, "b", "y").await;
    let mut pruning = BackupOptions::default();
    pruning.keep = 1.try_into().ok();
    let next = node.backup(&dir, pruning.clone()).await.unwrap();
    assert_eq!(next.manifest.groups.iter().filter(|it| !it.is_unchanged).count(), 1);
    assert!(next.copied_bytes < 2 * next.manifest.groups[1].bytes, "{next:?}");
    assert_eq!(backup::verify(&dir).unwrap().manifest, next.manifest);
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 2, "one backup, and the lock");

    fs::write(next.dir.join("registry"), "damaged").unwrap();
    let notes = node.backup(&dir, pruning).await.unwrap().notes;
    assert!(next.dir.exists() && notes[0].contains("cannot be read"), "{notes:?}");
    cluster.stop().await;
}

type Damage = fn(Vec<u8>) -> Option<Vec<u8>>;

fn flipped(mut bytes: Vec<u8>) -> Option<Vec<u8>> {
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    Some(bytes)
}

fn edited(bytes: Vec<u8>, old: &str, new: &str) -> Option<Vec<u8>> {
    Some(String::from_utf8(bytes).ok()?.replace(old, new).into_bytes())
}

async fn refusal(node: &Node, dir: &Path, options: RestoreOptions) -> String {
    let restored = timeout(DEADLINE, node.restore(dir, options)).await.expect("it is not retried");
    restored.expect_err("it is unfit").to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unfit_backup_is_refused_by_name_before_any_change() {
    let (cluster, dir) = (start(1).await, tempfile::tempdir().unwrap());
    let node = cluster.node(1);
    write(node, "first", "a").await;
    write(node, "last", "a").await;
    let taken = node.backup(&dir, BackupOptions::default()).await.unwrap();
    write(node, "first", "b").await;
    let last = format!("{}.chunks", taken.manifest.groups[1].group);
    let cases: [(&str, Damage, &str); 8] = [
        (&last, flipped, "the data of \"last\" does not match its checksum"),
        (&last, |it| Some(it[1..].into()), "bytes of \"last\", not"),
        (&last, |_| None, "chunks is damaged: it is missing"),
        ("registry", flipped, "registry is damaged"),
        ("manifest.json", |_| None, "this backup is incomplete"),
        ("manifest.json", |it| Some(it[..100].into()), "manifest.json is damaged"),
        ("manifest.json", |it| edited(it, "first", "other"), "manifest.json is damaged"),
        ("manifest.json", |it| edited(it, "_backup\": 2", "_backup\": 4"), "a newer polyraft"),
    ];
    for (file, damage, why) in cases {
        let path = taken.dir.join(file);
        let whole = fs::read(&path).unwrap();
        damage(whole.clone())
            .map_or_else(|| fs::remove_file(&path), |it| fs::write(&path, it))
            .unwrap();
        let refused = refusal(node, dir.path(), restoring(|it| it.replace = true)).await;
        assert!(refused.contains(why), "{refused}");
        assert_eq!(backup::verify(&dir).unwrap_err().to_string(), refused);
        fs::write(&path, whole).unwrap();
    }
    let foreign =
        refusal(node, dir.path(), restoring(|it| it.from_cluster = Some("x".into()))).await;
    assert!(foreign.contains("is of cluster \"local\", not \"x\""), "{foreign}");
    assert_eq!(read(node, "first").await, "ab");

    let manifest = taken.dir.join("manifest.json");
    let text = fs::read_to_string(&manifest).unwrap();
    fs::write(&manifest, format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
    backup::verify(&taken.dir).expect("an editor has saved it");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_is_refused_once_its_groups_have_had_a_quorum_again() {
    let mut cluster = start(3).await;
    let node = cluster.node(1).clone();
    let is_alone = || node.links().iter().all(|it| !it.connected);
    write(&node, "jobs", "a").await;
    cluster.node(2).stop().await;
    cluster.node(3).stop().await;
    wait_until(DEADLINE, "lost links", is_alone).await;
    let stale = node.plan_recovery([2, 3].map(polyraft::NodeId::new), []).await.unwrap();
    cluster.restart(2).await.unwrap();
    write(&node, "jobs", "b").await;
    write(&node, "jobs", "c").await;
    cluster.node(2).stop().await;
    wait_until(DEADLINE, "lost links", is_alone).await;
    let refused = node.recover(&stale).await.unwrap_err().to_string();
    assert!(refused.contains("make a new plan"), "{refused}");
    cluster.stop().await;
}

/// Goal: of two nodes that have each given the other up, the one that is kept is never fenced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_kept_side_of_two_recoveries_takes_the_other_back() {
    let mut cluster = start(2).await;
    write(cluster.node(1), "jobs", "a").await;
    cluster.node(2).stop().await;
    for (id, other) in [(1, 2), (2, 1)] {
        let node = cluster.restart(id).await.unwrap();
        let plan = timeout(DEADLINE, async {
            loop {
                // Its replicas may still be starting.
                if let Ok(plan) = node.plan_recovery([polyraft::NodeId::new(other)], []).await {
                    return plan;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
        node.recover(&plan.await.unwrap()).await.unwrap();
        write(node, "jobs", id.to_string()).await;
        assert!(!is_of_other_group(node).await);
        node.stop().await;
    }
    cluster.restart(2).await.unwrap();
    let kept = cluster.restart(1).await.unwrap().clone();
    // They dial and refuse each other several times.
    let linked = wait_until(DEADLINE, "a link", || kept.links().iter().any(|it| it.connected));
    assert!(timeout(Duration::from_secs(5), linked).await.is_err(), "two clusters have met");
    cluster.node(2).stop().await;
    fs::remove_dir_all(cluster.node(2).config().data_dir()).unwrap();
    cluster.restart(2).await.unwrap().ready(DEADLINE).await.unwrap();
    assert_eq!((kept.fenced(), read(cluster.node(2), "jobs").await), (None, "a1".into()));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_returns_under_another_name_and_in_place_of_a_new_one() {
    let (cluster, dir) = (start(3).await, tempfile::tempdir().unwrap());
    let (node, spec) = (cluster.node(1), TopicSpec::new("events", "log").partitions(2).voters(3));
    let topic = node.create_topic(spec.clone()).await.unwrap();
    let kept = node.partition(&topic, 1).unwrap().propose("a").await.unwrap().index;
    node.backup(&dir, BackupOptions::default()).await.unwrap();
    node.delete_topic(topic.id(), topic.epoch()).await.unwrap();
    node.create_topic(spec).await.unwrap();

    let renaming =
        restoring(|it| (it.groups, it.rename) = (vec!["events".into()], Some("old".into())));
    let mut planning = renaming.clone();
    planning.dry_run = true;
    assert_eq!(node.restore(&dir, planning).await.unwrap().restored.len(), 2);
    assert!(node.read_metadata().await.unwrap().topic("old").is_none());
    node.restore(&dir, renaming).await.unwrap();
    node.restore(&dir, RestoreOptions::default()).await.expect("the new topic is empty");
    for (id, name) in [(1, "events"), (2, "events"), (3, "old")] {
        let registry = cluster.node(id).read_metadata().await.unwrap();
        let partition = cluster.node(id).partition(registry.topic(name).expect(name), 1).unwrap();
        let partition = partition.with_deadline(DEADLINE);
        let next = partition.propose("").await.unwrap().index;
        assert_eq!(partition.read("").await.unwrap(), "a");
        let restore = partition.last_restore().await.unwrap().expect("it was restored");
        assert!(
            kept <= restore.kept_upto && restore.kept_upto < restore.resumed_after,
            "{restore:?}"
        );
        assert!(restore.resumed_after < next && restore.is_of_other_group, "{restore:?}");
    }
    cluster.stop().await;
}

async fn is_of_other_group(node: &Node) -> bool {
    group(node, "jobs")
        .await
        .last_restore()
        .await
        .unwrap()
        .expect("it was restored")
        .is_of_other_group
}

/// Goal: a machine keeps what it knows of its clients only if they have seen no other group of that name, however often it is restored.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_learns_whether_its_backup_was_another_groups() {
    let (own, other, dir) = (start(1).await, start(1).await, tempfile::tempdir().unwrap());
    let needed = polyraft_core::cluster::cluster_version::WITH_RESTORE_SOURCE;
    let is_raised = || [&own, &other].iter().all(|it| it.node(1).cluster_version() >= needed);
    wait_until(DEADLINE, "the cluster version", is_raised).await;
    write(own.node(1), "jobs", "a").await;
    own.node(1).backup(&dir, BackupOptions::default()).await.unwrap();
    for (cluster, is_other) in [(own, false), (other, true)] {
        for _ in 0..2 {
            let node = cluster.node(1);
            node.restore(&dir, restoring(|it| it.replace = true)).await.unwrap();
            write(node, "jobs", "b").await;
            assert_eq!(is_of_other_group(node).await, is_other);
        }
        cluster.stop().await;
    }
}

/// Drops a restore when it reaches this stage.
async fn interrupt(node: &Node, dir: &Path, mut options: RestoreOptions, stage: &'static str) {
    let is_there = Arc::new(Notify::new());
    let told = is_there.clone();
    let note_stage = move |it: Progress| {
        if it.stage == stage {
            told.notify_one();
        }
    };
    options.progress = note_stage.into();
    tokio::select! {
        biased;
        () = is_there.notified() => {}
        ended = node.restore(dir, options) => panic!("it never reached {stage}: {ended:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_replacement_keeps_new_writes_and_only_the_next_deletes_them() {
    let (cluster, dir) = (start(3).await, tempfile::tempdir().unwrap());
    let (node, replacing) = (cluster.node(1), restoring(|it| it.replace = true));
    write(node, "jobs", "a").await;
    write(node, "other", "a").await;
    node.backup(&dir, BackupOptions::default()).await.unwrap();
    write(node, "jobs", "b").await;
    interrupt(node, dir.path(), replacing.clone(), "replicating").await;
    node.restore(&dir, restoring(|it| it.groups = vec!["other".into()])).await.unwrap();
    write(node, "jobs", "c").await;
    let resumed = cluster.node(2).restore(&dir, replacing.clone()).await.unwrap();
    assert!(
        resumed.skipped == ["jobs", "other"] && resumed.warnings[0].contains("interrupted"),
        "{resumed:?}"
    );
    assert_eq!(read(node, "jobs").await, "ac");
    interrupt(node, dir.path(), replacing.clone(), "emptying").await;
    node.restore(&dir, replacing.clone()).await.unwrap();
    assert_eq!(read(node, "jobs").await, "a");
    interrupt(node, dir.path(), replacing, "replicating").await;
    write(node, "jobs", "d").await;
    node.restore(&dir, restoring(|it| (it.replace, it.anew) = (true, true))).await.unwrap();
    assert_eq!(read(node, "jobs").await, "a");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replacement_is_repeated_only_if_asked_in_a_cluster_that_keeps_no_notes() {
    let shape = Shape::new(3, 1).settings(|it| it.hold_version = Some(10));
    let mut cluster = Cluster::prepare(shape, Arc::new(|_, _| Box::new(Text))).await;
    cluster.start_all().await;
    let (node, dir) = (cluster.node(1), tempfile::tempdir().unwrap());
    let replacing = restoring(|it| it.replace = true);
    write(node, "jobs", "a").await;
    node.backup(&dir, BackupOptions::default()).await.unwrap();
    write(node, "jobs", "b").await;
    interrupt(node, dir.path(), replacing.clone(), "replicating").await;
    write(node, "jobs", "c").await;

    // The second time, nothing in the cluster is unfinished.
    for _ in 0..2 {
        let refused = node.restore(&dir, replacing.clone()).await;
        assert!(matches!(refused, Err(BackupError::RestoredBefore(_))), "{refused:?}");
        assert!(node.restore(&dir, RestoreOptions::default()).await.unwrap().restored.is_empty());
        assert_eq!(read(node, "jobs").await, "ac");
    }
    node.restore(&dir, restoring(|it| (it.replace, it.anew) = (true, true))).await.unwrap();
    assert_eq!((read(node, "jobs").await, node.cluster_version()), ("a".into(), 10));

    write(node, "jobs", "d").await;
    let newer = node.backup(&dir, BackupOptions::default()).await.unwrap().dir;
    write(node, "jobs", "e").await;
    let refused = refusal(node, dir.path(), replacing.clone()).await;
    assert!(refused.contains("may be unfinished"), "{refused}");
    let only_jobs = restoring(|it| (it.replace, it.groups) = (true, vec!["jobs".into()]));
    node.restore(&newer, only_jobs).await.unwrap();
    assert_eq!(read(node, "jobs").await, "ad");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_during_an_interrupted_replacement_is_not_taken_for_its_source() {
    let (cluster, dir) = (start(3).await, tempfile::tempdir().unwrap());
    let (node, replacing) = (cluster.node(1), restoring(|it| it.replace = true));
    write(node, "idle", "a").await;
    write(node, "jobs", "a").await;
    let first = node.backup(&dir, BackupOptions::default()).await.unwrap().dir;
    write(node, "jobs", "x").await;
    // It shares the file of the idle group with the first.
    let unwanted = node.backup(&dir, BackupOptions::default()).await.unwrap().dir;
    interrupt(node, &first, replacing.clone(), "replicating").await;
    write(node, "jobs", "b").await;
    let second = node.backup(&dir, BackupOptions::default()).await.unwrap().dir;
    write(node, "jobs", "c").await;

    let refused = refusal(node, dir.path(), replacing.clone()).await;
    let is_named = |dir: &Path| refused.contains(dir.to_str().unwrap());
    assert!(is_named(&first) && is_named(&second) && !is_named(&unwanted), "{refused}");
    assert_eq!(node.restore(&first, replacing.clone()).await.unwrap().skipped, ["idle", "jobs"]);
    assert_eq!(read(node, "jobs").await, "abc");
    assert_eq!(node.restore(&dir, replacing.clone()).await.unwrap().backup.dir, second);
    assert_eq!(read(node, "jobs").await, "ab");

    interrupt(node, &first, replacing, "replicating").await;
    let refused = refusal(node, dir.path(), restoring(|it| it.anew = true)).await;
    assert!(refused.contains("is unfinished"), "{refused}");
    node.restore(&dir, restoring(|it| (it.replace, it.anew) = (true, true))).await.unwrap();
    assert_eq!(read(node, "jobs").await, "ab");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_goes_on_after_a_node_has_died_in_it() {
    let (cluster, dir) = (start(3).await, tempfile::tempdir().unwrap());
    let (node, replacing) = (cluster.node(1), restoring(|it| it.replace = true));
    // Each node is to receive one of them.
    let names = ["a", "b", "c"];
    for name in names {
        write(node, name, name).await;
    }
    node.backup(&dir, BackupOptions::default()).await.unwrap();
    interrupt(node, dir.path(), replacing.clone(), "deleting earlier replicas").await;
    cluster.node(3).stop().await;
    wait_until(DEADLINE, "a lost link", || node.links().iter().any(|it| !it.connected)).await;
    let removal = polyraft::Change::RemoveNode { node: cluster.node(3).id(), is_dead: true };
    node.force_change(removal).await.unwrap();
    node.restore(&dir, replacing).await.unwrap();
    for name in names {
        assert_eq!(read(cluster.node(2), name).await, name);
    }
    wait_until(DEADLINE, "the end of the removal", || node.open_changes() == 0).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_returns_right_after_its_deletion_and_one_partition_replaces_no_newer_topic() {
    let (cluster, dir) = (start(3).await, tempfile::tempdir().unwrap());
    let (node, spec) = (cluster.node(1), TopicSpec::new("events", "log").partitions(2).voters(3));
    let topic = node.create_topic(spec.clone()).await.unwrap();
    node.backup(&dir, BackupOptions::default()).await.unwrap();
    node.delete_topic(topic.id(), topic.epoch()).await.unwrap();
    assert_eq!(node.restore(&dir, RestoreOptions::default()).await.unwrap().restored.len(), 2);

    let epoch = node.read_metadata().await.unwrap().topic("events").unwrap().epoch();
    node.delete_topic(topic.id(), epoch).await.unwrap();
    let newer = node.create_topic(spec).await.unwrap();
    let partition = node.partition(&newer, 1).unwrap().with_deadline(DEADLINE);
    partition.propose("new").await.unwrap();
    let one = restoring(|it| (it.groups, it.replace) = (vec!["events/1".into()], true));
    let refused = refusal(node, dir.path(), one).await;
    assert!(refused.contains("another topic has this name"), "{refused}");
    assert_eq!(partition.read("").await.unwrap(), "new");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_is_restored_whole_and_the_backup_before_a_restore_is_kept() {
    let (cluster, dir) = (start(1).await, tempfile::tempdir().unwrap());
    let node = cluster.node(1);
    let topic =
        node.create_topic(TopicSpec::new("t", "log").partitions(2).voters(1)).await.unwrap();
    node.partition(&topic, 1).unwrap().propose("a").await.unwrap();
    let whole = node.backup(&dir, BackupOptions::default()).await.unwrap();
    let mut one = BackupOptions::default();
    one.groups = vec!["t/0".into()];
    let partial = node.backup(&dir, one).await.unwrap();
    let holding = |name: &str, until: &str| {
        restoring(|it| {
            (it.groups, it.replace) = (vec![name.into()], true);
            it.settings.insert("log".into(), [("until".into(), until.into())].into());
        })
    };
    let refused = refusal(node, &partial.dir, holding("t", "30")).await;
    assert!(refused.contains("it lacks \"t/1\""), "{refused}");
    assert_eq!(node.restore(&dir, holding("t", "30")).await.unwrap().backup.dir, whole.dir);
    node.restore(&dir, holding("t/1", "4")).await.unwrap();
    let registry = node.read_metadata().await.unwrap();
    assert_eq!(registry.topic("t").unwrap().config().settings["until"], "30");

    let mut pruning = BackupOptions::default();
    pruning.keep = 1.try_into().ok();
    let next = node.backup(&dir, pruning.clone()).await.unwrap();
    node.backup(&dir, pruning).await.unwrap();
    assert!(whole.dir.exists() && !next.dir.exists());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_filled_group_is_not_emptied_again_for_the_death_of_the_node_that_received_it() {
    let (cluster, dir) = (start(5).await, tempfile::tempdir().unwrap());
    let (node, replacing) = (cluster.node(1), restoring(|it| it.replace = true));
    write(node, "jobs", "a").await;
    let id = group(node, "jobs").await.id();
    node.backup(&dir, BackupOptions::default()).await.unwrap();
    let lost_links = |node: &Node| node.links().iter().filter(|it| !it.connected).count();
    // So the group is never settled.
    cluster.node(5).stop().await;
    wait_until(DEADLINE, "a lost link", || lost_links(node) == 1).await;
    interrupt(node, dir.path(), replacing.clone(), "replicating").await;
    let has_grown = |at| {
        cluster.node(at).status().groups.iter().any(|it| {
            it.group == id
                && it.configuration.voters.len() == 3
                && it.configuration.voters_outgoing.is_empty()
        })
    };
    wait_until(DEADLINE, "three voters", || (1..=4).all(has_grown)).await;
    write(node, "jobs", "b").await;
    let seed = node.metadata().restored_from(id).1.expect("it is not settled").node.get();
    cluster.node(seed).stop().await;
    let other = cluster.node(seed % 4 + 1);
    wait_until(DEADLINE, "another lost link", || lost_links(other) == 2).await;
    assert_eq!(other.restore(&dir, replacing).await.unwrap().skipped, ["jobs"]);
    assert_eq!(read(other, "jobs").await, "ab");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_filled_partition_takes_writes_although_a_node_has_died_in_the_restore() {
    let (cluster, dir) = (start(3).await, tempfile::tempdir().unwrap());
    let topic = cluster.node(1).create_topic(TopicSpec::new("t", "log").voters(3)).await.unwrap();
    let partition = |at| cluster.node(at).partition(&topic, 0).unwrap().with_deadline(DEADLINE);
    partition(1).propose("a").await.unwrap();
    cluster.node(1).backup(&dir, BackupOptions::default()).await.unwrap();
    let id = partition(1).id();
    // The preferred leader receives the backup.
    let seed = cluster.node(1).metadata().assignment(id).unwrap().leader.unwrap().get();
    interrupt(cluster.node(seed), dir.path(), restoring(|it| it.replace = true), "replicating")
        .await;
    cluster.node(seed % 3 + 1).stop().await;
    let written = timeout(DEADLINE, async {
        while partition(seed).propose("").await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    written.await.expect("two nodes run, and the topic's minimum is two");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_encrypted_backup_is_linked_and_checked_without_its_key_and_restored_only_with_it() {
    let (cluster, dir) = (start(1).await, tempfile::tempdir().unwrap());
    let (node, text) = (cluster.node(1), "a secret".repeat(300_000));
    write(node, "jobs", text.clone()).await;
    let take = async |key: Option<u8>| {
        let mut options = BackupOptions::default();
        options.encryption = key.map(|key| Arc::new(ToyCipher(key)) as _);
        node.backup(&dir, options).await
    };
    // A file is linked only from a backup with the same keys.
    let mut last = take(None).await.unwrap();
    for (key, is_linked) in [(1, false), (1, true), (2, false)] {
        last = take(Some(key)).await.unwrap();
        assert_eq!(last.manifest.groups[0].is_unchanged, is_linked, "key {key}");
    }
    let (manifest, aside) = (last.dir.join("manifest.json"), last.dir.join("aside"));
    for (from, to) in [(&manifest, &aside), (&aside, &manifest)] {
        fs::rename(from, to).unwrap();
        assert!(take(None).await.unwrap_err().to_string().contains("is for encrypted backups"));
    }
    let file = last.dir.join(format!("{}.chunks", last.manifest.groups[0].group));
    let mut bytes = fs::read(&file).unwrap();
    assert!(!bytes.windows(8).any(|it| it == b"a secret"));

    write(node, "jobs", "later").await;
    let with = |key: Option<u8>| {
        restoring(|it| {
            (it.replace, it.decryption) = (true, key.map(|key| Arc::new(ToyCipher(key)) as _))
        })
    };
    assert!(refusal(node, dir.path(), with(None)).await.contains("the private key of \"key 2\""));
    assert!(refusal(node, dir.path(), with(Some(1))).await.contains("cannot be decrypted"));
    assert!(read(node, "jobs").await.ends_with(b"later"), "a refused restore changes nothing");
    node.restore(&dir, with(Some(2))).await.unwrap();
    assert!(read(node, "jobs").await == text);

    backup::verify(&dir).unwrap();
    backup::verify_with(&dir, Arc::new(ToyCipher(2))).unwrap();
    bytes[1 << 20] ^= 1;
    fs::write(&file, bytes).unwrap();
    assert!(matches!(backup::verify(&dir), Err(BackupError::Damaged { .. })));
    cluster.stop().await;
}
