//! `polyraft chaos run`: load and faults as a scenario says, and a verdict.
//!
//! Exit code 0: ok. 1: a promise was broken. 2: the run shows nothing, because a fault is not proven or
//! the cluster or the scenario could not be had.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, IsTerminal};
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use polyraft::config_text::read_text_file;
use polyraft::with_causes;
use polyraft_service::node_command::StopSignals;
use polyraft_service::process::output::{complain, say};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

use super::client::admin_args::{NoCredentials, admin_address, without_scheme};
use super::error::CommandError;
use super::error::chaos::ChaosCommandError;
use crate::access_token::{printable, read_word};
use crate::admin_client::HTTPS;
use crate::chaos::chaos_report::ChaosReport;
use crate::chaos::injection::EarlierFaults;
use crate::chaos::nodes::use_https;
use crate::chaos::page::page;
use crate::chaos::run::{Attachment, ChaosPlan, run as run_plan};
use crate::chaos::scenario::Scenario;
use crate::chaos::service::{CommandWorkload, ServicePlan, run_service};
use crate::chaos::workload::Counts;

/// Between two updates of the progress line.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Arguments of `polyraft chaos`.
#[derive(Debug, Args)]
pub struct ChaosArgs {
    #[command(subcommand)]
    action: ChaosAction,
}

#[derive(Debug, Subcommand)]
enum ChaosAction {
    /// Run a scenario on a cluster of its own, or on a running one.
    Run(RunArgs),
}

#[derive(Debug, Args)]
struct RunArgs {
    /// The scenario's TOML file.
    scenario: PathBuf,
    /// Where to write report.json, report.html and the nodes' output; made if need be.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Repeats the choice of victims, keys and calls.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// A node of a running cluster, by its admin interface and its port for clients; once per node. ADMIN may be `https://HOST:PORT`.
    #[arg(long, value_name = "ADMIN=CLIENT", value_parser = NoCredentials(addresses))]
    attach: Vec<Attached>,
    /// The file with the token that the running cluster's nodes require.
    #[arg(long, value_name = "FILE", requires = "attach")]
    token_file: Option<PathBuf>,
    /// Start the nodes from this binary, which embeds polyraft. It needs a workload.
    #[arg(long, value_name = "FILE", requires = "workload", conflicts_with = "attach")]
    program: Option<PathBuf>,
    /// A TOML file with tables to add to each node's file, such as the service's own.
    #[arg(long, value_name = "FILE", requires = "workload", conflicts_with = "attach")]
    tables: Option<PathBuf>,
    /// A command to run instead of the built-in clients. It finds the nodes in CHAOS_CLIENTS, and works until its standard input
    /// ends. Then it checks the service: exit code 0 is ok, 1 violated, and 2 invalid.
    #[arg(last = true, value_name = "WORKLOAD")]
    workload: Vec<OsString>,
}

/// A node of a running cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Attached {
    admin: SocketAddr,
    /// The URL of its admin interface, if that has TLS.
    https: Option<String>,
    client: SocketAddr,
}

fn addresses(text: &str) -> Result<Attached, String> {
    let (admin, client) = text.split_once('=').ok_or("expected ADMIN=CLIENT")?;
    let address = |text: &str| {
        let found = without_scheme(text).to_socket_addrs().map(|mut all| all.next());
        let found = found.map_err(|error| format!("{text:?}: {error}"))?;
        found.ok_or_else(|| format!("{text:?} has no address"))
    };
    let https = admin_address(admin).ok().filter(|url| url.starts_with(HTTPS));
    let admin = address(https.as_ref().map_or(admin, |url| &url[HTTPS.len()..]))?;
    Ok(Attached { admin, https, client: address(client)? })
}

pub(super) async fn run(args: ChaosArgs) -> Result<ExitCode, CommandError> {
    let mut signals = StopSignals::new().map_err(CommandError::Signals)?;
    let mut hangups = signal(SignalKind::hangup()).map_err(CommandError::Signals)?;
    let ChaosAction::Run(args) = args.action;
    // Dropping the run ends every process that it started.
    let mut attached = Vec::new();
    let report = tokio::select! {
        report = run_scenario(args, &mut attached) => report,
        () = signals.next() => Err(ChaosCommandError::Stopped),
        _ = hangups.recv() => Err(ChaosCommandError::Stopped),
    };
    signals.force_from_now_on();
    let endings = JoinSet::from_iter(attached.into_iter().map(EarlierFaults::end_later_ones));
    for error in endings.join_all().await.into_iter().filter_map(Result::err) {
        let error = with_causes(&error);
        complain(&format!("warning: faults may stay in force until DELETE /chaos/faults: {error}"));
    }
    let report = report?;
    say(report.table().trim_end());
    Ok(ExitCode::from(report.verdict.exit_code()))
}

/// `earlier` gets each attached node that may be given faults.
async fn run_scenario(
    args: RunArgs,
    earlier: &mut Vec<EarlierFaults>,
) -> Result<ChaosReport, ChaosCommandError> {
    let scenario = Scenario::load(&args.scenario)?;
    if let Some(dir) = &args.out {
        usable(dir, fs::create_dir_all(dir))?;
    }
    let token = args.token_file.as_deref().map(read_token).transpose()?;
    for Attached { admin, https, .. } in &args.attach {
        https.iter().for_each(|url| use_https(*admin, url.clone()));
    }
    let addresses = Vec::from_iter(args.attach.iter().map(|it| (it.admin, it.client)));
    if let Some(token) = token.as_ref().filter(|_| scenario.needs_injection()) {
        for (admin, _) in &addresses {
            // The run refuses a node that does not answer this, and says why.
            earlier.extend(EarlierFaults::of(*admin, token).await.ok());
        }
    }
    let attached = (!addresses.is_empty()).then_some(Attachment { addresses, token });
    let plan = ChaosPlan { scenario, seed: args.seed, logs: args.out.clone(), attached };
    let report = match args.workload.split_first() {
        None => with_own_clients(plan).await?,
        Some((program, arguments)) => {
            let workload = CommandWorkload::new(program, arguments.to_vec());
            let workload =
                args.out.iter().fold(workload, |it, dir| it.log(dir.join("workload.log")));
            run_service(service_plan(plan, &args)?, workload).await?
        }
    };
    if let Some(dir) = &args.out {
        save(&report, dir)?;
    }
    Ok(report)
}

async fn with_own_clients(plan: ChaosPlan) -> Result<ChaosReport, ChaosCommandError> {
    let (bar, mut watcher) = (progress_bar(&plan.scenario), None);
    let report =
        run_plan(plan, |counts| watcher = Some(tokio::spawn(show(bar.clone(), counts)))).await;
    if let Some(watcher) = watcher {
        watcher.abort();
    }
    bar.finish_and_clear();
    Ok(report?)
}

fn service_plan(plan: ChaosPlan, args: &RunArgs) -> Result<ServicePlan, ChaosCommandError> {
    if io::stderr().is_terminal() {
        let duration = humantime::format_duration(plan.scenario.duration);
        complain(&format!(
            "{}: the faults last {duration}, from the workload's first writes",
            plan.scenario.name
        ));
    }
    let mut plan = ServicePlan::new(plan);
    if let Some(path) = &args.program {
        usable(path, fs::metadata(path))?;
        plan = plan.program(path);
    }
    if let Some(path) = &args.tables {
        plan = plan.tables(usable(path, read_text_file(path))?);
    }
    Ok(plan)
}

fn usable<T>(path: &Path, result: io::Result<T>) -> Result<T, ChaosCommandError> {
    result.map_err(|source| ChaosCommandError::Io { path: path.to_owned(), source })
}

fn read_token(path: &Path) -> Result<String, ChaosCommandError> {
    let shown = printable(path);
    let token = usable(&shown, File::open(path).and_then(read_word))?;
    if token.is_empty() {
        return usable(
            &shown,
            Err(io::Error::new(io::ErrorKind::InvalidData, "it holds no token")),
        );
    }
    Ok(token)
}

fn save(report: &ChaosReport, dir: &Path) -> Result<(), ChaosCommandError> {
    let json = serde_json::to_vec_pretty(report).expect("a report has only text for keys");
    let (json_file, html_file) = (dir.join("report.json"), dir.join("report.html"));
    usable(&json_file, fs::write(&json_file, json))?;
    usable(&html_file, fs::write(&html_file, page(report)))
}

fn progress_bar(scenario: &Scenario) -> ProgressBar {
    let target = if io::stderr().is_terminal() {
        ProgressDrawTarget::stderr()
    } else {
        ProgressDrawTarget::hidden()
    };
    let style = ProgressStyle::with_template("{prefix} {bar:24} {pos}/{len} s  {msg}")
        .expect("the template is a constant that parses");
    ProgressBar::with_draw_target(Some(scenario.duration.as_secs()), target)
        .with_style(style)
        .with_prefix(scenario.name.clone())
        .with_message("starting")
}

/// Shows how far the load is, until aborted.
async fn show(bar: ProgressBar, counts: Arc<Counts>) {
    let (began, mut interval) = (Instant::now(), tokio::time::interval(PROGRESS_INTERVAL));
    loop {
        interval.tick().await;
        let [acknowledged, failed, unknown] =
            [&counts.acknowledged, &counts.failed, &counts.unknown]
                .map(|c| c.load(Ordering::Relaxed));
        bar.set_position(began.elapsed().as_secs());
        bar.set_message(format!("{acknowledged} acknowledged, {failed} failed, {unknown} unknown"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attached_nodes_have_two_addresses() {
        let parsed = addresses("127.0.0.1:2381=127.0.0.1:2379").unwrap();
        assert_eq!((parsed.admin.port(), parsed.client.port()), (2381, 2379));
        let secure = addresses("https://127.0.0.1:2381/=127.0.0.1:2379").unwrap();
        assert_eq!(secure, Attached { https: Some("https://127.0.0.1:2381".into()), ..parsed });
        assert_eq!(addresses("http://127.0.0.1:2381/=http://127.0.0.1:2379").unwrap(), parsed);
        assert!(addresses("127.0.0.1:2381").unwrap_err().contains("ADMIN=CLIENT"));
        assert!(addresses("x=127.0.0.1:1").unwrap_err().contains("\"x\""));
    }
}
