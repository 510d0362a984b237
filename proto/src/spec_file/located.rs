//! Reads a YAML or JSON document as a tree in which every value has a line and a column. This module does not interpret
//! the values.

use std::fmt;
use std::ops::Range;

use pvc_model::written::clip;
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Spanned;

/// Maximum number of characters of a value in an error message.
const SHOWN_MAX: usize = 60;

/// Line and column, both from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    pub line: u64,
    pub column: u64,
}

impl Place {
    /// The place of what stands in no document.
    pub const NONE: Place = Place { line: 0, column: 0 };
}

/// A value and its position.
#[derive(Clone, Debug)]
pub struct Located {
    pub value: Value,
    pub place: Place,
    /// Start and end in bytes.
    span: Range<usize>,
    /// The original text of a number or of a word such as `no`. It is used where a field expects text.
    typed: Option<String>,
}

impl Located {
    /// The value as text, exactly as it was typed. `None` if it cannot be text.
    pub fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) => Some(text),
            _ => self.typed.as_deref(),
        }
    }

    /// Describes the value, for error messages.
    pub fn what(&self) -> String {
        match (&self.value, &self.typed) {
            (Value::Text(text), _) => format!("\"{}\"", clip(text, SHOWN_MAX)),
            (_, Some(typed)) => clip(typed, SHOWN_MAX).into_owned(),
            (Value::Null, None) => "nothing".to_owned(),
            (Value::List(_), None) => "a list".to_owned(),
            (Value::Map(_), None) => "a map".to_owned(),
            (other, None) => format!("{other:?}"),
        }
    }

    fn remember(&mut self, document: &str) {
        match &mut self.value {
            Value::Bool(_) | Value::Unsigned(_) | Value::Signed(_) | Value::Float(_) => {
                self.typed = document.get(self.span.clone()).map(|typed| typed.trim().to_owned());
            }
            Value::List(items) => items.iter_mut().for_each(|item| item.remember(document)),
            Value::Map(entries) => entries.iter_mut().for_each(|(_, value)| value.remember(document)),
            Value::Null | Value::Text(_) => {}
        }
    }
}

impl From<&serde_json::Value> for Located {
    fn from(json: &serde_json::Value) -> Self {
        use serde_json::Value as Json;
        let entry =
            |(name, value): (&String, &Json)| (Key { name: name.clone(), place: Place::NONE }, value.into());
        let value = match json {
            Json::Null => Value::Null,
            Json::Bool(flag) => Value::Bool(*flag),
            Json::Number(number) => number
                .as_u64()
                .map_or_else(|| Value::Float(number.as_f64().unwrap_or_default()), Value::Unsigned),
            Json::String(text) => Value::Text(text.clone()),
            Json::Array(items) => Value::List(items.iter().map(Located::from).collect()),
            Json::Object(entries) => Value::Map(entries.iter().map(entry).collect()),
        };
        let typed = (json.is_number() || json.is_boolean()).then(|| json.to_string());
        Located { value, place: Place::NONE, span: 0..0, typed }
    }
}

/// The kinds of values in YAML.
#[derive(Clone, Debug)]
pub enum Value {
    Null,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(String),
    List(Vec<Located>),
    /// Entries in the order of the document.
    Map(Vec<(Key, Located)>),
}

/// A key and its position.
#[derive(Clone, Debug)]
pub struct Key {
    pub name: String,
    pub place: Place,
}

/// The document is not YAML.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotYaml {
    pub place: Option<Place>,
    pub detail: String,
}

/// A message of the YAML library, without what it says about its own API.
pub fn without_advice(message: &str) -> String {
    let advice =
        [", set DuplicateKeyPolicy", "; use from_"].into_iter().find_map(|start| message.split_once(start));
    let Some((problem, rest)) = advice else { return message.to_owned() };
    format!("{problem}{}", rest.find(" at line ").map_or("", |place| &rest[place..]))
}

/// Parses one document.
pub fn read(text: &str) -> Result<Located, NotYaml> {
    let mut options = serde_saphyr::Options::default();
    options.with_snippet = false;
    // A text such as the commit 8e12345 looks like an infinite number.
    options.non_finite_float_policy = serde_saphyr::NonFiniteFloatPolicy::PassThrough;
    let spanned: Spanned<Value> = serde_saphyr::from_str_with_options(text, options).map_err(|error| {
        let place = error.location().map(|at| Place { line: at.line(), column: at.column() });
        let message = without_advice(&error.without_snippet().to_string());
        // The library's message ends in " at line L, column C". Remove this, because our message starts with the
        // position.
        let detail = message.split(" at line ").next().unwrap_or(&message).trim().to_owned();
        NotYaml { place, detail }
    })?;
    let mut document = Located::from(spanned);
    document.remember(text);
    Ok(document)
}

/// For a value that stands in no document.
impl From<Value> for Located {
    fn from(value: Value) -> Located {
        Located { value, place: Place::NONE, span: 0..0, typed: None }
    }
}

impl From<Spanned<Value>> for Located {
    fn from(spanned: Spanned<Value>) -> Located {
        let at = spanned.referenced;
        let place = Place { line: at.line(), column: at.column() };
        // For an alias, use the text at its definition.
        let defined = spanned.defined.span();
        let number =
            |bytes: Option<u64>| bytes.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or_default();
        let start = number(defined.byte_offset());
        let span = start..start.saturating_add(number(defined.byte_len()));
        Located { value: spanned.value, place, span, typed: None }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(AnyVisitor)
    }
}

struct AnyVisitor;

impl<'de> Visitor<'de> for AnyVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        Value::deserialize(deserializer)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::Unsigned(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(u64::try_from(value).map_or(Value::Signed(value), Value::Unsigned))
    }

    fn visit_u128<E>(self, value: u128) -> Result<Value, E> {
        Ok(Value::Float(value as f64))
    }

    fn visit_i128<E>(self, value: i128) -> Result<Value, E> {
        Ok(Value::Float(value as f64))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(Value::Float(value))
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(Value::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = seq.next_element::<Spanned<Value>>()? {
            list.push(Located::from(item));
        }
        Ok(Value::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut entries = Vec::new();
        while let Some(key) = map.next_key::<Spanned<String>>()? {
            let place = Place { line: key.referenced.line(), column: key.referenced.column() };
            let value = map.next_value::<Spanned<Value>>()?;
            entries.push((Key { name: key.value, place }, Located::from(value)));
        }
        Ok(Value::Map(entries))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_has_no_advice_for_programmers() {
        assert_eq!(
            read("a: 1\na: 2\n").err().map(|error| error.detail).as_deref(),
            Some("duplicate mapping key: a")
        );
        let several = read("a: 1\n---\na: 2\n").err().map(|error| error.detail);
        assert_eq!(several.as_deref(), Some("multiple YAML documents detected"));
    }

    #[test]
    fn a_number_of_any_length_can_be_text() {
        for typed in ["89490200001234567890", "-89490200001234567890", &"9".repeat(60), "8e12345", ".inf"] {
            assert_eq!(read(typed).unwrap().text(), Some(typed));
        }
    }
}
