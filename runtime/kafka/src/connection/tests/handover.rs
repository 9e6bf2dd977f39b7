//! An older client's connections while its coordinator moves.

use super::*;
use crate::protocol::add_partitions_to_txn::*;
use crate::protocol::api_versions::ApiVersionsRequest;
use crate::protocol::end_txn::*;
use crate::protocol::find_coordinator::*;
use crate::protocol::init_producer_id::*;
use crate::security::testing::{Hash, encoded_user};
use crate::transactions::{checked_partition_of, coordinate};

const ID: &str = "id";

impl Client {
    /// In a version of kafkajs.
    async fn call_as_older<R: Request>(&mut self, request: &R) -> R::Response {
        self.call_in(1, request).await
    }

    async fn call_in<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        self.0.write_all(&encode_request(request, version, 7, "test")).await.unwrap();
        decode_response::<R>(self.frame().await.unwrap(), version).unwrap().1
    }
}

#[tokio::test]
async fn a_connection_that_could_not_end_the_open_transaction_ends_before_its_client_tries() {
    let brokers = Brokers::start(3, false, |it| it).await;
    let topic = until(async || brokers.broker(1).transactions_topic().await.ok()).await;
    let index = checked_partition_of(ID).unwrap();
    let coordinator = until(async || brokers.broker(1).node.partition(&topic, index)).await;
    brokers.move_leader(&coordinator, 1).await;
    let (mut old, mut next) = (brokers.connect(1).await, brokers.connect(2).await);
    let find = FindCoordinatorRequest { key: ID.into(), key_type: 1, ..Default::default() };
    next.call_as_older(&find).await;
    let (mut unknown, mut reader) = (brokers.connect(2).await, brokers.connect(2).await);
    for client in [&mut unknown, &mut reader] {
        client.call_as_older(&ApiVersionsRequest::default()).await;
    }
    let _ = reader.fetch(0, 1).await;
    let (mut reconnected, mut newer) = (brokers.connect(2).await, brokers.connect(2).await);
    reconnected
        .call_as_older(&FindCoordinatorRequest { key: "group".into(), ..Default::default() })
        .await;
    newer.call_in(3, &ApiVersionsRequest::default()).await;
    let _duty = JoinSet::from_iter([coordinate(brokers.cluster.brokers[1].clone())]);

    let init = InitProducerIdRequest {
        transactional_id: Some(ID.into()),
        transaction_timeout_ms: 600_000,
        ..Default::default()
    };
    let InitProducerIdResponse { producer_id, producer_epoch, .. } =
        until(async || Some(old.call_as_older(&init).await).filter(|it| it.error_code == NONE))
            .await;
    let topics = vec![AddPartitionsToTxnTopic { name: "t".into(), partitions: vec![0] }];
    let add = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: ID.into(),
        v3_and_below_producer_id: producer_id,
        v3_and_below_producer_epoch: producer_epoch,
        v3_and_below_topics: topics,
    };
    let is_added = |it: AddPartitionsToTxnResponse| {
        it.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code == NONE
    };
    until(async || is_added(old.call_as_older(&add).await).then_some(())).await;

    brokers.move_leader(&coordinator, 2).await;
    for client in [&mut next, &mut unknown, &mut reconnected] {
        assert_eq!(timeout(Duration::from_secs(120), client.frame()).await, Ok(None));
    }
    let end =
        EndTxnRequest { transactional_id: ID.into(), producer_id, producer_epoch, committed: true };
    let mut new = brokers.connect(2).await;
    until(async || (new.call_as_older(&end).await.error_code == NONE).then_some(())).await;
    for client in [&mut old, &mut reader, &mut newer] {
        client.call_as_older(&find).await;
    }
}

#[tokio::test]
async fn a_move_ends_no_connection_before_its_sign_in() {
    let brokers = Brokers::start(1, true, |it| it).await;
    let user = encoded_user(Some("secret"), &[]);
    assert_eq!(brokers.broker(1).swap_user("ada", None, Some(user)).await, Ok(true));
    let mut client = brokers.connect(1).await;
    client.call_as_older(&ApiVersionsRequest::default()).await;
    brokers.broker(1).handovers.send_modify(|all| all[0] += 1);
    assert!(timeout(Duration::from_secs(1), client.frame()).await.is_err(), "it has ended");
    assert_eq!(client.sign_in_as("ada", "secret", Hash::Sha256).await, NONE);
    assert_eq!(timeout(Duration::from_secs(120), client.frame()).await, Ok(None));
}
