//! Joining: how a node finds out at its start whether its cluster exists already, and still counts on it.
//!
//! ```text
//! cluster.join ─→ members that answer there ─┐
//! members that dial this node ───────────────┴→ the bootstrapper: it joins them, and bootstraps nothing
//! ```

use std::path::Path;
use std::time::Duration;

use polyraft_actors::control::{lone_start, registry_client};
use polyraft_actors::node::node_parts::NodeParts;
use polyraft_core::cluster::bootstrap::LISTEN;
use polyraft_core::status::GroupStatus;
use polyraft_storage::data_dir::serve_alone;
use tokio::time::{Instant, sleep};

use crate::node::Node;
use crate::node_error::StartError;

/// How long a new node looks for members.
const SEARCH_MAX: Duration = Duration::from_secs(60);
/// Between two searches.
const PAUSE: Duration = Duration::from_secs(1);
/// Between two checks whether a member has called.
const CALLED_POLL: Duration = Duration::from_millis(10);

/// Returns once a new node has met a member, or may bootstrap a cluster. A node that lists others has to ask those
/// anyway, and listens meanwhile.
///
/// # Errors
/// Nobody answers or calls: a node that is to join begins no cluster of its own.
pub(crate) async fn look_for_cluster(node: &Node) -> Result<(), StartError> {
    let (config, parts, adapters) = (node.config(), node.parts(), node.adapters());
    let Some(bootstrapper) = &parts.founder else { return Ok(()) };
    // The peers of a process that was killed dial only when their connections have timed out.
    let may_call = || {
        let is_soon = |timeout| parts.clock.now().since_start() < 2 * timeout + LISTEN;
        bootstrapper.members().is_empty()
            && !registry_client::knows_cluster(parts)
            && adapters.and_then(|it| it.transport.stray_timeout()).is_some_and(is_soon)
    };
    while parts.is_listed_alone && (bootstrapper.is_listening(parts.clock.now()) || may_call()) {
        sleep(CALLED_POLL).await;
    }
    // A member that calls may have taken it in already.
    let is_called = || !bootstrapper.members().is_empty() || parts.cluster.map().has_registry();
    if parts.is_listed_alone && config.cluster().explicit_bootstrap() {
        return wait_for_operator(config.data_dir(), is_called).await;
    }
    let addresses = config.cluster().join();
    let Some(adapters) = adapters.filter(|_| !addresses.is_empty()) else { return Ok(()) };
    tracing::info!(at = addresses.join(", "), "looking for members of the cluster");
    let until = Instant::now() + SEARCH_MAX;
    loop {
        let (mut is_found, mut failure) = (false, None);
        for address in addresses {
            match adapters.seeker.members_at(address).await {
                Ok(found) => {
                    is_found |= !found.is_empty();
                    found.into_iter().for_each(|member| _ = bootstrapper.met_member(member));
                }
                Err(error) => failure = Some(error),
            }
        }
        if is_found || is_called() {
            return Ok(());
        }
        if Instant::now() >= until {
            return Err(StartError::NoMember { addresses: addresses.join(", "), source: failure });
        }
        sleep(PAUSE).await;
    }
}

/// Returns once an operator allows a bootstrap, or a member has called.
async fn wait_for_operator(dir: &Path, is_called: impl Fn() -> bool) -> Result<(), StartError> {
    let refusal = |source| StartError::NoBootstrap { dir: dir.into(), source };
    let until = Instant::now() + SEARCH_MAX;
    let mut is_logged = false;
    while !is_called() && !serve_alone::take(dir).map_err(|error| refusal(Some(error)))? {
        if Instant::now() >= until {
            return Err(refusal(None));
        }
        if !std::mem::replace(&mut is_logged, true) {
            tracing::warn!("{}", refusal(None));
        }
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Returns once a node that could serve a group alone has heard from its cluster, which may have removed it or know a later
/// state of its data. After [`LISTEN`] the node starts all the same, and [those groups wait](lone_start).
pub(crate) async fn wait_for_cluster(parts: &NodeParts) {
    let has_heard = || {
        let is_out = parts.is_removed() || parts.fencing.of_node().is_some();
        is_out || parts.registry_view().confirmed().is_some()
    };
    let may_serve_alone = |status: &GroupStatus| {
        let is_unread = status.configuration.members.is_empty() && !status.health.is_out();
        is_unread || status.configuration.voters == [status.replica]
    };
    let until = Instant::now() + LISTEN;
    while parts.cluster.map().nodes.len() > 1
        && !has_heard()
        && parts.directory.groups().iter().any(|(_, cell)| may_serve_alone(&cell.status()))
    {
        if Instant::now() >= until {
            return lone_start::begin(parts);
        }
        sleep(CALLED_POLL).await;
    }
}
