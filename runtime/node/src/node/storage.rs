//! Storage: a node's free space, its defragmentation on request, and the check of its data directory.

use polyraft_actors::messages::store_kind::StoreKind;
use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use polyraft_core::ports::StorageError;
use polyraft_storage::data_dir::identity::IdentityError;
use polyraft_storage::data_dir::inspection;
use polyraft_storage::table::TableStore;
use polyraft_storage::table::lmdb::LmdbTable;

use crate::config::NodeConfig;
use crate::node::Node;
use crate::space::{defragment, is_short};

impl NodeConfig {
    /// Checks the data directory for a lost or damaged identity, and for store files that are missing, truncated or not
    /// LMDB files. Returns every problem with its path; a directory that does not exist yet has none.
    ///
    /// Reads only headers and writes nothing, so the node may be running. Skips files that this user may not read.
    ///
    /// # Examples
    /// ```
    /// # fn run(config: polyraft::NodeConfig) {
    /// for problem in config.check_data_dir() {
    ///     eprintln!("{problem}");
    /// }
    /// # }
    /// ```
    pub fn check_data_dir(&self) -> Vec<IdentityError> {
        inspection::inspect(self.data_dir())
    }
}

impl Node {
    /// Whether the state has less than 64 MiB of room, on its disk or in its map, or the log less than a quarter of that. On a
    /// small disk the limit is a quarter of the disk, and in a small map a sixteenth. The node works on. A service should now
    /// refuse what adds data: once a store is full, the deletions that would make room wait too. At most a second old; never
    /// waits.
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node, group: polyraft::GroupHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// if node.is_short_of_space() {
    ///     return Err(format!("only deletions are accepted: {} bytes left", node.room_bytes()).into());
    /// }
    /// group.propose("add apple").await?;
    /// # Ok(()) }
    /// ```
    pub fn is_short_of_space(&self) -> bool {
        let Some([log, state]) = self.tables() else { return false };
        is_short(StoreKind::Log, log) || is_short(StoreKind::State, state)
    }

    /// Bytes by which the state of all groups can still grow: free pages in its file, and what its disk and its map have left.
    /// Free pages do not count on a node that has had state files since its start.
    /// What was applied within the last seconds may not be counted yet: see [`Node::unflushed_bytes`]. Never waits.
    pub fn room_bytes(&self) -> u64 {
        self.tables().map_or(u64::MAX, |[_, state]| state.room_bytes())
    }

    /// The size of the file system that has the data directory; `None` if it cannot be told.
    ///
    /// # Examples
    /// ```
    /// # fn run(node: polyraft::Node) {
    /// let free_share = node.disk_bytes().map(|all| node.room_bytes() as f64 / all as f64);
    /// # }
    /// ```
    pub fn disk_bytes(&self) -> Option<u64> {
        self.tables().and_then(|_| crate::space::disk_bytes(self.config().data_dir()))
    }

    /// Bytes of rows that the groups of this node have applied, and that are not in the state's file yet. They may take up to
    /// four times as much of [`Node::room_bytes`]. Never waits.
    ///
    /// # Examples
    /// ```
    /// # fn run(node: polyraft::Node) {
    /// let may_add_data = !node.is_short_of_space() && node.unflushed_bytes() < node.room_bytes() / 8;
    /// # }
    /// ```
    pub fn unflushed_bytes(&self) -> u64 {
        self.adapters().map_or(0, |adapters| adapters.state.unflushed_bytes() as u64)
    }

    /// Returns the free space in the state's file to the file system, while all groups go on. It copies the state of all
    /// of them, and needs room for that. Less than 16 MiB, or an eighth of what is in use, is left where it is. What was
    /// applied within the last seconds may not be in the file yet: see [`Node::unflushed_bytes`].
    ///
    /// A node does this by itself when more than half of the file, and more than 256 MiB, has been free for a minute.
    ///
    /// # Errors
    /// [`StorageError::Full`] if there is no room for the copy; [`StorageError::Io`] if it fails, or the node stops.
    /// Nothing is lost.
    ///
    /// # Cancellation
    /// Dropping the future is safe; the work goes on.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::StorageError;
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// match node.defragment().await {
    ///     Ok(()) => println!("{} bytes on disk", node.storage_bytes()),
    ///     Err(StorageError::Full { .. }) => println!("no room for the copy; free some disk space first"),
    ///     Err(error) => return Err(error.into()),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn defragment(&self) -> Result<(), StorageError> {
        let Some([_, state]) = self.tables().cloned() else { return Ok(()) };
        let done =
            tokio::task::spawn_blocking(move || defragment(StoreKind::State, &state, u64::MAX))
                .await;
        done.unwrap_or_else(|error| {
            Err(StorageError::Io { doing: "defragmenting", source: error.into() })
        })
    }

    /// Whether the data directory has the formats of cluster version 12, and every open replica has its digest. Until then a
    /// hidden or stale row may go unnoticed. A node gets there by itself once all nodes support that version and none
    /// [holds](crate::ClusterConfig::hold_version) an earlier one. A simulated node has no data directory. Never waits.
    pub fn has_digests(&self) -> bool {
        self.tables().is_some_and(|[_, state]| state.cluster_version() >= WITH_DIGESTS)
            && self.parts().state.groups_without_digest() == 0
    }

    /// Waits until this node serves nothing any more and a restart can heal it, and returns why: a store has failed or is
    /// damaged, or the data directory is an older copy. Stop the node then, and start it or its process again. That start sets
    /// damaged or outdated data aside, and the node gets new replicas.
    ///
    /// It never returns on a sound node, even after [`Node::stop`]. Nor does it for deleted files or an older copy if the
    /// directory may not be set aside: with fewer than three nodes, or twice in a day. [`Node::unready`] names those.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let reason = node.needs_restart().await;
    /// node.stop().await;
    /// Err(reason.into()) // The service manager starts the process again.
    /// # }
    /// ```
    pub async fn needs_restart(&self) -> String {
        if let Some(mut restart) = self.adapters().map(|adapters| adapters.restart.clone()) {
            let reason = restart.wait_for(Option::is_some).await.ok().and_then(|it| (*it).clone());
            if let Some(reason) = reason {
                return reason;
            }
        }
        std::future::pending().await
    }

    /// The log's and the state's.
    pub(super) fn tables(&self) -> Option<&[LmdbTable; 2]> {
        self.adapters().map(|adapters| &adapters.tables)
    }
}
