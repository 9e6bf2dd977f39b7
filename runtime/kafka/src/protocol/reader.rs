//! Reads the values of Kafka's protocol from a request.
//!
//! Promise: a length is checked against the bytes that are left before anything is allocated, and
//! byte fields are slices of the request.
//! Not here: which fields a message has (`messages`).

use bytes::{Buf, Bytes};

use super::ErrorCode;

/// The most array elements in one request, summed over its arrays. An element may take one byte
/// on the wire and a hundred in memory, so the size of the request alone is a poor bound.
pub const ELEMENTS_MAX: usize = 200_000;

/// The longest string. Kafka keeps this limit in flexible versions too.
pub const STRING_BYTES_MAX: usize = i16::MAX as usize;

/// The most elements for which an array gets room before they have been read.
const RESERVED_ELEMENTS_MAX: usize = 64;

/// The bytes are not a request. No answer is possible, and a retry fails in the same way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    #[error("a field needs {needed} bytes, but only {left} are left")]
    Truncated { needed: usize, left: usize },
    #[error("a field that must have a value is null")]
    Null,
    #[error("a varint has more than 32 bits")]
    Varint,
    #[error("a string has {0} bytes, but at most {STRING_BYTES_MAX} are allowed")]
    LongString(usize),
    #[error("the request has more than {ELEMENTS_MAX} array elements")]
    TooManyElements,
    #[error("version {version} of {api} is not supported")]
    Version { api: &'static str, version: i16 },
}

/// A value that can be read.
pub trait Decode: Sized {
    fn decode(reader: &mut Reader) -> Result<Self, Malformed>;
}

type ReadTagged<'a> = dyn FnMut(usize, &mut Reader) -> Result<(), Malformed> + 'a;

/// The unread part of one message.
pub struct Reader {
    rest: Bytes,
    version: i16,
    flexible: bool,
    elements_left: usize,
}

impl Reader {
    pub fn new(rest: Bytes, version: i16, flexible: bool) -> Self {
        Self { rest, version, flexible, elements_left: ELEMENTS_MAX }
    }

    pub fn version(&self) -> i16 {
        self.version
    }

    /// A flexible header begins like an old one, and changes its encoding after the client id.
    pub fn set_flexible(&mut self, flexible: bool) {
        self.flexible = flexible;
    }

    pub fn into_rest(self) -> Bytes {
        self.rest
    }

    /// Ends a header.
    pub fn skip_tagged_fields(&mut self) -> Result<(), Malformed> {
        self.read_tagged_fields(&mut |_, _| Ok(()))
    }

    /// Ends a struct. `read` gets each tag and its field.
    pub fn read_tagged_fields(&mut self, read: &mut ReadTagged<'_>) -> Result<(), Malformed> {
        if self.flexible {
            for _ in 0..self.varint()? {
                let (tag, length) = (self.varint()?, self.varint()?);
                self.require(length)?;
                read(tag, &mut Self { rest: self.rest.split_to(length), ..*self })?;
            }
        }
        Ok(())
    }

    fn require(&self, needed: usize) -> Result<(), Malformed> {
        let left = self.rest.len();
        if needed > left { Err(Malformed::Truncated { needed, left }) } else { Ok(()) }
    }

    fn fixed<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let left = self.rest.len();
        let bytes = *self.rest.first_chunk().ok_or(Malformed::Truncated { needed: N, left })?;
        self.rest.advance(N);
        Ok(bytes)
    }

    fn varint(&mut self) -> Result<usize, Malformed> {
        let mut value = 0_u64;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.fixed()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return u32::try_from(value).map(|v| v as usize).map_err(|_| Malformed::Varint);
            }
        }
        Err(Malformed::Varint)
    }

    /// A length that fits into the rest, or `None` for null. `Old` is its type in versions that
    /// are not flexible.
    fn length<Old: Decode + TryInto<usize>>(&mut self) -> Result<Option<usize>, Malformed> {
        let length = if self.flexible {
            self.varint()?.checked_sub(1)
        } else {
            Old::decode(self)?.try_into().ok()
        };
        self.require(length.unwrap_or(0))?;
        Ok(length)
    }

    fn array_length(&mut self) -> Result<Option<usize>, Malformed> {
        let length = self.length::<i32>()?;
        let left = self.elements_left.checked_sub(length.unwrap_or(0));
        self.elements_left = left.ok_or(Malformed::TooManyElements)?;
        Ok(length)
    }
}

macro_rules! decode_numbers {
    ($($number:ty),*) => {$(
        impl Decode for $number {
            fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
                reader.fixed().map(Self::from_be_bytes)
            }
        }
    )*};
}

decode_numbers!(i8, i16, i32, i64, u128, f64);

impl Decode for bool {
    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        Ok(i8::decode(reader)? != 0)
    }
}

impl Decode for ErrorCode {
    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        i16::decode(reader).map(Self)
    }
}

impl Decode for Option<String> {
    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let Some(length) = reader.length::<i16>()? else { return Ok(None) };
        if length > STRING_BYTES_MAX {
            return Err(Malformed::LongString(length));
        }
        // Kafka replaces invalid UTF-8 too, and leaves it to the handler to refuse the name.
        let string = String::from_utf8_lossy(&reader.rest[..length]).into_owned();
        reader.rest.advance(length);
        Ok(Some(string))
    }
}

impl Decode for Option<Bytes> {
    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        Ok(reader.length::<i32>()?.map(|length| reader.rest.split_to(length)))
    }
}

impl<T: Decode> Decode for Option<Vec<T>> {
    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let Some(length) = reader.array_length()? else { return Ok(None) };
        let mut elements = Vec::with_capacity(length.min(RESERVED_ELEMENTS_MAX));
        while elements.len() < length {
            elements.push(T::decode(reader)?);
        }
        Ok(Some(elements))
    }
}

impl Decode for String {
    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        Option::<Self>::decode(reader)?.ok_or(Malformed::Null)
    }
}

impl Decode for Bytes {
    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        Option::<Self>::decode(reader)?.ok_or(Malformed::Null)
    }
}

impl<T: Decode> Decode for Vec<T> {
    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        Option::<Self>::decode(reader)?.ok_or(Malformed::Null)
    }
}
