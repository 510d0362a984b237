//! A host and its guests in network namespaces that disappear with the test, and plans for them.

use std::collections::BTreeMap;
use std::fs;
use std::future::Future;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pvc_model::network::fabric::Fabric;
use pvc_model::network::host::{GatewayRole, HostPlan};
use pvc_model::network::lease::{AddressLease, LeaseReport};
use pvc_model::network::{DhcpRange, Managed, Network, NetworkKind, NetworkSpec, Reservation, Subnet, Vni};
use pvc_model::{Meta, Name, Timestamp, name::Uid};
use pvc_network::{Outcome, Reconciler, Site};
use pvc_process::{Cmd, Daemon, DaemonId, DaemonLogs};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

/// The time limit for everything. A busy machine may need much of it.
pub const LONG: Duration = Duration::from_secs(60);

/// The directory of this test. Processes that still run when the test ends are killed.
pub struct Lab {
    pub dir: TempDir,
}

impl Drop for Lab {
    fn drop(&mut self) {
        let dir = self.dir.path().display().to_string();
        let Ok(processes) = fs::read_dir("/proc") else { return };
        for pid in processes.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok()) {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            if String::from_utf8_lossy(&line).contains(&dir) && pid != std::process::id() {
                let pid = i32::try_from(pid).ok().and_then(rustix::process::Pid::from_raw);
                let _ = pid.map(|pid| rustix::process::kill_process(pid, rustix::process::Signal::KILL));
            }
        }
    }
}

/// Runs a test in a new network namespace.
pub fn in_lab<F: Future<Output = ()>>(test: impl FnOnce(Lab) -> F + Send + 'static) {
    let run = move || {
        // SAFETY: takes a number; this thread is ours alone.
        if unsafe { libc::unshare(libc::CLONE_NEWNET) } != 0 {
            pvc_process::skip_test(&format!(
                "no network namespaces here: {}",
                std::io::Error::last_os_error()
            ));
            return;
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let dir = tempfile::Builder::new().prefix("pvct-").tempdir().unwrap();
            // Unprivileged servers read files in it.
            fs::set_permissions(dir.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
            ip("link set lo up").await;
            test(Lab { dir }).await;
        });
    };
    if let Err(panic) = std::thread::spawn(run).join() {
        std::panic::resume_unwind(panic);
    }
}

pub async fn ip(args: &str) {
    Cmd::new("ip").args(args.split(' ')).run(LONG).await.unwrap();
}

/// Writes a kernel setting with `sysctl`, in the network namespace of that process.
async fn sysctl(place: Option<u32>, setting: &str) {
    let cmd = place.map_or_else(|| Cmd::new("sysctl"), |pid| nsenter(pid).arg("sysctl"));
    cmd.args(["-q", "-w", setting]).run(LONG).await.unwrap();
}

fn nsenter(pid: u32) -> Cmd {
    Cmd::new("nsenter").arg(format!("--net=/proc/{pid}/ns/net")).arg("--")
}

impl Lab {
    pub fn site(&self, node: &str, address: &str) -> Site {
        let dir = self.dir.path().join(node);
        Site {
            node: name(node),
            address: address.parse().unwrap(),
            cluster_device: "lo".into(),
            upstream_device: None,
            storage_device: None,
            bridge_device: None,
            state_dir: dir.join("state"),
            run_dir: dir.join("run"),
            frr_dir: dir.join("frr"),
            frr_run_dir: dir.join("frr-run"),
            frr_snippets_dir: dir.join("frr.conf.d"),
            program: PathBuf::from(env!("CARGO_BIN_EXE_pvc-dhcp-event")),
        }
    }

    /// Creates a network's bridge, without ports.
    pub async fn bridge(&self, network: &Network) {
        let bridge = network.vni.bridge();
        for setting in ["iptables", "ip6tables", "arptables"] {
            // This setting must be off. If it does not exist, nothing needs to be done.
            let setting = format!("net.bridge.bridge-nf-call-{setting}=0");
            let _ = Cmd::new("sysctl").args(["-q", "-w", &setting]).run(LONG).await;
        }
        sysctl(None, "net.ipv6.conf.default.accept_dad=0").await;
        ip(&format!("link add {bridge} type bridge stp_state 0 forward_delay 0 mcast_snooping 0")).await;
        let mark = Cmd::new("ip").args(["link", "set", bridge.as_str(), "alias"]);
        mark.arg(format!("pvc network {}", network.vni)).run(LONG).await.expect("it is marked");
        // With an explicit MTU, the bridge does not adopt that of its ports.
        ip(&format!("link set {bridge} mtu 1450 up")).await;
    }

    pub async fn gateways(&self, network: &Network) {
        for gateway in network.managed().unwrap().gateways() {
            let nodad = if gateway.addr().is_ipv6() { " nodad" } else { "" };
            ip(&format!("address replace {gateway} dev {}{nodad}", network.vni.bridge())).await;
        }
    }

    /// Creates a guest on the bridge, with this MAC address.
    pub async fn guest(&self, network: &Network, label: &str, mac: &str) -> Guest {
        let dir = self.dir.path().join(label);
        fs::create_dir_all(&dir).unwrap();
        // The process ends by itself if nobody stops it.
        let holder = Cmd::new("unshare").args(["--net", "sleep", "300"]);
        let holder = holder.spawn_daemon(&DaemonLogs::joined(dir.join("holder.log"))).unwrap();
        let pid = holder.pid();
        let ours = fs::read_link("/proc/thread-self/ns/net").unwrap();
        until("the guest's namespace", || {
            fs::read_link(format!("/proc/{pid}/ns/net")).is_ok_and(|its| its != ours)
        })
        .await;
        ip(&format!("link add nic{label} type veth peer name eth{label}")).await;
        ip(&format!("link set nic{label} master {} up", network.vni.bridge())).await;
        ip(&format!("link set eth{label} netns {pid} name eth0 address {mac}")).await;
        sysctl(Some(pid), "net.ipv6.conf.eth0.accept_dad=0").await;
        nsenter(pid).args(["ip", "link", "set", "eth0", "up"]).run(LONG).await.unwrap();
        Guest { holder, dir, label: label.to_owned() }
    }
}

pub struct Guest {
    holder: Daemon,
    pub dir: PathBuf,
    label: String,
}

impl Drop for Guest {
    fn drop(&mut self) {
        let _ = self.holder.id().signal(9);
        let _ = self.holder.exited();
    }
}

impl Guest {
    pub fn cmd(&self) -> Cmd {
        nsenter(self.holder.pid())
    }

    /// A socket in the guest's namespace.
    pub fn socket(&self, address: &str) -> tokio::net::UdpSocket {
        let netns = fs::File::open(format!("/proc/{}/ns/net", self.holder.pid())).unwrap();
        let address = address.to_owned();
        let bind = move || {
            use std::os::fd::AsFd as _;
            let kind = rustix::thread::LinkNameSpaceType::Network;
            rustix::thread::move_into_link_name_space(netns.as_fd(), Some(kind)).unwrap();
            std::net::UdpSocket::bind(address).unwrap()
        };
        let socket = std::thread::spawn(bind).join().unwrap();
        socket.set_nonblocking(true).unwrap();
        tokio::net::UdpSocket::from_std(socket).unwrap()
    }

    /// Its IPv6 addresses, as `ip` shows them.
    pub async fn addresses6(&self) -> String {
        let cmd = self.cmd().args(["ip", "-6", "-brief", "address", "show", "dev", "eth0"]);
        cmd.run(LONG).await.unwrap().stdout_text().into_owned()
    }

    /// Runs a DHCP client, and returns the variables that its script gets.
    pub async fn dhcp4(&self, wish: Option<&str>) -> Result<BTreeMap<String, String>, String> {
        let wish = wish.map(|wish| ["-r", wish]);
        self.dhcp4_with(wish.as_ref().map_or(&[], |wish| &wish[..])).await
    }

    /// The same, with more arguments for the client.
    pub async fn dhcp4_with(&self, more: &[&str]) -> Result<BTreeMap<String, String>, String> {
        let (script, told) = self.script("env > $TOLD; [ \"$1\" != bound ] || mv $TOLD $TOLD.bound");
        let _ = fs::remove_file(told.with_extension("bound"));
        let mut cmd = self.cmd().args(["udhcpc", "-i", "eth0", "-f", "-n", "-q", "-t", "8", "-T", "1", "-s"]);
        cmd = cmd
            .arg(&script)
            .arg("-x")
            .arg(format!("hostname:{}", self.label))
            .args(["-O", "mtu", "-O", "ntpsrv"]);
        cmd = cmd.args(more);
        cmd.run(LONG).await.map_err(|error| error.to_string())?;
        Ok(variables(&fs::read_to_string(told.with_extension("bound")).map_err(|error| error.to_string())?))
    }

    pub async fn dhcp6(&self) -> Result<BTreeMap<String, String>, String> {
        self.dhcp6_as("").await
    }

    /// The same by an identity (DUID) in octal escapes, where one is given. The rest of its identity, the IAID, is the end of its MAC.
    pub async fn dhcp6_as(&self, duid: &str) -> Result<BTreeMap<String, String>, String> {
        let (script, told) =
            self.script("[ \"$reason\" != BOUND6 ] || { env > $TOLD; mv $TOLD $TOLD.bound; }");
        let file = |name: &str| self.dir.join(name).display().to_string();
        let _ = fs::remove_file(self.dir.join("told.bound"));
        let known = if duid.is_empty() { String::new() } else { format!("default-duid \"{duid}\";\n") };
        fs::write(self.dir.join("leases6"), known).unwrap();
        fs::write(self.dir.join("conf6"), format!("send fqdn.fqdn \"{}\";\n", self.label)).unwrap();
        let args = [
            "-6".to_owned(),
            "-1".into(),
            "-D".into(),
            "LL".into(),
            "-sf".into(),
            script.display().to_string(),
            "-lf".into(),
            file("leases6"),
            "-pf".into(),
            file("pid6"),
            "-cf".into(),
            file("conf6"),
            "eth0".into(),
        ];
        self.cmd().arg("dhclient").args(&args).run(LONG).await.map_err(|error| error.to_string())?;
        // The client continues in the background. Kill it, so that it does not release its lease.
        let pid = fs::read_to_string(self.dir.join("pid6")).unwrap_or_default().trim().parse().ok();
        if let Some(id) = pid.and_then(DaemonId::of_running) {
            let pid = i32::try_from(id.pid()).ok().and_then(rustix::process::Pid::from_raw).unwrap();
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
        }
        Ok(variables(&fs::read_to_string(told.with_extension("bound")).map_err(|error| error.to_string())?))
    }

    /// A script for a DHCP client that changes nothing on the machine.
    fn script(&self, body: &str) -> (PathBuf, PathBuf) {
        let (script, told) = (self.dir.join("script"), self.dir.join("told"));
        fs::write(&script, format!("#!/bin/sh\nTOLD={}\n{body}\n", told.display())).unwrap();
        fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        (script, told)
    }
}

fn variables(text: &str) -> BTreeMap<String, String> {
    let pair = |line: &str| line.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
    text.lines().filter_map(pair).collect()
}

pub async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let end = Instant::now() + LONG;
    while !holds() {
        assert!(Instant::now() < end, "{what}: not within {LONG:?}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Runs passes until everything is as wanted. Returns what was done.
pub async fn settle(part: &mut impl Reconciler, plan: &HostPlan) -> Vec<String> {
    let mut done = Vec::new();
    let end = Instant::now() + LONG;
    loop {
        match part.reconcile(plan).await {
            Ok(Outcome::Settled) => return done,
            Ok(Outcome::Progressed(words)) => done.extend(words),
            Err(blocked) => assert!(Instant::now() < end, "{blocked}"),
        }
        assert!(Instant::now() < end, "it does not settle: {done:?}");
        sleep(Duration::from_millis(20)).await;
    }
}

pub fn name(text: &str) -> Name {
    text.parse().unwrap()
}

pub fn meta(name: Name, revision: u64) -> Meta {
    Meta {
        name,
        uid: Uid::from_random(u128::from(revision)),
        revision,
        created: Timestamp(revision),
        updated: Timestamp(revision),
    }
}

/// A network with the subnets 10.V.0.0/24 and fd00:V::/64. The first address is the gateway, and the dynamic range
/// starts at .100.
pub fn network(vni: u32) -> Network {
    let (high, low) = (vni / 250, vni % 250);
    let subnet = |net: &str, gateway: &str, first: &str, last: &str| Subnet {
        subnet: net.parse().unwrap(),
        gateway: Some(gateway.parse().unwrap()),
        dhcp: Some(DhcpRange {
            first: first.parse().unwrap(),
            last: last.parse().unwrap(),
            lease_seconds: 3600,
        }),
    };
    let v4 = format!("10.{high}.{low}");
    let v6 = format!("fd00:{vni:x}::");
    let managed = Managed {
        domain: format!("net{vni}.test"),
        name_servers: vec![],
        ntp_servers: vec![],
        boot: None,
        ipv4: Some(subnet(
            &format!("{v4}.0/24"),
            &format!("{v4}.1"),
            &format!("{v4}.100"),
            &format!("{v4}.199"),
        )),
        ipv6: Some(subnet(&format!("{v6}/64"), &format!("{v6}1"), &format!("{v6}100"), &format!("{v6}1ff"))),
        reservations: vec![],
        acl: Default::default(),
        translation: Default::default(),
        management: false,
    };
    let vni = Vni::new(vni).unwrap();
    let spec = NetworkSpec {
        description: name(&format!("net{vni}")),
        mtu: None,
        kind: NetworkKind::Managed(managed),
    };
    Network { meta: meta(vni.name(), 10), vni, spec }
}

pub fn change(network: &Network, change: impl FnOnce(&mut Managed)) -> Network {
    let mut network = network.clone();
    network.meta.revision += 1;
    if let NetworkKind::Managed(managed) = &mut network.spec.kind {
        change(managed);
    }
    network
}

pub fn reservation(mac: &str, ipv4: &str, hostname: &str) -> Reservation {
    Reservation { mac: mac.parse().unwrap(), ipv4: ipv4.parse().ok(), ipv6: None, hostname: name(hostname) }
}

pub fn plan(gateway_role: GatewayRole, networks: &[&Network]) -> HostPlan {
    let networks: Vec<_> = networks.iter().map(|network| Arc::new((*network).clone())).collect();
    let revision = networks.iter().map(|network| network.meta.revision).max().unwrap_or(0);
    // The resolvers of the machine that runs the tests are no part of them.
    let fabric = Fabric { host_resolvers: false, ..Fabric::default() };
    HostPlan { gateway_role, cluster: 7, revision, networks, fabric, ..HostPlan::default() }
}

/// The lease as it is stored.
pub fn stored(lent: &LeaseReport, revision: u64) -> Arc<AddressLease> {
    Arc::new(AddressLease::of(meta(AddressLease::name(lent.network, lent.address), revision), lent))
}

pub fn address(text: &str) -> IpAddr {
    text.parse().unwrap()
}
