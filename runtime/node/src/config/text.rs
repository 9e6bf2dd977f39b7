//! How people write values: the rules that files, environment variables and scenarios have in common.
//!
//! ```text
//! "64MiB", "64 mb" → bytes      "30s", "1M" → Duration      "LAN", "low-latency" → a name
//! "~/data", "$HOME/data" → a path      "localhost:2379", ":2379" → an address to listen on
//! ```
//!
//! Use them for your own keys in the `[server]` table ([`crate::NodeConfig::server_section`]):
//!
//! ```
//! #[derive(serde::Deserialize)]
//! struct Server {
//!     #[serde(with = "polyraft::config_text::duration")]
//!     timeout: std::time::Duration,
//!     #[serde(deserialize_with = "polyraft::config_text::path")]
//!     cache: std::path::PathBuf,
//! }
//! ```

use std::borrow::Cow;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::{Deserialize, DeserializeOwned, Deserializer, Error, Unexpected};

use crate::config::error::ConfigErrors;
use crate::config::{section, text_file};

pub(crate) const DURATION: &str = "a duration such as \"150ms\"";
pub(crate) const BYTES: &str =
    "bytes, or a size such as \"64MiB\" (of 1024 each) or \"64MB\" (of 1000 each)";
pub(crate) const LISTEN: &str = "ip:port, or name:port with a name that means this machine, or :port \
                                 for all of its addresses";
pub(crate) const PATH: &str =
    "a path; ~ is the home directory, and $NAME is a variable of the environment that is set";

/// Reads a TOML file as a `T`, by the rules of a node's configuration: UTF-8 or UTF-16, numbers with or
/// without quotes, names in upper or lower case.
///
/// # Errors
/// The file cannot be read or is not TOML; else every value that does not fit `T`, and every unknown key.
pub fn read_toml_file<T: DeserializeOwned>(path: impl AsRef<Path>) -> Result<T, ConfigErrors> {
    section::read_file(path.as_ref())
}

/// Reads TOML text as [`read_toml_file`] does; `path` is for messages.
///
/// # Errors
/// As for [`read_toml_file`].
pub fn read_toml<T: DeserializeOwned>(
    text: &str,
    path: impl AsRef<Path>,
) -> Result<T, ConfigErrors> {
    section::read_text(text, path.as_ref())
}

/// Reads the text of a file, in UTF-8 or UTF-16, with or without a byte-order mark.
///
/// # Errors
/// It cannot be read, or has another encoding; the message names the line.
pub fn read_text_file(path: impl AsRef<Path>) -> std::io::Result<String> {
    text_file::read(path.as_ref())
}

/// The text that a file's `bytes` hold, as [`read_text_file`] reads it.
///
/// # Errors
/// They are neither UTF-8 nor UTF-16.
pub fn decode_text(bytes: Vec<u8>) -> std::io::Result<String> {
    text_file::decode(bytes)
}

/// For `#[serde(with = "…")]`: a duration such as `150ms`, `30s` or `1h 30m`, or an optional one. Units are
/// read in upper and lower case: `30M` is half an hour.
pub mod duration {
    use serde::{Serialize, Serializer};

    use super::*;

    /// A [`Duration`], or an `Option` of one.
    pub trait DurationField: Sized {
        /// The field for what was read.
        fn from_duration(duration: Duration) -> Self;
        /// What to write, if there is something.
        fn duration(&self) -> Option<Duration>;
    }

    impl DurationField for Duration {
        fn from_duration(duration: Duration) -> Self {
            duration
        }

        fn duration(&self) -> Option<Duration> {
            Some(*self)
        }
    }

    impl DurationField for Option<Duration> {
        fn from_duration(duration: Duration) -> Self {
            Some(duration)
        }

        fn duration(&self) -> Option<Duration> {
            *self
        }
    }

    /// Writes the field as text.
    ///
    /// # Errors
    /// The serializer's own.
    pub fn serialize<T: DurationField, S: Serializer>(field: &T, to: S) -> Result<S::Ok, S::Error> {
        let text = field.duration().map(|length| humantime::format_duration(length).to_string());
        match text {
            Some(text) => to.serialize_str(&text),
            None => None::<String>.serialize(to),
        }
    }

    /// Reads the field from text.
    ///
    /// # Errors
    /// It is no duration.
    pub fn deserialize<'de, T: DurationField, D: Deserializer<'de>>(
        from: D,
    ) -> Result<T, D::Error> {
        let text = String::deserialize(from)?;
        let read = parse_duration(&text);
        read.map(T::from_duration)
            .ok_or_else(|| D::Error::invalid_value(Unexpected::Str(&text), &DURATION))
    }
}

/// For `#[serde(deserialize_with = "…")]`: the path of a file or a directory, or an optional one. `~` and
/// variables of the environment are replaced, unless the path exists as it is written.
///
/// # Errors
/// It is empty, names a variable that is not set, or is the content of a file.
pub fn path<'de, T: From<PathBuf>, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    let text = String::deserialize(from)?;
    parse_path(&text)
        .map(T::from)
        .ok_or_else(|| D::Error::invalid_value(Unexpected::Str(&text), &PATH))
}

/// For `#[serde(deserialize_with = "…")]`: a number of bytes, or a size such as `64MiB` or `64MB`, or an optional one.
///
/// # Errors
/// It is no size.
pub fn bytes<'de, T: From<u64>, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    struct Size;

    impl serde::de::Visitor<'_> for Size {
        type Value = u64;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str(BYTES)
        }

        fn visit_str<E: Error>(self, text: &str) -> Result<u64, E> {
            parse_bytes(text).ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
        }

        fn visit_u64<E: Error>(self, bytes: u64) -> Result<u64, E> {
            Ok(bytes)
        }

        fn visit_i64<E: Error>(self, bytes: i64) -> Result<u64, E> {
            u64::try_from(bytes).map_err(|_| E::invalid_value(Unexpected::Signed(bytes), &self))
        }
    }

    from.deserialize_any(Size).map(T::from)
}

/// For `#[serde(deserialize_with = "…")]`: an address of this machine to listen on. A name is resolved
/// when it is read, to an IPv4 address if it has one; without a host it means every address.
///
/// # Errors
/// It has no port, or its name cannot be resolved.
pub fn listen_address<'de, D: Deserializer<'de>>(from: D) -> Result<SocketAddr, D::Error> {
    let text = String::deserialize(from)?;
    parse_listen_address(&text)
        .ok_or_else(|| D::Error::invalid_value(Unexpected::Str(&text), &LISTEN))
}

/// A duration such as `150ms`; `None` if `text` is none. humantime reads `M` as months, which nothing here
/// lasts: it is minutes, like `m`.
pub fn parse_duration(text: &str) -> Option<Duration> {
    humantime::parse_duration(&text.trim().to_ascii_lowercase()).ok()
}

/// A number of bytes, with or without a unit. `64M` is refused: half of the world's tools mean 1024.
pub fn parse_bytes(text: &str) -> Option<u64> {
    let text = text.trim();
    let digits = text.trim_end_matches(|c: char| !c.is_ascii_digit());
    let unit = text[digits.len()..].trim().to_ascii_lowercase();
    let (base, power) = match unit.as_str() {
        "" | "b" => (1, 0),
        "kb" => (1_000, 1),
        "mb" => (1_000, 2),
        "gb" => (1_000, 3),
        "tb" => (1_000, 4),
        "ki" | "kib" => (1_024, 1),
        "mi" | "mib" => (1_024, 2),
        "gi" | "gib" => (1_024, 3),
        "ti" | "tib" => (1_024, 4),
        _ => return None,
    };
    parse_whole::<u64>(digits)?.checked_mul(u64::pow(base, power))
}

/// A whole number, with `_` between its digits as in TOML.
pub(crate) fn parse_whole<T: std::str::FromStr>(text: &str) -> Option<T> {
    let text = text.trim();
    if text.contains('_') { text.replace('_', "").parse().ok() } else { text.parse().ok() }
}

/// A switch.
pub(crate) fn parse_bool(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Whether two names differ at most in case and in what separates their words: `LowLatency`, `low-latency`
/// and `low_latency` are the same.
pub fn is_same_name(one: &str, other: &str) -> bool {
    plain(one) == plain(other)
}

/// A name without what people vary.
pub(crate) fn plain(name: &str) -> String {
    let letters = name.trim().chars().filter(|c| !matches!(c, '_' | '-' | ' ' | '.'));
    letters.map(|c| c.to_ascii_lowercase()).collect()
}

/// A path, with the home directory and variables put in.
pub(crate) fn parse_path(text: &str) -> Option<PathBuf> {
    expand(text, |name| std::env::var(name).ok())
}

/// As [`parse_path`], in an environment. What exists as it is written was meant so.
fn expand(text: &str, variable: impl Fn(&str) -> Option<String>) -> Option<PathBuf> {
    if text.trim().is_empty() || is_content(text) {
        return None;
    }
    if Path::new(text).symlink_metadata().is_ok() {
        return Some(text.into());
    }
    let text = match text.strip_prefix('~') {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => {
            Cow::from(variable("HOME")? + rest)
        }
        Some(_) => return None,
        None => Cow::from(text),
    };
    let mut parts = text.split('$');
    let mut path = parts.next()?.to_owned();
    for part in parts {
        let (name, rest) = match part.strip_prefix('{') {
            Some(braced) => braced.split_once('}')?,
            None => {
                let is_of_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
                part.split_at(part.find(|c| !is_of_name(c)).unwrap_or(part.len()))
            }
        };
        path += &variable(name)?;
        path += rest;
    }
    Some(path.into())
}

/// Whether a text is what a file holds rather than its name: a key or a certificate, say. It is never
/// printed.
pub(crate) fn is_content(text: &str) -> bool {
    text.contains("-----BEGIN") || text.contains('\n') || text.len() > 1_024 || is_encoded(text)
}

/// Whether a text is a key or a certificate without its first line, or one that was encoded once more, as in a
/// Kubernetes Secret.
fn is_encoded(text: &str) -> bool {
    let is_base64 = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '/' | '=' | ' ');
    let text = text.trim();
    // DER begins with the byte 30 and a length, PEM with dashes.
    let is_der = text.starts_with('M') && matches!(text.as_bytes().get(1), Some(b'A'..=b'P'));
    text.len() >= 60 && (is_der || text.starts_with("LS0t")) && text.chars().all(is_base64)
}

/// An address to listen on.
pub(crate) fn parse_listen_address(text: &str) -> Option<SocketAddr> {
    let text = text.trim();
    if let Ok(address) = text.parse() {
        return Some(address);
    }
    let (host, port) = text.rsplit_once(':')?;
    if host.is_empty() || host == "*" {
        return Some(every_address(port.parse().ok()?));
    }
    if host.contains(|c: char| c == '/' || c.is_whitespace()) {
        return None;
    }
    let found: Vec<_> = text.to_socket_addrs().ok()?.collect();
    found.iter().find(|address| address.is_ipv4()).or(found.first()).copied()
}

/// Every address of this machine. `[::]` takes IPv4 too, but some kernels run without IPv6.
fn every_address(port: u16) -> SocketAddr {
    match UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)) {
        Ok(_) => (Ipv6Addr::UNSPECIFIED, port).into(),
        Err(_) => (Ipv4Addr::UNSPECIFIED, port).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_secret_file_holds_is_no_path() {
        let key = "MC4CAQAwBQYDK2VwBCIEIJ1hsZ3v/VpguoRK9JLsLMREScVpezJpGXA7rAMcrn9g";
        let twice = "LS0tLS1CRUdJTiBQUklWQVRFIEtFWS0tLS0tCk1DNENBUUF3QlFZREsyVndCQ0lFSUoxaHNa";
        for text in [key, twice, &format!(" {key} ")] {
            assert!(is_content(text) && parse_path(text).is_none(), "{text}");
        }
        let long = "Mounts/certificates/of/the/cluster/that/is/called/production/node";
        assert!(!is_content(long) && !is_content("MIGH") && !is_content("Mounts/node.key"));
    }

    #[test]
    fn sizes_have_units_of_either_kind() {
        for (text, bytes) in [
            ("64MiB", 64 << 20),
            ("64Mi", 64 << 20),
            ("64mib", 64 << 20),
            ("1 GiB", 1 << 30),
            ("64MB", 64_000_000),
            (" 2 kb ", 2_000),
            ("65_536", 65_536),
            ("12", 12),
            ("12B", 12),
        ] {
            assert_eq!(parse_bytes(text), Some(bytes), "{text}");
        }
        for text in ["64M", "64G", "MiB", "", "1.5GiB", "-1", "99999999999TiB", "1 parsec"] {
            assert_eq!(parse_bytes(text), None, "{text}");
        }
    }

    #[test]
    fn durations_have_units_in_any_case_and_none_is_a_month_by_accident() {
        for (text, seconds) in [
            ("30M", 1_800.0),
            ("30m", 1_800.0),
            ("30 min", 1_800.0),
            ("5S", 5.0),
            ("1H 30M", 5_400.0),
            ("150MS", 0.15),
            ("1.5s", 1.5),
        ] {
            assert_eq!(parse_duration(text).map(|d| d.as_secs_f64()), Some(seconds), "{text}");
        }
        for text in ["30", "", "s", "-5s", "PT5S", "1:30"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }

    /// Goal: a directory that an earlier version made by the name `~` stays a node's. Method: names that
    /// exist, and names that do not.
    #[test]
    fn paths_know_the_home_directory_and_variables() {
        let variable = |name: &str| match name {
            "HOME" => Some("/people/ada".to_owned()),
            "DISK" => Some("ssd".to_owned()),
            _ => None,
        };
        let path = |text: &str| expand(text, variable);
        for (text, wanted) in [
            ("~", "/people/ada"),
            ("~/data", "/people/ada/data"),
            ("$HOME/data", "/people/ada/data"),
            ("${HOME}data", "/people/adadata"),
            ("/srv/$DISK-1/x", "/srv/ssd-1/x"),
            ("data", "data"),
            ("a~b", "a~b"),
        ] {
            assert_eq!(path(text), Some(wanted.into()), "{text}");
        }
        for text in ["", " ", "~ada/x", "$NOWHERE/x", "${HOME/x", "-----BEGIN PRIVATE KEY----- MI"]
        {
            assert_eq!(path(text), None, "{text}");
        }
        let dir = tempfile::tempdir().unwrap();
        let odd = dir.path().join("$HOME");
        std::fs::create_dir(&odd).unwrap();
        assert_eq!(path(odd.to_str().unwrap()), Some(odd));
    }

    #[test]
    fn one_can_listen_on_addresses_names_and_ports_alone() {
        for (text, wanted) in [
            ("127.0.0.1:2379", "127.0.0.1:2379"),
            ("[::1]:2379", "[::1]:2379"),
            ("localhost:2379", "127.0.0.1:2379"),
        ] {
            assert_eq!(parse_listen_address(text), Some(wanted.parse().unwrap()), "{text}");
        }
        for text in [":2379", "*:2379"] {
            let address = parse_listen_address(text).unwrap();
            assert!(address.ip().is_unspecified() && address.port() == 2379, "{address}");
        }
        for text in ["localhost", "2379", "::1:x", "http://127.0.0.1:2379", "localhost:65536"] {
            assert_eq!(parse_listen_address(text), None, "{text}");
        }
    }

    #[test]
    fn names_are_the_same_in_any_case_and_with_any_separator() {
        for name in ["low_latency", "low-latency", "LOW_LATENCY", "LowLatency", " low latency "] {
            assert!(is_same_name(name, "low_latency"), "{name}");
        }
        assert!(!is_same_name("lan", "wan"));
    }
}
