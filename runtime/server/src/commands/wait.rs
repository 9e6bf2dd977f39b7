//! How a command waits for a change that the cluster carries out by itself.
//!
//! ```text
//! GET /cluster ─goal→ Done | Failed | Working | Blocked ─pause→ again, until the timeout
//! ```
//!
//! Promise: every wait ends, and says what it last waited for. Only a view that a quorum confirms ends it with success.
//! Not here: when each change is done ([`super::goals`]).

use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use tokio::time::Instant;

use super::CommandError;
use super::admin_args::duration;
use super::change_args::{ChangeArgs, tell};
use super::change_error::ChangeError;
use crate::admin_client::AdminError;
use crate::cluster_view::ClusterView;

/// Between two looks how far a change is.
pub(super) const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// Longest wait without `--timeout`.
const WAIT_MAX: Duration = Duration::from_secs(3_600);
/// The same while one thing blocks the change: time for an election, or for a node to restart.
const BLOCKED_MAX: Duration = Duration::from_secs(20);

/// How far a change is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Progress {
    /// It is carried out. The text, if any, is printed.
    Done(String),
    /// The cluster works on it.
    Working(String),
    /// It stands still, most often until a node is back.
    Blocked(String),
    /// It will not be carried out.
    Failed(String),
}

/// How long to wait.
#[derive(Debug, Args)]
pub(super) struct WaitArgs {
    /// Fail if the change is not done by then; the cluster goes on with it. Default: 1h, or 20s if it stands still.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    timeout: Option<Duration>,
}

impl WaitArgs {
    /// Waits until `goal` is reached, and says meanwhile what is left. Interrupting it changes nothing.
    pub(super) async fn until(
        &self,
        change: &ChangeArgs,
        goal: impl Fn(&ClusterView) -> Progress,
    ) -> Result<(), CommandError> {
        let look = async || match change.view().await {
            Ok(view) => Ok(goal(&view)),
            Err(CommandError::Admin(error))
                if error.is_passing() || matches!(error, AdminError::TimedOut { .. }) =>
            {
                Ok(Progress::Blocked(error.reason().map_or_else(|| error.to_string(), Into::into)))
            }
            Err(error) => Err(error),
        };
        let outcome = self.follow(look).await;
        end_progress();
        super::admin_args::print(&outcome?)
    }

    async fn follow(
        &self,
        look: impl AsyncFn() -> Result<Progress, CommandError>,
    ) -> Result<String, CommandError> {
        let began = Instant::now();
        let (mut last, mut changed) = (None, began);
        loop {
            let now = look().await?;
            let (waits_for, is_blocked) = match now.clone() {
                Progress::Done(text) => return Ok(text),
                Progress::Failed(why) => return Err(ChangeError::Failed { why }.into()),
                Progress::Working(text) => (text, false),
                Progress::Blocked(text) => (text, true),
            };
            if last.as_ref() != Some(&now) {
                progress(&waits_for);
                (last, changed) = (Some(now), Instant::now());
            }
            let waited = began.elapsed();
            let is_stuck = self.timeout.is_none() && is_blocked && changed.elapsed() >= BLOCKED_MAX;
            if is_stuck || waited >= self.timeout.unwrap_or(WAIT_MAX) {
                return Err(ChangeError::TimedOut { waited, waits_for }.into());
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }
}

/// Takes the line away that tells of progress, before anything else is said on the terminal.
pub(super) fn end_progress() {
    if std::io::stderr().is_terminal() {
        progress("");
    }
}

/// On a terminal one line that changes; elsewhere a line each time.
pub(super) fn progress(text: &str) {
    match std::io::stderr().is_terminal() {
        true => tell(&format!("\r\x1b[K{text}")),
        false => tell(&format!("{text}\n")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How a wait ends whose change is at `progress` of the seconds since its start.
    async fn end_of(timeout: Option<u64>, progress: impl Fn(u64) -> Progress) -> String {
        let (wait, began) =
            (WaitArgs { timeout: timeout.map(Duration::from_secs) }, Instant::now());
        let outcome = wait.follow(async || Ok(progress(began.elapsed().as_secs()))).await;
        outcome.unwrap_or_else(|error| error.to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn every_wait_ends_and_names_what_blocks_it() {
        let ended = |seconds: u64, why: &str| {
            format!("not done after {seconds} s, and the cluster goes on with it: {why}")
        };
        let (working, blocked) =
            (|_| Progress::Working("copy".into()), |_| Progress::Blocked("down".into()));
        assert_eq!(end_of(None, working).await, ended(3_600, "copy"));
        assert_eq!(end_of(None, blocked).await, ended(20, "down"));
        assert_eq!(end_of(Some(5), working).await, ended(5, "copy"));
        assert_eq!(end_of(Some(90), blocked).await, ended(90, "down"));
        let blocked_later = |second| if second < 100 { working(0) } else { blocked(0) };
        assert_eq!(end_of(None, blocked_later).await, ended(120, "down"));
        assert_eq!(end_of(None, |_| Progress::Failed("overridden".into())).await, "overridden");
        assert_eq!(end_of(Some(0), |_| Progress::Done("done".into())).await, "done");
    }
}
