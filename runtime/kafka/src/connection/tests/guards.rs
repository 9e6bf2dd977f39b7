//! What ends a connection, and what a client gets before its sign-in.

use super::*;
use crate::protocol::api_versions::ApiVersionsRequest;
use crate::protocol::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use crate::protocol::metadata::MetadataRequest;
use crate::protocol::sasl_authenticate::SaslAuthenticateRequest;
use crate::protocol::sasl_handshake::SaslHandshakeRequest;
use crate::records::testing::{Codec, compressed_batch};
use crate::security::testing::{Hash, ScramClient, encoded_user, grant};
use crate::security::{Right, Scope};

impl Client {
    async fn sign_in(&mut self, password: &str) -> ErrorCode {
        self.sign_in_as("ada", password, Hash::Sha256).await
    }

    pub(super) async fn sign_in_as(&mut self, name: &str, password: &str, hash: Hash) -> ErrorCode {
        let scram = ScramClient::new(hash, name, password);
        self.call(&SaslHandshakeRequest { mechanism: hash.mechanism().into() }).await;
        let challenge =
            self.call(&SaslAuthenticateRequest { auth_bytes: scram.first() }).await.auth_bytes;
        self.call(&SaslAuthenticateRequest { auth_bytes: scram.last(&challenge).0 })
            .await
            .error_code
    }
}

#[tokio::test]
async fn a_bad_request_ends_its_connection_after_the_answers_before_it() {
    let brokers = Brokers::start(1, false, |it| it).await;
    let mut bystander = brokers.lead(1, 0).await;
    let bad: [&[u8]; 6] = [
        b"\x06\x40\x00\x01",
        b"\xff\xff\xff\xff",
        b"\0\0\0\0",
        // An unknown API, a version that is too new, and two billion topics.
        b"\0\0\0\x0a\x03\xe7\0\0\0\0\0\x01\xff\xff",
        b"\0\0\0\x0a\0\x03\0\x63\0\0\0\x01\xff\xff",
        b"\0\0\0\x0e\0\x03\0\x01\0\0\0\x01\xff\xff\x7f\xff\xff\xff",
    ];
    for (offset, bytes) in (0..).zip(bad) {
        let mut client = brokers.connect(1).await;
        client.send(&produce(1, 0, record(b"x"))).await;
        client.0.write_all(bytes).await.unwrap();
        assert_eq!(client.produced().await, Ok(offset));
        assert_eq!(client.frame().await, None, "{bytes:?}");
    }
    assert_eq!(bystander.produce(1, record(b"x")).await, Ok(6));
    bystander.send(&produce(0, 9, record(b"x"))).await;
    assert_eq!(bystander.frame().await, None, "an error with acks=0");
}

#[tokio::test]
async fn a_node_that_is_cut_off_from_most_names_all_brokers_and_ends_the_connection() {
    let brokers = Brokers::start(3, false, |it| it).await;
    let (broker, count) = (brokers.broker(1), || brokers.broker(1).brokers(None).len());
    brokers.broker(3).node.stop().await;
    until(async || (count() == 2).then_some(())).await;
    brokers.broker(2).node.stop().await;
    until(async || broker.node.links().iter().all(|link| !link.connected).then_some(())).await;
    assert_eq!(count(), 3);
    // A client learns that no leader is known, and loses its connection, so that it asks another broker.
    until(async || broker.lacks_links().then_some(())).await;
    let group = brokers.partition(1, 0).await;
    until(async || broker.leader(&group).is_none().then_some(())).await;
    let mut client = brokers.connect(1).await;
    client.send(&MetadataRequest { topics: None, ..Default::default() }).await;
    client.send(&produce(1, 0, record(&[0; 80_000]))).await;
    assert_eq!(client.receive::<MetadataRequest>().await.brokers.len(), 3);
    let end = timeout(Duration::from_secs(25), client.0.read(&mut [0])).await.unwrap();
    assert_eq!(end.expect("a reset might lose answers"), 0);
    // An admin request does not wait for its timeout.
    let topics = vec![DeleteTopicState { name: Some("t".into()), topic_id: 0 }];
    let request = DeleteTopicsRequest { topics, timeout_ms: 20_000, ..Default::default() };
    let refused = brokers.connect(1).await.call(&request).await.responses.remove(0);
    assert!(refused.error_message.is_some_and(|it| it.contains("ask another one")));
}

#[tokio::test]
async fn refused_batches_get_a_code_and_no_offset() {
    let brokers = Brokers::start(1, false, |it| it).await;
    let mut client = brokers.lead(1, 0).await;
    assert_eq!(client.produce(2, record(b"x")).await, Err(ErrorCode::INVALID_REQUIRED_ACKS));
    assert_eq!(
        client.produce(1, record(&vec![0; 3 << 20])).await,
        Err(ErrorCode::MESSAGE_TOO_LARGE)
    );
    client.send(&produce(1, 0, crate::records::testing::transactional_batch((1, 0, 0)))).await;
    assert_eq!(client.produced().await, Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED));
    let inflating = compressed_batch(Codec::Zstd, None, &[(1, &vec![0; 8 << 20])]);
    assert_eq!(client.produce(1, inflating).await, Ok(0));
}

#[tokio::test]
async fn a_newer_client_is_told_the_versions_in_the_oldest_layout() {
    let brokers = Brokers::start(1, true, |it| it).await;
    let mut client = brokers.connect(1).await;
    client.0.write_all(b"\0\0\0\x0b\0\x12\0\x63\0\0\0\x07\xff\xff\0").await.unwrap();
    let (id, response) =
        decode_response::<ApiVersionsRequest>(client.frame().await.unwrap(), 0).unwrap();
    assert_eq!((id, response.error_code), (7, ErrorCode::UNSUPPORTED_VERSION));
    assert_eq!(response.api_keys, client.call(&ApiVersionsRequest::default()).await.api_keys);
}

#[tokio::test]
async fn with_sasl_a_client_gets_what_its_user_is_granted_and_nothing_before() {
    let brokers = Brokers::start(1, true, |it| it).await;
    let mut anonymous = brokers.lead(1, 0).await;
    anonymous.send(&fetch(&[0], 1)).await;
    assert_eq!(anonymous.frame().await, None);
    let mut large = brokers.connect(1).await;
    large.0.write_u32((64 << 10) + 1).await.unwrap();
    assert_eq!(large.frame().await, None);

    let user = encoded_user(Some("secret"), &[grant(Right::Write, Scope::Topics, "t")]);
    assert_eq!(brokers.broker(1).swap_user("ada", None, Some(user.clone())).await, Ok(true));
    let (mut wrong, mut right) = (brokers.connect(1).await, brokers.connect(1).await);
    assert_eq!(wrong.sign_in("guess").await, ErrorCode::SASL_AUTHENTICATION_FAILED);
    assert_eq!(wrong.frame().await, None);
    assert_eq!(right.sign_in("secret").await, NONE);
    assert_eq!(right.produce(1, record(b"x")).await, Ok(0));
    assert_eq!(right.fetch(0, 1).await, Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED));

    until(async || brokers.broker(1).users().get("ada").map(drop)).await;
    assert_eq!(brokers.broker(1).swap_user("ada", Some(user), None).await, Ok(true));
    until(async || brokers.broker(1).users().is_empty().then_some(())).await;
    right.send(&fetch(&[0], 1)).await;
    assert_eq!(right.frame().await, None);
}

#[tokio::test]
async fn a_node_whose_users_no_quorum_confirms_refuses_every_client() {
    let brokers = Brokers::start(3, true, |it| it).await;
    let user = encoded_user(Some("secret"), &[grant(Right::Read, Scope::Topics, "t")]);
    assert_eq!(brokers.broker(1).swap_user("ada", None, Some(user)).await, Ok(true));
    let mut client = brokers.lead(1, 0).await;
    assert_eq!(client.sign_in("secret").await, NONE);
    for node in [2, 3] {
        brokers.broker(node).node.stop().await;
    }
    until(async || {
        client.send(&fetch(&[0], 1)).await;
        client.frame().await.is_none().then_some(())
    })
    .await;
    assert!(brokers.broker(1).users_for_sign_in().await.is_err());
}
