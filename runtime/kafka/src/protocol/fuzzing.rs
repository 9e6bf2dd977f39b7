//! The decoder of any request, for tests/fuzz.

use bytes::Bytes;

use super::*;

/// The fields of the request in `frame`, which comes without its length; `None` if it is malformed.
pub fn decode_any(mut frame: Bytes) -> Option<String> {
    let RequestHeader { api_key, version, .. } = decode_header(&mut frame).ok()?;
    macro_rules! decode {
        ($($module:ident::$request:ident,)*) => {
            match ApiKey::from_code(api_key)? {
                $(<$module::$request as Request>::KEY => {
                    format!("{:?}", decode_request::<$module::$request>(frame, version).ok()?)
                })*
            }
        };
    }
    Some(with_every_request!(decode))
}
