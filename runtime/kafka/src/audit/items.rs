//! What each request that changes something says in the audit log. Names are quoted, so none can pass for another item.

use std::collections::HashMap;
use std::hash::Hash;
use std::rc::Rc;

use super::{Audited, Item};
use crate::protocol::ErrorCode;
use crate::protocol::alter_configs::{AlterConfigsRequest, AlterConfigsResponse};
use crate::protocol::alter_partition_reassignments::*;
use crate::protocol::alter_user_scram_credentials::*;
use crate::protocol::create_acls::*;
use crate::protocol::create_partitions::*;
use crate::protocol::create_topics::*;
use crate::protocol::delete_acls::*;
use crate::protocol::delete_groups::*;
use crate::protocol::delete_records::*;
use crate::protocol::delete_topics::*;
use crate::protocol::elect_leaders::*;
use crate::protocol::incremental_alter_configs::{
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use crate::protocol::offset_delete::*;
use crate::security::Operation;

const SHORT_BYTES_MAX: usize = 256;

/// The words of each item that was asked for, with the code that the response has under its key.
fn joined<K: Hash + Eq>(
    asked: impl Iterator<Item = (K, String)>,
    answered: impl Iterator<Item = (K, ErrorCode)>,
    otherwise: ErrorCode,
) -> impl Iterator<Item = Item> {
    let mut codes = HashMap::new();
    for (key, code) in answered {
        // Of an item that is asked for twice, a success counts.
        codes
            .entry(key)
            .and_modify(|known| {
                if code == ErrorCode::NONE {
                    *known = code;
                }
            })
            .or_insert(code);
    }
    asked.map(move |(key, words)| (words, codes.get(&key).copied().unwrap_or(otherwise)))
}

/// A client may send a setting of Kafka's brokers that holds a secret.
fn settings<'a>(settings: impl Iterator<Item = (&'a String, String)>) -> String {
    let is_secret =
        |name: &str| ["password", "secret", "jaas", "ssl."].iter().any(|it| name.contains(it));
    let told = |(name, value): (&String, String)| match is_secret(name) {
        true => format!(", {name:?} (not shown)"),
        false => format!(", {name:?} {value}"),
    };
    settings.map(told).collect()
}

/// For a name that is repeated with each of its partitions. It keeps all of a topic's.
fn short(name: &str) -> Rc<str> {
    let quoted = format!("{:?}", String::from_iter(name.chars().take(SHORT_BYTES_MAX + 1)));
    match quoted.len() <= SHORT_BYTES_MAX + 2 {
        true => quoted.into(),
        false => "(a long name)".into(),
    }
}

fn set_to(value: &Option<String>) -> String {
    format!("= {:?}", value.as_deref().unwrap_or_default())
}

fn resource(resource_type: i8, name: &str) -> String {
    match (resource_type, name) {
        (4, "") => "the cluster".to_owned(),
        (4, _) => format!("broker {name:?}"),
        (2, _) => format!("topic {name:?}"),
        _ => format!("resource {name:?} of type {resource_type}"),
    }
}

fn acl(
    principal: &str,
    operation: i8,
    (resource_type, pattern_type): (i8, i8),
    name: &str,
) -> String {
    let operation = Operation::from_code(operation.into())
        .map_or(operation.to_string(), |it| format!("{it:?}"));
    let kind = match resource_type {
        2 => "topic",
        3 => "group",
        4 => "cluster",
        5 => "transactional id",
        _ => "other",
    };
    let prefix = if pattern_type == 4 { " prefix" } else { "" };
    format!("{principal:?}: {operation} on {kind}{prefix} {name:?}")
}

impl Audited for CreateTopicsRequest {
    fn items<'a>(&'a self, response: &'a CreateTopicsResponse) -> impl Iterator<Item = Item> {
        let asked = self.topics.iter().filter(|_| !self.validate_only).map(|topic| {
            let settings = settings(topic.configs.iter().map(|it| (&it.name, set_to(&it.value))));
            (&topic.name, format!("topic {:?}{settings}", topic.name))
        });
        let answered = response.topics.iter().map(|it| (&it.name, it.error_code));
        joined(asked, answered, ErrorCode::UNKNOWN_SERVER_ERROR)
    }
}

impl Audited for DeleteTopicsRequest {
    fn items<'a>(&'a self, response: &'a DeleteTopicsResponse) -> impl Iterator<Item = Item> {
        let item = |it: &DeletableTopicResult| match &it.name {
            Some(name) => (format!("topic {name:?}"), it.error_code),
            None => (format!("topic {:032x}", it.topic_id), it.error_code),
        };
        response.responses.iter().map(item)
    }
}

impl Audited for CreatePartitionsRequest {
    fn items<'a>(&'a self, response: &'a CreatePartitionsResponse) -> impl Iterator<Item = Item> {
        let asked = self.topics.iter().filter(|_| !self.validate_only);
        let asked =
            asked.map(|it| (&it.name, format!("topic {:?} to {} partitions", it.name, it.count)));
        let answered = response.results.iter().map(|it| (&it.name, it.error_code));
        joined(asked, answered, ErrorCode::UNKNOWN_SERVER_ERROR)
    }
}

impl Audited for AlterConfigsRequest {
    fn items<'a>(&'a self, response: &'a AlterConfigsResponse) -> impl Iterator<Item = Item> {
        let asked = self.resources.iter().filter(|_| !self.validate_only).map(|it| {
            let settings = settings(it.configs.iter().map(|it| (&it.name, set_to(&it.value))));
            let words =
                resource(it.resource_type, &it.resource_name) + &settings + ", all others reset";
            ((it.resource_type, &it.resource_name), words)
        });
        let answered = response.responses.iter();
        let answered = answered.map(|it| ((it.resource_type, &it.resource_name), it.error_code));
        joined(asked, answered, ErrorCode::UNKNOWN_SERVER_ERROR)
    }
}

impl Audited for IncrementalAlterConfigsRequest {
    fn items<'a>(
        &'a self,
        response: &'a IncrementalAlterConfigsResponse,
    ) -> impl Iterator<Item = Item> {
        let asked = self.resources.iter().filter(|_| !self.validate_only).map(|it| {
            let changes = it.configs.iter().map(|it| match it.config_operation {
                1 => (&it.name, "reset".to_owned()),
                2 => (&it.name, format!("+{}", set_to(&it.value))),
                3 => (&it.name, format!("-{}", set_to(&it.value))),
                _ => (&it.name, set_to(&it.value)),
            });
            let words = resource(it.resource_type, &it.resource_name) + &settings(changes);
            ((it.resource_type, &it.resource_name), words)
        });
        let answered = response.responses.iter();
        let answered = answered.map(|it| ((it.resource_type, &it.resource_name), it.error_code));
        joined(asked, answered, ErrorCode::UNKNOWN_SERVER_ERROR)
    }
}

impl Audited for DeleteRecordsRequest {
    fn items<'a>(&'a self, response: &'a DeleteRecordsResponse) -> impl Iterator<Item = Item> {
        let asked = self.topics.iter().flat_map(|topic| {
            let name = short(&topic.name);
            topic.partitions.iter().map(move |it| {
                let (index, offset) = (it.partition_index, it.offset);
                (
                    (name.clone(), index),
                    format!("topic {name} partition {index} below offset {offset}"),
                )
            })
        });
        let answered = response.topics.iter().flat_map(|topic| {
            let name = short(&topic.name);
            topic
                .partitions
                .iter()
                .map(move |it| ((name.clone(), it.partition_index), it.error_code))
        });
        joined(asked, answered, ErrorCode::UNKNOWN_SERVER_ERROR)
    }
}

impl Audited for DeleteGroupsRequest {
    fn items<'a>(&'a self, response: &'a DeleteGroupsResponse) -> impl Iterator<Item = Item> {
        response.results.iter().map(|it| (format!("group {:?}", it.group_id), it.error_code))
    }
}

impl Audited for OffsetDeleteRequest {
    fn items<'a>(&'a self, response: &'a OffsetDeleteResponse) -> impl Iterator<Item = Item> {
        let group = short(&self.group_id);
        let has_failed = response.error_code != ErrorCode::NONE;
        let whole = has_failed.then(|| (format!("group {group}"), response.error_code));
        let items = response.topics.iter().flat_map(move |topic| {
            let words = format!("group {group} on topic {} partition", short(&topic.name));
            topic
                .partitions
                .iter()
                .map(move |it| (format!("{words} {}", it.partition_index), it.error_code))
        });
        items.chain(whole)
    }
}

impl Audited for ElectLeadersRequest {
    fn items<'a>(&'a self, response: &'a ElectLeadersResponse) -> impl Iterator<Item = Item> {
        let items = response.replica_election_results.iter().flat_map(|topic| {
            let words = format!("topic {} partition", short(&topic.topic));
            topic
                .partition_result
                .iter()
                .map(move |it| (format!("{words} {}", it.partition_id), it.error_code))
        });
        let has_failed = response.error_code != ErrorCode::NONE;
        items.chain(has_failed.then(|| ("all".into(), response.error_code)))
    }
}

impl Audited for AlterPartitionReassignmentsRequest {
    fn items<'a>(
        &'a self,
        response: &'a AlterPartitionReassignmentsResponse,
    ) -> impl Iterator<Item = Item> {
        let asked = self.topics.iter().flat_map(|topic| {
            let name = short(&topic.name);
            topic.partitions.iter().map(move |it| {
                let index = it.partition_index;
                let target =
                    it.replicas.as_ref().map_or("back".to_owned(), |it| format!("to {it:?}"));
                ((name.clone(), index), format!("topic {name} partition {index} {target}"))
            })
        });
        let answered = response.responses.iter().flat_map(|topic| {
            let name = short(&topic.name);
            topic
                .partitions
                .iter()
                .map(move |it| ((name.clone(), it.partition_index), it.error_code))
        });
        joined(asked, answered, response.error_code)
    }
}

impl Audited for CreateAclsRequest {
    fn items<'a>(&'a self, response: &'a CreateAclsResponse) -> impl Iterator<Item = Item> {
        let item = |(it, result): (&AclCreation, &AclCreationResult)| {
            let types = (it.resource_type, it.resource_pattern_type);
            (acl(&it.principal, it.operation, types, &it.resource_name), result.error_code)
        };
        self.creations.iter().zip(&response.results).map(item)
    }
}

impl Audited for DeleteAclsRequest {
    fn items<'a>(&'a self, response: &'a DeleteAclsResponse) -> impl Iterator<Item = Item> {
        response.filter_results.iter().flat_map(|result| {
            let matching = result.matching_acls.iter().map(|it| {
                let types = (it.resource_type, it.pattern_type);
                (acl(&it.principal, it.operation, types, &it.resource_name), it.error_code)
            });
            let has_failed = result.error_code != ErrorCode::NONE;
            matching.chain(has_failed.then(|| ("a filter".into(), result.error_code)))
        })
    }
}

impl Audited for AlterUserScramCredentialsRequest {
    fn items<'a>(
        &'a self,
        response: &'a AlterUserScramCredentialsResponse,
    ) -> impl Iterator<Item = Item> {
        let deleted = self.deletions.iter().map(|it| (&it.name, "loses"));
        let set = self.upsertions.iter().map(|it| (&it.name, "gets"));
        let asked = deleted
            .chain(set)
            .map(|(name, verb)| (name, format!("user {name:?} {verb} a password")));
        let answered = response.results.iter().map(|it| (&it.user, it.error_code));
        joined(asked, answered, ErrorCode::UNKNOWN_SERVER_ERROR)
    }
}
