//! Workload: a topic is deleted and restored again and again, while the cluster is held at a version without checksums.
//!
//! ```text
//! four times: a new producer writes → a backup → at once or later: deletion, restore → at times every node restarts
//! after each: a retry gets its offset, and another batch with the same sequence is refused
//! ```

use std::time::Duration;

use polyraft::backup::{BackupOptions, RestoreOptions};

use super::Operator;
use super::records::{Refused, TOPIC};
use crate::sim::nodes::services::kafka::delete_topic;
use crate::sim::nodes::services::kafka::records::Record;
use crate::sim::nodes::{Report, Run};

/// That of release 0.1.2, the last one whose offsets do not jump, the first whose offsets do, and the last without checksums.
const VERSIONS: [u32; 4] = [10, 12, 13, 15];
/// Restores that are this far apart have different leader epochs.
const APART_MS: u64 = 11_000;

pub async fn play(run: Run) -> Report {
    let (mut this, version) = (Operator::new(run), VERSIONS[run.seed as usize % VERSIONS.len()]);
    let settings = &mut this.world.cluster.options.settings;
    (settings.hold_version, settings.flush_interval) = (Some(version), Duration::from_millis(20));
    this.bootstrap().await;
    assert_eq!(this.api().cluster_version(), version);
    let mut may_share_epoch = false;
    for round in 0..4 {
        let id = this.new_producer_id().await;
        let batch = |number, timestamp| Record { producer: 0, number }.batch_at(timestamp, id, 0);
        let offset = this.append(0, batch(0, 1)).await;
        this.world.note("acknowledged", || format!("at {offset}"));
        // As kafkajs retries.
        match this.answer(0, batch(0, 2)).await {
            Ok(retried) => assert_eq!(retried, offset, "a retry is doubled"),
            Err(Refused) => {
                assert!(may_share_epoch, "the retry of a batch since the restore is refused");
                this.world.note("refused for a shared epoch", String::new);
            }
        }
        let pause_ms = this.world.dice.pick(&[0, APART_MS]);
        may_share_epoch = version < 13 && round > 0 && pause_ms == 0;
        Box::pin(this.delete_and_restore(pause_ms)).await;
        if this.world.dice.per_mille(300) {
            for node in this.world.running() {
                let remains = this.crash(node).await;
                this.start(node, remains);
            }
            this.world.wait_ready().await;
            this.world.note("restarted", String::new);
        }
        assert_eq!(this.answer(0, batch(0, 1)).await, Ok(offset), "a retry");
        assert_eq!(this.answer(0, batch(1, 1)).await, Err(Refused), "a new batch is dropped");
    }
    this.world.end().await
}

impl Operator {
    /// The pause lies between the backup and the deletion.
    async fn delete_and_restore(&mut self, pause_ms: u64) {
        let (api, mut options) = (self.api(), BackupOptions::default());
        options.groups = vec![TOPIC.into()];
        let backup = api.backup(self.folder.path(), options).await.expect("every node runs");
        self.world.pass(pause_ms).await;
        delete_topic(&mut self.world).await;
        let restored = api.restore(&backup.dir, RestoreOptions::default()).await;
        restored.unwrap_or_else(|error| panic!("{error}\n{}", self.world.describe()));
        self.world.note("restored", String::new);
    }
}
