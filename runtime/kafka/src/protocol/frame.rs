//! Whole requests and responses: a length, a header, and a message.
//!
//! Promise: the header's layout follows from the API and its version, as in Kafka.
//! Not here: reading a frame from a socket, and the limit on its size (`connection`).

use bytes::Bytes;

use super::ApiKey;
use super::reader::{Decode, Malformed, Reader};
use super::writer::{Encode, Writer};

/// What precedes every request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestHeader {
    pub api_key: i16,
    pub version: i16,
    pub correlation_id: i32,
    /// Empty if the client sent null.
    pub client_id: String,
}

/// The request of an API.
pub trait Request: Decode + Send + 'static {
    const KEY: ApiKey;
    type Response: Encode + Send + 'static;

    #[cfg(test)]
    fn encode_as_client(&self, writer: &mut Writer);

    #[cfg(test)]
    fn decode_as_client(reader: &mut Reader) -> Result<Self::Response, Malformed>;
}

/// Takes the header off `frame`, which comes without its length, and leaves the body.
///
/// An API or a version that is not served is no error here. Its header is read up to the client
/// id, which is enough to answer a too new ApiVersions.
pub fn decode_header(frame: &mut Bytes) -> Result<RequestHeader, Malformed> {
    let mut reader = Reader::new(std::mem::take(frame), 0, false);
    let api_key = i16::decode(&mut reader)?;
    let version = i16::decode(&mut reader)?;
    let correlation_id = i32::decode(&mut reader)?;
    let client_id = Option::<String>::decode(&mut reader)?.unwrap_or_default();
    let served = ApiKey::from_code(api_key).filter(|key| key.versions().contains(&version));
    reader.set_flexible(served.is_some_and(|key| key.is_flexible(version)));
    reader.skip_tagged_fields()?;
    *frame = reader.into_rest();
    Ok(RequestHeader { api_key, version, correlation_id, client_id })
}

/// Byte fields of the result are slices of `body`. Trailing bytes are ignored, as in Kafka.
pub fn decode_request<R: Request>(body: Bytes, version: i16) -> Result<R, Malformed> {
    R::decode(&mut body_reader(R::KEY, body, version)?)
}

/// The whole frame with its length, in chunks for a vectored write. A byte field of more than
/// 4 KiB is a chunk of its own, and is not copied.
pub fn encode_response<R: Request>(
    response: &R::Response,
    version: i16,
    correlation_id: i32,
) -> Vec<Bytes> {
    let mut writer = response_writer(R::KEY, version, correlation_id);
    response.encode(&mut writer);
    writer.into_chunks()
}

/// A client's side of `decode_header` and `decode_request`: the whole frame with its length.
#[cfg(test)]
pub fn encode_request<R: Request>(
    request: &R,
    version: i16,
    correlation_id: i32,
    client_id: &str,
) -> Bytes {
    let mut writer = Writer::new(version, false);
    R::KEY.code().encode(&mut writer);
    version.encode(&mut writer);
    correlation_id.encode(&mut writer);
    client_id.to_owned().encode(&mut writer);
    writer.set_flexible(R::KEY.is_flexible(version));
    writer.no_tagged_fields();
    request.encode_as_client(&mut writer);
    writer.into_chunks().concat().into()
}

/// A client's side of `encode_response`: the correlation id and the response in `frame`, which
/// comes without its length.
#[cfg(test)]
pub fn decode_response<R: Request>(
    frame: Bytes,
    version: i16,
) -> Result<(i32, R::Response), Malformed> {
    let mut reader = body_reader(R::KEY, frame, version)?;
    let correlation_id = i32::decode(&mut reader)?;
    if R::KEY != ApiKey::ApiVersions {
        reader.skip_tagged_fields()?;
    }
    Ok((correlation_id, R::decode_as_client(&mut reader)?))
}

fn body_reader(key: ApiKey, body: Bytes, version: i16) -> Result<Reader, Malformed> {
    if !key.versions().contains(&version) {
        return Err(Malformed::Version { api: key.name(), version });
    }
    Ok(Reader::new(body, version, key.is_flexible(version)))
}

fn response_writer(key: ApiKey, version: i16, correlation_id: i32) -> Writer {
    let mut writer = Writer::new(version, key.is_flexible(version));
    correlation_id.encode(&mut writer);
    // A client reads this header before it knows which versions the server has.
    if key != ApiKey::ApiVersions {
        writer.no_tagged_fields();
    }
    writer
}
