//! A backup is taken under load, and restored: into a new cluster of another size, over its groups, or beside them.
//!
//! Promise under test: a group is exactly as of one entry, behind every write that was acknowledged before its backup began.

use std::collections::BTreeMap;
use std::time::Duration;

use polyraft::{GroupId, MaintenanceError};
use tokio::time::{Instant, timeout};

use super::Disasters;
use crate::sim::nodes::backup::{Saved, download, upload};
use crate::sim::nodes::world::{CALM, World};

impl Disasters {
    pub(super) async fn restore_backup(&mut self) {
        self.settle().await;
        let mut backup = BTreeMap::new();
        for group in Vec::from_iter(self.world.groups.keys().copied()) {
            backup.insert(group, self.save(group).await);
        }
        self.disturb().await;
        self.settle().await;
        self.world.finish_writes().await;
        let how = self.world.dice.pick(&["new cluster", "replaced", "renamed"]);
        if how == "new cluster" {
            for node in self.world.running() {
                self.world.crash(node).await;
            }
            let nodes = self.world.dice.pick(&[1, 2, 3, 4]);
            self.bootstrap(nodes, &[]).await;
        }
        for (group, mut saved) in backup {
            let indexes = self.world.groups[&group].indexes.clone();
            if how == "renamed" {
                saved.restoration = saved.restoration.renamed(format!("copy-{group}"));
            }
            let (id, name) = (self.send(&saved, how == "replaced").await, saved.restoration.name());
            assert_eq!(id == group, how != "renamed", "g{group} has become g{id}");
            self.world.add_group(id, name);
            let kept = self.go_on(id, indexes.values().map(|it| it.get()).max().unwrap_or(0)).await;
            for (number, index) in indexes {
                let is_saved = index <= saved.index;
                assert_eq!(kept.contains(&number), is_saved, "entry {index} of g{group}");
            }
            self.world.note(how, || format!("g{group} as g{id}"));
        }
    }

    async fn save(&mut self, group: GroupId) -> Saved {
        self.load_for(500).await;
        let written = &self.world.groups[&group];
        let (name, before) = (written.name.clone(), written.indexes.values().copied().max());
        let api = self.world.any_running().api.clone();
        let saved = self.under_load(download(api.clone(), group, name)).await;
        let saved = saved.unwrap_or_else(|why| panic!("{why}\n{}", self.world.describe()));
        assert!(saved.is_confirmed, "g{group} has a quorum");
        let index = saved.index;
        assert!(before <= Some(index), "g{group} is saved as of {index}, before {before:?}");
        let registry = api.health().await.registry.expect("the cluster is whole");
        Saved { restoration: saved.restoration.as_in(&registry), ..saved }
    }

    /// Returns the group's id.
    async fn send(&mut self, saved: &Saved, mut replaces: bool) -> GroupId {
        while self.world.dice.per_mille(300) {
            let (api, millis) = (self.world.any_running().api.clone(), self.world.dice.below(600));
            if timeout(Duration::from_millis(millis), upload(api, saved, replaces)).await.is_err() {
                self.world.note("restore interrupted", String::new);
            }
            let node = self.world.any_running().id;
            self.restart(node).await;
            self.world.pass(1_000).await;
            // It may have been done.
            replaces = true;
        }
        let (api, until) = (self.world.any_running().api.clone(), Instant::now() + CALM);
        while let Err(error) = upload(api.clone(), saved, replaces).await {
            let passes =
                matches!(error, MaintenanceError::Unavailable(_)) && Instant::now() < until;
            assert!(passes, "{error}\n{}", self.world.describe());
        }
        let id = |_: &World| api.group(saved.restoration.name()).map(|it| it.id());
        self.world.wait_for(30_000, |world| id(world).is_some()).await;
        id(&self.world).unwrap_or_else(|| panic!("it is unknown:\n{}", self.world.describe()))
    }
}
