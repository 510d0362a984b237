//! Checks a parsed document against a message of the API: names, types, enum values and sizes.
//!
//! The message's descriptor is the schema, so a new field in the .proto file is supported immediately. Some values may
//! be written more freely than in JSON:
//! - sizes with units, if the field's name ends in `_bytes` or `_mib`
//! - enum values by their short names (`live` for MIGRATION_METHOD_LIVE)
//! - the field names in [`SHORT_NAMES`]
//! - a NIC's rate as `100M`
//!
//! A text field keeps what was typed, with or without quotes: `1.10`, `no` and `007` are texts there, not numbers or
//! booleans.

use prost_reflect::{EnumDescriptor, EnumValueDescriptor, FieldDescriptor, Kind, MessageDescriptor};
use pvc_model::written::{SizeError, parse_bytes, parse_mib};
use serde_json::{Map, Value as Json};

use super::located::{Located, Place, Value};
use super::rate::parse_rate;

/// Message, short name, name of the field.
const SHORT_NAMES: &[(&str, &str, &str)] =
    &[("VmSpec", "memory", "memory_mib"), ("Disk", "size", "create_bytes")];

/// What is wrong with a document, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {}, column {}: {detail}", place.line, place.column)]
pub struct Mismatch {
    pub place: Place,
    pub detail: String,
    /// The allowed values. May be empty.
    pub help: String,
}

/// Converts the document to the JSON form of the message.
pub fn to_json(document: &Located, message: &MessageDescriptor) -> Result<Json, Mismatch> {
    message_json(document, message, "")
}

pub fn mismatch(place: Place, detail: impl Into<String>, help: impl Into<String>) -> Mismatch {
    Mismatch { place, detail: detail.into(), help: help.into() }
}

fn message_json(at: &Located, message: &MessageDescriptor, path: &str) -> Result<Json, Mismatch> {
    let Value::Map(entries) = &at.value else {
        let name = if path.is_empty() { "the file" } else { path };
        return Err(mismatch(
            at.place,
            format!("{name} must be a map of fields, not {}", at.what()),
            format!("fields: {}", names(message).join(", ")),
        ));
    };
    let mut json = Map::new();
    for (key, value) in entries {
        let field = find(message, &key.name, key.place)?;
        if matches!(value.value, Value::Null) {
            continue;
        }
        let inner =
            if path.is_empty() { field.name().to_owned() } else { format!("{path}.{}", field.name()) };
        let field_json = field_json(value, &field, &inner)?;
        if json.insert(field.name().to_owned(), field_json).is_some() {
            return Err(mismatch(key.place, format!("{inner} is given twice"), ""));
        }
    }
    Ok(Json::Object(json))
}

/// Finds a field by its name, its short name or its name in JSON.
pub fn find(message: &MessageDescriptor, given: &str, place: Place) -> Result<FieldDescriptor, Mismatch> {
    let short = SHORT_NAMES.iter().find(|(of, short, _)| *of == message.name() && *short == given);
    let name = short.map_or(given, |(_, _, field)| field);
    let field = message.get_field_by_name(name).or_else(|| message.get_field_by_json_name(name));
    field.ok_or_else(|| unknown(message, given, place))
}

/// The allowed field names. A short name replaces the full one.
pub fn names(message: &MessageDescriptor) -> Vec<String> {
    let written = |field: FieldDescriptor| {
        let short = SHORT_NAMES.iter().find(|(of, _, long)| *of == message.name() && *long == field.name());
        short.map_or(field.name(), |(_, short, _)| short).to_owned()
    };
    message.fields().map(written).collect()
}

fn unknown(message: &MessageDescriptor, given: &str, place: Place) -> Mismatch {
    let names = names(message);
    let nearest = nearest(given, names.iter().map(String::as_str));
    let detail = match nearest {
        Some(name) => format!("unknown field \"{given}\"; did you mean \"{name}\"?"),
        None => format!("unknown field \"{given}\""),
    };
    mismatch(place, detail, format!("fields: {}", names.join(", ")))
}

/// The most similar name, if one is similar enough to be a likely typing error.
fn nearest<'a>(given: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let score = |name: &str| strsim::jaro_winkler(&given.to_lowercase(), name);
    names
        .map(|name| (name, score(name)))
        .filter(|(_, score)| *score > 0.8)
        .max_by(|a, b| a.1.total_cmp(&b.1))
        .map(|(name, _)| name)
}

pub fn field_json(at: &Located, field: &FieldDescriptor, path: &str) -> Result<Json, Mismatch> {
    if field.is_map() {
        let Value::Map(entries) = &at.value else {
            return Err(mismatch(at.place, format!("{path} must be a map, not {}", at.what()), ""));
        };
        let mut json = Map::new();
        for (key, value) in entries {
            json.insert(key.name.clone(), text_json(value, &format!("{path}.{}", key.name))?);
        }
        return Ok(Json::Object(json));
    }
    if field.is_list() {
        let Value::List(items) = &at.value else {
            return Err(mismatch(
                at.place,
                format!("{path} must be a list, not {}", at.what()),
                format!("{}:\n  - …", field.name()),
            ));
        };
        let item = |(i, item)| one_json(item, field, &format!("{path}[{i}]"));
        return Ok(Json::Array(items.iter().enumerate().map(item).collect::<Result<_, _>>()?));
    }
    one_json(at, field, path)
}

fn one_json(at: &Located, field: &FieldDescriptor, path: &str) -> Result<Json, Mismatch> {
    match field.kind() {
        Kind::Message(message) if message.name() == "NicRate" && at.text().is_some() => rate_json(at, path),
        Kind::Message(message) => message_json(at, &message, path),
        Kind::Enum(choices) => choice_json(at, &choices, path),
        Kind::String => text_json(at, path),
        Kind::Bool => match at.value {
            Value::Bool(value) => Ok(Json::Bool(value)),
            _ => Err(mismatch(at.place, format!("{path} must be true or false, not {}", at.what()), "")),
        },
        Kind::Uint32 | Kind::Uint64 => number_json(at, field, path),
        // VmSpec has no fields of other kinds. The JSON conversion would check them.
        _ => Err(mismatch(at.place, format!("{path} can't be given in a file"), "")),
    }
}

fn text_json(at: &Located, path: &str) -> Result<Json, Mismatch> {
    match (at.text(), &at.value) {
        (Some(text), _) => Ok(Json::String(text.to_owned())),
        (None, Value::Null) => {
            let help = "write an empty text as \"\"";
            Err(mismatch(at.place, format!("{path} must be a text, and has no value"), help))
        }
        (None, _) => Err(mismatch(at.place, format!("{path} must be a text, not {}", at.what()), "")),
    }
}

/// Accepts "100M" or "100M/200M/1M" instead of the three numbers.
fn rate_json(at: &Located, path: &str) -> Result<Json, Mismatch> {
    let rate = parse_rate(at.text().unwrap_or_default())
        .map_err(|error| mismatch(at.place, format!("{path}: {error}"), ""))?;
    Ok(serde_json::json!({
        "average_kbit": rate.average_kbit, "peak_kbit": rate.peak_kbit, "burst_kib": rate.burst_kib,
    }))
}

fn number_json(at: &Located, field: &FieldDescriptor, path: &str) -> Result<Json, Mismatch> {
    let max = if matches!(field.kind(), Kind::Uint32) { u64::from(u32::MAX) } else { u64::MAX };
    let size = |parse: fn(&str) -> Result<u64, SizeError>, text: &str| {
        parse(text).map_err(|error| mismatch(at.place, format!("{path}: {error}"), ""))
    };
    let number = match (&at.value, at.text()) {
        // Read digits as a decimal number even with leading zeros: 02 is 2, and 010 is 10.
        (_, Some(text)) if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) => {
            text.parse().map_err(|_| {
                mismatch(at.place, format!("{path} must be at most {max}, not {}", at.what()), "")
            })?
        }
        (_, Some(text)) if field.name().ends_with("_bytes") => size(parse_bytes, text)?,
        (_, Some(text)) if field.name().ends_with("_mib") => size(parse_mib, text)?,
        (Value::Unsigned(number), _) => *number,
        _ => {
            let detail = format!("{path} must be a whole number, not {}", at.what());
            return Err(mismatch(at.place, detail, ""));
        }
    };
    if number > max {
        return Err(mismatch(at.place, format!("{path} must be at most {max}, not {number}"), ""));
    }
    Ok(Json::from(number))
}

fn choice_json(at: &Located, choices: &EnumDescriptor, path: &str) -> Result<Json, Mismatch> {
    let short = |name: &str| self::short(choices, name);
    if let Value::Text(text) = &at.value {
        let short_said = |name: &str| short(name) == text.to_lowercase().replace('_', "-");
        // Accept the zero value only by its full name. `-o yaml` prints it so, and it means "not set".
        let said = |choice: &EnumValueDescriptor| {
            choice.name() == text || (choice.number() != 0 && short_said(choice.name()))
        };
        if let Some(choice) = choices.values().find(said) {
            return Ok(Json::String(choice.name().to_owned()));
        }
    }
    let all: Vec<String> =
        choices.values().filter(|choice| choice.number() != 0).map(|choice| short(choice.name())).collect();
    Err(mismatch(at.place, format!("{path} must be one of {}, not {}", all.join(", "), at.what()), ""))
}

/// "virtio" for DISK_BUS_VIRTIO. The zero value of each enum is named PREFIX_UNSPECIFIED.
pub fn short(choices: &EnumDescriptor, name: &str) -> String {
    let zero = choices.default_value();
    let prefix = zero.name().trim_end_matches("UNSPECIFIED");
    name.trim_start_matches(prefix).to_lowercase().replace('_', "-")
}
