//! The registry's record of [skipped commands](crate::cluster::skip). It lasts as long as their group.

use super::{Refusal, Registry};
use crate::cluster::skip::{CommandAt, SKIPS_MAX};
use crate::ids::{GroupId, LogIndex};

impl Registry {
    /// The commands that a group's replicas skip, ascending: each one's entry, and its position in there.
    pub fn skipped(&self, group: GroupId) -> impl Iterator<Item = (LogIndex, u32)> {
        self.skips.get(&group).into_iter().flatten().copied()
    }

    /// The groups that skip commands.
    pub fn groups_with_skips(&self) -> impl Iterator<Item = GroupId> {
        self.skips.keys().copied()
    }

    pub(super) fn decide_skip(
        &mut self,
        group: GroupId,
        generation: u64,
        skip: Option<CommandAt>,
    ) -> Result<(), Refusal> {
        self.find(group)?;
        if self.groups[&group].generation != generation {
            return Err(Refusal::Outdated);
        }
        if let Some(at) = skip {
            if self.skipped(group).count() >= SKIPS_MAX {
                return Err(Refusal::TooManySkips(group));
            }
            self.skips.entry(group).or_default().insert(at);
        }
        self.touch(group);
        Ok(())
    }
}
