//! Parts: a large answer, encoded as its client reads it.
//!
//! Protobuf messages that follow each other are read as one. So the pairs of an answer are encoded a few at a time, each time as a
//! message of the answer's type, and freed at once.
//!
//! Promise: the parts, joined, are the bytes of the whole answer.

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

use crate::messages::etcdserverpb::response_op::Response;
use crate::messages::etcdserverpb::{
    DeleteRangeResponse, LeaseLeasesResponse, LeaseTimeToLiveResponse, PutResponse, RangeResponse,
    ResponseOp, TxnResponse, WatchResponse,
};
use crate::messages::mvccpb::{Event, KeyValue};

/// A part ends with the pair that reaches this many bytes, or with this many pairs.
pub(crate) const PART_BYTES: usize = 96 << 10;
const PART_PAIRS: usize = 1_024;

/// An answer in its parts, in order.
pub(crate) type Parts = Box<dyn Iterator<Item = Bytes> + Send>;

/// An answer that may be large.
pub(crate) trait InParts: Message + Sized + 'static {
    /// An answer without a list of pairs is encoded here and now.
    fn into_parts(self) -> Parts {
        Box::new(std::iter::once(self.encode_to_vec().into()))
    }
}

impl InParts for PutResponse {}
impl InParts for LeaseLeasesResponse {}

impl InParts for LeaseTimeToLiveResponse {
    fn into_parts(mut self) -> Parts {
        let keys = in_runs(std::mem::take(&mut self.keys), Bytes::len);
        encoded([self].into_iter().chain(keys.map(|keys| Self { keys, ..Self::default() })))
    }
}

impl InParts for RangeResponse {
    fn into_parts(self) -> Parts {
        let Self { header, kvs, more, count } = self;
        let pairs = in_runs(kvs, pair_bytes).map(|kvs| Self { kvs, ..Self::default() });
        let first = Self { header, ..Self::default() };
        encoded([first].into_iter().chain(pairs).chain([Self { more, count, ..Self::default() }]))
    }
}

impl InParts for DeleteRangeResponse {
    fn into_parts(self) -> Parts {
        let Self { header, deleted, prev_kvs } = self;
        let pairs =
            in_runs(prev_kvs, pair_bytes).map(|prev_kvs| Self { prev_kvs, ..Self::default() });
        encoded([Self { header, deleted, prev_kvs: Vec::new() }].into_iter().chain(pairs))
    }
}

impl InParts for WatchResponse {
    fn into_parts(mut self) -> Parts {
        let bytes_of = |event: &Event| event.kv.iter().chain(&event.prev_kv).map(pair_bytes).sum();
        let events = in_runs(std::mem::take(&mut self.events), bytes_of);
        encoded([self].into_iter().chain(events.map(|events| Self { events, ..Self::default() })))
    }
}

impl InParts for TxnResponse {
    fn into_parts(mut self) -> Parts {
        let responses = std::mem::take(&mut self.responses).into_iter();
        // Measured now, beside the threads that serve requests.
        let responses: Vec<_> = responses.map(|op| as_field(3, op)).collect();
        Box::new(encoded([self].into_iter()).chain(responses.into_iter().flatten()))
    }
}

impl InParts for ResponseOp {
    fn into_parts(self) -> Parts {
        match self.response {
            Some(Response::ResponseRange(range)) => as_field(1, range),
            Some(Response::ResponseDeleteRange(deletion)) => as_field(3, deletion),
            Some(Response::ResponseTxn(txn)) => as_field(4, txn),
            _ => encoded([self].into_iter()),
        }
    }
}

/// The parts of a message as the field with this number. A small one is a single part.
fn as_field(number: u32, message: impl InParts) -> Parts {
    let (mut first, len) = (Vec::new(), message.encoded_len());
    encode_key(number, WireType::LengthDelimited, &mut first);
    encode_varint(len as u64, &mut first);
    if len > PART_BYTES {
        return Box::new([first.into()].into_iter().chain(message.into_parts()));
    }
    message.encode_raw(&mut first);
    Box::new([first.into()].into_iter())
}

fn encoded(parts: impl Iterator<Item = impl Message> + Send + 'static) -> Parts {
    Box::new(parts.map(|part| part.encode_to_vec().into()))
}

fn pair_bytes(pair: &KeyValue) -> usize {
    pair.key.len() + pair.value.len()
}

fn in_runs<T>(pairs: Vec<T>, bytes_of: fn(&T) -> usize) -> impl Iterator<Item = Vec<T>> {
    let mut pairs = pairs.into_iter();
    std::iter::from_fn(move || {
        let (mut run, mut bytes) = (Vec::new(), 0);
        while bytes < PART_BYTES
            && run.len() < PART_PAIRS
            && let Some(pair) = pairs.next()
        {
            bytes += bytes_of(&pair);
            run.push(pair);
        }
        (!run.is_empty()).then_some(run)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::etcdserverpb::ResponseHeader;

    /// Returns how many parts there are.
    fn assert_joined(answer: impl InParts) -> usize {
        let whole = answer.encode_to_vec();
        let parts: Vec<_> = answer.into_parts().collect();
        assert_eq!(parts.concat(), whole);
        parts.len()
    }

    #[test]
    fn the_parts_are_the_bytes_of_the_whole() {
        let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
        for (pairs, bytes, runs) in [(0, 0, 0), (PART_PAIRS + 1, 1, 2), (3, PART_BYTES, 3)] {
            let pair = |n: usize| KeyValue {
                key: n.to_string().into(),
                value: vec![1; bytes].into(),
                ..KeyValue::default()
            };
            let kvs: Vec<_> = (0..pairs).map(pair).collect();
            let range = RangeResponse { header, kvs: kvs.clone(), more: true, count: 9 };
            assert_eq!(assert_joined(range.clone()), runs + 2);
            let keys = kvs.iter().map(|kv| kv.value.clone()).collect();
            let lease = LeaseTimeToLiveResponse { header, id: 1, ttl: 2, granted_ttl: 3, keys };
            assert_eq!(assert_joined(lease), runs + 1);
            let events = kvs
                .iter()
                .map(|kv| Event { prev_kv: Some(kv.clone()), ..Event::default() })
                .collect();
            let watch = WatchResponse { header, fragment: true, events, ..Default::default() };
            assert_eq!(assert_joined(watch), runs + 1);
            let deletion = DeleteRangeResponse { header, deleted: 9, prev_kvs: kvs };
            assert_eq!(assert_joined(deletion.clone()), runs + 1);
            let txn = |responses: [Response; 2]| TxnResponse {
                header,
                succeeded: true,
                responses: responses.map(|it| ResponseOp { response: Some(it) }).into(),
            };
            let put = Response::ResponsePut(PutResponse::default());
            let nested = Response::ResponseTxn(txn([put, Response::ResponseDeleteRange(deletion)]));
            let whole = txn([Response::ResponseRange(range), nested]);
            assert!(whole.clone().into_parts().all(|part| part.len() < 2 * PART_BYTES));
            assert_joined(whole);
        }
    }
}
