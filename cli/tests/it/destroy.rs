//! `pvc cluster destroy`, with a script in the place of ssh.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use pvc_process::Cmd;

use crate::home::Home;

/// It answers as a coordinator, and runs nothing. The question that ends with `$FAILING` fails.
const SSH: &str = r#"#!/bin/sh
echo "$*" >> "$HOME/commands"
case "$*" in
*"id -u" | *"wc -c") echo 0 ;;
*hv2.invalid*/kernel/hostname) echo hv2 ;;
*"destroy plan") echo '{"cluster": "site", "cluster_id": "c1", "node": "hv1", "is_coordinator": true, "disks": [], "vms": []}' ;;
*"$FAILING") echo "error: no answer in time" >&2; exit 1 ;;
*"cluster status") echo '{"clusterId": "c1"}' ;;
*"--output json"*) echo '{}' ;;
esac
"#;

#[tokio::test]
async fn a_cluster_that_answers_only_in_part_is_not_taken_for_dead() {
    for (failing, is_dead) in
        [("node list", true), ("cluster status", false), ("vm list", false), ("repository list", false)]
    {
        let home = Home::new();
        fs::set_permissions(home.write("ssh", SSH), Permissions::from_mode(0o755)).unwrap();
        let words = ["cluster", "destroy", "hv1.invalid", "--confirm", "site"];
        let pvc = Cmd::new(env!("CARGO_BIN_EXE_pvc")).args(words).env("FAILING", failing);
        let pvc = pvc.env("HOME", home.path("")).env("PATH", home.path(""));
        let ran = pvc.accept_codes(0..=9).run(Duration::from_secs(60)).await.unwrap();
        let stderr = ran.stderr_text();
        assert_eq!(ran.code == 0, is_dead, "{failing}: {stderr}");
        assert_eq!(stderr.contains("run this again"), !is_dead, "{failing}: {stderr}");
        let commands = fs::read_to_string(home.path("commands")).unwrap();
        assert_eq!(commands.contains("destroy stop"), is_dead, "{failing}: {commands}");
    }
}

#[tokio::test]
async fn an_unfinished_creation_is_forgotten_in_any_order_of_the_hosts() {
    let home = Home::new();
    fs::set_permissions(home.write("ssh", SSH), Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(home.path("pvc")).unwrap();
    let kept = "pvc/create-hv1.invalid.toml";
    home.write(kept, "");
    let words = ["cluster", "destroy", "hv2.invalid", "hv1.invalid", "--confirm", "site"];
    let pvc = Cmd::new(env!("CARGO_BIN_EXE_pvc")).args(words).env("FAILING", "node list");
    let pvc = pvc.env("HOME", home.path("")).env("XDG_CONFIG_HOME", home.path("")).env("PATH", home.path(""));
    pvc.run(Duration::from_secs(60)).await.unwrap();
    assert!(!home.path(kept).exists());
}
