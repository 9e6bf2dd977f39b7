//! Why a command that changes or checks a cluster does not end with success.

use std::time::Duration;

use polyraft_service::cluster::keyspace_name::NameError;

/// Why a node may take long to answer.
const SLOW: &str = "the check of a risky change takes 5 s, and longer without a quorum: see \
                    `polyraft cluster status`";

/// Why a change was not asked for, or is not known to be done.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// Nothing was asked for: the name is of no use.
    #[error(transparent)]
    Name(#[from] NameError),
    /// Nothing was asked for: `--nodes` is followed by something else than ids.
    #[error("--nodes: {value:?} is no node id: ids are numbers from 1, as in --nodes 1,2,3")]
    NodeId {
        /// What was given.
        value: String,
    },
    /// Nothing was asked for: a number may be a name or a node.
    #[error("{value:?} may be a name or a node: put the names first, as in `NAME --nodes 1,2,3`")]
    NameOrNode {
        /// What was given.
        value: String,
    },
    /// Nothing was asked for: there are too few or too many names.
    #[error("{given} names are given, and {rule} is needed, as in `NAME --nodes 1,2,3`")]
    Names {
        /// How many there are.
        given: usize,
        /// How many are needed.
        rule: &'static str,
    },
    /// Nothing was asked for: a key has two values.
    #[error("{flag}: {key:?} is given twice")]
    Repeated {
        /// The flag.
        flag: &'static str,
        /// The key.
        key: String,
    },
    /// Nothing was asked for: the node does not know an option.
    #[error(
        "{address} runs an older version, which cannot check, force or cancel a change: nothing has changed; \
         name an upgraded node with --admin HOST:PORT"
    )]
    OlderNode {
        /// The address asked.
        address: String,
    },
    /// Nothing was asked for: the person said no.
    #[error("not confirmed: nothing has changed")]
    Declined,
    /// Nothing was asked for: the time was over while reading the cluster's state.
    #[error("no answer within the --timeout of {timeout:?}: nothing has changed; {SLOW}")]
    NotAsked {
        /// The command's timeout.
        timeout: Duration,
    },
    /// The change was asked for, and may be made; to repeat the command is safe.
    #[error(
        "no answer within the --timeout of {timeout:?}: the change may be made all the same; {SLOW}"
    )]
    Unanswered {
        /// The command's timeout.
        timeout: Duration,
    },
    /// The change goes on; to repeat the command is safe.
    #[error("not done after {} s, and the cluster goes on with it: {waits_for}", .waited.as_secs())]
    TimedOut {
        /// How long the command has waited.
        waited: Duration,
        /// What blocks the change.
        waits_for: String,
    },
    /// To wait longer would not help.
    #[error("{why}")]
    Failed {
        /// What has overridden the change, or stands in its way.
        why: String,
    },
}
