//! Whether a `host:port` is another node's address, however the two are spelled.
//!
//! Promise: the answer comes within `RESOLVE_MAX`. A name that has no address by then is compared as a name.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use polyraft::NodeId;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// Longest wait for the resolver.
const RESOLVE_MAX: Duration = Duration::from_secs(2);

/// One of `members` other than `node` that is reached at `address`, with its own spelling of it. A node may always keep
/// the address that it has.
pub async fn holder(
    members: impl IntoIterator<Item = (NodeId, String)>,
    node: NodeId,
    address: &str,
) -> Option<(NodeId, String)> {
    let (host, port) = normal(address)?;
    let (own, others): (Vec<_>, Vec<_>) = members.into_iter().partition(|(id, _)| *id == node);
    if own.iter().any(|(_, own)| own == address) {
        return None;
    }
    let on_port = |member: (NodeId, String)| {
        normal(&member.1).filter(|(_, other)| *other == port).map(|(host, _)| (host, member))
    };
    let rivals: Vec<_> = others.into_iter().filter_map(on_port).collect();
    let same = rivals.iter().find(|(other, _)| *other == host);
    if same.is_some() || rivals.is_empty() {
        return same.map(|(_, member)| member.clone());
    }
    let (until, mut resolving) = (Instant::now() + RESOLVE_MAX, JoinSet::new());
    for (host, member) in rivals {
        resolving.spawn(async move { (member, resolved(&host, until).await) });
    }
    let wanted = resolved(&host, until).await;
    let found = if wanted.is_empty() { Vec::new() } else { resolving.join_all().await };
    found.into_iter().filter(|(_, ips)| !ips.is_disjoint(&wanted)).map(|(member, _)| member).min()
}

/// Host and port in one spelling.
fn normal(address: &str) -> Option<(String, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let host = host.strip_suffix('.').unwrap_or(host);
    let host = match host.parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().to_string(),
        Err(_) => host.to_ascii_lowercase(),
    };
    Some((host, port.parse().ok()?))
}

async fn resolved(host: &str, until: Instant) -> BTreeSet<IpAddr> {
    match timeout_at(until, tokio::net::lookup_host((host, 0))).await {
        Ok(Ok(found)) => found.map(|address| address.ip().to_canonical()).collect(),
        _ => BTreeSet::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_one_address_are_equal() {
        for (one, other) in [
            ("db-1.example:7400", "Db-1.example.:07400"),
            ("[::1]:7400", "[0:0:0:0:0:0:0:1]:7400"),
            ("127.0.0.1:7400", "[::ffff:127.0.0.1]:7400"),
        ] {
            assert_eq!(normal(one).unwrap(), normal(other).unwrap());
        }
        assert_ne!(normal("db-1:7400"), normal("db-2:7400"));
    }

    #[tokio::test]
    async fn an_address_is_taken_under_any_name_but_not_by_the_node_itself() {
        let holder_of = async |node: u64, address: &str| {
            let members = [(1, "127.0.0.1:7400"), (2, "127.0.0.2:7400")];
            let members = members.map(|(id, address)| (NodeId::new(id), address.to_owned()));
            holder(members, NodeId::new(node), address).await.map(|(id, _)| id.get())
        };
        assert_eq!(holder_of(3, "localhost:7400").await, Some(1));
        assert_eq!(holder_of(3, "127.0.0.2:007400").await, Some(2));
        for (node, free) in [(3, "localhost:7401"), (3, "127.0.0.3:7400"), (1, "localhost:7400")] {
            assert_eq!(holder_of(node, free).await, None, "{free}");
        }
    }
}
