//! Starts file: the last starts of this data directory, by which peers tell it from an older copy.
//!
//! ```text
//! DIR/starts        one line per start, checksum; replaced atomically at every start
//! ```
//!
//! Not here: what follows from it (`polyraft_core::cluster::peer_data`).

use std::fmt::Write;
use std::path::Path;

use polyraft_core::cluster::peer_data::{Start, Starts};

use crate::data_dir::identity::{IdentityError, io_error, load_file};
use crate::data_dir::small_file::{replace_file, with_sum, without_sum};

const FILE: &str = "starts";
const MAGIC: &str = "polyraft starts\n";

/// Adds the present start durably, and returns all of them.
pub(crate) fn add(dir: &Path, incarnation: u64, sequence: u64) -> Result<Starts, IdentityError> {
    let mut starts = load_file(dir, FILE, decode)?;
    starts.add(incarnation, Start { boot: rand::random(), sequence });
    replace_file(dir, FILE, encode(&starts).as_bytes())
        .map_err(|e| io_error(&dir.join(FILE), e))?;
    Ok(starts)
}

/// The random number of the last start, if there was one.
pub(crate) fn last_boot(dir: &Path) -> Result<Option<u64>, IdentityError> {
    Ok(load_file(dir, FILE, decode)?.0.values().last().map(|start| start.boot))
}

/// The incarnation of the last start; 0 if there was none.
pub(crate) fn last_incarnation(dir: &Path) -> Result<u64, IdentityError> {
    Ok(load_file(dir, FILE, decode)?.0.keys().next_back().copied().unwrap_or(0))
}

fn encode(starts: &Starts) -> String {
    let mut text = MAGIC.to_owned();
    for (incarnation, Start { boot, sequence }) in &starts.0 {
        let _ = writeln!(text, "{incarnation} {boot:016x} {sequence}");
    }
    with_sum(text)
}

fn decode(text: &str) -> Option<Starts> {
    let start = |line: &str| {
        let mut words = line.splitn(3, ' ');
        let incarnation = words.next()?.parse().ok()?;
        let boot = u64::from_str_radix(words.next()?, 16).ok()?;
        Some((incarnation, Start { boot, sequence: words.next()?.parse().ok()? }))
    };
    let lines = without_sum(text)?.strip_prefix(MAGIC)?.split_terminator('\n');
    lines.map(start).collect::<Option<_>>().map(Starts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starts_add_up_and_damage_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let first = add(dir.path(), 1, 0).unwrap();
        let both = add(dir.path(), 3, 40).unwrap();
        assert_eq!((both.0.len(), both.0[&1], both.0[&3].sequence), (2, first.0[&1], 40));
        assert_ne!(both.0[&1].boot, both.0[&3].boot);
        std::fs::write(dir.path().join(FILE), encode(&both).replace(" 40\n", " 41\n")).unwrap();
        assert!(matches!(add(dir.path(), 4, 40), Err(IdentityError::Damaged { .. })));
    }
}
