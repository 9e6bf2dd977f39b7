//! How a command waits for a change that the cluster carries out by itself.
//!
//! ```text
//! GET /cluster ─goal→ Done | Failed | Working | Blocked ─pause→ again, until the timeout
//! ```
//!
//! Promise: `--timeout` bounds the whole command, but for the time that an operator takes to confirm it. Every wait ends,
//! and says what it last waited for. Only a view that a quorum confirms ends it with success.
//! Not here: when each change is done ([`crate::commands::goals`]).

use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, timeout};

use super::admin_args::{interval, tell};
use crate::commands::error::CommandError;
use crate::commands::error::change::ChangeError;

/// Between two checks of how far a change is.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Longest wait without `--timeout`.
const WAIT_MAX: Duration = Duration::from_secs(3_600);
/// The same while one thing blocks the change: time for an election, or for a node to restart.
const BLOCKED_MAX: Duration = Duration::from_secs(20);

/// How far a change is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Progress {
    /// It is carried out. The text, if any, is printed.
    Done(String),
    /// The cluster works on it.
    Working(String),
    /// It is blocked, most often until a node is back.
    Blocked(String),
    /// It will not be carried out.
    Failed(String),
}

/// How long a command may take.
#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    /// Fail if the command is not done by then; the cluster goes on with a change that it has accepted. Default: 1h, or
    /// 20s if the change is blocked.
    #[arg(long, value_name = "DURATION", value_parser = interval)]
    timeout: Option<Duration>,
    /// What the timeout counts from.
    #[arg(skip = Instant::now())]
    began: Instant,
}

impl WaitArgs {
    /// The outcome of `step`, or the timeout if that is over first.
    pub(crate) async fn within<T>(&self, step: impl Future<Output = T>) -> Result<T, Duration> {
        let limit = self.timeout.unwrap_or(WAIT_MAX);
        timeout(limit.saturating_sub(self.began.elapsed()), step).await.map_err(|_| limit)
    }

    /// The outcome of `step`, whose time does not count.
    pub(crate) async fn apart<T>(&mut self, step: impl Future<Output = T>) -> T {
        let paused = Instant::now();
        let outcome = step.await;
        self.began += paused.elapsed();
        outcome
    }

    /// Polls until the change is done, and says meanwhile what is left. Returns what is to be printed.
    pub(crate) async fn follow(
        &self,
        poll: impl AsyncFn() -> Result<Progress, CommandError>,
    ) -> Result<String, CommandError> {
        let mut waits_for = "the node has not reported its progress".to_owned();
        let (mut last, mut changed) = (None, Instant::now());
        while let Ok(now) = self.within(poll()).await {
            let now = now?;
            waits_for = match now.clone() {
                Progress::Done(text) => return Ok(text),
                Progress::Failed(why) => return Err(ChangeError::Failed { why }.into()),
                Progress::Working(text) | Progress::Blocked(text) => text,
            };
            let is_blocked = matches!(now, Progress::Blocked(_));
            if last.as_ref() != Some(&now) {
                progress(&waits_for);
                (last, changed) = (Some(now), Instant::now());
            }
            let is_stuck = self.timeout.is_none() && is_blocked && changed.elapsed() >= BLOCKED_MAX;
            if is_stuck || self.within(tokio::time::sleep(POLL_INTERVAL)).await.is_err() {
                break;
            }
        }
        Err(ChangeError::TimedOut { waited: self.began.elapsed(), waits_for }.into())
    }
}

/// Takes the line away that tells of progress, before anything else is said on the terminal.
pub(crate) fn end_progress() {
    if std::io::stderr().is_terminal() {
        progress("");
    }
}

/// On a terminal one line that changes; elsewhere a line each time.
pub(crate) fn progress(text: &str) {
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
        let began = Instant::now();
        let wait = WaitArgs { timeout: timeout.map(Duration::from_secs), began };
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
        assert_eq!(end_of(Some(1), |_| Progress::Done("done".into())).await, "done");
    }

    #[tokio::test(start_paused = true)]
    async fn all_steps_share_the_timeout_but_for_a_question() {
        let (seconds, began) = (Duration::from_secs, Instant::now());
        let mut wait = WaitArgs { timeout: Some(seconds(5)), began };
        assert_eq!(wait.within(tokio::time::sleep(seconds(3))).await, Ok(()));
        wait.apart(tokio::time::sleep(seconds(100))).await;
        let error = wait.follow(async || std::future::pending().await).await.unwrap_err();
        assert!(error.to_string().starts_with("not done after 5 s"), "{error}");
        assert_eq!(began.elapsed(), seconds(105));
    }
}
