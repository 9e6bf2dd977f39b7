//! Names of keyspaces with `--nodes`, however an operator orders and separates them.
//!
//! `c --nodes 1 2 3` names one keyspace and three nodes. `--nodes 1,2,3 c` does too.

use std::collections::BTreeSet;

use clap::Args;

use crate::commands::error::change::ChangeError;

/// Keyspaces and their nodes, as they were typed.
#[derive(Debug, Args)]
pub(crate) struct PlacedNames {
    /// The keyspace's name. `create` takes several.
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// The ids of 1 to 7 nodes, separated by commas or spaces. Default: every node.
    #[arg(long, value_name = "NODES", num_args = 1..)]
    nodes: Vec<String>,
}

impl PlacedNames {
    /// At least one name, and the nodes. `--nodes` takes every word that follows it, so names may be among them.
    pub(crate) fn split(self) -> Result<(Vec<String>, Vec<u64>), ChangeError> {
        let Self { mut names, nodes: words } = self;
        let (mut nodes, names_before) = (BTreeSet::new(), names.len());
        for word in words {
            let is_numbers = word.chars().all(|c| c.is_ascii_digit() || c == ',');
            match (is_numbers || nodes.is_empty(), names.len() > names_before) {
                (false, _) => names.push(word),
                (true, false) => nodes.extend(ids_in(&word)?),
                (true, true) => return Err(ChangeError::NameOrNode { value: word }),
            }
        }
        if names.is_empty() {
            return Err(ChangeError::Names { given: 0, rule: "a name" });
        }
        Ok((names, nodes.into_iter().collect()))
    }

    /// The same with exactly one name.
    pub(crate) fn split_one(self) -> Result<(String, Vec<u64>), ChangeError> {
        let (names, nodes) = self.split()?;
        match <[String; 1]>::try_from(names) {
            Ok([name]) => Ok((name, nodes)),
            Err(names) => Err(ChangeError::Names { given: names.len(), rule: "exactly one" }),
        }
    }
}

/// The ids in `1,2`, or in `1,` of `1, 2`.
pub(crate) fn ids_in(word: &str) -> Result<Vec<u64>, ChangeError> {
    let id = |text: &str| text.trim().parse().ok().filter(|id| *id > 0);
    let ids = word.strip_suffix(',').unwrap_or(word).split(',').map(id).collect::<Option<_>>();
    ids.ok_or_else(|| ChangeError::NodeId { value: word.to_owned() })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        placed: PlacedNames,
    }

    fn read(line: &str) -> String {
        let words = ["create"].into_iter().chain(line.split(' '));
        match Line::parse_from(words).placed.split() {
            Ok((names, nodes)) => format!("{} on {nodes:?}", names.join(" ")),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn ids_after_nodes_are_never_names() {
        for line in ["c --nodes 1 2 3", "c --nodes 1,2,3", "c --nodes 1, 2, 3", "--nodes 1,2 3 c"] {
            assert_eq!(read(line), "c on [1, 2, 3]", "{line}");
        }
        assert_eq!(read("2 3 --nodes 1"), "2 3 on [1]");
        assert_eq!(read("--nodes 1 -- 2"), "2 on [1]");
        assert_eq!(read("a b"), "a b on []");
    }

    #[test]
    fn what_is_unclear_is_refused() {
        assert!(read("--nodes 1 a 7").starts_with("\"7\" may be a name or a node"));
        assert!(read("--nodes 1 2").starts_with("0 names are given"));
        for bad in ["0", "x", "1,x", ",", "1,,2"] {
            assert!(read(&format!("c --nodes {bad}")).contains("is no node id"), "{bad}");
        }
    }
}
