//! Stale watch: deletes the stores that were set aside for damage, if their disk runs short and the cluster does not need them.
//!
//! Without it a node whose disk is more than half full would never get its new replicas.
//! Not here: what the cluster must prove (`polyraft_actors::control::other_copies`).

use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use polyraft_actors::control::other_copies;
use polyraft_actors::node::node_parts::NodeParts;
use polyraft_core::maintenance::MaintenanceError;
use polyraft_storage::data_dir::stale_folder::StaleFolder;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Between two looks at the disk.
const PAUSE: Duration = Duration::from_secs(1);
/// The pause doubles with each refusal, up to this.
const PAUSE_MAX: Duration = Duration::from_secs(60 * 60);
/// The same while a reason may pass by itself.
const PASSING_PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long data is kept without a warning: an ordinary heal begins with refusals.
const WARN_AFTER: Duration = Duration::from_secs(60);

/// The watching thread; dropping this ends it.
pub(super) struct StaleWatch {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl StaleWatch {
    /// `None` if there is nothing to watch: only a start sets data aside.
    pub fn start(parts: Arc<NodeParts>, dir: &Path) -> io::Result<Option<Self>> {
        if StaleFolder::all(dir).is_empty() {
            return Ok(None);
        }
        let dir = dir.to_owned();
        let (stop, stopped) = oneshot::channel::<()>();
        let run = move || match tokio::runtime::Builder::new_current_thread().enable_time().build()
        {
            Ok(runtime) => runtime.block_on(async {
                tokio::select! {
                    () = watch(&parts, &dir) => {}
                    _ = stopped => {}
                }
            }),
            Err(error) => tracing::error!(%error, "data that was set aside is not watched"),
        };
        let thread = Builder::new().name("polyraft-stale".to_owned()).spawn(run)?;
        Ok(Some(Self { stop, thread }))
    }

    /// Ends the thread. Blocks.
    pub fn finish(self) {
        drop(self.stop);
        if self.thread.join().is_err() {
            tracing::error!("the stale watch panicked");
        }
    }
}

async fn watch(parts: &Arc<NodeParts>, dir: &Path) {
    let mut pause = PAUSE;
    let mut kept_since: Option<Instant> = None;
    loop {
        tokio::time::sleep(pause).await;
        let folders = StaleFolder::all(dir);
        if folders.is_empty() {
            return;
        }
        let (mut is_kept, mut pause_max) = (false, PAUSE_MAX);
        for folder in folders.iter().filter(|folder| folder.is_in_the_way()) {
            if let Err(why) = delete(parts, folder).await {
                is_kept = true;
                if matches!(
                    why.downcast_ref::<MaintenanceError>(),
                    Some(MaintenanceError::Unavailable(_))
                ) {
                    pause_max = PASSING_PAUSE_MAX;
                }
                if kept_since.get_or_insert_with(Instant::now).elapsed() < WARN_AFTER {
                    continue;
                }
                tracing::warn!(
                    folder = %folder.path().display(),
                    %why,
                    "the disk is short of space, and stale data is kept: add space, or move that data to another disk"
                );
            }
        }
        pause = if is_kept { (2 * pause).min(pause_max) } else { PAUSE };
        kept_since = kept_since.filter(|_| is_kept);
    }
}

async fn delete(parts: &Arc<NodeParts>, folder: &StaleFolder) -> Result<(), Box<dyn Error>> {
    let owner = folder.owner()?;
    other_copies::verify(parts, &owner).await?;
    // An operator may have accepted the damage meanwhile.
    folder.owner()?;
    folder.delete_stores()?;
    tracing::warn!(
        folder = %folder.path().display(),
        "stale stores are deleted to free space; each group has two other verified copies"
    );
    Ok(())
}
