//! `pvc cluster create`, with a script in the place of ssh.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use pvc_process::Cmd;

use crate::home::Home;

/// It answers as hosts with a used disk, and runs nothing. Once the cluster exists, their boot ID is `$LATER_BOOT`.
/// The disks have one WWN, and with `$SERIAL` also one serial number. apt can't load the repository if `$APT_ERROR` is set.
const SSH: &str = r#"#!/bin/sh
echo "$*" >> "$HOME/commands"
case "$*" in *hv2.invalid*) n=2 ;; *) n=1 ;; esac
case "$*" in
*"id -u" | *"wc -c") echo 0 ;;
*apt-get*update) if [ -n "$APT_ERROR" ]; then echo "$APT_ERROR" >&2; exit 100; fi ;;
*/kernel/hostname) echo "hv$n" ;;
*/boot_id) if [ -e "$HOME/created" ]; then echo "$LATER_BOOT"; else echo first; fi ;;
*"pvc-bootstrap survey"*) printf '{"hostname": "hv%s", "version": "1",
    "addresses": [{"address": "192.0.2.%s", "prefix": 24, "device": "eno1", "default_route": true}]}' $n $n ;;
*"pvc-bootstrap disks"*) printf '[{"path": "/dev/sdb", "obstacle": "it has a file system", "overwritable": true,
    "wwn": "0x5000000000000001", "serial": "%s"}]' "${SERIAL:-S$n}" ;;
*"pvc-bootstrap init"*) : > "$HOME/created" ;;
*"storage status") echo '{"ceph": {"monitors": ["hv1"]}}' ;;
*"osd add"*) echo "error: the test ends here" >&2; exit 1 ;;
*"--output json"*) echo '{}' ;;
esac
"#;

/// Returns the messages.
async fn create(home: &Home, variable: &str, value: &str) -> String {
    fs::set_permissions(home.write("ssh", SSH), Permissions::from_mode(0o755)).unwrap();
    let words = "cluster create hv1.invalid hv2.invalid --yes --overwrite --storage ceph --disks /dev/sdb \
                 --floating-address none --web none --image none";
    let pvc = Cmd::new(env!("CARGO_BIN_EXE_pvc")).args(words.split(' ')).env(variable, value);
    let pvc = pvc.env("HOME", home.path("")).env("PATH", home.path(""));
    let ran = pvc.accept_codes(0..=9).run(Duration::from_secs(60)).await.unwrap();
    ran.stderr_text().into_owned()
}

#[tokio::test]
async fn no_disk_is_wiped_on_a_host_that_has_booted_since_it_was_examined() {
    for (later_boot, is_wiped) in [("first", true), ("second", false)] {
        let home = Home::new();
        let stderr = create(&home, "LATER_BOOT", later_boot).await;
        assert_eq!(stderr.contains("it has booted since /dev/sdb"), !is_wiped, "{stderr}");
        let commands = fs::read_to_string(home.path("commands")).unwrap();
        assert_eq!(commands.contains("osd add hv1 /dev/sdb --overwrite"), is_wiped, "{stderr}");
    }
}

#[tokio::test]
async fn disks_with_one_wwn_are_the_same_only_with_one_serial_number() {
    for (serial, is_same) in [("S1", true), ("", false)] {
        let home = Home::new();
        let stderr = create(&home, "SERIAL", serial).await;
        assert_eq!(stderr.contains("is the same disk as /dev/sdb of hv1"), is_same, "{stderr}");
        assert_eq!(home.path("created").exists(), !is_same, "{stderr}");
    }
}

#[tokio::test]
async fn only_a_repository_that_apt_can_load_gets_into_the_hosts_sources() {
    for (error, is_kept) in [("E: it has no Release file", false), ("", true)] {
        let home = Home::new();
        fs::set_permissions(home.write("ssh", SSH), Permissions::from_mode(0o755)).unwrap();
        let key = home.write("key", "");
        let words = "cluster create hv1.invalid --packages http://mirror.invalid/pvc --packages-key";
        let pvc = Cmd::new(env!("CARGO_BIN_EXE_pvc")).args(words.split(' ')).arg(key).env("APT_ERROR", error);
        let pvc = pvc.env("HOME", home.path("")).env("PATH", home.path(""));
        let ran = pvc.accept_codes(0..=9).run(Duration::from_secs(60)).await.unwrap();
        let stderr = ran.stderr_text();
        assert!(stderr.contains(error), "{stderr}");
        let commands = fs::read_to_string(home.path("commands")).unwrap();
        for path in ["/etc/apt/sources.list.d/pvc.list", "/etc/apt/keyrings/pvc.gpg"] {
            assert_eq!(commands.contains(path), is_kept, "{commands}");
        }
    }
}
