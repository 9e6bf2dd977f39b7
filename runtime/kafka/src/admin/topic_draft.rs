//! A topic that a client asks for, after its checks: name, settings, then replicas, in Kafka's order.
//!
//! Not here: the caller's rights and the creation (`create_topics`); whether the nodes have room (the runtime's planner).

use std::collections::{BTreeMap, HashMap};

use polyraft::{NodeId, Registry, Spread, TopicConfig, TopicSpec};
use tokio::task::coop::consume_budget;

use super::failure::Failure;
use super::{names, replica_order, replicas};
use crate::cluster::{Cluster, PARTITION_KIND};
use crate::protocol::ErrorCode;
use crate::protocol::create_topics::CreatableTopic;
use crate::topic_settings::cluster_defaults::ClusterDefaults;
use crate::topic_settings::{Setting, check_together};

/// Stands for the server's default of partitions or replicas.
const DEFAULT: i16 = -1;

/// A topic that is ready to be created.
#[derive(Debug, Clone)]
pub struct TopicDraft {
    name: String,
    pub partitions: u32,
    pub config: TopicConfig,
    /// The nodes of all partitions, or of none.
    pins: BTreeMap<u32, Vec<NodeId>>,
}

impl TopicDraft {
    pub fn into_spec(self) -> TopicSpec {
        let spec = TopicSpec::new(self.name, PARTITION_KIND)
            .partitions(self.partitions)
            .config(self.config);
        self.pins.into_iter().fold(spec, |spec, (index, nodes)| spec.pin(index, nodes))
    }
}

/// How many partitions a client asks for; 0 if its number is invalid.
pub fn partitions(cluster: &Cluster, registry: &Registry, asked: &CreatableTopic) -> usize {
    match asked.num_partitions {
        _ if !asked.assignments.is_empty() => asked.assignments.len(),
        count if count == i32::from(DEFAULT) => cluster.default_partitions(registry) as usize,
        count => count.try_into().unwrap_or(0),
    }
}

/// Checks the topics of one request.
pub struct Drafter<'a> {
    cluster: &'a Cluster,
    registry: &'a Registry,
    /// Names by their spelling without dots. Kafka does not let two names differ only in `.` and `_`, so such topics could not
    /// be mirrored to it.
    spellings: HashMap<String, String>,
}

impl<'a> Drafter<'a> {
    pub async fn new(cluster: &'a Cluster, registry: &'a Registry) -> Self {
        let mut spellings = HashMap::new();
        for topic in names::topics(registry) {
            consume_budget().await;
            spellings.insert(without_dots(topic.name()), topic.name().to_owned());
        }
        Self { cluster, registry, spellings }
    }

    pub fn draft(&mut self, asked: &CreatableTopic) -> Result<TopicDraft, Failure> {
        self.check_name(&asked.name)?;
        // Bad settings take precedence, but one of them is limited by the number of voters.
        let settings = config_of(asked, u8::MAX)?.settings;
        check_together(&settings, self.registry.version()).map_err(Failure::invalid_config)?;
        let pins = self.pins(asked)?;
        let factor = match asked.replication_factor {
            DEFAULT => ClusterDefaults::of(self.registry).replicas().unwrap_or(DEFAULT),
            factor => factor,
        };
        let voters = match (pins.get(&0), factor) {
            (Some(nodes), _) => nodes.len() as u8,
            (None, DEFAULT) => self.cluster.default_voters(),
            (None, factor) => replicas::check_factor(self.registry, factor)?,
        };
        let partitions = partitions(self.cluster, self.registry, asked) as u32;
        if partitions == 0 {
            let rule = "a topic has at least 1; -1 selects the default";
            let why = format!("{} partitions: {rule}", asked.num_partitions);
            return Err(Failure::new(ErrorCode::INVALID_PARTITIONS, why));
        }
        let mut config = config_of(asked, voters)?;
        let is_default = pins.is_empty() && factor == DEFAULT;
        config.voters_max = is_default.then_some(crate::cluster::DEFAULT_VOTERS);
        config.repairs_pinned = !pins.is_empty();
        replica_order::store(&mut config, pins.iter().map(|(index, nodes)| (*index, &nodes[..])));
        self.spellings.insert(without_dots(&asked.name), asked.name.clone());
        Ok(TopicDraft { name: asked.name.clone(), partitions, config, pins })
    }

    fn check_name(&self, name: &str) -> Result<(), Failure> {
        names::check(name)?;
        if names::is_reserved(name) {
            return Err(Failure::invalid_request(format!("the topic name {name:?} is reserved")));
        }
        if let Some(topic) = self.registry.topic(name) {
            let why = match topic.kind() {
                // Some clients look for Kafka's words.
                PARTITION_KIND => format!("Topic '{name}' already exists."),
                kind => format!(
                    "topic {name:?} already exists, and its kind is {kind:?}, not {PARTITION_KIND:?}"
                ),
            };
            return Err(Failure::new(ErrorCode::TOPIC_ALREADY_EXISTS, why));
        }
        let Some(other) = self.spellings.get(&without_dots(name)) else { return Ok(()) };
        let why =
            format!("topic name {name:?} collides with {other:?}: '.' and '_' count as equal");
        Err(Failure::new(ErrorCode::INVALID_TOPIC_EXCEPTION, why))
    }

    fn pins(&self, asked: &CreatableTopic) -> Result<BTreeMap<u32, Vec<NodeId>>, Failure> {
        let (partitions, factor) = (asked.num_partitions, asked.replication_factor);
        let count = asked.assignments.len();
        if count > 0 && (partitions, factor) != (DEFAULT.into(), DEFAULT) {
            let given = format!("{partitions} partitions and replication factor {factor}");
            return Err(Failure::invalid_request(format!(
                "{given}: with an assignment both must be -1"
            )));
        }
        let mut pins = BTreeMap::<u32, Vec<NodeId>>::new();
        for assignment in &asked.assignments {
            let (index, voters) = (assignment.partition_index, pins.values().next().map(Vec::len));
            let nodes = replicas::check_list(self.registry, &assignment.broker_ids, voters)?;
            let is_in_range = usize::try_from(index).is_ok_and(|index| index < count);
            if !is_in_range || pins.insert(index as u32, nodes).is_some() {
                let rule = format!("the assignment must have each index below {count} once");
                return Err(Failure::invalid_assignment(format!("partition {index}: {rule}")));
            }
        }
        Ok(pins)
    }
}

fn config_of(asked: &CreatableTopic, voters: u8) -> Result<TopicConfig, Failure> {
    let mut config = TopicConfig::default();
    config.spread = Spread::voters(voters);
    let outcome = asked.configs.iter().try_for_each(|entry| {
        let setting = Setting::named(&entry.name)?;
        let value =
            entry.value.as_ref().ok_or_else(|| format!("{} must not be null", entry.name))?;
        setting.set(&mut config, value)
    });
    outcome.map(|()| config).map_err(Failure::invalid_config)
}

fn without_dots(name: &str) -> String {
    name.replace('.', "_")
}
