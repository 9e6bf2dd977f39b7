//! A frame in parts, so that its large payloads reach the network without a copy.

use bytes::Bytes;
use smallvec::SmallVec;

/// One frame: the bytes of its parts, one after the other. A cheap clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FrameParts {
    parts: SmallVec<[Bytes; 1]>,
    len: usize,
}

impl FrameParts {
    /// Adds the next bytes.
    pub fn push(&mut self, part: Bytes) {
        if !part.is_empty() {
            self.len += part.len();
            self.parts.push(part);
        }
    }

    /// Bytes of the frame.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether it has no bytes.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The parts, in order. None is empty.
    pub fn into_parts(self) -> impl Iterator<Item = Bytes> {
        self.parts.into_iter()
    }

    /// The frame in one buffer. Several parts are copied.
    pub fn into_bytes(mut self) -> Bytes {
        match self.parts.len() {
            0 | 1 => self.parts.pop().unwrap_or_default(),
            _ => self.parts.concat().into(),
        }
    }
}

impl From<Bytes> for FrameParts {
    fn from(frame: Bytes) -> Self {
        let mut parts = Self::default();
        parts.push(frame);
        parts
    }
}
