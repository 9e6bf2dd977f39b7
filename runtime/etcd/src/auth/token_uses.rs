//! Token uses: when each token was used last on this node.
//!
//! ```text
//! a token ─known, and used within its lifetime?─ yes → valid
//!                                                 └ no → its keyspace checks the signature and the token's own end
//! ```
//!
//! So a token that is in use never ends, as in etcd. Times are those of the monotonic clock. Other nodes learn of its use
//! by a renewal in its keyspace's log, once in a quarter of its lifetime.
//!
//! Promise: only tokens that their keyspace has accepted are kept, at most [`TOKENS_MAX`] for each keyspace.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use polyraft::GroupId;
use tokio::time::Instant;

use crate::messages::keyspace::TokenProof;

/// Tokens of one keyspace. Beyond that, the one that was used longest ago is forgotten.
pub(crate) const TOKENS_MAX: usize = 16_384;

pub(crate) struct TokenUses {
    lifetime: Duration,
    table: Mutex<Table>,
}

struct Table {
    /// By the tokens' digests.
    uses: HashMap<GroupId, HashMap<Bytes, Use>>,
    swept: Instant,
}

struct Use {
    last: Instant,
    /// Until when the other nodes accept the token, in seconds after 1970.
    shared_end: u64,
}

impl TokenUses {
    pub fn new(lifetime: Duration) -> Self {
        Self { lifetime, table: Mutex::new(Table { uses: HashMap::new(), swept: Instant::now() }) }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins a token's lifetime anew. Returns false, and does nothing, if it is over or the token is not known.
    pub fn renew(&self, keyspace: GroupId, token: &TokenProof) -> bool {
        let (mut table, now) = (self.table(), Instant::now());
        let used = table.uses.get_mut(&keyspace).and_then(|uses| uses.get_mut(&token.digest));
        used.filter(|used| now - used.last < self.lifetime).map(|used| used.last = now).is_some()
    }

    /// The end of which the other nodes should learn after a use at `now_s`, if one is due. It counts as shared from now on.
    pub fn take_renewal(&self, keyspace: GroupId, token: &TokenProof, now_s: u64) -> Option<u64> {
        let (mut table, lifetime) = (self.table(), self.lifetime.as_secs());
        let used = table.uses.get_mut(&keyspace)?.get_mut(&token.digest)?;
        let end = now_s + lifetime + 1;
        (end > used.shared_end.saturating_add(lifetime / 4)).then(|| {
            used.shared_end = end;
            end
        })
    }

    /// A renewal has not arrived, so the next use brings another.
    pub fn forget_renewal(&self, keyspace: GroupId, token: &TokenProof) {
        let mut table = self.table();
        if let Some(used) =
            table.uses.get_mut(&keyspace).and_then(|uses| uses.get_mut(&token.digest))
        {
            used.shared_end = 0;
        }
    }

    /// Notes a token that its keyspace has accepted, and that all nodes accept until `shared_end`.
    pub fn add(&self, keyspace: GroupId, token: &TokenProof, shared_end: u64) {
        let (mut table, now) = (self.table(), Instant::now());
        if now - table.swept >= self.lifetime {
            table.swept = now;
            table.uses.retain(|_, uses| {
                uses.retain(|_, used| now - used.last < self.lifetime);
                !uses.is_empty()
            });
        }
        let uses = table.uses.entry(keyspace).or_default();
        if uses.len() >= TOKENS_MAX
            && let Some((oldest, _)) = uses.iter().min_by_key(|(_, used)| used.last)
        {
            uses.remove(&oldest.clone());
        }
        uses.insert(token.digest.clone(), Use { last: now, shared_end });
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const OWN: GroupId = GroupId::new(1);
    const LIFETIME: Duration = Duration::from_secs(60);

    fn token(number: usize) -> TokenProof {
        TokenProof { digest: number.to_string().into(), ..TokenProof::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_lives_while_it_is_used_and_never_again_afterwards() {
        let uses = TokenUses::new(LIFETIME);
        uses.add(OWN, &token(1), 0);
        for _ in 0..10 {
            advance(LIFETIME * 3 / 4).await;
            assert!(uses.renew(OWN, &token(1)));
        }
        assert!(!uses.renew(OWN, &token(2)) && !uses.renew(GroupId::new(2), &token(1)));
        advance(LIFETIME).await;
        assert!(!uses.renew(OWN, &token(1)) && !uses.renew(OWN, &token(1)));
        uses.add(GroupId::new(2), &token(1), 0);
        assert!(!uses.table().uses.contains_key(&OWN), "what has ended takes no memory");
    }

    #[tokio::test(start_paused = true)]
    async fn a_renewal_is_due_four_times_in_a_lifetime_and_again_after_a_failure() {
        let uses = TokenUses::new(LIFETIME);
        uses.add(OWN, &token(1), 61);
        let due = Vec::from_iter((0..=64).filter_map(|now| uses.take_renewal(OWN, &token(1), now)));
        assert_eq!(due, [77, 93, 109, 125]);
        uses.forget_renewal(OWN, &token(1));
        assert_eq!(uses.take_renewal(OWN, &token(1), 65), Some(126));
        assert_eq!(uses.take_renewal(OWN, &token(2), 65), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_keyspace_with_too_many_tokens_loses_its_own_oldest() {
        let (uses, other) = (TokenUses::new(LIFETIME), GroupId::new(2));
        uses.add(other, &token(0), 0);
        uses.add(OWN, &token(0), 0);
        advance(LIFETIME / 2).await;
        (1..=TOKENS_MAX).for_each(|number| uses.add(OWN, &token(number), 0));
        assert!(!uses.renew(OWN, &token(0)));
        assert!(uses.renew(OWN, &token(1)) && uses.renew(other, &token(0)));
    }
}
