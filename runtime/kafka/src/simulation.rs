//! The service without a host or sockets, for the simulator; and its decoders, for tests/fuzz.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use polyraft::{GroupId, GroupSpec, Node, StateMachine};
use polyraft_service::listener::Connection;

use crate::cluster::{
    CLUSTER_KIND, Cluster, ClusterMachine, GROUPS_KIND, PARTITION_KIND, TRANSACTIONS_KIND,
};
use crate::connection::Server;
use crate::consumers::GroupsMachine;
use crate::partition::{LongCommands, Tails, end_command};
pub use crate::protocol::fuzzing::decode_any;
use crate::records::{self, Rules};
use crate::security::{Grant, Right, Scope, UserChange, UserSetup};
use crate::service::{Task, partition_machine, run_duties, run_server};
use crate::settings::KafkaSettings;
use crate::transactions::{Resolver, Transactions, TransactionsMachine};
use crate::user_routes::change;

/// The state machines of one run of a node.
#[derive(Clone, Default)]
pub struct Machines(Arc<Tails>);

/// The service on a running node.
#[derive(Clone)]
pub struct Broker {
    cluster: Arc<Cluster>,
    server: Option<Arc<Server>>,
    resolver: Arc<Resolver>,
}

impl Machines {
    /// Commands of more than `bytes` go through the log in parts.
    pub fn with_long_commands(bytes: usize) -> Self {
        Self(Arc::new(Tails::with(LongCommands::above(bytes))))
    }

    /// `None` for a group of another service.
    pub fn of(&self, group: &GroupSpec) -> Option<Box<dyn StateMachine>> {
        match group.partition()?.kind {
            PARTITION_KIND => Some(partition_machine(&self.0, group)),
            GROUPS_KIND => Some(Box::new(GroupsMachine)),
            TRANSACTIONS_KIND => Some(Box::<TransactionsMachine>::default()),
            CLUSTER_KIND => Some(Box::new(ClusterMachine)),
            _ => None,
        }
    }
}

impl Broker {
    /// Starts the service on the node that has these `machines`. Without an address it has no listener.
    pub fn start(
        (node, Machines(tails)): (Node, Machines),
        settings: KafkaSettings,
        advertised: Option<(String, u16)>,
        mut spawn: impl FnMut(Task),
    ) -> Self {
        let has_listener = advertised.is_some();
        let cluster = Cluster::new(node, settings, advertised);
        let resolver = run_duties(&cluster, &tails, &mut spawn);
        let server = has_listener.then(|| run_server(cluster.clone(), tails, spawn));
        Self { cluster, server, resolver }
    }

    /// How often a participant here has ended a transaction that its coordinator did not have open.
    pub fn resolved(&self) -> u64 {
        self.resolver.ended.load(Ordering::Relaxed)
    }

    /// Proposes the marker of an id's last transaction to a partition once more after `delay`, as a deposed coordinator may.
    pub async fn repeat_marker(&self, id: &str, partition: GroupId, delay: Duration) -> Option<()> {
        let end = Transactions::new(self.cluster.clone()).last_end(id).await?;
        tokio::time::sleep(delay).await;
        self.cluster.node.group_by_id(partition)?.propose(end_command(&end)).await.ok().map(drop)
    }

    /// The task that serves a connection; `None` without a listener.
    pub fn serve(&self, connection: Connection) -> Option<Task> {
        Some(Box::pin(self.server.clone()?.serve(connection)))
    }

    /// Adds a user with all rights who signs in by a certificate, or removes it.
    ///
    /// # Errors
    /// Why the change has failed, in words. It may be repeated.
    pub async fn set_user(&self, name: &str, exists: bool) -> Result<(), String> {
        let all =
            |scope| UserChange::Grant(Grant { scope, prefix: String::new(), right: Right::Admin });
        let steps = match exists {
            true => {
                vec![UserChange::Set(UserSetup::default()), all(Scope::Topics), all(Scope::Groups)]
            }
            false => vec![UserChange::Remove],
        };
        for step in steps {
            change(&self.cluster, name, step).await.map_err(|(_, why)| why)?;
        }
        Ok(())
    }
}

/// What would be stored of a producer's batch: its bytes, its largest timestamp, and the first offset that a search for that finds.
pub fn check_batch(
    batch: Bytes,
    log_append_time: Option<i64>,
) -> Option<(Bytes, i64, Option<i64>)> {
    let (timestamps, inflated_bytes_max) = (0..=i64::MAX, 1 << 20);
    let rules = Rules {
        produce_version: 9,
        timestamps,
        log_append_time,
        inflated_bytes_max,
        needs_keys: false,
    };
    let (header, stored) = records::check(batch, &rules).ok()?;
    let found = records::first_at_or_after(&stored, header.max_timestamp, i64::MIN);
    Some((stored, header.max_timestamp, found.map(|(offset, _)| offset)))
}
