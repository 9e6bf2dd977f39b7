//! A command as a workload. Its exit code is the verdict.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Command;

use super::{Target, Workload, WorkloadError};
use crate::nodes::NodeAddresses;

/// Of the command's output, in a verdict.
const TAIL_BYTES: u64 = 1_000;

/// A program that is run without a shell. No process of its group outlives the run.
///
/// | it gets | |
/// |---|---|
/// | `CHAOS_CLIENTS`, `CHAOS_ADMINS` | each node's `server.client_listen` and `server.admin_listen`, with commas between them |
/// | `CHAOS_SEED` | the run's seed |
/// | the end of its standard input | when the faults are over; it then checks the service, and exits |
///
/// Exit code 0 is `ok`. 2, 126, 127 and a signal mean that it could not judge. Any other code means that a promise was broken.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct CommandWorkload {
    program: OsString,
    arguments: Vec<OsString>,
    log: Option<PathBuf>,
}

impl CommandWorkload {
    /// Only the end of its output is kept, for a verdict other than `ok`.
    pub fn new(
        program: impl Into<OsString>,
        arguments: impl IntoIterator<Item = OsString>,
    ) -> Self {
        Self { program: program.into(), arguments: arguments.into_iter().collect(), log: None }
    }

    /// Keeps all of its output in this file.
    #[must_use]
    pub fn log(self, path: impl Into<PathBuf>) -> Self {
        Self { log: Some(path.into()), ..self }
    }

    /// Its exit status, and the end of its output.
    async fn finish(&self, target: &Target) -> io::Result<(ExitStatus, String)> {
        let create =
            |path| File::options().create(true).truncate(true).read(true).write(true).open(path);
        let mut log = self.log.as_ref().map_or_else(tempfile::tempfile, create)?;
        let listed = |address: fn(&NodeAddresses) -> SocketAddr| {
            Vec::from_iter(target.nodes.iter().map(|node| address(node).to_string())).join(",")
        };
        let mut child = Command::new(&self.program)
            .args(&self.arguments)
            .env("CHAOS_CLIENTS", listed(|node| node.client))
            .env("CHAOS_ADMINS", listed(|node| node.admin))
            .env("CHAOS_SEED", target.seed.to_string())
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log.try_clone()?)
            .process_group(0)
            .spawn()?;
        let _group = ProcessGroup(child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)));
        // `wait` would close it.
        let input = child.stdin.take();
        tokio::select! {
            _ = child.wait() => {}
            () = target.faults_over() => {}
        }
        drop(input);
        let (status, mut tail) = (child.wait().await?, Vec::new());
        log.seek(SeekFrom::Start(log.metadata()?.len().saturating_sub(TAIL_BYTES)))?;
        log.take(TAIL_BYTES).read_to_end(&mut tail)?;
        Ok((status, String::from_utf8_lossy(&tail).trim().to_owned()))
    }
}

/// The command and all that it has started. They are killed when this is dropped.
struct ProcessGroup(Option<Pid>);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // It fails if all have ended.
        let _ = self.0.map(|group| kill_process_group(group, Signal::KILL));
    }
}

impl Workload for CommandWorkload {
    async fn run(self, target: Target) -> Result<(), WorkloadError> {
        let name = self.program.display();
        let ended = self.finish(&target).await;
        let (status, tail) =
            ended.map_err(|error| WorkloadError::Invalid(format!("cannot run {name}: {error}")))?;
        let told = format!("{name} has ended with {status}: {tail}");
        match status.code() {
            Some(0) => Ok(()),
            None | Some(2 | 126 | 127) => Err(WorkloadError::Invalid(told)),
            Some(_) => Err(WorkloadError::Violated(told)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn verdict_of(program: &str, script: &str) -> String {
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let node = |node: u16| NodeAddresses {
            node: node.into(),
            client: address(node),
            admin: address(node + 10),
        };
        let (_over, is_over) = tokio::sync::watch::channel(true);
        let target = Target { nodes: vec![node(1), node(2)], seed: 7, is_over };
        format!(
            "{:?}",
            CommandWorkload::new(program, ["-c".into(), script.into()]).run(target).await
        )
    }

    #[tokio::test]
    async fn the_exit_code_is_the_verdict_and_the_output_its_reason() {
        assert_eq!(verdict_of("sh", "cat").await, "Ok(())");
        let told = verdict_of("sh", "cat; echo $CHAOS_CLIENTS $CHAOS_SEED >&2; exit 1").await;
        assert!(
            told.starts_with("Err(Violated") && told.contains("127.0.0.1:1,127.0.0.1:2 7"),
            "{told}"
        );
        for (program, script) in [("sh", "exit 2"), ("sh", "kill -9 $$"), ("/no/such/program", "")]
        {
            assert!(
                verdict_of(program, script).await.starts_with("Err(Invalid"),
                "{program} {script}"
            );
        }
    }
}
