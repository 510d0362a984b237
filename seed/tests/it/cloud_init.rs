//! Debian's cloud-init sets a system up from the seed of a VM. It runs in a container without network and disks.

use std::time::Duration;

use pvc_model::network::Attachment;
use pvc_model::vm::{CloudInit, Nic, VmSpec};
use pvc_model::{Meta, Timestamp, Uid, Vm};
use pvc_process::Cmd;

const LIMIT: Duration = Duration::from_secs(1200);
const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIA ada's desk: #1";
/// YAML 1.1 reads this as a number unless it is quoted.
const MAC: &str = "52:54:00:12:34:56";
const SET_UP: &str = r"
printf 'datasource_list: [NoCloud]\nnetwork: {config: disabled}\n' >/etc/cloud/cloud.cfg.d/99-test.cfg
(
  cloud-init init --local
  cloud-init init
  cloud-init devel net-convert -p /var/lib/cloud/seed/nocloud/network-config -k yaml -D debian -O netplan -d /
) >&2
cat /etc/hostname /home/ada/.ssh/authorized_keys /etc/greeting /etc/netplan/*
";

fn vm() -> Vm {
    let mut spec = VmSpec::new(1, 512);
    spec.nics = vec![Nic { mac: MAC.parse().ok(), ..Nic::new(Attachment::Bridge("br0".to_owned())) }];
    spec.cloud_init = Some(CloudInit {
        ssh_keys: vec![KEY.to_owned()],
        user: "ada".to_owned(),
        user_data: "#cloud-config\nwrite_files:\n- {path: /etc/greeting, content: Grüße}\n".to_owned(),
        ..CloudInit::default()
    });
    let (name, uid, now) = ("web1".parse().unwrap(), Uid::from_random(7), Timestamp(1));
    Vm::new(Meta { name, uid, revision: 1, created: now, updated: now }, spec, 0)
}

#[test]
#[ignore = "it installs a Debian first"]
fn the_system_gets_its_name_user_key_files_and_network() {
    let run = |cmd: Cmd| {
        cmd.run_blocking(LIMIT).unwrap_or_else(|error| panic!("{error}")).stdout_text().into_owned()
    };
    let files = tempfile::tempdir().unwrap();
    let disk = pvc_seed::of_vm(&vm(), |_| None).unwrap().unwrap().image(pvc_seed::BYTES_MAX).unwrap();
    run(Cmd::new("bsdtar").args(["-xf", "-", "-C"]).arg(files.path()).stdin(disk));
    let script = Cmd::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/debian-root.sh"));
    // apt may need a proxy.
    let script = std::env::vars_os().fold(script, |script, (name, value)| script.env(name, value));
    let root = run(script.args(["--guest", "trixie"]));
    let system = run(Cmd::new("systemd-nspawn")
        .args([
            "--quiet",
            "--register=no",
            "--keep-unit",
            "--private-network",
            "--volatile=overlay",
            "--pipe",
        ])
        .arg(format!("--bind-ro={}:/var/lib/cloud/seed/nocloud", files.path().display()))
        .args(["--directory", root.trim(), "sh", "-c", SET_UP]));
    for part in ["web1\n", KEY, "Grüße", MAC, "dhcp4: true"] {
        assert!(system.contains(part), "{part}: {system}");
    }
}
