//! Writes the values of Kafka's protocol into a frame.
//!
//! Promise: writing never fails, and large byte fields are shared instead of copied.
//! Not here: which fields a message has (`messages`).

use bytes::Bytes;

use super::ErrorCode;
use super::reader::STRING_BYTES_MAX;

/// The longest byte field that is copied. A longer one becomes a chunk of its own.
pub const COPIED_BYTES_MAX: usize = 4096;

/// The length in front of a frame.
const PREFIX_BYTES: usize = 4;

/// A value that can be written.
pub trait Encode {
    fn encode(&self, writer: &mut Writer);
}

/// One frame in the making.
pub struct Writer {
    copied: Vec<u8>,
    /// Large fields, each with the place in `copied` where it belongs.
    shared: Vec<(usize, Bytes)>,
    version: i16,
    flexible: bool,
}

impl Writer {
    pub fn new(version: i16, flexible: bool) -> Self {
        let mut copied = Vec::with_capacity(256);
        copied.extend_from_slice(&[0; PREFIX_BYTES]);
        Self { copied, shared: Vec::new(), version, flexible }
    }

    pub fn version(&self) -> i16 {
        self.version
    }

    /// A flexible header begins like an old one, and changes its encoding after the client id.
    #[cfg(test)]
    pub fn set_flexible(&mut self, flexible: bool) {
        self.flexible = flexible;
    }

    /// Ends a header.
    pub fn no_tagged_fields(&mut self) {
        self.tagged_fields(&[]);
    }

    /// Ends a struct. The tags must ascend.
    pub fn tagged_fields(&mut self, fields: &[(usize, &dyn Encode)]) {
        if self.flexible {
            self.varint(fields.len());
            for (tag, value) in fields {
                let mut apart = Self::new(self.version, true);
                value.encode(&mut apart);
                let bytes = &apart.into_chunks().concat()[PREFIX_BYTES..];
                self.varint(*tag);
                self.varint(bytes.len());
                self.copied.extend_from_slice(bytes);
            }
        }
    }

    /// The frame with its length in front. No chunk is empty.
    pub fn into_chunks(mut self) -> Vec<Bytes> {
        let shared_bytes: usize = self.shared.iter().map(|(_, field)| field.len()).sum();
        // A frame of 2 GiB cannot be expressed. A negative length makes the client disconnect.
        let length = i32::try_from(self.copied.len() - PREFIX_BYTES + shared_bytes).unwrap_or(-1);
        self.copied[..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());

        let mut rest = Bytes::from(self.copied);
        let mut chunks = Vec::with_capacity(2 * self.shared.len() + 1);
        let mut taken = 0;
        for (place, field) in self.shared {
            chunks.push(rest.split_to(place - taken));
            chunks.push(field);
            taken = place;
        }
        if !rest.is_empty() {
            chunks.push(rest);
        }
        chunks
    }

    fn varint(&mut self, mut value: usize) {
        while value >= 0x80 {
            self.copied.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.copied.push(value as u8);
    }

    /// The length of an array or a byte field, or `None` for null.
    fn length(&mut self, length: Option<usize>) {
        if self.flexible {
            self.varint(length.map_or(0, |length| length + 1));
        } else {
            length.map_or(-1, |length| length as i32).encode(self);
        }
    }

    fn string_length(&mut self, length: Option<usize>) {
        if self.flexible {
            self.length(length);
        } else {
            length.map_or(-1, |length| length as i16).encode(self);
        }
    }
}

macro_rules! encode_numbers {
    ($($number:ty),*) => {$(
        impl Encode for $number {
            fn encode(&self, writer: &mut Writer) {
                writer.copied.extend_from_slice(&self.to_be_bytes());
            }
        }
    )*};
}

encode_numbers!(i8, i16, i32, i64, u128, f64);

impl Encode for bool {
    fn encode(&self, writer: &mut Writer) {
        i8::from(*self).encode(writer);
    }
}

impl Encode for ErrorCode {
    fn encode(&self, writer: &mut Writer) {
        self.0.encode(writer);
    }
}

impl Encode for String {
    fn encode(&self, writer: &mut Writer) {
        // An error message that quotes a client's long string can exceed the limit.
        let length = self.floor_char_boundary(STRING_BYTES_MAX);
        writer.string_length(Some(length));
        writer.copied.extend_from_slice(&self.as_bytes()[..length]);
    }
}

impl Encode for Bytes {
    fn encode(&self, writer: &mut Writer) {
        writer.length(Some(self.len()));
        if self.len() > COPIED_BYTES_MAX {
            writer.shared.push((writer.copied.len(), self.clone()));
        } else {
            writer.copied.extend_from_slice(self);
        }
    }
}

impl<T: Encode> Encode for Vec<T> {
    fn encode(&self, writer: &mut Writer) {
        writer.length(Some(self.len()));
        for element in self {
            element.encode(writer);
        }
    }
}

impl Encode for Option<String> {
    fn encode(&self, writer: &mut Writer) {
        match self {
            Some(string) => string.encode(writer),
            None => writer.string_length(None),
        }
    }
}

impl Encode for Option<Bytes> {
    fn encode(&self, writer: &mut Writer) {
        match self {
            Some(bytes) => bytes.encode(writer),
            None => writer.length(None),
        }
    }
}

impl<T: Encode> Encode for Option<Vec<T>> {
    fn encode(&self, writer: &mut Writer) {
        match self {
            Some(elements) => elements.encode(writer),
            None => writer.length(None),
        }
    }
}
