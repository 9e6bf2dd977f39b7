//! Changes of members by etcd's calls: who may make them, and what becomes of them.

use polyraft::NodeId;
use polyraft_service::access::AdminAccessConfig;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::api::{Lone, changed, settings_with};
use crate::messages::etcdserverpb::auth_client::AuthClient;
use crate::messages::etcdserverpb::cluster_client::ClusterClient;
use crate::messages::etcdserverpb::*;

const PASSWORD: &str = "of a test";

/// A client of the keyspace, signed in or not.
struct Caller {
    channel: Channel,
    token: Option<String>,
}

impl Caller {
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", MetadataValue::try_from(token).unwrap());
        }
        request
    }

    async fn add(&self, url: &str) -> Result<MemberAddResponse, Status> {
        let request = MemberAddRequest { peer_ur_ls: vec![url.to_owned()], is_learner: false };
        let mut client = ClusterClient::new(self.channel.clone());
        Ok(client.member_add(self.request(request)).await?.into_inner())
    }

    async fn update(&self, id: u64, url: &str) -> Result<MemberUpdateResponse, Status> {
        let request = MemberUpdateRequest { id, peer_ur_ls: vec![url.to_owned()] };
        let mut client = ClusterClient::new(self.channel.clone());
        Ok(client.member_update(self.request(request)).await?.into_inner())
    }

    async fn remove(&self, id: u64) -> Result<MemberRemoveResponse, Status> {
        let mut client = ClusterClient::new(self.channel.clone());
        Ok(client.member_remove(self.request(MemberRemoveRequest { id })).await?.into_inner())
    }

    async fn promote(&self, id: u64) -> Result<MemberPromoteResponse, Status> {
        let mut client = ClusterClient::new(self.channel.clone());
        Ok(client.member_promote(self.request(MemberPromoteRequest { id })).await?.into_inner())
    }
}

/// Switches authentication on. Returns root, and a user who may read and write every key.
async fn users(node: &Lone) -> [Caller; 2] {
    let channel = node.channel().await;
    let mut auth = AuthClient::new(channel.clone());
    auth.role_add(AuthRoleAddRequest { name: "all".to_owned() }).await.unwrap();
    let perm = authpb_all();
    let granted = AuthRoleGrantPermissionRequest { name: "all".to_owned(), perm: Some(perm) };
    auth.role_grant_permission(granted).await.unwrap();
    for (name, role) in [("root", "root"), ("bob", "all")] {
        let (name, password) = (name.to_owned(), PASSWORD.to_owned());
        let user = AuthUserAddRequest { name: name.clone(), password, ..Default::default() };
        auth.user_add(user).await.unwrap();
        let granted = AuthUserGrantRoleRequest { user: name, role: role.to_owned() };
        auth.user_grant_role(granted).await.unwrap();
    }
    auth.auth_enable(AuthEnableRequest {}).await.unwrap();
    let mut callers = Vec::new();
    for name in ["root", "bob"] {
        let (name, password) = (name.to_owned(), PASSWORD.to_owned());
        let signed = auth.authenticate(AuthenticateRequest { name, password }).await.unwrap();
        let token = Some(signed.into_inner().token);
        callers.push(Caller { channel: channel.clone(), token });
    }
    callers.try_into().ok().unwrap()
}

fn authpb_all() -> crate::messages::authpb::Permission {
    let perm_type = crate::messages::authpb::permission::Type::Readwrite.into();
    crate::messages::authpb::Permission { perm_type, key: "\0".into(), range_end: "\0".into() }
}

fn told<T>(answer: Result<T, Status>) -> (Code, String) {
    let status = answer.err().expect("it is refused");
    (status.code(), status.message().to_owned())
}

/// Goal: nobody changes the cluster's nodes by etcd's calls whom the operator has not allowed to. Method: every
/// kind of caller, and the audit file.
#[tokio::test]
async fn only_root_of_the_operators_keyspace_changes_nodes() {
    let closed = Lone::start(1).await;
    let [root, _] = users(&closed).await;
    assert_eq!(told(root.add("http://2@b:1").await).0, Code::Unimplemented);
    assert_eq!(told(root.remove(1).await).0, Code::Unimplemented);

    let dir = tempfile::tempdir().unwrap();
    let audit_file = Some(dir.path().join("audit"));
    let open = Lone::start_as(
        1,
        settings_with(|it| {
            it.operators_keyspace = Some("default".to_owned());
            it.admin_access = AdminAccessConfig { audit_file, ..AdminAccessConfig::default() };
        }),
    )
    .await;
    let anybody = Caller { channel: open.channel().await, token: None };
    assert_eq!(told(anybody.add("http://2@b:1").await).0, Code::PermissionDenied);
    let [root, bob] = users(&open).await;
    assert_eq!(told(anybody.add("http://2@b:1").await).0, Code::InvalidArgument);
    assert_eq!(told(bob.add("http://2@b:1").await).0, Code::PermissionDenied);
    assert_eq!(told(bob.remove(1).await).0, Code::PermissionDenied);
    assert_eq!(told(bob.update(1, "http://b:1").await).0, Code::PermissionDenied);
    assert_eq!(told(bob.promote(1).await).0, Code::PermissionDenied);
    assert!(open.instance.node().registry().await.unwrap().is_none(), "nothing has changed");
    root.add("http://2@b:1").await.unwrap();

    let audit = std::fs::read_to_string(dir.path().join("audit")).unwrap();
    let outcomes = |line: &str| {
        let line: serde_json::Value = serde_json::from_str(line).unwrap();
        assert!(line["peer"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
        format!("{} {}", line["path"].as_str().unwrap(), line["outcome"].as_str().unwrap())
    };
    let method = |name: &str, outcome: &str| format!("/etcdserverpb.Cluster/{name} {outcome}");
    assert_eq!(
        audit.lines().filter(|line| line.contains(".Cluster/")).map(outcomes).collect::<Vec<_>>(),
        [
            method("MemberAdd", "refused"),
            method("MemberAdd", "failed"),
            method("MemberAdd", "refused"),
            method("MemberRemove", "refused"),
            method("MemberUpdate", "refused"),
            method("MemberPromote", "refused"),
            method("MemberAdd", "done"),
        ]
    );
}

#[tokio::test]
async fn nodes_join_move_and_leave_by_etcds_calls() {
    let operators_keyspace = Some("default".to_owned());
    let settings = settings_with(|it| it.operators_keyspace = operators_keyspace);
    let node = Lone::start_as(1, settings).await;
    let [root, _] = users(&node).await;
    let address = async |id| {
        let registry = node.instance.node().registry().await.unwrap().unwrap();
        let record = registry.nodes().get(&NodeId::new(id)).filter(|record| record.is_member());
        record.map(|record| record.address.clone())
    };

    let (code, words) = told(root.add("http://127.0.0.1:2").await);
    assert!(code == Code::InvalidArgument && words.contains("http://4@db-4:7400"), "{words}");
    let added = root.add("http://2@127.0.0.1:2").await.unwrap();
    let member = added.member.unwrap();
    assert_eq!((member.id, member.name.as_str()), (2, ""), "it has not started");
    assert_eq!(added.members.iter().map(|member| member.id).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(address(2).await.as_deref(), Some("127.0.0.1:2"));
    let taken = told(root.add("http://2@127.0.0.1:3").await);
    assert_eq!(taken.1, "etcdserver: member ID already exist");
    assert_eq!(
        told(root.add("http://3@127.0.0.1:2").await).1,
        "etcdserver: Peer URLs already exists"
    );

    root.update(2, "http://127.0.0.1:3").await.unwrap();
    assert_eq!(address(2).await.as_deref(), Some("127.0.0.1:3"));
    let unknown = (Code::NotFound, "etcdserver: member not found".to_owned());
    assert_eq!(told(root.update(7, "http://127.0.0.1:3").await), unknown);
    assert_eq!(told(root.remove(7).await), unknown);
    assert!(told(root.promote(2).await).1.ends_with("in sync with leader"));
    assert!(told(root.promote(1).await).1.ends_with("promote a learner member"));

    let left = root.remove(2).await.unwrap();
    assert_eq!(left.members.iter().map(|member| member.id).collect::<Vec<_>>(), [1]);
    assert_eq!(address(2).await, None);
    let returned = told(root.add("http://2@127.0.0.1:2").await);
    assert!(returned.1.contains("its id is not used again"), "{returned:?}");
}

/// Goal: scripts that promote a new member until it works come to an end. Method: a node that joins, and a client that
/// begins to promote it before it has started.
#[tokio::test]
async fn a_member_is_promoted_once_it_votes() {
    let operators_keyspace = Some("default".to_owned());
    let settings = settings_with(|it| it.operators_keyspace = operators_keyspace);
    let (node, addresses) = Lone::bootstrap(settings).await;
    let [root, _] = users(&node).await;
    root.add(&format!("http://2@{}", addresses[1])).await.unwrap();
    let promoted = async {
        loop {
            match root.promote(2).await {
                Ok(promoted) => return promoted,
                Err(early) => assert!(early.message().ends_with("in sync with leader"), "{early}"),
            }
        }
    };
    let (promoted, _second) = tokio::join!(promoted, Lone::join(&node, &addresses));
    let votes = promoted.members.iter().map(|member| (member.id, !member.is_learner));
    assert_eq!(votes.collect::<Vec<_>>(), [(1, true), (2, true)]);
    assert!(told(root.promote(2).await).1.ends_with("promote a learner member"), "it is done");
}

/// Goal: etcd's call cannot give up a quorum, and its clients do not try again. Method: of two nodes, the one that
/// runs is removed.
#[tokio::test]
async fn a_removal_that_costs_a_quorum_is_refused_for_good() {
    let operators_keyspace = Some("default".to_owned());
    let settings = settings_with(|it| it.operators_keyspace = operators_keyspace);
    let node = Lone::start_as(1, settings).await;
    let [root, _] = users(&node).await;
    root.add("http://2@127.0.0.1:2").await.unwrap();
    let (code, words) = told(root.remove(1).await);
    assert!(code == Code::FailedPrecondition && words.contains("the registry"), "{code}: {words}");
    let registry = node.instance.node().registry().await.unwrap().unwrap();
    assert!(registry.nodes()[&NodeId::new(1)].is_member());
}

/// Goal: a client that makes itself root of the operators' keyspace changes no nodes, where there are admin tokens.
#[tokio::test]
async fn changes_need_an_admin_token_where_the_node_has_one() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().unwrap();
    let [operate_token_file, destroy_token_file] = ["o", "d"].map(|letter| {
        let path = dir.path().join(letter);
        std::fs::write(&path, letter.repeat(32)).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        Some(path)
    });
    let admin_access =
        AdminAccessConfig { operate_token_file, destroy_token_file, ..Default::default() };
    let operators_keyspace = Some("default".to_owned());
    let settings = settings_with(|it| it.operators_keyspace = operators_keyspace);
    let node =
        Lone::start_as(1, changed(settings.clone(), |it| it.admin_access = admin_access)).await;
    let isolating = Lone::start_as(1, changed(settings, |it| it.isolate_keyspaces = true)).await;
    let [root, _] = users(&node).await;
    assert!(told(root.add("http://2@127.0.0.1:2").await).1.contains("operate_token_file"));
    let channel =
        Channel::from_shared(format!("http://{}", isolating.instance.endpoint_addresses()[0]));
    let anybody = Caller { channel: channel.unwrap().connect().await.unwrap(), token: None };
    assert!(told(anybody.add("http://2@127.0.0.1:2").await).1.contains("operate_token_file"));

    let admin = async |letter: &str| {
        let request =
            AuthenticateRequest { name: "polyraft-admin".into(), password: letter.repeat(32) };
        let signed = AuthClient::new(root.channel.clone()).authenticate(request).await?;
        Ok(Caller { channel: root.channel.clone(), token: Some(signed.into_inner().token) })
    };
    assert_eq!(told(admin("x").await).0, Code::InvalidArgument);
    let operator = admin("o").await.unwrap();
    let url =
        operator.add("http://2@127.0.0.1:2").await.unwrap().member.unwrap().peer_ur_ls.remove(0);
    assert_eq!(url, "https://127.0.0.1:2");
    operator.update(2, &url).await.unwrap();
    let mut cluster = ClusterClient::new(root.channel.clone());
    cluster.member_list(operator.request(MemberListRequest::default())).await.unwrap();
    assert!(told(operator.remove(2).await).1.contains("destroy_token_file"));
    admin("d").await.unwrap().remove(2).await.unwrap();
}
