//! The setting that says how much history a keyspace keeps.

use std::time::Duration;

use polyraft::config_text;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Shortest time that history can be kept for.
const AGE_MIN: Duration = Duration::from_secs(1);

/// How much history a keyspace keeps. In a file: `"off"`, a time such as `"1h"`, or `"10000 revisions"`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum AutoCompaction {
    /// All of it, until a client compacts.
    #[default]
    Off,
    /// Every revision that was current within this time, and up to a tenth more.
    Age(Duration),
    /// This many revisions before the current one, and up to a tenth more.
    Revisions(u32),
}

impl AutoCompaction {
    fn parse(text: &str) -> Option<Self> {
        let text = text.trim().to_ascii_lowercase();
        match text.strip_suffix("revisions").or_else(|| text.strip_suffix("revision")) {
            Some(count) => count.trim().replace('_', "").parse().ok().map(Self::Revisions),
            None if text == "off" => Some(Self::Off),
            None => config_text::parse_duration(&text).filter(|age| *age >= AGE_MIN).map(Self::Age),
        }
    }
}

impl<'de> Deserialize<'de> for AutoCompaction {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        // A bare number is refused: etcd reads it as hours or as revisions, by another setting.
        let rule = "expected \"off\", a time of 1s or more such as \"1h\", or \"10000 revisions\"";
        let text = String::deserialize(from).ok();
        text.as_deref().and_then(Self::parse).ok_or_else(|| D::Error::custom(rule))
    }
}

impl Serialize for AutoCompaction {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Off => to.serialize_str("off"),
            Self::Age(age) => config_text::duration::serialize(age, to),
            Self::Revisions(count) => to.serialize_str(&format!("{count} revisions")),
        }
    }
}
