//! Why a command failed, in words and as an exit code.

pub(super) mod change;
pub(super) mod chaos;

use std::net::SocketAddr;
use std::process::ExitCode;

use polyraft::with_causes;

use super::bench::error::BenchError;
use super::dev_data::DevDataError;
use crate::admin_client::AdminError;
use crate::instance::InstanceError;

/// Why a command failed: [`Self::told`], [`Self::exit_code`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CommandError {
    /// A node did not start.
    #[error(transparent)]
    Instance(#[from] InstanceError),
    /// A configuration names files that its node cannot use.
    #[error("this node cannot serve:{}", .problems.iter().map(|p| format!("\n  {p}")).collect::<String>())]
    Check {
        /// Each with its file and the cause.
        problems: Vec<String>,
    },
    /// Certificates could not be made or read.
    #[error(transparent)]
    Certificates(#[from] polyraft::certificates::CertificateError),
    /// A token cannot be used.
    #[error(transparent)]
    Token(#[from] crate::access_token::TokenError),
    /// The development cluster's data does not fit.
    #[error(transparent)]
    DevData(#[from] DevDataError),
    /// A port is out of range.
    #[error("node {node} would need port {port}; the highest is 65535: use a lower --client-port")]
    Port {
        /// The node.
        node: u64,
        /// The port.
        port: u32,
    },
    /// A port of the development cluster cannot be had.
    #[error("node {node} cannot have {address}: choose other ports with --client-port")]
    PortTaken {
        /// The node.
        node: u64,
        /// The address.
        address: SocketAddr,
        /// Why.
        #[source]
        source: std::io::Error,
    },
    /// A node could not be asked.
    #[error(transparent)]
    Admin(#[from] AdminError),
    /// A node's answer cannot be read.
    #[error("the answer of {address} is not a status")]
    Answer {
        /// The address asked.
        address: String,
        /// Why.
        #[source]
        source: serde_json::Error,
    },
    /// A change was not asked for, or is not known to be done.
    #[error(transparent)]
    Change(#[from] change::ChangeError),
    /// A data directory cannot be read.
    #[error(transparent)]
    Inspect(#[from] polyraft::inspection::InspectError),
    /// A data directory has no such group.
    #[error("no group with the name or id {group:?} is stored here{}", .damage.iter().map(|it| format!("\n  {it}")).collect::<String>())]
    NotStored {
        /// As it was asked for.
        group: String,
        /// The damaged files, which may hide it.
        damage: Vec<String>,
    },
    /// A data directory was read, and has damage.
    #[error("{} is damaged", dir.display())]
    Damaged {
        /// The directory.
        dir: std::path::PathBuf,
    },
    /// A backup cannot be taken, verified or restored.
    #[error(transparent)]
    Backup(#[from] polyraft::backup::BackupError),
    /// A benchmark could not be run.
    #[error(transparent)]
    Bench(#[from] BenchError),
    /// A scenario has no verdict.
    #[error(transparent)]
    Chaos(#[from] chaos::ChaosCommandError),
    /// The service manager cannot be notified.
    #[error(transparent)]
    Notify(#[from] crate::systemd::NotifyError),
    /// Traces cannot be exported as the environment asks.
    #[error(transparent)]
    Otlp(#[from] polyraft_service::otlp::OtlpError),
    /// What was asked for cannot be written.
    #[error("cannot write the output")]
    Output(#[source] std::io::Error),
    /// Signals cannot be received.
    #[error("cannot listen for signals")]
    Signals(#[source] std::io::Error),
    /// A node has left service, and its next start can heal it.
    #[error("the node ends, and must be started again: {reason}")]
    NeedsRestart {
        /// What has failed.
        reason: String,
    },
}

impl CommandError {
    pub(super) fn failed(why: String) -> Self {
        change::ChangeError::Failed { why }.into()
    }

    /// The error for an operator: with its causes, outermost first, and what to do about it, if there is
    /// something.
    pub fn told(&self) -> String {
        let text = format!("polyraft: {}", with_causes(self));
        match self {
            Self::Admin(error) => match (error.advice(), error.reason()) {
                (Some(advice), _) => text + "\n  " + advice,
                (None, Some(reason)) => format!("polyraft: {reason}"),
                (None, None) => text,
            },
            _ => text,
        }
    }

    /// Whether the reader of the output has gone, as `head` does when it has enough.
    pub fn is_output_closed(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == std::io::ErrorKind::BrokenPipe)
    }

    /// What the process ends with: 1, or 2 where 1 would be a verdict.
    pub fn exit_code(&self) -> ExitCode {
        match self {
            Self::Chaos(_) => ExitCode::from(chaos::NO_VERDICT),
            _ => ExitCode::FAILURE,
        }
    }
}
