//! Log probe: writes to the disk of an idle log, so that a stall, slowness or a lack of space shows before anybody counts on this node.
//!
//! Promise: it touches no file of the log, and writes nothing while the log commits.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use polyraft_actors::node::node_parts::NodeParts;
use polyraft_storage::table::lmdb::LmdbTable;
use rustix::io::Errno;

use crate::assembly::Assembly;
use crate::chaos::Chaos;

/// Between two probes.
const INTERVAL: Duration = Duration::from_secs(5);
const BLOCK: [u8; 4_096] = [0x5a; 4_096];
/// With less room, the log's next transaction fails.
const ROOM_BYTES_MIN: u64 = 256 << 10;

/// The probing thread; dropping this ends it.
pub(super) struct LogProbe {
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

struct Prober {
    parts: Arc<NodeParts>,
    log: LmdbTable,
    chaos: Option<Chaos>,
    /// Has no name, so a crash leaves nothing behind.
    file: Option<File>,
    /// The log's durable commits at the last probe.
    commits: u64,
    /// A probe has met a fault, and no write has succeeded since.
    has_failed: bool,
    /// Some error was logged since the last success.
    is_logged: bool,
}

impl LogProbe {
    /// Fails if there is no thread to be had.
    pub fn start(node: &Assembly, log: &LmdbTable) -> io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        let (parts, log, chaos) = (node.parts.clone(), log.clone(), node.chaos.clone());
        let mut prober = Prober {
            parts,
            log,
            chaos,
            file: None,
            commits: 0,
            has_failed: false,
            is_logged: false,
        };
        let run = move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                prober.probe_if_idle();
            }
        };
        Ok(Self { stop, thread: Builder::new().name("polyraft-probe".to_owned()).spawn(run)? })
    }

    /// Ends the thread. Blocks.
    pub fn join(self) {
        drop(self.stop);
        if self.thread.join().is_err() {
            tracing::error!("the probe of the log's disk panicked");
        }
    }
}

impl Prober {
    fn probe_if_idle(&mut self) {
        let progress = self.parts.log_progress.clone();
        let commits = progress.durable_commits();
        if std::mem::replace(&mut self.commits, commits) != commits {
            self.has_failed = false;
            return;
        }
        progress.probe_started(self.parts.clock.now());
        self.chaos.iter().for_each(Chaos::wait_for_log);
        let began = self.parts.clock.now();
        let outcome = self.probe();
        let is_new = outcome.is_err() && !std::mem::replace(&mut self.is_logged, true);
        match outcome {
            Ok(()) => {
                let injected = self.chaos.as_ref().map_or(Duration::ZERO, Chaos::log_delay);
                progress.note_write(self.parts.clock.now().since(began) + injected);
                (self.has_failed, self.is_logged) = (false, false);
            }
            Err(error) if self.is_fault(&error) => {
                if !std::mem::replace(&mut self.has_failed, true) {
                    tracing::error!(%error, "the disk of the log takes no write");
                }
            }
            Err(error) if is_new => {
                tracing::warn!(%error, "the disk of the idle log cannot be tested")
            }
            Err(_) => {}
        }
        if !self.has_failed {
            progress.probe_succeeded();
        }
    }

    /// The log has its descriptors, and has reserved its blocks. So a lack of those says nothing about it.
    fn is_fault(&self, error: &io::Error) -> bool {
        matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::ROFS))
            || self.log.room_bytes() < ROOM_BYTES_MIN
    }

    fn probe(&mut self) -> io::Result<()> {
        if self.log.room_bytes() < ROOM_BYTES_MIN {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = match self.file.take() {
            Some(file) => file,
            None => tempfile::tempfile_in(self.log.path().with_file_name(""))?,
        };
        file.write_all_at(&BLOCK, 0)?;
        file.sync_data()?;
        self.file = Some(file);
        Ok(())
    }
}
