//! Whether a restore may tear Kafka's transactions. They stay whole if all of Kafka's groups go back to one moment.

use std::collections::BTreeMap;

use polyraft::PartitionName;
use polyraft::backup::{Manifest, Restored, SavedGroup, transfer};
use polyraft_kafka::{GROUPS_KIND, PARTITION_KIND, TRANSACTIONS_KIND, WITH_TRANSACTIONS};

use crate::commands::client::admin_args::print;
use crate::commands::client::remote::Remote;
use crate::commands::error::CommandError;

/// After a list of partitions that lose data.
pub(super) const MAY_BE_TORN: &str =
    "a Kafka transaction that has written to one of these partitions may be torn\n";

/// Only a partition's title has a slash.
pub(super) fn is_partition(title: &str) -> bool {
    title.contains('/')
}

/// The kind of each of Kafka's groups, by title.
type Kinds<'a> = BTreeMap<&'a str, &'a str>;

pub(super) async fn warn_after(remote: &Remote, done: &Restored) -> Result<(), CommandError> {
    let Manifest { groups, is_of_all_groups, cluster_version, .. } = &done.backup.manifest;
    let is_all_restored = done.restored.len() + done.skipped.len() == groups.len();
    let is_whole = is_all_restored && groups.iter().all(|it| it.is_at_moment);
    let may_lack_coordinators = !is_of_all_groups && *cluster_version >= WITH_TRANSACTIONS;
    let saved = kinds(groups);
    let has_partitions = done.restored.iter().chain(&done.skipped).any(|title| is_partition(title));
    if saved.is_empty() || !has_partitions {
        return Ok(());
    }
    let present = transfer::named_groups(remote, &[]).await;
    if may_lack_coordinators || present.map_or(true, |it| may_tear(&saved, &kinds(&it), is_whole)) {
        print(
            "warning: Kafka's transactions may be torn: not all of its partitions and coordinators go back to one moment\n",
        )?;
    }
    Ok(())
}

fn kinds(groups: &[SavedGroup]) -> Kinds<'_> {
    let all =
        groups.iter().filter_map(|it| Some((&*it.title, PartitionName::parse(&it.name)?.kind)));
    all.filter(|(_, kind)| [PARTITION_KIND, GROUPS_KIND, TRANSACTIONS_KIND].contains(kind))
        .collect()
}

/// With `is_whole`, all that is `saved` is of one moment, and is restored.
fn may_tear(saved: &Kinds<'_>, present: &Kinds<'_>, is_whole: bool) -> bool {
    let are_used = saved.values().chain(present.values()).any(|kind| *kind == TRANSACTIONS_KIND);
    are_used && !(is_whole && present.keys().all(|title| saved.contains_key(title)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_or_a_coordinator_that_is_newer_than_the_backup_tears_transactions() {
        let (old, new, coordinator) =
            (("old/0", PARTITION_KIND), ("new/0", PARTITION_KIND), ("state/0", TRANSACTIONS_KIND));
        let (plain, all) = (Kinds::from([old]), Kinds::from([old, coordinator]));
        assert!(!may_tear(&all, &all, true) && !may_tear(&all, &Kinds::new(), true));
        assert!(!may_tear(&plain, &[old, new].into(), false));
        assert!(may_tear(&all, &all, false) && may_tear(&plain, &all, true));
        assert!(may_tear(&all, &[old, new, coordinator].into(), true));
    }
}
