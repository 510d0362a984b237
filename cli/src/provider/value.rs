//! Configurations and states as JSON trees. On the wire they are MessagePack, and may have parts that are not known yet.

use rmpv::Value as Packed;
use serde_json::{Map, Value};
use tonic::Status;

use super::protocol::DynamicValue;

/// Stands for a value that is known only after the apply. No setting has a text with NUL.
const UNKNOWN: &str = "\0unknown";

pub(super) fn unknown() -> Value {
    UNKNOWN.into()
}

pub(super) fn is_unknown(value: &Value) -> bool {
    value == UNKNOWN
}

pub(super) fn is_wholly_known(value: &Value) -> bool {
    known(value) == *value
}

/// With null for what is unknown. A list or a map leaves that out.
pub(super) fn known(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().filter(|item| !is_unknown(item)).map(known).collect(),
        Value::Object(entries) => entries
            .iter()
            .filter(|(_, entry)| !is_unknown(entry))
            .map(|(key, entry)| (key.clone(), known(entry)))
            .collect(),
        _ if is_unknown(value) => Value::Null,
        _ => value.clone(),
    }
}

/// Empty: it is null or unknown.
pub(super) fn text(value: &Value) -> &str {
    value.as_str().filter(|text| *text != UNKNOWN).unwrap_or_default()
}

pub(super) fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

pub(super) fn decode(value: Option<&DynamicValue>) -> Result<Value, Status> {
    let Some(value) = value else { return Ok(Value::Null) };
    let packed = rmpv::decode::read_value(&mut value.msgpack.as_slice());
    packed.map(unpack).map_err(|error| Status::invalid_argument(error.to_string()))
}

pub(super) fn encode(value: &Value) -> Option<DynamicValue> {
    let mut msgpack = Vec::new();
    rmpv::encode::write_value(&mut msgpack, &pack(value)).expect("a vector takes all bytes");
    Some(DynamicValue { msgpack })
}

fn unpack(packed: Packed) -> Value {
    match packed {
        Packed::Nil | Packed::Binary(_) => Value::Null,
        Packed::Boolean(flag) => flag.into(),
        Packed::Integer(number) => number.as_u64().map_or_else(|| number.as_i64().into(), Value::from),
        Packed::F32(number) => number.into(),
        Packed::F64(number) => number.into(),
        Packed::String(text) => text.into_str().into(),
        Packed::Array(items) => items.into_iter().map(unpack).collect(),
        Packed::Map(entries) => {
            let entry =
                |(key, value): (Packed, Packed)| (key.as_str().unwrap_or_default().to_owned(), unpack(value));
            entries.into_iter().map(entry).collect::<Map<_, _>>().into()
        }
        Packed::Ext(..) => unknown(),
    }
}

fn pack(value: &Value) -> Packed {
    match value {
        _ if is_unknown(value) => Packed::Ext(0, vec![0]),
        Value::Null => Packed::Nil,
        Value::Bool(flag) => (*flag).into(),
        Value::Number(number) => {
            number.as_u64().map_or_else(|| number.as_f64().unwrap_or_default().into(), Packed::from)
        }
        Value::String(text) => text.as_str().into(),
        Value::Array(items) => Packed::Array(items.iter().map(pack).collect()),
        Value::Object(entries) => {
            Packed::Map(entries.iter().map(|(key, value)| (key.as_str().into(), pack(value))).collect())
        }
    }
}
