//! The arguments that let faults be injected, alike for every command that runs nodes.

use std::path::PathBuf;

use clap::Args;
use polyraft_api::access_token::{AccessToken, TokenError};

/// The name by which log filters know this module.
const LOG_TARGET: &str = "polyraft_server::commands::chaos_args";

/// What names the token's file.
const TOKEN_ARGUMENT: &str = "--chaos-token-file";

/// Arguments of fault injection; off by default.
#[derive(Debug, Default, Args)]
pub struct ChaosArgs {
    /// Let anyone with the token inject faults, over the admin interface.
    #[arg(long, requires = "chaos_token_file")]
    chaos: bool,
    /// The file with the token: at least 32 characters, and not accessible to other users.
    #[arg(long, value_name = "FILE", requires = "chaos")]
    chaos_token_file: Option<PathBuf>,
}

impl ChaosArgs {
    /// The token, if faults may be injected; says so loudly.
    ///
    /// # Errors
    /// Its file cannot be used.
    pub fn token(&self) -> Result<Option<AccessToken>, TokenError> {
        let Some(path) = self.chaos_token_file.as_deref().filter(|_| self.chaos) else {
            return Ok(None);
        };
        let token = AccessToken::from_file(TOKEN_ARGUMENT, path)?;
        tracing::warn!(target: LOG_TARGET, "chaos is enabled: anyone with the token can break this node on purpose");
        Ok(Some(token))
    }
}
