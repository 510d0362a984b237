//! Takes devices away from ifupdown, with which Debian's installer sets a host up.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use pvc_host::durable_file;
use pvc_process::Cmd;

use super::COMMAND_TIMEOUT;

/// Removing it from a line restores that line.
const MARK: &str = "#pvc# ";
const STANZAS: [&str; 7] =
    ["iface", "mapping", "source", "source-directory", "rename", "no-auto-down", "no-scripts"];

/// The devices that it has brought up. None if it is not installed.
pub(super) async fn devices() -> Vec<String> {
    let Ok(state) = Cmd::new("ifquery").arg("--state").run(COMMAND_TIMEOUT).await else { return Vec::new() };
    state.stdout_text().lines().filter_map(|line| Some(line.split_once('=')?.0.to_owned())).collect()
}

/// "eth0:1" is a further address of eth0.
pub(super) fn is_among(name: &str, devices: &BTreeSet<String>) -> bool {
    name.split([':', '=']).next().is_some_and(|device| devices.contains(device))
}

pub(super) fn disable(devices: &BTreeSet<String>) -> anyhow::Result<()> {
    let parts =
        fs::read_dir("/etc/network/interfaces.d").into_iter().flatten().flatten().map(|entry| entry.path());
    for path in parts.chain([PathBuf::from("/etc/network/interfaces")]).filter(|path| path.is_file()) {
        let (old, mode) = (fs::read(&path)?, fs::metadata(&path)?.permissions().mode());
        let new = without(&old, devices);
        if new != old {
            durable_file::write(&path.canonicalize()?, &new, mode & 0o777)?;
        }
    }
    Ok(())
}

/// Turns the stanzas of these devices into comments. Other lines stay byte for byte.
fn without(text: &[u8], devices: &BTreeSet<String>) -> Vec<u8> {
    let (mut result, mut in_stanza) = (Vec::new(), false);
    let mut lines = text.split_inclusive(|byte| *byte == b'\n');
    while let Some(first) = lines.next() {
        let is_comment = first.trim_ascii().first().is_none_or(|byte| *byte == b'#');
        let mut parts = vec![first];
        while !is_comment && parts.last().is_some_and(|part| part.trim_ascii_end().ends_with(b"\\")) {
            let Some(next) = lines.next() else { break };
            parts.push(next);
        }
        let whole = String::from_utf8_lossy(&parts.concat()).into_owned();
        let mut words = whole.split_whitespace().filter(|word| *word != "\\");
        let keyword = words.next().unwrap_or_default();
        let (ours, others): (Vec<&str>, Vec<&str>) = words.clone().partition(|name| is_among(name, devices));
        let is_list = keyword == "auto" || keyword.starts_with("allow-");
        if is_list || STANZAS.contains(&keyword) {
            in_stanza = keyword == "iface" && words.next().is_some_and(|name| is_among(name, devices));
        }
        let is_disabled = !is_comment && (in_stanza || is_list && !ours.is_empty());
        if is_disabled && is_list && !others.is_empty() {
            result.extend(format!("{keyword} {}\n", others.join(" ")).bytes());
        }
        for part in parts {
            result.extend(MARK.bytes().filter(|_| is_disabled).chain(part.iter().copied()));
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn eth0() -> BTreeSet<String> {
        ["eth0".to_owned()].into()
    }

    #[test]
    fn only_the_stanzas_of_the_devices_become_comments() {
        let old = "source /etc/network/interfaces.d/*\nauto lo eth0 \\\n eth01\niface lo inet loopback\n\nallow-hotplug eth0\r\n\
                   iface eth0 inet static\n\taddress 10.0.0.1/24\n# note\n\tup true \\\n iface x\niface eth0:1 inet dhcp\n\
                   iface eth01 inet dhcp\n\tmtu 9000";
        let new = "source /etc/network/interfaces.d/*\nauto lo eth01\n#pvc# auto lo eth0 \\\n#pvc#  eth01\niface lo inet loopback\n\n\
                   #pvc# allow-hotplug eth0\r\n#pvc# iface eth0 inet static\n#pvc# \taddress 10.0.0.1/24\n# note\n#pvc# \tup true \\\n\
                   #pvc#  iface x\n#pvc# iface eth0:1 inet dhcp\niface eth01 inet dhcp\n\tmtu 9000";
        assert_eq!(String::from_utf8_lossy(&without(old.as_bytes(), &eth0())), new);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(27), ..ProptestConfig::default() })]

        #[test]
        fn no_line_is_lost_and_a_second_run_changes_nothing(
            text in "((auto|iface|allow-hotplug|mtu|#|)( (eth0|eth1|eth0:1|inet|ä))*( \\\\)?\r?\n){0,12}"
        ) {
            prop_assert_eq!(without(text.as_bytes(), &BTreeSet::new()), text.as_bytes());
            let once = without(text.as_bytes(), &eth0());
            prop_assert_eq!(&without(&once, &eth0()), &once);
            let restored = String::from_utf8_lossy(&once).replace(MARK, "");
            let mut lines = restored.lines();
            prop_assert!(text.lines().all(|old| lines.any(|line| line == old)));
        }
    }
}
