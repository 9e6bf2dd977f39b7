//! A table of a configuration file, read key by key, so that no error hides another.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use polyraft_core::cluster::planner::Measure;
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::proposals::compression::Codec;
use toml::{Table, Value};

use crate::config::batching::BatchingPreset;
use crate::config::error::{ConfigError, Findings, render};
use crate::config::placement::MEASURES;
use crate::config::profile::Profile;
use crate::config::section::join;
use crate::config::text::{
    self, parse_bool, parse_bytes, parse_duration, parse_listen_address, parse_path, parse_whole,
};

/// A table that remembers which of its keys were asked for.
pub(crate) struct ConfigTable<'v> {
    path: String,
    table: Option<&'v Table>,
    asked: BTreeSet<&'static str>,
}

impl<'v> ConfigTable<'v> {
    /// The table in `value`; an absent one has no keys.
    fn new(path: String, value: Option<&'v Value>, findings: &mut Findings) -> Self {
        let table = value.and_then(Value::as_table);
        if let (Some(value), None) = (value, table) {
            let (key, value) = (path.clone(), render(value));
            findings.push(ConfigError::Malformed { key, value, expected: "a table" });
        }
        Self { path, table, asked: BTreeSet::new() }
    }

    /// The whole file.
    pub(crate) fn root(table: &'v Table) -> Self {
        Self { path: String::new(), table: Some(table), asked: BTreeSet::new() }
    }

    /// The full path of `key`.
    fn key(&self, key: &str) -> String {
        join(&self.path, key)
    }

    /// The raw value of `key`.
    pub(crate) fn take(&mut self, key: &'static str) -> Option<&'v Value> {
        self.asked.insert(key);
        self.table?.get(key)
    }

    /// The value of `key`; `None` if it is absent or, which is recorded, malformed.
    pub(crate) fn get<T: FromValue>(
        &mut self,
        key: &'static str,
        findings: &mut Findings,
    ) -> Option<T> {
        let value = self.take(key)?;
        let read = T::from_value(value);
        if read.is_none() {
            let (key, value) = (self.key(key), render(value));
            findings.push(ConfigError::Malformed { key, value, expected: T::EXPECTED });
        }
        read
    }

    /// The value of `key`, whose absence is recorded too.
    pub(crate) fn require<T: FromValue>(
        &mut self,
        key: &'static str,
        findings: &mut Findings,
    ) -> Option<T> {
        if self.take(key).is_none() {
            findings.missing(&self.key(key));
        }
        self.get(key, findings)
    }

    /// Replaces `target` if `key` is given.
    pub(crate) fn set<T: FromValue>(
        &mut self,
        key: &'static str,
        target: &mut T,
        findings: &mut Findings,
    ) {
        if let Some(value) = self.get(key, findings) {
            *target = value;
        }
    }

    /// Replaces `target` if `key` is given, as bytes or with a unit.
    pub(crate) fn set_bytes<T: TryFrom<u64>>(
        &mut self,
        key: &'static str,
        target: &mut T,
        findings: &mut Findings,
    ) {
        let Some(ByteSize(bytes)) = self.get(key, findings) else { return };
        match T::try_from(bytes) {
            Ok(bytes) => *target = bytes,
            Err(_) => findings.push(ConfigError::Malformed {
                key: self.key(key),
                value: bytes.to_string(),
                expected: ByteSize::EXPECTED,
            }),
        }
    }

    /// The table at `key`.
    pub(crate) fn table(&mut self, key: &'static str, findings: &mut Findings) -> ConfigTable<'v> {
        let value = self.take(key);
        Self::new(self.key(key), value, findings)
    }

    /// The tables in the list at `key`.
    pub(crate) fn tables(
        &mut self,
        key: &'static str,
        findings: &mut Findings,
    ) -> Vec<ConfigTable<'v>> {
        let Some(value) = self.take(key) else { return Vec::new() };
        let path = self.key(key);
        let Some(list) = value.as_array() else {
            let value = render(value);
            findings.push(ConfigError::Malformed { key: path, value, expected: "a list" });
            return Vec::new();
        };
        let tables = list.iter().enumerate();
        tables.map(|(at, v)| Self::new(format!("{path}[{at}]"), Some(v), findings)).collect()
    }

    /// Records every key that nobody asked for.
    pub(crate) fn refuse_the_rest(self, findings: &mut Findings) {
        findings.know(self.asked.iter().map(|key| self.key(key)));
        for key in self.table.into_iter().flat_map(Table::keys) {
            if !self.asked.contains(key.as_str()) {
                findings.push(ConfigError::UnknownKey { key: self.key(key) });
            }
        }
    }
}

/// What a key may hold.
pub(crate) trait FromValue: Sized {
    /// For the error message.
    const EXPECTED: &'static str;

    fn from_value(value: &Value) -> Option<Self>;
}

/// Implements [`FromValue`] by one expression.
macro_rules! from_value {
    ($type:ty, $expected:expr, $read:expr) => {
        impl FromValue for $type {
            const EXPECTED: &'static str = $expected;

            fn from_value(value: &Value) -> Option<Self> {
                #[allow(clippy::redundant_closure_call, reason = "the closure is the parameter")]
                ($read)(value)
            }
        }
    };
}

/// A size in bytes.
pub(super) struct ByteSize(pub u64);

from_value!(String, "a string", |v| Some(text(v)?.into_owned()));
from_value!(PathBuf, text::PATH, |v| parse_path(&text(v)?));
from_value!(bool, "true or false", |v: &Value| v.as_bool().or_else(|| parse_bool(v.as_str()?)));
from_value!(u16, "a whole number, 0 to 65535", |v| parse_whole(&text(v)?));
from_value!(u32, "a whole number, 0 to 4294967295", |v| parse_whole(&text(v)?));
from_value!(u64, "a whole number, 0 or more", |v| parse_whole(&text(v)?));
from_value!(usize, "a whole number, 0 or more", |v| parse_whole(&text(v)?));
from_value!(NodeId, "a node id", |v| u64::from_value(v).map(NodeId::new));
from_value!(GroupId, "a group id", |v| u64::from_value(v).map(GroupId::new));
from_value!(Duration, text::DURATION, |v| parse_duration(&text(v)?));
from_value!(SocketAddr, text::LISTEN, |v| parse_listen_address(&text(v)?));
from_value!(Profile, "dev, lan, low_latency or wan", |v| text(v)?.parse().ok());
from_value!(BatchingPreset, "default, low_latency, balanced or high_throughput", |v| {
    text(v)?.parse().ok()
});
from_value!(Codec, "none, lz4 or zstd", |v| {
    let name = text(v)?;
    Codec::ALL.iter().copied().find(|codec| text::is_same_name(codec.as_str(), &name))
});
from_value!(Measure, "count, bytes or load", |v| {
    let name = text(v)?;
    MEASURES.into_iter().find_map(|(known, by)| text::is_same_name(known, &name).then_some(by))
});
from_value!(ByteSize, text::BYTES, |v| parse_bytes(&text(v)?).map(ByteSize));
from_value!(Vec<NodeId>, "a list of node ids", |v: &Value| {
    v.as_array()?.iter().map(NodeId::from_value).collect()
});
from_value!(Vec<String>, "a list of strings", |v: &Value| match v {
    Value::Array(items) => items.iter().map(String::from_value).collect(),
    // The environment's form.
    one => Some(text(one)?.split(',').map(|part| part.trim().to_owned()).collect()),
});

/// What was written, with or without quotes: the environment has none, and people add them to numbers.
fn text(value: &Value) -> Option<Cow<'_, str>> {
    match value {
        Value::String(text) => Some(text.into()),
        Value::Integer(number) => Some(number.to_string().into()),
        _ => None,
    }
}
