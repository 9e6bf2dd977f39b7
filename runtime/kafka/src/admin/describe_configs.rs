//! DescribeConfigs: the settings of topics, the cluster's defaults, and the facts about a broker that tools ask for.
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
use crate::security::{Caller, Operation};
use crate::settings::KafkaSettings;
use crate::topic_settings::cluster_defaults::{self, ClusterDefaults, PARTITIONS, REPLICAS};
use crate::topic_settings::{Rule, SETTINGS, Setting, quoted};

/// Kafka's type of resource for topics.
pub const TOPIC: i8 = 2;
/// That for brokers. The empty name stands for the defaults of all.
pub const BROKER: i8 = 4;

// Where a value comes from.
const FROM_TOPIC: i8 = 1;
const FROM_CLUSTER: i8 = 3;
const FROM_FILE: i8 = 4;
const FROM_DEFAULT: i8 = 5;

// Kafka's types of values.
const BOOLEAN: i8 = 1;
const STRING: i8 = 2;
const INT: i8 = 3;
const LONG: i8 = 5;
const DOUBLE: i8 = 6;
const LIST: i8 = 7;

/// Defaults that only a topic can override: a broker's name, and the topic's.
const FIXED_DEFAULTS: [(&str, &str); 2] =
    [("log.cleanup.policy", "cleanup.policy"), ("min.insync.replicas", "min.insync.replicas")];

/// A name, a value and its source.
type Value = (&'static str, String, i8);

/// One setting with its value.
pub struct Entry {
    pub name: &'static str,
    pub value: String,
    pub source: i8,
    /// The value and those that it overrides, each with its name and its source.
    synonyms: Vec<DescribeConfigsSynonym>,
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
            Ok(_) => (asked.resource_type == TOPIC || asked.resource_name.is_empty()) && !is_recent,
            Err(failure) => failure.code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        };
        let outcome = match is_doubtful && !is_confirmed {
            true => Err(Failure::new(ErrorCode::REQUEST_TIMED_OUT, "the registry does not answer")),
            false => outcome,
        };
        let keys = asked.configuration_keys.unwrap_or_default();
        let configs = (outcome.iter().flatten())
            .filter(|entry| keys.is_empty() || keys.iter().any(|key| key == entry.name))
            .map(|entry| entry.describe(&request, asked.resource_type))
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
pub fn topic_entries(registry: &Registry, config: &TopicConfig) -> impl Iterator<Item = Entry> {
    let defaults = ClusterDefaults::of(registry);
    SETTINGS.iter().map(move |setting| {
        let own = setting.stored(config).map(|value| (setting.name, value, FROM_TOPIC));
        let shared =
            defaults.for_topics(setting).map(|(name, value)| (name, value.into(), FROM_CLUSTER));
        let default = (setting.name, setting.default_in(config).into(), FROM_DEFAULT);
        Entry::of(setting, own.into_iter().chain(shared).chain([default]))
    })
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
        TOPIC => {
            failure::require_on_topic(caller, Operation::DescribeConfigs, name)?;
            names::check(name)?;
            Ok(topic_entries(registry, names::topic(registry, name)?.config()).collect())
        }
        BROKER => {
            failure::require_on_cluster(caller, Operation::DescribeConfigs)?;
            let own = cluster.own_id().to_string();
            match name.as_str() {
                "" => {
                    let all = default_entries(cluster, registry);
                    Ok(all.filter(|entry| entry.source == FROM_CLUSTER).collect())
                }
                id if id == own => Ok(broker_entries(cluster, registry)),
                id => Err(Failure::invalid_request(format!(
                    "broker {}: this is broker {own}",
                    quoted(id)
                ))),
            }
        }
        other => Err(unsupported(other)),
    }
}

/// The defaults that can be set for the cluster.
fn default_entries(cluster: &Cluster, registry: &Registry) -> impl Iterator<Item = Entry> {
    let defaults = ClusterDefaults::of(registry);
    cluster_defaults::names().filter_map(cluster_defaults::named).map(move |setting| {
        let name = setting.name;
        let default = match name {
            _ if name == PARTITIONS.name => {
                (name, cluster.settings.default_partitions.to_string(), FROM_FILE)
            }
            _ if name == REPLICAS.name => (name, cluster.default_voters().to_string(), FROM_FILE),
            _ => (name, setting.default.into(), FROM_DEFAULT),
        };
        let shared = defaults.get(name).map(|value| (name, value.into(), FROM_CLUSTER));
        Entry::of(&setting, shared.into_iter().chain([default]))
    })
}

fn broker_entries(cluster: &Cluster, registry: &Registry) -> Vec<Entry> {
    let fact = |name, value: &dyn ToString, config_type, documentation| {
        Entry::new(name, [(name, value.to_string(), FROM_FILE)], config_type, documentation)
    };
    let (id, settings) = (cluster.own_id(), &cluster.settings);
    let mut entries = vec![
        fact(
            "auto.create.topics.enable",
            &settings.auto_create_topics,
            BOOLEAN,
            "Whether Metadata creates topics.",
        ),
        fact("broker.id", &id, INT, "The node's id."),
        fact("delete.topic.enable", &true, BOOLEAN, "Topics can always be deleted."),
        fact("node.id", &id, INT, "The node's id."),
    ];
    if let Some(own) = cluster.broker(cluster.node.id(), None) {
        let address = listener(settings, &own);
        entries.push(fact("advertised.listeners", &address, LIST, "Where clients reach it."));
        entries.extend(own.rack.map(|it| fact("broker.rack", &it, STRING, "Its rack or zone.")));
    }
    let mut config = TopicConfig::default();
    config.spread = Spread::voters(cluster.default_voters());
    entries.extend(FIXED_DEFAULTS.iter().filter_map(|&(name, of_topic)| {
        let setting = Setting::named(of_topic).ok()?;
        let default = (name, setting.default_in(&config).into(), FROM_DEFAULT);
        Some(Entry::of(&Setting { name, ..*setting }, [default]))
    }));
    entries.extend(default_entries(cluster, registry));
    entries
}

fn listener(settings: &KafkaSettings, Broker { host, port, .. }: &Broker) -> String {
    let sasl = if settings.sasl { "SASL_" } else { "" };
    let transport = if settings.tls.is_some() { "SSL" } else { "PLAINTEXT" };
    let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
    format!("{sasl}{transport}://{host}:{port}")
}

impl Entry {
    /// The first of `values` counts.
    fn new(
        name: &'static str,
        values: impl IntoIterator<Item = Value>,
        config_type: i8,
        documentation: &'static str,
    ) -> Self {
        let synonym = |(name, value, source): Value| DescribeConfigsSynonym {
            name: name.to_owned(),
            value: Some(value),
            source,
        };
        let synonyms: Vec<_> = values.into_iter().map(synonym).collect();
        let (value, source) = (synonyms[0].value.clone().unwrap_or_default(), synonyms[0].source);
        Self { name, value, source, synonyms, config_type, documentation }
    }

    fn of(setting: &Setting, values: impl IntoIterator<Item = Value>) -> Self {
        let config_type = match setting.rule {
            Rule::Int(..) => INT,
            Rule::Long(_) => LONG,
            Rule::Fraction => DOUBLE,
            Rule::Boolean => BOOLEAN,
            Rule::Word(_) | Rule::Text | Rule::Ack => STRING,
            Rule::Words(_) | Rule::Replicas => LIST,
        };
        Self::new(setting.name, values, config_type, setting.documentation)
    }

    fn describe(
        &self,
        request: &DescribeConfigsRequest,
        resource_type: i8,
    ) -> DescribeConfigsResourceResult {
        let read_only = resource_type != TOPIC && cluster_defaults::named(self.name).is_none();
        DescribeConfigsResourceResult {
            name: self.name.to_owned(),
            value: Some(self.value.clone()),
            read_only,
            config_source: self.source,
            is_sensitive: false,
            synonyms: if request.include_synonyms { self.synonyms.clone() } else { Vec::new() },
            config_type: self.config_type,
            documentation: request.include_documentation.then(|| self.documentation.to_owned()),
        }
    }
}
