//! The names that a new keyspace may have: those that a client can send in the header `polyraft-keyspace`.

/// Longest name, in bytes.
const BYTES_MAX: usize = 255;

/// A name that no client could address, or that the registry refuses.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{name:?} cannot name a keyspace: a name has 1 to {BYTES_MAX} printable ASCII characters, no space at \
     either end, and does not begin with __"
)]
pub struct NameError {
    name: String,
}

/// Checks the name of a keyspace that is to be created. HTTP drops spaces around a header's value, and gRPC's
/// metadata is ASCII.
///
/// # Errors
/// The name breaks the rule that [`NameError`] states.
pub fn check(name: &str) -> Result<(), NameError> {
    let is_good = (1..=BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic())
        && name.trim() == name
        && !name.starts_with("__");
    if is_good { Ok(()) } else { Err(NameError { name: name.to_owned() }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_fits_into_a_header() {
        for good in ["a", "7", "team a/b:c", "_x", &"n".repeat(255)] {
            assert_eq!(check(good), Ok(()));
        }
        for bad in ["", "café", "x ", " x", "a\tb", "a\nb", "__meta", &"n".repeat(256)] {
            let error = check(bad).unwrap_err().to_string();
            assert!(error.starts_with(&format!("{bad:?} cannot name a keyspace: ")), "{error}");
        }
    }
}
