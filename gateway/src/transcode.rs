//! Makes the message of a call from an HTTP request, and JSON from the response.
//!
//! Fields come from the body, the query and the path; each of these overrides those before it. They are joined in one
//! JSON object, so that each message has one parser.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use percent_encoding::percent_decode_str;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use pvc_proto::grpc::{AnyPayload, Payload};
use pvc_proto::{Method, v1};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tonic::Status;

use crate::form::field_named;
use crate::route::Route;

const QUERY_BYTES_MAX: usize = 16 << 10;

/// The request does not match the API.
#[derive(Debug, thiserror::Error)]
pub enum FormError {
    #[error("the query is longer than {QUERY_BYTES_MAX} bytes")]
    QueryTooLong,
    #[error("the path or the query is not percent-encoded UTF-8")]
    Encoding,
    #[error("unknown query parameter `{0}`")]
    UnknownParameter(String),
    #[error("the query parameter `{0}` takes only one value")]
    RepeatedParameter(String),
    #[error("{value:?} is not a valid value for `{name}`")]
    Value { name: String, value: String },
    #[error("the request is invalid: {0}")]
    Json(#[from] serde_json::Error),
}

/// Converts the messages of one method.
pub struct Transcoder {
    input: MessageDescriptor,
    parse: fn(&[u8]) -> serde_json::Result<AnyPayload>,
    print: fn(Bytes) -> Result<Vec<u8>, Status>,
}

impl Transcoder {
    /// None: the method has no HTTP rule.
    pub fn of(method: &Method) -> Option<Self> {
        let input = pvc_proto::descriptors().get_message_by_name(method.input)?;
        macro_rules! by_path {
            ($($path:literal: $request:ident => $response:ident,)*) => {
                match method.path {
                    $($path => Some(Self { input, parse: parse::<v1::$request>, print: print::<v1::$response> }),)*
                    _ => None,
                }
            };
        }
        pvc_proto::with_http_methods!(by_path)
    }

    /// A change that has no `request_id` of its own gets the given one.
    pub fn request(
        &self,
        route: &Route,
        query: &str,
        body: &[u8],
        request_id: &str,
    ) -> Result<AnyPayload, FormError> {
        Ok((self.parse)(&serde_json::to_vec(&self.fields(route, query, body, request_id)?)?)?)
    }

    pub fn response(&self, message: Bytes) -> Result<Vec<u8>, Status> {
        (self.print)(message)
    }

    fn fields(&self, route: &Route, query: &str, body: &[u8], request_id: &str) -> Result<Value, FormError> {
        let mut fields = Map::new();
        // A condition in the body of a DELETE must not be ignored.
        if (route.rule.has_body || route.rule.verb == http::Method::DELETE) && !body.is_empty() {
            // Only the message's own parser refuses a field that is given twice.
            (self.parse)(body)?;
            fields = serde_json::from_slice(body)?;
        }
        let mut seen = BTreeSet::new();
        for (name, values) in parameters(query)? {
            let json_name = self.set_checked(&mut fields, &name, &values)?;
            if !seen.insert(json_name) {
                return Err(FormError::RepeatedParameter(name));
            }
        }
        for variable in &route.variables {
            self.set_checked(&mut fields, variable.field, &[percent_decoded(variable.value)?])?;
        }
        if let Some(field) = self.input.get_field_by_name("request_id") {
            let id = entry(&mut fields, &field);
            if id.as_str().is_none_or(str::is_empty) {
                *id = request_id.into();
            }
        }
        Ok(fields.into())
    }

    /// Like [`set`]. It parses the field alone first, so that an error can name it.
    fn set_checked(
        &self,
        fields: &mut Map<String, Value>,
        name: &str,
        values: &[String],
    ) -> Result<String, FormError> {
        let mut alone = Map::new();
        set(&mut alone, &self.input, name, values)?;
        if (self.parse)(&serde_json::to_vec(&alone)?).is_err() {
            return Err(FormError::Value { name: name.to_owned(), value: values.join(",") });
        }
        set(fields, &self.input, name, values)
    }
}

fn parse<M: Payload + DeserializeOwned>(json: &[u8]) -> serde_json::Result<AnyPayload> {
    serde_json::from_slice::<M>(json).map(AnyPayload::from)
}

fn print<M: Payload + Serialize>(message: Bytes) -> Result<Vec<u8>, Status> {
    serde_json::to_vec(&M::from_bytes(message)?).map_err(unprintable)
}

fn unprintable(error: serde_json::Error) -> Status {
    Status::internal(format!("the response has no JSON form: {error}"))
}

/// The values of each parameter.
fn parameters(query: &str) -> Result<BTreeMap<String, Vec<String>>, FormError> {
    if query.len() > QUERY_BYTES_MAX {
        return Err(FormError::QueryTooLong);
    }
    let mut parameters = BTreeMap::<_, Vec<_>>::new();
    for pair in query.replace('+', " ").split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        parameters.entry(percent_decoded(name)?).or_default().push(percent_decoded(value)?);
    }
    Ok(parameters)
}

fn percent_decoded(text: &str) -> Result<String, FormError> {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    match percent_decode_str(text).decode_utf8() {
        Ok(decoded) if text.split('%').skip(1).all(is_escape) => Ok(decoded.into_owned()),
        _ => Err(FormError::Encoding),
    }
}

/// Sets the field that `name` leads to, such as "spec.vcpus". Returns its name in JSON's spelling.
fn set(
    fields: &mut Map<String, Value>,
    message: &MessageDescriptor,
    name: &str,
    values: &[String],
) -> Result<String, FormError> {
    let unknown = || FormError::UnknownParameter(name.to_owned());
    let mut parts = name.split('.');
    let mut field = parts.next().and_then(|part| field_named(message, part)).ok_or_else(unknown)?;
    let mut json_name = field.json_name().to_owned();
    let mut target = entry(fields, &field);
    for part in parts {
        let Kind::Message(inner) = field.kind() else { return Err(unknown()) };
        if target.is_null() {
            *target = Map::new().into();
        }
        let object = target.as_object_mut().ok_or_else(unknown)?;
        json_name.push('.');
        if field.is_map() {
            field = inner.map_entry_value_field();
            target = object.entry(part).or_insert(Value::Null);
            json_name.push_str(part);
        } else {
            field = field_named(&inner, part).ok_or_else(unknown)?;
            target = entry(object, &field);
            json_name.push_str(field.json_name());
        }
    }
    *target = match values {
        _ if field.is_list() => values.iter().map(|text| scalar(&field, text)).collect(),
        [text] => scalar(&field, text),
        _ => return Err(FormError::RepeatedParameter(name.to_owned())),
    };
    Ok(json_name)
}

/// A field's value, under whichever of its two names the object has it. Null, if it is new.
fn entry<'o>(object: &'o mut Map<String, Value>, field: &FieldDescriptor) -> &'o mut Value {
    let name = if object.contains_key(field.name()) { field.name() } else { field.json_name() };
    object.entry(name).or_insert(Value::Null)
}

/// In protobuf's JSON, all scalars may be strings, except booleans and the numbers of enums.
fn scalar(field: &FieldDescriptor, text: &str) -> Value {
    let value = match field.kind() {
        Kind::Bool => text.parse::<bool>().ok().map(Value::from),
        Kind::Enum(_) => text.parse::<i32>().ok().map(Value::from),
        _ => None,
    };
    value.unwrap_or_else(|| text.into())
}

#[cfg(test)]
mod tests {
    use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn fields(verb: &str, target: &str, body: &str) -> Result<Value, FormError> {
        let target = format!("/api/v1/{target}");
        let (path, query) = target.split_once('?').unwrap_or((&target, ""));
        let route = Route::find(&verb.parse().unwrap(), path).unwrap();
        let transcoder = Transcoder::of(route.method).unwrap();
        transcoder.request(&route, query, body.as_bytes(), "key")?;
        transcoder.fields(&route, query, body.as_bytes(), "key")
    }

    #[test]
    fn the_path_overrides_the_query_and_that_the_body() {
        let body = r#"{"name": "body", "spec": {"memory_mib": 1, "vcpus": 2, "tags": ["old"]}}"#;
        let target = "vms/path?name=query&spec.memoryMib=64&spec.tags=a+b&spec.tags=c&spec.meta.owner=me";
        let spec = json!({"memory_mib": "64", "vcpus": 2, "tags": ["a b", "c"], "meta": {"owner": "me"}});
        assert_eq!(
            fields("PATCH", target, body).unwrap(),
            json!({"name": "path", "requestId": "key", "spec": spec})
        );
        assert_eq!(fields("POST", "storage/osds/0:replace", r#"{"id": 5}"#).unwrap()["id"], "0");
    }

    #[test]
    fn the_body_of_a_delete_is_obeyed_or_refused() {
        assert_eq!(fields("DELETE", "vms/a", r#"{"expectedRevision": 1}"#).unwrap()["expectedRevision"], 1);
        assert!(fields("DELETE", "vms/a", r#"{"validateOnly": true}"#).is_err());
    }

    #[test]
    fn a_request_keeps_its_own_id() {
        let own = fields("POST", "vms/a:start", r#"{"request_id": "own"}"#).unwrap();
        assert_eq!(own, json!({"name": "a", "request_id": "own"}));
    }

    #[test]
    fn what_is_ambiguous_or_malformed_is_refused() {
        let long = format!("node={}", "a".repeat(QUERY_BYTES_MAX));
        for query in [
            "node=a&node=b",
            "page_size=1&pageSize=2",
            "pageSize=x",
            "node.x=1",
            "nodes=a",
            "node=%ff",
            "node=5%",
            &long,
        ] {
            assert!(fields("GET", &format!("vms?{query}"), "").is_err(), "{query}");
        }
        for body in [r#"{"spec": {"vcpus": 1, "vcpus": 2}}"#, "[]", "null", "{} {}"] {
            assert!(fields("POST", "vms", body).is_err(), "{body}");
        }
    }

    #[test]
    fn a_wrong_value_is_named_with_its_field() {
        let error = fields("DELETE", "storage/osds/osd.1", "").unwrap_err();
        assert_eq!(error.to_string(), "\"osd.1\" is not a valid value for `id`");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn any_text_arrives_unchanged(text in ".+") {
            let encoded = utf8_percent_encode(&text, NON_ALPHANUMERIC);
            let fields = fields("PATCH", &format!("vms/{encoded}?spec.tags={encoded}"), "").unwrap();
            prop_assert_eq!(fields, json!({"name": text, "spec": {"tags": [text]}, "requestId": "key"}));
        }

        #[test]
        fn no_query_changes_the_object(query in "((name|spec|spec.meta.a|spec.tags|spec.)=[a%2é.+]{0,3}&?){0,3}") {
            if let Ok(fields) = fields("PATCH", &format!("vms/web1?{query}"), "") {
                prop_assert_eq!(&fields["name"], "web1");
            }
        }
    }
}
