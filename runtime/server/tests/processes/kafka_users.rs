//! Goal: an operator's commands for Kafka's users work, need their roles, and are audited without a secret.
//! Method: one walk through them, on a node that has no listener for Kafka's clients.

use polyraft_harness::layout::write_secret;
use polyraft_server::admin_client::{self, Authorized};

use crate::cluster::Cluster;

const READ_TOKEN: &str = "a-token-of-the-read-role-0123456789";

#[tokio::test]
async fn users_are_set_granted_and_removed() {
    let mut cluster = Cluster::new();
    let [token, audit, password] = ["read", "audit", "password"].map(|name| cluster.path(name));
    write_secret(&token, READ_TOKEN).unwrap();
    std::fs::write(&password, "\u{feff}pencil\r\n").unwrap();
    cluster.layout.tables += &format!("\nread_token_file = {token:?}\naudit_file = {audit:?}");
    cluster.start(1, &[1]);
    cluster.succeeds(1, "kafka user list", "no Kafka users");

    cluster.succeeds(1, "kafka user set a/ü", "needs a client certificate");
    let mut set = cluster.line(1, "kafka user set a/ü --password-file -");
    let output = set.stdin(std::fs::File::open(&password).unwrap()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    cluster.fails(1, "kafka user set a/ü", "--remove-password");
    cluster.fails(1, "kafka user grant bob read --topics a", "no Kafka user \"bob\"");
    cluster.fails(1, "kafka user grant a/ü read --topics a*", "no wildcard");
    cluster.succeeds(1, "kafka user grant a/ü read --groups=", "has read on all groups");
    cluster.succeeds(1, "kafka user list", "a/ü   yes       read on all groups");

    roles_decide(&cluster.admin(1)).await;
    cluster.succeeds(1, "kafka user revoke a/ü read --groups=", "has lost the grant");
    cluster.succeeds(1, "kafka user remove a/ü", "is removed");
    cluster.succeeds(1, "kafka user list --json", "[]");
    let audit = std::fs::read_to_string(audit).unwrap();
    for action in ["credentials", "grants", "revocations", "removals"] {
        assert!(audit.contains(&format!("/a%2F%C3%BC/{action}\",\"status\":200")), "{audit}");
    }
    assert!(!audit.contains("pencil") && !audit.contains("stored_key"), "{audit}");
}

async fn roles_decide(admin: &str) {
    let anonymous = admin_client::get(admin, "/kafka/users").await.expect_err("it lacks the role");
    assert!(anonymous.to_string().contains("needs the read role"), "{anonymous}");
    let list = Authorized { method: "GET", path: "/kafka/users", token: READ_TOKEN, body: "" };
    admin_client::send(admin, list).await.expect("a reader may list");
    for action in ["credentials", "grants", "revocations", "removals"] {
        let path = format!("/kafka/users/bob/{action}");
        let change = Authorized { method: "POST", path: &path, token: READ_TOKEN, body: "{}" };
        let refused = admin_client::send(admin, change).await.expect_err("it lacks the role");
        assert!(refused.to_string().contains("needs the operate role"), "{refused}");
    }
}
