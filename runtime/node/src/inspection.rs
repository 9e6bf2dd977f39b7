//! Reads the data directory of a stopped node, without changing it. `polyraft inspect` is built on this. All calls block.
//!
//! ```no_run
//! use polyraft::inspection::StoredNode;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut node = StoredNode::open("data".as_ref())?;
//! node.verify_keys();
//! println!("damaged files: {:?}", node.damage());
//! for replica in node.verify(|_| true) {
//!     println!("{}: {:?} {:?}", replica.name, replica.state, replica.damage);
//! }
//! # Ok(()) }
//! ```

pub use polyraft_storage::stored_node::{
    InspectError, StoredEntry, StoredLog, StoredNode, StoredReplica, StoredState,
};
