//! A node's usage and a group's replication, as parts of [registry frames](super::registry_wire).

use std::time::Duration;

use crate::cluster::balancer::{GroupUsage, Usage};
use crate::cluster::leadership::{ReplicaLag, ReplicaSync, Replication, SyncState};
use crate::cluster::registry::codec::proto;
use crate::ids::{GroupId, LogIndex, NodeId, Term};

pub(super) fn usage_to_proto(usage: Usage) -> proto::Usage {
    let group = |(group, GroupUsage { bytes, load, is_fixed }): (GroupId, _)| proto::GroupUsage {
        group: group.get(),
        bytes,
        load,
        is_fixed,
    };
    let snapshot =
        |(id, bytes)| group((id, GroupUsage { bytes: Some(bytes), ..GroupUsage::default() }));
    let (disk_used, disk_total) = usage.disk.unwrap_or_default();
    proto::Usage {
        disk_used,
        disk_total,
        dead: usage.dead.into_iter().map(NodeId::get).collect(),
        led: usage.led.into_iter().map(group).collect(),
        receiving: usage.receiving.into_iter().map(snapshot).collect(),
    }
}

pub(super) fn usage_from_proto(raw: proto::Usage) -> Usage {
    let group = |proto::GroupUsage { group, bytes, load, is_fixed }| {
        (GroupId::new(group), GroupUsage { bytes, load, is_fixed })
    };
    Usage {
        is_impaired: false,
        disk: (raw.disk_total != 0).then_some((raw.disk_used, raw.disk_total)),
        dead: raw.dead.into_iter().map(NodeId::new).collect(),
        led: raw.led.into_iter().map(group).collect(),
        receiving: raw.receiving.iter().map(|it| (GroupId::new(it.group), it.bytes())).collect(),
    }
}

pub(super) fn replication_to_proto(replication: Replication) -> proto::Replication {
    let Replication { leader, term, last, commit, replicas } = replication;
    let replicas = replicas.into_iter().map(|lag| proto::ReplicaLag {
        node: lag.replica.node.get(),
        is_voter: lag.replica.is_voter,
        state: lag.replica.state as u32,
        durable: lag.durable.get(),
        behind_ms: super::millis(lag.lag_time),
    });
    let (leader, term, last, commit) = (leader.get(), term.get(), last.get(), commit.get());
    proto::Replication { leader, term, last, commit, replicas: replicas.collect() }
}

pub(super) fn replication_from_proto(raw: &proto::Replication) -> Option<Replication> {
    let replicas = raw.replicas.iter().map(|lag| ReplicaLag {
        replica: ReplicaSync {
            node: NodeId::new(lag.node),
            is_voter: lag.is_voter,
            state: SyncState::from_wire(lag.state),
        },
        durable: LogIndex::new(lag.durable),
        lag_entries: raw.last.saturating_sub(lag.durable),
        lag_time: Duration::from_millis(lag.behind_ms),
    });
    Some(Replication {
        leader: super::leader_from_proto(raw.leader)?,
        term: Term::new(raw.term),
        last: LogIndex::new(raw.last),
        commit: LogIndex::new(raw.commit),
        replicas: replicas.collect(),
    })
}
