//! The flags of a spread: how many replicas a group has, and in which datacentres.

use std::collections::BTreeMap;

use clap::Args;
use polyraft_service::cluster::topic_request::SpreadChange;

use crate::commands::error::change::ChangeError;

/// What clap calls all of these flags together.
pub(crate) const SPREAD_FLAGS: &str = "spread";

/// A spread, or what changes of one.
#[derive(Debug, Args)]
#[group(id = SPREAD_FLAGS)]
pub(crate) struct SpreadArgs {
    /// This many voters, 1 to 7, on nodes that the cluster chooses. A new spread has 3.
    #[arg(long, value_name = "N")]
    voters: Option<u8>,
    /// Put exactly N of the voters into a datacentre. May be repeated.
    #[arg(long, value_name = "DATACENTER=N", value_delimiter = ',', value_parser = count_in)]
    voters_in: Vec<(String, u8)>,
    /// Keep N full copies that never vote in a datacentre. May be repeated.
    #[arg(long, value_name = "DATACENTER=N", value_delimiter = ',', value_parser = count_in)]
    learners_in: Vec<(String, u8)>,
    /// Never put two voters into one such domain, not even to replace a dead node.
    #[arg(long, value_name = "LABEL", value_parser = ["region", "datacenter", "zone", "rack"])]
    distinct: Option<String>,
    /// Prefer a leader in this datacentre.
    #[arg(long, value_name = "DATACENTER")]
    leader_in: Option<String>,
    /// First drop the earlier --voters-in, --learners-in, --distinct and --leader-in.
    #[arg(long)]
    reset_spread: bool,
}

impl SpreadArgs {
    pub(crate) fn change(self) -> Result<SpreadChange, ChangeError> {
        let mut change = SpreadChange::default();
        (change.reset, change.voters) = (self.reset_spread, self.voters);
        (change.distinct, change.leader_in) = (self.distinct, self.leader_in);
        change.voters_in = each_once("--voters-in", self.voters_in)?;
        change.learners_in = each_once("--learners-in", self.learners_in)?;
        Ok(change)
    }
}

/// The flags that make a spread.
pub(crate) fn flags(spread: &SpreadChange) -> String {
    let mut flags = Vec::from_iter(spread.voters.map(|count| format!("--voters {count}")));
    flags.extend(spread.voters_in.iter().map(|(name, n)| format!("--voters-in {name}={n}")));
    flags.extend(spread.learners_in.iter().map(|(name, n)| format!("--learners-in {name}={n}")));
    flags.extend(spread.distinct.iter().map(|domain| format!("--distinct {domain}")));
    flags.extend(spread.leader_in.iter().map(|name| format!("--leader-in {name}")));
    flags.extend(spread.reset.then(|| "--reset-spread".to_owned()));
    flags.join(" ")
}

/// The values of a repeated flag, by their keys.
pub(crate) fn each_once<V>(
    flag: &'static str,
    pairs: impl IntoIterator<Item = (String, V)>,
) -> Result<BTreeMap<String, V>, ChangeError> {
    let mut values = BTreeMap::new();
    for (key, value) in pairs {
        if values.insert(key.clone(), value).is_some() {
            return Err(ChangeError::Repeated { flag, key });
        }
    }
    Ok(values)
}

fn count_in(text: &str) -> Result<(String, u8), &'static str> {
    let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
    pair.and_then(|(name, count)| Some((name.to_owned(), count.parse().ok()?)))
        .ok_or("expected a datacentre and 0 to 7 replicas, as in fra=2")
}
