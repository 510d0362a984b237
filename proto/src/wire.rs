//! Works on encoded messages without decoding them: reads their fields, and hides those that are marked as secret.

use std::collections::HashMap;
use std::sync::LazyLock;

use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};
use prost_reflect::FieldDescriptor;

use crate::descriptors;

/// Stands in the place of a secret.
pub const HIDDEN: &str = "# hidden by strict roles\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// The number, the value and all bytes of each field. It ends at the first that is cut off or malformed.
pub fn fields(mut rest: &[u8]) -> impl Iterator<Item = (u32, Value<'_>, &[u8])> {
    std::iter::from_fn(move || {
        let whole = rest;
        let (number, kind) = decode_key(&mut rest).ok()?;
        let length = match kind {
            WireType::Varint => {
                let value = Value::Number(decode_varint(&mut rest).ok()?);
                return Some((number, value, &whole[..whole.len() - rest.len()]));
            }
            WireType::LengthDelimited => usize::try_from(decode_varint(&mut rest).ok()?).ok()?,
            WireType::SixtyFourBit => 8,
            WireType::ThirtyTwoBit => 4,
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        let value = Value::Bytes(rest.split_off(..length)?);
        Some((number, value, &whole[..whole.len() - rest.len()]))
    })
    .fuse()
}

/// A message that has secrets, itself or deep inside.
#[derive(Default)]
struct Carrier {
    secrets: Vec<u32>,
    admin_only: Option<u32>,
    spec: Option<u32>,
    inner: Vec<(u32, String)>,
}

static CARRIERS: LazyLock<HashMap<String, Carrier>> = LazyLock::new(|| {
    let (pool, mut found) = (descriptors::decode(), HashMap::<String, Carrier>::new());
    let mut count = usize::MAX;
    // The last pass finds no further message, and completes the known ones.
    while std::mem::replace(&mut count, found.len()) != found.len() {
        for message in pool.all_messages() {
            let number = |name| message.get_field_by_name(name).map(|field| field.number());
            let inner = message
                .fields()
                .filter_map(|it| Some((it.number(), it.kind().as_message()?.full_name().to_owned())));
            let inner: Vec<_> = inner.filter(|(_, name)| found.contains_key(name)).collect();
            let mut secrets: Vec<u32> =
                message.fields().filter(is_secret).map(|field| field.number()).collect();
            // Of a map, the values are hidden.
            let is_its_map =
                |field: FieldDescriptor| field.kind().as_message() == Some(&message) && is_secret(&field);
            if message.is_map_entry()
                && message.parent_message().is_some_and(|parent| parent.fields().any(is_its_map))
            {
                secrets.push(message.map_entry_value_field().number());
            }
            if !secrets.is_empty() || !inner.is_empty() {
                // A profile has the flag in the settings for its VMs.
                let spec = number("spec").or(number("vm"));
                found.insert(
                    message.full_name().to_owned(),
                    Carrier { secrets, admin_only: number("admin_only"), spec, inner },
                );
            }
        }
    }
    found
});

pub fn is_secret(field: &FieldDescriptor) -> bool {
    field
        .parent_pool()
        .get_extension_by_name("pvc.v1.secret")
        .is_some_and(|secret| field.options().has_extension(&secret))
}

/// Whether a request gives back what was hidden from its sender.
pub fn has_placeholder(request: &impl prost::Message) -> bool {
    let placeholder = HIDDEN.trim_end().as_bytes();
    request.encode_to_vec().windows(placeholder.len()).any(|bytes| bytes == placeholder)
}

/// Its own flag, or that of its spec.
fn is_admin_only(carrier: &Carrier, bytes: &[u8]) -> bool {
    fields(bytes).any(|(number, value, _)| match value {
        Value::Number(flag) => Some(number) == carrier.admin_only && flag != 0,
        Value::Bytes(spec) if Some(number) == carrier.spec => {
            let inner = carrier.inner.iter().find(|(field, _)| *field == number);
            inner
                .and_then(|(_, message)| CARRIERS.get(message))
                .is_some_and(|inner| is_admin_only(inner, spec))
        }
        Value::Bytes(_) => false,
    })
}

pub fn has_secrets(message: &str) -> bool {
    CARRIERS.contains_key(message)
}

/// Hides the secrets of admin-only objects; with `all`, any. `message`: its full name.
pub fn hide_secrets(message: &str, bytes: &[u8], all: bool) -> Vec<u8> {
    let Some(carrier) = CARRIERS.get(message) else { return bytes.to_vec() };
    let all =
        all || (carrier.admin_only.is_some() || carrier.spec.is_some()) && is_admin_only(carrier, bytes);
    let mut out = Vec::with_capacity(bytes.len());
    for (number, value, whole) in fields(bytes) {
        let new = match (value, carrier.inner.iter().find(|(it, _)| *it == number)) {
            (Value::Bytes(inner), Some((_, message))) => hide_secrets(message, inner, all),
            (Value::Bytes([_, ..]), None) if all && carrier.secrets.contains(&number) => HIDDEN.into(),
            _ => {
                out.extend(whole);
                continue;
            }
        };
        encode_key(number, WireType::LengthDelimited, &mut out);
        encode_varint(new.len() as u64, &mut out);
        out.extend(new);
    }
    out
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message as _;

    use super::*;
    use crate::v1;

    fn list(user_data: [&str; 2], name: &str) -> v1::ListVmsResponse {
        let vm = |(user_data, admin_only): (&str, bool)| {
            let cloud_init =
                Some(v1::CloudInit { user_data: user_data.into(), user: name.into(), ..Default::default() });
            v1::Vm {
                spec: Some(v1::VmSpec { cloud_init, admin_only, vcpus: 300, ..Default::default() }),
                ..Default::default()
            }
        };
        v1::ListVmsResponse {
            vms: user_data.into_iter().zip([false, true]).map(vm).collect(),
            revision: 7,
            next_page_token: name.into(),
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn only_user_data_is_hidden(secret in ".{1,300}", name in ".{0,200}", cut in 0..900usize) {
            let bytes = list([&secret; 2], &name).encode_to_vec();
            let hidden = |all| v1::ListVmsResponse::decode(&hide_secrets("pvc.v1.ListVmsResponse", &bytes, all)[..]).unwrap();
            prop_assert_eq!(hidden(false), list([&secret, HIDDEN], &name));
            prop_assert_eq!(hidden(true), list([HIDDEN; 2], &name));
            prop_assert!(fields(&bytes[..cut.min(bytes.len())]).zip(fields(&bytes)).all(|(part, whole)| part == whole));
        }
    }

    #[test]
    fn operators_get_no_variables_of_an_admin_only_profile() {
        let profile = |admin_only: bool, value: &str| v1::Profile {
            spec: Some(v1::ProfileSpec {
                vm: Some(v1::VmSpec { admin_only, ..Default::default() }),
                variables: [("password".to_owned(), value.to_owned())].into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        for (admin_only, shown) in [(false, "secret"), (true, HIDDEN)] {
            let bytes = hide_secrets("pvc.v1.Profile", &profile(admin_only, "secret").encode_to_vec(), false);
            assert_eq!(v1::Profile::decode(&bytes[..]).unwrap(), profile(admin_only, shown));
        }
    }

    #[test]
    fn watches_profiles_volumes_tasks_and_plans_have_secrets() {
        assert!(
            [
                "pvc.v1.ObjectChange",
                "pvc.v1.ListProfilesResponse",
                "pvc.v1.VmChange",
                "pvc.v1.Volume",
                "pvc.v1.Task",
                "pvc.v1.BackupPlan"
            ]
            .into_iter()
            .all(has_secrets)
        );
        assert!(!has_secrets("pvc.v1.ListNodesResponse"));
    }
}
