//! Rows: the registry as keys and values, which its machine stores and its readers receive.
//!
//! ```text
//! c         counts           n NODE   a node's record     t TOPIC  a topic
//! f GROUP   a removed group  g GROUP  a group's record    (ids in big-endian order)
//! ```

use bytes::Bytes;

use super::Registry;
use super::codec::proto::Row;
use super::codec::{self, CodecError};
use super::index::Touched;
use crate::cluster::cluster_version::WITH_REGISTRY_SUM;
use crate::cluster::topic::{Topic, TopicId};
use crate::ids::{GroupId, NodeId};

/// The subject of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Key {
    Counts,
    Forgotten(GroupId),
    Group(GroupId),
    Node(NodeId),
    Topic(TopicId),
}

impl Key {
    fn with(self, value: Option<Bytes>) -> Row {
        let key = match self {
            Self::Counts => b"c".to_vec(),
            Self::Forgotten(id) => [&b"f"[..], &id.get().to_be_bytes()].concat(),
            Self::Group(id) => [&b"g"[..], &id.get().to_be_bytes()].concat(),
            Self::Node(id) => [&b"n"[..], &id.get().to_be_bytes()].concat(),
            Self::Topic(id) => [&b"t"[..], &id.get().to_be_bytes()].concat(),
        };
        Row { key: key.into(), value }
    }

    pub(super) fn parse(key: &[u8]) -> Option<Self> {
        let (kind, rest) = key.split_first()?;
        let id = || rest.try_into().ok().map(u64::from_be_bytes);
        Some(match kind {
            b'c' if rest.is_empty() => Self::Counts,
            b'f' => Self::Forgotten(GroupId::new(id()?)),
            b'g' => Self::Group(GroupId::new(id()?)),
            b'n' => Self::Node(NodeId::new(id()?)),
            b't' => Self::Topic(TopicId::new(u128::from_be_bytes(rest.try_into().ok()?))),
            _ => return None,
        })
    }
}

/// The topic in a stored row of the registry, if it has one that can be read.
pub fn topic_in_row(key: &[u8], value: &Bytes) -> Option<Topic> {
    let is_topic = matches!(Key::parse(key), Some(Key::Topic(_)));
    is_topic.then(|| codec::layouts::decode_topic(value.clone()).ok()).flatten()
}

impl Registry {
    /// The row of counts, given the sum of the other rows' hashes.
    pub(super) fn counts_row(&self, sum: u64) -> Row {
        let sum = (self.version() >= WITH_REGISTRY_SUM).then_some(sum);
        Key::Counts.with(Some(codec::encode_counts(self, sum)))
    }

    /// The other rows that the last command has changed. One without a value is deleted.
    pub(super) fn changed_rows(&self, touched: Touched) -> Vec<Row> {
        let mut rows = Vec::new();
        for (id, record) in self.nodes.iter().filter(|(_, it)| it.generation == self.revision) {
            rows.push(Key::Node(*id).with(Some(codec::encode_node(self, *id, record))));
        }
        for id in touched.groups {
            let value = self.groups.get(&id).map(|record| codec::encode_group(self, id, record));
            rows.push(Key::Group(id).with(value));
            if self.forgotten.contains(&id) {
                rows.push(Key::Forgotten(id).with(Some(Bytes::new())));
            }
        }
        for id in touched.topics {
            rows.push(Key::Topic(id).with(self.topics.get(&id).map(codec::layouts::encode_topic)));
        }
        rows
    }

    /// Takes over a row, or its deletion.
    pub(super) fn read_row(&mut self, key: &[u8], value: Option<Bytes>) -> Result<(), CodecError> {
        let mut fits = true;
        match (Key::parse(key).ok_or(CodecError::Key)?, value) {
            (Key::Counts, Some(value)) => codec::decode_counts(self, value)?,
            (Key::Node(id), Some(value)) => fits = codec::decode_node(self, value)? == id,
            (Key::Group(id), Some(value)) => fits = codec::decode_group(self, value)? == id,
            (Key::Group(id), None) => self.set_group(id, None),
            (Key::Topic(id), value) => {
                let topic = value.map(codec::layouts::decode_topic).transpose()?;
                fits = topic.as_ref().is_none_or(|topic| topic.id == id);
                self.set_topic(id, topic);
            }
            (Key::Forgotten(id), Some(_)) => self.forgotten.extend([id]),
            (_, None) => fits = false,
        }
        self.touched = Touched::default();
        fits.then_some(()).ok_or(CodecError::Key)
    }

    pub(super) fn read_rows(&mut self, rows: &[Row]) -> Result<(), CodecError> {
        rows.iter().try_for_each(|row| self.read_row(&row.key, row.value.clone()))
    }
}
