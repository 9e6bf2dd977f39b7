//! Goal: an open stream gets nothing that was written after its user lost the right to it, and other changes of users leave it alone.

use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Request, Streaming};

use super::api::Lone;
use super::streams::{DEADLINE, Watching, put, serving, watch};
use crate::messages::authpb::Permission;
use crate::messages::etcdserverpb::auth_client::AuthClient;
use crate::messages::etcdserverpb::kv_client::KvClient;
use crate::messages::etcdserverpb::watch_request::RequestUnion;
use crate::messages::etcdserverpb::*;
use crate::messages::v3electionpb::LeaderRequest;
use crate::messages::v3electionpb::election_client::ElectionClient;

const KEY: &str = "e/1";

/// A keyspace whose user `app` may read the keys from `e` to `f`.
struct Scene {
    node: Lone,
    kv: KvClient<Channel>,
    auth: AuthClient<Channel>,
    /// Empty without authentication.
    root: String,
}

fn with<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if !token.is_empty() {
        request.metadata_mut().insert("token", token.parse().unwrap());
    }
    request
}

async fn assert_ends<T: std::fmt::Debug>(stream: &mut Streaming<T>, why: &str) {
    let status = timeout(DEADLINE, stream.message()).await.unwrap().unwrap_err();
    assert!(status.code() == Code::Unavailable && status.message().contains(why), "{status}");
}

impl Scene {
    async fn open() -> Self {
        let node = Lone::start(1).await;
        let (kv, mut auth) = (serving(&node).await, AuthClient::new(node.channel().await));
        for name in ["root", "app"] {
            let user = AuthUserAddRequest {
                name: name.into(),
                password: name.into(),
                ..Default::default()
            };
            auth.user_add(user).await.unwrap();
            auth.role_add(AuthRoleAddRequest { name: name.into() }).await.unwrap();
            let grant = AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
            auth.user_grant_role(grant).await.unwrap();
        }
        let perm = Some(Permission { key: "e".into(), range_end: "f".into(), perm_type: 0 });
        let grant = AuthRoleGrantPermissionRequest { name: "app".into(), perm };
        auth.role_grant_permission(grant).await.unwrap();
        Self { node, kv, auth, root: String::new() }
    }

    async fn enable(&mut self) {
        self.auth.auth_enable(AuthEnableRequest {}).await.unwrap();
        self.root = self.sign_in("root").await;
    }

    async fn sign_in(&mut self, name: &str) -> String {
        let request = AuthenticateRequest { name: name.into(), password: name.into() };
        self.auth.authenticate(request).await.unwrap().into_inner().token
    }

    async fn write(&mut self) {
        self.kv.put(with(&self.root, put(KEY))).await.unwrap();
    }

    /// A watcher that has got an event.
    async fn watcher(&mut self, token: &str) -> Watching {
        let mut stream =
            Watching::start_with(self.node.channel().await, |it| with(token, it)).await;
        stream.ask(RequestUnion::CreateRequest(watch(KEY, "", 0))).await;
        assert!(!stream.next().await.canceled);
        self.write().await;
        assert_eq!(stream.next().await.events.len(), 1);
        stream
    }
}

#[tokio::test]
async fn a_watcher_ends_with_its_password_and_others_go_on() {
    let mut scene = Scene::open().await;
    scene.enable().await;
    let (app, root) = (scene.sign_in("app").await, scene.root.clone());
    let mut of_app = scene.watcher(&app).await;
    let mut of_root = scene.watcher(&root).await;
    assert_eq!(of_app.next().await.events.len(), 1);
    let change = AuthUserChangePasswordRequest {
        name: "app".into(),
        password: "new".into(),
        ..Default::default()
    };
    scene.auth.user_change_password(with(&root, change)).await.unwrap();
    scene.write().await;
    assert_ends(&mut of_app.responses, "invalid auth token").await;
    assert_eq!(of_root.events().await, "0: e/1@5");
}

#[tokio::test]
async fn a_watcher_and_an_observer_end_with_their_permission() {
    let mut scene = Scene::open().await;
    scene.enable().await;
    let app = scene.sign_in("app").await;
    let mut watcher = scene.watcher(&app).await;
    let mut election = ElectionClient::new(scene.node.channel().await);
    let observed = election.observe(with(&app, LeaderRequest { name: "e".into() })).await;
    let mut observer = observed.unwrap().into_inner();
    assert!(observer.message().await.unwrap().is_some());
    let revoke = AuthRoleRevokePermissionRequest {
        role: "app".into(),
        key: "e".into(),
        range_end: "f".into(),
    };
    scene.auth.role_revoke_permission(with(&scene.root, revoke)).await.unwrap();
    scene.write().await;
    assert_ends(&mut watcher.responses, "permission denied").await;
    assert_ends(&mut observer, "permission denied").await;
}

#[tokio::test]
async fn an_anonymous_watcher_ends_when_authentication_begins() {
    let mut scene = Scene::open().await;
    let mut watcher = scene.watcher("").await;
    scene.enable().await;
    scene.write().await;
    assert_ends(&mut watcher.responses, "user name is empty").await;
}
