//! The arguments of commands that ask a node and show what it says, once or again and again.
//!
//! ```text
//! AdminArgs ─GET→ answer ─→ JSON as it came, or a table      --watch: the same every so often
//! ```
//!
//! On a terminal each picture replaces the one before; elsewhere they follow each other. While it
//! watches, a node that does not answer is no reason to give up.

use std::ffi::OsStr;
use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::TypedValueParser;
use clap::{Arg, Args, Command};
use serde::de::DeserializeOwned;

use crate::access_token::AccessToken;
use crate::admin_client::{self, AdminError, HTTPS};
use crate::commands::error::CommandError;

/// What names the token's file.
pub(crate) const TOKEN_ARGUMENT: &str = "--token-file";
/// The cluster, whether or not a quorum confirms it. An older node ignores the query.
pub(crate) const VIEW_PATH: &str = "/cluster?stale=true";
/// Longest wait for a node that asks others first. One of an older version waits 10 s for a quorum.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(25);
/// The same for topics, balancing and Kafka's users: a plan waits 30 s for the registry.
const METADATA_ANSWER_MAX: Duration = Duration::from_secs(45);
/// Clears a terminal, and goes to its first line.
const CLEAR: &str = "\x1b[2J\x1b[H";

/// Whom to ask, and how to show the answer.
#[derive(Debug, Args)]
pub(crate) struct AdminArgs {
    /// The node's admin address, or its URL.
    #[arg(long, value_name = "HOST:PORT", env = "POLYRAFT_ADMIN", hide_env_values = true, default_value = "127.0.0.1:2381", value_parser = NoCredentials(admin_address))]
    pub admin: String,
    /// The file with a token of the read role, if the node requires one.
    #[arg(long, value_name = "FILE", env = "POLYRAFT_ADMIN_TOKEN_FILE", hide_env_values = true)]
    pub token_file: Option<PathBuf>,
    /// Print the node's answer as JSON.
    #[arg(long)]
    json: bool,
    /// Ask again, every 2 s or at the given interval, until interrupted.
    #[arg(
        long,
        value_name = "INTERVAL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "2s",
        value_parser = interval
    )]
    watch: Option<Duration>,
}

/// Wraps the parser of an address, and refuses `user:password@`. clap quotes a refused value, so that part is masked.
#[derive(Clone)]
pub(crate) struct NoCredentials<P>(pub P);

impl<P: TypedValueParser> TypedValueParser for NoCredentials<P> {
    type Value = P::Value;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<P::Value, clap::Error> {
        let text = value.to_string_lossy();
        let Some((_, host)) = text.rsplit_once('@') else {
            return self.0.parse_ref(command, arg, value);
        };
        let rule = "an address takes no user or password; pass a token with --token-file FILE";
        let refuse = move |_: &str| Err::<P::Value, _>(rule);
        refuse.parse_ref(command, arg, OsStr::new(&format!("***@{host}")))
    }
}

pub(crate) fn admin_address(text: &str) -> Result<String, String> {
    match text.split_at_checked(HTTPS.len()) {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case(HTTPS) => {
            let address = host_port(rest).map_err(|_| "expected https://HOST:PORT")?;
            Ok(format!("{HTTPS}{address}"))
        }
        _ => host_port(text),
    }
}

/// An address that may be written as the URL of the status page.
pub(crate) fn without_scheme(text: &str) -> &str {
    let address = text.strip_prefix("http://").unwrap_or(text);
    address.strip_suffix('/').unwrap_or(address)
}

pub(crate) fn host_port(text: &str) -> Result<String, String> {
    let address = without_scheme(text);
    match address.rsplit_once(':') {
        Some((host, port))
            if !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok() =>
        {
            Ok(address.to_owned())
        }
        _ => Err("expected HOST:PORT or http://HOST:PORT/".to_owned()),
    }
}

pub(crate) fn percent_encoded(name: &str) -> String {
    let encoded = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._@".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    name.bytes().map(encoded).collect()
}

pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let duration = polyraft::config_text::parse_duration(text);
    duration.ok_or_else(|| "is a duration such as 500ms or 2s".to_owned())
}

pub(crate) fn interval(text: &str) -> Result<Duration, String> {
    let interval = Some(duration(text)?).filter(|interval| !interval.is_zero());
    interval.ok_or_else(|| "must be more than 0".to_owned())
}

/// The JSON at `path` of the node at `admin`: as a `T`, and as it came.
pub(crate) async fn fetch<T: DeserializeOwned>(
    admin: &str,
    path: &str,
    token: Option<&AccessToken>,
) -> Result<(T, Vec<u8>), CommandError> {
    let body = match path {
        VIEW_PATH => admin_client::get_within(admin, path, token, ANSWER_MAX).await?,
        _ if ["/topics", "/balance", "/kafka"].iter().any(|start| path.starts_with(start)) => {
            admin_client::get_within(admin, path, token, METADATA_ANSWER_MAX).await?
        }
        _ => admin_client::get_as(admin, path, token).await?,
    };
    let answer = serde_json::from_slice(&body)
        .map_err(|source| CommandError::Answer { address: admin.to_owned(), source })?;
    Ok((answer, body))
}

/// A node's answer in words. A proxy or another program may also answer with success, but not with lines that
/// begin with `start` and a word, and speak of a node, a keyspace, a group, a topic, the balancer or a Kafka user.
pub(crate) fn sentences(admin: &str, body: &[u8], start: &str) -> Result<String, AdminError> {
    let text = String::from_utf8_lossy(body);
    let is_on_topic = ["node", "keyspace", "group", "topic", "the balancer", "Kafka user"]
        .iter()
        .any(|word| text.contains(word));
    match text.strip_prefix(start).filter(|_| is_on_topic) {
        Some(rest) if rest.starts_with(char::is_alphanumeric) && rest.contains('\n') => {
            Ok(text.into_owned())
        }
        _ => Err(AdminError::Status {
            address: admin.to_owned(),
            status: format!("{text:.60} (this is not the admin interface of a polyraft node)"),
        }),
    }
}

impl AdminArgs {
    /// Asks for `path` and prints the answer, as `table` shows it unless JSON is wanted.
    pub(crate) async fn show<T: DeserializeOwned>(
        &self,
        path: &str,
        table: impl Fn(&T) -> String,
    ) -> Result<(), CommandError> {
        let token = self.token_file.as_deref();
        let token = token.map(|file| AccessToken::from_file(TOKEN_ARGUMENT, file)).transpose()?;
        let picture = async || self.picture(path, token.as_ref(), &table).await;
        let Some(interval) = self.watch else { return print(&picture().await?) };
        let clear = if io::stdout().is_terminal() { CLEAR } else { "" };
        loop {
            let shown = match picture().await {
                Ok(shown) => shown,
                Err(error) => format!("{}\n", error.told()),
            };
            print(&format!("{clear}{shown}"))?;
            tokio::time::sleep(interval).await;
        }
    }

    async fn picture<T: DeserializeOwned>(
        &self,
        path: &str,
        token: Option<&AccessToken>,
        table: impl Fn(&T) -> String,
    ) -> Result<String, CommandError> {
        let (answer, body) = fetch(&self.admin, path, token).await?;
        if self.json {
            return Ok(format!("{}\n", String::from_utf8_lossy(&body)));
        }
        Ok(table(&answer))
    }
}

/// Prints at once, also to a pipe.
pub(crate) fn print(text: &str) -> Result<(), CommandError> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes()).and_then(|()| out.flush()).map_err(CommandError::Output)
}

/// Columns, each as wide as its widest cell; numbers are to the right.
pub(crate) struct Table<const N: usize> {
    rows: Vec<[String; N]>,
    to_the_right: [bool; N],
}

impl<const N: usize> Table<N> {
    /// A table with a heading; a heading that begins with `>` is that of a column of numbers.
    pub(crate) fn new(heading: [&str; N]) -> Self {
        let to_the_right = heading.map(|cell| cell.starts_with('>'));
        let heading = heading.map(|cell| cell.trim_start_matches('>').to_owned());
        Self { rows: vec![heading], to_the_right }
    }

    pub(crate) fn push(&mut self, row: [String; N]) {
        self.rows.push(row);
    }

    /// Its lines, without a space at their ends.
    pub(crate) fn text(&self) -> String {
        let cell_len = |row: &[String; N], at: usize| row[at].chars().count();
        let width: [usize; N] = std::array::from_fn(|at| {
            self.rows.iter().map(|row| cell_len(row, at)).max().unwrap_or_default()
        });
        let line = |row: &[String; N]| {
            let cells: [String; N] = std::array::from_fn(|at| match self.to_the_right[at] {
                true => format!("{:>1$}", row[at], width[at]),
                false => format!("{:<1$}", row[at], width[at]),
            });
            cells.join("  ").trim_end().to_owned() + "\n"
        };
        self.rows.iter().map(line).collect()
    }
}

/// Writes to the standard error stream at once.
pub(crate) fn tell(text: &str) {
    // An Err means that the terminal has gone.
    let _ = io::stderr().lock().write_all(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::commands::Cli;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let mut table = Table::new(["name", ">count", "note"]);
        table.push(["größe".into(), "7".into(), String::new()]);
        table.push(["b".into(), "1234567".into(), "last".into()]);
        let expected = "name     count  note\ngröße        7\nb      1234567  last\n";
        assert_eq!(table.text(), expected);
    }

    #[test]
    fn a_node_is_named_by_its_address_or_by_the_url_of_its_page() {
        for text in ["127.0.0.1:2381", "http://127.0.0.1:2381", "http://127.0.0.1:2381/"] {
            assert_eq!(host_port(text).unwrap(), "127.0.0.1:2381");
        }
        assert_eq!(host_port("http://[::1]:2381/").unwrap(), "[::1]:2381");
        assert_eq!(admin_address("HTTPS://node:2381/").unwrap(), "https://node:2381");
        for text in ["127.0.0.1", ":2381", "https://node:2381/", "http://node/", "node:99999"] {
            assert!(host_port(text).unwrap_err().contains("http://HOST:PORT/"), "{text}");
        }
    }

    #[test]
    fn credentials_are_refused_without_showing_the_password() {
        for command in [
            "status",
            "cluster check",
            "cluster found --without 3 --token-file t",
            "cluster drain 3 --token-file t",
        ] {
            for (address, rule) in [
                ("https://node", "expected https://HOST:PORT"),
                ("http://user:secret@node", "no user or password"),
                ("https://user:secret@node:2381/", "no user or password"),
                ("user:a@/secret@node:2381", "no user or password"),
            ] {
                let line = format!("polyraft {command} --admin {address}");
                let error = Cli::try_parse_from(line.split(' ')).unwrap_err().to_string();
                assert!(error.contains(rule) && !error.contains("secret"), "{line}: {error}");
            }
        }
    }

    #[test]
    fn watching_has_an_interval_or_the_default() {
        let parse = |args: &[&str]| Cli::try_parse_from([&["polyraft"], args].concat());
        for command in ["status", "groups"] {
            assert!(parse(&[command, "--watch"]).is_ok());
            assert!(parse(&[command, "--watch=500ms", "--json"]).is_ok());
            let error = parse(&[command, "--watch=0s"]).unwrap_err().to_string();
            assert!(error.contains("more than 0"), "{error}");
            let error = parse(&[command, "--watch=soon"]).unwrap_err().to_string();
            assert!(error.contains("500ms or 2s"), "{error}");
        }
    }

    #[test]
    fn the_success_of_another_program_is_no_answer() {
        for body in ["", "OK", "{}\n", "<html></html>\n"] {
            assert!(sentences("a:1", body.as_bytes(), "").is_err(), "{body}");
        }
        assert!(sentences("a:1", b"OK\n", "").is_err());
        assert!(sentences("a:1", b"node 1\n", "safe: ").is_err());
        assert_eq!(sentences("a:1", b"safe: node 1\n", "safe: ").unwrap(), "safe: node 1\n");
    }
}
