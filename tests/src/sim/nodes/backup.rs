//! One group's backup, kept in memory.

use bytes::Bytes;
use polyraft::backup::ProgressHook;
use polyraft::backup::transfer::{self, Meter, Restoration};
use polyraft::{GroupId, LogIndex, MaintenanceError, Node};
use tokio::sync::mpsc;

/// More parts than a group has here.
const PARTS_MAX: usize = 1_000;

/// One group's backup.
pub struct Saved {
    pub restoration: Restoration,
    pub parts: Vec<Bytes>,
    pub index: LogIndex,
    /// Whether the group had a quorum.
    pub is_confirmed: bool,
}

fn meter() -> Meter {
    Meter::new("", 1, u64::MAX, &ProgressHook::default())
}

pub async fn download(node: Node, group: GroupId, name: String) -> Result<Saved, MaintenanceError> {
    let opened = transfer::open(&node, group.get(), None).await?;
    let (into, mut received) = mpsc::channel(PARTS_MAX);
    let cut = transfer::download(&node, opened, &meter(), into).await?;
    Ok(Saved {
        restoration: Restoration::new(group, name, cut.applied.get()),
        parts: Vec::from_iter(std::iter::from_fn(|| received.try_recv().ok())),
        index: cut.applied,
        is_confirmed: opened.is_confirmed,
    })
}

pub async fn upload(node: Node, saved: &Saved, replaces: bool) -> Result<(), MaintenanceError> {
    let (into, parts) = mpsc::channel(PARTS_MAX);
    saved.parts.iter().for_each(|part| into.try_send(part.clone()).expect("there is room"));
    drop(into);
    transfer::upload(&node, (&saved.restoration, replaces), &meter(), parts).await
}
