//! A state machine that keeps its data in redb. Its group moves under writes, and returns after a lost disk.
//!
//! ```text
//! cargo run -p polyraft --example own_storage                     # 4 MiB
//! cargo run -p polyraft --example own_storage --release -- 2048   # 2 GiB
//! ```

use std::error::Error;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use polyraft::{
    ApplyContext, ApplyError, Bytes, GroupHandle, GroupId, Health, LocalCluster, LogIndex, NodeId,
    OwnStorage, Response, State, StateMachine,
};
use redb::{Database, OwnedRange, ReadableDatabase, ReadableTable, TableDefinition};

const ROWS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("rows");
const APPLIED: TableDefinition<(), u64> = TableDefinition::new("applied");
const KEY_BYTES: usize = 8;

/// A command is a key of eight bytes and its value. A query is a key.
#[derive(Default)]
struct Store {
    path: PathBuf,
    database: Option<Database>,
    durable: LogIndex,
    /// The commands since the last `persist`.
    pending: Vec<Vec<u8>>,
    /// Their number at the last `begin`.
    begun: usize,
}

impl Store {
    fn database(&self) -> &Database {
        self.database.as_ref().expect("the runtime opens a machine first")
    }

    fn commit(&mut self, applied: LogIndex) -> Result<(), redb::Error> {
        let write = self.database().begin_write()?;
        let mut rows = write.open_table(ROWS)?;
        for command in self.pending.drain(..) {
            rows.insert(&command[..KEY_BYTES], &command[KEY_BYTES..])?;
        }
        drop(rows);
        write.open_table(APPLIED)?.insert((), applied.get())?;
        Ok(write.commit()?)
    }
}

/// Runs `call`, and turns redb's error into the runtime's.
fn engine<T>(
    doing: &'static str,
    call: impl FnOnce() -> Result<T, redb::Error>,
) -> Result<T, ApplyError> {
    call().map_err(|error| ApplyError::OwnStorage { doing, source: error.into() })
}

impl StateMachine for Store {
    fn open(&mut self, _: &dyn State) -> Result<(), ApplyError> {
        engine("open", || {
            self.database = Some(Database::builder().set_cache_size(16 << 20).create(&self.path)?);
            sync_directory_of(&self.path)?;
            let write = self.database().begin_write()?;
            write.open_table(ROWS)?;
            let applied = write.open_table(APPLIED)?.get(())?.map_or(0, |index| index.value());
            self.durable = LogIndex::new(applied);
            Ok(write.commit()?)
        })
    }

    fn apply(
        &mut self,
        _: &mut dyn State,
        _: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        if command.len() < KEY_BYTES {
            return Ok(Response::Rejected("a key has eight bytes".into()));
        }
        self.pending.push(command.to_vec());
        Ok(Response::Accepted(Bytes::new()))
    }

    fn query(&self, _: &dyn State, key: &[u8]) -> Result<Bytes, ApplyError> {
        if let Some(command) = self.pending.iter().rfind(|it| it[..KEY_BYTES] == *key) {
            return Ok(Bytes::copy_from_slice(&command[KEY_BYTES..]));
        }
        engine("read", || {
            let rows = self.database().begin_read()?.open_table(ROWS)?;
            Ok(rows.get(key)?.map(|row| Bytes::copy_from_slice(row.value())).unwrap_or_default())
        })
    }

    fn own_storage(&mut self) -> Option<&mut dyn OwnStorage> {
        Some(self)
    }
}

impl OwnStorage for Store {
    fn durable(&self) -> LogIndex {
        self.durable
    }

    fn begin(&mut self) {
        self.begun = self.pending.len();
    }

    fn rollback(&mut self) {
        self.pending.truncate(self.begun);
    }

    fn persist(&mut self, applied: LogIndex) -> Result<(), ApplyError> {
        engine("persist", || self.commit(applied))
    }

    fn supports_snapshots(&self) -> bool {
        true
    }

    fn export(&self) -> Result<Box<dyn Read + Send>, ApplyError> {
        let all = || Ok(self.database().begin_read()?.open_table(ROWS)?.range_owned(..)?);
        Ok(Box::new(Export { rows: engine("export", all)?, row: Cursor::default() }))
    }

    fn import(&mut self, export: &mut dyn Read) -> Result<(), ApplyError> {
        let (mut export, mut length) = (BufReader::new(export), [0; 4]);
        engine("import", || {
            while !export.fill_buf()?.is_empty() {
                export.read_exact(&mut length)?;
                let mut command = vec![0; u32::from_be_bytes(length) as usize];
                export.read_exact(&mut command)?;
                self.pending.push(command);
                if self.pending.len() == 256 {
                    self.commit(LogIndex::ZERO)?; // An import need not be atomic.
                }
            }
            Ok(())
        })
    }

    fn destroy(&mut self) -> Result<(), ApplyError> {
        engine("destroy", || {
            if self.path.try_exists()? {
                std::fs::remove_file(&self.path)?;
            }
            Ok(sync_directory_of(&self.path)?)
        })
    }
}

/// The rows of one read transaction, each as its length, key and value.
struct Export {
    rows: OwnedRange<&'static [u8], &'static [u8]>,
    row: Cursor<Vec<u8>>,
}

impl Read for Export {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.row.fill_buf()?.is_empty()
            && let Some((key, value)) = self.rows.next().transpose().map_err(io::Error::other)?
        {
            let length = ((KEY_BYTES + value.value().len()) as u32).to_be_bytes();
            self.row = Cursor::new([&length, key.value(), value.value()].concat());
        }
        self.row.read(into)
    }
}

fn sync_directory_of(file: &Path) -> io::Result<()> {
    file.parent().map_or(Ok(()), |dir| std::fs::File::open(dir)?.sync_all())
}

/// A name may be given to a new group, an id never: so the id names the file.
fn file_of(dir: &Path, group: GroupId) -> PathBuf {
    dir.join(format!("{group}.redb"))
}

const VALUE_BYTES: u64 = 65_000;
/// Rows that have been acknowledged. Their keys count from 0.
static WRITTEN: AtomicU64 = AtomicU64::new(0);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let size = std::env::args().nth(1).unwrap_or("4".into());
    let mib: u32 = size.parse().map_err(|_| format!("{size:?} is not a number of MiB"))?;
    let mut cluster = LocalCluster::start_with(3, |config, spec| {
        Box::new(Store { path: file_of(config.data_dir(), spec.id()), ..Store::default() })
    })
    .await?;
    let [one, two, three] = [1, 2, 3].map(NodeId::new);
    let id = cluster.node(1).add_group("store", [one]).await?;
    let store = cluster.node(1).ensure_group("store").await?;
    while WRITTEN.load(SeqCst) * VALUE_BYTES <= u64::from(mib) << 20 {
        write(&store, 16).await?;
    }

    cluster.node(1).move_group(id, [two, three]).await?;
    let is_destroyed = || !file_of(cluster.node(1).config().data_dir(), id).exists();
    write_until("moved from node 1 to 2 and 3", &store, is_destroyed).await?;
    cluster.node(1).move_group(id, [one, two, three]).await?;
    write_until("added node 1", &store, || votes(&cluster, 1, id)).await?;

    cluster.node(3).stop().await;
    std::fs::remove_dir_all(cluster.node(3).config().data_dir())?;
    cluster.restart(3).await?;
    write_until("node 3 returned from a lost disk", &store, || votes(&cluster, 3, id)).await?;

    for node in 1..=3 {
        let replica = cluster.node(node).ensure_group("store").await?;
        replica.read("").await?; // Waits until this replica has every acknowledged row.
        for row in (0..WRITTEN.load(SeqCst)).map(row) {
            let value = replica.read_stale(row.slice(..KEY_BYTES)).await?;
            assert!(value == row[KEY_BYTES..], "node {node} has a wrong row");
        }
    }
    println!("verified {} MiB on each node", (WRITTEN.load(SeqCst) * VALUE_BYTES) >> 20);
    cluster.stop().await;
    Ok(())
}

/// The command that writes a key, with a value that depends on it.
fn row(key: u64) -> Bytes {
    let words = (0..VALUE_BYTES / 8).map(|at| (key << 16 | at).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    [key].into_iter().chain(words).flat_map(u64::to_be_bytes).collect()
}

/// Writes the next rows.
async fn write(store: &GroupHandle, rows: u64) -> Result<(), Box<dyn Error>> {
    let first = WRITTEN.load(SeqCst);
    store.propose_atomic((first..first + rows).map(row).collect()).await?;
    WRITTEN.store(first + rows, SeqCst);
    Ok(())
}

async fn write_until(
    what: &str,
    store: &GroupHandle,
    is_done: impl Fn() -> bool,
) -> Result<(), Box<dyn Error>> {
    let (began, before, mut peak_kib) = (Instant::now(), WRITTEN.load(SeqCst), None);
    while !is_done() {
        assert!(began.elapsed() < Duration::from_secs(3_600), "not within an hour: {what}");
        write(store, 1).await?;
        peak_kib = peak_kib.max(memory_kib());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let (took, writes) = (began.elapsed(), WRITTEN.load(SeqCst) - before);
    let peak = peak_kib.map_or("unknown".into(), |kib| format!("{} MiB", kib >> 10));
    println!("{what}: {took:.1?}, {writes} writes meanwhile, peak memory of all nodes {peak}");
    Ok(())
}

/// Whether a node's replica is a voter, and the change that made it one is over.
fn votes(cluster: &LocalCluster, node: u64, group: GroupId) -> bool {
    cluster.node(node).group_by_id(group).map(|it| it.status()).is_some_and(|it| {
        it.health == Health::Healthy
            && it.configuration.voters.contains(&it.replica)
            && it.configuration.voters_outgoing.is_empty()
    })
}

/// Resident memory without mapped files, on Linux.
fn memory_kib() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    status.split_once("RssAnon:")?.1.split_whitespace().next()?.parse().ok()
}
