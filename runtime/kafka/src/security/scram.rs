//! The server's side of SCRAM.
//!
//! ```text
//! client  n,,n=NAME,r=NONCE                  ClientFirst
//! server  r=NONCE+OWN,s=SALT,i=4096          Challenge
//! client  c=biws,r=NONCE+OWN,p=PROOF
//! server  v=SIGNATURE
//! ```
//!
//! Promise: a proof counts only for the challenge that this server made for it.
//! Not here: the keys and their arithmetic (`credentials`); channel binding, which Kafka's clients do not have.
//! Source: RFC 5802 §5 and §7.

use base64::prelude::{BASE64_STANDARD, Engine};

use super::credentials::{Hash, Keys};
use super::sign_in_error::SignInError;

/// The header `n,,` in Base64.
const PLAIN_HEADER: &str = "biws";

/// The client's first message.
pub(super) struct ClientFirst<'a> {
    pub name: String,
    header: &'a str,
    /// Everything after the header.
    bare: &'a str,
    nonce: &'a str,
}

/// An exchange that waits for the client's proof.
pub(super) struct Challenge {
    pub hash: Hash,
    pub name: String,
    /// The server's first message.
    pub message: String,
    header_base64: String,
    client_first_bare: String,
    client_nonce: String,
    /// The client's and the server's.
    nonce: String,
}

/// The server's part of a nonce.
pub(super) fn new_nonce() -> String {
    BASE64_STANDARD.encode(rand::random::<[u8; 24]>())
}

impl<'a> ClientFirst<'a> {
    pub(super) fn parse(message: &'a str) -> Result<Self, SignInError> {
        let no_header = SignInError::Malformed("expected a header such as \"n,,\"");
        let (binding, rest) = message.split_once(',').ok_or(no_header)?;
        let (authorization, bare) = rest.split_once(',').ok_or(no_header)?;
        match binding {
            "n" | "y" => {}
            _ if binding.starts_with("p=") => {
                return Err(SignInError::Unsupported("channel binding is"));
            }
            _ => return Err(no_header),
        }
        if bare.starts_with("m=") {
            return Err(SignInError::Unsupported("mandatory extensions are"));
        }
        let mut fields = bare.split(',');
        let name = unescape(value(fields.next(), "n=", "expected n=NAME")?)?;
        let nonce = value(fields.next(), "r=", "expected r=NONCE")?;
        if !nonce.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(SignInError::Malformed("a nonce must be printable ASCII"));
        }
        if fields.any(|extension| extension.eq_ignore_ascii_case("tokenauth=true")) {
            return Err(SignInError::Unsupported("delegation tokens are"));
        }
        if !matches!(authorization, "" | "a=")
            && unescape(authorization.strip_prefix("a=").ok_or(no_header)?)? != name
        {
            return Err(SignInError::AuthorizationId);
        }
        Ok(Self { name, header: &message[..message.len() - bare.len()], bare, nonce })
    }

    pub(super) fn challenge(self, hash: Hash, keys: &Keys, own_nonce: &str) -> Challenge {
        let nonce = format!("{}{own_nonce}", self.nonce);
        let (salt, iterations) = (BASE64_STANDARD.encode(&keys.salt), keys.iterations);
        Challenge {
            hash,
            name: self.name,
            message: format!("r={nonce},s={salt},i={iterations}"),
            header_base64: BASE64_STANDARD.encode(self.header),
            client_first_bare: self.bare.to_owned(),
            client_nonce: self.nonce.to_owned(),
            nonce,
        }
    }
}

impl Challenge {
    /// The server's final message, if the client's proves the password of `keys`.
    pub(super) fn verify(&self, keys: &Keys, message: &str) -> Result<String, SignInError> {
        let no_proof = SignInError::Malformed("expected p=PROOF in Base64 at the end");
        let (signed, proof) = message.rsplit_once(",p=").ok_or(no_proof)?;
        let proof = BASE64_STANDARD.decode(proof).map_err(|_| no_proof)?;
        let mut fields = signed.split(',');
        let header = value(fields.next(), "c=", "expected c=HEADER")?;
        // Kafka does not check it, so clients may send the usual one after any header. No header that is accepted grants more.
        if header != self.header_base64 && header != PLAIN_HEADER {
            return Err(SignInError::Malformed("c= must repeat the first message's header"));
        }
        let nonce = value(fields.next(), "r=", "expected r=NONCE")?;
        // Before version 2.6.1, librdkafka puts its own nonce in front once more.
        if nonce != self.nonce && nonce.strip_prefix(&self.client_nonce) != Some(&self.nonce) {
            return Err(SignInError::Malformed("r= must repeat the server's nonce"));
        }
        let transcript = format!("{},{},{signed}", self.client_first_bare, self.message);
        let signature = keys.countersign(self.hash, &transcript, &proof);
        Ok(format!("v={}", BASE64_STANDARD.encode(signature.ok_or(SignInError::Credentials)?)))
    }
}

fn value<'a>(
    field: Option<&'a str>,
    key: &str,
    rule: &'static str,
) -> Result<&'a str, SignInError> {
    let value = field.and_then(|field| field.strip_prefix(key));
    value.filter(|value| !value.is_empty()).ok_or(SignInError::Malformed(rule))
}

fn unescape(escaped: &str) -> Result<String, SignInError> {
    let mut parts = escaped.split('=');
    let mut name = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_at_checked(2) {
            Some(("2C", rest)) => name.extend([",", rest]),
            Some(("3D", rest)) => name.extend(["=", rest]),
            _ => return Err(SignInError::Malformed("in a name, ',' is =2C and '=' is =3D")),
        }
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::security::testing::proved;

    const FIRST: &str = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
    const OWN_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const NONCE: &str = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";

    fn challenged(hash: Hash, first: &str) -> (Keys, Challenge) {
        let salt = BASE64_STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let keys = Keys::derive(hash, "pencil", &salt);
        let challenge = ClientFirst::parse(first).unwrap().challenge(hash, &keys, OWN_NONCE);
        (keys, challenge)
    }

    /// The outcome for a client that has the password, and signs `unproved` as its final message.
    fn outcome(first: &str, unproved: &str) -> Result<(), SignInError> {
        let (keys, challenge) = challenged(Hash::Sha256, first);
        let Challenge { client_first_bare: bare, message, .. } = &challenge;
        let (last, expected) = proved(Hash::Sha256, "pencil", [bare, message, unproved]);
        challenge.verify(&keys, &last).map(|answer| assert_eq!(answer, expected))
    }

    #[test]
    fn the_example_of_rfc_7677_passes() {
        let (keys, challenge) = challenged(Hash::Sha256, FIRST);
        assert_eq!(challenge.message, format!("r={NONCE},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"));
        let last = format!("c=biws,r={NONCE},p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
        let answer = challenge.verify(&keys, &last).unwrap();
        assert_eq!(answer, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    }

    /// No RFC has an example. The values are those of Python's `hashlib` for the same inputs.
    #[test]
    fn the_same_example_passes_with_sha_512() {
        let (keys, challenge) = challenged(Hash::Sha512, FIRST);
        let proof = "gMGXRcevScNtxZ6/8lQYpGtnsNAc3mGcmNomv+xnoOMw+3R2xNJdMNnzMlTN8PPC6wdp6dybEmDYXYTxwnYPJQ==";
        let signature = "ZQnYEgWQMFmmsM8aQMF0nDDCy/AgCzkwk8CmMZYcMg0vSVlKDanekLtifDSeVGT4+5ZxXnJq199RVG2rR7N7Zw==";
        let answer = challenge.verify(&keys, &format!("c=biws,r={NONCE},p={proof}"));
        assert_eq!(answer.unwrap(), format!("v={signature}"));
    }

    #[test]
    fn a_proof_must_be_whole_and_exact() {
        let (keys, challenge) = challenged(Hash::Sha256, FIRST);
        let good = BASE64_STANDARD.decode("dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=").unwrap();
        for proof in [&[], &good[..31], &[&good[..], &[0]].concat(), &[&good[..31], &[0]].concat()]
        {
            let last = format!("c=biws,r={NONCE},p={}", BASE64_STANDARD.encode(proof));
            assert_eq!(challenge.verify(&keys, &last), Err(SignInError::Credentials));
        }
    }

    #[test]
    fn the_variants_of_clients_pass() {
        let bare = &FIRST[3..];
        for (first, unproved) in [
            (FIRST.to_owned(), format!("c=biws,r=rOprNGfwEbeRWgbNEkqO{NONCE}")),
            (format!("{FIRST},tokenauth=false,x=y"), format!("c=biws,r={NONCE},x=y")),
            (format!("y,,{bare}"), format!("c=eSws,r={NONCE}")),
            (format!("n,a=user,{bare}"), format!("c=bixhPXVzZXIs,r={NONCE}")),
            (format!("n,a=user,{bare}"), format!("c=biws,r={NONCE}")),
        ] {
            assert_eq!(outcome(&first, &unproved), Ok(()), "{first} {unproved}");
        }
        assert_eq!(ClientFirst::parse("n,a=ü=3D2C=2C,n=ü=3D2C=2C,r=x").unwrap().name, "ü=2C,");
    }

    #[test]
    fn a_good_proof_does_not_excuse_another_nonce_or_header() {
        for unproved in [
            "c=biws,r=rOprNGfwEbeRWgbNEkqO".to_owned(),
            format!("c=biws,r={OWN_NONCE}"),
            format!("c=biws,r=x{NONCE}"),
            format!("c=biws,r={NONCE}x"),
            format!("c=eSws,r={NONCE}"),
            format!("r={NONCE}"),
        ] {
            assert!(
                matches!(outcome(FIRST, &unproved), Err(SignInError::Malformed(_))),
                "{unproved}"
            );
        }
    }

    #[test]
    fn a_bad_first_message_is_refused_with_its_rule() {
        for (first, rule) in [
            ("", "expected a header"),
            ("n=user,r=x", "expected a header"),
            ("n,user,n=user,r=x", "expected a header"),
            ("p=tls-unique,,n=user,r=x", "channel binding is not supported"),
            ("n,,m=x,n=user,r=x", "mandatory extensions"),
            ("n,,n=user,r=x,tokenauth=true", "delegation tokens"),
            ("n,a=root,n=user,r=x", "authorization id"),
            ("n,,n=,r=x", "expected n=NAME"),
            ("n,,n=a=b,r=x", "=3D"),
            ("n,,n=a=2ü,r=x", "=3D"),
            ("n,,n=user,r=", "expected r=NONCE"),
            ("n,,n=user,r=a b", "printable"),
        ] {
            let error = ClientFirst::parse(first).err().unwrap().to_string();
            assert!(error.contains(rule), "{first}: {error}");
        }
    }

    proptest! {
        #[test]
        fn no_text_panics_or_passes(text in "(n,,|c=biws|[anrpm]=|=2C|=3D|[,=2üx]){0,12}") {
            let _ = ClientFirst::parse(&text);
            let keys = Keys::decoy(Hash::Sha256, b"", "user");
            let challenge = ClientFirst::parse(FIRST).unwrap().challenge(Hash::Sha256, &keys, OWN_NONCE);
            for last in [format!("c=biws,r={NONCE},{text}"), text] {
                prop_assert!(challenge.verify(&keys, &last).is_err());
            }
        }
    }
}
