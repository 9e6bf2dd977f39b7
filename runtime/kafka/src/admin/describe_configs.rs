//! DescribeConfigs: the settings of topics, and the facts about a broker that tools ask for.
//!
//! Promise: the answer shows every change that was acknowledged before, if the registry has a quorum. Otherwise a topic's
//! settings are [recent](Cluster::has_recent_registry).
//! Not here: the table of settings (`topic_settings`).

use polyraft::{Registry, Spread, TopicConfig};
use tokio::task::coop::consume_budget;

use super::failure::{self, Failure};
use super::names;
use crate::cluster::{Broker, Cluster};
use crate::protocol::ErrorCode;
use crate::protocol::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
    DescribeConfigsResponse, DescribeConfigsResult, DescribeConfigsSynonym,
};
use crate::security::{Caller, Resource};
use crate::settings::KafkaSettings;
use crate::topic_settings::{Rule, SETTINGS, Setting, quoted};

/// Kafka's type of resource for topics.
pub const TOPIC: i8 = 2;
/// That for brokers. The empty name stands for the defaults of all.
pub const BROKER: i8 = 4;

// Where a value comes from.
const FROM_TOPIC: i8 = 1;
const FROM_FILE: i8 = 4;
const FROM_DEFAULT: i8 = 5;

// Kafka's types of values.
const BOOLEAN: i8 = 1;
const STRING: i8 = 2;
const INT: i8 = 3;
const LONG: i8 = 5;
const DOUBLE: i8 = 6;
const LIST: i8 = 7;

/// The names that the defaults of topics have on a broker.
const BROKER_DEFAULTS: [(&str, &str); 10] = [
    ("compression.type", "compression.type"),
    ("log.cleanup.policy", "cleanup.policy"),
    ("log.message.timestamp.type", "message.timestamp.type"),
    ("log.retention.bytes", "retention.bytes"),
    ("log.retention.ms", "retention.ms"),
    ("log.roll.ms", "segment.ms"),
    ("log.segment.bytes", "segment.bytes"),
    ("message.max.bytes", "max.message.bytes"),
    ("min.insync.replicas", "min.insync.replicas"),
    ("unclean.leader.election.enable", "unclean.leader.election.enable"),
];

/// One setting with its value.
pub struct Entry {
    pub name: &'static str,
    pub value: String,
    pub source: i8,
    /// The default, if the value overrides one.
    overridden: Option<&'static str>,
    config_type: i8,
    documentation: &'static str,
}

/// Describes each resource once.
pub async fn describe_configs(
    cluster: &Cluster,
    caller: &Caller,
    _version: i16,
    mut request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let confirmed = cluster.confirmed_registry().await;
    let is_confirmed = confirmed.is_some();
    let is_recent = cluster.has_recent_registry();
    let (registry, mut results) =
        (confirmed.unwrap_or_else(|| cluster.node.metadata()), Vec::new());
    let key = |it: &DescribeConfigsResource| (it.resource_type, it.resource_name.clone());
    for (asked, _) in names::distinct(std::mem::take(&mut request.resources), key).await {
        consume_budget().await;
        let outcome = entries(cluster, caller, &registry, &asked);
        let is_doubtful = match &outcome {
            Ok(_) => asked.resource_type == TOPIC && !is_recent,
            Err(failure) => failure.code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        };
        let outcome = match is_doubtful && !is_confirmed {
            true => Err(Failure::new(ErrorCode::REQUEST_TIMED_OUT, "the registry does not answer")),
            false => outcome,
        };
        let keys = asked.configuration_keys.unwrap_or_default();
        let configs = (outcome.iter().flatten())
            .filter(|entry| keys.is_empty() || keys.iter().any(|key| key == entry.name))
            .map(|entry| entry.describe(&request, asked.resource_type != TOPIC))
            .collect();
        let (error_code, error_message) = failure::fields(outcome);
        let (resource_type, resource_name) = (asked.resource_type, asked.resource_name);
        results.push(DescribeConfigsResult {
            error_code,
            error_message,
            resource_type,
            resource_name,
            configs,
        });
    }
    DescribeConfigsResponse { results, ..Default::default() }
}

/// Every setting of a topic.
pub fn topic_entries(config: &TopicConfig) -> impl Iterator<Item = Entry> {
    SETTINGS.iter().map(|setting| Entry::of(setting, config))
}

/// The failure for a resource that is neither a topic nor a broker.
pub fn unsupported(resource_type: i8) -> Failure {
    let rule = format!("only topics ({TOPIC}) and brokers ({BROKER}) have settings");
    Failure::invalid_request(format!("resource type {resource_type}: {rule}"))
}

fn entries(
    cluster: &Cluster,
    caller: &Caller,
    registry: &Registry,
    asked: &DescribeConfigsResource,
) -> Result<Vec<Entry>, Failure> {
    let name = &asked.resource_name;
    match asked.resource_type {
        TOPIC if !caller.may_see(Resource::Topic(name)) => Err(Failure::new(
            ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            "this needs a grant on the topic",
        )),
        TOPIC => {
            names::check(name)?;
            Ok(topic_entries(names::topic(registry, name)?.config()).collect())
        }
        BROKER => {
            failure::require_cluster_admin(caller)?;
            let own = cluster.own_id().to_string();
            match name.as_str() {
                "" => Ok(Vec::new()),
                id if id == own => Ok(broker_entries(cluster)),
                id => Err(Failure::invalid_request(format!(
                    "broker {}: this is broker {own}",
                    quoted(id)
                ))),
            }
        }
        other => Err(unsupported(other)),
    }
}

fn broker_entries(cluster: &Cluster) -> Vec<Entry> {
    let fact = |name, value: &dyn ToString, config_type, documentation| {
        let value = value.to_string();
        Entry { name, value, source: FROM_FILE, overridden: None, config_type, documentation }
    };
    let (id, settings, voters) = (cluster.own_id(), &cluster.settings, cluster.default_voters());
    let mut entries = vec![
        fact(
            "auto.create.topics.enable",
            &settings.auto_create_topics,
            BOOLEAN,
            "Whether Metadata creates topics.",
        ),
        fact("broker.id", &id, INT, "The node's id."),
        fact("default.replication.factor", &voters, INT, "Three, unless there are fewer nodes."),
        fact("delete.topic.enable", &true, BOOLEAN, "Topics can always be deleted."),
        fact("node.id", &id, INT, "The node's id."),
        fact("num.partitions", &settings.default_partitions, INT, "The default for a new topic."),
    ];
    if let Some(own) = cluster.broker(cluster.node.id()) {
        let address = listener(settings, &own);
        entries.push(fact("advertised.listeners", &address, LIST, "Where clients reach it."));
        entries.extend(own.rack.map(|it| fact("broker.rack", &it, STRING, "Its rack or zone.")));
    }
    let mut config = TopicConfig::default();
    config.spread = Spread::voters(voters);
    entries.extend(BROKER_DEFAULTS.iter().filter_map(|(name, of_topic)| {
        Some(Entry { name, ..Entry::of(Setting::named(of_topic).ok()?, &config) })
    }));
    entries
}

fn listener(settings: &KafkaSettings, Broker { host, port, .. }: &Broker) -> String {
    let sasl = if settings.sasl { "SASL_" } else { "" };
    let transport = if settings.tls.is_some() { "SSL" } else { "PLAINTEXT" };
    let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
    format!("{sasl}{transport}://{host}:{port}")
}

impl Entry {
    fn of(setting: &'static Setting, config: &TopicConfig) -> Self {
        let default = setting.default_in(config);
        let (value, source, overridden) = match setting.stored(config) {
            Some(value) => (value, FROM_TOPIC, Some(default)),
            None => (default.to_owned(), FROM_DEFAULT, None),
        };
        let config_type = match setting.rule {
            Rule::Int(..) => INT,
            Rule::Long(_) => LONG,
            Rule::Fraction => DOUBLE,
            Rule::Boolean => BOOLEAN,
            Rule::Word(_) | Rule::Text | Rule::Ack => STRING,
            Rule::Words(_) | Rule::Replicas => LIST,
        };
        let (name, documentation) = (setting.name, setting.documentation);
        Self { name, value, source, overridden, config_type, documentation }
    }

    fn describe(
        &self,
        request: &DescribeConfigsRequest,
        read_only: bool,
    ) -> DescribeConfigsResourceResult {
        let synonym = |(value, source): (&str, i8)| DescribeConfigsSynonym {
            name: self.name.to_owned(),
            value: Some(value.to_owned()),
            source,
        };
        let default = self.overridden.map(|value| (value, FROM_DEFAULT));
        let synonyms = [(self.value.as_str(), self.source)].into_iter().chain(default);
        DescribeConfigsResourceResult {
            name: self.name.to_owned(),
            value: Some(self.value.clone()),
            read_only,
            config_source: self.source,
            is_sensitive: false,
            synonyms: synonyms.filter(|_| request.include_synonyms).map(synonym).collect(),
            config_type: self.config_type,
            documentation: request.include_documentation.then(|| self.documentation.to_owned()),
        }
    }
}
