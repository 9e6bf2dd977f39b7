//! From TOML to a type that derives `Deserialize`, with everything that is wrong with it at once.
//!
//! ```text
//! Value ─Reader→ T::deserialize ─┬ Ok
//!                   ↑            └ Err(refusal): noted, its value left out, again
//! ```
//!
//! serde stops at the first value that does not fit. So what was refused is left out of the next attempt,
//! until nothing new is found. The type says what it expects, and a text is read as that: `"7"` is the
//! number 7 for a `u32` and the name `7` for a `String`, wherever it comes from.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::marker::PhantomData;
use std::path::Path;

use serde::de::value::MapAccessDeserializer;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, Error, IntoDeserializer, MapAccess, SeqAccess,
    Unexpected, Visitor,
};
use toml::{Table, Value};

use crate::config::error::{
    A_TABLE, ConfigError, ConfigErrors, Findings, NOT_SHOWN, is_within, render,
};
use crate::config::text::{is_same_name, parse_bool, parse_whole};
use crate::config::text_file;
use crate::config::variables::read_value;

/// Reads a whole file as a `T`.
pub(crate) fn read_file<T: DeserializeOwned>(path: &Path) -> Result<T, ConfigErrors> {
    let text = text_file::read(path);
    read_text(&text.map_err(|source| ConfigError::File { path: path.into(), source })?, path)
}

/// Reads a whole text as a `T`.
pub(crate) fn read_text<T: DeserializeOwned>(text: &str, path: &Path) -> Result<T, ConfigErrors> {
    let mut findings = Findings::default();
    let read = read("", &parse(text, path)?.into(), &mut findings);
    findings.into_result(read)
}

/// Parses TOML. A message names the place and quotes nothing: the file may be a key by mistake.
pub(crate) fn parse(text: &str, path: &Path) -> Result<Table, ConfigError> {
    text.parse().map_err(|error: toml::de::Error| {
        let before = &text[..error.span().map_or(0, |span| span.start.min(text.len()))];
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
        let reason = match error.message() {
            "" => "this is not TOML".to_owned(),
            message => message.lines().collect::<Vec<_>>().join(", "),
        };
        let source = format!("line {line}, column {column}: {reason}").into();
        ConfigError::Syntax { path: path.into(), source }
    })
}

/// Hands `value`, which is at `section`, to a type; `None` if something is wrong, which is recorded.
pub(crate) fn read<T: DeserializeOwned>(
    section: &'static str,
    value: &Value,
    findings: &mut Findings,
) -> Option<T> {
    let context = Context::new(findings);
    let mut refusals: Vec<Refusal> = Vec::new();
    let read = loop {
        let reader = Reader { value: value.clone(), key: section.to_owned(), context: &context };
        let refusal = match reader.give(PhantomData::<T>) {
            Ok(read) => break Some(read),
            Err(refusal) => refusal,
        };
        let (key, is_missing) = (refusal.key.clone(), refusal.reason == Reason::Missing);
        if !context.is_left_out(&key) {
            refusals.push(refusal);
        }
        // A key that is missing cannot be left out: its table can.
        let left_out = if is_missing { parent(&key) } else { &key };
        let is_new = context.refused.borrow_mut().insert(left_out.to_owned());
        if left_out == section || !is_new {
            break None;
        }
    };
    let Context { known, ignored, .. } = context;
    findings.know(known.into_inner());
    for key in ignored.into_inner() {
        findings.push(ConfigError::UnknownKey { key });
    }
    let is_whole = refusals.is_empty();
    for refusal in refusals {
        findings.push(refusal.into_error(section));
    }
    read.filter(|_| is_whole)
}

/// What all readers of one section share.
struct Context<'f> {
    findings: &'f Findings,
    /// Keys that are left out of the next attempt.
    refused: RefCell<BTreeSet<String>>,
    /// Keys that the type has no use for.
    ignored: RefCell<BTreeSet<String>>,
    /// Keys that the type has.
    known: RefCell<BTreeSet<String>>,
}

impl<'f> Context<'f> {
    fn new(findings: &'f Findings) -> Self {
        let (refused, ignored, known) = Default::default();
        Self { findings, refused, ignored, known }
    }

    /// Whether `key` is refused only because it, or a part of it, was left out.
    fn is_left_out(&self, key: &str) -> bool {
        self.refused.borrow().iter().any(|left| is_within(left, key))
    }
}

/// Why a value was refused, and where.
#[derive(Debug)]
pub(crate) struct Refusal {
    key: String,
    value: String,
    reason: Reason,
}

#[derive(Debug, PartialEq, Eq)]
enum Reason {
    Missing,
    Unknown,
    Rule(String),
}

impl Refusal {
    fn new(key: &str, reason: Reason) -> Self {
        Self { key: key.to_owned(), value: String::new(), reason }
    }

    /// The full path of the key.
    pub(crate) fn key(&self) -> &str {
        &self.key
    }

    fn into_error(self, section: &'static str) -> ConfigError {
        match self.reason {
            Reason::Missing => ConfigError::Missing { key: self.key },
            Reason::Unknown => ConfigError::UnknownKey { key: self.key },
            Reason::Rule(_) => ConfigError::Section { section, source: Box::new(self) },
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Reason::Rule(rule) = &self.reason else { return f.write_str(&self.key) };
        match (self.key.as_str(), self.value.as_str()) {
            ("", _) => f.write_str(rule),
            (key, A_TABLE) => write!(f, "{key}: {rule}"),
            (key, value) => write!(f, "{key} = {value}: {rule}"),
        }
    }
}

impl std::error::Error for Refusal {}

impl Error for Refusal {
    fn custom<T: fmt::Display>(rule: T) -> Self {
        Self::new("", Reason::Rule(rule.to_string()))
    }

    fn invalid_type(_: Unexpected<'_>, expected: &dyn serde::de::Expected) -> Self {
        Self::custom(format_args!("expected {expected}"))
    }

    fn invalid_value(_: Unexpected<'_>, expected: &dyn serde::de::Expected) -> Self {
        Self::custom(format_args!("expected {expected}"))
    }

    fn unknown_variant(_: &str, expected: &'static [&'static str]) -> Self {
        Self::custom(format_args!("expected {}", expected.join(", ")))
    }

    fn unknown_field(field: &str, _: &'static [&'static str]) -> Self {
        Self::new(field, Reason::Unknown)
    }

    fn missing_field(field: &'static str) -> Self {
        Self::new(field, Reason::Missing)
    }
}

/// A value on its way to the type that expects it.
struct Reader<'c> {
    value: Value,
    key: String,
    context: &'c Context<'c>,
}

impl<'c> Reader<'c> {
    /// Gives the value to a type; says where it was if it is refused.
    fn give<'de, S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Refusal> {
        let key = self.key.clone();
        let is_token = key.contains("token") && !key.ends_with("_lifetime");
        let value = if is_token { NOT_SHOWN.into() } else { render(&self.value) };
        seed.deserialize(self).map_err(|refusal| match refusal.reason {
            // The innermost value that was given knows best.
            _ if !refusal.value.is_empty() => refusal,
            Reason::Rule(_) => Refusal { key, value, ..refusal },
            Reason::Missing | Reason::Unknown => {
                Refusal { key: join(&key, &refusal.key), value, ..refusal }
            }
        })
    }

    /// The value's own type decides.
    fn visit<'de, V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
        let Self { value, key, context } = self;
        match value {
            Value::String(text) => visitor.visit_string(text),
            Value::Integer(number) => visitor.visit_i64(number),
            Value::Float(number) => visitor.visit_f64(number),
            Value::Boolean(flag) => visitor.visit_bool(flag),
            Value::Datetime(time) => visitor.visit_string(time.to_string()),
            Value::Array(items) => {
                let items = items.into_iter().enumerate();
                let items = items.map(|(at, value)| (String::new(), format!("{key}[{at}]"), value));
                let mut list = Entries::new(items, context);
                let read = visitor.visit_seq(&mut list)?;
                match list.left.len() {
                    0 => Ok(read),
                    more => Err(Error::custom(format_args!("has {more} more than expected"))),
                }
            }
            Value::Table(table) => visitor.visit_map(Entries::of_table(table, &key, context)),
        }
    }

    /// A text's value as `read` finds it, if it is one.
    fn text<T>(&self, read: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        self.value.as_str().and_then(read)
    }
}

/// What is in a table or a list, but for what was refused.
struct Entries<'c> {
    left: std::vec::IntoIter<(String, Reader<'c>)>,
    /// The value of the table's key that was read last.
    value: Option<Reader<'c>>,
}

impl<'c> Entries<'c> {
    /// Of values, each with its name and its full path.
    fn new(
        entries: impl Iterator<Item = (String, String, Value)>,
        context: &'c Context<'c>,
    ) -> Self {
        let refused = context.refused.borrow();
        let left = entries.filter(|(_, key, _)| !refused.contains(key));
        let left = left.map(|(name, key, value)| (name, Reader { value, key, context }));
        Self { left: left.collect::<Vec<_>>().into_iter(), value: None }
    }

    fn of_table(table: Table, path: &str, context: &'c Context<'c>) -> Self {
        let entries = table.into_iter().map(|(name, value)| {
            let key = join(path, &name);
            (name, key, value)
        });
        Self::new(entries, context)
    }
}

impl<'de> MapAccess<'de> for Entries<'_> {
    type Error = Refusal;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Refusal> {
        let Some((name, value)) = self.left.next() else { return Ok(None) };
        self.value = Some(value);
        seed.deserialize(name.into_deserializer()).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Refusal> {
        self.value.take().expect("its key was read before").give(seed)
    }
}

impl<'de> SeqAccess<'de> for &mut Entries<'_> {
    type Error = Refusal;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Refusal> {
        self.left.next().map(|(_, value)| value.give(seed)).transpose()
    }
}

/// The table that `key` is in.
fn parent(key: &str) -> &str {
    key.rsplit_once('.').map_or("", |(table, _)| table)
}

/// The full path of `key` in the table at `path`.
pub(crate) fn join(path: &str, key: &str) -> String {
    if path.is_empty() { key.into() } else { format!("{path}.{key}") }
}

/// Reads numbers from texts too.
macro_rules! numbers {
    ($($method:ident $visit:ident)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
            match self.text(parse_whole) {
                Some(number) => visitor.$visit(number),
                None => self.visit(visitor),
            }
        })*
    };
}

impl<'de> Deserializer<'de> for Reader<'_> {
    type Error = Refusal;

    numbers! {
        deserialize_i8 visit_i64
        deserialize_i16 visit_i64
        deserialize_i32 visit_i64
        deserialize_i64 visit_i64
        deserialize_i128 visit_i128
        deserialize_u8 visit_u64
        deserialize_u16 visit_u64
        deserialize_u32 visit_u64
        deserialize_u64 visit_u64
        deserialize_u128 visit_u128
        deserialize_f32 visit_f64
        deserialize_f64 visit_f64
    }

    /// The type takes anything. A variable's text says by its form what it is.
    fn deserialize_any<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Refusal> {
        let is_variable = self.context.findings.variable(&self.key).is_some();
        if let Some(value) = self.text(read_value).filter(|_| is_variable) {
            self.value = value;
        }
        self.visit(visitor)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
        match self.text(parse_bool) {
            Some(flag) => visitor.visit_bool(flag),
            None => self.visit(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
        match self.value.as_integer() {
            Some(number) => visitor.visit_string(number.to_string()),
            None => self.visit(visitor),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
        self.deserialize_string(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Refusal> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Refusal> {
        let keys = fields.iter().map(|field| join(&self.key, field));
        self.context.known.borrow_mut().extend(keys);
        if self.value.is_str() {
            // The text is not shown: it may be a secret that belongs into the table.
            let (key, value) = (self.key, A_TABLE.into());
            return Err(Refusal { key, value, ..Error::custom("expected a table") });
        }
        self.visit(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Refusal> {
        match self.value {
            Value::String(name) => {
                let known = variants.iter().find(|variant| is_same_name(variant, &name));
                visitor.visit_enum(known.map_or(name.as_str(), |known| known).into_deserializer())
            }
            Value::Table(table) => {
                let entries = Entries::of_table(table, &self.key, self.context);
                visitor.visit_enum(MapAccessDeserializer::new(entries))
            }
            _ => Err(Error::unknown_variant("", variants)),
        }
    }

    /// Only what the type has no use for comes here.
    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
        self.context.ignored.borrow_mut().insert(self.key);
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! {
        char bytes byte_buf unit unit_struct seq tuple tuple_struct map identifier
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(rename_all = "snake_case")]
    enum Colour {
        DarkRed,
        Blue,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Part {
        name: String,
        count: u32,
        #[serde(default)]
        ratio: Option<f64>,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Whole {
        colour: Colour,
        parts: Vec<Part>,
        #[serde(default)]
        on: bool,
        #[serde(default)]
        names: BTreeMap<String, String>,
        #[serde(default)]
        pair: (u8, u8),
    }

    fn read(text: &str) -> Result<Whole, String> {
        read_text(text, Path::new("x.toml")).map_err(|errors: ConfigErrors| errors.to_string())
    }

    #[test]
    fn a_text_in_the_place_of_a_table_is_not_shown() {
        let error = read("colour = \"blue\"\nparts = [\"a secret\"]").expect_err("no table");
        assert!(error.contains("parts[0]: expected a table"), "{error}");
        assert!(!error.contains("secret"), "{error}");
    }

    #[test]
    fn a_text_is_what_its_type_expects() {
        let whole = read(
            "colour = \"Dark-Red\"\non = \"yes\"\nnames = { 1 = \"a\" }\npair = [1, \"2\"]\n\
             parts = [{ name = 7, count = \"1_000\", ratio = 1 }, { name = \"007\", count = 2 }]",
        );
        let parts = vec![
            Part { name: "7".into(), count: 1_000, ratio: Some(1.0) },
            Part { name: "007".into(), count: 2, ratio: None },
        ];
        let names = BTreeMap::from([("1".to_owned(), "a".to_owned())]);
        let wanted = Whole { colour: Colour::DarkRed, parts, on: true, names, pair: (1, 2) };
        assert_eq!(whole, Ok(wanted));
    }

    #[test]
    fn every_wrong_value_is_told_at_once() {
        let told = read(
            "colour = \"green\"\ncolor = \"blue\"\non = 7\npair = [1, 2, 3]\n\
             parts = [{ name = true, count = -1 }, { name = \"b\", count = 1, size = 2 }]",
        );
        let wanted = "7 configuration error(s)
  color: unknown key; did you mean colour?
  parts[1].size: unknown key
  colour = \"green\": expected dark_red, blue
  on = 7: expected a boolean
  pair = [1, 2, 3]: has 1 more than expected
  parts[0].count = -1: expected u32
  parts[0].name = true: expected a string";
        assert_eq!(told.unwrap_err(), wanted);
    }

    #[test]
    fn a_missing_key_is_told_with_its_table() {
        let told = read("colour = \"blue\"\nparts = [{ name = \"a\" }]").unwrap_err();
        assert!(told.contains("parts[0].count: required, but missing"), "{told}");
    }

    #[test]
    fn a_syntax_error_names_the_place_and_quotes_nothing() {
        let told = read("colour = \"blue\"\nkey = MIGHAgEAMBMG").unwrap_err();
        assert!(told.contains("x.toml: line 2, column 7: "), "{told}");
        assert!(!told.contains("MIGH"), "{told}");
    }
}
