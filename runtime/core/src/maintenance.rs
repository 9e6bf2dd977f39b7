//! Maintenance: what nodes ask each other for backups, restores, recoveries and comparisons, and what follows from the answers.
//!
//! Not here: who asks whom. The node that an operator calls does, or for a comparison the group's leader.

pub mod comparison;
pub mod frames;
pub mod moment;
pub mod survivors;

/// The messages of `proto/maintenance.proto`.
#[allow(missing_docs, clippy::all)]
pub mod proto {
    include!("../proto/polyraft.maintenance.rs");
}

use crate::cluster::registry::{Refusal, RegistryError};

/// Most bytes of a backup in one call. More would delay the proposals on the same lane.
pub const PART_BYTES_MAX: usize = 256 << 10;

/// Why a cluster has not carried out a step of a backup, restore, recovery or comparison.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MaintenanceError {
    /// It breaks a rule, or cannot succeed. To repeat it changes nothing.
    #[error("{0}")]
    Refused(String),
    /// A node or a quorum does not answer, or is busy. To repeat it is safe.
    #[error("{0}")]
    Unavailable(String),
}

impl MaintenanceError {
    /// The same error, with `subject` and a colon before its text.
    #[must_use]
    pub fn about(self, subject: impl std::fmt::Display) -> Self {
        match self {
            Self::Refused(why) => Self::Refused(format!("{subject}: {why}")),
            Self::Unavailable(why) => Self::Unavailable(format!("{subject}: {why}")),
        }
    }
}

impl From<RegistryError> for MaintenanceError {
    fn from(error: RegistryError) -> Self {
        use Refusal::{NotRegistered, OlderCluster, Outdated};
        match error {
            RegistryError::Unavailable(_)
            | RegistryError::Refused(NotRegistered(_) | OlderCluster | Outdated) => {
                Self::Unavailable(error.to_string())
            }
            _ => Self::Refused(error.to_string()),
        }
    }
}
