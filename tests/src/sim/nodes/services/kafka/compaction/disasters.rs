//! What befalls a compacted topic beside the faults of every service: damaged segments, and a restore.

use polyraft::NodeId;
use polyraft::backup::{BackupOptions, RestoreOptions, transfer};
use polyraft_storage::file_store::FileStore;
use tempfile::TempDir;

use crate::sim::nodes::services::kafka::TOPIC;
use crate::sim::nodes::world::World;

pub struct Disasters {
    /// Only this node's files are damaged, so the others have sound copies.
    bad_disk: NodeId,
    /// A backup, and an offset that its log reaches.
    saved: Option<(TempDir, i64)>,
}

impl Disasters {
    pub fn new(bad_disk: NodeId) -> Self {
        transfer::block_in_place();
        Self { bad_disk, saved: None }
    }

    /// In about half of the runs. It meets a pass at any point.
    pub async fn back_up_at_times(&mut self, world: &mut World, acknowledged: i64) {
        if !world.dice.per_mille(120) {
            return;
        }
        let folder =
            TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).expect("there is room");
        let (api, mut options) = (world.any_running().api.clone(), BackupOptions::default());
        options.groups = vec![TOPIC.into()];
        let taken = Box::pin(api.backup(folder.path(), options)).await;
        taken.unwrap_or_else(|error| panic!("{error}\n{}", world.describe()));
        world.note("backed up", || format!("at {acknowledged}"));
        self.saved = Some((folder, acknowledged));
    }

    /// At times, flips a bit in any stored segment.
    pub fn damage_segment(&self, world: &mut World) {
        let disk = world.node(self.bad_disk).remains.disks.state.files().clone();
        let mut files = Vec::new();
        for folder in disk.folders().expect("it is in memory") {
            let stored = disk.list(folder).expect("it is in memory").into_iter();
            files.extend(stored.filter(|(_, bytes)| *bytes > 0).map(|it| (folder, it)));
        }
        if files.is_empty() || !world.dice.per_mille(300) {
            return;
        }
        let (folder, (file, bytes)) = world.dice.pick(&files);
        let at = world.dice.below(bytes);
        let byte = disk.read(folder, file, at..at + 1).expect("it is in memory")[0];
        disk.overwrite(folder, file, at, &[byte ^ 4]).expect("it is in memory");
        world.note("segment damaged", || format!("n{} file {file} at {at}", self.bad_disk));
    }

    /// Replaces the topic by its backup, if there is one. Returns an offset that its log must reach.
    pub async fn restore(&mut self, world: &mut World, is_deleted_first: bool) -> Option<i64> {
        let (folder, acknowledged) = self.saved.take()?;
        if is_deleted_first {
            delete_topic(world).await;
            world.note("deleted first", String::new);
        }
        let (api, mut options) = (world.any_running().api.clone(), RestoreOptions::default());
        options.replace = true;
        let restored = Box::pin(api.restore(folder.path(), options)).await;
        restored.unwrap_or_else(|error| panic!("{error}\n{}", world.describe()));
        world.note("restored", String::new);
        Some(acknowledged)
    }
}

pub async fn delete_topic(world: &mut World) {
    let api = world.any_running().api.clone();
    let registry = api.read_metadata().await.expect("every node runs");
    let topic = registry.topic(TOPIC).expect("it was created");
    api.delete_topic(topic.id(), topic.epoch()).await.expect("every node runs");
}
