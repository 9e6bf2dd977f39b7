//! The data directory: its lock, and the small files beside the two stores.
//!
//! ```text
//! DIR/lock, identity      one process, one node        identity
//! DIR/starts              its last starts              starts_file
//! DIR/fenced              what is out of service       fence_file
//! DIR/peers/              which data peers showed      peer_register
//! DIR/founding            before the first group       bootstrap_file
//! DIR/cluster             where the nodes are          cluster_file
//! DIR/*/pair              which log has which state    pairing
//! ```
//!
//! Not here: the log ([`crate::journal`]) and the state ([`crate::state`]).

pub mod bootstrap_file;
pub mod cluster_file;
pub mod fence_file;
pub mod identity;
pub mod inspection;
pub(crate) mod pairing;
pub mod peer_register;
mod set_aside;
pub(crate) mod starts_file;

use std::fs::File;
use std::path::Path;

use rustix::fs::IFlags;

/// Has a file system that never overwrites (btrfs) do so in a new directory: what was reserved there
/// can then be written on a full disk. Rows have checksums of their own. Others refuse, and need it not.
pub(crate) fn overwrite_in_place(directory: &Path) {
    let Ok(directory) = File::open(directory) else { return };
    if let Ok(flags) = rustix::fs::ioctl_getflags(&directory) {
        let _ = rustix::fs::ioctl_setflags(&directory, flags | IFlags::NOCOW);
    }
}
