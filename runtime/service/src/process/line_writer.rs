//! Line writer: text for a file or a pipe, written by a thread of its own.
//!
//! ```text
//! write ─→ [waiting, 4 MiB at most] ─→ thread ─→ file        flush: waits until nothing waits
//! ```
//!
//! Promise: [`LineWriter::write`] never waits for the file and never fails. A stalled reader, one
//! that has gone and a full disk cost lines alone; they are counted, and reported once writing works again.
//! `tracing-appender` has such a writer too; it panics at the end of a process whose log cannot be written.

use std::io::{self, ErrorKind, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The name by which log filters know this module.
const LOG_TARGET: &str = "polyraft_server::line_writer";

/// Longer than a burst of lines, and less than anybody misses.
const WAITING_BYTES_MAX: usize = 4 << 20;
/// Before another try at a pipe that is full and was made not to block.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The way to one file or pipe. Dropping it ends its thread, once what waits is written.
#[derive(Debug)]
pub struct LineWriter {
    output: &'static str,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Queue {
    waiting: Vec<u8>,
    is_writing: bool,
    is_closed: bool,
    lost: u64,
    /// Why the last attempt failed, until a flush tells it.
    error: Option<io::Error>,
}

impl LineWriter {
    /// Starts the thread that writes to `file`. `output` names it in metrics: `log` or `audit`.
    ///
    /// # Errors
    /// The process may have no more threads.
    pub fn start(output: &'static str, file: impl Write + Send + 'static) -> io::Result<Self> {
        let shared = Arc::<Shared>::default();
        let own = shared.clone();
        let thread = std::thread::Builder::new().name(format!("polyraft-{output}"));
        thread.spawn(move || own.write_on(output, file))?;
        Ok(Self { output, shared })
    }

    /// Hands over one or more whole lines, each with its end.
    pub fn write(&self, lines: &[u8]) {
        let mut queue = self.shared.lock();
        if queue.waiting.len() + lines.len() > WAITING_BYTES_MAX {
            queue.lose(self.output, lines);
            return;
        }
        queue.waiting.extend_from_slice(lines);
        self.shared.changed.notify_all();
    }

    /// Waits until everything before is written.
    ///
    /// # Errors
    /// It could not be written, or not `within` this time.
    pub fn flush(&self, within: Duration) -> io::Result<()> {
        let is_busy = |queue: &mut Queue| queue.is_writing || !queue.waiting.is_empty();
        let waited = self.shared.changed.wait_timeout_while(self.shared.lock(), within, is_busy);
        let (mut queue, waited) = waited.unwrap_or_else(PoisonError::into_inner);
        match queue.error.take() {
            Some(error) => Err(error),
            None if waited.timed_out() => Err(ErrorKind::TimedOut.into()),
            None => Ok(()),
        }
    }
}

impl Drop for LineWriter {
    fn drop(&mut self) {
        self.shared.lock().is_closed = true;
        self.shared.changed.notify_all();
    }
}

/// As `tracing-subscriber` writes: a whole line at a time.
impl Write for &LineWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        LineWriter::write(self, line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Queue {
    fn lose(&mut self, output: &'static str, lines: &[u8]) {
        let lost = lines.iter().filter(|byte| **byte == b'\n').count() as u64;
        self.lost += lost;
        metrics::counter!("polyraft_output_lines_lost_total", "output" => output).increment(lost);
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The next bytes to write; `None` at the end.
    fn next(&self) -> Option<Vec<u8>> {
        let is_idle = |queue: &mut Queue| queue.waiting.is_empty() && !queue.is_closed;
        let waited = self.changed.wait_while(self.lock(), is_idle);
        let mut queue = waited.unwrap_or_else(PoisonError::into_inner);
        let next = std::mem::take(&mut queue.waiting);
        queue.is_writing = !next.is_empty();
        queue.is_writing.then_some(next)
    }

    fn write_on(&self, output: &'static str, mut file: impl Write) {
        // What an attempt left unfinished must not swallow the line after it.
        let mut is_torn = false;
        while let Some(mut lines) = self.next() {
            if is_torn {
                lines.insert(0, b'\n');
            }
            let (written, result) = write_all(&mut file, &lines);
            is_torn = if written == 0 { is_torn } else { lines[written - 1] != b'\n' };
            let mut queue = self.lock();
            queue.is_writing = false;
            let mut told = 0;
            match result {
                Ok(()) => told = std::mem::take(&mut queue.lost),
                Err(error) => {
                    // The line break of above is no line.
                    queue.lose(output, lines[written..].trim_ascii_start());
                    queue.error = Some(error);
                }
            }
            drop(queue);
            self.changed.notify_all();
            if told > 0 {
                // Its own line comes here like any other.
                tracing::warn!(target: LOG_TARGET, output, lines = told, "lines were lost: they could not be written");
            }
        }
    }
}

/// Writes what can be written; returns how much that was.
fn write_all(file: &mut impl Write, bytes: &[u8]) -> (usize, io::Result<()>) {
    let mut written = 0;
    while written < bytes.len() {
        match file.write(&bytes[written..]) {
            Ok(0) => return (written, Err(ErrorKind::WriteZero.into())),
            Ok(n) => written += n,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                #[expect(clippy::disallowed_methods, reason = "this thread is there to wait")]
                std::thread::sleep(RETRY_PAUSE);
            }
            Err(error) => return (written, Err(error)),
        }
    }
    (written, Ok(()))
}

#[cfg(test)]
mod tests {
    use std::io::{PipeReader, Read};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// A writer into a pipe whose buffer is full.
    fn stuck() -> (LineWriter, PipeReader) {
        let (reader, pipe) = io::pipe().unwrap();
        let writer = LineWriter::start("log", pipe).unwrap();
        let line = [b"x".repeat(1023), b"\n".to_vec()].concat();
        // More than a pipe holds; what is in hand comes on top of what may wait.
        while writer.shared.lock().lost == 0 {
            writer.write(&line);
        }
        (writer, reader)
    }

    /// Goal: a stalled reader holds nobody up, and what it missed is counted.
    #[test]
    fn a_pipe_that_nobody_reads_costs_lines_alone() {
        let (writer, mut reader) = stuck();
        let error = writer.flush(Duration::from_millis(1)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        let read = std::thread::spawn(move || {
            let mut text = Vec::new();
            reader.read_to_end(&mut text).map(|_| text)
        });
        writer.flush(TIMEOUT).unwrap();
        writer.write(b"last\n");
        writer.flush(TIMEOUT).unwrap();
        drop(writer);
        assert!(read.join().unwrap().unwrap().ends_with(b"x\nlast\n"));
    }

    #[test]
    fn a_pipe_without_a_reader_is_an_error_of_the_flush_alone() {
        let (reader, pipe) = io::pipe().unwrap();
        let writer = LineWriter::start("log", pipe).unwrap();
        drop(reader);
        for _ in 0..2 {
            writer.write(b"a line\n");
            assert_eq!(writer.flush(TIMEOUT).unwrap_err().kind(), ErrorKind::BrokenPipe);
        }
        assert_eq!(writer.shared.lock().lost, 2);
    }

    /// A disk that has room for some bytes, and then for more.
    struct Disk {
        written: Arc<Mutex<Vec<u8>>>,
        room: Arc<Mutex<usize>>,
    }

    impl Write for Disk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let mut room = self.room.lock().unwrap();
            let n = bytes.len().min(*room);
            *room -= n;
            self.written.lock().unwrap().extend_from_slice(&bytes[..n]);
            if n == 0 { Err(ErrorKind::StorageFull.into()) } else { Ok(n) }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_line_that_found_no_room_takes_none_with_it() {
        let (written, room) = (Arc::<Mutex<Vec<u8>>>::default(), Arc::new(Mutex::new(8)));
        let disk = Disk { written: written.clone(), room: room.clone() };
        let writer = LineWriter::start("audit", disk).unwrap();
        writer.write(b"first\nsecond\n");
        assert_eq!(writer.flush(TIMEOUT).unwrap_err().kind(), ErrorKind::StorageFull);
        *room.lock().unwrap() = 100;
        writer.write(b"third\n");
        writer.flush(TIMEOUT).unwrap();
        assert_eq!(*written.lock().unwrap(), b"first\nse\nthird\n");
    }
}
