//! What a benchmark calls: a cluster that it makes for itself, or servers that run already.

use std::path::Path;

use polyraft::{GroupHandle, Priority};
use polyraft_chaos::endpoint::KeyspaceEndpoint;

use super::args::BenchArgs;
use super::cluster::{BenchCluster, Progress};
use super::error::BenchError;
use super::load::Callee;
use super::scenario::Scenario;
use super::servers;

/// A target that is ready.
pub(super) enum Target {
    /// Nodes of this process.
    Cluster(BenchCluster),
    /// One connection or more to each server.
    Servers(Vec<KeyspaceEndpoint>),
}

impl Target {
    /// Starts a cluster in `dir`, or connects to the servers that `args` name.
    ///
    /// # Errors
    /// It does not serve.
    pub async fn start(
        args: &BenchArgs,
        scenario: &Scenario,
        dir: &Path,
    ) -> Result<Self, BenchError> {
        if args.endpoints.is_empty() {
            let read_leases = !args.without_read_leases;
            return BenchCluster::start(dir, scenario, args.cluster, read_leases)
                .await
                .map(Self::Cluster);
        }
        servers::connect(&args.endpoints, scenario.in_flight).await.map(Self::Servers)
    }

    /// Whom callers call; groups with proposals of this priority.
    pub fn callees(&self, priority: Priority) -> Vec<Callee> {
        let group = |group: GroupHandle| Callee::Group(group.with_priority(priority));
        let server = |server: &KeyspaceEndpoint| Callee::Server(Box::new(server.clone()));
        match self {
            Self::Cluster(cluster) => cluster.leaders().into_iter().map(group).collect(),
            Self::Servers(servers) => servers.iter().map(server).collect(),
        }
    }

    /// How far the cluster is, if it is this process's.
    pub fn progress(&self) -> Option<Progress> {
        match self {
            Self::Cluster(cluster) => Some(cluster.progress()),
            Self::Servers(_) => None,
        }
    }

    /// Leaves nothing behind.
    ///
    /// # Errors
    /// A server keeps the keys.
    pub async fn stop(self) -> Result<(), BenchError> {
        match self {
            Self::Cluster(cluster) => cluster.stop().await,
            Self::Servers(mut servers) => {
                let first = servers.first_mut().expect("at least one was named");
                servers::clean_up(first).await.map_err(BenchError::CleanUp)?;
            }
        }
        Ok(())
    }
}
