//! Users that are made and limited by Kafka's own calls.

use super::*;
use crate::cluster::WITH_ACLS;
use crate::protocol::alter_user_scram_credentials::*;
use crate::protocol::create_acls::*;
use crate::protocol::create_topics::*;
use crate::protocol::delete_acls::*;
use crate::protocol::delete_topics::*;
use crate::protocol::describe_acls::*;
use crate::protocol::metadata::*;
use crate::security::testing::{Hash, encoded_user, grant};
use crate::security::{Operation, Right, Scope};

const DENIED: ErrorCode = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
/// In a filter.
const ANY: i8 = 1;

impl Brokers {
    /// One node, and a client whose user has `admin` on all of these.
    async fn with_admin(scopes: &[Scope]) -> (Self, Client) {
        let brokers = Self::start(1, true, |it| it).await;
        let grants = Vec::from_iter(scopes.iter().map(|scope| grant(Right::Admin, *scope, "")));
        let user = encoded_user(Some("secret"), &grants);
        assert_eq!(brokers.broker(1).swap_user("ada", None, Some(user)).await, Ok(true));
        until(async || (brokers.broker(1).node.cluster_version() >= WITH_ACLS).then_some(())).await;
        let mut admin = brokers.lead(1, 0).await;
        assert_eq!(admin.sign_in_as("ada", "secret", Hash::Sha256).await, NONE);
        (brokers, admin)
    }
}

impl Client {
    async fn add(&mut self, acl: AclCreation) -> ErrorCode {
        self.call(&CreateAclsRequest { creations: vec![acl] }).await.results[0].error_code
    }

    /// Gives bob a password for SHA-512 alone.
    async fn set_password(&mut self, password: &str) -> ErrorCode {
        let upsertion = ScramCredentialUpsertion {
            name: "bob".into(),
            mechanism: 2,
            iterations: 4_097,
            salt: "salt".into(),
            salted_password: Hash::Sha512.salted(password, b"salt", 4_097).into(),
        };
        let request =
            AlterUserScramCredentialsRequest { upsertions: vec![upsertion], deletions: Vec::new() };
        self.call(&request).await.results[0].error_code
    }

    async fn delete(&mut self, topic: &str) -> ErrorCode {
        let topics = vec![DeleteTopicState { name: Some(topic.into()), topic_id: 0 }];
        let request = DeleteTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() };
        self.call(&request).await.responses[0].error_code
    }
}

/// For bob, on the topic of this whole name.
fn allow(operation: Operation, topic: &str) -> AclCreation {
    AclCreation {
        resource_type: 2,
        resource_name: topic.into(),
        resource_pattern_type: 3,
        principal: "User:bob".into(),
        host: "*".into(),
        operation: operation as i8,
        permission_type: 3,
    }
}

#[tokio::test]
async fn a_user_of_kafkas_tools_gets_each_operation_and_no_other() {
    let (brokers, mut admin) = Brokers::with_admin(&[Scope::Topics, Scope::Groups]).await;
    assert_eq!(admin.set_password("pencil").await, NONE);
    for acl in [allow(Operation::Write, "t"), allow(Operation::Write, "new")] {
        assert_eq!(admin.add(acl).await, NONE);
    }
    let other_hash = brokers.connect(1).await.sign_in_as("bob", "pencil", Hash::Sha256).await;
    assert_eq!(other_hash, ErrorCode::SASL_AUTHENTICATION_FAILED);
    let mut bob = brokers.connect(1).await;
    assert_eq!(bob.sign_in_as("bob", "pencil", Hash::Sha512).await, NONE);

    assert_eq!(bob.produce(1, record(b"x")).await, Ok(0));
    assert_eq!((bob.fetch(0, 1).await, bob.delete("t").await), (Err(DENIED), DENIED));
    let topics = Some(vec![MetadataRequestTopic { name: Some("new".into()), topic_id: 0 }]);
    let by_use = MetadataRequest { topics, allow_auto_topic_creation: true, ..Default::default() };
    assert_eq!(bob.call(&by_use).await.topics[0].error_code, DENIED);
    let own = bob.add(allow(Operation::All, "t")).await;
    assert_eq!(own, ErrorCode::CLUSTER_AUTHORIZATION_FAILED);

    assert_eq!(admin.add(allow(Operation::Delete, "t")).await, NONE);
    until(async || (bob.delete("t").await == NONE).then_some(())).await;
    let topics = vec![CreatableTopic { name: "t".into(), ..Default::default() }];
    let again = bob.call(&CreateTopicsRequest { topics, ..Default::default() }).await;
    assert_eq!(again.topics[0].error_code, DENIED, "Delete is not admin");

    // The salt is the same.
    assert_eq!(admin.set_password("another").await, NONE);
    until(async || {
        bob.send(&by_use).await;
        bob.frame().await.is_none().then_some(())
    })
    .await;
}

#[tokio::test]
async fn what_cannot_be_enforced_is_refused_and_grants_are_listed_and_deleted_too() {
    let (brokers, mut admin) = Brokers::with_admin(&[Scope::Topics, Scope::Groups]).await;
    let read = || allow(Operation::Read, "t");
    for acl in [
        AclCreation { permission_type: 2, ..read() },
        AclCreation { host: "10.0.0.1".into(), ..read() },
        AclCreation { principal: "User:*".into(), ..read() },
        AclCreation { principal: "Group:staff".into(), ..read() },
        AclCreation { resource_type: 6, ..read() },
        AclCreation { resource_type: 4, ..read() },
        AclCreation { resource_name: "t*".into(), ..read() },
        AclCreation { operation: ANY, ..read() },
    ] {
        assert_eq!(admin.add(acl.clone()).await, ErrorCode::INVALID_REQUEST, "{acl:?}");
    }
    assert_eq!(admin.add(read()).await, NONE);
    let matching = DescribeAclsRequest {
        resource_type_filter: 2,
        resource_name_filter: Some("t".into()),
        pattern_type_filter: 2,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
    };
    let listed = admin.call(&matching).await.resources;
    let listed = listed.iter().map(|it| (&it.resource_name[..], &it.acls[0].principal[..]));
    assert_eq!(Vec::from_iter(listed), [("*", "User:ada"), ("t", "User:bob")]);

    let filter = DeleteAclsFilter {
        resource_type_filter: 2,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
    };
    let deleted = admin.call(&DeleteAclsRequest { filters: vec![filter] }).await;
    assert_eq!(deleted.filter_results[0].matching_acls.len(), 2);
    let users = brokers.broker(1).read_users().await.unwrap();
    assert_eq!(Vec::from_iter(users.keys()), ["ada"], "bob has nothing left");
    assert_eq!(admin.delete("t").await, DENIED);
}

#[tokio::test]
async fn admin_on_all_topics_cannot_take_further_rights() {
    let (_brokers, mut admin) = Brokers::with_admin(&[Scope::Topics]).await;
    let refusals = [admin.add(allow(Operation::Read, "t")).await, admin.set_password("x").await];
    assert_eq!(refusals, [ErrorCode::CLUSTER_AUTHORIZATION_FAILED; 2]);
}

#[tokio::test]
async fn without_sasl_no_client_makes_a_user() {
    let brokers = Brokers::start(1, false, |it| it).await;
    until(async || (brokers.broker(1).node.cluster_version() >= WITH_ACLS).then_some(())).await;
    let mut client = brokers.connect(1).await;
    let refusals = [client.add(allow(Operation::Read, "t")).await, client.set_password("x").await];
    assert_eq!(refusals, [ErrorCode::SECURITY_DISABLED; 2]);
}
