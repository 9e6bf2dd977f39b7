//! Traffic on many keyspaces: puts, reads of both kinds, deletes and requests that are refused.
//!
//! ```text
//! clients, each over its share of the keyspaces ─put, get, delete, compact→ nodes
//! ```
//!
//! Promise: it goes on whatever fails, until it is dropped. Not here: what was acknowledged; see
//! [`crate::load`] for that.

use std::time::Duration;

use etcd_client::{Client, Error, GetOptions, Txn, TxnOp};
use polyraft_harness::load::{Caller, Driver, Pace};
use tonic::transport::{Channel, Endpoint};

use crate::keyspaces;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than the nodes' own deadlines: their answer, not the client's timeout, ends a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// Keys of one client, so that values are overwritten.
const KEYS: u64 = 64;

/// How much there is.
#[derive(Debug, Clone, Copy)]
pub struct Amount {
    /// Keyspaces, from the first.
    pub keyspaces: usize,
    /// Clients, each with one request at a time.
    pub clients: usize,
    /// What a client waits between two requests.
    pub pause: Duration,
    /// Bytes of a value.
    pub value_bytes: usize,
}

/// Running clients; they end when this is dropped.
pub struct Traffic(Driver);

impl Traffic {
    /// Starts clients of `endpoints`, spread over them.
    ///
    /// # Errors
    /// An endpoint is malformed.
    pub fn start(endpoints: &[String], amount: Amount) -> Result<Self, tonic::transport::Error> {
        let connect = |address: &String| {
            let endpoint = Endpoint::from_shared(address.clone())?;
            let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT).timeout(REQUEST_TIMEOUT);
            Ok(endpoint.connect_lazy())
        };
        let connections: Vec<_> = endpoints.iter().map(connect).collect::<Result<_, _>>()?;
        let mut clients = Driver::new(Pace::Pause(amount.pause));
        for number in 0..amount.clients {
            let connection = connections[number % connections.len()].clone();
            clients.spawn(|caller| client(caller, connection, amount, number));
        }
        Ok(Self(clients))
    }

    /// Requests that succeeded so far.
    pub fn answered(&self) -> u64 {
        self.0.succeeded()
    }
}

async fn client(mut caller: Caller, connection: Channel, amount: Amount, number: usize) {
    let value = "v".repeat(amount.value_bytes);
    let mut keyspace = number % amount.keyspaces;
    // Each begins elsewhere in the turn of kinds, so that they do not all wait for the same.
    let mut request = number as u64;
    while caller.next().await {
        let name = keyspaces::name(keyspace);
        if let Ok(mut client) = keyspaces::client(connection.clone(), &name).await {
            caller.record(ask(&mut client, number, request, &value).await.is_ok());
        }
        keyspace = (keyspace + amount.clients) % amount.keyspaces;
        request += 1;
    }
}

/// One request: mostly puts and reads, and a few of every other kind.
async fn ask(client: &mut Client, number: usize, request: u64, value: &str) -> Result<(), Error> {
    let key = format!("traffic/{number}/{}", request / 2 % KEYS);
    match request % 32 {
        31 => client.delete(key, None).await.map(drop),
        // No such revision: the state machine rejects it.
        30 => client.compact(i64::MAX, None).await.map(drop),
        29 => client.status().await.map(drop),
        28 => client.txn(Txn::new().and_then([TxnOp::put(key, value, None)])).await.map(drop),
        kind if kind % 2 == 0 => client.put(key, value, None).await.map(drop),
        kind if kind % 4 == 1 => client.get(key, None).await.map(drop),
        _ => client.get(key, Some(GetOptions::new().with_serializable())).await.map(drop),
    }
}
