//! One connection's user: from its certificate, or by SASL. It has no I/O.
//!
//! ```text
//! Anonymous ───┬─handshake→ Exchange ─tokens→ SignedIn ─removed, or new password→ Failed
//! certificate ─┘               └─refused→ Failed
//! ```
//!
//! After a handshake of version 0 the tokens come in frames of their own, without a header. After version 1 they come in
//! SaslAuthenticate requests. Sessions do not expire, so clients never sign in again on the same connection.
//!
//! Promise: each request gets the grants that its user has then. A failure is final, and a client that has begun SASL no
//! longer has the rights of its certificate.
//! Not here: the mechanisms (`scram`, `plain`); limits on time and bytes before a client has signed in (`connection`).

#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::caller::{Caller, Permissions};
use super::credentials::Hash;
use super::plain;
use super::scram::{self, Challenge, ClientFirst};
use super::sign_in_error::SignInError;
use super::user::{User, Users, keys_of};
use crate::protocol::ErrorCode;
use crate::protocol::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use crate::protocol::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};

/// Room for the longest name, twice and escaped, and the longest password.
const TOKEN_BYTES_MAX: usize = 4_096;

/// Who is at the other end of a connection.
pub(crate) struct Session {
    peer: SocketAddr,
    is_tls: bool,
    state: State,
}

enum State {
    /// The listener has no authentication.
    Open,
    Anonymous,
    Exchange {
        step: Step,
        is_raw: bool,
    },
    SignedIn(Identity),
    Failed,
}

/// The message that the client sends next.
enum Step {
    Plain,
    ScramFirst(Hash),
    ScramFinal(Box<Challenge>),
}

struct Identity {
    name: Arc<str>,
    /// Of the password that the client has proved. A certificate has none.
    password_id: Option<Vec<u8>>,
    /// `None` while a certificate's name is no user.
    grants: Option<Arc<Permissions>>,
    /// The users that `grants` is from. Being weak, it keeps their address unique and frees their contents.
    read_from: Weak<Users>,
}

impl Session {
    /// For a listener without authentication: the client has all rights.
    pub(crate) fn open(peer: SocketAddr) -> Self {
        Self { peer, is_tls: false, state: State::Open }
    }

    /// For a listener on which grants count. `certified` is the common name of a verified client certificate.
    pub(crate) fn new(peer: SocketAddr, is_tls: bool, certified: Option<Arc<str>>) -> Self {
        let state = certified.map_or(State::Anonymous, |name| State::signed_in(name, None));
        Self { peer, is_tls, state }
    }

    /// Whether the client may send more than ApiVersions and SASL's requests.
    pub(crate) fn is_authenticated(&self) -> bool {
        matches!(self.state, State::Open | State::SignedIn(_))
    }

    /// Whether the connection must end after the last answer.
    pub(crate) fn has_failed(&self) -> bool {
        matches!(self.state, State::Failed)
    }

    /// Whether the next frame is for [`Self::raw_token`].
    pub(crate) fn expects_raw_token(&self) -> bool {
        matches!(self.state, State::Exchange { is_raw: true, .. })
    }

    /// Chooses the mechanism.
    pub(crate) fn handshake(
        &mut self,
        version: i16,
        request: SaslHandshakeRequest,
    ) -> SaslHandshakeResponse {
        if !matches!(
            self.state,
            State::Anonymous | State::SignedIn(Identity { password_id: None, .. })
        ) {
            let error_code = self.out_of_order();
            return SaslHandshakeResponse { error_code, mechanisms: Vec::new() };
        }
        let mechanisms = self.offered().map(|(name, _)| name.to_owned()).collect();
        let Some((_, step)) = self.offered().find(|(name, _)| *name == request.mechanism) else {
            self.fail(match request.mechanism.as_str() {
                "PLAIN" => "PLAIN needs TLS",
                _ => "the client's SASL mechanism is not supported",
            });
            let error_code = ErrorCode::UNSUPPORTED_SASL_MECHANISM;
            return SaslHandshakeResponse { error_code, mechanisms };
        };
        self.state = State::Exchange { step, is_raw: version == 0 };
        SaslHandshakeResponse { error_code: ErrorCode::NONE, mechanisms }
    }

    /// Takes the client's next token. PLAIN computes for some milliseconds.
    pub(crate) fn authenticate(
        &mut self,
        users: &Users,
        request: SaslAuthenticateRequest,
    ) -> SaslAuthenticateResponse {
        let refusal = |error_code, message: String| SaslAuthenticateResponse {
            error_code,
            error_message: Some(message),
            ..SaslAuthenticateResponse::default()
        };
        let State::Exchange { step, is_raw: false } = &self.state else {
            let rule = "SaslAuthenticate is allowed only after a SaslHandshake of version 1, until the client has signed in";
            return refusal(self.out_of_order(), rule.to_owned());
        };
        let outcome = step.take(users, &request.auth_bytes, false);
        match self.advance(outcome) {
            Ok(auth_bytes) => {
                SaslAuthenticateResponse { auth_bytes, error_message: None, ..Default::default() }
            }
            Err(error) => refusal(
                ErrorCode::SASL_AUTHENTICATION_FAILED,
                format!("Authentication failed: {error}"),
            ),
        }
    }

    /// As [`Self::authenticate`], after a handshake of version 0. The answer is sent as a frame even if it is empty. `None`
    /// is a failure, for which that version has no answer.
    pub(crate) fn raw_token(&mut self, users: &Users, token: Bytes) -> Option<Bytes> {
        let State::Exchange { step, is_raw: true } = &self.state else {
            self.fail("a SASL token came out of order");
            return None;
        };
        let outcome = step.take(users, &token, true);
        self.advance(outcome).ok()
    }

    /// The sender of the next request. `None` if the client has not signed in, its user was removed, or the password that
    /// it proved was replaced. A certificate whose name is no user gets no grants.
    pub(crate) fn caller(&mut self, users: &Arc<Users>, client_id: String) -> Option<Caller> {
        let identity = match &mut self.state {
            State::Open => return Some(Caller::unrestricted(client_id, self.peer)),
            State::SignedIn(identity) => identity,
            State::Anonymous | State::Exchange { .. } | State::Failed => return None,
        };
        if !identity.refresh(users) {
            tracing::info!(peer = %self.peer, user = ?identity.name, "a Kafka client's user was removed or has a new password");
            self.state = State::Failed;
            return None;
        }
        let mut caller = Caller::unrestricted(client_id, self.peer);
        caller.user = Some(identity.name.clone());
        Some(caller.limited_to(identity.grants.clone().unwrap_or_default()))
    }

    fn offered(&self) -> impl Iterator<Item = (&'static str, Step)> + use<> {
        let scram = [Hash::Sha256, Hash::Sha512].map(|it| (it.mechanism(), Step::ScramFirst(it)));
        scram.into_iter().chain(self.is_tls.then_some(("PLAIN", Step::Plain)))
    }

    fn advance(
        &mut self,
        outcome: Result<(State, String), SignInError>,
    ) -> Result<Bytes, SignInError> {
        let (state, answer) = outcome.inspect_err(|error| self.fail(&error.to_string()))?;
        self.state = state;
        Ok(answer.into())
    }

    /// As in Kafka, the connection stays only if the client is authenticated.
    fn out_of_order(&mut self) -> ErrorCode {
        if !self.is_authenticated() {
            self.fail("a SASL request came out of order");
        }
        ErrorCode::ILLEGAL_SASL_STATE
    }

    fn fail(&mut self, reason: &str) {
        tracing::info!(peer = %self.peer, reason, "a Kafka client failed to sign in");
        self.state = State::Failed;
    }
}

impl State {
    fn signed_in(name: Arc<str>, password_id: Option<Vec<u8>>) -> Self {
        Self::SignedIn(Identity { name, password_id, grants: None, read_from: Weak::new() })
    }
}

impl Step {
    /// The next state, and the server's token.
    fn take(
        &self,
        users: &Users,
        token: &[u8],
        is_raw: bool,
    ) -> Result<(State, String), SignInError> {
        let text = str::from_utf8(token).ok().filter(|text| text.len() <= TOKEN_BYTES_MAX);
        let text = text.ok_or(SignInError::Malformed("expected at most 4096 bytes of UTF-8"))?;
        let (name, answer) = match self {
            Self::Plain => (plain::verify(users, text)?, String::new()),
            Self::ScramFirst(hash) => {
                let first = ClientFirst::parse(text)?;
                let keys = keys_of(users, &first.name, *hash);
                let challenge = first.challenge(*hash, &keys, &scram::new_nonce());
                let answer = challenge.message.clone();
                let step = Self::ScramFinal(Box::new(challenge));
                return Ok((State::Exchange { step, is_raw }, answer));
            }
            Self::ScramFinal(challenge) => {
                // Read again: the password may have changed since the challenge.
                let keys = keys_of(users, &challenge.name, challenge.hash);
                (challenge.name.as_str(), challenge.verify(&keys, text)?)
            }
        };
        let user = User::find(users, name).unwrap_or_default();
        let password_id = user.password_id().ok_or(SignInError::Credentials)?;
        Ok((State::signed_in(name.into(), Some(password_id)), answer))
    }
}

impl Identity {
    /// Reads the grants if the users have changed. Returns whether the identity still holds.
    fn refresh(&mut self, users: &Arc<Users>) -> bool {
        if self.read_from.as_ptr() == Arc::as_ptr(users) {
            return true;
        }
        let user = User::find(users, &self.name);
        let holds = match &self.password_id {
            Some(proved) => user.as_ref().and_then(User::password_id).as_ref() == Some(proved),
            None => user.is_some() || self.grants.is_none(),
        };
        self.grants = user.map(|user| user.permissions().into());
        self.read_from = Arc::downgrade(users);
        holds
    }
}
