//! `POLYRAFT_…` environment variables, laid over a configuration file.
//!
//! ```text
//! POLYRAFT_CLUSTER__NAME=0042        → cluster.name = "0042"      a text: its key says what it means
//! POLYRAFT_CLUSTER__GROUPS=[{id=4…}] → cluster.groups = [{id=4…}]
//! POLYRAFT_NODE_ID=                  → counts as unset
//! ```

use std::collections::BTreeMap;
use std::ffi::OsString;

use toml::{Table, Value};

use crate::config::error::{ConfigError, Findings};

/// Environment variables that begin with this are configuration.
const PREFIX: &str = "POLYRAFT_";
/// These are for the operator's commands, which may run in the same shell.
const OF_COMMANDS: [&str; 4] = [
    "POLYRAFT_ADMIN",
    "POLYRAFT_ADMIN_CA_FILE",
    "POLYRAFT_ADMIN_TOKEN_FILE",
    "POLYRAFT_ENCRYPT_TO",
];
/// Separates tables from keys in a variable's name.
const SEPARATOR: &str = "__";

/// Lays `vars` over `root`, and notes in `findings` which variable set which key.
pub(crate) fn overlay(
    root: &mut Table,
    vars: impl Iterator<Item = (OsString, OsString)>,
    findings: &mut Findings,
) {
    let ours = vars.map(|(name, value)| (name.to_string_lossy().into_owned(), value));
    // Sorted, so that a variable for a table comes before those for its keys.
    let is_ours = |name: &str| name.starts_with(PREFIX) && !OF_COMMANDS.contains(&name);
    let ours: BTreeMap<_, _> = ours.filter(|(name, _)| is_ours(name)).collect();
    for (name, value) in ours {
        let key = name[PREFIX.len()..].to_ascii_lowercase().replace(SEPARATOR, ".");
        match value.to_str() {
            Some(text) if text.trim().is_empty() => {
                tracing::warn!("{name} is empty: it counts as unset");
            }
            Some(text) => {
                let text = text.trim();
                let value = if text.starts_with(['[', '{', '"', '\'']) {
                    read_value(text).unwrap_or_else(|| text.into())
                } else {
                    text.into()
                };
                set(root, "", &key, value, &name, findings);
            }
            None => {
                findings.set_by(&key, &name);
                let value = format!("{value:?}");
                findings.push(ConfigError::Malformed { key, value, expected: "UTF-8" });
            }
        }
    }
}

/// Sets `key`, which may be in tables below `table`. A table is merged with the one that is there.
fn set(
    table: &mut Table,
    path: &str,
    key: &str,
    value: Value,
    variable: &str,
    findings: &mut Findings,
) {
    let (name, below) = match key.split_once('.') {
        Some((name, below)) => (name, Some(below)),
        None => (key, None),
    };
    let path = crate::config::section::join(path, name);
    let is_table = below.is_some() || value.is_table();
    if !is_table {
        findings.set_by(&path, variable);
        table.insert(name.to_owned(), value);
        return;
    }
    let entry = table.entry(name).or_insert_with(|| Table::new().into());
    if !entry.is_table() {
        *entry = Table::new().into();
    }
    let inner = entry.as_table_mut().expect("it was made one");
    match (below, value) {
        (Some(below), value) => set(inner, &path, below, value, variable, findings),
        (None, Value::Table(values)) => {
            for (name, value) in values {
                set(inner, &path, &name, value, variable, findings);
            }
        }
        (None, _) => unreachable!("only tables come here"),
    }
}

/// The variable that sets `key`.
pub(crate) fn variable_for(key: &str) -> String {
    format!("{PREFIX}{}", key.replace('.', SEPARATOR).to_ascii_uppercase())
}

/// A variable's text as a TOML value, if it is one. Words in lists and tables need no quotes.
pub(crate) fn read_value(text: &str) -> Option<Value> {
    let read = |text: &str| {
        let mut file: Table = format!("value = {text}").parse().ok()?;
        file.remove("value").filter(|_| file.is_empty())
    };
    read(text).or_else(|| read(&with_quotes(text)))
}

/// The text of a list or a table, with quotes around each word that is no TOML without them.
fn with_quotes(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len());
    let mut rest = text.trim();
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '"' | '\'' => string_length(rest, first),
            '[' | ']' | '{' | '}' | ',' | '=' => 1,
            _ => rest.find(['[', ']', '{', '}', ',', '=']).unwrap_or(rest.len()),
        };
        let (part, after) = rest.split_at(length);
        let word = part.trim();
        if word == "}" && quoted.ends_with(',') {
            quoted.pop(); // Allowed in lists only.
        }
        let is_bare = !word.starts_with(['"', '\'', '[', ']', '{', '}', ',', '=']);
        let is_key = after.starts_with('=');
        if is_bare && !is_key && format!("value = {word}").parse::<Table>().is_err() {
            quoted += &Value::from(word).to_string();
        } else {
            quoted += word;
        }
        rest = after.trim_start();
    }
    quoted
}

/// Bytes of the quoted string that `text` begins with; all of it if no quote ends it.
fn string_length(text: &str, quote: char) -> usize {
    let mut is_escaped = false;
    for (at, c) in text.char_indices().skip(1) {
        match c {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = quote == '"',
            c if c == quote => return at + 1,
            _ => {}
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_read_as_files_write_them_and_with_bare_words() {
        let wanted = read_value("[{ id = 1, name = \"a\" }, { id = 2, name = \"b c\" }]").unwrap();
        for text in [
            "[\n  { id = 1, name = \"a\" }, # the first\n  { id = 2, name = \"b c\" },\n]",
            "[{id=1,name=a},{id=2,name=b c}]",
            " [ {id = 1, name = 'a'}, {id = 2, name = \"b c\"} ] ",
        ] {
            assert_eq!(read_value(text), Some(wanted.clone()), "{text}");
        }
        assert_eq!(read_value("[{name=0042}]"), read_value("[{name=\"0042\"}]"));
        let table = read_value("{ 1 = \"http://a:1\", 2 = \"b\" }").unwrap();
        for text in ["{ 1 = 'http://a:1', 2 = b, }", "{\n  1 = \"http://a:1\",\n  2 = \"b\",\n}\n"]
        {
            assert_eq!(read_value(text), Some(table.clone()), "{text}");
        }
        for text in ["[::]:2379", "[", "{a=1", "\"\\Ü", "1\nother = 2", "[\"a"] {
            assert_eq!(read_value(text), None, "{text}");
        }
    }

    #[test]
    fn a_key_names_its_variable() {
        assert_eq!(variable_for("cluster.timing.tick"), "POLYRAFT_CLUSTER__TIMING__TICK");
    }
}
