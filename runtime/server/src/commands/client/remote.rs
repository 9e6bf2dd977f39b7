//! A node's admin interface, for commands whose steps may take long: backups, restores, recoveries and comparisons.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use indicatif::HumanBytes;
use polyraft::MaintenanceError;
use polyraft::backup::transfer::{Cluster, Request};
use polyraft::backup::{Progress, ProgressHook};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::admin_args::{NoCredentials, TOKEN_ARGUMENT, admin_address};
use super::wait;
use crate::access_token::AccessToken;
use crate::admin_client::{self, AdminError};
use crate::commands::error::CommandError;

/// Longest wait for one step of a backup or a restore. A node may try seven replicas in turn.
const STEP_MAX: Duration = Duration::from_secs(180);
/// The same for a recovery, or the comparison of one group.
const WHOLE_MAX: Duration = Duration::from_secs(6 * 3_600);
/// While a request waits, its node is probed this often. It has hung once it has left so many probes unanswered.
const PROBED_EVERY: Duration = Duration::from_secs(5);
const UNANSWERED_MAX: u32 = 3;
/// Between two lines of progress on a terminal, and elsewhere.
const SHOWN_EVERY: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(10)];

/// Whom to ask.
#[derive(Debug, Args)]
pub(crate) struct RemoteArgs {
    /// The admin address of any node, or its URL.
    #[arg(long, value_name = "HOST:PORT", env = "POLYRAFT_ADMIN", hide_env_values = true, default_value = "127.0.0.1:2381", value_parser = NoCredentials(admin_address))]
    admin: String,
    /// The file with a token: of the role operate, or destroy for what can overwrite or lose data.
    #[arg(long, value_name = "FILE", env = "POLYRAFT_ADMIN_TOKEN_FILE", hide_env_values = true)]
    token_file: PathBuf,
}

/// A node, and what it asks for.
#[derive(Clone)]
pub(crate) struct Remote {
    pub admin: Arc<str>,
    pub token: Arc<AccessToken>,
    /// Set once the node has hung: no later request waits for it again.
    has_hung: Arc<AtomicBool>,
}

impl RemoteArgs {
    pub(crate) fn open(&self) -> Result<Remote, CommandError> {
        let token = AccessToken::from_file(TOKEN_ARGUMENT, &self.token_file)?.into();
        Ok(Remote { admin: self.admin.as_str().into(), token, has_hung: Arc::default() })
    }
}

impl Remote {
    /// Ends if the node hangs. Until then it says that it waits.
    async fn hung(&self) -> String {
        let (began, mut unanswered) = (Instant::now(), 0);
        while !self.has_hung.load(Relaxed) {
            tokio::time::sleep(PROBED_EVERY).await;
            wait::progress(&format!("waiting for {}: {} s", self.admin, began.elapsed().as_secs()));
            let probed = admin_client::get(&self.admin, "/livez").await;
            let is_silent = matches!(probed, Err(AdminError::TimedOut { .. }));
            unanswered = if is_silent { unanswered + 1 } else { 0 };
            self.has_hung.fetch_or(unanswered >= UNANSWERED_MAX, Relaxed);
        }
        format!("{} has stopped answering: repeat the command with another node", self.admin)
    }

    /// Sends JSON, and reads the JSON that comes back.
    pub(crate) async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, CommandError> {
        let body = serde_json::to_vec(body).expect("it is plain data").into();
        let sent =
            admin_client::send_bytes(&self.admin, ("POST", path), &self.token, body, WHOLE_MAX);
        let answer = tokio::select! {
            answer = sent => answer?,
            why = self.hung() => return Err(CommandError::failed(why)),
        };
        serde_json::from_slice(&answer)
            .map_err(|source| CommandError::Answer { address: self.admin.to_string(), source })
    }
}

impl Cluster for Remote {
    async fn ask(&self, request: Request, body: Bytes) -> Result<Bytes, MaintenanceError> {
        let (method, path) = request.route();
        let sent =
            admin_client::send_bytes(&self.admin, (method, &path), &self.token, body, STEP_MAX);
        let answer = tokio::select! {
            answer = sent => answer,
            why = self.hung() => return Err(MaintenanceError::Refused(why)),
        };
        answer.map(Bytes::from).map_err(|error| {
            let is_away =
                matches!(error, AdminError::Unreachable { .. } | AdminError::TimedOut { .. });
            let passes = is_away || error.is_passing();
            let why = CommandError::Admin(error).told().trim_start_matches("polyraft: ").to_owned();
            if passes { MaintenanceError::Unavailable(why) } else { MaintenanceError::Refused(why) }
        })
    }
}

/// Shows progress on the standard error stream. Call [`wait::end_progress`] afterwards.
pub(crate) fn shown_progress() -> ProgressHook {
    let (shown, every) =
        (Mutex::new(Instant::now()), SHOWN_EVERY[usize::from(!std::io::stderr().is_terminal())]);
    ProgressHook::from(move |Progress { stage, done, groups, bytes, .. }: Progress| {
        let mut shown = shown.lock().unwrap_or_else(PoisonError::into_inner);
        if shown.elapsed() >= every {
            *shown = Instant::now();
            let bytes = if bytes > 0 { format!(", {}", HumanBytes(bytes)) } else { String::new() };
            wait::progress(&format!("{stage}: {done} of {groups} groups{bytes}"));
        }
    })
}
