//! The macro `api!`, which turns a list of fields into structs and their codec.
//!
//! Fields stand in wire order, and the first struct of each direction is the message:
//!
//! ```text
//! name: Type [versions] {null from version} as tag number = default,
//! ```
//!
//! All after the type is optional. Outside its versions a field is not written, and reads as its
//! default. `{null from N}` marks an `Option` that may not be null before version N: there `None`
//! is written as empty, and null is refused. A field with a tag is written after the others, unless it has its default.
//!
//! Promise: outside tests, requests get only a decoder and responses only an encoder.
//! Not here: the encoding of single values (`reader`, `writer`).

macro_rules! api {
    (
        $(#[$doc:meta])*
        $module:ident: $key:ident
        request { $request:ident $request_fields:tt $($request_part:ident $asked:tt)* }
        response { $response:ident $response_fields:tt $($response_part:ident $answered:tt)* }
    ) => {
        $(#[$doc])*
        pub mod $module {
            use $crate::protocol::declaration::prelude::*;

            message!(all(), test, $request $request_fields);
            $(message!(all(), test, $request_part $asked);)*
            message!(test, all(), $response $response_fields);
            $(message!(test, all(), $response_part $answered);)*

            impl Request for $request {
                const KEY: ApiKey = ApiKey::$key;
                type Response = $response;

                #[cfg(test)]
                fn encode_as_client(&self, writer: &mut Writer) {
                    self.encode(writer);
                }

                #[cfg(test)]
                fn decode_as_client(reader: &mut Reader) -> Result<$response, Malformed> {
                    $response::decode(reader)
                }
            }
        }
    };
}

/// One struct. The first two arguments are the `cfg` conditions of its decoder and its encoder.
macro_rules! message {
    ($decodes:meta, $encodes:meta, $name:ident {
        $($field:ident: $type:ty $([$versions:expr])? $({null from $nullable:literal})?
            $(as tag $tag:literal)? $(= $default:expr)?,)*
    }) => {
        #[derive(Debug, Clone, PartialEq)]
        pub struct $name {
            $(pub $field: $type,)*
        }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: or_default!($($default)?),)* }
            }
        }

        #[cfg($decodes)]
        impl Decode for $name {
            fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
                let mut message = Self::default();
                $($(if ($versions).contains(&reader.version()))? {
                    if !is_tagged!($($tag)?) {
                        message.$field = Decode::decode(reader)?;
                    }
                    $(if reader.version() < $nullable && message.$field.is_none() {
                        return Err(Malformed::Null);
                    })?
                })*
                reader.read_tagged_fields(&mut |_tag, _field| {
                    $($(if _tag == $tag {
                        message.$field = Decode::decode(_field)?;
                    })?)*
                    Ok(())
                })?;
                Ok(message)
            }
        }

        #[cfg($encodes)]
        impl Encode for $name {
            fn encode(&self, writer: &mut Writer) {
                #[allow(unused_mut, reason = "few structs have tagged fields")]
                let mut tagged: Vec<(usize, &dyn Encode)> = Vec::new();
                $($(if ($versions).contains(&writer.version()))? {
                    $(if is_tagged!($tag) {
                        if self.$field != Self::default().$field {
                            tagged.push(($tag, &self.$field));
                        }
                    } else)?
                    $(if writer.version() < $nullable && self.$field.is_none() {
                        <$type>::encode(&empty(), writer);
                    } else)? {
                        self.$field.encode(writer);
                    }
                })*
                writer.tagged_fields(&tagged);
            }
        }

        #[cfg(test)]
        impl Sample for $name {
            fn sample(sampler: &mut Sampler) -> Self {
                let mut message = Self::default();
                $($(if ($versions).contains(&sampler.version))? {
                    message.$field = Sample::sample(sampler);
                    $(if sampler.version < $nullable {
                        message.$field.get_or_insert_default();
                    })?
                })*
                message
            }
        }
    };
}

macro_rules! is_tagged {
    () => {
        false
    };
    ($tag:literal) => {
        true
    };
}

macro_rules! or_default {
    () => {
        Default::default()
    };
    ($default:expr) => {
        $default
    };
}

/// The names that declarations and their expansions use.
pub(super) mod prelude {
    pub use bytes::Bytes;

    pub use crate::protocol::reader::{Decode, Reader};
    #[cfg(test)]
    pub use crate::protocol::sample::{Sample, Sampler};
    pub use crate::protocol::writer::{Encode, Writer};
    pub use crate::protocol::{ApiKey, ErrorCode, Malformed, Request};

    /// Kafka's default for most nullable fields is empty, not null.
    pub fn empty<T: Default>() -> Option<T> {
        Some(T::default())
    }
}
