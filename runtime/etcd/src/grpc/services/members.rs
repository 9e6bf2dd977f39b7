//! Changes of members: what `polyraft cluster` does, by etcd's own calls.
//!
//! ```text
//! an operator ─MemberAdd, MemberUpdate, MemberRemove→ registry ─→ every node
//!              └→ audit log
//! ```
//!
//! A node serves many keyspaces, and a change of nodes concerns all of them. Only the keyspace that
//! `server.operators_keyspace` names may therefore make one, and only with a token of the admin interface. A node that has
//! no such token, and does not isolate keyspaces, takes users with the role `root` instead.
//!
//! Promise: every attempt is in the audit log, unless no keyspace may make changes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::PoisonError;
use std::time::Duration;

use axum::extract::ConnectInfo;
use polyraft::{Change, Configuration, NodeId, RegistryError, RegistryRefusal};
use polyraft_service::access::AccessRole;
use polyraft_service::cluster::{change_refusal, peer_address};
use tonic::{Code, Request, Response, Status};

use super::auth::ADMIN_USER;
use crate::keyspace::handle::KeyspaceHandle;
use crate::limits::statuses::{after_effect, http_status};
use crate::messages::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberPromoteRequest, MemberPromoteResponse,
    MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
    ResponseHeader,
};
use crate::routing::keyspaces::Keyspaces;

/// Longest that a promotion waits for a replica to vote. Less than clients wait for an answer.
const PROMOTION_MAX: Duration = Duration::from_secs(3);
/// Between two checks of whether it does.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Lets a node join. Its id is part of its peer URL: its certificate names it.
pub(crate) async fn add(
    keyspaces: &Keyspaces,
    request: Request<MemberAddRequest>,
) -> Result<Response<MemberAddResponse>, Status> {
    let keyspace = operators(keyspaces, &request, AccessRole::Operate).await?;
    let MemberAddRequest { peer_ur_ls, is_learner } = request.into_inner();
    let (node, address) = peer_of(&peer_ur_ls)?;
    let node = node.ok_or_else(|| {
        let form = "polyraft: the peer URL names the new node's id, as in http://4@db-4:7400";
        Status::invalid_argument(form)
    })?;
    let known = known(keyspaces).await?;
    if known.contains_key(&node) {
        return Err(Status::failed_precondition("etcdserver: member ID already exist"));
    }
    if peer_address::holder(known, node, &address).await.is_some() {
        return Err(urls_taken());
    }
    decided(keyspaces, keyspaces.node().add_node(node, &address).await).await?;
    if is_learner {
        learners(keyspaces, |learners| learners.insert(node.get()));
    }
    let member = Member {
        id: node.get(),
        peer_ur_ls: vec![url_of(&address)],
        is_learner,
        ..Member::default()
    };
    let (header, mut members) = after(keyspaces, &keyspace).await?;
    members.retain(|other| other.id != member.id);
    members.push(member.clone());
    Ok(Response::new(MemberAddResponse { header, member: Some(member), members }))
}

/// Tells where a node lives now.
pub(crate) async fn update(
    keyspaces: &Keyspaces,
    request: Request<MemberUpdateRequest>,
) -> Result<Response<MemberUpdateResponse>, Status> {
    let keyspace = operators(keyspaces, &request, AccessRole::Operate).await?;
    let MemberUpdateRequest { id, peer_ur_ls } = request.into_inner();
    let (named, address) = peer_of(&peer_ur_ls)?;
    let known = known(keyspaces).await?;
    let node = member(id, &known)?;
    if named.is_some_and(|named| named != node) {
        return Err(invalid_urls());
    }
    if peer_address::holder(known, node, &address).await.is_some() {
        return Err(urls_taken());
    }
    decided(keyspaces, keyspaces.node().add_node(node, &address).await).await?;
    let (header, mut members) = after(keyspaces, &keyspace).await?;
    // This node may learn it a moment later.
    for member in members.iter_mut().filter(|member| member.id == id) {
        member.peer_ur_ls = vec![url_of(&address)];
    }
    Ok(Response::new(MemberUpdateResponse { header, members }))
}

/// Has a node leave for good. Its replicas go elsewhere first, which takes longer than the answer. A removal
/// that puts groups at risk is refused: only `polyraft cluster remove` can force it.
pub(crate) async fn remove(
    keyspaces: &Keyspaces,
    request: Request<MemberRemoveRequest>,
) -> Result<Response<MemberRemoveResponse>, Status> {
    let keyspace = operators(keyspaces, &request, AccessRole::Destroy).await?;
    let id = request.into_inner().id;
    let node = member(id, &known(keyspaces).await?)?;
    let removal = Change::RemoveNode { node, is_dead: false };
    // `change` gives risks some seconds to pass, which is longer than etcd's clients wait.
    let removed = match keyspaces.node().risks_of(&removal).await {
        Ok(risks) if !risks.is_empty() => Err(RegistryError::AtRisk(risks)),
        Err(error) if change_refusal::is_passing(&error) => Err(error),
        _ => keyspaces.node().change(removal).await,
    };
    decided(keyspaces, removed).await?;
    let (header, mut members) = after(keyspaces, &keyspace).await?;
    members.retain(|member| member.id != id);
    Ok(Response::new(MemberRemoveResponse { header, members }))
}

/// Confirms that a member votes. Replicas do so by themselves once they have caught up: that is waited for.
pub(crate) async fn promote(
    keyspaces: &Keyspaces,
    request: Request<MemberPromoteRequest>,
) -> Result<Response<MemberPromoteResponse>, Status> {
    let keyspace = operators(keyspaces, &request, AccessRole::Operate).await?;
    let id = request.into_inner().id;
    member(id, &known(keyspaces).await?)?;
    let votes = || {
        let members = members(keyspaces, &keyspace.group().status().configuration);
        members.iter().any(|member| member.id == id && !member.is_learner)
    };
    if !votes() {
        learners(keyspaces, |learners| learners.insert(id));
        let promoted = async {
            while !votes() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(PROMOTION_MAX, promoted).await.map_err(|_| {
            let why = "etcdserver: can only promote a learner member which is in sync with leader";
            Status::failed_precondition(why)
        })?;
    }
    if !learners(keyspaces, |learners| learners.remove(&id)) {
        let why = "etcdserver: can only promote a learner member";
        return Err(Status::failed_precondition(why));
    }
    let (header, members) = after(keyspaces, &keyspace).await?;
    Ok(Response::new(MemberPromoteResponse { header, members }))
}

fn learners(keyspaces: &Keyspaces, change: impl FnOnce(&mut BTreeSet<u64>) -> bool) -> bool {
    let learners = keyspaces.operators().map(|operators| &operators.learners);
    learners.is_some_and(|all| change(&mut all.lock().unwrap_or_else(PoisonError::into_inner)))
}

/// Writes down what came of an attempt to change members, and returns it.
pub(crate) async fn noted<T>(
    keyspaces: &Keyspaces,
    method: &str,
    client: Client,
    answer: Result<T, Status>,
) -> Result<T, Status> {
    if let Some(operators) = keyspaces.operators() {
        let code = answer.as_ref().err().map_or(Code::Ok, Status::code);
        let path = format!("/etcdserverpb.Cluster/{method}");
        operators.access.note(client, &path, http_status(code)).await;
    }
    answer
}

/// Where a request came from, and the role of its admin token.
type Client = (Option<SocketAddr>, Option<AccessRole>);

pub(crate) fn client_of<T>(keyspaces: &Keyspaces, request: &Request<T>) -> Client {
    let peer = request.extensions().get().map(|ConnectInfo(peer): &ConnectInfo<_>| *peer);
    (peer, keyspaces.admin_role(request))
}

/// The request's keyspace, if the request may make a change that `needs` this role.
async fn operators<T>(
    keyspaces: &Keyspaces,
    request: &Request<T>,
    needs: AccessRole,
) -> Result<KeyspaceHandle, Status> {
    let keyspace = keyspaces.pick(request).await?;
    let operators = keyspaces.operators().filter(|it| it.keyspace == keyspace.group().name());
    let operators = operators.ok_or_else(|| {
        Status::unimplemented("polyraft: nodes are changed by `polyraft cluster`")
    })?;
    // Any client can become root of a keyspace that has no authentication yet.
    if keyspaces.is_isolating() || operators.access.has_token_for_changes() {
        if keyspace.caller.admin < Some(needs) {
            return Err(Status::permission_denied(format!(
                "polyraft: this change needs the token of {}: give it as in `etcdctl --user {ADMIN_USER}:TOKEN`",
                needs.key()
            )));
        }
    } else if !keyspace.require_root(false).await? {
        let rule = "polyraft: nodes are changed by the user root: enable authentication first";
        return Err(Status::permission_denied(rule));
    }
    Ok(keyspace)
}

/// The cluster's nodes, and where they are.
async fn known(keyspaces: &Keyspaces) -> Result<BTreeMap<NodeId, String>, Status> {
    let registry = decided(keyspaces, keyspaces.node().registry().await).await?;
    let Some(registry) = registry else {
        let listed = keyspaces.node().config().cluster().nodes().iter();
        return Ok(listed.map(|peer| (peer.node, peer.address.clone())).collect());
    };
    let members = registry.nodes().iter().filter(|(_, record)| record.is_member());
    Ok(members.map(|(node, record)| (*node, record.address.clone())).collect())
}

fn member(id: u64, known: &BTreeMap<NodeId, String>) -> Result<NodeId, Status> {
    let node = known.keys().find(|node| node.get() == id);
    node.copied().ok_or_else(|| Status::not_found("etcdserver: member not found"))
}

/// What an answer ends with.
async fn after(
    keyspaces: &Keyspaces,
    keyspace: &KeyspaceHandle,
) -> Result<(Option<ResponseHeader>, Vec<Member>), Status> {
    let header = keyspace.header(Some(keyspace.position(true).await.map_err(after_effect)?));
    Ok((header, members(keyspaces, &keyspace.group().status().configuration)))
}

/// The node and the address in a peer URL: `http://4@db-4:7400`, or without the node.
fn peer_of(urls: &[String]) -> Result<(Option<NodeId>, String), Status> {
    let [url] = urls else { return Err(invalid_urls()) };
    let (_, place) = url.split_once("://").ok_or_else(invalid_urls)?;
    let Some((node, address)) = place.split_once('@') else {
        return Ok((None, place.to_owned()));
    };
    let node = node.parse().ok().filter(|id| *id > 0).ok_or_else(invalid_urls)?;
    Ok((Some(NodeId::new(node)), address.to_owned()))
}

/// Nodes speak QUIC, but the clients of etcd take only its own schemes back.
pub(crate) fn url_of(address: &str) -> String {
    format!("https://{address}")
}

fn urls_taken() -> Status {
    Status::failed_precondition("etcdserver: Peer URLs already exists")
}

fn invalid_urls() -> Status {
    Status::invalid_argument("etcdserver: given member URLs are invalid")
}

/// What the registry has decided; its error in etcd's words where etcd has some.
async fn decided<T>(keyspaces: &Keyspaces, result: Result<T, RegistryError>) -> Result<T, Status> {
    let error = match result {
        Ok(value) => return Ok(value),
        Err(RegistryError::Refused(RegistryRefusal::BadAddress)) => return Err(invalid_urls()),
        Err(RegistryError::Refused(RegistryRefusal::AddressTaken(_))) => return Err(urls_taken()),
        Err(error) => error,
    };
    let why = format!("polyraft: {}", change_refusal::explain(keyspaces.node(), &error).await);
    Err(match change_refusal::is_passing(&error) {
        true => Status::unavailable(why),
        false => Status::failed_precondition(why),
    })
}

/// The replicas of a keyspace as etcd's members: a member is a node.
pub(crate) fn members(keyspaces: &Keyspaces, configuration: &Configuration) -> Vec<Member> {
    let member = |replica: &polyraft::Member| {
        let (node, address) = (replica.node, keyspaces.node().address_of(replica.node));
        Member {
            id: node.get(),
            name: format!("node-{node}"),
            peer_ur_ls: address.map(|address| url_of(&address)).into_iter().collect(),
            client_ur_ls: keyspaces.client_url(node).map(str::to_owned).into_iter().collect(),
            is_learner: configuration.learners.contains(&replica.replica),
        }
    };
    configuration.members.iter().map(member).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_url_names_a_node_and_its_address() {
        let of = |url: &str| peer_of(&[url.to_owned()]).map_err(|status| status.code());
        let place = "db-4:7400".to_owned();
        assert_eq!(of("http://4@db-4:7400"), Ok((Some(NodeId::new(4)), place.clone())));
        assert_eq!(of("quic://db-4:7400"), Ok((None, place)));
        for bad in ["db-4:7400", "http://0@db-4:7400", "http://four@db-4:7400", ""] {
            assert_eq!(of(bad), Err(Code::InvalidArgument), "{bad}");
        }
        let two = ["http://a:1", "http://b:1"].map(str::to_owned);
        assert!(peer_of(&two).is_err() && peer_of(&[]).is_err());
    }
}
