//! What cloud-init in a VM is told.

use pvc_model::Rejection;
use pvc_model::vm::CloudInit;

use super::refuse::FieldPath;
use super::vm_spec::each;
use crate::v1;

const SSH_KEYS_MAX: usize = 64;
const SSH_KEY_BYTES_MAX: usize = 16 * 1024;
/// Leaves room for the rest of the VM: the store accepts values of up to 256 KiB.
const TEXT_BYTES_MAX: usize = 64 * 1024;
/// How user-data begins that cloud-init understands. It ignores everything else without a word.
const BEGINNINGS: [&str; 6] =
    ["#cloud-config", "#!", "#include", "#cloud-boothook", "## template:", "#part-handler"];

impl From<&CloudInit> for v1::CloudInit {
    fn from(cloud_init: &CloudInit) -> Self {
        let CloudInit { ssh_keys, user, user_data, network_config, generation } = cloud_init.clone();
        v1::CloudInit { ssh_keys, user, user_data, network_config, generation }
    }
}

/// Lines may end as on Windows, and editors may have put a mark at the beginning.
pub(super) fn cloud_init(at: &FieldPath<'_>, wire: &v1::CloudInit) -> Result<CloudInit, Rejection> {
    let text = |field, text: &str| {
        let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        at.field(field).at_most(text.len(), TEXT_BYTES_MAX, "bytes").map(|()| text)
    };
    Ok(CloudInit {
        ssh_keys: ssh_keys(at, "ssh_keys", &wire.ssh_keys)?,
        user: user(&at.field("user"), &wire.user)?,
        user_data: user_data(&at.field("user_data"), text("user_data", &wire.user_data)?)?,
        network_config: text("network_config", &wire.network_config)?,
        generation: wire.generation,
    })
}

/// Reads a list of public SSH keys.
pub fn ssh_keys(at: &FieldPath<'_>, field: &str, keys: &[String]) -> Result<Vec<String>, Rejection> {
    at.field(field).at_most(keys.len(), SSH_KEYS_MAX, "keys")?;
    each(keys, |i, key| ssh_key(&at.item(field, i), key))
}

/// "ssh-ed25519 AAAA… ann@desk", perhaps with options before it.
fn ssh_key(at: &FieldPath<'_>, text: &str) -> Result<String, Rejection> {
    let key = text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    let refuse = |detail: &str| Err(at.refuse("bad-ssh-key", detail));
    if key.contains("PRIVATE KEY") {
        return refuse("is the private key; give the public one, whose file ends with .pub");
    }
    at.at_most(key.len(), SSH_KEY_BYTES_MAX, "bytes")?;
    let kinds = ["ssh-", "ecdsa-", "sk-ssh-", "sk-ecdsa-"];
    let is_public = key.split(' ').any(|word| kinds.iter().any(|kind| word.starts_with(kind)));
    if !is_public || key.contains(char::is_control) {
        return refuse("must be one line with a public key, such as \"ssh-ed25519 AAAA…\"");
    }
    Ok(key.to_owned())
}

fn user(at: &FieldPath<'_>, text: &str) -> Result<String, Rejection> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if text.len() > 32 || !text.chars().all(allowed) || text.starts_with('-') {
        let detail = format!("must be the name of a user in the guest, not {text:?}");
        return Err(at.refuse("bad-name", detail));
    }
    Ok(text.to_owned())
}

fn user_data(at: &FieldPath<'_>, text: String) -> Result<String, Rejection> {
    let is_mail =
        || text.lines().take_while(|line| !line.is_empty()).any(|line| line.starts_with("Content-Type:"));
    if text.is_empty() || BEGINNINGS.iter().any(|beginning| text.starts_with(beginning)) || is_mail() {
        return Ok(text);
    }
    let detail = "its first line must be #cloud-config, or that of a script, such as #!/bin/sh";
    Err(at.refuse("unknown-user-data", detail))
}
