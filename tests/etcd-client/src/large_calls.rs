//! The etcd calls whose work or answer grows with the data.
//!
//! Promise: a call that succeeds has its counts checked, so a short answer cannot pass for a fast one.

use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use etcd_client::{
    Client, CompactionOptions, Compare, CompareOp, DeleteOptions, GetOptions, GetResponse,
    KeyValue, KvClient, LeaseTimeToLiveOptions, SortOrder, SortTarget, Txn, TxnOp, TxnOpResponse,
    WatchOptions, WatchResponse, WatchStream,
};

use crate::filled_prefix::{FilledPrefix, PREFIX, PREFIX_END, key};
use crate::plain_http::{Request, send};
use crate::single_server::client;

const PAGE_KEYS: i64 = 500;
const QUIET_WATCHERS: usize = 500;

/// Every call with its name, in the order of a run. Those that destroy data come last. The controls show what the machine
/// does to the probers by itself.
pub const CALLS: [(&str, Call); 28] = [
    ("control: no call, at the start", Call::Nothing),
    ("count_only", Call::Count),
    ("keys_only", Call::Keys),
    ("sorted by mod revision, limit 1", Call::First(SortTarget::Mod)),
    ("sorted by create revision, limit 1", Call::First(SortTarget::Create)),
    ("descending by key, limit 1", Call::First(SortTarget::Key)),
    ("pages of 500", Call::Pages),
    ("range of a tenth", Call::Tenth),
    ("range without a limit", Call::Everything),
    ("four clients list keys", Call::FourLists),
    ("keys_only as JSON", Call::JsonKeys),
    ("control: no call, after ranges", Call::Nothing),
    ("txn that counts", Call::TxnCount),
    ("txn that compares the range", Call::TxnCompare),
    ("txn that puts and counts", Call::TxnPutAndCount),
    ("txn that puts and reads a tenth", Call::TxnPutAndTenth),
    ("HashKV", Call::Hash),
    ("Status", Call::Status),
    ("snapshot", Call::Snapshot),
    ("LeaseLeases", Call::Leases),
    ("LeaseTimeToLive with keys", Call::LeaseKeys),
    ("500 watchers resume", Call::QuietWatchers),
    ("watch of the whole history", Call::History),
    ("control: no call, after watches", Call::Nothing),
    ("revoke the lease", Call::Revoke),
    ("delete the watched prefix", Call::Delete),
    ("compact physically", Call::Compact),
    ("defragment", Call::Defragment),
];

/// One kind of call; [`CALLS`] names each.
#[derive(Debug, Clone, Copy)]
#[allow(missing_docs)]
pub enum Call {
    Nothing,
    Count,
    Keys,
    JsonKeys,
    First(SortTarget),
    Pages,
    Tenth,
    Everything,
    FourLists,
    TxnCount,
    TxnCompare,
    TxnPutAndCount,
    TxnPutAndTenth,
    Hash,
    Status,
    Snapshot,
    Leases,
    LeaseKeys,
    QuietWatchers,
    History,
    Revoke,
    Delete,
    Compact,
    Defragment,
}

/// What a call returned.
#[derive(Debug, Default, Clone, Copy)]
pub struct Answer {
    /// Bytes of keys and values, or of the snapshot.
    pub bytes: usize,
    /// When the server answered, if the call went on to wait for events.
    pub answered_after: Option<Duration>,
}

/// Why a call has no answer.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The server refused, or the connection failed.
    #[error(transparent)]
    Client(#[from] etcd_client::Error),
    /// The answer does not match the data.
    #[error("wrong answer: {found} instead of {expected}")]
    Wrong {
        /// What the data imply.
        expected: usize,
        /// What the answer holds.
        found: usize,
    },
    /// The server ended a watch.
    #[error("watch cancelled: {0}")]
    Cancelled(String),
}

/// Makes calls over connections of its own, with no limit on the size of ranges and events.
pub struct Caller {
    address: String,
    client: Client,
    listers: [KvClient; 4],
    data: FilledPrefix,
    /// Makes the keys of each round of quiet watchers new.
    round: usize,
}

impl Call {
    /// Whether a repetition finds the same data.
    pub fn is_repeatable(self) -> bool {
        !matches!(self, Self::Revoke | Self::Delete | Self::Compact | Self::Defragment)
    }
}

impl Caller {
    /// Connects to the keyspace that holds `data`.
    ///
    /// # Errors
    /// The server cannot be reached.
    pub async fn connect(endpoint: &str, data: FilledPrefix) -> Result<Self, etcd_client::Error> {
        let lister = async || {
            let kv = client(endpoint, 0).await?.kv_client();
            Ok::<_, etcd_client::Error>(kv.max_decoding_message_size(usize::MAX))
        };
        let listers = [lister().await?, lister().await?, lister().await?, lister().await?];
        let address = endpoint.trim_start_matches("http://").to_owned();
        Ok(Self { address, client: client(endpoint, 0).await?, listers, data, round: 0 })
    }

    /// Makes the call once and reads its whole answer.
    ///
    /// # Errors
    /// It is refused, fails, or has a wrong answer.
    pub async fn call(&mut self, call: Call) -> Result<Answer, CallError> {
        let (all, keys) = (GetOptions::new().with_prefix(), self.data.keys);
        let bytes = match call {
            Call::Nothing => {
                tokio::time::sleep(Duration::from_secs(1)).await;
                0
            }
            Call::JsonKeys => self.json_keys().await?,
            Call::TxnPutAndTenth => self.put_and_read(keys / 10).await?,
            Call::Count => {
                let answer = self.client.get(PREFIX, Some(all.with_count_only())).await?;
                expect(keys, answer.count() as usize).map(|()| 0)?
            }
            Call::Keys => self.range(0, all.with_keys_only(), keys).await?,
            Call::First(target) => {
                self.range(0, all.with_sort(target, SortOrder::Descend).with_limit(1), 1).await?
            }
            Call::Pages => self.pages().await?,
            Call::Tenth => {
                self.range(0, GetOptions::new().with_range(key(keys / 10)), keys / 10).await?
            }
            Call::Everything => self.range(0, all, keys).await?,
            Call::FourLists => {
                let list = |at| self.range(at, all.clone().with_keys_only(), keys);
                let (a, b, c, d) = tokio::join!(list(0), list(1), list(2), list(3));
                a? + b? + c? + d?
            }
            Call::TxnCount => self.count_after(None).await?,
            Call::TxnPutAndCount => self.count_after(Some(TxnOp::put("txn", "", None))).await?,
            Call::TxnCompare => {
                let all_exist = Compare::version(PREFIX, CompareOp::Greater, 0).with_prefix();
                let answer = self.client.txn(Txn::new().when([all_exist])).await?;
                expect(1, usize::from(answer.succeeded())).map(|()| 0)?
            }
            Call::Hash => self.client.hash_kv(0).await.map(|_| 0)?,
            Call::Status => self.client.status().await.map(|_| 0)?,
            Call::Snapshot => self.snapshot().await?,
            Call::Leases => self.client.leases().await?.leases().len() * size_of::<i64>(),
            Call::LeaseKeys => {
                let options = Some(LeaseTimeToLiveOptions::new().with_keys());
                let answer = self.client.lease_time_to_live(self.data.lease, options).await?;
                expect(keys.div_ceil(10), answer.keys().len())?;
                answer.keys().iter().map(Vec::len).sum()
            }
            Call::QuietWatchers => self.quiet_watchers().await?,
            Call::History => self.history().await?,
            Call::Revoke => self.client.lease_revoke(self.data.lease).await.map(|_| 0)?,
            Call::Delete => return self.delete().await,
            Call::Compact => compact(&mut self.client).await.map(|()| 0)?,
            Call::Defragment => self.client.defragment().await.map(|_| 0)?,
        };
        Ok(Answer { bytes, answered_after: None })
    }

    async fn range(&self, at: usize, options: GetOptions, len: usize) -> Result<usize, CallError> {
        let answer = self.listers[at].clone().get(PREFIX, Some(options)).await?;
        expect(len, answer.kvs().len())?;
        Ok(range_bytes(&answer))
    }

    async fn json_keys(&self) -> Result<usize, CallError> {
        let [from, to] = [PREFIX, PREFIX_END].map(|key| BASE64_STANDARD.encode(key));
        let range = format!(r#"{{"key":"{from}","range_end":"{to}","keys_only":true}}"#);
        let body = ("application/json", range.as_str());
        let request = Request { method: "POST", body, ..Request::get("/v3/kv/range") };
        let text = send(&self.address, request).await.map_err(etcd_client::Error::from)?.body;
        expect(self.data.keys, text.matches(r#""key":"#).count()).map(|()| text.len())
    }

    async fn put_and_read(&mut self, keys: usize) -> Result<usize, CallError> {
        let read = TxnOp::get(PREFIX, Some(GetOptions::new().with_range(key(keys))));
        let txn = Txn::new().and_then([TxnOp::put("txn", "", None), read]);
        match self.listers[0].txn(txn).await?.op_responses().last() {
            Some(TxnOpResponse::Get(range)) => {
                expect(keys, range.kvs().len()).map(|()| range_bytes(range))
            }
            _ => Err(CallError::Wrong { expected: keys, found: 0 }),
        }
    }

    async fn pages(&mut self) -> Result<usize, CallError> {
        let (mut from, mut revision, mut keys, mut bytes) = (Vec::from(PREFIX), 0, 0, 0);
        loop {
            let options = GetOptions::new().with_range(PREFIX_END).with_limit(PAGE_KEYS);
            let page = self.listers[0].get(from, Some(options.with_revision(revision))).await?;
            if revision == 0 {
                revision = page.header().map_or(0, |header| header.revision());
            }
            keys += page.kvs().len();
            bytes += range_bytes(&page);
            match page.kvs().last() {
                Some(last) if page.more() => from = [last.key(), &[0]].concat(),
                _ => return expect(self.data.keys, keys).map(|()| bytes),
            }
        }
    }

    async fn count_after(&mut self, first: Option<TxnOp>) -> Result<usize, CallError> {
        let count = TxnOp::get(PREFIX, Some(GetOptions::new().with_prefix().with_count_only()));
        let operations: Vec<_> = first.into_iter().chain([count]).collect();
        let answer = self.client.txn(Txn::new().and_then(operations)).await?;
        let found = match answer.op_responses().last() {
            Some(TxnOpResponse::Get(range)) => range.count() as usize,
            _ => 0,
        };
        expect(self.data.keys, found).map(|()| 0)
    }

    async fn snapshot(&mut self) -> Result<usize, CallError> {
        let (mut stream, mut bytes) = (self.client.snapshot().await?, 0);
        while let Some(chunk) = stream.message().await? {
            bytes += chunk.blob().len();
        }
        Ok(bytes)
    }

    /// Ends when the watcher that was created last gets a new event.
    async fn quiet_watchers(&mut self) -> Result<usize, CallError> {
        self.round += 1;
        let round = self.round;
        let quiet = |number: usize| format!("quiet/{round}/{number}");
        let from_start = WatchOptions::new().with_start_revision(1);
        let mut stream = self.watch(&quiet(1), from_start.clone()).await?;
        for number in 2..=QUIET_WATCHERS {
            stream.watch(quiet(number), Some(from_start.clone())).await?;
        }
        let mut created = 0;
        while created < QUIET_WATCHERS {
            created += usize::from(next(&mut stream).await?.created());
        }
        self.client.put(quiet(QUIET_WATCHERS), "new", None).await?;
        loop {
            let answer = next(&mut stream).await?;
            if !answer.events().is_empty() {
                return Ok(event_bytes(&answer));
            }
        }
    }

    async fn history(&mut self) -> Result<usize, CallError> {
        let options = WatchOptions::new().with_prefix().with_start_revision(1);
        let mut stream = self.watch(PREFIX, options).await?;
        // A fill that repeated a transaction leaves more events than keys.
        let (mut events, mut revision, mut bytes) = (0, 0, 0);
        while events < self.data.keys || revision < self.data.revision {
            let answer = next(&mut stream).await?;
            let last = answer.events().last().and_then(|event| event.kv());
            revision = last.map_or(revision, KeyValue::mod_revision);
            events += answer.events().len();
            bytes += event_bytes(&answer);
        }
        Ok(bytes)
    }

    async fn delete(&mut self) -> Result<Answer, CallError> {
        let began = Instant::now();
        let mut stream = self.watch(PREFIX, WatchOptions::new().with_prefix()).await?;
        while !next(&mut stream).await?.created() {}
        let options = Some(DeleteOptions::new().with_prefix());
        let deleted = self.client.delete(PREFIX, options).await?.deleted() as usize;
        let (answered_after, mut events, mut bytes) = (Some(began.elapsed()), 0, 0);
        // The leased keys are gone if their lease was revoked before.
        let unleased = self.data.keys - self.data.keys.div_ceil(10);
        expect(self.data.keys, deleted).or_else(|_| expect(unleased, deleted))?;
        while events < deleted {
            let answer = next(&mut stream).await?;
            events += answer.events().len();
            bytes += event_bytes(&answer);
        }
        Ok(Answer { bytes, answered_after })
    }

    async fn watch(&self, key: &str, options: WatchOptions) -> Result<WatchStream, CallError> {
        let mut watches = self.client.watch_client().max_decoding_message_size(usize::MAX);
        Ok(watches.watch(key, Some(options)).await?)
    }
}

/// Compacts up to the current revision, and waits until the space is free.
///
/// # Errors
/// The server's.
pub async fn compact(client: &mut Client) -> Result<(), etcd_client::Error> {
    let revision = client.get("-", None).await?.header().map_or(0, |header| header.revision());
    client.compact(revision, Some(CompactionOptions::new().with_physical())).await.map(drop)
}

async fn next(stream: &mut WatchStream) -> Result<WatchResponse, CallError> {
    match stream.message().await? {
        Some(answer) if !answer.canceled() => Ok(answer),
        Some(answer) => Err(CallError::Cancelled(answer.cancel_reason().to_owned())),
        None => Err(CallError::Cancelled("the stream has ended".to_owned())),
    }
}

fn expect(expected: usize, found: usize) -> Result<(), CallError> {
    if found == expected { Ok(()) } else { Err(CallError::Wrong { expected, found }) }
}

fn range_bytes(answer: &GetResponse) -> usize {
    answer.kvs().iter().map(pair_bytes).sum()
}

fn event_bytes(answer: &WatchResponse) -> usize {
    answer.events().iter().filter_map(|event| event.kv()).map(pair_bytes).sum()
}

fn pair_bytes(pair: &KeyValue) -> usize {
    pair.key().len() + pair.value().len()
}
