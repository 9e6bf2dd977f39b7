//! The arguments of commands that change a running cluster, and how they ask for the change.

use std::io::IsTerminal;
use std::path::PathBuf;

use clap::Args;
use polyraft_service::cluster::change_request::{ChangeOptions, ChangeRequest};
use polyraft_service::cluster::cluster_view::ClusterView;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::admin_args::{
    NoCredentials, TOKEN_ARGUMENT, VIEW_PATH, admin_address, fetch, print, sentences, tell,
};
use super::wait::{Progress, WaitArgs, end_progress};
use crate::access_token::AccessToken;
use crate::admin_client::{self, AdminError, Authorized};
use crate::commands::error::CommandError;
use crate::commands::error::change::ChangeError;

/// Whom to tell, what allows it, and how long it may take.
#[derive(Debug, Args)]
pub(crate) struct ChangeArgs {
    /// The admin address of any node, or its URL.
    #[arg(long, value_name = "HOST:PORT", env = "POLYRAFT_ADMIN", hide_env_values = true, default_value = "127.0.0.1:2381", value_parser = NoCredentials(admin_address))]
    admin: String,
    /// The file with a token: of the role operate, or destroy for what cannot be taken back.
    #[arg(long, value_name = "FILE", env = "POLYRAFT_ADMIN_TOKEN_FILE", hide_env_values = true)]
    token_file: PathBuf,
    #[command(flatten)]
    wait: WaitArgs,
}

/// How a change is confirmed that can cost data.
#[derive(Debug, Args)]
pub(crate) struct ConfirmArgs {
    /// Say what would happen and change nothing. Fails if the change would be refused.
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation, which is asked for only on a terminal.
    #[arg(long, short)]
    yes: bool,
}

impl ConfirmArgs {
    /// Whether this is a dry run, or the operator will be asked.
    pub(crate) fn shows_effect(&self) -> bool {
        self.dry_run || is_terminal() && !self.yes
    }
}

/// What a change may cost, and its way back.
#[derive(Debug, Args)]
pub(crate) struct RiskArgs {
    /// Go on whatever is at risk: KEYSPACES MAY LOSE ACKNOWLEDGED WRITES OR THEIR QUORUM.
    #[arg(long)]
    accept_data_loss: bool,
    /// Go on though keyspaces are left with fewer live replicas, if each keeps its data and a quorum.
    #[arg(long)]
    accept_fewer_replicas: bool,
    /// Cancel the change in progress.
    #[arg(long, conflicts_with_all = ["accept_data_loss", "accept_fewer_replicas", "dry_run"])]
    cancel: bool,
}

impl RiskArgs {
    pub(crate) fn options(&self) -> ChangeOptions {
        let mut options = ChangeOptions::default();
        options.accept_data_loss = self.accept_data_loss;
        options.accept_fewer_replicas = self.accept_fewer_replicas;
        options.cancel = self.cancel;
        options
    }
}

impl ChangeArgs {
    pub(crate) fn new(admin: String, token_file: PathBuf, wait: WaitArgs) -> Self {
        Self { admin, token_file, wait }
    }

    /// Sends a change, and prints what the node answers.
    pub(crate) async fn send(
        &self,
        path: &str,
        change: &impl Serialize,
    ) -> Result<(), CommandError> {
        print(&self.ask(path, change).await?)
    }

    /// Sends a change, and returns what the node answers.
    pub(crate) async fn ask(
        &self,
        path: &str,
        change: &impl Serialize,
    ) -> Result<String, CommandError> {
        let answer = self.wait.within(self.post(path, change)).await;
        answer.map_err(|timeout| ChangeError::Unanswered { timeout })?
    }

    /// The outcome of a request that changes nothing.
    pub(crate) async fn query<T>(
        &self,
        request: impl Future<Output = Result<T, CommandError>>,
    ) -> Result<T, CommandError> {
        self.wait.within(request).await.map_err(|timeout| ChangeError::NotAsked { timeout })?
    }

    async fn post(&self, path: &str, change: &impl Serialize) -> Result<String, CommandError> {
        let token = AccessToken::from_file(TOKEN_ARGUMENT, &self.token_file)?;
        let body = serde_json::to_string(change).expect("it is plain data");
        let request = Authorized { method: "POST", path, token: token.as_str(), body: &body };
        let answer = admin_client::send(&self.admin, request).await?;
        Ok(sentences(&self.admin, &answer, "")?)
    }

    /// Sends a change that can cost data, once an operator at a terminal has confirmed it. Returns the cluster as it was
    /// before, if there is now something to wait for.
    pub(crate) async fn send_confirmed(
        &mut self,
        path: &str,
        change: &impl Serialize,
        mut options: ChangeOptions,
        confirm: &ConfirmArgs,
    ) -> Result<Option<ClusterView>, CommandError> {
        options.dry_run = confirm.dry_run;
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
        let request = ChangeRequest::new(change, options);
        if options.dry_run {
            return print(&self.query(self.post(path, &request)).await?).map(|()| None);
        }
        if !options.cancel && is_terminal() && !confirm.yes {
            let mut tried = ChangeRequest::new(change, options);
            tried.options.dry_run = true;
            let effect = match can_check {
                true => self.query(self.post(path, &tried)).await?,
                false => String::new(),
            };
            self.confirm(&effect).await?;
        }
        self.send(path, &request).await?;
        Ok((!options.cancel).then_some(before))
    }

    /// Whether to make a change with this effect. A dry run only prints that, and an operator at a terminal is asked.
    pub(crate) async fn goes_on(
        &mut self,
        confirm: &ConfirmArgs,
        effect: &str,
    ) -> Result<bool, CommandError> {
        if confirm.dry_run {
            print(effect)?;
        } else if confirm.shows_effect() {
            self.confirm(effect).await?;
        }
        Ok(!confirm.dry_run)
    }

    /// Tells the person at the terminal what would happen, and fails unless the answer is yes.
    pub(crate) async fn confirm(&mut self, effect: &str) -> Result<(), ChangeError> {
        tell(effect);
        self.wait.apart(agree()).await
    }

    /// The cluster as the node sees it before the change.
    pub(crate) async fn view(&self) -> Result<ClusterView, CommandError> {
        self.query(self.get(VIEW_PATH)).await
    }

    /// The JSON at `path`.
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, CommandError> {
        let token = AccessToken::from_file(TOKEN_ARGUMENT, &self.token_file)?;
        Ok(fetch(&self.admin, path, Some(&token)).await?.0)
    }

    /// Waits until `goal` is reached, and says meanwhile what is left. Interrupting it changes nothing.
    pub(crate) async fn until(
        &self,
        goal: impl Fn(&ClusterView) -> Progress,
    ) -> Result<(), CommandError> {
        self.follow(|| async { self.get(VIEW_PATH).await.map(|view| goal(&view)) }).await
    }

    /// As [`Self::until`], for a goal that makes its own requests.
    pub(crate) async fn follow<F: Future<Output = Result<Progress, CommandError>>>(
        &self,
        goal: impl Fn() -> F,
    ) -> Result<(), CommandError> {
        let poll = async || match goal().await {
            Err(CommandError::Admin(error))
                if error.is_passing() || matches!(error, AdminError::TimedOut { .. }) =>
            {
                Ok(Progress::Blocked(error.reason().map_or_else(|| error.to_string(), Into::into)))
            }
            outcome => outcome,
        };
        let outcome = self.wait.follow(poll).await;
        end_progress();
        print(&outcome?)
    }
}

/// Whether an operator can be asked.
pub(crate) fn is_terminal() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Asks the person at the terminal. Anything but a yes is a no.
pub(crate) async fn agree() -> Result<(), ChangeError> {
    tell("Go on? [y/N] ");
    let line = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()?.ok()).await;
    match line.ok().flatten().unwrap_or_default().trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(ChangeError::Declined),
    }
}
