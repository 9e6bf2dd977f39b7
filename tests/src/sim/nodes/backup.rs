//! One group's backup, kept in memory.

use polyraft::backup::ProgressHook;
use polyraft::backup::transfer::{self, Chunk, Download, Meter, Restoration, Upload};
use polyraft::{GroupId, LogIndex, MaintenanceError, Node};

/// One group's backup.
pub struct Saved {
    pub restoration: Restoration,
    pub chunks: Vec<Chunk>,
    pub index: LogIndex,
    /// Whether the group had a quorum.
    pub is_confirmed: bool,
}

fn meter() -> Meter {
    Meter::new("", 1, u64::MAX, &ProgressHook::default())
}

pub async fn download(node: Node, group: GroupId, name: String) -> Result<Saved, MaintenanceError> {
    let opened = transfer::open(&node, group.get(), None).await?;
    let (mut download, mut chunks) = (Download::new(opened), Vec::new());
    while let Some(chunk) = download.next(&node, &meter()).await? {
        chunks.push(chunk);
    }
    let cut = chunks.last().and_then(|last| last.cut.clone());
    let cut = cut.ok_or_else(|| MaintenanceError::Refused("it has no cut".into()))?;
    Ok(Saved {
        restoration: Restoration::new(group, name, cut.applied.get()),
        chunks,
        index: cut.applied,
        is_confirmed: opened.is_confirmed,
    })
}

pub async fn upload(node: Node, saved: &Saved, replaces: bool) -> Result<(), MaintenanceError> {
    let mut upload = Upload::begin(&node, &saved.restoration, replaces).await?;
    for chunk in &saved.chunks {
        upload.send(&node, chunk.clone(), &meter()).await?;
    }
    Ok(())
}
