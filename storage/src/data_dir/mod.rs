//! The data directory: its lock, and the small files beside the two stores.
//!
//! ```text
//! DIR/lock, identity      one process, one node        identity
//! DIR/starts              its last starts              starts_file
//! DIR/fenced              what is out of service       fence_file
//! DIR/peers/              which data peers showed      peer_register
//! DIR/founding            before the first group       bootstrap_file
//! DIR/cluster             where the nodes are          cluster_file
//! DIR/*/pair, accept-log  which log has which state    pairing
//! DIR/serve-alone         to serve without a peer      serve_alone
//! DIR/state/log-end       the log's last record        log_end
//! DIR/reserve             space for a full disk        reserve
//! DIR/copies/             the small files once more    small_file
//! DIR/damaged, stopped    what the next start does     damage
//! DIR/stale-N/            data that was set aside      set_aside, stale_folder
//! ```
//!
//! Not here: the log ([`crate::journal`]) and the state ([`crate::state`]).

pub mod bootstrap_file;
pub mod cluster_file;
pub mod damage;
pub mod fence_file;
pub mod identity;
pub mod inspection;
pub(crate) mod log_end;
pub mod pairing;
pub mod peer_register;
pub mod reserve;
pub mod serve_alone;
pub(crate) mod set_aside;
pub(crate) mod small_file;
pub mod stale_folder;
pub(crate) mod starts_file;
