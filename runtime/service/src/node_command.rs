//! The command `node`: one node of any [`Application`], as its file configures it. `polyraft node` and every
//! [`Program`](crate::Program) are this command.
//!
//! ```text
//! file → review → [--check: print, end] → start → serve, notify systemd, reload at SIGHUP → SIGTERM → stop
//! ```

mod chaos_args;
pub mod review;
mod signals;

use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use metrics_exporter_prometheus::{BuildError, PrometheusHandle};
use polyraft::{ConfigErrors, Node, NodeConfig, ReloadError, config_text, with_causes};
use polyraft_api::access_token::{AccessToken, TokenError};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::chaos_args::ChaosArgs;
use self::review::{Finding, Severity};
use self::signals::ReloadSignals;
pub use self::signals::StopSignals;
pub(crate) use self::signals::force_if_blocked;
use crate::access::{ADMIN_TLS, Access, AdminAccessConfig, AdminSecurity};
use crate::listener::client_tls::ClientTls;
use crate::otlp::{Otlp, OtlpError};
use crate::process::output::{complain, say};
use crate::process::recorder;
use crate::server::{Process, Server};
use crate::systemd::{Notifier, NotifyError};

/// The name by which log filters know this module.
pub const LOG_TARGET: &str = "polyraft_server::commands::node";

/// The variable with how long a node serves on after the signal to stop. It is neither a flag nor a key, because older
/// versions refuse those that they do not know, and must start in the same pod after a rollback.
const STOP_DELAY: &str = "STOP_DELAY";

/// How long a node that needs a restart still shows the reason in its status and its probes.
const RESTART_DELAY: Duration = Duration::from_secs(3);
/// Longest that such a node takes to stop: a thread may hang on its disk.
const FAILED_STOP_MAX: Duration = Duration::from_secs(5);

/// Any error of a service's own code.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// Arguments of the command `node`.
#[derive(Debug, Args)]
pub struct NodeArgs {
    /// The node's TOML file; POLYRAFT_… environment variables override it.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Print the configuration in force, check its keys, the files that it names and the data directory, and start nothing.
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    chaos: ChaosArgs,
}

impl NodeArgs {
    /// As `--config FILE` alone.
    pub fn new(config: impl Into<PathBuf>) -> Self {
        Self { config: config.into(), check: false, chaos: ChaosArgs::default() }
    }
}

/// What differs between the programs that run nodes.
pub trait Application: Sized {
    /// The file's table `[server]`.
    type Settings: Serialize + DeserializeOwned;
    /// Why it does not start, or ends.
    type Error;

    /// Where the admin interface listens, and who may use it.
    fn admin(settings: &Self::Settings) -> (SocketAddr, &AdminAccessConfig);

    /// What else protects it. Default: nothing.
    fn admin_security(_: &Self::Settings) -> AdminSecurity {
        AdminSecurity::default()
    }

    /// The keys that do not fit together, beyond those that [`review::node`] finds.
    fn review(&self, config: &NodeConfig, settings: &Self::Settings) -> Vec<Finding>;

    /// What is wrong with the files of its own keys. Only `--check` asks.
    fn check_files(settings: &Self::Settings) -> Vec<String>;

    /// The process's metrics. Default: [`recorder::install`].
    ///
    /// # Errors
    /// The process has another recorder.
    fn metrics(&self) -> Result<PrometheusHandle, BuildError> {
        recorder::install()
    }

    /// Starts its server. The second future runs beside that until the stop; if it fails, the node stops.
    fn start(
        self,
        config: NodeConfig,
        settings: Self::Settings,
        process: Process<'_>,
    ) -> impl Future<Output = Result<(Server, impl Future<Output = Self::Error>), Self::Error>>;
}

/// Why a node has not started, or has ended other than by a signal.
#[derive(Debug, thiserror::Error)]
pub enum NodeError<E> {
    /// The file cannot be read, or a key is wrong.
    #[error(transparent)]
    Config(#[from] ConfigErrors),
    /// Keys do not fit together, or name files that cannot be used.
    #[error("this node cannot serve:{}", .0.iter().map(|it| format!("\n  {it}")).collect::<String>())]
    Check(Vec<String>),
    /// The token for chaos cannot be used.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// Signals cannot be received.
    #[error("cannot listen for signals")]
    Signals(#[source] std::io::Error),
    /// The service manager cannot be notified.
    #[error(transparent)]
    Notify(#[from] NotifyError),
    /// Traces cannot be exported as the environment asks.
    #[error(transparent)]
    Otlp(#[from] OtlpError),
    /// The process has another metrics recorder.
    #[error("cannot install the metrics recorder")]
    Metrics(#[from] BuildError),
    /// The node has left service, and its next start can heal it.
    #[error("the node ends, and must be started again: {0}")]
    NeedsRestart(String),
    /// The application's own.
    #[error(transparent)]
    Application(E),
}

/// Runs a node until SIGTERM or SIGINT. Once per process.
///
/// # Errors
/// See [`NodeError`].
///
/// # Cancellation
/// Dropping the future is as safe as a crash.
pub async fn run<A: Application>(
    application: A,
    args: NodeArgs,
) -> Result<(), NodeError<A::Error>> {
    let (config, settings) = NodeConfig::from_toml_file_with_server(&args.config)?;
    let token = args.chaos.token()?;
    let mut findings = application.review(&config, &settings);
    findings.extend(review::node(&config));
    let (admin_listen, access) = A::admin(&settings);
    let warnings = A::admin_security(&settings).warnings(admin_listen, access);
    findings.extend(warnings.into_iter().map(|text| Finding { severity: Severity::Warning, text }));
    if args.check {
        return refuse(check::<A>(&config, &settings, token, findings));
    }
    refuse(fatal(findings))?;
    let delay = stop_delay().map_err(|rule| NodeError::Check(vec![rule]))?;
    let mut signals = StopSignals::new().map_err(NodeError::Signals)?;
    let reloads = ReloadSignals::new().map_err(NodeError::Signals)?;
    let (notifier, otlp) = (Notifier::from_env()?, Otlp::from_env()?);
    let process = Process::new(application.metrics()?, token, otlp.as_ref());
    let (server, failed) = tokio::select! {
        started = application.start(config, settings, process) => started.map_err(NodeError::Application)?,
        // A blank node must not go on to bootstrap a cluster. To end here is as safe as a crash.
        () = signals.next() => {
            tracing::info!(target: LOG_TARGET, "stopped during the start");
            return Ok(());
        }
    };
    reloads.reload(&server);
    serve(server, failed, (signals, notifier), delay).await?;
    if let Some(otlp) = otlp {
        otlp.stop().await;
    }
    tracing::info!(target: LOG_TARGET, "stopped");
    Ok(())
}

/// Serves until a signal or a failure, and stops. After a signal it serves on for `delay`.
async fn serve<E>(
    server: Server,
    failed: impl Future<Output = E>,
    (mut signals, notifier): (StopSignals, Notifier),
    delay: Duration,
) -> Result<(), NodeError<E>> {
    let mut failed = Box::pin(failed);
    let mut ended = tokio::select! {
        () = signals.next() => Ok(()),
        reason = needs_restart(server.node()) => Err(NodeError::NeedsRestart(reason)),
        error = &mut failed => Err(NodeError::Application(error)),
        never = notifier.tell_while_serving(&server) => match never {},
    };
    notifier.tell_stopping();
    tracing::info!(target: LOG_TARGET, "stopping; a second signal ends the process at once");
    signals.force_from_now_on();
    if ended.is_ok() {
        let last_work = async {
            tokio::time::sleep(delay).await;
            server.node().hand_over().await;
        };
        tokio::select! {
            () = last_work => {}
            error = &mut failed => ended = Err(NodeError::Application(error)),
        }
    }
    drop(failed);
    match ended {
        Ok(()) => server.stop_with_peers().await,
        // To end without it is as safe as a crash.
        Err(_) => drop(tokio::time::timeout(FAILED_STOP_MAX, server.stop()).await),
    }
    ended
}

/// Prints the configuration, and returns everything that is wrong with it and the files that it names.
fn check<A: Application>(
    config: &NodeConfig,
    settings: &A::Settings,
    token: Option<AccessToken>,
    findings: Vec<Finding>,
) -> Vec<String> {
    say(config.to_toml(settings).trim_end());
    if let Err(error) = toml::Value::try_from(settings) {
        complain(&format!(
            "warning: the table [server] is not shown, since TOML cannot hold it: {error}"
        ));
    }
    let mut problems: Vec<_> = config.check_certificates().iter().map(ReloadError::told).collect();
    problems.extend(A::check_files(settings));
    let (admin_listen, access) = A::admin(settings);
    // To open the audit file would make it.
    let access = AdminAccessConfig { audit_file: None, ..access.clone() };
    let AdminSecurity { tls, roles } = A::admin_security(settings);
    if let Err(error) = Access::load_with(&access, &roles, admin_listen, token) {
        problems.push(with_causes(&error));
    }
    let tls_error = tls.and_then(|tls| ClientTls::check_table(ADMIN_TLS, &tls).err());
    problems.extend(tls_error.map(|error| with_causes(&error)));
    problems.extend(config.check_data_dir().iter().map(|error| with_causes(error)));
    problems.extend(stop_delay().err());
    for Finding { severity, text } in findings {
        match severity {
            Severity::Note => complain(&format!("note: {text}")),
            Severity::Warning => complain(&format!("warning: {text}")),
            Severity::Error | Severity::Fatal => problems.push(text),
        }
    }
    problems
}

/// Returns what cannot start, and logs the other mistakes: the node may still serve some clients, and its peers.
fn fatal(findings: Vec<Finding>) -> Vec<String> {
    let mut problems = Vec::new();
    for Finding { severity, text } in findings {
        match severity {
            Severity::Note => {}
            Severity::Warning | Severity::Error => tracing::warn!(target: LOG_TARGET, "{text}"),
            Severity::Fatal => problems.push(text),
        }
    }
    problems
}

fn refuse<E>(problems: Vec<String>) -> Result<(), NodeError<E>> {
    if problems.is_empty() { Ok(()) } else { Err(NodeError::Check(problems)) }
}

/// The value of [`STOP_DELAY`], or the rule that it breaks.
fn stop_delay() -> Result<Duration, String> {
    let Some(text) = std::env::var_os(STOP_DELAY).filter(|text| !text.is_empty()) else {
        return Ok(Duration::ZERO);
    };
    let delay = text.to_str().and_then(config_text::parse_duration);
    delay.ok_or_else(|| format!("{STOP_DELAY} = {text:?}: expected a duration such as 5s"))
}

/// Never returns on a node that takes injected faults: an experiment observes the failure, and restarts the node itself.
async fn needs_restart(node: &Node) -> String {
    let reason = node.needs_restart().await;
    if node.chaos().is_some() {
        tracing::error!(target: LOG_TARGET, "with chaos on, restart this node by hand: {reason}");
        return std::future::pending().await;
    }
    tokio::time::sleep(RESTART_DELAY).await;
    reason
}
