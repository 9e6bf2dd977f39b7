//! AlterConfigs, which replaces all settings of a topic or all defaults of the cluster, and IncrementalAlterConfigs, which changes some.
//!
//! Promise: all changes of one topic are made, or none. Concurrent changes of different settings do not undo each other.
//! Not here: a single broker's settings, which only its file changes.

use std::collections::HashSet;

use polyraft::{Registry, Topic, TopicConfig};
use tokio::task::coop::consume_budget;

use super::describe_configs::{self, BROKER, TOPIC};
use super::failure::{self, Failure};
use super::names;
use super::registry_calls::{RegistryCalls, TopicChange};
use crate::cluster::Cluster;
use crate::protocol::ErrorCode;
use crate::protocol::alter_configs::{self as whole, AlterConfigsRequest, AlterConfigsResponse};
use crate::protocol::incremental_alter_configs::{
    AlterConfigsResource, AlterConfigsResourceResponse, AlterableConfig,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use crate::security::{Caller, Operation};
use crate::topic_settings::cluster_defaults;
use crate::topic_settings::{
    RETENTION_HOLD_SETTING, SETTINGS, Setting, check_together, items, quoted,
};

// Kafka's operations on one setting.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// `kafka-reassign-partitions --throttle` sets these on brokers, and stops if that fails. They are accepted and forgotten.
const THROTTLES: [&str; 3] = [
    "leader.replication.throttled.rate",
    "follower.replication.throttled.rate",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];

/// Replaces the settings of topics. Those that the request omits get their defaults.
pub async fn alter_configs(
    cluster: &Cluster,
    caller: &Caller,
    _version: i16,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let set = |whole::AlterableConfig { name, value }| AlterableConfig {
        name,
        config_operation: SET,
        value,
    };
    let resources = request.resources.into_iter().map(|it| AlterConfigsResource {
        resource_type: it.resource_type,
        resource_name: it.resource_name,
        configs: it.configs.into_iter().map(set).collect(),
    });
    let (calls, validate_only) = (RegistryCalls::new(cluster, 0), request.validate_only);
    let alteration = Alteration { calls, caller, validate_only, resets_others: true };
    let responses = alteration.run(resources.collect()).await.into_iter().map(|it| {
        whole::AlterConfigsResourceResponse {
            error_code: it.error_code,
            error_message: it.error_message,
            resource_type: it.resource_type,
            resource_name: it.resource_name,
        }
    });
    AlterConfigsResponse { responses: responses.collect(), ..Default::default() }
}

/// Sets or resets single settings of topics, or changes the items of lists.
pub async fn incremental_alter_configs(
    cluster: &Cluster,
    caller: &Caller,
    _version: i16,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let (calls, validate_only) = (RegistryCalls::new(cluster, 0), request.validate_only);
    let alteration = Alteration { calls, caller, validate_only, resets_others: false };
    let responses = alteration.run(request.resources).await;
    IncrementalAlterConfigsResponse { responses, ..Default::default() }
}

/// One request of either kind.
struct Alteration<'a> {
    calls: RegistryCalls<'a>,
    caller: &'a Caller,
    validate_only: bool,
    resets_others: bool,
}

impl Alteration<'_> {
    async fn run(&self, resources: Vec<AlterConfigsResource>) -> Vec<AlterConfigsResourceResponse> {
        let (registry, mut responses) = (self.calls.read().await, Vec::new());
        let key = |it: &AlterConfigsResource| (it.resource_type, it.resource_name.clone());
        for (asked, is_repeated) in names::distinct(resources, key).await {
            consume_budget().await;
            let outcome = match is_repeated {
                true => Err(Failure::duplicate("resource")),
                false => self.alter(registry.as_deref(), &asked).await,
            };
            let (error_code, error_message) = failure::fields(outcome);
            let (resource_type, resource_name) = (asked.resource_type, asked.resource_name);
            responses.push(AlterConfigsResourceResponse {
                error_code,
                error_message,
                resource_type,
                resource_name,
            });
        }
        responses
    }

    async fn alter(
        &self,
        registry: Result<&Registry, &Failure>,
        asked: &AlterConfigsResource,
    ) -> Result<(), Failure> {
        check_form(&asked.configs).await?;
        let name = &asked.resource_name;
        match asked.resource_type {
            TOPIC => failure::require_on_topic(self.caller, Operation::AlterConfigs, name)?,
            BROKER if name.is_empty() => {
                failure::require_on_cluster(self.caller, Operation::AlterConfigs)?;
                return self
                    .alter_defaults(registry.map_err(Failure::clone)?, &asked.configs)
                    .await;
            }
            BROKER => {
                return failure::require_on_cluster(self.caller, Operation::AlterConfigs)
                    .and_then(|()| check_broker(asked));
            }
            other => return Err(describe_configs::unsupported(other)),
        }
        if name.is_empty() {
            return Err(Failure::invalid_request(
                "the defaults of topics are those of the brokers: use --entity-type brokers --entity-default",
            ));
        }
        names::check(name)?;
        let topic = match names::topic(registry.map_err(Failure::clone)?, name) {
            Ok(topic) => topic,
            // In Kafka a bad setting takes precedence.
            Err(unknown) => return self.altered(TopicConfig::default(), asked).and(Err(unknown)),
        };
        let decide = |topic: &Topic| {
            let config = self.altered(topic.config().clone(), asked)?;
            Ok(if self.validate_only { TopicChange::Nothing } else { TopicChange::Alter(config) })
        };
        self.calls.change_topic(topic, decide).await.map(drop)
    }

    async fn alter_defaults(
        &self,
        registry: &Registry,
        changes: &[AlterableConfig],
    ) -> Result<(), Failure> {
        let lost =
            || Failure::new(ErrorCode::REQUEST_TIMED_OUT, "the internal topic is not there yet");
        let holder = cluster_defaults::holder(registry).ok_or_else(lost)?;
        let decide = |holder: &Topic| {
            let mut config = holder.config().clone();
            if self.resets_others {
                config.settings.retain(|name, _| cluster_defaults::named(name).is_none());
            }
            changes.iter().try_for_each(|change| apply_default(registry, &mut config, change))?;
            Ok(if self.validate_only { TopicChange::Nothing } else { TopicChange::Alter(config) })
        };
        self.calls.change_topic(holder, decide).await.map(drop)
    }

    fn altered(
        &self,
        mut config: TopicConfig,
        asked: &AlterConfigsResource,
    ) -> Result<TopicConfig, Failure> {
        if self.resets_others {
            // A tool that applies its own settings again knows nothing of a restore.
            SETTINGS
                .iter()
                .filter(|it| it.name != RETENTION_HOLD_SETTING)
                .for_each(|setting| setting.reset(&mut config));
        }
        let outcome = asked.configs.iter().try_for_each(|change| apply(&mut config, change));
        let version = self.calls.cluster.node.cluster_version();
        let outcome = outcome.and_then(|()| check_together(&config.settings, version));
        outcome.map(|()| config).map_err(Failure::invalid_config)
    }
}

async fn check_form(changes: &[AlterableConfig]) -> Result<(), Failure> {
    let mut seen = HashSet::new();
    for AlterableConfig { name, config_operation, value } in changes {
        consume_budget().await;
        let fault = match *config_operation {
            _ if !seen.insert(name) => "appears more than once".to_owned(),
            SET | APPEND | SUBTRACT if value.is_none() => "must not be null".to_owned(),
            SET..=SUBTRACT => continue,
            other => format!("has the operation {other}, but there are only {SET} to {SUBTRACT}"),
        };
        return Err(Failure::invalid_request(format!("setting {} {fault}", quoted(name))));
    }
    Ok(())
}

fn apply(config: &mut TopicConfig, change: &AlterableConfig) -> Result<(), String> {
    let value = change.value.as_deref().unwrap_or_default();
    match (change.config_operation, Setting::named(&change.name)) {
        (DELETE, Err(_)) => drop(config.settings.remove(&change.name)),
        (_, Err(unknown)) => return Err(unknown),
        (DELETE, Ok(setting)) => setting.reset(config),
        (SET, Ok(setting)) => setting.set(config, value)?,
        (_, Ok(setting)) if !setting.rule.is_list() => {
            return Err(format!("{} is no list, so it can only be set or deleted", setting.name));
        }
        (operation, Ok(setting)) => {
            let old =
                setting.stored(config).unwrap_or_else(|| setting.default_in(config).to_owned());
            let (mut seen, added): (HashSet<&str>, _) = match operation {
                APPEND => (HashSet::new(), value),
                _ => (items(value).collect(), ""),
            };
            let new: Vec<_> =
                items(&old).chain(items(added)).filter(|item| seen.insert(item)).collect();
            setting.set(config, &new.join(","))?;
        }
    }
    Ok(())
}

fn apply_default(
    registry: &Registry,
    config: &mut TopicConfig,
    change: &AlterableConfig,
) -> Result<(), Failure> {
    let (name, value) = (&change.name, change.value.as_deref().unwrap_or_default().trim());
    match change.config_operation {
        DELETE if cluster_defaults::named(name).is_some() => drop(config.settings.remove(name)),
        DELETE => {}
        _ if THROTTLES.contains(&name.as_str()) => check_of_broker(change)?,
        SET => {
            cluster_defaults::check(name, value, registry).map_err(Failure::invalid_request)?;
            config.settings.insert(name.clone(), value.to_owned());
        }
        _ => {
            let why = format!("{} is no list, so it can only be set or deleted", quoted(name));
            return Err(Failure::invalid_config(why));
        }
    }
    Ok(())
}

/// A broker stores no settings, so each deletion succeeds.
fn check_broker(asked: &AlterConfigsResource) -> Result<(), Failure> {
    let id = &asked.resource_name;
    if id.parse::<i32>().is_err() {
        return Err(Failure::invalid_request(format!("broker {}: its id is a number", quoted(id))));
    }
    asked.configs.iter().filter(|it| it.config_operation != DELETE).try_for_each(check_of_broker)
}

fn check_of_broker(change: &AlterableConfig) -> Result<(), Failure> {
    let (name, value) = (change.name.as_str(), change.value.as_deref().unwrap_or_default());
    let rule = match THROTTLES.contains(&name) {
        true if value.trim().parse::<u64>().is_ok() => return Ok(()),
        true => "it must be a number of bytes",
        false if cluster_defaults::named(name).is_some() => {
            "it can be set only for all brokers, with --entity-default"
        }
        false => "a single broker has no settings that clients can change",
    };
    Err(Failure::invalid_request(format!(
        "cannot set {} to {}: {rule}",
        quoted(name),
        quoted(value)
    )))
}
