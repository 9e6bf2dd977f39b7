//! Output: what the process says on its standard streams, whatever has become of them.
//!
//! | stream | what | if it cannot be written |
//! |---|---|---|
//! | stderr | log, complaints | lines are lost and counted; nobody waits |
//! | stdout | what a command has done ([`say`]) | the command goes on |
//!
//! Not here: a command whose output is all that it does; it ends with an error.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::panic::PanicHookInfo;
use std::sync::LazyLock;
use std::time::Duration;

use crate::process::line_writer::LineWriter;

/// Longest that the end of the process waits for its last lines.
const LAST_LINES_MAX: Duration = Duration::from_secs(1);

static STDERR: LazyLock<LineWriter> = LazyLock::new(|| {
    // A descriptor of its own: the thread that holds the lock of `io::stderr` may stall.
    let file = io::stderr().as_fd().try_clone_to_owned().map(File::from);
    let writer = file.and_then(|file| LineWriter::start("log", file));
    // Only a process that can start nothing at all has no thread or no descriptor left here.
    writer.expect("the first thread of the process can start")
});

/// Where the log goes.
pub fn stderr() -> &'static LineWriter {
    &STDERR
}

/// Prints a message on the standard error stream, in the order of the log.
pub fn complain(text: &str) {
    STDERR.write(format!("{text}\n").as_bytes());
}

/// Says on the standard output stream what was done. A reader that has gone does not want to know; any other
/// failure is a complaint.
pub fn say(text: &str) {
    let mut out = io::stdout().lock();
    let said = writeln!(out, "{text}").and_then(|()| out.flush());
    match said {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            complain(&format!("polyraft: cannot write to the standard output: {error}"));
        }
        _ => {}
    }
}

/// Waits for the last lines, for a second at most. Call it before the process ends.
pub fn finish() {
    // There is nowhere left to report a failure.
    let _ = STDERR.flush(LAST_LINES_MAX);
}

/// For `std::panic::set_hook`: tells of a panic as Rust does, without waiting for ever.
pub fn tell_of_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let backtrace = Backtrace::capture();
    let backtrace = match backtrace.status() {
        BacktraceStatus::Captured => format!("\n{backtrace}"),
        _ => String::new(),
    };
    complain(&format!("thread '{}' {panic}{backtrace}", thread.name().unwrap_or("<unnamed>")));
    finish();
}
