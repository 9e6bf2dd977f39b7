//! Answers as JSON. A large one is translated a field at a time: decoded whole, it would take ten times its size.
//!
//! Promise: the text does not depend on where the message is cut. The items of a list must follow each other, as prost writes them.

use axum::BoxError;
use bytes::Bytes;
use prost::encoding::{DecodeContext, decode_key, decode_varint, skip_field};
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, SerializeOptions};
use tonic::Status;

/// Larger messages are not decoded whole.
const WHOLE_BYTES_MAX: usize = 32 << 10;

/// The JSON of an encoded message, between `before` and `after`.
pub(super) fn text_of(
    message: Bytes,
    kind: &MessageDescriptor,
    [before, after]: [&str; 2],
) -> Result<Bytes, Status> {
    // Base64 adds a third.
    let mut text = Vec::with_capacity(message.len() / 2 * 3 + 256);
    text.extend(before.bytes());
    write(&mut text, message, kind, WHOLE_BYTES_MAX)
        .map_err(|error| Status::internal(format!("polyraft: {error}")))?;
    text.extend(after.bytes());
    Ok(text.into())
}

fn write(
    text: &mut Vec<u8>,
    mut message: Bytes,
    kind: &MessageDescriptor,
    whole_max: usize,
) -> Result<(), BoxError> {
    if message.len() <= whole_max {
        let options = SerializeOptions::new().use_proto_field_name(true);
        let message = DynamicMessage::decode(kind.clone(), message)?;
        return Ok(
            message.serialize_with_options(&mut serde_json::Serializer::new(text), &options)?
        );
    }
    let mut separator = b'{';
    while !message.is_empty() {
        let number = next_number(&message).ok_or("an answer is cut short")?;
        let field = kind.get_field(number).ok_or("an answer has an unknown field")?;
        let (open, close) = if field.is_list() { ("[", "]") } else { ("", "") };
        let head = format!("\"{}\":{open}", field.name());
        text.push(std::mem::replace(&mut separator, b','));
        text.extend(head.bytes());
        while next_number(&message) == Some(number) {
            polyraft::yield_core();
            let mut item = take_item(&mut message)?;
            if let Kind::Message(inner) = field.kind() {
                decode_key(&mut item).and_then(|_| decode_varint(&mut item))?;
                write(text, item, &inner, whole_max)?;
            } else {
                // As a message with only this item, of which the value is kept.
                let mut alone = Vec::new();
                write(&mut alone, item, kind, usize::MAX)?;
                let value = alone.get(1 + head.len()..alone.len() - close.len() - 1);
                text.extend_from_slice(value.ok_or("an answer has a field without a value")?);
            }
            text.push(b',');
        }
        text.pop();
        text.extend(close.bytes());
    }
    text.push(b'}');
    Ok(())
}

fn next_number(mut message: &[u8]) -> Option<u32> {
    decode_key(&mut message).ok().map(|(number, _)| number)
}

/// Splits off the first field, or the first item of a list, with its key.
fn take_item(message: &mut Bytes) -> Result<Bytes, prost::DecodeError> {
    let mut rest = &message[..];
    let (number, wire_type) = decode_key(&mut rest)?;
    skip_field(wire_type, number, &mut rest, DecodeContext::default())?;
    Ok(message.split_to(message.len() - rest.len()))
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::super::calls::method;
    use super::*;
    use crate::messages::etcdserverpb::response_op::Response;
    use crate::messages::etcdserverpb::*;
    use crate::messages::mvccpb::{Event, KeyValue};

    /// The text of an answer, which is the same however it is cut.
    fn text(call: &str, answer: &impl Message) -> String {
        let (kind, message) = (method(call).unwrap().output(), Bytes::from(answer.encode_to_vec()));
        let whole = text_of(message.clone(), &kind, ["", ""]).unwrap();
        for whole_max in 0..message.len() {
            let mut cut = Vec::new();
            write(&mut cut, message.clone(), &kind, whole_max).unwrap();
            assert_eq!(Bytes::from(cut), whole, "{whole_max}");
        }
        String::from_utf8(whole.into()).unwrap()
    }

    #[test]
    fn answers_leave_defaults_out_and_write_long_numbers_as_strings() {
        let kv = KeyValue { key: "a".into(), mod_revision: 1 << 60, ..KeyValue::default() };
        let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
        let range = RangeResponse { header, kvs: vec![kv], more: false, count: 1 };
        let wanted = r#"{"header":{"revision":"7"},"kvs":[{"key":"YQ==","mod_revision":"1152921504606846976"}],"count":"1"}"#;
        assert_eq!(text("kv/range", &range), wanted);
    }

    #[test]
    fn lists_enums_and_empty_messages_survive_any_cut() {
        let kv = KeyValue { key: "a".into(), ..KeyValue::default() };
        let range = RangeResponse { kvs: vec![kv.clone(); 2], more: true, ..Default::default() };
        let responses = [Response::ResponseRange(range), Response::ResponsePut(Default::default())];
        let responses = responses.map(|it| ResponseOp { response: Some(it) }).into();
        let txn = TxnResponse { header: Some(Default::default()), succeeded: true, responses };
        assert!(text("kv/txn", &txn).ends_with(r#""more":true}},{"response_put":{}}]}"#));
        let keys = vec!["a".into(), Bytes::new()];
        let lease = LeaseTimeToLiveResponse { ttl: -1, keys, ..Default::default() };
        assert_eq!(text("lease/timetolive", &lease), r#"{"TTL":"-1","keys":["YQ==",""]}"#);
        let events = vec![Event { r#type: 1, kv: Some(kv), prev_kv: None }];
        assert!(text("watch", &WatchResponse { events, ..Default::default() }).contains("DELETE"));
    }
}
