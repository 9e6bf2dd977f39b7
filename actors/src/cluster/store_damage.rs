//! Store damage: a known flaw in the pages that all replicas of a node share, and the repairs that it rules out.
//!
//! A new replica in a damaged tree may be damaged again. Each group still gets one: two damaged nodes could otherwise
//! wait for each other, since neither leaves while a group needs it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use polyraft_core::ids::{GroupId, ReplicaId};

use crate::messages::store_kind::{StoreKind, count_damage};

/// Written by the node's store watch.
#[derive(Debug, Default)]
pub struct StoreDamage(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    flaw: Option<String>,
    is_accepted: bool,
    /// The one state of each group that may be replaced while there is a flaw: its replica, and that one's earlier repairs.
    replaced: BTreeMap<GroupId, (ReplicaId, u32)>,
}

impl StoreDamage {
    /// The damage that the last page check found in a store that stays in use.
    pub fn flaw(&self) -> Option<String> {
        self.known().flaw.clone()
    }

    /// Records the outcome of a complete check.
    pub fn set_flaw(&self, flaw: Option<(StoreKind, String)>) {
        let mut known = self.known();
        match &flaw {
            Some((store, _)) => count_damage(*store, 1),
            None => known.replaced.clear(),
        }
        known.flaw = flaw.map(|(_, what)| what);
    }

    /// Records whether an operator wants damaged data to stay.
    pub fn set_accepted(&self, is_accepted: bool) {
        self.known().is_accepted = is_accepted;
    }

    /// Whether an operator wants damaged data to stay.
    pub(crate) fn is_accepted(&self) -> bool {
        self.known().is_accepted
    }

    /// Allows the repair of a damaged replica that has had this many `repairs` in place, or says why not.
    pub(crate) fn admit_repair(
        &self,
        group: GroupId,
        replica: ReplicaId,
        repairs: u32,
    ) -> Result<(), &'static str> {
        let state = (replica, repairs);
        let mut known = self.known();
        if known.is_accepted {
            return Err("the data directory has the file `accept-damage`");
        }
        if known.flaw.is_some() && *known.replaced.entry(group).or_insert(state) != state {
            return Err("its store is damaged, and a repair has not helped");
        }
        Ok(())
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_store_gets_one_repair_of_each_group_and_an_accepted_one_none() {
        let damage = StoreDamage::default();
        let admits = |group, replica| {
            damage.admit_repair(GroupId::new(group), ReplicaId::new(replica), 0).is_ok()
        };
        assert!(admits(1, 3) && admits(1, 4));
        damage.set_flaw(Some((StoreKind::State, "page 7".into())));
        assert!(admits(1, 5));
        damage.set_flaw(Some((StoreKind::State, "page 9".into())));
        assert!(admits(1, 5) && !admits(1, 6) && admits(2, 6));
        assert!(damage.admit_repair(GroupId::new(1), ReplicaId::new(5), 1).is_err());
        damage.set_flaw(None);
        assert!(admits(1, 6));
        damage.set_accepted(true);
        assert!(!admits(1, 6));
    }
}
