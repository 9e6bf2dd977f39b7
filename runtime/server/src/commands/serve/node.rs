//! `polyraft node`: the services for etcd's and Kafka's clients, as an application of the command that all programs share.

use std::net::SocketAddr;

use polyraft::{NodeConfig, with_causes};
use polyraft_etcd::FirstRoot;
use polyraft_kafka::security::FirstUser;
use polyraft_service::access::{AdminAccessConfig, AdminSecurity};
use polyraft_service::listener::client_tls::ClientTls;
pub use polyraft_service::node_command::NodeArgs;
use polyraft_service::node_command::review::Finding;
use polyraft_service::node_command::{self, Application, BoxError, LOG_TARGET, NodeError};
use polyraft_service::server::{Process, Server};

use crate::commands::error::CommandError;
use crate::config_review::review;
use crate::instance::{Instance, InstanceError, kafka_tls};
use crate::server_config::ConsistentSettings;

struct EtcdAndKafka;

impl Application for EtcdAndKafka {
    type Settings = ConsistentSettings;
    type Error = InstanceError;

    fn admin(ConsistentSettings(server): &Self::Settings) -> (SocketAddr, &AdminAccessConfig) {
        (server.admin_listen, &server.admin_access)
    }

    fn admin_security(settings: &Self::Settings) -> AdminSecurity {
        settings.0.admin_security()
    }

    fn review(&self, config: &NodeConfig, settings: &Self::Settings) -> Vec<Finding> {
        review(config, &settings.0)
    }

    fn check_files(ConsistentSettings(server): &Self::Settings) -> Vec<String> {
        let mut errors: Vec<Option<BoxError>> = Vec::new();
        errors.extend(server.client_tls.iter().map(|tls| error_of(ClientTls::check(tls))));
        errors.extend(server.root_hash_file.iter().map(|it| error_of(FirstRoot::from_file(it))));
        if let Some(kafka) = &server.kafka {
            errors.extend(
                kafka_tls(kafka).map(|(table, tls)| error_of(ClientTls::check_table(table, tls?))),
            );
            errors
                .extend(kafka.first_user_file.iter().map(|it| error_of(FirstUser::from_file(it))));
        }
        errors.into_iter().flatten().map(|error| with_causes(&*error)).collect()
    }

    async fn start(
        self,
        config: NodeConfig,
        ConsistentSettings(server): Self::Settings,
        process: Process<'_>,
    ) -> Result<(Server, impl Future<Output = InstanceError>), InstanceError> {
        let instance = Instance::start_with(config, server, process, Vec::new()).await?;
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
        Ok((instance.into_server(), std::future::pending()))
    }
}

fn error_of<T>(outcome: Result<T, impl Into<BoxError>>) -> Option<BoxError> {
    outcome.err().map(Into::into)
}

pub(crate) async fn run(args: NodeArgs) -> Result<(), CommandError> {
    node_command::run(EtcdAndKafka, args).await.map_err(|error| match error {
        NodeError::Config(errors) => InstanceError::from(errors).into(),
        NodeError::Check(problems) => CommandError::Check { problems },
        NodeError::Token(error) => error.into(),
        NodeError::Signals(error) => CommandError::Signals(error),
        NodeError::Notify(error) => error.into(),
        NodeError::Otlp(error) => error.into(),
        NodeError::Metrics(error) => InstanceError::from(error).into(),
        NodeError::NeedsRestart(reason) => CommandError::NeedsRestart { reason },
        NodeError::Application(error) => error.into(),
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::commands::Cli;

    #[test]
    fn chaos_needs_its_token_and_the_token_chaos() {
        let parses = |args: &[&str]| {
            let node = [&["polyraft", "node", "--config", "node.toml"], args].concat();
            let dev = [&["polyraft", "dev"], args].concat();
            let parsed = [node, dev].map(|args| Cli::try_parse_from(args).is_ok());
            assert_eq!(parsed[0], parsed[1], "{args:?}");
            parsed[0]
        };
        assert!(parses(&[]) && parses(&["--chaos", "--chaos-token-file", "token"]));
        assert!(!parses(&["--chaos"]) && !parses(&["--chaos-token-file", "token"]));
    }
}
