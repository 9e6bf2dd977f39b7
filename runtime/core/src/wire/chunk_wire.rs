//! Chunks on the wire: the bytes of one [`Chunk`] of a snapshot, with their checksum.

use bytes::Bytes;
use prost::Message as _;

use crate::crc;
use crate::entry::Configuration;
use crate::ids::{LogIndex, NodeId, ReplicaId, Term};
use crate::ports::{Chunk, Cut, KeyRange};
use crate::wire::{WireError, proto};

const CRC_BYTES: usize = size_of::<u32>();

impl Chunk {
    /// The chunk's bytes, the last four of which are the CRC-32C of the others.
    pub fn encode(self) -> Bytes {
        let row = |(key, value): (Bytes, Option<Bytes>)| proto::CopyRow { key, value };
        let chunk = proto::CopyChunk {
            range: self
                .range
                .map(|range| proto::CopyRange { after: range.after, upto: range.upto }),
            rows: self.rows.into_iter().map(row).collect(),
            cut: self.cut.map(cut_to_proto),
        };
        let mut bytes = chunk.encode_to_vec();
        let crc = crc::of(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes.into()
    }

    /// Reads a chunk. Rows are slices of `bytes`.
    ///
    /// # Errors
    /// The bytes are not what a correct peer sends.
    pub fn decode(mut bytes: Bytes) -> Result<Self, WireError> {
        let crc = bytes.split_off(bytes.len().saturating_sub(CRC_BYTES));
        if crc[..] != crc::of(&bytes).to_le_bytes() {
            return Err(WireError::Checksum);
        }
        let raw = proto::CopyChunk::decode(bytes)?;
        if raw.rows.iter().any(|row| row.key.is_empty()) {
            return Err(WireError::Missing { field: "key" });
        }
        Ok(Self {
            range: raw.range.map(|range| KeyRange { after: range.after, upto: range.upto }),
            rows: raw.rows.into_iter().map(|row| (row.key, row.value)).collect(),
            cut: raw.cut.map(cut_from_proto).transpose()?,
        })
    }
}

fn cut_to_proto(cut: Cut) -> proto::CopyCut {
    let ids = |replicas: &[ReplicaId]| replicas.iter().map(|replica| replica.get()).collect();
    let Cut { applied, term, configuration } = cut;
    let member =
        |m: &crate::entry::Member| proto::Member { replica: m.replica.get(), node: m.node.get() };
    proto::CopyCut {
        applied: applied.get(),
        term: term.get(),
        configuration: Some(proto::CopyConfiguration {
            index: configuration.index.get(),
            members: configuration.members.iter().map(member).collect(),
            voters: ids(&configuration.voters),
            learners: ids(&configuration.learners),
            voters_outgoing: ids(&configuration.voters_outgoing),
            learners_next: ids(&configuration.learners_next),
            auto_leave: configuration.auto_leave,
        }),
    }
}

fn cut_from_proto(raw: proto::CopyCut) -> Result<Cut, WireError> {
    let configuration = raw.configuration.ok_or(WireError::Missing { field: "configuration" })?;
    let ids = |ids: Vec<u64>| ids.into_iter().map(replica).collect::<Result<Vec<_>, _>>();
    let member = |m: proto::Member| match m.node {
        0 => Err(WireError::ZeroId { field: "node" }),
        node => Ok(crate::entry::Member { replica: replica(m.replica)?, node: NodeId::new(node) }),
    };
    let configuration = Configuration {
        index: ordinal("configuration", configuration.index).map(LogIndex::new)?,
        members: configuration.members.into_iter().map(member).collect::<Result<_, _>>()?,
        voters: ids(configuration.voters)?,
        learners: ids(configuration.learners)?,
        voters_outgoing: ids(configuration.voters_outgoing)?,
        learners_next: ids(configuration.learners_next)?,
        auto_leave: configuration.auto_leave,
    };
    if configuration.voters.is_empty() {
        return Err(WireError::Missing { field: "voters" });
    }
    if raw.applied == 0 || raw.term == 0 {
        return Err(WireError::ZeroId { field: "cut" });
    }
    Ok(Cut {
        applied: ordinal("cut", raw.applied).map(LogIndex::new)?,
        term: ordinal("term", raw.term).map(Term::new)?,
        configuration,
    })
}

fn replica(id: u64) -> Result<ReplicaId, WireError> {
    if id == 0 { Err(WireError::ZeroId { field: "replica" }) } else { Ok(ReplicaId::new(id)) }
}

fn ordinal(field: &'static str, value: u64) -> Result<u64, WireError> {
    let max = crate::wire::ORDINAL_MAX;
    if value > max { Err(WireError::OutOfRange { field, value, max }) } else { Ok(value) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::entry::Member;

    fn chunk() -> Chunk {
        let member = |id| Member { replica: ReplicaId::new(100 + id), node: NodeId::new(id) };
        let configuration = Configuration {
            index: LogIndex::new(7),
            auto_leave: true,
            learners: vec![ReplicaId::new(104)],
            voters_outgoing: vec![ReplicaId::new(102)],
            learners_next: vec![ReplicaId::new(103)],
            ..Configuration::initial(vec![member(1), member(2)])
        };
        Chunk {
            range: Some(KeyRange { after: "a".into(), upto: Some("c".into()) }),
            rows: vec![("b".into(), Some(Bytes::new())), ("c".into(), None)],
            cut: Some(Cut { applied: LogIndex::new(9), term: Term::new(3), configuration }),
        }
    }

    #[test]
    fn a_chunk_arrives_as_it_was_sent() {
        for chunk in [chunk(), Chunk::default()] {
            assert_eq!(Chunk::decode(chunk.clone().encode()), Ok(chunk));
        }
    }

    #[test]
    fn a_cut_without_voters_or_before_the_first_entry_is_refused() {
        let broken = |change: fn(&mut Cut)| {
            let mut chunk = chunk();
            change(chunk.cut.as_mut().expect("it has one"));
            Chunk::decode(chunk.encode()).is_err()
        };
        assert!(broken(|cut| cut.configuration.voters.clear()));
        assert!(broken(|cut| cut.applied = LogIndex::ZERO));
        assert!(broken(|cut| cut.term = Term::default()));
    }

    #[test]
    fn a_changed_byte_is_noticed() {
        let bytes = chunk().encode();
        for at in 0..bytes.len() {
            let mut changed = bytes.to_vec();
            changed[at] ^= 1;
            assert_eq!(Chunk::decode(changed.into()), Err(WireError::Checksum));
        }
        assert_eq!(Chunk::decode(bytes.slice(..2)), Err(WireError::Checksum));
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let crc = crc32c::crc32c(&bytes).to_le_bytes();
            let _ = Chunk::decode([&bytes[..], &crc].concat().into());
        }
    }
}
