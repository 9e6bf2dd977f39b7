//! Users, who sign in by their certificates: root, and one that is removed and goes on calling.

use std::rc::Rc;

use polyraft::NodeId;
use polyraft_server::proto::authpb::UserAddOptions;
use polyraft_server::proto::etcdserverpb::auth_client::AuthClient;
use polyraft_server::proto::etcdserverpb::kv_client::KvClient;
use polyraft_server::proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserDeleteRequest,
    AuthUserGrantRoleRequest, RangeRequest,
};
use polyraft_service::listener::client_tls::CertifiedUser;
use tokio::time::{Instant, sleep};
use tonic::service::Interceptor;
use tonic::{Request, Status};

use super::{Shared, counter};
use crate::sim::nodes::services::USERS_AGE_MAX;
use crate::sim::nodes::services::clients::RETRY_PAUSE;

/// A user, and its role.
pub const ROOT: &str = "root";
const REMOVED_USER: &str = "former";

/// Whom a client's certificate names, if it has one.
#[derive(Clone)]
pub struct Certificate(pub Option<&'static str>);

impl Interceptor for Certificate {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(user) = self.0 {
            request.extensions_mut().insert(CertifiedUser::new(user.into()));
        }
        Ok(request)
    }
}

/// Adds both users, and turns authentication on.
pub async fn enable(shared: &Shared, node: NodeId) {
    let enabled = shared.call(node, async |port| {
        let mut client = AuthClient::new(port);
        client.role_add(AuthRoleAddRequest { name: ROOT.into() }).await?;
        for user in [ROOT, REMOVED_USER] {
            let options = Some(UserAddOptions { no_password: true });
            let add = AuthUserAddRequest { name: user.into(), options, ..Default::default() };
            client.user_add(add).await?;
            let grant = AuthUserGrantRoleRequest { user: user.into(), role: ROOT.into() };
            client.user_grant_role(grant).await?;
        }
        client.auth_enable(AuthEnableRequest {}).await
    });
    enabled.await.expect("every node runs");
    read_locally(shared, node).await.expect("that user is not removed yet");
}

/// Removes a user through a `sound` node. The `victim` must refuse that user soon, whatever its fault.
pub async fn remove(shared: Rc<Shared>, victim: NodeId, sound: NodeId) {
    loop {
        let delete = AuthUserDeleteRequest { name: REMOVED_USER.into() };
        match shared.call(sound, async |port| AuthClient::new(port).user_delete(delete).await).await
        {
            // An earlier attempt may have removed it.
            Err(status) if !status.message().contains("user name not found") => {
                sleep(RETRY_PAUSE).await;
            }
            _ => break,
        }
    }
    sleep(USERS_AGE_MAX).await;
    let until = Instant::now() + USERS_AGE_MAX;
    while Instant::now() < until {
        assert!(read_locally(&shared, victim).await.is_err(), "n{victim} lets a removed user in");
        shared.clients.note("removed user refused", String::new);
        sleep(10 * RETRY_PAUSE).await;
    }
}

async fn read_locally(shared: &Shared, node: NodeId) -> Result<(), Status> {
    let range = RangeRequest { key: counter::KEY, serializable: true, ..Default::default() };
    let read =
        shared.call_as(REMOVED_USER, node, async |port| KvClient::new(port).range(range).await);
    read.await.map(drop)
}
