//! A partition whose machine hangs on all replicas.

use std::sync::{Mutex, mpsc};

use polyraft::{ApplyContext, ApplyError, Response, State};

use super::*;

/// Applies nothing until the sender of `release` is dropped.
struct Hanging {
    machine: PartitionMachine,
    release: Arc<Mutex<mpsc::Receiver<()>>>,
}

impl StateMachine for Hanging {
    fn open(&mut self, state: &dyn State) -> Result<(), ApplyError> {
        self.machine.open(state)
    }

    fn apply(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        self.release.lock().unwrap().recv().unwrap_err();
        self.machine.apply(state, at, command)
    }

    fn query(&self, state: &dyn State, query: &[u8]) -> Result<Bytes, ApplyError> {
        self.machine.query(state, query)
    }
}

#[tokio::test]
async fn only_a_batch_that_a_retry_would_double_holds_up_its_connection() {
    let (hang, release) = mpsc::channel();
    let release = Arc::new(Mutex::new(release));
    let wrap = move |index, machine| -> Box<dyn StateMachine> {
        match index {
            0 => Box::new(Hanging { machine, release: release.clone() }),
            _ => Box::new(machine),
        }
    };
    let brokers = Brokers::start_with(1, false, |it| it.partitions(2), wrap).await;
    let (mut idempotent, mut plain) = (brokers.lead(1, 0).await, brokers.lead(1, 1).await);
    let numbered = batch(Some((7, 0, 0)), &[(1, b"x")]);
    idempotent.send(&produce(-1, 0, numbered.clone())).await;
    idempotent.send(&produce(-1, 1, numbered.clone())).await;
    plain.send(&produce(-1, 0, record(b"plain"))).await;

    // Shorter than the requests' own timeout.
    let first = timeout(Duration::from_secs(25), idempotent.produced()).await;
    assert_eq!(first, Ok(Err(ErrorCode::REQUEST_TIMED_OUT)));
    assert_eq!(idempotent.produced().await, Ok(0), "the other partition");
    let mut retrying = brokers.connect(1).await;
    assert_eq!(retrying.produce(-1, numbered.clone()).await, Err(ErrorCode::KAFKA_STORAGE_ERROR));
    // An offset beyond the known end needs a read. Ten would take 50 s with the usual deadline.
    let fetches = async {
        for _ in 0..10 {
            let response = retrying.call(&fetch(&[1, 0], 1 << 20)).await;
            let codes = response.responses[0].partitions.iter().map(|it| it.error_code);
            assert!(codes.eq([ErrorCode::NOT_LEADER_OR_FOLLOWER, ErrorCode::NONE]));
        }
    };
    timeout(Duration::from_secs(15), fetches).await.expect("the other partition waits");
    // Long enough for an early answer to the plain batch.
    tokio::time::sleep(Duration::from_secs(2)).await;

    drop(hang);
    let retried = until(async || retrying.produce(-1, numbered.clone()).await.ok()).await;
    assert_eq!(retried + plain.produced().await.unwrap(), 1, "they have the offsets 0 and 1");
    assert_eq!(retrying.fetch(0, 1 << 20).await, Ok(vec![0, 1]));
}
