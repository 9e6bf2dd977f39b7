//! Messages as JSON, in the forms of etcd's own gateway, translated by their descriptors.

use std::sync::Arc;

use bytes::Bytes;
use polyraft_service::process::request_threads::half_of_the_cores;
use prost_reflect::{DeserializeOptions, DynamicMessage, Kind, MessageDescriptor};
use serde_json::Value;
use tokio::sync::Semaphore;
use tonic::Status;

use super::json_answers::text_of;
use crate::limits::shares;
use crate::wire::framing::put_message;

/// Objects, lists and commas in a request. Each takes some hundred bytes once it is parsed.
const VALUES_MAX: usize = 1 << 17;
/// Requests and answers above this are translated beside the threads that serve requests.
const INLINE_BYTES_MAX: usize = 32 << 10;

/// The threads on which one port's large messages are translated.
#[derive(Clone)]
pub(super) struct Translator(Arc<Semaphore>);

impl Translator {
    pub fn new() -> Self {
        Self(Arc::new(Semaphore::new(half_of_the_cores())))
    }

    /// The first request in `text`, as a message of gRPC with its prefix.
    pub async fn framed(&self, text: Bytes, kind: MessageDescriptor) -> Result<Bytes, Status> {
        let translate = move |text: Bytes| {
            let mut framed = Vec::new();
            put_message(&mut framed, &message_of(&text, &kind)?);
            Ok(framed.into())
        };
        self.run(text, translate).await
    }

    async fn run<T: Send + 'static>(
        &self,
        input: Bytes,
        translate: impl FnOnce(Bytes) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        if input.len() <= INLINE_BYTES_MAX {
            return translate(input);
        }
        shares::blocking(self.0.clone().acquire_owned().await, || translate(input)).await?
    }

    /// See [`text_of`].
    pub async fn text_of(
        &self,
        message: Bytes,
        kind: MessageDescriptor,
        around: [&'static str; 2],
    ) -> Result<Bytes, Status> {
        self.run(message, move |message| text_of(message, &kind, around)).await
    }
}

/// The first JSON object of a text; an empty text is an empty message.
fn message_of(text: &[u8], kind: &MessageDescriptor) -> Result<DynamicMessage, Status> {
    let values = text.iter().filter(|byte| matches!(byte, b'{' | b'[' | b',')).count();
    if values > VALUES_MAX {
        let rule =
            format!("polyraft: the body has {values} values; at most {VALUES_MAX} are allowed");
        return Err(Status::invalid_argument(rule));
    }
    let Some(value) = serde_json::Deserializer::from_slice(text).into_iter::<Value>().next() else {
        return Ok(DynamicMessage::new(kind.clone()));
    };
    let message = value.and_then(|mut value| {
        join_lines(&mut value, &Kind::Message(kind.clone()));
        let options = DeserializeOptions::new().deny_unknown_fields(false);
        DynamicMessage::deserialize_with_options(kind.clone(), value, &options)
    });
    message.map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Takes the line breaks out of base64, which many encoders write and Go's decoder skips.
fn join_lines(value: &mut Value, kind: &Kind) {
    match (value, kind) {
        (Value::String(text), Kind::Bytes) if text.contains(['\n', '\r']) => {
            text.retain(|c| !matches!(c, '\n' | '\r'));
        }
        (Value::Array(items), _) => items.iter_mut().for_each(|item| join_lines(item, kind)),
        (Value::Object(fields), Kind::Message(message)) => {
            for (name, value) in fields {
                let field = message.get_field_by_name(name);
                if let Some(field) = field.or_else(|| message.get_field_by_json_name(name)) {
                    join_lines(value, &field.kind());
                }
            }
        }
        _ => {}
    }
}

/// For tests/fuzz: the message that `text` is as a request to the path with this number, and that message as JSON again.
#[cfg(feature = "fuzzing")]
pub fn translate_request(path: usize, text: &[u8]) -> Option<(Bytes, Bytes)> {
    use super::calls::{CALLS, method};
    let kind = method(CALLS[path % CALLS.len()].0).expect("each path has a method").input();
    let message = Bytes::from(prost::Message::encode_to_vec(&message_of(text, &kind).ok()?));
    Some((message.clone(), text_of(message, &kind, ["", ""]).expect("it was just encoded")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::calls::method;

    #[test]
    fn requests_may_be_written_in_every_way_that_clients_do() {
        let kind = method("kv/range").unwrap().input();
        let read = |text: &str| message_of(text.as_bytes(), &kind).unwrap();
        let wanted =
            read(r#"{"key":"YQ==","range_end":"Yg==","limit":"5","sort_order":"DESCEND"}"#);
        let other = read(r#"{"key":"YQ==","rangeEnd":"Yg==","limit":5,"sort_order":2,"new":[1]}"#);
        assert_eq!(wanted, other);
        assert_eq!(read(" \n"), read("{}"));
        assert!(message_of(b"{\"key\":1", &kind).is_err());
    }

    #[test]
    fn base64_may_have_line_breaks_and_texts_keep_theirs() {
        let read = |call, text: &str| message_of(text.as_bytes(), &method(call).unwrap().input());
        let put = |value| format!(r#"{{"success":[{{"requestPut":{{"value":"{value}"}}}}]}}"#);
        assert_eq!(
            read("kv/txn", &put(r"YWJj\r\nZA==\n")).unwrap(),
            read("kv/txn", &put("YWJjZA==")).unwrap()
        );
        let user = read("auth/user/add", r#"{"password":"a\nb"}"#).unwrap();
        assert_eq!(user.get_field_by_name("password").unwrap().as_str(), Some("a\nb"));
    }

    #[test]
    fn a_body_of_too_many_values_is_refused_before_it_is_parsed() {
        let kind = method("kv/txn").unwrap().input();
        let long_list = format!("{{\"success\":[{}", "{},".repeat(VALUES_MAX));
        for body in ["{}".repeat(VALUES_MAX + 1), long_list] {
            let refused = message_of(body.as_bytes(), &kind).unwrap_err();
            assert!(refused.message().ends_with("values; at most 131072 are allowed"), "{refused}");
        }
    }

    #[tokio::test]
    async fn large_messages_are_translated_on_another_thread() {
        let (translator, own) =
            (Translator(Arc::new(Semaphore::new(1))), std::thread::current().id());
        for (bytes, is_inline) in [(INLINE_BYTES_MAX, true), (INLINE_BYTES_MAX + 1, false)] {
            let thread = translator.run(vec![0; bytes].into(), |_| Ok(std::thread::current().id()));
            assert_eq!(thread.await.unwrap() == own, is_inline);
        }
    }
}
