//! Goals of topics and of the balancer, judged from the counts of a view.

use polyraft_service::cluster::group_state::{Conditions, Counts};
use polyraft_service::cluster::wording;

use crate::commands::client::wait::Progress::{self, Blocked, Done, Failed, Working};

/// Every partition has a leader.
pub(crate) fn led(conditions: &Conditions, counts: &Counts) -> Progress {
    let Counts { leaderless, groups, .. } = *counts;
    match leaderless {
        0 if conditions.is_confirmed => Done(String::new()),
        _ => waiting(conditions, format!("{leaderless} of {groups} partitions wait for a leader")),
    }
}

/// Every group meets its spread.
pub(crate) fn placed(conditions: &Conditions, counts: &Counts) -> Progress {
    match counts.groups {
        0 if conditions.is_confirmed => Failed("another change has deleted it".to_owned()),
        _ => moved(conditions, counts.moving, counts.misplaced),
    }
}

/// No group is moving, and none is `due` to move.
pub(crate) fn moved(conditions: &Conditions, moving: usize, due: usize) -> Progress {
    let text = match due {
        0 => format!("{moving} groups are moving"),
        _ => format!("{moving} groups are moving, {due} wait for the balancer"),
    };
    match (moving, due) {
        _ if !conditions.is_confirmed => waiting(conditions, text),
        (0, 0) => Done(String::new()),
        (0, _) if conditions.is_paused => {
            Failed(format!("{text}, which is paused: they move after `polyraft balance --apply`"))
        }
        (0, _) => waiting(conditions, text),
        // Replacing a dead node's replicas may take long.
        _ => Working(text),
    }
}

fn waiting(conditions: &Conditions, text: String) -> Progress {
    match &conditions.unconnected[..] {
        _ if !conditions.is_confirmed => Blocked("no quorum of the registry answers".to_owned()),
        [] => Working(text),
        nodes => Blocked(format!("{text}; not connected: {}", wording::nodes(nodes))),
    }
}
