//! The operator's steps, each with its checks.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use polyraft::backup::{self, Backup, BackupOptions, Progress, RestoreOptions};
use polyraft::recovery::Fate;
use polyraft::{GroupId, NodeId, REGISTRY_GROUP, Role};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::bank::{self, Entry};
use super::{Operator, records};
use crate::harness::memory_node::{NodeFile, address};
use crate::harness::toy_cipher::ToyCipher;
use crate::sim::nodes::network::NODES_MAX;
use crate::sim::nodes::world::CALM;

const CIPHER: ToyCipher = ToyCipher(0x5a);

/// A backup of all groups.
pub struct Taken {
    backup: Backup,
    /// The entries that were acknowledged before it began.
    due: Vec<Entry>,
    /// Whether it is the last one before a recovery or a new cluster.
    must_stay: bool,
}

impl Operator {
    pub(super) async fn act(&mut self) {
        match self.world.dice.below(9) {
            0..3 => self.back_up_carelessly().await,
            3 => self.restore_all(false).await,
            4 => self.restore_all(true).await,
            5 => self.restore_topic().await,
            6 | 7 => self.recover().await,
            _ => self.replace_node().await,
        }
    }

    /// A third of the seeds encrypt their backups.
    fn backup_options(&self) -> BackupOptions {
        let mut options = BackupOptions::default();
        if self.world.run.seed.is_multiple_of(3) {
            options.encryption = Some(Arc::new(CIPHER));
        }
        options
    }

    async fn back_up_carelessly(&mut self) {
        let (api, mut options) = (self.api(), self.backup_options());
        if self.world.dice.per_mille(400) {
            options.groups =
                vec![self.world.dice.pick(&[bank::TOPIC, records::TOPIC, "t/1"]).into()];
        }
        let patience = Duration::from_millis(self.world.dice.below(1_500));
        match timeout(patience, api.backup(self.folder.path(), options)).await {
            Ok(taken) if taken.as_ref().expect("every node runs").manifest.is_of_all_groups => {}
            Ok(_) => self.world.note("partial backup", String::new),
            Err(_) => self.world.note("backup interrupted", String::new),
        }
        self.world.pass_up_to(1_000).await;
        self.back_up_all().await;
    }

    /// Sometimes another node crashes meanwhile, and stays down.
    pub(super) async fn back_up_all(&mut self) {
        Box::pin(self.leave_unanswered()).await;
        let (api, folder, mut options) =
            (self.api(), self.folder.path().to_owned(), self.backup_options());
        options.keep = NonZeroUsize::new(self.world.dice.below(3) as usize);
        let due = self.books.acknowledged.borrow().clone();
        let victim = Some(self.world.any_running().id)
            .filter(|it| *it != api.id() && self.world.dice.per_mille(400));
        // A slow node and more clients, so that much is written between a backup's steps.
        let (taker, delay) = (api.id(), self.world.cluster.options.weather.delay);
        let slow = Duration::from_millis(self.world.dice.pick(&[20, 80]));
        self.world.node(taker).transport.set_delay(slow);
        let clients = [(); 4]
            .map(|()| actix::spawn(self.books.clone().transfer(self.world.dice.below(u64::MAX))));
        let taking = actix::spawn(async move { api.backup(folder, options).await });
        self.world.pass_up_to(500).await;
        let remains = match victim {
            Some(node) => Some((node, self.crash(node).await)),
            None => None,
        };
        let backup = taking.await.expect("it does not panic").expect("most nodes run");
        clients.iter().for_each(|client| client.abort());
        self.world.node(taker).transport.set_delay(delay);
        remains.into_iter().for_each(|(node, remains)| self.start(node, remains));
        let manifest = &backup.manifest;
        assert!(manifest.is_complete() && manifest.is_of_one_moment(), "{manifest:?}");
        assert!(victim.is_some() || backup.longest_hold < Duration::from_secs(1));
        backup::verify(&backup.dir).expect("nothing has touched it");
        self.assert_one_moment(&backup);
        self.world.note("backed up", || format!("{} bytes", backup.copied_bytes));
        for earlier in self.taken.extract_if(.., |it| !it.backup.dir.exists()) {
            assert!(!earlier.must_stay, "the last backup before a recovery is deleted");
            self.world.note("pruned", String::new);
        }
        self.taken.push(Taken { backup, due, must_stay: false });
        self.settle().await;
    }

    /// It has no command that was sent after one that it lacks had been acknowledged.
    fn assert_one_moment(&self, backup: &Backup) {
        let is_saved = |entry: &&Entry| {
            backup
                .manifest
                .groups
                .iter()
                .any(|it| it.group == entry.group.get() && it.index >= entry.index)
        };
        let all = self.books.acknowledged.borrow();
        let first_lacking = all.iter().position(|entry| !is_saved(&entry)).unwrap_or(all.len());
        let late = all.iter().filter(is_saved).find(|entry| entry.sent_after > first_lacking);
        assert!(
            late.is_none(),
            "the backup has {late:?}, but not the earlier {:?}",
            all[first_lacking]
        );
    }

    /// Repeats it after an interruption, as the manual says.
    async fn restore(&mut self, groups: &[&str], replace: bool) -> Backup {
        let (api, mut options) = (self.api(), RestoreOptions::default());
        options.groups = groups.iter().map(ToString::to_string).collect();
        options.replace = replace;
        options.decryption = Some(Arc::new(CIPHER));
        let began_us = api.fitness().time_ms() * 1_000;
        let mut filled = Vec::new();
        if self.world.dice.per_mille(400) {
            self.interrupt_restore(options.clone()).await;
            filled.extend(
                self.leaders(began_us).filter(|it| it.1).map(|it| api.metadata().title(it.0)),
            );
        }
        let restored = tokio::select! {
            biased;
            restored = api.restore(self.folder.path(), options) => restored,
            () = self.await_mixed_states(began_us), if groups.is_empty() && replace => {
                panic!("a restored group serves beside one with its old state")
            }
        };
        let restored =
            restored.unwrap_or_else(|error| panic!("{error}\n{}", self.world.describe()));
        let again = filled.iter().find(|title| restored.restored.contains(title));
        assert!(again.is_none(), "the repetition has deleted the new writes of {again:?}");
        assert_eq!(restored.copying, [""; 0]);
        self.records.accept_loss();
        restored.backup
    }

    /// Drops the call at any time before it waits for the other replicas.
    async fn interrupt_restore(&mut self, mut options: RestoreOptions) {
        let (api, is_sent) = (self.api(), Arc::new(Notify::new()));
        let sent = is_sent.clone();
        let note_stage = move |it: Progress| {
            if it.stage == "replicating" {
                sent.notify_one();
            }
        };
        options.progress = note_stage.into();
        tokio::select! {
            biased;
            () = is_sent.notified() => {}
            () = sleep(Duration::from_millis(self.world.dice.below(3_000))) => {}
            ended = api.restore(self.folder.path(), options) => panic!("{ended:?}"),
        }
        self.world.note("restore interrupted", String::new);
        self.world.pass(1_000).await;
    }

    /// The groups that have a leader, each with whether it was restored since `began_us`. Its index is then that time or later.
    fn leaders(&self, began_us: u64) -> impl Iterator<Item = (GroupId, bool)> {
        let all = self.world.cluster.nodes.iter().flat_map(|node| node.api.status().groups);
        all.filter(|it| {
            it.role == Role::Leader && it.group != REGISTRY_GROUP && !it.health.is_out()
        })
        .map(move |it| (it.group, it.last.get() >= began_us))
    }

    async fn await_mixed_states(&self, began_us: u64) {
        while BTreeSet::from_iter(self.leaders(began_us).map(|(_, is_new)| is_new)).len() < 2 {
            sleep(Duration::from_millis(200)).await;
        }
    }

    async fn restore_all(&mut self, is_new_cluster: bool) {
        self.stop_clients().await;
        if is_new_cluster {
            for node in self.world.running() {
                self.crash(node).await;
            }
            self.bootstrap().await;
            self.note_new_cluster();
            self.records.find_coordinator(&mut 0).await;
            self.taken.last_mut().expect("the run begins with one").must_stay = true;
        }
        let chosen = self.restore(&[], !is_new_cluster).await;
        let last = self.taken.last().expect("the run begins with one");
        assert_eq!(chosen.dir, last.backup.dir);
        self.books.assert_balanced().await;
        self.books.assert_has(&last.due).await;
        self.books.acknowledged.borrow_mut().clear();
        self.world
            .note(if is_new_cluster { "new cluster" } else { "restored in place" }, String::new);
    }

    /// Its clients go on, and their group keeps its offsets. Sometimes a node is down meanwhile.
    async fn restore_topic(&mut self) {
        let mut down = None;
        if self.world.dice.per_mille(500) {
            let node = self.world.any_running().id;
            down = Some((node, self.crash(node).await));
            self.world.pass(5_000).await;
        }
        self.restore(&[records::TOPIC], true).await;
        down.into_iter().for_each(|(node, remains)| self.start(node, remains));
        self.world.note("topic restored", String::new);
    }

    /// Any three nodes, or those of one of Kafka's partitions.
    fn victims(&mut self) -> [NodeId; 3] {
        let (mut nodes, registry) = (self.world.running(), self.api().metadata());
        if self.world.dice.per_mille(400) {
            let topic = registry.topic(records::TOPIC).expect("nobody deletes it");
            let group = registry.partition(topic, 0).expect("it is settled");
            nodes.retain(|node| {
                self.world.node(*node).api.group_by_id(group).is_some_and(|it| it.is_here())
            });
        }
        [(); 3].map(|()| nodes.remove(self.world.dice.below(nodes.len() as u64) as usize))
    }

    /// Three nodes are destroyed, after the others were cut off for a while.
    async fn recover(&mut self) {
        let (dead, mut survivors) = (self.victims(), self.world.running());
        survivors.retain(|node| !dead.contains(node));
        self.world.set_cut(survivors);
        self.world.pass_up_to(6_000).await;
        for node in dead {
            self.crash(node).await;
        }
        self.world.set_cut([]);
        self.stop_clients().await;
        self.world.pass(3_000).await;
        let api = self.api();
        let mut kept = self.books.acknowledged.take();
        match api.plan_recovery(dead, []).await {
            // They were one zone.
            Err(error) => assert!(error.to_string().contains("nothing to recover"), "{error}"),
            Ok(plan) => {
                api.recover(&plan)
                    .await
                    .unwrap_or_else(|it| panic!("{it}\n{}", self.world.describe()));
                kept.retain(|entry| {
                    match plan
                        .groups
                        .iter()
                        .find(|it| it.group == entry.group.get())
                        .map(|it| &it.fate)
                    {
                        Some(Fate::Recovered(survivor)) => entry.index <= survivor.commit,
                        fate => fate.is_none(),
                    }
                });
                self.taken.last_mut().expect("the run begins with one").must_stay = true;
                self.records.accept_loss();
                self.world.note("recovered", || format!("{plan:?}"));
            }
        }
        self.bring_back(dead).await;
        self.books.assert_has(&kept).await;
        self.books.reconcile().await;
    }

    /// The dead nodes return empty. What was lost comes from the backup, or empty.
    async fn bring_back(&mut self, dead: [NodeId; 3]) {
        let api = self.api();
        for node in dead {
            self.world.files.insert(node, NodeFile::new(self.world.files.keys().copied(), &[]));
            self.start_empty(node);
        }
        let are_back = self.world.wait_for(CALM.as_millis() as u64, |world| {
            dead.iter()
                .all(|node| api.metadata().nodes()[node].data == world.node(*node).parts.data)
                && api.open_changes() == 0
        });
        assert!(are_back.await, "{}", self.world.describe());
        let mut lost = api.health().await.lost_partitions();
        if !lost.is_empty() && self.world.dice.per_mille(500) {
            api.recreate_partitions(&std::mem::take(&mut lost)).await.expect("every node runs");
            self.unanswered.clear();
            self.world.note("recreated", String::new);
        }
        lost.extend(
            api.metadata().group_named(bank::PINNED).is_none().then(|| bank::PINNED.into()),
        );
        if !lost.is_empty() {
            self.restore(&Vec::from_iter(lost.iter().map(String::as_str)), false).await;
            self.world.note("lost groups restored", String::new);
            let is_kafkas = |title: &String| title.split('/').next() == Some(records::TOPIC);
            if lost.iter().any(is_kafkas) && !self.unanswered.is_empty() {
                self.world.note("retried in a lost partition", String::new);
            }
        }
    }

    /// A new node joins, and one of its zone is drained and removed.
    async fn replace_node(&mut self) {
        let (api, mut others) = (self.api(), self.world.running());
        let new = NodeId::new(api.metadata().nodes().len() as u64 + 1);
        if new.get() > NODES_MAX {
            return;
        }
        api.add_node(new, address(new)).await.expect("every node runs");
        self.world.files.insert(new, NodeFile::new(others.iter().copied().chain([new]), &[]));
        self.start_empty(new);
        self.settle().await;
        others.retain(|node| self.zone_of(*node) == self.zone_of(new));
        let (old, api) = (self.world.dice.pick(&others), self.world.node(new).api.clone());
        api.drain(old).await.expect("every node runs");
        self.world.pass_up_to(2_000).await;
        api.remove_node(old, false).await.expect("every node runs");
        let has_left = self
            .world
            .wait_for(CALM.as_millis() as u64, |_| api.metadata().nodes()[&old].data == 0);
        assert!(has_left.await, "{}", self.world.describe());
        self.crash(old).await;
        self.world.files.remove(&old);
        self.world.note("node replaced", || format!("{old} by {new}"));
    }
}
