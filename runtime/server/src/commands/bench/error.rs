//! Why a benchmark has no results.

use std::path::{Path, PathBuf};

use polyraft::certificates::CertificateError;
use polyraft::{ConfigErrors, ProposeError, ReadError, StartError};

use crate::instance::InstanceError;

/// Why a benchmark has no results.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BenchError {
    /// No scenario has this name.
    #[error("no scenario is called {name:?}; there are {known}")]
    Scenario {
        /// The name.
        name: String,
        /// The names that exist.
        known: String,
    },
    /// A directory, a file or the callers' threads could not be had.
    #[error("cannot use {path}")]
    Io {
        /// The path.
        path: PathBuf,
        /// Why.
        #[source]
        source: std::io::Error,
    },
    /// A server cannot be used.
    #[error("cannot use {address}, which must be the http:// URL of a server that runs")]
    Server {
        /// Its address.
        address: String,
        /// Why there is no connection.
        #[source]
        source: Option<tonic::transport::Error>,
    },
    /// The keys of the callers are still there.
    #[error("cannot delete the keys polyraft-bench/…: {}", .0.message())]
    CleanUp(tonic::Status),
    /// No port is free.
    #[error("cannot find a free port")]
    Port(#[source] std::io::Error),
    /// The callers' runtime did not start.
    #[error("cannot start the callers' threads")]
    Threads(#[source] std::io::Error),
    /// The process's time cannot be read.
    #[error("cannot read the process's processor time")]
    ProcessorTime(#[source] std::io::Error),
    /// Certificates could not be made.
    #[error(transparent)]
    Certificates(#[from] CertificateError),
    /// The metrics recorder could not be installed.
    #[error(transparent)]
    Metrics(#[from] InstanceError),
    /// The nodes' configuration is refused.
    #[error(transparent)]
    Config(#[from] ConfigErrors),
    /// A node did not start.
    #[error("a node did not start")]
    Start(#[from] StartError),
    /// The links cannot be delayed.
    #[error(transparent)]
    Delay(#[from] polyraft::chaos::ChaosError),
    /// Some groups have no leader.
    #[error("{led} of {groups} groups have leaders after 30 s")]
    NoLeaders {
        /// Groups that have one.
        led: u64,
        /// All groups.
        groups: u64,
    },
    /// The protection against disk faults is not on, so the results would be too good.
    #[error("some groups have no digest after 30 s: is the disk nearly full?")]
    NoDigests,
    /// A run of one of the compared binaries failed.
    #[error("{}: {status}: {told}", binary.display())]
    Run {
        /// The binary.
        binary: PathBuf,
        /// How it ended.
        status: std::process::ExitStatus,
        /// What it said.
        told: String,
    },
    /// Not one call succeeded, and a read was the last.
    #[error("{scenario}: no call succeeded")]
    NothingRead {
        /// The scenario.
        scenario: String,
        /// What the read said.
        #[source]
        source: ReadError,
    },
    /// Not one call succeeded, and the servers said why.
    #[error("{scenario}: no call succeeded: {}", status.message())]
    NothingServed {
        /// The scenario.
        scenario: String,
        /// What a server said.
        status: tonic::Status,
    },
    /// Not one call succeeded.
    #[error("{scenario}: no call succeeded")]
    Nothing {
        /// The scenario.
        scenario: String,
        /// What a call said, if one said anything.
        #[source]
        source: Option<ProposeError>,
    },
}

pub(super) fn io(path: &Path) -> impl Fn(std::io::Error) -> BenchError {
    move |source| BenchError::Io { path: path.to_owned(), source }
}
