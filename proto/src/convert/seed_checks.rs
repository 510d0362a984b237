//! Checks of new cloud-init settings. A guest ignores a broken key or cloud-config, and says so only in its own log.
//!
//! What must never happen here: a check of what is stored. Earlier releases accepted more, and those VMs must stay
//! readable and changeable.

use std::collections::BTreeSet;

use granit_parser::{Event, Marker, Parser};
use pvc_model::vm::{CloudInit, VmSpec};
use pvc_model::written::clip;
use pvc_model::{Rejection, World, feature};

use super::refuse::FieldPath;
use super::seed::{cloud_init, is_for_cloud_init, is_key_type, ssh_key};
use crate::v1;

/// A text is not one YAML document.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: {detail}")]
pub struct YamlError {
    /// Both from 1.
    pub line: usize,
    pub column: usize,
    pub detail: String,
}

/// cloud-init accepts a key twice in one mapping, and drops the first value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DuplicateKeys {
    Accept,
    Refuse,
}

/// Checks the cloud-init settings of a requested spec, as far as they differ from those of the stored one.
pub fn check_new_cloud_init(
    world: &World,
    subject: &str,
    stored: Option<&VmSpec>,
    requested: &v1::VmSpec,
) -> Result<(), Rejection> {
    let Some(wire) = &requested.cloud_init else { return Ok(()) };
    let root = FieldPath::new(subject);
    let spec = root.field("spec");
    let at = spec.field("cloud_init");
    let mut new = cloud_init(&at, wire)?;
    let old = stored.and_then(|spec| spec.cloud_init.clone()).unwrap_or_default();
    for (index, key) in new.ssh_keys.iter().enumerate().filter(|(_, key)| !old.ssh_keys.contains(key)) {
        check_new_ssh_key(&at.item("ssh_keys", index), key)?;
    }
    for (new, old) in [(&mut new.user_data, &old.user_data), (&mut new.network_config, &old.network_config)] {
        if new == old {
            new.clear();
        }
    }
    if !is_for_cloud_init(&new.user_data) {
        let feature = "user-data that is not for cloud-init";
        feature::refuse_below(world, feature::OTHER_USER_DATA, subject, feature)?;
    }
    check_documents(&at, &new)
}

/// Refuses a cloud-config or a network-config that is not YAML.
pub(super) fn check_documents(at: &FieldPath<'_>, settings: &CloudInit) -> Result<(), Rejection> {
    let user_data = is_cloud_config(&settings.user_data).then_some(("user_data", &settings.user_data));
    for (field, text) in user_data.into_iter().chain([("network_config", &settings.network_config)]) {
        check_yaml(text, DuplicateKeys::Accept)
            .map_err(|error| at.field(field).refuse("must-be-yaml", error))?;
    }
    Ok(())
}

pub fn is_cloud_config(user_data: &str) -> bool {
    user_data.trim_start_matches('\u{feff}').trim_start().starts_with("#cloud-config")
}

/// Decodes a line of `authorized_keys`: options, a public key or a certificate, and a comment.
pub fn check_new_ssh_key(at: &FieldPath<'_>, text: &str) -> Result<(), Rejection> {
    let line = ssh_key(at, text)?;
    let words: Vec<&str> = line.split(' ').filter(|word| !word.is_empty()).collect();
    let decodes = |pair: &[&str]| {
        let key = pair.join(" ");
        ssh_key::PublicKey::from_openssh(&key).is_ok() || ssh_key::Certificate::from_openssh(&key).is_ok()
    };
    if words.windows(2).any(|pair| is_key_type(pair[0]) && decodes(pair)) {
        return Ok(());
    }
    let detail = if line.contains(|c: char| c.is_whitespace() && c != ' ') {
        "has no-break spaces or the like; replace them by plain spaces"
    } else {
        "can't be decoded; it is incomplete or damaged"
    };
    Err(at.refuse("bad-ssh-key", detail).help("use the key's .pub file"))
}

/// Checks only the syntax, so values with tags such as `!!binary` are not interpreted.
pub fn check_yaml(text: &str, duplicates: DuplicateKeys) -> Result<(), YamlError> {
    let error = |at: &Marker, detail| YamlError { line: at.line(), column: at.col() + 1, detail };
    // For each open collection: the keys of a mapping, and whether its next node is a key.
    let mut open: Vec<Option<(BTreeSet<String>, bool)>> = Vec::new();
    let mut documents = 0;
    for event in Parser::new_from_str(text.trim_start_matches('\u{feff}')) {
        let (event, span) = event.map_err(|scan| error(scan.marker(), scan.info()))?;
        let is_node = matches!(
            event,
            Event::Scalar { .. }
                | Event::Alias { .. }
                | Event::SequenceStart { .. }
                | Event::MappingStart { .. }
        );
        if let Some((keys, is_key)) = open.last_mut().and_then(Option::as_mut).filter(|_| is_node) {
            if let Event::Scalar { value: key, .. } = &event
                && *is_key
                && duplicates == DuplicateKeys::Refuse
                && key != "<<"
                && !keys.insert(key.to_string())
            {
                return Err(error(&span.start, format!("the key {:?} appears twice", clip(key, 60))));
            }
            *is_key = !*is_key;
        }
        match event {
            Event::DocumentStart { .. } if documents > 0 => {
                return Err(error(&span.start, "a second YAML document begins here".to_owned()));
            }
            Event::DocumentStart { .. } => documents += 1,
            Event::MappingStart { .. } => open.push(Some((BTreeSet::new(), true))),
            Event::SequenceStart { .. } => open.push(None),
            Event::MappingEnd { .. } | Event::SequenceEnd { .. } => drop(open.pop()),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
    const BROKEN_CONFIG: &str = "#cloud-config\nwrite_files:\n- content: Note: only for tests\n";

    fn check_key(key: &str) -> Result<(), Rejection> {
        check_new_ssh_key(&FieldPath::new("vm/web1"), key)
    }

    fn spec(key: &str, user_data: &str) -> v1::VmSpec {
        let (ssh_keys, user_data) = (vec![key.to_owned()], user_data.to_owned());
        let cloud_init = Some(v1::CloudInit { ssh_keys, user_data, ..Default::default() });
        v1::VmSpec { vcpus: 1, memory_mib: 512, cloud_init, ..Default::default() }
    }

    fn check(stored: Option<&VmSpec>, requested: &v1::VmSpec) -> Result<(), &'static str> {
        check_new_cloud_init(&World::default(), "vm/web1", stored, requested).map_err(|refusal| refusal.rule)
    }

    #[test]
    fn keys_and_certificates_of_openssh_are_accepted() {
        for key in include_str!("../../testdata/authorized_keys").lines() {
            assert_eq!(check_key(key), Ok(()), "{key}");
            assert_eq!(check_key(&format!("command=\"echo ssh-rsa x\",no-pty {key} Ada\u{a0}Ü")), Ok(()));
            let (kind, data) = key.split_once(' ').unwrap();
            assert!(check_key(&format!("{kind} {}", &data[..data.len() / 8 * 4])).is_err(), "half of {key}");
        }
    }

    #[test]
    fn a_refused_key_comes_with_its_cause() {
        for (key, cause) in [
            (KEY[..50].to_owned(), "incomplete"),
            (KEY.replace("ssh-ed25519", "ssh-rsa"), "damaged"),
            (KEY.replace(' ', "\u{a0}"), "no-break"),
            (format!("{KEY}\u{a0}ada@desk"), "no-break"),
            ("---- BEGIN SSH2 PUBLIC KEY ----".to_owned(), "RFC 4716"),
        ] {
            assert!(check_key(&key).unwrap_err().detail.contains(cause), "{key}");
        }
    }

    #[test]
    fn yaml_is_checked_as_cloud_init_reads_it() {
        let line = |text, duplicates| check_yaml(text, duplicates).err().map(|error| error.line);
        for text in [
            "",
            "#cloud-config\n",
            "a: !!binary |\n  H4sIAP8=\n",
            "a: [\nb\n]\n",
            "a: a\nb: {a: a}\nc: [a, a]\n",
        ] {
            assert_eq!(line(text, DuplicateKeys::Refuse), None, "{text}");
        }
        for (text, expected) in [(BROKEN_CONFIG, 3), ("a: 1\n---\nb: 2\n", 2), ("a: *nowhere\n", 1)] {
            assert_eq!(line(text, DuplicateKeys::Accept), Some(expected), "{text}");
        }
        assert_eq!(line("a: [x]\nb: 1\na: 2\n", DuplicateKeys::Refuse), Some(3));
        assert_eq!(line("a: [x]\nb: 1\na: 2\n", DuplicateKeys::Accept), None);
    }

    #[test]
    fn what_is_stored_is_read_and_kept_but_not_accepted_anew() {
        let old = spec("ssh-ed25519 AAAA", BROKEN_CONFIG);
        let stored = crate::convert::vm_spec(&FieldPath::new("vm/web1"), &old).unwrap();
        assert_eq!(check(Some(&stored), &old), Ok(()));
        assert_eq!(check(None, &old), Err("bad-ssh-key"));
        assert_eq!(check(None, &spec(KEY, BROKEN_CONFIG)), Err("must-be-yaml"));
        assert_eq!(check(Some(&stored), &spec("ssh-ed25519 BBBB", BROKEN_CONFIG)), Err("bad-ssh-key"));
    }

    #[test]
    fn user_data_that_old_nodes_cannot_read_waits_for_the_feature_level() {
        assert_eq!(check(None, &spec(KEY, "#ps1_sysnative\n")), Err("feature-level"));
        assert_eq!(check(None, &spec(KEY, "\n#!/bin/sh\necho a: b: c\n")), Ok(()));
    }
}
