//! Queries on the wire, and their answers.

use std::time::Duration;

use super::{at_most, index, leader_from_proto, millis, proto, term};
use crate::error::ReadError;
use crate::ids::{GroupId, LogIndex, NodeId};
use crate::limits::COMMAND_BYTES_MAX;
use crate::wire::WireError;
use crate::wire::message::{AnswerPart, Freshness, Query, QueryReply};

/// Stands for the full queue in a reader's error: the answering node does not send its name.
const REMOTE_QUEUE: &str = "a queue at another node";

pub(super) fn query_to_proto(query: Query) -> proto::Query {
    let Query { request_id, query, freshness } = query;
    proto::Query {
        request_id,
        query,
        is_stale: freshness.at_least().is_some(),
        of_feed: matches!(freshness, Freshness::Feed(_)),
        at_least: freshness.at_least().map_or(0, LogIndex::get),
        of_leader: freshness == Freshness::OfLeader,
    }
}

pub(super) fn query_from_proto(raw: proto::Query) -> Result<Query, WireError> {
    at_most("query length", raw.query.len() as u64, COMMAND_BYTES_MAX as u64)?;
    let at_least = index("at_least", raw.at_least)?;
    let freshness = match (raw.is_stale, raw.of_leader) {
        (true, _) if raw.of_feed => Freshness::Feed(at_least),
        (true, _) => Freshness::AtLeast(at_least),
        (false, true) => Freshness::OfLeader,
        (false, false) => Freshness::Latest,
    };
    Ok(Query { request_id: raw.request_id, query: raw.query, freshness })
}

pub(super) fn reply_to_proto(reply: QueryReply) -> proto::QueryReply {
    use proto::query_reply::Result as Proto;
    let result = match reply.result {
        Ok(AnswerPart { data, rest }) => Proto::Part(proto::AnswerPart { data, rest }),
        Err(ReadError::TimedOut { deadline, .. }) => {
            Proto::TimedOut(proto::TimedOut { deadline_ms: millis(deadline) })
        }
        Err(ReadError::Overloaded { .. }) => Proto::Overloaded(proto::Overloaded {}),
        Err(ReadError::Query { what, .. }) => Proto::Failed(what),
        Err(ReadError::Damaged { what, .. }) => Proto::Damaged(what),
        Err(ReadError::Faulted { .. }) => Proto::Faulted(proto::Faulted {}),
        Err(ReadError::Stopped { .. }) => Proto::Stopped(proto::Stopped {}),
    };
    proto::QueryReply {
        request_id: reply.request_id,
        term: reply.term.get(),
        leader: reply.leader.map_or(0, NodeId::get),
        applied: reply.applied.get(),
        result: Some(result),
    }
}

pub(super) fn reply_from_proto(
    raw: proto::QueryReply,
    group: GroupId,
) -> Result<QueryReply, WireError> {
    use proto::query_reply::Result as Proto;
    let result = match raw.result.ok_or(WireError::Missing { field: "result" })? {
        Proto::Part(proto::AnswerPart { data, rest }) => Ok(AnswerPart { data, rest }),
        Proto::TimedOut(raw) => {
            Err(ReadError::TimedOut { group, deadline: Duration::from_millis(raw.deadline_ms) })
        }
        Proto::Overloaded(_) => Err(ReadError::Overloaded { group, what: REMOTE_QUEUE }),
        Proto::Failed(what) => Err(ReadError::Query { group, what }),
        Proto::Damaged(what) => Err(ReadError::Damaged { group, what }),
        Proto::Faulted(_) => Err(ReadError::Faulted { group }),
        Proto::Stopped(_) => Err(ReadError::Stopped { group }),
    };
    Ok(QueryReply {
        request_id: raw.request_id,
        term: term("term", raw.term)?,
        leader: leader_from_proto(raw.leader),
        applied: index("applied", raw.applied)?,
        result,
    })
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};

    use super::*;
    use crate::ids::{ReplicaId, Term};
    use crate::wire::message::{Body, Envelope};
    use crate::wire::{append_envelope, decode_frame};

    const GROUP: GroupId = GroupId::new(5);

    fn passed(body: Body) -> Result<Vec<Envelope>, WireError> {
        let to_node = NodeId::new(7);
        let (from, to) = (ReplicaId::NONE, ReplicaId::new(2));
        let mut frame = BytesMut::new();
        let envelope = Envelope { group: GROUP, from, to, to_node, body };
        let charged = envelope.charged_bytes();
        append_envelope(&mut frame, envelope);
        assert!(frame.len() <= charged, "{} bytes, {charged} charged", frame.len());
        decode_frame(frame.freeze(), to_node)
    }

    fn survives(body: Body) {
        let envelopes = passed(body.clone()).expect("valid");
        assert_eq!(envelopes.into_iter().map(|e| e.body).collect::<Vec<_>>(), [body]);
    }

    #[test]
    fn queries_survive_the_way() {
        let later = Freshness::AtLeast(LogIndex::new(1 << 60));
        for freshness in
            [Freshness::Latest, Freshness::OfLeader, later, Freshness::Feed(LogIndex::new(7))]
        {
            let query = Bytes::from_static(b"key");
            survives(Body::Query(Query { request_id: u64::MAX, query, freshness }));
        }
    }

    #[test]
    fn answers_survive_the_way() {
        let (group, deadline, what) = (GROUP, Duration::from_millis(1_500), "x".repeat(300));
        let results = [
            Ok(AnswerPart { data: vec![1; 1_000].into(), rest: u64::MAX }),
            Err(ReadError::TimedOut { group, deadline }),
            Err(ReadError::Overloaded { group, what: REMOTE_QUEUE }),
            Err(ReadError::Query { group, what: what.clone() }),
            Err(ReadError::Damaged { group, what }),
            Err(ReadError::Faulted { group }),
            Err(ReadError::Stopped { group }),
        ];
        for (result, leader) in results.into_iter().zip([None, Some(NodeId::new(3))].iter().cycle())
        {
            let (term, leader, applied) = (Term::new(1 << 60), *leader, LogIndex::new(1 << 60));
            let reply = QueryReply { request_id: 9, term, leader, applied, result };
            survives(Body::QueryReply(reply));
        }
    }

    #[test]
    fn a_query_is_no_longer_than_a_command() {
        let query = Bytes::from(vec![0; COMMAND_BYTES_MAX + 1]);
        let query = Query { request_id: 1, query, freshness: Freshness::Latest };
        let refused = WireError::OutOfRange {
            field: "query length",
            value: COMMAND_BYTES_MAX as u64 + 1,
            max: COMMAND_BYTES_MAX as u64,
        };
        assert_eq!(passed(Body::Query(query)), Err(refused));
    }
}
