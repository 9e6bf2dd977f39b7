//! Kafka's users over the admin interface. Any node answers, also one without a listener for Kafka's clients.
//!
//! | path | role | |
//! |---|---|---|
//! | `GET /kafka/users` | read | a list of [`UserView`] |
//! | `POST /kafka/users/NAME/credentials` | operate | a [`UserSetup`]; creates the user if need be |
//! | `POST /kafka/users/NAME/grants` | operate | a [`Grant`] |
//! | `POST /kafka/users/NAME/revocations` | operate | a [`Grant`] |
//! | `POST /kafka/users/NAME/removals` | operate | `{}` |
//!
//! With strict roles, changes need destroy. The name and the action are in the path, so that the audit log has them. 409: the change breaks a rule, which the answer
//! names. 503: no quorum answers; to ask again is safe.
//!
//! Promise: concurrent changes of one user all take effect. Listing creates no topic, unless there is a first user to add. No answer has a credential.
//! Not here: the rules of a change (`security`); tokens and the audit log (the host).

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, RawQuery, State};
use axum::http::StatusCode;
use axum::routing::{MethodRouter, get, post};
use axum::{Json, Router};
use polyraft::with_causes;
use polyraft_service::access::{AccessRole, with_audited_bodies};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::cluster::{CLUSTER_KIND, Cluster, Unavailable};
use crate::security::{Grant, UserChange, UserSetup, UserView};

/// Longest that a request waits for quorums. The first change also creates the internal topic.
const ANSWER_MAX: Duration = Duration::from_secs(20);

/// A request that has failed.
type Failure = (StatusCode, String);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Removal {}

/// The routes with the role that each needs, for `Host::add_admin_routes`.
pub(crate) fn routes(cluster: Arc<Cluster>) -> [(AccessRole, Router); 2] {
    let read = Router::new().route("/kafka/users", get(list));
    let without_secrets = Router::new()
        .route("/kafka/users/{name}/grants", route::<Grant>(UserChange::Grant))
        .route("/kafka/users/{name}/revocations", route::<Grant>(UserChange::Revoke))
        .route("/kafka/users/{name}/removals", route(|Removal {}| UserChange::Remove));
    let changes = with_audited_bodies(without_secrets)
        .route("/kafka/users/{name}/credentials", route::<UserSetup>(UserChange::Set));
    [
        (AccessRole::Read, read.with_state(cluster.clone())),
        (cluster.access.role_for_data(), changes.with_state(cluster)),
    ]
}

/// The route of the change that `meaning` makes of a request's body.
fn route<Body: DeserializeOwned + Send + 'static>(
    meaning: fn(Body) -> UserChange,
) -> MethodRouter<Arc<Cluster>> {
    post(
        move |State(cluster): State<Arc<Cluster>>, Path(name): Path<String>, query, Json(body)| async move {
            refuse_query(query)?;
            in_time(change(&cluster, &name, meaning(body))).await
        },
    )
}

async fn list(
    State(cluster): State<Arc<Cluster>>,
    query: RawQuery,
) -> Result<Json<Vec<UserView>>, Failure> {
    refuse_query(query)?;
    let read = async {
        match cluster.first_user.is_some() || may_have_users(&cluster).await? {
            true => cluster.read_users().await.map_err(unavailable),
            false => Ok(Arc::default()),
        }
    };
    let users = in_time(read).await?;
    let views = spawn_blocking(move || UserView::all(&users)).await;
    views.map(Json).map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")))
}

/// Whether the internal topic exists. Reading the users would create it, and reading the metadata would bootstrap a registry.
async fn may_have_users(cluster: &Cluster) -> Result<bool, Failure> {
    let has_topic =
        |registry: &polyraft::Registry| registry.topics().any(|it| it.kind() == CLUSTER_KIND);
    if has_topic(&cluster.node.metadata()) {
        return Ok(true);
    }
    match cluster.node.registry().await {
        Ok(registry) => Ok(registry.as_ref().is_some_and(has_topic)),
        Err(error) => Err(unavailable(Unavailable(with_causes(&error)))),
    }
}

pub(crate) async fn change(
    cluster: &Cluster,
    name: &str,
    change: UserChange,
) -> Result<String, Failure> {
    let outcome = cluster.change_user(name, &change).await.map_err(unavailable)?;
    outcome.map(|outcome| outcome + "\n").map_err(|why| (StatusCode::CONFLICT, format!("{why}\n")))
}

async fn in_time<T>(request: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let late = |_| unavailable(Unavailable(format!("no quorum answered within {ANSWER_MAX:?}")));
    timeout(ANSWER_MAX, request).await.map_err(late)?
}

fn unavailable(Unavailable(why): Unavailable) -> Failure {
    let text = format!("Kafka's users are unavailable, and it is safe to try again: {why}\n");
    (StatusCode::SERVICE_UNAVAILABLE, text)
}

/// Does not quote the query, which may be a misplaced password.
fn refuse_query(RawQuery(query): RawQuery) -> Result<(), Failure> {
    match query.is_none_or(|query| query.is_empty()) {
        true => Ok(()),
        false => Err((StatusCode::BAD_REQUEST, "this route takes no options in the URL\n".into())),
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use serde_json::{Value, json};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::task::JoinSet;

    use super::*;
    use crate::cluster::ClusterMachine;
    use crate::cluster::testing::TestCluster;
    use crate::security::Credentials;

    async fn serve(cluster: Arc<Cluster>) -> SocketAddr {
        let [(_, read), (_, operate)] = routes(cluster);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(axum::serve(listener, read.merge(operate)).into_future());
        address
    }

    async fn ask(address: SocketAddr, request: &str, body: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let length = body.len();
        let request = format!(
            "{request} HTTP/1.0\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        (answer[9..12].parse().unwrap(), answer.split_once("\r\n\r\n").unwrap().1.to_owned())
    }

    /// Asks again while no quorum answers.
    async fn insist(address: SocketAddr, request: &str, body: &str) -> (u16, String) {
        let answered = async {
            loop {
                match ask(address, request, body).await {
                    (503, _) => tokio::time::sleep(Duration::from_millis(20)).await,
                    answer => return answer,
                }
            }
        };
        timeout(6 * ANSWER_MAX, answered).await.expect("a quorum answers in time")
    }

    async fn post(address: SocketAddr, path: &str, body: Value) -> u16 {
        insist(address, &format!("POST /kafka/users/{path}"), &body.to_string()).await.0
    }

    async fn listed(address: SocketAddr) -> Value {
        serde_json::from_str(&insist(address, "GET /kafka/users", "").await.1).unwrap()
    }

    fn read_on(prefix: usize) -> Value {
        json!({ "right": "read", "scope": "topics", "prefix": prefix.to_string() })
    }

    #[tokio::test]
    async fn concurrent_changes_at_any_node_all_take_effect() {
        let cluster =
            TestCluster::start(2, |_, kind| panic!("no topic has the kind {kind:?}")).await;
        let nodes =
            [serve(cluster.brokers[0].clone()).await, serve(cluster.brokers[1].clone()).await];
        let setup = json!({ "credentials": Credentials::derive("pencil").unwrap() });
        assert_eq!(post(nodes[0], "a%2F%C3%BC/credentials", setup).await, 200);
        let grants = (0..8).map(|n| post(nodes[n % 2], "a%2F%C3%BC/grants", read_on(n)));
        assert_eq!(JoinSet::from_iter(grants).join_all().await, [200; 8]);
        assert_eq!(post(nodes[1], "a%2F%C3%BC/revocations", read_on(0)).await, 200);
        let grants: Vec<_> = (1..8).map(read_on).collect();
        let expected = json!([{ "name": "a/ü", "has_password": true, "grants": grants }]);
        assert_eq!(listed(nodes[0]).await, expected);
        assert_eq!(post(nodes[0], "a%2F%C3%BC/removals", json!({})).await, 200);
        assert_eq!(listed(nodes[1]).await, json!([]));
    }

    #[tokio::test]
    async fn listing_creates_no_topic_and_bad_requests_change_no_user() {
        let local = polyraft::LocalCluster::start_with(1, |_, _| Box::new(ClusterMachine));
        let local = local.await.unwrap();
        let node = local.nodes()[0].clone();
        let address = serve(Cluster::new(node.clone(), Default::default(), None)).await;
        assert_eq!(listed(address).await, json!([]));
        assert_eq!(node.metadata().topics().count(), 0);

        assert_eq!(post(address, "ann/credentials", json!({})).await, 200);
        for (path, body, status) in [
            ("bob/grants", read_on(1), 409),
            ("a%0Ab/credentials", json!({}), 409),
            ("%FF/credentials", json!({}), 400),
            ("bob/credentials", json!({ "password": "pencil" }), 422),
            ("ann/grants", json!({ "right": "read", "scope": "topics" }), 422),
            ("ann/removals", json!({ "dry_run": true }), 422),
            ("ann/removals?dry_run=true", json!({}), 400),
        ] {
            assert_eq!(post(address, path, body).await, status, "{path}");
        }
        let expected = json!([{ "name": "ann", "has_password": false, "grants": [] }]);
        assert_eq!(listed(address).await, expected);
    }
}
