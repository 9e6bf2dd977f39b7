//! Checks a request's token, and keeps it valid on all nodes while it is in use.

use std::time::Duration;

use prost::Message;
use tonic::{Code, Status};

use super::commons::WITH_RENEWALS;
use super::handle::{Caller, KeyspaceHandle};
use crate::auth::tokens::proof_of;
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::messages::keyspace::command::Kind as CommandKind;
use crate::messages::keyspace::query::Kind as QueryKind;
use crate::messages::keyspace::{Access, Command, TokenProof};

/// After a renewal that has failed, before a use brings the next.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl KeyspaceHandle {
    /// Checks the caller's token, and puts its proof in its place. An invalid token is refused where a user is needed.
    pub async fn check_token(&mut self) -> Result<(), Status> {
        let proof = proof_of(&std::mem::take(&mut self.caller.token));
        self.caller.proof = Some(proof.clone().unwrap_or_default());
        if self.renew_token() {
            return Ok(());
        }
        // The end is judged here: the replica that answers has only its own clock, which may be wrong.
        let current = match proof {
            Some(proof) => self.future_end_of(&proof).await?.map(|end| (proof, end)),
            None => None,
        };
        let proof = current.as_ref().map(|(proof, _)| proof.clone());
        self.caller.proof = Some(proof.clone().unwrap_or_default());
        match self.auth_status(Access::Identified, true).await {
            Ok(status) if status.enabled => {
                if let Some((proof, end)) = current {
                    self.commons.tokens.add(self.group.id(), &proof, end);
                    self.renew_token();
                }
            }
            // This replica may be behind the entry that enables authentication. Without that, any token will do.
            Ok(_) => self.caller.proof = proof,
            Err(status) if status.code() == Code::Unauthenticated => {
                self.caller.proof = Some(TokenProof::default());
            }
            Err(status) => return Err(status),
        }
        Ok(())
    }

    /// Notes a use of the caller's token, such as a message on its stream. Returns whether this node has it as valid.
    pub fn renew_token(&self) -> bool {
        let (tokens, id) = (&self.commons.tokens, self.group.id());
        let Some(proof) = self.caller.proof.as_ref().filter(|it| tokens.renew(id, it)) else {
            return false;
        };
        if self.has_renewals()
            && let Some(end) = tokens.take_renewal(id, proof, self.commons.now_s())
        {
            let (group, commons, proof) = (self.group.clone(), self.commons.clone(), proof.clone());
            let kind = Some(CommandKind::RenewToken(end));
            let command = Command { kind, proof: Some(proof.clone()), ..Command::default() };
            // No request waits for it, and a token has one at a time. A rejected one is of a token that is invalid anyway.
            tokio::spawn(async move {
                if group.propose(command.encode_to_vec()).await.is_err() {
                    tokio::time::sleep(RETRY_PAUSE).await;
                    commons.tokens.forget_renewal(id, &proof);
                }
            });
        }
        true
    }

    fn has_renewals(&self) -> bool {
        self.commons.version() >= WITH_RENEWALS
    }

    /// The token's own end, or else that of its last renewal; `None` if both are over.
    async fn future_end_of(&self, proof: &TokenProof) -> Result<Option<u64>, Status> {
        let now = self.commons.now_s();
        // A token without an end only names its user.
        if now < proof.end || proof.end == 0 || !self.has_renewals() {
            return Ok(Some(proof.end).filter(|end| now < *end));
        }
        let server = Self { caller: Caller::default(), ..self.clone() };
        // This replica may be behind, so only the leader's word refuses a token.
        for serializable in [true, self.is_leaderless()] {
            match server.read(QueryKind::TokenEnd(proof.digest.clone()), serializable).await? {
                AnswerKind::TokenEnd(end) if now < end => return Ok(Some(end)),
                _ => {}
            }
        }
        Ok(None)
    }
}
