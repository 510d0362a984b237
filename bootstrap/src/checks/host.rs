//! Checks of the host itself: user, systemd, name, processor, clock and disk.

use std::fs;
use std::net::ToSocketAddrs as _;
use std::path::Path;
use std::time::Duration;

use pvc_model::Name;

use super::{Check, Level, answer_within};
use crate::daemon_config::VirtType;
use crate::found::Places;
use crate::tool;

/// A name server that does not answer must not delay everything.
const RESOLVES_WITHIN: Duration = Duration::from_secs(5);
const MIB: u64 = 1 << 20;
/// With less space, a coordinator can't keep the cluster's state for long.
const SPACE_WANTED_MIB: u64 = 2048;
const SPACE_NEEDED_MIB: u64 = 256;

pub fn root() -> Check {
    match tool::is_root() {
        true => Check::ok("user", "root"),
        false => Check::new("user", Level::Error, "setting up a host needs root").help("run this with sudo"),
    }
}

pub fn systemd() -> Check {
    if Path::new("/run/systemd/system").exists() {
        return Check::ok("systemd", "it runs");
    }
    Check::new("systemd", Level::Warning, "this host does not run systemd, so nothing starts pvcd")
        .help("start `pvcd`, `pvcd guard` and libvirtd yourself")
}

pub fn name(node: &str) -> Check {
    let wrong = |why: String| {
        Check::new("name", Level::Error, why)
            .help("`hostnamectl hostname hv1`, or give `pvc-bootstrap` one with --node hv1")
    };
    match node.parse::<Name>() {
        Err(error) => wrong(format!("{node:?} can't be the name of a node: {error}")),
        Ok(_) if matches!(node, "localhost" | "localhost.localdomain") => {
            wrong(format!("{node:?} is a name that many hosts have"))
        }
        Ok(_) => Check::ok("name", node),
    }
}

pub async fn name_resolves(node: &str) -> Check {
    let asked = (node.to_owned(), 0);
    let ask = move || asked.to_socket_addrs().is_ok_and(|mut found| found.next().is_some());
    judge_lookup(node, answer_within(RESOLVES_WITHIN, ask).await == Some(true))
}

fn judge_lookup(node: &str, found: bool) -> Check {
    const NAME: &str = "name lookup";
    if found {
        return Check::ok(NAME, format!("{node} has an address"));
    }
    let says = format!("the name {node} has no address, which delays sudo and other programs");
    Check::new(NAME, Level::Warning, says).help(format!("add it to /etc/hosts, as in `127.0.1.1 {node}`"))
}

pub fn virtualization(wanted: VirtType) -> Check {
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    judge_virtualization(wanted, &cpuinfo, Path::new("/dev/kvm").exists(), std::env::consts::ARCH)
}

fn judge_virtualization(wanted: VirtType, cpuinfo: &str, has_kvm: bool, architecture: &str) -> Check {
    const NAME: &str = "KVM";
    let has = |flag: &str| {
        let flags = cpuinfo.lines().find(|line| line.starts_with("flags"));
        flags.is_some_and(|line| line.split_whitespace().any(|word| word == flag))
    };
    let missing = |says: &str, help: &str| {
        Check::new(NAME, Level::Error, says)
            .help(format!("{help}. Or use plain emulation, which is very slow: --virt-type qemu"))
    };
    let firmware = "enable virtualization (Intel VT-x, AMD SVM) in the firmware settings; if this host is a VM \
                    itself, its hypervisor must allow nested virtualization";
    if architecture != "x86_64" {
        return Check::new(
            NAME,
            Level::Error,
            format!("PVC runs VMs only on amd64 hosts, and this one is {architecture}"),
        )
        .help(
            "for a coordinator without VMs, use --force, and then `pvc node update NODE --schedulable off`",
        );
    }
    match (wanted, has_kvm) {
        (VirtType::Qemu, _) => Check::ok(NAME, "not used: VMs run by plain emulation, which is slow"),
        (VirtType::Kvm, true) => Check::ok(NAME, "the processor runs VMs"),
        (VirtType::Kvm, false) if has("vmx") || has("svm") => {
            let module = if has("vmx") { "kvm_intel" } else { "kvm_amd" };
            let says = "the processor can run VMs, but there is no /dev/kvm";
            missing(says, &format!("`modprobe {module}`; if that fails, {firmware}"))
        }
        (VirtType::Kvm, false) => {
            missing("the processor does not offer virtualization, or it is disabled", firmware)
        }
    }
}

/// Asks the kernel whether a program keeps its clock synchronised.
pub fn clock() -> Check {
    // SAFETY: timex is plain integers, for which all zeroes is a valid value.
    let mut state: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is to a timex that lives through the call. With `modes` 0, nothing is changed.
    match unsafe { libc::adjtimex(&mut state) } {
        -1 | libc::TIME_ERROR => {
            Check::new("clock", Level::Warning, "it is not synchronised; certificates need the right time")
                .help("`apt-get install chrony`, or `timedatectl set-ntp true`")
        }
        _ => Check::ok("clock", "synchronised"),
    }
}

pub fn disk_space() -> Check {
    let data = Places::default().data;
    let Some(at) = data.ancestors().find(|path| path.exists()) else {
        return Check::new("disk", Level::Warning, format!("{} could not be looked at", data.display()));
    };
    match free_mib(at) {
        Ok(free) => judge_space(&data, free),
        Err(error) => {
            Check::new("disk", Level::Warning, format!("{} could not be looked at: {error}", at.display()))
        }
    }
}

fn judge_space(data: &Path, free: u64) -> Check {
    let says = format!("{free} MiB are free for {}", data.display());
    let level = match free {
        SPACE_WANTED_MIB.. => return Check::ok("disk", says),
        SPACE_NEEDED_MIB.. => Level::Warning,
        _ => Level::Error,
    };
    Check::new("disk", level, says).help(format!("a coordinator should have {SPACE_WANTED_MIB} MiB"))
}

/// The free space of a file system.
pub(super) fn free_mib(path: &Path) -> std::io::Result<u64> {
    use std::os::unix::ffi::OsStrExt as _;
    let path = std::ffi::CString::new(path.as_os_str().as_bytes())?;
    // SAFETY: statvfs is plain integers, for which all zeroes is a valid value.
    let mut found: libc::statvfs = unsafe { std::mem::zeroed() };
    // SAFETY: both pointers are to values that live through the call.
    match unsafe { libc::statvfs(path.as_ptr(), &mut found) } {
        0 => Ok(found.f_bavail.saturating_mul(found.f_frsize) / MIB),
        _ => Err(std::io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_can_not_be_or_that_all_hosts_have_are_refused() {
        for bad in ["", "localhost", "HV1", "hv_1", "-hv"] {
            assert_eq!(name(bad).level, Level::Error, "{bad}");
        }
        assert_eq!(name("hv1.example.org").level, Level::Ok);
    }

    #[test]
    fn a_missing_kvm_is_told_from_one_that_is_switched_off() {
        let judge = |cpuinfo: &str, kvm| judge_virtualization(VirtType::Kvm, cpuinfo, kvm, "x86_64");
        assert_eq!(judge("flags : fpu vmx", true).level, Level::Ok);
        let unloaded = judge("processor : 0\nflags\t\t: fpu svm sse\n", false);
        assert!(unloaded.help.starts_with("`modprobe kvm_amd`") && unloaded.level == Level::Error);
        let off = judge("flags : fpu vmx_not\n", false);
        assert!(off.says.contains("disabled") && off.help.contains("--virt-type qemu"), "{off:?}");
        assert_eq!(judge_virtualization(VirtType::Qemu, "", false, "x86_64").level, Level::Ok);
    }

    #[test]
    fn space_is_measured_and_judged() {
        assert!(free_mib(Path::new("/")).is_ok());
        assert!(free_mib(Path::new("/no/such")).is_err());
        let level = |free| judge_space(Path::new("/var/lib/pvc"), free).level;
        assert_eq!([5000, 1000, 10].map(level), [Level::Ok, Level::Warning, Level::Error]);
    }

    #[tokio::test]
    async fn a_name_is_looked_up() {
        assert_eq!(name_resolves("localhost").await.level, Level::Ok);
        let unknown = judge_lookup("hv1", false);
        assert!(unknown.level == Level::Warning && unknown.help.contains("`127.0.1.1 hv1`"), "{unknown:?}");
    }
}
