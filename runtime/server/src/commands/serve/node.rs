//! `polyraft node`: one node, as configured.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use polyraft::{Node, NodeConfig, ReloadError, config_text, with_causes};
use polyraft_service::access::{Access, AdminAccessConfig};
use polyraft_service::listener::client_tls::ClientTls;
use polyraft_service::otlp::Otlp;
use polyraft_service::process::output::{complain, say};

use super::chaos_args::ChaosArgs;
use super::signals::{ReloadSignals, StopSignals};
use crate::access_token::AccessToken;
use crate::commands::error::CommandError;
use crate::config_review::{Finding, Severity, review};
use crate::instance::{Instance, InstanceError, KAFKA_TLS, ServerSettings, install_metrics};
use crate::server_config::ConsistentSettings;
use crate::systemd::Notifier;

/// The name by which log filters know this module.
const LOG_TARGET: &str = "polyraft_server::commands::node";

/// The variable with how long a node serves on after the signal to stop. It is neither a flag nor a key, because older
/// versions refuse those that they do not know, and must start in the same pod after a rollback.
const STOP_DELAY: &str = "STOP_DELAY";

/// How long a node that needs a restart still shows the reason in its status and its probes.
const RESTART_DELAY: Duration = Duration::from_secs(3);
/// Longest that such a node takes to stop: a thread may hang on its disk.
const FAILED_STOP_MAX: Duration = Duration::from_secs(5);

/// Arguments of `polyraft node`.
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

/// Prints the configuration, and fails with everything that is wrong with it and the files that it names.
fn check(
    config: &NodeConfig,
    server: &ServerSettings,
    token: Option<AccessToken>,
) -> Result<(), CommandError> {
    say(config.to_toml(server).trim_end());
    let mut problems: Vec<_> = config.check_certificates().iter().map(ReloadError::told).collect();
    // To open the audit file would make it.
    let access = AdminAccessConfig { audit_file: None, ..server.admin_access.clone() };
    if let Some(Err(error)) = server.client_tls.as_ref().map(ClientTls::check) {
        problems.push(with_causes(&error));
    }
    if let Some(tls) = server.kafka.as_ref().and_then(|kafka| kafka.tls.as_ref()) {
        problems.extend(ClientTls::check_table(KAFKA_TLS, tls).err().map(|it| with_causes(&it)));
    }
    if let Err(error) = Access::load(&access, server.admin_listen, token) {
        problems.push(with_causes(&error));
    }
    problems.extend(config.check_data_dir().iter().map(|error| with_causes(error)));
    problems.extend(stop_delay().err());
    for Finding { severity, text } in review(config, server) {
        match severity {
            Severity::Note => complain(&format!("note: {text}")),
            Severity::Warning => complain(&format!("warning: {text}")),
            Severity::Error | Severity::Fatal => problems.push(text),
        }
    }
    refuse(problems)
}

/// Refuses what cannot start, and logs the other mistakes: the node may still serve some clients, and its peers.
fn check_start(config: &NodeConfig, server: &ServerSettings) -> Result<(), CommandError> {
    let mut problems = Vec::new();
    for Finding { severity, text } in review(config, server) {
        match severity {
            Severity::Note => {}
            Severity::Warning | Severity::Error => tracing::warn!(target: LOG_TARGET, "{text}"),
            Severity::Fatal => problems.push(text),
        }
    }
    refuse(problems)
}

fn refuse(problems: Vec<String>) -> Result<(), CommandError> {
    if problems.is_empty() { Ok(()) } else { Err(CommandError::Check { problems }) }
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

pub(crate) async fn run(args: NodeArgs) -> Result<(), CommandError> {
    let (config, ConsistentSettings(server)) =
        NodeConfig::from_toml_file_with_server(&args.config).map_err(InstanceError::from)?;
    let token = args.chaos.token()?;
    if args.check {
        return check(&config, &server, token);
    }
    check_start(&config, &server)?;
    let delay = stop_delay().map_err(|rule| CommandError::Check { problems: vec![rule] })?;
    let (mut signals, reloads) = (StopSignals::new()?, ReloadSignals::new()?);
    let notifier = Notifier::from_env()?;
    let otlp = Otlp::from_env()?;
    let starting = Instance::start(config, server, install_metrics()?, token, otlp.as_ref());
    let instance = tokio::select! {
        started = starting => started?,
        // A blank node must not go on to bootstrap a cluster. To end here is as safe as a crash.
        () = signals.next() => {
            tracing::info!(target: LOG_TARGET, "stopped during the start");
            return Ok(());
        }
    };
    reloads.reload(&instance);
    tracing::info!(
        target: LOG_TARGET,
        node = instance.node().id().get(),
        cluster = instance.node().cluster(),
        keyspaces = instance.groups_expected(),
        clients = %instance.client_address(),
        kafka = instance.kafka_address().map(tracing::field::display),
        admin = %instance.admin_address(),
        "serving"
    );
    let failure = tokio::select! {
        () = signals.next() => None,
        reason = needs_restart(instance.node()) => Some(reason),
        never = notifier.tell_while_serving(&instance) => match never {},
    };
    notifier.tell_stopping();
    tracing::info!(target: LOG_TARGET, "stopping; a second signal ends the process at once");
    signals.force_from_now_on();
    if let Some(reason) = failure {
        // To end without it is as safe as a crash.
        let _ = tokio::time::timeout(FAILED_STOP_MAX, instance.stop()).await;
        return Err(CommandError::NeedsRestart { reason });
    }
    tokio::time::sleep(delay).await;
    instance.stop().await;
    if let Some(otlp) = otlp {
        otlp.stop().await;
    }
    tracing::info!(target: LOG_TARGET, "stopped");
    Ok(())
}
