//! Installs Debian and PVC into an empty folder with mmdebstrap.

use std::ffi::OsString;
use std::fs;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::time::Duration;

use pvc_process::Cmd;

use super::Workshop;
use super::{HOUR, ImageError, Order, PATH, System, inside, sources};

/// The system of a host or of a VM.
const PACKAGES: [&str; 22] = [
    "systemd",
    "systemd-sysv",
    "systemd-resolved",
    "systemd-timesyncd",
    "libnss-resolve",
    "libpam-systemd",
    "dbus",
    "udev",
    "initramfs-tools",
    "zstd",
    "e2fsprogs",
    "dosfstools",
    "grub2-common",
    "grub-pc-bin",
    "grub-efi-amd64-signed",
    "shim-signed",
    "ca-certificates",
    "iproute2",
    "iputils-ping",
    "less",
    "nano",
    "bash-completion",
];
/// Only Debian 13 has it. Without it, users can't ping, and the kernel does not protect links in /tmp.
const SYSCTL_DEFAULTS: &str = "linux-sysctl-defaults";
/// For systems that people set up and log in to.
const ACCESS_PACKAGES: [&str; 3] = ["cloud-init", "cloud-guest-utils", "openssh-server"];
/// Hosts also have these, and what PVC's packages depend on.
const HOST_PACKAGES: [&str; 8] =
    ["busybox", "efibootmgr", "ethtool", "fdisk", "mdadm", "nfs-common", "openipmi", "smartmontools"];
/// So that a new host runs every VM, and can have OSDs and local pools. Debian's installer gives other hosts AppArmor too.
const GUEST_PACKAGES: [&str; 10] = [
    "apparmor",
    "ovmf",
    "swtpm",
    "swtpm-tools",
    "ceph-common",
    "ceph-osd",
    "qemu-block-extra",
    "cryptsetup-bin",
    "lvm2",
    "thin-provisioning-tools",
];
const API_PACKAGES: [&str; 3] = ["qemu-guest-agent", "keepalived", "curl"];
const VM_PACKAGES: [&str; 2] = ["qemu-guest-agent", "sudo"];

/// Firmware of network cards, disk controllers and processors. It is installed if apt's sources have it: Debian keeps it in
/// the component non-free-firmware.
const FIRMWARE: [&str; 12] = [
    "amd64-microcode",
    "intel-microcode",
    "firmware-bnx2",
    "firmware-bnx2x",
    "firmware-cavium",
    "firmware-intel-misc",
    "firmware-mellanox-spectrum",
    "firmware-misc-nonfree",
    "firmware-myricom",
    "firmware-netxen",
    "firmware-qlogic",
    "firmware-realtek",
];

/// Mounts the package files, and sources that are folders, into the new root.
const FILE_HOOKS: &str = "/usr/share/mmdebstrap/hooks/file-mirror-automount";
/// Manuals are kept, as on other hosts.
const DPKG_OPTIONS: [&str; 3] = [
    "path-exclude=/usr/share/locale/*",
    "path-exclude=/usr/share/doc/*",
    "path-include=/usr/share/doc/*/copyright",
];
const LOOK_EVERY: Duration = Duration::from_secs(1);
const TAIL_LINES: usize = 15;

/// Installs everything into `root`.
pub(super) async fn install(order: &Order, workshop: &Workshop, root: &Path) -> Result<(), ImageError> {
    let sources = sources::copy(order, workshop).await?;
    let log = workshop.path("packages.log");
    let mut options: Vec<OsString> =
        vec!["--mode=root".into(), "--variant=minbase".into(), "--verbose".into()];
    let mut option = |name: &str, value: &dyn AsRef<std::ffi::OsStr>| {
        let mut option = OsString::from(name);
        option.push("=");
        option.push(value);
        options.push(option);
    };
    option("--logfile", &log);
    option("--hook-dir", &FILE_HOOKS);
    option("--aptopt", &"Acquire::Languages \"none\"");
    for proxy in sources::proxies().await? {
        option("--aptopt", &proxy);
    }
    for setting in DPKG_OPTIONS {
        option("--dpkgopt", &setting);
    }
    option("--include", &PACKAGES.join(","));
    option("--include", &those_that_exist(&[SYSCTL_DEFAULTS]));
    option("--include", &order.kernel);
    match order.system {
        System::Api(_) => option("--include", &API_PACKAGES.join(",")),
        System::Vm => option("--include", &[&ACCESS_PACKAGES[..], &VM_PACKAGES].concat().join(",")),
        System::Host => {
            option("--include", &[&ACCESS_PACKAGES[..], &HOST_PACKAGES, &GUEST_PACKAGES].concat().join(","));
            option("--include", &those_that_exist(&FIRMWARE));
            match order.packages.is_empty() {
                true => option("--include", &"pvcd,pvc"),
                false => order.packages.iter().for_each(|file| option("--include", file)),
            }
        }
    }
    options.extend([order.release.name().into(), root.into()]);
    options.extend(sources.iter().map(OsString::from));

    let apart = ["--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "mmdebstrap"];
    let install = Cmd::new("unshare").args(apart).args(options).env("PATH", PATH).run(HOUR);
    let installed = tokio::select! {
        installed = install => installed,
        never = show_progress(&log) => match never {},
    };
    if let Err(source) = installed {
        return Err(failed(&log, source));
    }
    sources::copy_mirror_lists(&sources, root)?;
    sources::copy_keys(&sources, root)
}

/// A pattern of apt that also matches if none of the packages exists.
fn those_that_exist(packages: &[&str]) -> String {
    let names: Vec<String> = packages.iter().map(|name| format!("?exact-name({name})")).collect();
    // Packages that others only mention are "virtual".
    format!("?and(?not(?virtual),?or(?exact-name(base-files),{}))", names.join(","))
}

fn failed(log: &Path, source: pvc_process::CmdError) -> ImageError {
    let text = fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    // The log goes with the folder, so the error has what matters.
    ImageError::Packages { tail: lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n"), source }
}

/// A line on the terminal that the next text replaces. It is cleared when this is dropped.
struct StatusLine(io::Stderr);

impl StatusLine {
    const CLEAR: &str = "\x1b[K";

    fn show(&mut self, text: &str) {
        if self.0.is_terminal() {
            // Nothing depends on this line.
            let _ = write!(self.0, "{text}{}\r", StatusLine::CLEAR);
        }
    }
}

impl Drop for StatusLine {
    fn drop(&mut self) {
        self.show("");
    }
}

/// Shows how far the installation is, if somebody looks at it.
async fn show_progress(log: &Path) -> std::convert::Infallible {
    let mut line = StatusLine(io::stderr());
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let text = fs::read(log).unwrap_or_default();
        line.show(&progress(&String::from_utf8_lossy(&text)));
    }
}

fn progress(log: &str) -> String {
    let count = |start: &str| log.lines().filter(|line| line.starts_with(start)).count();
    let (unpacked, ready) = (count("Unpacking "), count("Setting up "));
    format!("  {unpacked} packages unpacked, {ready} of them set up")
}

/// The installed version of a package.
pub(super) async fn version_of(root: &Path, package: &str) -> Result<String, ImageError> {
    let show = inside(root, "dpkg-query").args(["--show", "--showformat=${Version}", package]);
    Ok(crate::tool::text_of(show, HOUR).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_counts_packages() {
        let log = "Get:1 http://deb.debian.org bookworm/main amd64 udev\nUnpacking udev (252) ...\n\
                   Unpacking less (590) ...\nSetting up udev (252) ...\n";
        assert_eq!(progress(log), "  2 packages unpacked, 1 of them set up");
    }

    #[test]
    fn firmware_that_does_not_exist_is_no_error() {
        assert_eq!(
            those_that_exist(&["a", "b"]),
            "?and(?not(?virtual),?or(?exact-name(base-files),?exact-name(a),?exact-name(b)))"
        );
    }
}
