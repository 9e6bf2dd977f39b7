//! Token uses: when each token was used last on this node.
//!
//! ```text
//! a token ─known, and used within its lifetime?─ yes → valid
//!                                                 └ no → its keyspace checks the signature and the token's own end
//! ```
//!
//! So a token that is in use never ends, as in etcd. Times are those of the monotonic clock.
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
const TOKENS_MAX: usize = 16_384;

pub(crate) struct TokenUses {
    lifetime: Duration,
    table: Mutex<Table>,
}

struct Table {
    /// By the tokens' digests.
    uses: HashMap<GroupId, HashMap<Bytes, Instant>>,
    swept: Instant,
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
        used.filter(|used| now - **used < self.lifetime).map(|used| *used = now).is_some()
    }

    /// Notes a token that its keyspace has accepted.
    pub fn add(&self, keyspace: GroupId, token: &TokenProof) {
        let (mut table, now) = (self.table(), Instant::now());
        if now - table.swept >= self.lifetime {
            table.swept = now;
            table.uses.retain(|_, uses| {
                uses.retain(|_, used| now - *used < self.lifetime);
                !uses.is_empty()
            });
        }
        let uses = table.uses.entry(keyspace).or_default();
        if uses.len() >= TOKENS_MAX
            && let Some((oldest, _)) = uses.iter().min_by_key(|(_, used)| **used)
        {
            uses.remove(&oldest.clone());
        }
        uses.insert(token.digest.clone(), now);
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
        uses.add(OWN, &token(1));
        for _ in 0..10 {
            advance(LIFETIME * 3 / 4).await;
            assert!(uses.renew(OWN, &token(1)));
        }
        assert!(!uses.renew(OWN, &token(2)) && !uses.renew(GroupId::new(2), &token(1)));
        advance(LIFETIME).await;
        assert!(!uses.renew(OWN, &token(1)) && !uses.renew(OWN, &token(1)));
        uses.add(GroupId::new(2), &token(1));
        assert!(!uses.table().uses.contains_key(&OWN), "what has ended takes no memory");
    }

    #[tokio::test(start_paused = true)]
    async fn a_keyspace_with_too_many_tokens_loses_its_own_oldest() {
        let (uses, other) = (TokenUses::new(LIFETIME), GroupId::new(2));
        uses.add(other, &token(0));
        uses.add(OWN, &token(0));
        advance(LIFETIME / 2).await;
        (1..=TOKENS_MAX).for_each(|number| uses.add(OWN, &token(number)));
        assert!(!uses.renew(OWN, &token(0)));
        assert!(uses.renew(OWN, &token(1)) && uses.renew(other, &token(0)));
    }
}
