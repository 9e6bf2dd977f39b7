//! The arguments of commands that change a running cluster, and how they ask for the change.

use std::io::{IsTerminal, Write};
use std::path::PathBuf;

use clap::Args;
use serde::Serialize;

use super::CommandError;
use super::admin_args::{TOKEN_ARGUMENT, VIEW_PATH, fetch, host_port, print};
use super::change_error::ChangeError;
use crate::access_token::AccessToken;
use crate::admin_client::{self, Authorized};
use crate::change_request::{ChangeOptions, ChangeRequest};
use crate::cluster_view::ClusterView;

/// Whom to tell, and what allows it.
#[derive(Debug, Args)]
pub(super) struct ChangeArgs {
    /// The admin address of any node, or its URL.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:2381", value_parser = host_port)]
    admin: String,
    /// The file with a token: of the role operate, or destroy for what cannot be taken back.
    #[arg(long, value_name = "FILE")]
    token_file: PathBuf,
}

/// How a change is confirmed that can cost data.
#[derive(Debug, Args)]
pub(super) struct ConfirmArgs {
    /// Say what would happen and change nothing. Fails if the change would be refused.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask. Only a terminal is asked.
    #[arg(long, short)]
    yes: bool,
}

/// What a change may cost, and its way back.
#[derive(Debug, Args)]
pub(super) struct RiskArgs {
    /// Go on whatever is at risk: KEYSPACES MAY LOSE ACKNOWLEDGED WRITES OR THEIR QUORUM.
    #[arg(long)]
    accept_data_loss: bool,
    /// Go on though keyspaces are left with fewer live replicas, if each keeps its data and a quorum.
    #[arg(long)]
    accept_fewer_replicas: bool,
    /// Take back the change that is under way.
    #[arg(long, conflicts_with_all = ["accept_data_loss", "accept_fewer_replicas", "dry_run"])]
    cancel: bool,
}

impl RiskArgs {
    pub(super) fn options(&self) -> ChangeOptions {
        let Self { accept_data_loss, accept_fewer_replicas, cancel } = *self;
        ChangeOptions { accept_data_loss, accept_fewer_replicas, cancel, dry_run: false }
    }
}

impl ChangeArgs {
    /// Sends a change, and prints what the node answers.
    pub(super) async fn send(
        &self,
        path: &str,
        change: &impl Serialize,
    ) -> Result<(), CommandError> {
        print(&self.ask(path, change).await?)
    }

    /// Sends a change, and returns what the node answers.
    pub(super) async fn ask(
        &self,
        path: &str,
        change: &impl Serialize,
    ) -> Result<String, CommandError> {
        let token = AccessToken::from_file(TOKEN_ARGUMENT, &self.token_file)?;
        let body = serde_json::to_string(change).expect("it is plain data");
        let request = Authorized { method: "POST", path, token: token.as_str(), body: &body };
        let answer = admin_client::send(&self.admin, request).await?;
        Ok(String::from_utf8_lossy(&answer).into_owned())
    }

    /// Sends a change that can cost data, once a person at a terminal has confirmed it. Returns the cluster as it was
    /// before, if there is now something to wait for.
    pub(super) async fn send_confirmed(
        &self,
        path: &str,
        change: &impl Serialize,
        options: ChangeOptions,
        confirm: &ConfirmArgs,
    ) -> Result<Option<ClusterView>, CommandError> {
        let options = ChangeOptions { dry_run: confirm.dry_run, ..options };
        let before = self.view().await?;
        let can_check = before.health.is_some();
        if !can_check && !options.is_plain() {
            return Err(ChangeError::OlderNode { address: self.admin.clone() }.into());
        }
        if !can_check {
            tell(&format!(
                "warning: {} runs an older version, which checks no risks\n",
                self.admin
            ));
        }
        let is_real = !options.dry_run && !options.cancel;
        let is_terminal = std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
        if is_real && is_terminal && !confirm.yes {
            if can_check {
                let tried = ChangeRequest::new(change, ChangeOptions { dry_run: true, ..options });
                tell(&self.ask(path, &tried).await?);
            }
            agree().await?;
        }
        self.send(path, &ChangeRequest::new(change, options)).await?;
        Ok(is_real.then_some(before))
    }

    /// The cluster as the node sees it.
    pub(super) async fn view(&self) -> Result<ClusterView, CommandError> {
        let token = AccessToken::from_file(TOKEN_ARGUMENT, &self.token_file)?;
        Ok(fetch(&self.admin, VIEW_PATH, Some(&token)).await?.0)
    }
}

/// Asks the person at the terminal. Anything but a yes is a no.
async fn agree() -> Result<(), ChangeError> {
    tell("Go on? [y/N] ");
    let line = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()?.ok()).await;
    match line.ok().flatten().unwrap_or_default().trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(ChangeError::Declined),
    }
}

/// Writes to the standard error stream at once.
pub(super) fn tell(text: &str) {
    // An Err means that the terminal has gone.
    let _ = std::io::stderr().lock().write_all(text.as_bytes());
}
