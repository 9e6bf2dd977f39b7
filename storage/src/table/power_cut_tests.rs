//! Goal: after a power cut at any moment, state files are exactly what their committed rows say, and no flush is lost.
//! Method: a real ext4 is shut down, without writing its cache, while flushes append to files and remove them.

use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use bytes::Bytes;
use polyraft_core::apply::executor::Executor;
use polyraft_core::entry::{EntryKind, LogEntry};
use polyraft_core::ids::{GroupId, NodeId, Term};
use polyraft_core::ports::StateStore;
use polyraft_core::ports::state_machine::{
    ApplyContext, ApplyError, Response, State, StateMachine,
};
use polyraft_core::proposals::batch::{self, Unit};
use rustix::ioctl::{Opcode, Setter, ioctl, opcode};

use super::full_disk_tests::SmallDisk;
use crate::{Storage, StorageOptions};

/// `EXT4_IOC_SHUTDOWN`, and its flag that leaves the journal unwritten.
const SHUTDOWN: Opcode = opcode::read::<u32>(b'X', 125);
const NO_LOG_FLUSH: u32 = 2;
const CUTS: u64 = 40;
const GROUPS: u64 = 3;
const FILE_ENTRIES: u64 = 5;

/// Appends a record per entry, and keeps two files. A query checks them up to the entry that it names.
struct Records;

fn record(index: u64) -> Vec<u8> {
    index.to_be_bytes().repeat(1 + (index * 2_777 % 9_000) as usize)
}

impl StateMachine for Records {
    fn apply(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        _: &[u8],
    ) -> Result<Response, ApplyError> {
        let file = at.index.get() / FILE_ENTRIES;
        state.append_to_file(file, &[&record(at.index.get())])?;
        file.checked_sub(2).map(|old| state.remove_file(old)).transpose()?;
        Ok(Response::Accepted(Bytes::new()))
    }

    fn query(&self, state: &dyn State, applied: &[u8]) -> Result<Bytes, ApplyError> {
        let applied = u64::from_be_bytes(applied.try_into().unwrap());
        let first = ((applied / FILE_ENTRIES).saturating_sub(1) * FILE_ENTRIES).max(1);
        let read = |file| state.read_file(file, 0, usize::MAX).unwrap().unwrap();
        let found = Vec::from_iter(state.file_lengths()?.into_keys().map(read)).concat();
        assert!(found == Vec::from_iter((first..=applied).map(record)).concat(), "up to {applied}");
        Ok(Bytes::new())
    }
}

/// Checks what has survived, and writes until the disk fails. `flushed` is the last entry that was said to be durable.
fn run(dir: &Path, flushed: &AtomicU64) {
    let store = Storage::open(dir, &StorageOptions::tiny(), "cut", NodeId::new(1)).unwrap().state;
    let open = |group| {
        let mut executor = Executor::new(group, Box::new(Records), store.open(group).unwrap());
        executor.open().unwrap();
        assert!(executor.applied().get() >= flushed.load(SeqCst), "a flush was lost");
        executor.query(&executor.applied().get().to_be_bytes()).unwrap();
        executor
    };
    let mut executors = Vec::from_iter((1..=GROUPS).map(GroupId::new).map(open));
    let data = batch::encode(1, [Unit::single(Bytes::new())].iter());
    loop {
        let mut flushes = Vec::new();
        for executor in &mut executors {
            let (index, term) = (executor.applied().next(), Term::new(1));
            if executor
                .apply(&LogEntry { index, term, kind: EntryKind::Normal, data: data.clone() })
                .is_err()
            {
                return;
            }
            flushes.extend(executor.state().freeze());
        }
        if store.flush(&flushes).is_err() {
            return;
        }
        executors.iter_mut().for_each(Executor::flushed);
        flushed.store(flushes[0].applied.get(), SeqCst);
    }
}

fn succeeds(command: &mut Command) {
    let output = command.output();
    assert!(output.as_ref().is_ok_and(|it| it.status.success()), "{command:?}: {output:?}");
}

#[test]
#[ignore = "needs root and a loop device"]
fn as_root_power_cuts_leave_state_files_as_they_were_committed() {
    let (image, flushed) = (tempfile::NamedTempFile::new().unwrap(), AtomicU64::new(0));
    image.as_file().set_len(256 << 20).unwrap();
    succeeds(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(image.path()));
    for cut in 0..CUTS {
        let disk = SmallDisk::mount(&["-o", "loop", image.path().to_str().unwrap()]);
        let (root, before) = (File::open(disk.dir.path()).unwrap(), flushed.load(SeqCst));
        std::thread::scope(|threads| {
            let writer = threads.spawn(|| run(&disk.dir.path().join("data"), &flushed));
            while flushed.load(SeqCst) < before + 3 && !writer.is_finished() {
                std::thread::yield_now();
            }
            let until = Instant::now() + Duration::from_micros(cut * 137);
            while Instant::now() < until {}
            // SAFETY: the kernel reads one u32 through the pointer and writes nothing.
            #[allow(unsafe_code)]
            unsafe { ioctl(&root, Setter::<SHUTDOWN, u32>::new(NO_LOG_FLUSH)) }.unwrap();
        });
    }
    assert!(flushed.load(SeqCst) >= 3 * CUTS);
}
