//! Child processes that are killed, signalled and restarted.
//!
//! Promise: no process outlives the value that started it. All errors are the operating system's.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::ops::{Deref, DerefMut};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};

pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};

/// Lines of a log that an error message shows.
const TAIL_LINES: usize = 30;

/// A child process that is killed when dropped.
#[derive(Debug)]
pub struct ChildGuard(Child);

impl ChildGuard {
    /// Starts `command`.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        command.spawn().map(Self)
    }
}

impl Deref for ChildGuard {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for ChildGuard {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A server that can be restarted, with its output in a file.
#[derive(Debug)]
pub struct Daemon {
    /// The program and its arguments, for the next start.
    pub command_line: Vec<OsString>,
    /// Additional environment variables, for the next start.
    pub environment: Vec<(OsString, OsString)>,
    /// The file that every run appends its output to.
    pub log: PathBuf,
    child: Option<ChildGuard>,
}

impl Daemon {
    /// Starts nothing.
    pub fn new(program: PathBuf, arguments: Vec<String>, log: PathBuf) -> Self {
        let mut command_line = vec![program.into()];
        command_line.extend(arguments.into_iter().map(OsString::from));
        Self { command_line, environment: Vec::new(), log, child: None }
    }

    /// Starts a process, after killing the previous one; returns its id.
    pub fn start(&mut self) -> io::Result<u32> {
        self.kill()?;
        let output = File::options().create(true).append(true).open(&self.log)?;
        let mut command = Command::new(&self.command_line[0]);
        command.args(&self.command_line[1..]).envs(self.environment.iter().cloned());
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        Ok(self.child.insert(ChildGuard::spawn(&mut command)?).id())
    }

    /// Sends SIGKILL and waits; `None` if there was no process. It may have exited earlier: see [`was_killed`].
    pub fn kill(&mut self) -> io::Result<Option<ExitStatus>> {
        let Some(mut child) = self.child.take() else { return Ok(None) };
        child.kill()?;
        child.wait().map(Some)
    }

    /// Sends a signal; returns the process id.
    pub fn signal(&self, signal: Signal) -> io::Result<u32> {
        let id = self.id().ok_or(io::ErrorKind::NotFound)?;
        send_signal(id, signal).map(|()| id)
    }

    /// The exit status, if the process has exited by itself.
    pub fn exited(&mut self) -> io::Result<Option<ExitStatus>> {
        self.child.as_mut().map_or(Ok(None), |child| child.try_wait())
    }

    /// The process id, from [`Daemon::start`] until [`Daemon::kill`].
    pub fn id(&self) -> Option<u32> {
        self.child.as_deref().map(Child::id)
    }

    /// The output of all runs.
    pub fn output(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// The last lines of the output.
    pub fn tail(&self) -> String {
        let text = self.output();
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }
}

/// Sends a signal to the process `id`.
pub fn send_signal(id: u32, signal: Signal) -> io::Result<()> {
    let pid = i32::try_from(id).ok().and_then(Pid::from_raw);
    Ok(kill_process(pid.ok_or(io::ErrorKind::NotFound)?, signal)?)
}

/// Whether a process died of SIGKILL.
pub fn was_killed(status: ExitStatus) -> bool {
    status.signal() == Some(Signal::KILL.as_raw())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kill_is_told_apart_from_an_earlier_exit() {
        let mut daemon = Daemon::new("sleep".into(), vec!["600".into()], "/dev/null".into());
        assert_eq!(daemon.start().unwrap(), daemon.signal(Signal::STOP).unwrap());
        assert!(daemon.kill().unwrap().is_some_and(was_killed));
        assert_eq!(daemon.kill().unwrap(), None);

        daemon.command_line[1] = "0".into();
        daemon.start().unwrap();
        daemon.child.as_mut().unwrap().wait().unwrap();
        assert!(daemon.exited().unwrap().is_some());
        assert_eq!(daemon.kill().unwrap().map(was_killed), Some(false));
    }
}
