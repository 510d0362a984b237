//! The cloud-init settings of a VM. Stored VMs are read by this code too, so it must never become stricter: new checks
//! belong into [`seed_checks`](super::seed_checks).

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
/// How the scripts of cloudbase-init on Windows begin, in lower case.
const WINDOWS_BEGINNINGS: [&str; 4] = ["#ps1", "rem cmd", "<powershell>", "<script>"];

impl From<&CloudInit> for v1::CloudInit {
    fn from(cloud_init: &CloudInit) -> Self {
        let CloudInit { ssh_keys, user, user_data, network_config, generation, instance_id } =
            cloud_init.clone();
        v1::CloudInit { ssh_keys, user, user_data, network_config, generation, instance_id }
    }
}

/// Lines may end as on Windows, and editors may have put a mark at the beginning.
pub(super) fn cloud_init(at: &FieldPath<'_>, wire: &v1::CloudInit) -> Result<CloudInit, Rejection> {
    let text = |field, text: &str| {
        let text = with_unix_line_ends(text.trim_start_matches('\u{feff}'));
        at.field(field).at_most(text.len(), TEXT_BYTES_MAX, "bytes").map(|()| text)
    };
    Ok(CloudInit {
        ssh_keys: ssh_keys(at, "ssh_keys", &wire.ssh_keys)?,
        user: user(&at.field("user"), &wire.user)?,
        user_data: user_data(&at.field("user_data"), text("user_data", &wire.user_data)?)?,
        network_config: text("network_config", &wire.network_config)?,
        generation: wire.generation,
        instance_id: instance_id(&at.field("instance_id"), &wire.instance_id)?,
    })
}

/// Removes all carriage returns before a line's end, so that reading the stored text changes nothing more.
fn with_unix_line_ends(text: &str) -> String {
    if !text.as_bytes().contains(&b'\r') {
        return text.to_owned();
    }
    let mut lines: Vec<&str> = text.split('\n').collect();
    for line in lines.iter_mut().rev().skip(1) {
        *line = line.trim_end_matches('\r');
    }
    lines.join("\n")
}

/// cloud-init uses it as the name of a directory.
fn instance_id(at: &FieldPath<'_>, text: &str) -> Result<String, Rejection> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if text.len() > 64 || text.starts_with('.') || !text.chars().all(is_allowed) {
        return Err(
            at.refuse("bad-instance-id", "must have at most 64 letters, digits and ._-, and no dot first")
        );
    }
    Ok(text.to_owned())
}

/// Reads a list of public SSH keys.
pub fn ssh_keys(at: &FieldPath<'_>, field: &str, keys: &[String]) -> Result<Vec<String>, Rejection> {
    at.field(field).at_most(keys.len(), SSH_KEYS_MAX, "keys")?;
    each(keys, |i, key| ssh_key(&at.item(field, i), key))
}

/// "ssh-ed25519 AAAA… ann@desk", perhaps with options before it.
pub(super) fn ssh_key(at: &FieldPath<'_>, text: &str) -> Result<String, Rejection> {
    let key = text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    let refuse = |detail: &str| Err(at.refuse("bad-ssh-key", detail));
    if key.contains("PRIVATE KEY") {
        return refuse("is the private key; give the public one, whose file ends with .pub");
    }
    at.at_most(key.len(), SSH_KEY_BYTES_MAX, "bytes")?;
    let is_one_line = key.split(' ').any(is_key_type) && !key.contains(char::is_control);
    if key.starts_with("---- BEGIN SSH2 PUBLIC KEY") && !is_one_line {
        let refusal = at.refuse("bad-ssh-key", "has PuTTY's format (RFC 4716), not that of OpenSSH");
        return Err(refusal.help("convert it: ssh-keygen -i -f FILE"));
    }
    if !is_one_line {
        return refuse("must be one line with a public key, such as \"ssh-ed25519 AAAA…\"");
    }
    Ok(key.to_owned())
}

pub(super) fn is_key_type(word: &str) -> bool {
    ["ssh-", "ecdsa-", "sk-ssh-", "sk-ecdsa-"].iter().any(|kind| word.starts_with(kind))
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
    if is_for_cloud_init(&text) {
        return Ok(text);
    }
    // A script is recognised only if its first line is the very first.
    let trimmed = text.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    if is_for_cloud_init(trimmed) || is_for_other_system(trimmed) {
        return Ok(trimmed.to_owned());
    }
    let detail = "its first line must be #cloud-config, or that of a script, such as #!/bin/sh or #ps1; \
                  or it must be a configuration of Talos or Ignition";
    Err(at.refuse("unknown-user-data", detail))
}

/// Whether the user-data is empty or has a format of cloud-init.
pub(super) fn is_for_cloud_init(text: &str) -> bool {
    let is_mail =
        || text.lines().take_while(|line| !line.is_empty()).any(|line| line.starts_with("Content-Type:"));
    text.is_empty() || BEGINNINGS.iter().any(|beginning| text.starts_with(beginning)) || is_mail()
}

/// Whether the user-data is for cloudbase-init, Talos or Ignition.
fn is_for_other_system(text: &str) -> bool {
    let first_line = text.lines().next().unwrap_or_default().to_ascii_lowercase();
    let is_talos_version = |line: &str| {
        let version = line.strip_prefix("version:").or_else(|| line.strip_prefix("apiVersion:"));
        version.is_some_and(|version| version.trim_start_matches([' ', '"', '\'']).starts_with("v1alpha1"))
    };
    WINDOWS_BEGINNINGS.iter().any(|beginning| first_line.starts_with(beginning))
        || text.lines().any(is_talos_version)
        || serde_json::from_str::<serde_json::Value>(text).is_ok_and(|json| json.get("ignition").is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepted_user_data_is_read_again_as_it_is() {
        let read = |text: &str| {
            let wire = v1::CloudInit { user_data: text.to_owned(), ..Default::default() };
            cloud_init(&FieldPath::new("vm/web1"), &wire).ok().map(|seed| seed.user_data)
        };
        let mail = "Content-Type: text/plain\n";
        for start in ["", "\r\r\r\n", "\n\u{feff}\n"] {
            assert_eq!(read(&format!("{start}{mail}")).as_deref(), Some(mail), "{start:?}");
        }
        assert_eq!(read(&format!("MIME-Version: 1.0\n\r\r\r\n{mail}")), None);
        assert_eq!(read("#!/bin/sh\r\r\na\rb\r").as_deref(), Some("#!/bin/sh\na\rb\r"));
    }

    #[test]
    fn user_data_is_accepted_if_some_guest_understands_it() {
        let read = |text: &str| user_data(&FieldPath::new("vm/web1"), text.to_owned()).ok();
        for text in [
            "#ps1_sysnative\nWrite-Host hello\n",
            "REM cmd\necho hello\n",
            "<powershell>\nWrite-Host hello\n</powershell>\n",
            "# worker\nversion: v1alpha1 # schema\nmachine:\n  type: worker\n",
            "{\"ignition\": {\"version\": \"3.4.0\"}}\n",
        ] {
            assert_eq!(read(text).as_deref(), Some(text));
        }
        assert_eq!(read("\n#!/bin/sh\n").as_deref(), Some("#!/bin/sh\n"));
        for text in ["packages: [vim]\n", "echo hello\n", "{\"users\": []}", "version: 2\n"] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
