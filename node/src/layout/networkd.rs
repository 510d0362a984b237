//! A layout as settings of systemd-networkd. With them the host gets its network at boot, without pvcd.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use pvc_host::durable_file;
use pvc_model::layout::{BondMode, DeviceKind, HostDevice};

use super::takeover::Takeover;

/// The first file that matches a device counts, so a trial's files come before the kept ones, and both before all others.
const TRIAL: (&str, &str) = ("/run/systemd/network", "00-pvc-");
const KEPT: (&str, &str) = (KEPT_FOLDER, "01-pvc-");
pub(super) const KEPT_FOLDER: &str = "/etc/systemd/network";
const HEAD: &str = "# Written by PVC from this node's layout. The next layout replaces it.\n";
/// Disables a file in /etc from /run: no host has this name.
const DISABLE: &str = "[Match]\nHost=pvc-layout-trial.invalid\n";
const NETPLAN: &str = "etc/netplan";
const WAIT_ONLINE_DROP_INS: &str = "etc/systemd/system/systemd-networkd-wait-online.service.d";
/// Undoes netplan's drop-in, with which each boot would wait two minutes for an address on a NIC that has become a port.
const WAIT_ONLINE: &str = "[Service]\nExecStart=\nExecStart=/lib/systemd/systemd-networkd-wait-online\n";

/// Texts by the names of their files, without the prefix.
pub(super) fn render(plan: &Takeover) -> BTreeMap<String, String> {
    let mut files = BTreeMap::new();
    for device in &plan.devices {
        files.extend(netdev(plan, device).map(|text| (format!("{}.netdev", device.name), text)));
        files.insert(format!("{}.network", device.name), network(plan, device));
    }
    files
}

/// That of the first NIC below, which switches and neighbours know already.
fn mac<'p>(plan: &'p Takeover, device: &HostDevice) -> Option<&'p String> {
    let below = plan.devices.iter().find(|other| match &device.kind {
        DeviceKind::Vlan { link, .. } => other.name == *link,
        _ => other.master.as_ref() == Some(&device.name),
    });
    let present = || plan.replaced.iter().find(|old| old.ifname == device.name).map(|old| &old.address);
    below.map_or_else(|| plan.permanent_macs.get(&device.name).or_else(present), |below| mac(plan, below))
}

fn netdev(plan: &Takeover, device: &HostDevice) -> Option<String> {
    let (kind, settings) = match &device.kind {
        DeviceKind::Nic => return None,
        // A switch that boots has links before it forwards. LACP notices that itself, and only waits out a flapping link.
        // The kernel skips the delay if the bond has no other port.
        DeviceKind::Bond(BondMode::ActiveBackup) => {
            ("bond", "[Bond]\nMode=active-backup\nMIIMonitorSec=100ms\nUpDelaySec=30s".to_owned())
        }
        DeviceKind::Bond(BondMode::Lacp) => (
            "bond",
            "[Bond]\nMode=802.3ad\nMIIMonitorSec=100ms\nUpDelaySec=5s\nLACPTransmitRate=fast\nTransmitHashPolicy=layer3+4"
                .to_owned(),
        ),
        DeviceKind::Vlan { id, .. } => ("vlan", format!("[VLAN]\nId={id}")),
        DeviceKind::Bridge => ("bridge", "[Bridge]\nSTP=no".to_owned()),
    };
    let mac = mac(plan, device).map(|mac| format!("MACAddress={mac}\n")).unwrap_or_default();
    Some(format!(
        "{HEAD}[NetDev]\nName={}\nKind={kind}\nMTUBytes={}\n{mac}\n{settings}\n",
        device.name, device.mtu
    ))
}

fn network(plan: &Takeover, device: &HostDevice) -> String {
    let (name, is_main) = (&device.name, device.name == plan.main_device);
    // A NIC keeps its address when a kernel renames it.
    let matching = plan
        .permanent_macs
        .get(name)
        .map_or(format!("Name={name}"), |mac| format!("PermanentMACAddress={mac}\nKind=!*"));
    let required = if is_main { "yes" } else { "no" };
    let mut text = format!(
        "{HEAD}[Match]\n{matching}\n\n[Link]\nMTUBytes={}\nRequiredForOnline={required}\n",
        device.mtu
    );
    let mut line = |text_of_line: String| _ = writeln!(text, "{text_of_line}");
    // Programs can listen at their addresses while a cable is out.
    line("\n[Network]\nConfigureWithoutCarrier=yes".to_owned());
    for other in &plan.devices {
        match &other.kind {
            DeviceKind::Vlan { link, .. } if link == name => line(format!("VLAN={}", other.name)),
            DeviceKind::Bond(_) if device.master.as_ref() == Some(&other.name) => {
                line(format!("Bond={}", other.name))
            }
            DeviceKind::Bridge if device.master.as_ref() == Some(&other.name) => {
                line(format!("Bridge={}", other.name))
            }
            _ => {}
        }
    }
    if device.addresses.is_empty() {
        line("LinkLocalAddressing=no\nIPv6AcceptRA=no".to_owned());
    }
    device.addresses.iter().for_each(|address| line(format!("Address={address}")));
    plan.name_servers.iter().filter(|_| is_main).for_each(|server| line(format!("DNS={server}")));
    plan.search_domains.iter().filter(|_| is_main).for_each(|domain| line(format!("Domains={domain}")));
    for route in plan.routes.iter().filter(|route| route.dev == *name) {
        let paths = Vec::from_iter(plan.routes.iter().filter(|path| path.is_beside(route)));
        match paths.first() {
            None => {
                line(format!("\n[Route]\nGateway={}", route.gateway));
                (route.dst != "default").then(|| line(format!("Destination={}", route.dst)));
            }
            // The kernel wants the first path on the device that the route is set up for.
            Some(first) if *first == route => {
                line(format!("\n[Route]\nDestination={}", route.subnet()));
                for path in &paths {
                    line(format!(
                        "MultiPathRoute={}@{} {}",
                        path.gateway,
                        path.dev,
                        path.weight.unwrap_or(1)
                    ));
                }
            }
            Some(_) => continue,
        }
        route.metric.into_iter().for_each(|metric| line(format!("Metric={metric}")));
    }
    text
}

/// The names of the entries with this prefix, without it.
fn listed((folder, prefix): (&str, &str)) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some(entry.file_name().to_str()?.strip_prefix(prefix)?.to_owned())).collect()
}

fn kept_files(folder: &str) -> Vec<String> {
    listed((folder, KEPT.1))
        .into_iter()
        .filter(|name| name.ends_with(".network") || name.ends_with(".netdev"))
        .collect()
}

pub(super) fn kept_devices() -> BTreeSet<String> {
    kept_files(KEPT_FOLDER)
        .into_iter()
        .filter_map(|name| Some(name.strip_suffix(".network")?.to_owned()))
        .collect()
}

pub(super) fn manages(index: u32) -> bool {
    let state = fs::read_to_string(format!("/run/systemd/netif/links/{index}")).unwrap_or_default();
    state.lines().any(|line| line.starts_with("NETWORK_FILE="))
}

pub(super) fn begin_trial(files: &BTreeMap<String, String>) -> anyhow::Result<()> {
    let disabled =
        kept_files(KEPT_FOLDER).into_iter().map(|name| (format!("{}{name}.d/trial.conf", KEPT.1), DISABLE));
    for (name, text) in
        files.iter().map(|(name, text)| (format!("{}{name}", TRIAL.1), text.as_str())).chain(disabled)
    {
        let path = Path::new(TRIAL.0).join(name);
        path.parent().map(|folder| durable_file::make_directory(folder, 0o755)).transpose()?;
        durable_file::write(&path, text.as_bytes(), 0o644)?;
    }
    Ok(())
}

pub(super) fn end_trial() -> anyhow::Result<()> {
    for name in listed(TRIAL) {
        fs::remove_file(format!("{}/{}{name}", TRIAL.0, TRIAL.1))?;
    }
    for name in listed((TRIAL.0, KEPT.1)) {
        fs::remove_dir_all(format!("{}/{}{name}", TRIAL.0, KEPT.1))?;
    }
    Ok(())
}

/// Does nothing on a host without netplan, or with the drop-in.
pub(super) fn override_netplan(root: &Path) -> anyhow::Result<()> {
    let folder = root.join(WAIT_ONLINE_DROP_INS);
    let file = folder.join("20-pvc.conf");
    if root.join(NETPLAN).is_dir() && !file.exists() {
        durable_file::make_directory(&folder, 0o755)?;
        durable_file::write(&file, format!("{HEAD}{WAIT_ONLINE}").as_bytes(), 0o644)?;
    }
    Ok(())
}

/// The files of the layout that the host has, like those of [`render`].
pub(super) fn kept(folder: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let mut files = BTreeMap::new();
    for name in kept_files(folder) {
        let text = durable_file::read_text(&Path::new(folder).join(format!("{}{name}", KEPT.1)))?;
        files.insert(name, text);
    }
    Ok(files)
}

/// All files are on the disk before the first one counts, so that a power cut hardly finds a mixture of two layouts.
pub(super) fn keep(folder: &str, files: &BTreeMap<String, String>) -> anyhow::Result<()> {
    if kept(folder)? == *files {
        return Ok(());
    }
    let path = |name: &str, suffix: &str| format!("{folder}/{}{name}{suffix}", KEPT.1);
    durable_file::make_directory(Path::new(folder), 0o755)?;
    for (name, text) in files {
        durable_file::write(Path::new(&path(name, ".new")), text.as_bytes(), 0o644)?;
    }
    for name in files.keys() {
        fs::rename(path(name, ".new"), path(name, ""))?;
    }
    for name in kept_files(folder).into_iter().filter(|name| !files.contains_key(name)) {
        fs::remove_file(path(&name, ""))?;
    }
    Ok(fs::File::open(folder)?.sync_all()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_host_with_netplan_gets_the_drop_in() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join(WAIT_ONLINE_DROP_INS).join("20-pvc.conf");
        override_netplan(root.path()).unwrap();
        assert!(!file.exists());
        fs::create_dir_all(root.path().join(NETPLAN)).unwrap();
        override_netplan(root.path()).unwrap();
        assert!(fs::read_to_string(&file).unwrap().ends_with(WAIT_ONLINE));
    }

    #[test]
    fn the_earlier_files_replace_a_mixture_of_two_layouts() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().to_str().unwrap();
        fs::write(dir.path().join("01-pvc-eno1.network"), "old").unwrap();
        let before = kept(folder).unwrap();
        for name in ["01-pvc-bond0.netdev", "01-pvc-eno1.network", "01-pvc-eno2.network.new"] {
            fs::write(dir.path().join(name), "new").unwrap();
        }
        keep(folder, &before).unwrap();
        assert_eq!(kept(folder).unwrap(), BTreeMap::from([("eno1.network".to_owned(), "old".to_owned())]));
    }
}
