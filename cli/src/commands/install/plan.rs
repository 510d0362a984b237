//! Complete settings, checked against the hosts, and their text for the user's yes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};
use pvc_model::host_networks::HostNetworks;
use pvc_model::network::{HostNetwork, OVERLAY_BYTES};
use pvc_model::user::PASSWORD_CHARS;
use pvc_proto::convert::{self, FieldPath, parse_subnet};

use super::disks::{self, Wiped};
use super::host::{Address, Host, Survey};
use super::lan::Lan;
use super::options::{self, IMAGES};
use super::questions::site_subnet;
use crate::args::install::{Settings, VmNetwork, Web};
use crate::failure::Failure;

pub const NONE: &str = "none";
pub const CEPH: &str = "ceph";
const VM_SUBNETS: [&str; 3] = ["10.1.0.0/24", "192.168.100.0/24", "172.20.0.0/24"];
const REPLICAS: usize = 3;
const ALL: &str = "all";

/// Node and device.
pub type Disks = BTreeSet<(String, String)>;

pub struct Plan {
    pub name: String,
    pub virt_type: String,
    pub coordinators: usize,
    /// Of each host, in the cluster network.
    pub addresses: Vec<IpAddr>,
    pub cluster_network: IpNet,
    /// The storage and the migration network.
    pub host_networks: HostNetworks,
    /// As JSON.
    pub layout: Option<String>,
    pub storage: Storage,
    pub disks: Disks,
    /// Those of them that hold data.
    pub wiped: Wiped,
    pub floating: Option<Floating>,
    /// Of the network behind NAT.
    pub subnet: Option<Ipv4Net>,
    pub lan: Option<Lan>,
    pub image: Option<String>,
    pub web: Web,
    /// Addresses by node.
    pub bmcs: BTreeMap<String, String>,
    pub bmc_user: String,
    /// Empty: the BMCs are not set.
    pub bmc_password: String,
    pub admin_password: String,
    /// The user does not know the password yet.
    pub shows_password: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Storage {
    None,
    Ceph,
    Directory(String),
}

#[derive(Debug, PartialEq, Eq)]
pub struct Floating {
    pub address: IpNet,
    pub device: String,
}

impl Plan {
    pub fn of(settings: &Settings, hosts: &[Host]) -> Result<Self, Failure> {
        Self::of_surveys(settings, &Vec::from_iter(hosts.iter().map(|host| &host.survey)))
    }

    fn of_surveys(settings: &Settings, surveys: &[&Survey]) -> Result<Self, Failure> {
        options::check(settings, surveys.len())?;
        let text = |setting: &Option<String>| setting.clone().unwrap_or_default();
        let coordinators = coordinators(settings, surveys.len());
        let storage = storage(&text(&settings.storage))?;
        let has_storage = storage != Storage::None;
        let image = settings.image.as_deref().unwrap_or(if has_storage { IMAGES[0] } else { NONE });
        admin_password(&text(&settings.admin_password))?;
        let subnet = |option, setting: &Option<String>| {
            let given = setting.as_deref().filter(|text| !is_none(text));
            given.map(|text| Ok::<_, Failure>(shared_subnet(option, text, surveys)?.0)).transpose()
        };
        let (cluster_network, addresses) =
            shared_subnet("--cluster-network", &text(&settings.cluster_network), surveys)?;
        let mut plan = Plan {
            name: cluster_name(&text(&settings.name))?,
            virt_type: settings.virt_type.clone().unwrap_or_else(|| "kvm".to_owned()),
            coordinators,
            addresses,
            cluster_network,
            host_networks: HostNetworks {
                storage: subnet("--storage-network", &settings.storage_network)?,
                migration: subnet("--migration-network", &settings.migration_network)?,
            },
            layout: settings.layout.as_deref().map(layout).transpose()?,
            disks: if storage == Storage::Ceph {
                disks(&text(&settings.disks), surveys)?
            } else {
                Disks::new()
            },
            wiped: Wiped::new(),
            lan: None,
            storage,
            floating: floating(&text(&settings.floating_address), &surveys[..coordinators])?,
            subnet: vm_subnet(&text(&settings.subnet), surveys)?,
            image: (!is_none(image)).then(|| image.to_owned()),
            web: settings.web.unwrap_or(Web::Vms),
            bmcs: bmcs(&text(&settings.bmcs), surveys)?,
            bmc_user: text(&settings.bmc_user),
            bmc_password: text(&settings.bmc_password),
            admin_password: text(&settings.admin_password),
            shows_password: settings.generated_password.is_some()
                && settings.generated_password == settings.admin_password,
        };
        if settings.vm_network == Some(VmNetwork::Lan) {
            plan.lan = Some(plan.site_lan(surveys)?);
        }
        let elsewhere = "or run it elsewhere: --web coordinators, or --web none";
        if plan.storage == Storage::Ceph && plan.replicas() < 2 {
            Err(Failure::usage("--disks", "Ceph needs disks on two hosts at least, better three"))
        } else if plan.web == Web::Vms && !has_storage {
            Err(Failure::usage("--storage", "the VMs of the web interface need storage")
                .help(format!("choose some, {elsewhere}")))
        } else if plan.web == Web::Vms && plan.floating.is_none() {
            Err(Failure::usage("--floating-address", "the VMs of the web interface need one")
                .help(format!("name an unused address, {elsewhere}")))
        } else if plan.web == Web::Vms && plan.uses_ipv6() {
            Err(Failure::usage("--web", "its VMs need IPv4 for the cluster network and the floating address")
                .help(format!("name such addresses, {elsewhere}")))
        } else if plan.image.is_some() && !has_storage {
            Err(Failure::usage("--image", "an image needs storage"))
        } else {
            Ok(plan)
        }
    }

    fn uses_ipv6(&self) -> bool {
        let floating = self.floating.iter().map(|floating| floating.address);
        floating.chain([self.cluster_network]).any(|subnet| subnet.addr().is_ipv6())
    }

    fn site_lan(&self, surveys: &[&Survey]) -> Result<Lan, Failure> {
        if self.layout.is_some() {
            return Err(Failure::usage(
                "--vm-network",
                "with --layout, give that network `bridge: true` there",
            ));
        }
        let no_lan = || Failure::usage("--vm-network", "the hosts have no IPv4 subnet in common");
        let subnet = site_subnet(surveys).ok_or_else(no_lan)?;
        let network =
            if subnet == self.cluster_network { HostNetwork::Cluster } else { HostNetwork::Upstream };
        Ok(Lan { network: network.as_str().to_owned(), subnet })
    }

    pub fn replicas(&self) -> usize {
        BTreeSet::from_iter(self.disks.iter().map(|(node, _)| node)).len().min(REPLICAS)
    }

    pub fn text(&self, hosts: &[Host]) -> String {
        let mut text = format!("The cluster {}:\n", self.name);
        let mut row = |what: &str, value: String| _ = writeln!(text, "  {what:<17} {value}");
        for (index, (host, address)) in hosts.iter().zip(&self.addresses).enumerate() {
            let role = if index < self.coordinators { "coordinator" } else { "hypervisor" };
            let bmc = self.bmcs.get(host.name()).filter(|_| !self.bmc_password.is_empty());
            row(host.name(), format!("{role} at {address}; {}", equipment(&host.survey, bmc, &self.disks)));
        }
        row(
            "storage",
            match &self.storage {
                Storage::None => NONE.to_owned(),
                Storage::Ceph => format!("Ceph; the pool vms keeps {} replicas", self.replicas()),
                Storage::Directory(directory) => format!("the pool shared in {directory}"),
            },
        );
        for (what, subnet) in [
            ("storage network", self.host_networks.storage),
            ("migration network", self.host_networks.migration),
        ] {
            subnet.into_iter().for_each(|subnet| row(what, subnet.to_string()));
        }
        if self.layout.is_some() {
            row("layout", "replaces the present settings of the NICs that it names".to_owned());
        }
        let or_none = |value: Option<String>| value.unwrap_or_else(|| NONE.to_owned());
        row(
            "floating address",
            or_none(self.floating.as_ref().map(|it| format!("{} on {}", it.address, it.device))),
        );
        let bridged =
            self.lan.iter().map(|lan| format!("{}, {}, on a bridge of each host", lan.network, lan.subnet));
        let networks: Vec<String> =
            bridged.chain(self.subnet.map(|subnet| format!("lan, {subnet}, with DHCP and NAT"))).collect();
        row("network of VMs", if networks.is_empty() { NONE.to_owned() } else { networks.join("; ") });
        row("image", or_none(self.image.clone()));
        row(
            "web interface",
            match self.web {
                Web::Vms => "in two VMs, at the floating address",
                Web::Coordinators => "on the coordinators",
                Web::None => NONE,
            }
            .to_owned(),
        );
        let mtu = |(host, address): (&Host, &IpAddr)| {
            Some(host.survey.addresses.iter().find(|own| own.address == *address)?.mtu)
        };
        let mtus: BTreeSet<u32> = hosts.iter().zip(&self.addresses).filter_map(mtu).collect();
        match Vec::from_iter(mtus)[..] {
            [mtu] if self.subnet.is_none() => row("MTU", format!("{mtu} between the hosts")),
            [mtu] => row(
                "MTU",
                format!("{mtu} between the hosts, so at most {} for VMs", mtu.saturating_sub(OVERLAY_BYTES)),
            ),
            ref all => {
                _ = writeln!(
                    text,
                    "warning: the hosts have different MTUs, {all:?}: large packets of VMs get lost"
                )
            }
        }
        let is_used = |own: &Address| {
            self.addresses.contains(&own.address)
                || self.lan.as_ref().is_some_and(|lan| lan.subnet == own.subnet())
                || self.host_networks.named().into_iter().any(|(_, subnet)| subnet == own.subnet())
        };
        for warning in hosts.iter().flat_map(|host| host.survey.warnings(is_used)) {
            let _ = writeln!(text, "warning: {warning}");
        }
        if self.lan.as_ref().is_some_and(|lan| lan.subnet == self.cluster_network) {
            text.push_str("warning: the VMs can reach the hosts' tunnels, which have no password. Run only guests that you trust there\n");
        }
        text + &disks::warnings(&self.wiped)
    }
}

pub fn coordinators(settings: &Settings, hosts: usize) -> usize {
    settings.coordinators.unwrap_or(if hosts < 3 { 1 } else { 3 })
}

/// A host's BMC and its disks for Ceph.
pub fn equipment(survey: &Survey, bmc: Option<&String>, disks: &Disks) -> String {
    let own: Vec<String> = disks
        .iter()
        .filter(|(node, _)| *node == survey.hostname)
        .map(|(_, disk)| survey.describe(disk))
        .collect();
    let bmc = bmc.map_or_else(|| "no BMC".to_owned(), |address| format!("BMC {address}"));
    if own.is_empty() { bmc } else { format!("{bmc}; Ceph takes {}", own.join(", ")) }
}

/// Reads and checks the file of a layout.
pub fn layout(file: &std::path::Path) -> Result<String, Failure> {
    let origin = file.display().to_string();
    let wire = crate::commands::layout::read(&crate::input::file(file)?, &origin)?;
    let checked =
        convert::layout(&FieldPath::new(&origin), &wire).and_then(|it| pvc_model::layout::check(&it));
    checked.map_err(|rejection| Failure::usage(&origin, rejection.detail))?;
    serde_json::to_string(&wire).map_err(|error| Failure::usage(&origin, error.to_string()))
}

pub fn is_none(text: &str) -> bool {
    text.trim().is_empty() || text.trim().eq_ignore_ascii_case(NONE)
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split([',', ';', ' ', '\n', '\t']).filter(|item| !is_none(item))
}

pub fn cluster_name(text: &str) -> Result<String, Failure> {
    let is_plain = text.starts_with(char::is_alphanumeric)
        && text.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c));
    if is_plain && text.len() <= 63 {
        Ok(text.to_owned())
    } else {
        Err(Failure::usage("--name", "use up to 63 letters, digits, and - _ ."))
    }
}

pub fn admin_password(text: &str) -> Result<(), Failure> {
    let (least, most) = PASSWORD_CHARS.into_inner();
    let is_valid = PASSWORD_CHARS.contains(&text.chars().count()) && !text.contains(char::is_control);
    if is_valid {
        Ok(())
    } else {
        Err(Failure::usage("admin-password", format!("it must have {least} to {most} characters")))
    }
}

pub fn addresses(subnet: &str, surveys: &[&Survey]) -> Result<Vec<IpAddr>, Failure> {
    Ok(shared_subnet("--cluster-network", subnet, surveys)?.1)
}

/// The subnet, and each host's address in it.
fn shared_subnet(option: &str, text: &str, surveys: &[&Survey]) -> Result<(IpNet, Vec<IpAddr>), Failure> {
    let wrong = |detail: String| Failure::usage(option, detail);
    let subnet = options::subnet(option, text)?;
    let address = |survey: &&Survey| {
        survey
            .address_in(subnet)
            .map(|it| it.address)
            .ok_or_else(|| wrong(format!("{} has no address in {subnet}", survey.hostname)))
    };
    Ok((subnet, surveys.iter().map(address).collect::<Result<_, _>>()?))
}

pub fn storage(text: &str) -> Result<Storage, Failure> {
    match text {
        _ if is_none(text) => Ok(Storage::None),
        _ if text.eq_ignore_ascii_case(CEPH) => Ok(Storage::Ceph),
        _ if text.starts_with('/') => Ok(Storage::Directory(text.to_owned())),
        _ => {
            Err(Failure::usage("--storage", "must be ceph, the absolute path of a shared directory, or none"))
        }
    }
}

/// `all` means the empty disks. In a run that is continued, those that it has given to Ceph count too, and those that it may wipe.
/// Since a reboot, an earlier path may name another disk, which `--overwrite` must not cover.
pub fn with_earlier_disks(given: &str, earlier: &str, wiped: &[String], surveys: &[&Survey]) -> String {
    let is_all = |item: &str| item.rsplit(':').next().is_some_and(|own| own.eq_ignore_ascii_case(ALL));
    if !items(given).any(is_all) {
        return given.to_owned();
    }
    let is_named = |device: &str| items(given).any(|item| item == device);
    let has_other_data = |survey: &Survey, device: &str| {
        survey.used_disks.iter().filter(|disk| disk.path == device && !disk.is_osd).any(|disk| {
            let confirmed = format!("{}: {}: ", survey.hostname, disk.label);
            !wiped.iter().any(|described| described.starts_with(&confirmed))
        })
    };
    let kept = items(earlier).filter(|item| {
        let Some((node, device)) = item.split_once(':') else { return false };
        let survey = surveys.iter().find(|survey| survey.hostname == node);
        survey.is_some_and(|survey| !has_other_data(survey, device)) && !is_named(item) && !is_named(device)
    });
    Vec::from_iter(kept.chain([given])).join(",")
}

pub fn disks(list: &str, surveys: &[&Survey]) -> Result<Disks, Failure> {
    let mut disks = Disks::new();
    for item in items(list) {
        let before = disks.len();
        let mut is_all = false;
        for survey in surveys {
            let node = &survey.hostname;
            let own = item.strip_prefix(&format!("{node}:")).unwrap_or(item);
            if own.eq_ignore_ascii_case(ALL) {
                is_all = true;
                disks.extend(survey.empty_disks.iter().map(|disk| (node.clone(), disk.path.clone())));
            } else if own.starts_with('/') {
                disks.insert((node.clone(), own.to_owned()));
            }
        }
        if disks.len() == before && !is_all {
            return Err(Failure::usage(
                "--disks",
                format!(
                    "{item} must be a further disk, as /dev/sdb or NODE:/dev/sdb with one of the hosts' names"
                ),
            ));
        }
    }
    Ok(disks)
}

/// The address may have a prefix length. The hosts' own counts.
pub fn floating(text: &str, coordinators: &[&Survey]) -> Result<Option<Floating>, Failure> {
    let wrong = |detail: String| Failure::usage("--floating-address", detail);
    if is_none(text) {
        return Ok(None);
    }
    let address = options::floating_address(text)?;
    let mut found = None;
    for survey in coordinators {
        let name = &survey.hostname;
        let beside = survey.addresses.iter().find(|own| own.subnet().contains(&address));
        let beside = beside.ok_or_else(|| wrong(format!("{address} is in no network of {name}")))?;
        if [beside.subnet().network(), beside.subnet().broadcast()].contains(&address) {
            return Err(wrong(format!("no host can have the first or last address of {}", beside.subnet())));
        }
        if beside.address == address {
            return Err(wrong(format!("{name} has this address")));
        }
        // The other coordinators find their devices by the subnet.
        let own = IpNet::new(address, beside.prefix).ok();
        found = found.or(own.map(|address| Floating { address, device: beside.device.clone() }));
    }
    Ok(found)
}

/// The default for the first client network. It holds no address that the hosts reach, and if possible overlaps no route.
pub fn free_subnet(bmcs: &str, surveys: &[&Survey]) -> &'static str {
    let found = surveys.iter().filter_map(|survey| Some(survey.bmc.as_ref()?.address.as_str()));
    let words = items(bmcs).chain(found).flat_map(|item| item.split(['=', ':', '/']));
    let mut used: Vec<IpNet> =
        words.filter_map(|word| word.parse::<IpAddr>().ok()).map(IpNet::from).collect();
    used.extend(
        surveys.iter().flat_map(|survey| &survey.destinations).filter_map(|text| text.parse::<IpNet>().ok()),
    );
    let candidates =
        VM_SUBNETS.into_iter().filter_map(|text| Some((text, IpNet::V4(vm_subnet(text, surveys).ok()??))));
    let free = candidates.filter(|(_, subnet)| !used.iter().any(|other| subnet.contains(other)));
    free.min_by_key(|(_, subnet)| used.iter().any(|route| route.contains(subnet)))
        .map_or(NONE, |(text, _)| text)
}

pub fn vm_subnet(text: &str, surveys: &[&Survey]) -> Result<Option<Ipv4Net>, Failure> {
    let wrong = |detail: String| Failure::usage("--subnet", detail);
    if is_none(text) {
        return Ok(None);
    }
    let subnet = parse_subnet::<Ipv4Net>(text).ok().filter(|subnet| (16..=28).contains(&subnet.prefix_len()));
    let subnet =
        subnet.ok_or_else(|| wrong("must be an IPv4 subnet of /16 to /28, or none".to_owned()))?.trunc();
    let mut name_servers = surveys.iter().flat_map(|survey| &survey.name_servers);
    if let Some(server) = name_servers.find(|server| IpNet::V4(subnet).contains(*server)) {
        return Err(wrong(format!("{subnet} holds {server}, a name server of the hosts")));
    }
    let overlaps = |own: IpNet| own.contains(&IpNet::V4(subnet)) || IpNet::V4(subnet).contains(&own);
    match surveys.iter().find(|survey| survey.addresses.iter().any(|own| overlaps(own.subnet()))) {
        Some(survey) => Err(wrong(format!("{} uses {subnet} itself", survey.hostname))),
        None => Ok(Some(subnet)),
    }
}

pub fn bmcs(list: &str, surveys: &[&Survey]) -> Result<BTreeMap<String, String>, Failure> {
    let one = |item: &str| {
        let named =
            item.split_once('=').filter(|(node, _)| surveys.iter().any(|survey| survey.hostname == *node));
        let (node, address) = named.ok_or_else(|| {
            Failure::usage("--bmcs", format!("{item} must be NODE=ADDRESS with one of the hosts' names"))
        })?;
        Ok((node.to_owned(), address.to_owned()))
    };
    items(list).map(one).collect()
}

#[cfg(test)]
mod tests;
