//! A cluster's tokens and first passwords.

use std::collections::BTreeMap;
use std::path::Path;

use polyraft::config_text::read_text_file;

use super::files::{NamedText, failed};
use crate::commands::error::CommandError;

/// Their files in the operator's folder. A node has the tokens under the same names.
pub(super) const TOKENS: [&str; 4] =
    ["tokens/read", "tokens/operate", "tokens/destroy", "tokens/backup"];
pub(super) const ETCD_PASSWORD: &str = "passwords/etcd-root";
pub(super) const KAFKA_PASSWORD: &str = "passwords/kafka-admin";
/// Whose password that is.
pub(super) const KAFKA_USER: &str = "admin";

/// By the name of its file.
pub(super) struct Secrets(BTreeMap<&'static str, String>);

impl Secrets {
    pub fn new() -> Self {
        let random =
            || rand::random::<[u8; 24]>().iter().map(|byte| format!("{byte:02x}")).collect();
        Self(names().map(|name| (name, random())).collect())
    }

    /// As the operator's folder has them now.
    pub fn read(folder: &Path) -> Result<Self, CommandError> {
        let read = |name| {
            let path = folder.join(name);
            Ok((name, read_text_file(&path).map_err(failed(&path))?.trim().to_owned()))
        };
        names().map(read).collect::<Result<_, _>>().map(Self)
    }

    pub fn get(&self, name: &str) -> &str {
        &self.0[name]
    }

    pub fn file(&self, name: &str) -> NamedText {
        (name.to_owned(), format!("{}\n", self.get(name)))
    }
}

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    TOKENS.into_iter().chain([ETCD_PASSWORD, KAFKA_PASSWORD])
}
