//! A connection to Kafka's port, by a codec that is not ours.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use kafka_protocol::messages::{
    RequestHeader, ResponseHeader, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request};
use ring::{digest, hmac, pbkdf2};

use crate::process::DEADLINE;

pub struct Connection(TcpStream);

impl Connection {
    /// `None` if the node does not listen yet.
    pub fn without_user(address: SocketAddr) -> Option<Self> {
        let stream = TcpStream::connect(address).ok()?;
        stream.set_read_timeout(Some(DEADLINE)).expect("it is not zero");
        Some(Self(stream))
    }

    /// Signs in as the stored user with SCRAM-SHA-256 (RFC 5802). `None` also if the node refuses.
    pub fn open(address: SocketAddr, password: &str) -> Option<Self> {
        let mut connection = Self::without_user(address)?;
        let handshake = SaslHandshakeRequest::default().with_mechanism("SCRAM-SHA-256".into());
        succeeded(connection.call(1, &handshake)?.error_code)?;
        let first = "n=shop,r=client-nonce";
        let challenge = connection.authenticate(format!("n,,{first}"))?;
        let field = |key: &str| {
            challenge.split(',').find_map(|it| it.strip_prefix(key)).expect("SCRAM has it")
        };
        let salt = BASE64_STANDARD.decode(field("s=")).expect("base64");
        let (rounds, mut salted) = (field("i=").parse().expect("a number"), [0; 32]);
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, rounds, &salt, password.as_bytes(), &mut salted);
        let last = format!("c=biws,r={}", field("r="));
        let (transcript, key) =
            (format!("{first},{challenge},{last}"), sign(&salted, "Client Key"));
        let signature = sign(digest::digest(&digest::SHA256, &key).as_ref(), &transcript);
        let proof: Vec<_> = key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
        let answer =
            connection.authenticate(format!("{last},p={}", BASE64_STANDARD.encode(proof)))?;
        let expected = sign(&sign(&salted, "Server Key"), &transcript);
        assert_eq!(answer, format!("v={}", BASE64_STANDARD.encode(expected)));
        Some(connection)
    }

    fn authenticate(&mut self, token: String) -> Option<String> {
        let answer =
            self.call(1, &SaslAuthenticateRequest::default().with_auth_bytes(token.into()))?;
        succeeded(answer.error_code)?;
        Some(String::from_utf8(answer.auth_bytes.into()).expect("UTF-8"))
    }

    /// `None` if the connection has ended.
    pub fn call<R: Request>(&mut self, version: i16, request: &R) -> Option<R::Response> {
        let header =
            RequestHeader::default().with_request_api_key(R::KEY).with_request_api_version(version);
        let (mut frame, mut length) = (Vec::new(), [0; 4]);
        header.encode(&mut frame, R::header_version(version)).expect("a valid header");
        request.encode(&mut frame, version).expect("a valid request");
        self.0.write_all(&[&(frame.len() as u32).to_be_bytes(), &frame[..]].concat()).ok()?;
        self.0.read_exact(&mut length).ok()?;
        frame.resize(u32::from_be_bytes(length) as usize, 0);
        self.0.read_exact(&mut frame).ok()?;
        let mut frame = Bytes::from(frame);
        ResponseHeader::decode(&mut frame, R::Response::header_version(version)).expect("a header");
        Some(R::Response::decode(&mut frame, version).expect("a response"))
    }
}

/// Prints an error code, which explains a wait that fails.
#[track_caller]
pub fn succeeded(code: i16) -> Option<()> {
    if code != 0 {
        eprintln!("Kafka's error {code} at {}", std::panic::Location::caller());
    }
    (code == 0).then_some(())
}

fn sign(key: &[u8], text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
}
