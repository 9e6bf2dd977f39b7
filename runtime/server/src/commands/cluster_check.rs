//! `polyraft cluster check`: a verdict for scripts that stop, wipe or upgrade one node after the other.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tokio::time::Instant;

use super::CommandError;
use super::admin_args::{ANSWER_MAX, TOKEN_ARGUMENT, duration, host_port, print};
use super::wait::{LOOK_INTERVAL, end_progress, progress};
use crate::access_token::AccessToken;
use crate::admin_client::{self, AdminError};

#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    /// The ids of the nodes that are to be stopped or wiped; `self` is the node that is asked.
    #[arg(long, value_name = "NODES", num_args = 1.., value_delimiter = ',', value_parser = node)]
    without: Vec<String>,
    /// Ask again until it is safe, for 10 minutes or as long as told. The node may still be starting.
    #[arg(long, visible_alias = "timeout", value_name = "DURATION", num_args = 0..=1,
          default_missing_value = "10m", value_parser = duration)]
    wait: Option<Duration>,
    /// The admin address of any node, or its URL.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:2381", value_parser = host_port)]
    admin: String,
    /// The file with a token of the read role, if the node wants to see one.
    #[arg(long, value_name = "FILE")]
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
    let CheckArgs { without, wait, admin, token_file } = args;
    let token = token_file.map(|file| AccessToken::from_file(TOKEN_ARGUMENT, &file)).transpose()?;
    let path = match without.is_empty() {
        true => "/cluster/check".to_owned(),
        false => format!("/cluster/check?without={}", without.join(",")),
    };
    let (began, mut told) = (Instant::now(), String::new());
    let verdict = loop {
        match admin_client::get_within(&admin, &path, token.as_ref(), ANSWER_MAX).await {
            Err(error) if may_pass(&error) && began.elapsed() < wait.unwrap_or_default() => {
                let why = error.reason().map_or_else(|| error.to_string(), str::to_owned);
                let first: Vec<_> = why.lines().take(2).map(str::trim).collect();
                let now = first.join(": ");
                if now != told {
                    progress(&now);
                    told = now;
                }
            }
            verdict => break verdict,
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    };
    end_progress();
    print(&String::from_utf8_lossy(&verdict?))
}

fn may_pass(error: &AdminError) -> bool {
    error.is_passing()
        || matches!(error, AdminError::Unreachable { .. } | AdminError::TimedOut { .. })
}
