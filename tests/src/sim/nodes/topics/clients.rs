//! Clients: writes in every acknowledgement mode. Each `Ok` is compared with the disks at the moment at which it arrives.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use polyraft::{Ack, Applied, GroupId, NodeId, ProposeError};

use super::{Datacenters, REMOTE, Topics, VOTERS, lock};
use crate::harness::ledger::command;

/// Longer than a replica takes to leave the in-sync set.
const DEADLINE: Duration = Duration::from_secs(3);

pub(super) type Answer = (GroupId, u64, Result<Applied, ProposeError>);

impl Topics {
    /// Begins a write with any condition that a healthy cluster meets.
    pub(super) fn write_any(&mut self) {
        let (group, number) = (self.world.any_group(), self.world.next_number());
        let all = self.datacenters.0.bytes().collect::<BTreeSet<_>>().len() as u8;
        let [two, all] = [all.min(2), all].map(Ack::Datacenters);
        let ack = self.world.dice.pick(&[Ack::Quorum, Ack::AllInSync, two, all]);
        let minimum = self.world.dice.pick(&[0, 0, VOTERS]);
        self.write(group, number, ack, minimum);
    }

    /// Begins a write through any node, if that has started and knows the group.
    pub(super) fn write(&mut self, group: GroupId, number: u64, ack: Ack, minimum: u8) {
        let (name, leader) = (self.world.groups[&group].name.clone(), self.leader(group));
        let node = self.world.any_running();
        let Some(handle) = node.api.group(&name).filter(|_| node.has_started()) else { return };
        let handle = handle.with_deadline(DEADLINE).with_ack(ack).with_min_in_sync(minimum);
        let (disks, minimum) = (self.disks.clone(), minimum.max(self.min_in_sync));
        self.writes.spawn(async move {
            let outcome = handle.propose(command(number)).await;
            if let Ok(Applied { index, term, .. }) = outcome {
                // A set that has changed during the call may have had any member at the decisive moment.
                let unchanged = leader.filter(|(node, led)| {
                    led.term == term && node.leadership(group).is_some_and(|now| Arc::ptr_eq(&now, led))
                });
                let in_sync = unchanged.iter().flat_map(|(_, led)| led.in_sync()).collect();
                let disks = lock(&disks);
                let holders = disks.holders(group, index, term);
                if let Some(what) = lack(ack, minimum, &holders, &in_sync, disks.datacenters) {
                    panic!("acknowledged without {what}: g{group} {index}, {ack:?}, minimum {minimum}, on {holders:?}");
                }
            }
            (group, number, outcome)
        });
    }

    /// Notes the answers so far.
    pub(super) fn take_answers(&mut self) {
        while let Some(answer) = self.writes.try_join_next() {
            let (group, number, outcome) = answer.expect("the answer has met its condition");
            let what = outcome.as_ref().map_or_else(ProposeError::as_str, |_| "acknowledged");
            self.world.note(what, || format!("g{group} {number}: {outcome:?}"));
            let outcomes = &mut self.world.groups.entry(group).or_default().outcomes;
            match outcome {
                Err(ProposeError::NotReplicated { .. }) => outcomes.acknowledged.push(number),
                outcome => outcomes.note(number, &outcome),
            }
        }
    }

    /// Ends the load, and waits for all answers.
    pub(super) async fn finish_writes(&mut self) {
        self.is_loaded = false;
        self.until(|this| (!this.writes.is_empty()).then(|| "a write does not end".into())).await;
        for number in self.world.groups.values().flat_map(|it| &it.outcomes.refused) {
            let is_logged = lock(&self.disks).commands.contains(&command(*number));
            assert!(!is_logged, "refused, but in a log: {number}");
        }
    }
}

/// What `holders` lack to meet a condition.
fn lack(
    ack: Ack,
    minimum: u8,
    holders: &BTreeSet<NodeId>,
    in_sync: &BTreeSet<NodeId>,
    datacenters: Datacenters,
) -> Option<&'static str> {
    let places = holders.iter().map(|node| datacenters.of(*node));
    match ack {
        _ if places.clone().filter(|it| *it != REMOTE).count() < minimum.into() => {
            Some("enough voters")
        }
        Ack::AllInSync => (!in_sync.is_subset(holders)).then_some("all in sync"),
        Ack::Datacenters(needed) => {
            (places.collect::<BTreeSet<_>>().len() < needed.into()).then_some("enough datacentres")
        }
        _ => None,
    }
}
