//! What can be wrong with a configuration, and the list of everything that is.
//!
//! ```text
//! file, environment, builder → checks → ConfigErrors: every finding, none hidden by another
//! ```
//!
//! Promise: an operator repairs a configuration in one round, not one error at a time. What a file holds
//! (a key, say) is never quoted where its name was expected.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;

use toml::Value;

use crate::config::section::Refusal;
use crate::config::text::{is_content, plain};
use crate::config::variables::variable_for;

/// One thing that is wrong: the key, the value that was given and the rule it breaks.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("{}: cannot be read: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What the system said.
        #[source]
        source: std::io::Error,
    },
    /// The file is not TOML.
    #[error("{}: {source}", path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// Where and why.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// No such key exists: a misspelling, or a key of another version.
    #[error("{key}: unknown key")]
    UnknownKey {
        /// The key's full path.
        key: String,
    },
    /// A key without a default is absent.
    #[error("{key}: required, but missing")]
    Missing {
        /// The key's full path.
        key: String,
    },
    /// The value has another type, or cannot be parsed as what the key holds.
    #[error("{key} = {value}: expected {expected}")]
    Malformed {
        /// The key's full path.
        key: String,
        /// The value as given.
        value: String,
        /// What the key holds.
        expected: &'static str,
    },
    /// The value alone breaks a rule.
    #[error("{key} = {value}: {rule}")]
    OutOfRange {
        /// The key's full path.
        key: String,
        /// The value as given.
        value: String,
        /// The rule that it breaks.
        rule: &'static str,
    },
    /// Two values are fine each, but not together.
    #[error("{key} = {value}: {rule} {other_key} = {other_value}")]
    Conflict {
        /// The key's full path.
        key: String,
        /// The value as given.
        value: String,
        /// The relation that does not hold.
        rule: &'static str,
        /// The other key.
        other_key: String,
        /// Its value.
        other_value: String,
    },
    /// A value does not fit the embedder's type for a section.
    #[error("{source}")]
    Section {
        /// The section; empty for a whole file.
        section: &'static str,
        /// Which key, its value and why.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

/// Everything that is wrong with a configuration; never empty.
#[derive(Debug)]
pub struct ConfigErrors {
    errors: Vec<ConfigError>,
    /// For each error, what helps to mend it: the variable, a key that may have been meant.
    hints: Vec<String>,
}

impl ConfigErrors {
    /// The findings, in the order of the checks.
    pub fn as_slice(&self) -> &[ConfigError] {
        &self.errors
    }
}

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} configuration error(s)", self.errors.len())?;
        for (error, hint) in self.errors.iter().zip(&self.hints) {
            write!(f, "\n  {error}{hint}")?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigErrors {}

impl From<ConfigError> for ConfigErrors {
    fn from(error: ConfigError) -> Self {
        Self { errors: vec![error], hints: vec![String::new()] }
    }
}

/// Collects findings, so that no check hides the ones after it.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    errors: Vec<ConfigError>,
    /// Key → the environment variable that set it.
    variables: BTreeMap<String, String>,
    /// Every key that exists, as far as it was asked for.
    known: BTreeSet<String>,
}

impl Findings {
    /// Findings about a configuration some of whose keys were set by `variables`.
    pub(crate) fn with_variables(variables: BTreeMap<String, String>) -> Self {
        Self { variables, ..Self::default() }
    }

    /// Records a finding.
    pub(crate) fn push(&mut self, error: ConfigError) {
        self.errors.push(error);
    }

    /// Notes that `variable` set `key`.
    pub(crate) fn set_by(&mut self, key: &str, variable: &str) {
        self.variables.insert(key.to_owned(), variable.to_owned());
    }

    /// The variable that set `key`, or the table or list around it.
    pub(crate) fn variable(&self, key: &str) -> Option<&str> {
        let set = self.variables.iter().find(|(set, _)| is_within(key, set));
        set.map(|(_, variable)| variable.as_str())
    }

    /// Every variable that set something, by key.
    pub(crate) fn variables(&self) -> &BTreeMap<String, String> {
        &self.variables
    }

    /// Notes keys that exist.
    pub(crate) fn know(&mut self, keys: impl IntoIterator<Item = String>) {
        self.known.extend(keys);
    }

    /// Records that `key` breaks `rule` unless `holds`.
    pub(crate) fn require(
        &mut self,
        holds: bool,
        key: &str,
        value: impl fmt::Display,
        rule: &'static str,
    ) {
        if !holds && !self.is_unreadable(key) {
            self.push(ConfigError::OutOfRange { key: key.into(), value: shown(value), rule });
        }
    }

    /// Records that `left` and `right`, each a key and its value, break `rule` unless `holds`.
    pub(crate) fn relate(
        &mut self,
        holds: bool,
        left: (&str, impl fmt::Display),
        rule: &'static str,
        right: (&str, impl fmt::Display),
    ) {
        if !holds && !self.is_unreadable(left.0) && !self.is_unreadable(right.0) {
            self.push(ConfigError::Conflict {
                key: left.0.into(),
                value: shown(left.1),
                rule,
                other_key: right.0.into(),
                other_value: shown(right.1),
            });
        }
    }

    /// Records that `key` is absent.
    pub(crate) fn missing(&mut self, key: &str) {
        if !self.is_unreadable(key) {
            self.push(ConfigError::Missing { key: key.into() });
        }
    }

    /// Whether `key`, or a table around it, is known to be absent or malformed: what stands in for
    /// its value is not the user's, and breaks no rule of theirs.
    fn is_unreadable(&self, wanted: &str) -> bool {
        self.errors.iter().any(|error| match error {
            ConfigError::Missing { key } | ConfigError::Malformed { key, .. } => {
                is_within(wanted, key)
            }
            _ => false,
        })
    }

    /// `read`, if nothing is wrong; then it must be there.
    pub(crate) fn into_result<T>(self, read: Option<T>) -> Result<T, ConfigErrors> {
        match self.into_errors() {
            Some(errors) => Err(errors),
            None => Ok(read.expect("whatever cannot be read is recorded")),
        }
    }

    /// The findings as an error, if there are any.
    pub(crate) fn into_errors(self) -> Option<ConfigErrors> {
        if self.errors.is_empty() {
            return None;
        }
        let hints = self.errors.iter().map(|error| self.hint(error)).collect();
        Some(ConfigErrors { errors: self.errors, hints })
    }

    /// What helps to mend `error`.
    fn hint(&self, error: &ConfigError) -> String {
        let (key, likely) = match error {
            ConfigError::UnknownKey { key } => (key.as_str(), self.likely(key)),
            ConfigError::Malformed { key, .. }
            | ConfigError::OutOfRange { key, .. }
            | ConfigError::Conflict { key, .. } => (key.as_str(), None),
            ConfigError::Section { source, .. } => {
                (source.downcast_ref::<Refusal>().map_or("", Refusal::key), None)
            }
            _ => return String::new(),
        };
        // Other systems take any label, so an unknown one need not be a misspelling.
        let known = match error {
            ConfigError::UnknownKey { key } if is_within(key, "labels") => {
                "; the labels are region, datacenter, zone, rack and weight"
            }
            _ => "",
        };
        let hint = match (self.variable(key), likely) {
            (Some(variable), Some(likely)) => {
                format!(" (set by {variable}; did you mean {}?)", variable_for(likely))
            }
            (Some(variable), None) => format!(" (set by {variable})"),
            (None, Some(likely)) => format!("; did you mean {likely}?"),
            (None, None) => String::new(),
        };
        format!("{known}{hint}")
    }

    /// The key that was probably meant by an unknown one: that begins like it, or is spelt nearly so.
    fn likely(&self, unknown: &str) -> Option<&str> {
        let wanted = plain(unknown);
        let distance = |key: &str| match plain(key) {
            key if key.starts_with(&wanted) => usize::from(key != wanted),
            key => strsim::damerau_levenshtein(&key, &wanted),
        };
        let nearest = self.known.iter().map(|key| (distance(key), key)).min()?;
        let name = unknown.rsplit('.').next().map_or(0, |name| plain(name).len());
        (nearest.0 * 3 <= name).then_some(nearest.1)
    }
}

/// Whether `key` is `outer`, or in the table or list of that name.
pub(crate) fn is_within(key: &str, outer: &str) -> bool {
    key.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

/// Stands for a value that may be a secret.
pub(crate) const NOT_SHOWN: &str = "(not shown)";

/// Stands for a table in messages.
pub(crate) const A_TABLE: &str = "{…}";

/// A value that breaks a rule, unless it may be a secret.
pub(crate) fn shown(value: impl fmt::Display) -> String {
    let value = value.to_string();
    if is_secret(&value) { NOT_SHOWN.into() } else { value }
}

/// Tokens of the admin interface are this long, or longer.
const TOKEN_CHARS_MIN: usize = 32;

/// Whether a text may be a secret in the wrong place: what a file holds, or a token, which is one long word with digits.
fn is_secret(text: &str) -> bool {
    let text = text.trim();
    let is_in_word = |c: char| c.is_ascii_alphanumeric() || "+/=_-".contains(c);
    let is_word = text.len() >= TOKEN_CHARS_MIN && text.chars().all(is_in_word);
    is_content(text)
        || (is_word && !text.starts_with('/') && text.contains(|c: char| c.is_ascii_digit()))
}

/// A value as the user would write it, unless it may be a secret.
pub(crate) fn render(value: &Value) -> String {
    match value {
        Value::String(text) if is_secret(text) => NOT_SHOWN.into(),
        Value::String(text) => format!("{text:?}"),
        Value::Table(_) => A_TABLE.into(),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(render).collect::<Vec<_>>().join(", "))
        }
        other => other.to_string(),
    }
}
