use std::collections::{BTreeMap, BTreeSet};

use polyraft::{Registry, Topic, TopicId};
use polyraft_service::mutation::Mutation;
use tokio::sync::OnceCell;
use tokio::task::consume_budget;

use super::{Current, Found, WITH_IDS, check_sight, code, has_partitions, partition_id};
use crate::cluster::TopicKey;
use crate::consumers::commands::{PartitionOffset, Partitions, Question};
use crate::consumers::coordinator::Coordinator;
use crate::consumers::coordinators::Coordinators;
use crate::consumers::limits::PAGE_ROWS_MAX;
use crate::consumers::rows::{Offset, PartitionId};
use crate::protocol::ErrorCode;
use crate::protocol::offset_fetch::*;
use crate::security::{Caller, Resource};

/// From this version on, clients know `UNSTABLE_OFFSET_COMMIT`.
const WITH_STABLE_OFFSETS: i16 = 7;
/// From this version on, a request has a list of groups.
const WITH_MANY_GROUPS: i16 = 8;

type Topics = Vec<OffsetFetchResponseTopics>;

/// One request. Its groups share one read of the registry.
struct Fetch<'a> {
    coordinators: &'a Coordinators,
    caller: &'a Caller,
    has_ids: bool,
    /// Whether an offset that an open transaction may replace is an error.
    requires_stable: bool,
    found: Found,
    current: OnceCell<Current>,
}

impl Coordinators {
    /// For each group, the offsets of the named partitions, or all.
    pub async fn offset_fetch(
        &self,
        caller: &Caller,
        version: i16,
        request: OffsetFetchRequest,
    ) -> OffsetFetchResponse {
        let (found, current, has_ids) = (Found::new(), OnceCell::new(), version >= WITH_IDS);
        let requires_stable = request.require_stable && !Mutation::StableUnchecked.is_on();
        let mut fetch =
            Fetch { coordinators: self, caller, has_ids, requires_stable, found, current };
        if version < WITH_MANY_GROUPS {
            return fetch.only_group(request, version).await;
        }
        let (mut response, mut named) = (OffsetFetchResponse::default(), BTreeSet::new());
        for asked in request.groups.iter().filter(|it| named.insert(&it.group_id)) {
            let (topics, error_code) = match fetch.group(&asked.group_id, &asked.topics).await {
                Ok(topics) => (topics, ErrorCode::NONE),
                Err(error) => (beside_error(&asked.topics, error, version), error),
            };
            let group_id = asked.group_id.clone();
            response.groups.push(OffsetFetchResponseGroup { group_id, topics, error_code });
            consume_budget().await;
        }
        response
    }
}

impl Fetch<'_> {
    /// In the layout of the early versions.
    async fn only_group(
        &mut self,
        request: OffsetFetchRequest,
        version: i16,
    ) -> OffsetFetchResponse {
        let newer = |OffsetFetchRequestTopic { name, partition_indexes }| {
            OffsetFetchRequestTopics { name, topic_id: 0, partition_indexes }
        };
        let asked = request.topics.map(|topics| Vec::from_iter(topics.into_iter().map(newer)));
        let (topics, error_code) = match self.group(&request.group_id, &asked).await {
            Ok(topics) => (topics, ErrorCode::NONE),
            Err(error) => (beside_error(&asked, error, version), error),
        };
        let partition = |it: OffsetFetchResponsePartitions| OffsetFetchResponsePartition {
            partition_index: it.partition_index,
            committed_offset: it.committed_offset,
            committed_leader_epoch: it.committed_leader_epoch,
            metadata: it.metadata,
            error_code: it.error_code,
        };
        let topics = topics.into_iter().map(|it| OffsetFetchResponseTopic {
            name: it.name,
            partitions: it.partitions.into_iter().map(partition).collect(),
        });
        OffsetFetchResponse { topics: topics.collect(), error_code, ..Default::default() }
    }

    async fn group(
        &mut self,
        group: &str,
        topics: &Option<Vec<OffsetFetchRequestTopics>>,
    ) -> Result<Topics, ErrorCode> {
        check_sight(self.caller, group)?;
        let coordinator = self.coordinators.find_once(group, &mut self.found).await?;
        let current = self.current.get_or_init(|| self.coordinators.current_registry()).await;
        match topics {
            Some(topics) => self.named(&coordinator, group, current, topics).await,
            None => self.all(&coordinator, group, current).await,
        }
    }

    fn may_see(&self, topic: &str) -> bool {
        self.caller.may_see(Resource::Topic(topic))
    }

    async fn named(
        &self,
        coordinator: &Coordinator,
        group: &str,
        current: &Current,
        topics: &[OffsetFetchRequestTopics],
    ) -> Result<Topics, ErrorCode> {
        let (mut seen, mut hidden, mut ids, mut has_all) =
            (Vec::new(), Vec::new(), BTreeSet::new(), true);
        for asked in topics {
            let key = TopicKey::of(self.has_ids, &asked.name, asked.topic_id);
            let topic = key.find_if(&current.registry, |name| self.may_see(name));
            has_all &= code(topic) == ErrorCode::TOPIC_AUTHORIZATION_FAILED
                || has_partitions(&current.registry, key, &asked.partition_indexes);
            match topic {
                Ok(_) | Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {
                    seen.push((asked, topic.ok()))
                }
                Err(error) => hidden.push(refused(asked, error)),
            }
            ids.extend(
                asked.partition_indexes.iter().filter_map(|it| partition_id(topic.ok(), *it)),
            );
            consume_budget().await;
        }
        current.get(|_| has_all)?;
        let (mut offsets, mut answers) =
            (self.read_named(coordinator, group, ids).await?, Vec::new());
        for (asked, topic) in seen {
            answers.push(answer_named(asked, topic, &mut offsets));
            consume_budget().await;
        }
        answers.append(&mut hidden);
        Ok(answers)
    }

    async fn all(
        &self,
        coordinator: &Coordinator,
        group: &str,
        current: &Current,
    ) -> Result<Topics, ErrorCode> {
        let (mut by_topic, mut after) = (BTreeMap::<_, Vec<_>>::new(), None);
        loop {
            let page = coordinator.read(Question::AllOffsets(()).of(group, after)).await?;
            for PartitionOffset { partition, offset } in page.offsets {
                let stored = self.unless_unstable(&page.unstable, partition, Some(offset));
                let answer = fetched(partition.index as i32, stored);
                by_topic.entry(TopicId::new(partition.topic())).or_default().push(answer);
            }
            after = page.last;
            if after.is_none() {
                break;
            }
        }
        let has_all = |it: &Registry| by_topic.keys().all(|id| it.topic_by_id(*id).is_some());
        let registry = current.get(has_all)?;
        let topics = by_topic.into_iter().filter_map(|(id, partitions)| {
            let name = registry.topic_by_id(id)?.name().to_owned();
            self.may_see(&name).then_some(OffsetFetchResponseTopics {
                name,
                topic_id: id.get(),
                partitions,
            })
        });
        Ok(topics.collect())
    }

    fn unless_unstable(
        &self,
        unstable: &[PartitionId],
        partition: PartitionId,
        offset: Option<Offset>,
    ) -> Stored {
        match self.requires_stable && unstable.binary_search(&partition).is_ok() {
            true => Err(ErrorCode::UNSTABLE_OFFSET_COMMIT),
            false => Ok(offset),
        }
    }

    async fn read_named(
        &self,
        coordinator: &Coordinator,
        group: &str,
        ids: BTreeSet<PartitionId>,
    ) -> Result<Untaken, ErrorCode> {
        let mut offsets = BTreeMap::new();
        for ids in Vec::from_iter(ids).chunks(PAGE_ROWS_MAX) {
            let question = Question::Offsets(Partitions { partitions: ids.to_vec() });
            let page = coordinator.read(question.of(group, None)).await?;
            let mut found =
                BTreeMap::from_iter(page.offsets.into_iter().map(|it| (it.partition, it.offset)));
            let stored = ids
                .iter()
                .map(|id| (*id, self.unless_unstable(&page.unstable, *id, found.remove(id))));
            offsets.extend(stored.filter(|(_, it)| *it != Ok(None)).map(|(id, it)| (id, Some(it))));
        }
        Ok(offsets)
    }
}

/// A partition's offset, if it has one.
type Stored = Result<Option<Offset>, ErrorCode>;
/// Each is to be taken once.
type Untaken = BTreeMap<PartitionId, Option<Stored>>;

fn answer_named(
    asked: &OffsetFetchRequestTopics,
    topic: Option<&Topic>,
    offsets: &mut Untaken,
) -> OffsetFetchResponseTopics {
    let partitions = asked.partition_indexes.iter().filter_map(|&index| {
        let offset = match partition_id(topic, index).and_then(|id| offsets.get_mut(&id)) {
            Some(offset) => offset.take()?,
            None => Ok(None),
        };
        Some(fetched(index, offset))
    });
    let (name, topic_id) = (asked.name.clone(), asked.topic_id);
    OffsetFetchResponseTopics { name, topic_id, partitions: partitions.collect() }
}

/// The partitions in the answer for a group that has an `error`.
fn beside_error(
    asked: &Option<Vec<OffsetFetchRequestTopics>>,
    error: ErrorCode,
    version: i16,
) -> Topics {
    let code = match error {
        // Version 1 has no code for the whole response.
        _ if version < 2 => error,
        // librdkafka asks again only if a partition has this code. Without it, its consumer keeps its partitions and never
        // reads them. Other clients go by the group's error.
        ErrorCode::NOT_COORDINATOR
        | ErrorCode::COORDINATOR_NOT_AVAILABLE
        | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            if version >= WITH_STABLE_OFFSETS =>
        {
            ErrorCode::UNSTABLE_OFFSET_COMMIT
        }
        _ => return Vec::new(),
    };
    asked.iter().flatten().map(|it| refused(it, code)).collect()
}

fn refused(asked: &OffsetFetchRequestTopics, error: ErrorCode) -> OffsetFetchResponseTopics {
    let partitions = asked.partition_indexes.iter().map(|index| fetched(*index, Err(error)));
    let (name, topic_id) = (asked.name.clone(), asked.topic_id);
    OffsetFetchResponseTopics { name, topic_id, partitions: partitions.collect() }
}

fn fetched(partition_index: i32, stored: Stored) -> OffsetFetchResponsePartitions {
    let error_code = stored.as_ref().err().copied().unwrap_or_default();
    let offset = stored.ok().flatten().unwrap_or_else(|| Offset {
        offset: -1,
        leader_epoch: -1,
        ..Offset::default()
    });
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: offset.offset,
        committed_leader_epoch: offset.leader_epoch,
        metadata: Some(offset.metadata),
        error_code,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moved_coordinator_makes_librdkafka_ask_again_and_a_refusal_does_not() {
        let topic =
            OffsetFetchRequestTopics { name: "t".into(), topic_id: 0, partition_indexes: vec![3] };
        let codes = |error, version| {
            let topics = beside_error(&Some(vec![topic.clone()]), error, version);
            Vec::from_iter(topics.iter().flat_map(|it| &it.partitions).map(|it| it.error_code))
        };
        assert_eq!(codes(ErrorCode::NOT_COORDINATOR, 9), [ErrorCode::UNSTABLE_OFFSET_COMMIT]);
        assert_eq!(codes(ErrorCode::NOT_COORDINATOR, 6), []);
        assert_eq!(codes(ErrorCode::NOT_COORDINATOR, 1), [ErrorCode::NOT_COORDINATOR]);
        assert_eq!(codes(ErrorCode::GROUP_AUTHORIZATION_FAILED, 9), []);
    }
}
