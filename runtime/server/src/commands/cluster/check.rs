//! `polyraft cluster check`: a verdict for scripts that stop, wipe or upgrade one node after the other.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tokio::time::{sleep, timeout};

use crate::access_token::AccessToken;
use crate::admin_client::{self, AdminError};
use crate::commands::client::admin_args::{
    ANSWER_MAX, NoCredentials, TOKEN_ARGUMENT, admin_address, duration, print, sentences,
};
use crate::commands::client::wait::{POLL_INTERVAL, end_progress, progress};
use crate::commands::error::CommandError;

#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    /// The ids of the nodes that are to be stopped or wiped; `self` is the node that is asked.
    #[arg(long, value_name = "NODES", num_args = 1.., value_delimiter = ',', value_parser = node)]
    without: Vec<String>,
    /// It is safe only if every group would go on without any one zone.
    #[arg(long, conflicts_with = "without")]
    zones: bool,
    /// Ask again until it is safe, for at most 10 minutes or the given time. The node may still be starting.
    #[arg(long, visible_alias = "timeout", value_name = "DURATION", num_args = 0..=1,
          default_missing_value = "10m", value_parser = duration)]
    wait: Option<Duration>,
    /// The admin address of any node, or its URL.
    #[arg(long, value_name = "HOST:PORT", env = "POLYRAFT_ADMIN", hide_env_values = true, default_value = "127.0.0.1:2381", value_parser = NoCredentials(admin_address))]
    admin: String,
    /// The file with a token of the read role, if the node requires one.
    #[arg(long, value_name = "FILE", env = "POLYRAFT_ADMIN_TOKEN_FILE", hide_env_values = true)]
    token_file: Option<PathBuf>,
}

fn node(text: &str) -> Result<String, &'static str> {
    match text.parse::<u64>() {
        Ok(id) if id > 0 => Ok(id.to_string()),
        _ if text == "self" => Ok(text.to_owned()),
        _ => Err("is a node's id, or self"),
    }
}

pub(super) async fn run(args: CheckArgs) -> Result<(), CommandError> {
    let CheckArgs { without, zones, wait, admin, token_file } = args;
    let token = token_file.map(|file| AccessToken::from_file(TOKEN_ARGUMENT, &file)).transpose()?;
    let path = match without.is_empty() {
        true if zones => "/cluster/check?zones".to_owned(),
        true => "/cluster/check".to_owned(),
        false => format!("/cluster/check?without={}", without.join(",")),
    };
    let ask = async || admin_client::get_within(&admin, &path, token.as_ref(), ANSWER_MAX).await;
    let verdict = match wait.filter(|wait| !wait.is_zero()) {
        None => ask().await,
        Some(wait) => {
            let mut last = AdminError::TimedOut { address: admin.clone() };
            let verdict = timeout(wait, insist(ask, &mut last)).await;
            verdict.unwrap_or(Err(last))
        }
    };
    end_progress();
    print(&sentences(&admin, &verdict?, "safe: ")?)
}

/// Asks until the answer is final. Keeps the `last` one that was not.
async fn insist(
    ask: impl AsyncFn() -> Result<Vec<u8>, AdminError>,
    last: &mut AdminError,
) -> Result<Vec<u8>, AdminError> {
    let mut told = String::new();
    loop {
        match ask().await {
            Err(error) if may_pass(&error) => *last = error,
            verdict => return verdict,
        }
        let why = last.reason().map_or_else(|| last.to_string(), str::to_owned);
        let now = why.lines().take(2).map(str::trim).collect::<Vec<_>>().join(": ");
        if now != told {
            progress(&now);
            told = now;
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn may_pass(error: &AdminError) -> bool {
    error.is_passing()
        || matches!(error, AdminError::Unreachable { .. } | AdminError::TimedOut { .. })
}
