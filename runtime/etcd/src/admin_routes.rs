//! What the admin interface has for keyspaces' users: `POST /keyspaces/NAME/root-resets`, for the role destroy.

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::post;
use tonic::Code;

use crate::routing::keyspaces::Keyspaces;

/// The routes, for `Host::add_admin_routes`.
pub fn admin_routes(keyspaces: Keyspaces) -> Router {
    Router::new().route("/keyspaces/{name}/root-resets", post(reset_root)).with_state(keyspaces)
}

/// To ask again is safe.
async fn reset_root(
    State(keyspaces): State<Keyspaces>,
    Path(name): Path<String>,
) -> (StatusCode, String) {
    let Err(status) = keyspaces.reset_root(&name).await else {
        return (
            StatusCode::OK,
            format!("root of keyspace {name:?} has the password of server.root_hash_file\n"),
        );
    };
    let code = match status.code() {
        Code::Unavailable | Code::DeadlineExceeded => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::CONFLICT,
    };
    (code, format!("{}\n", status.message()))
}
