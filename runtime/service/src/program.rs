//! Program: from state machines to a production process, in one call.
//!
//! ```text
//! Program::new → kind, kind, … → main(service) ─node --config FILE→ node_command → Server → service(Context)
//! ```

mod admin_threads;
mod context;
mod refusals;
mod settings;
mod supervision;
mod tasks;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;

use axum::Router;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use metrics_exporter_prometheus::{BuildError, PrometheusHandle};
use polyraft::{
    GroupSpec, KIND_BYTES_MAX, NoMachine, Node, NodeConfig, StateMachine, is_plain_name,
    with_causes,
};
use tokio::runtime::Handle;

use self::admin_threads::AdminThreads;
pub use self::context::Context;
use self::context::Port;
use self::refusals::{Need, Refusals};
use self::settings::ServerTable;
pub use self::settings::{Config, NoSettings};
use self::supervision::{Failure, Supervision};
use crate::access::{AccessRole, AdminAccessConfig, AdminSecurity};
use crate::host::{Host, Machines, Service};
use crate::listener::client_tls::ClientTls;
use crate::node_command::review::{self, Finding, Severity};
use crate::node_command::{
    self, Application, BoxError, LOG_TARGET, NodeArgs, NodeError, force_if_blocked,
};
use crate::otlp::Otlp;
use crate::process::entry::{self, LogFormat};
use crate::process::{huge_pages, output, recorder};
use crate::server::{self, Process, Server};

type Factory<S> = Arc<dyn Fn(&GroupSpec, &Config<S>) -> Box<dyn StateMachine> + Send + Sync>;
type AdminRoutes = (AccessRole, Box<dyn FnOnce(Node) -> Router + Send>);

/// What a program's settings must be. `[server.service]` of the node's file holds them; without that table they have their
/// default. `node --check` prints them, so they should name the file of a secret, and not hold it.
pub trait Settings:
    serde::Serialize + serde::de::DeserializeOwned + Default + Send + Sync + 'static
{
}

impl<S> Settings for S where
    S: serde::Serialize + serde::de::DeserializeOwned + Default + Send + Sync + 'static
{
}

/// A binary that runs one node of a service, with the command line and the file of `polyraft node`. It has the admin interface with
/// its roles, page, metrics and probes, handles signals, and feeds systemd's watchdog. So the commands of `polyraft`, the dashboards
/// and the alerts work for it.
///
/// # Examples
/// ```no_run
/// # use polyraft::{NoMachine, TopicSpec};
/// # use polyraft_service::{Context, Program};
/// # fn jobs_machine() -> NoMachine { NoMachine::new("") }
/// # fn routes(_: polyraft::TopicHandle) -> axum::Router { axum::Router::new() }
/// fn main() -> std::process::ExitCode {
///     Program::new("jobs").kind("jobs", 1, |_, _| jobs_machine()).main(async |mut context: Context| {
///         let jobs = context.topic(TopicSpec::new("jobs", "jobs").partitions(12)).await?;
///         context.serve(routes(jobs))
///     })
/// }
/// ```
#[must_use]
pub struct Program<S = NoSettings> {
    name: &'static str,
    version: Option<&'static str>,
    kinds: Vec<(&'static str, u32, Factory<S>)>,
    admin_routes: Vec<AdminRoutes>,
    metrics: Option<PrometheusHandle>,
}

/// Why a [`Program`] has not started, or has ended other than by a signal. Its causes say more.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ProgramError(BoxError);

#[derive(Parser)]
#[command(about = None, long_about = None)]
struct Cli {
    /// How to write the log, which goes to the standard error stream.
    #[arg(long, global = true, value_enum, default_value_t)]
    log_format: LogFormat,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run one node of a cluster. The program `polyraft` has the operator's commands.
    Node(NodeArgs),
}

impl<S: Settings> Program<S> {
    /// A program without machines. `name` begins its messages.
    pub fn new(name: &'static str) -> Self {
        Self { name, version: None, kinds: Vec::new(), admin_routes: Vec::new(), metrics: None }
    }

    /// Gives it the flag `--version`, which prints this.
    pub fn version(self, version: &'static str) -> Self {
        Self { version: Some(version), ..self }
    }

    /// Runs the partitions of topics of `kind` with the machines of `factory`, which is called whenever a replica starts or is rebuilt.
    ///
    /// The node announces `kind` and `version`, so that it gets no replica that it cannot run. A machine whose
    /// [own version](StateMachine::machine_version) is another is refused, and its replica faulted.
    ///
    /// # Panics
    /// `kind` was given before, or has other characters than 1 to 32 ASCII letters, digits, `.`, `_` and `-`.
    pub fn kind<M: StateMachine>(
        self,
        kind: &'static str,
        version: u32,
        factory: impl Fn(&GroupSpec, &Config<S>) -> M + Send + Sync + 'static,
    ) -> Self {
        self.try_kind(kind, version, move |group, config| Ok(factory(group, config)))
    }

    /// As [`Self::kind`], with a factory that may refuse a group. Its replica here is then faulted, with the error as the reason.
    ///
    /// # Panics
    /// As for [`Self::kind`].
    pub fn try_kind<M: StateMachine>(
        self,
        kind: &'static str,
        version: u32,
        factory: impl Fn(&GroupSpec, &Config<S>) -> Result<M, BoxError> + Send + Sync + 'static,
    ) -> Self {
        assert!(
            is_plain_name(kind, KIND_BYTES_MAX),
            "kind {kind:?}: use 1 to {KIND_BYTES_MAX} ASCII letters, digits, '.', '_' or '-'"
        );
        self.with_machines(kind, version, factory)
    }

    /// As [`Self::kind`], for the groups without a topic: those of `cluster.groups` and of `polyraft keyspace create`. They have no
    /// kind, so the cluster cannot tell this program's machine for them from another program's. Prefer a topic with one partition.
    /// Their probe is `/readyz/keyspace`.
    ///
    /// # Panics
    /// It was called before.
    pub fn named_groups<M: StateMachine>(
        self,
        version: u32,
        factory: impl Fn(&GroupSpec, &Config<S>) -> M + Send + Sync + 'static,
    ) -> Self {
        self.with_machines("", version, move |group, config| Ok(factory(group, config)))
    }

    /// Adds routes to the admin interface, for callers with the role `needs`. The audit log covers them.
    ///
    /// # Panics
    /// At the start, if `routes` returns none, or one that exists.
    pub fn admin_routes(
        mut self,
        needs: AccessRole,
        routes: impl FnOnce(Node) -> Router + Send + 'static,
    ) -> Self {
        self.admin_routes.push((needs, Box::new(routes)));
        self
    }

    /// Takes the metrics from a recorder that the caller has installed and keeps up. Build it with [`metrics_builder`](crate::metrics_builder), or the
    /// dashboards lack their histograms. By default the program installs one, which also has the service's own metrics.
    pub fn metrics(self, metrics: PrometheusHandle) -> Self {
        Self { metrics: Some(metrics), ..self }
    }

    /// All of `main`: reads the command line `node --config FILE`, sets up the log and a tokio runtime, and does [`Self::run`].
    /// The exit code is 0 after a signal, 1 after an error, which is printed, and 2 for a wrong command line.
    ///
    /// # Panics
    /// Within a tokio runtime.
    pub fn main(self, service: impl AsyncFnOnce(Context<S>) -> Result<(), BoxError>) -> ExitCode {
        let (name, command) = (self.name, Cli::command().name(self.name));
        let matches = self.version.into_iter().fold(command, clap::Command::version).get_matches();
        let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        entry::run(name, async {
            entry::prepare(cli.log_format, "info");
            huge_pages::disable();
            let Command::Node(args) = cli.command;
            let Err(error) = self.run(args, service).await else { return ExitCode::SUCCESS };
            output::complain(&format!("{name}: {}", with_causes(&error)));
            ExitCode::FAILURE
        })
    }

    /// Runs a node until SIGTERM or SIGINT, for a program with its own command line, log and runtime. Once per process.
    ///
    /// `service` is called once the node runs. It must not block. After `Ok` the node goes on; an error or a panic stops it. At a stop, the
    /// future is dropped once the node has transferred its leaderships. If a stop by a signal takes 30 s, the process exits with code 1.
    ///
    /// # Errors
    /// The file is wrong, a port is taken, the node does not start or needs a restart, or `service` fails.
    ///
    /// # Cancellation
    /// Dropping the future is as safe as a crash.
    pub async fn run(
        self,
        args: NodeArgs,
        service: impl AsyncFnOnce(Context<S>) -> Result<(), BoxError>,
    ) -> Result<(), ProgramError> {
        let _running = force_if_blocked().map_err(|error| ProgramError(error.into()))?;
        let failure = Failure::default();
        let admin_threads = AdminThreads::start().map_err(|error| {
            ProgramError(format!("no threads for the admin interface: {error}").into())
        })?;
        let application = WithService {
            program: self,
            service,
            failure: failure.clone(),
            admin_threads: admin_threads.handle(),
        };
        match node_command::run(application, args).await {
            // A task may have failed during the stop.
            Ok(()) => failure.first().map_or(Ok(()), |error| Err(ProgramError(error))),
            Err(NodeError::Application(error)) => Err(error),
            Err(other) => Err(ProgramError(other.into())),
        }
    }

    fn with_machines<M: StateMachine>(
        mut self,
        kind: &'static str,
        version: u32,
        factory: impl Fn(&GroupSpec, &Config<S>) -> Result<M, BoxError> + Send + Sync + 'static,
    ) -> Self {
        assert!(
            self.kinds.iter().all(|(known, ..)| *known != kind),
            "kind {kind:?} is given twice"
        );
        let make = move |group: &GroupSpec, config: &Config<S>| {
            checked(kind, version, factory(group, config))
        };
        self.kinds.push((kind, version, Arc::new(make)));
        self
    }

    /// With `awaits_server`, each refuses its clients from its start on.
    fn services(
        self,
        config: &Arc<Config<S>>,
        awaits_server: Option<&Refusals>,
    ) -> Vec<Box<dyn Service>> {
        let mut admin_routes = self.admin_routes;
        let service = |(kind, version, factory)| -> Box<dyn Service> {
            let admin_routes = std::mem::take(&mut admin_routes);
            let (config, awaits_server) = (config.clone(), awaits_server.cloned());
            Box::new(Kind { kind, version, factory, config, admin_routes, awaits_server })
        };
        self.kinds.into_iter().map(service).collect()
    }
}

/// One kind of a program. The first has the program's admin routes.
struct Kind<S> {
    kind: &'static str,
    version: u32,
    factory: Factory<S>,
    config: Arc<Config<S>>,
    admin_routes: Vec<AdminRoutes>,
    awaits_server: Option<Refusals>,
}

impl<S: Settings> Service for Kind<S> {
    fn kind(&self) -> &'static str {
        self.kind
    }

    fn machine_version(&self) -> u32 {
        self.version
    }

    fn machines(&self) -> Machines {
        let (factory, config) = (self.factory.clone(), self.config.clone());
        Box::new(move |group| factory(group, &config))
    }

    fn start(self: Box<Self>, host: &mut Host, _: Option<&Otlp>) {
        if let Some(refusals) = self.awaits_server {
            refusals.set(
                &host.node,
                self.kind,
                Need::Server,
                Some("its service has not begun to serve its port".into()),
            );
        }
        for (needs, routes) in self.admin_routes {
            host.add_admin_routes(needs, routes(host.node.clone()));
        }
    }
}

struct WithService<S, F> {
    program: Program<S>,
    service: F,
    failure: Failure,
    admin_threads: Handle,
}

impl<S: Settings, F: AsyncFnOnce(Context<S>) -> Result<(), BoxError>> Application
    for WithService<S, F>
{
    type Settings = ServerTable<S>;
    type Error = ProgramError;

    fn admin(table: &ServerTable<S>) -> (SocketAddr, &AdminAccessConfig) {
        (table.admin_listen, &table.admin_access)
    }

    fn admin_security(table: &ServerTable<S>) -> AdminSecurity {
        table.admin_security()
    }

    fn review(&self, config: &NodeConfig, table: &ServerTable<S>) -> Vec<Finding> {
        let client =
            table.client_listen.map(|address| ("server.client_listen".to_owned(), address));
        let admin = ("server.admin_listen".to_owned(), table.admin_listen);
        let mut findings = review::shared_ports(&Vec::from_iter(client.into_iter().chain([admin])));
        let (kinds, groups) = (&self.program.kinds, config.cluster().groups());
        let mut refuse = |text: String| findings.push(Finding { severity: Severity::Fatal, text });
        if kinds.is_empty() {
            refuse("the program has no state machine: call Program::kind".to_owned());
        }
        if let Some(group) = groups.first().filter(|_| kinds.iter().all(|it| !it.0.is_empty())) {
            let name = group.name();
            refuse(format!(
                "cluster.groups has {name:?}, but this program runs only topics: remove it"
            ));
        }
        findings
    }

    fn check_files(table: &ServerTable<S>) -> Vec<String> {
        let errors = table.client_tls.iter().filter_map(|tls| ClientTls::check(tls).err());
        errors.map(|error| with_causes(&error)).collect()
    }

    fn metrics(&self) -> Result<PrometheusHandle, BuildError> {
        self.program.metrics.clone().map_or_else(recorder::install, Ok)
    }

    async fn start(
        self,
        node: NodeConfig,
        table: ServerTable<S>,
        mut process: Process<'_>,
    ) -> Result<(Server, impl Future<Output = ProgramError>), ProgramError> {
        let Self { program, service, failure, admin_threads } = self;
        process.admin_threads = Some(admin_threads);
        let (server, (context, supervision)) =
            start(program, (node, table), process, failure).await.map_err(ProgramError)?;
        let failed = async { ProgramError(supervision.run(service(context)).await) };
        Ok((server, failed))
    }
}

async fn start<S: Settings>(
    program: Program<S>,
    (node, table): (NodeConfig, ServerTable<S>),
    process: Process<'_>,
    failure: Failure,
) -> Result<(Server, (Context<S>, Supervision)), BoxError> {
    let process = process.securing_admin(table.admin_security());
    let ServerTable {
        client_listen,
        client_urls,
        client_tls,
        admin_listen,
        admin_access,
        service,
        ..
    } = table;
    let tls = client_tls.as_ref().map(ClientTls::load).transpose()?.map(Arc::new);
    let port = client_listen.map(|address| server::listen("clients", address)).transpose()?;
    let config = Arc::new(Config { node: node.clone(), service, client_urls });
    let (admin, refusals) = ((admin_listen, &admin_access), Refusals::default());
    let services = program.services(&config, port.is_some().then_some(&refusals));
    let mut server =
        Server::start(node, admin, services, Vec::from_iter(tls.clone()), process).await?;
    tracing::info!(
        target: LOG_TARGET,
        node = server.node().id().get(),
        cluster = server.node().cluster(),
        clients = port.as_ref().map(|(_, address)| tracing::field::display(address)),
        admin = %server.admin_address(),
        "serving"
    );
    let port = port.map(|(socket, _)| Port::new(socket, tls));
    let context = Context::new(&mut server, (config, refusals), port, failure);
    Ok((server, context))
}

/// Returns the factory's machine, or a `NoMachine` if the factory has failed or the version differs.
fn checked(
    kind: &str,
    version: u32,
    made: Result<impl StateMachine, BoxError>,
) -> Box<dyn StateMachine> {
    let machine = match made {
        Ok(machine) => machine,
        Err(error) => return Box::new(NoMachine::new(polyraft::with_causes(&*error))),
    };
    match machine.machine_version() {
        own if own == version || machine.missing_machine_reason().is_some() => Box::new(machine),
        own => Box::new(NoMachine::new(format!(
            "the program announces version {version} for kind {kind:?}, but its machine_version is {own}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_factory_that_refuses_keeps_its_reason() {
        for made in [Ok(NoMachine::new("no licence")), Err("no licence".into())] {
            assert_eq!(checked("jobs", 1, made).missing_machine_reason(), Some("no licence"));
        }
    }
}
