//! The steps of `pvc cluster create`, in their order.

use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use futures::future::try_join_all;
use ipnet::Ipv4Net;
use pvc_client::{Connection, Connections, PORT};
use pvc_identity::{Credentials, Secret};
use serde_json::Value;

use super::host::Host;
use super::kept::Kept;
use super::packages::{self, Source};
use super::plan::{NONE, Plan, Storage};
use super::progress;
use super::remote_cli::{Pvc, list};
use super::ssh::Input;
use crate::args::install::Web;
use crate::commands::connection;
use crate::context::Context;
use crate::failure::{Exit, Failure};

const POOL: &str = "vms";
const VNI: &str = "1001";
const ADMIN: &str = "admin";
/// Prints the key, the certificate and the CA, separated by NUL.
const NEW_CERTIFICATE: &str = r#"d=$(mktemp -d /run/pvc-install.XXXXXX) && trap 'rm -rf "$d"' EXIT &&
    pvc --connection "$1" --quiet certificate create "$2" --out "$d" &&
    for f in node.key node.pem ca.pem; do printf '\0' && cat "$d/$f" || exit; done"#;

/// Returns the summary for the user.
pub async fn run(
    cx: &mut Context<'_>,
    plan: &Plan,
    hosts: &[Host],
    source: &Source,
    kept: &Kept,
) -> Result<String, Failure> {
    let pvc = Pvc { on: Some(&hosts[0].ssh), connection: &plan.name };
    install_packages(cx, plan, hosts, source).await?;
    make_nodes(cx, plan, hosts, &pvc, kept).await?;
    let mut problems = Vec::new();
    for (node, address) in &plan.bmcs {
        progress(cx, format!("setting the BMC of {node}"));
        problems.extend(pvc.set_bmc(node, address, &plan.bmc_user, &plan.bmc_password).await);
    }
    set_host_networks(cx, plan, hosts, &pvc).await?;
    if plan.storage == Storage::Ceph {
        make_ceph(cx, plan, hosts, &pvc).await?;
    }
    make_networks(cx, plan, &pvc).await?;
    if !pvc.has(&["user"], ADMIN).await? {
        let password = Input::Text(format!("{}\n", plan.admin_password));
        pvc.with_input(&["user", "add", ADMIN, "--role", "admin", "--password-stdin"], password).await?;
    }
    let connection = connect(plan, &hosts[0], &pvc).await?;
    if let Some(image) = &plan.image {
        build_image(cx, image, &pvc).await?;
    }
    start_web(cx, plan, hosts, &pvc).await?;
    Ok(summary(plan, &pvc.json(&["cluster", "status"]).await?, &connection, &problems))
}

async fn install_packages(
    cx: &mut Context<'_>,
    plan: &Plan,
    hosts: &[Host],
    source: &Source,
) -> Result<(), Failure> {
    progress(cx, "installing the packages for this plan");
    let install = async |(index, host): (usize, &Host)| {
        // Each coordinator can renew the API VMs after an upgrade, so none of them is missed.
        let is_coordinator = index < plan.coordinators;
        let has_web = is_coordinator && plan.web != Web::None;
        let builds = is_coordinator && plan.web == Web::Vms || index == 0 && plan.image.is_some();
        let groups = [
            (plan.storage == Storage::Ceph, packages::CEPH),
            (has_web, packages::WEB),
            (builds, packages::IMAGES),
        ];
        let wanted: Vec<&str> = groups
            .into_iter()
            .filter(|(is_wanted, _)| *is_wanted)
            .flat_map(|(_, group)| group)
            .copied()
            .collect();
        source.install(&host.ssh, &wanted).await
    };
    try_join_all(hosts.iter().enumerate().map(install)).await.map(drop)
}

async fn make_nodes(
    cx: &mut Context<'_>,
    plan: &Plan,
    hosts: &[Host],
    pvc: &Pvc<'_>,
    kept: &Kept,
) -> Result<(), Failure> {
    let storage = match &plan.storage {
        Storage::Directory(directory) => format!("shared={directory}"),
        Storage::Ceph | Storage::None => NONE.to_owned(),
    };
    for (index, (host, address)) in hosts.iter().zip(&plan.addresses).enumerate() {
        let role = if index < plan.coordinators { "coordinator" } else { "hypervisor" };
        progress(cx, format!("making {} a {role}", host.name()));
        let answers = [
            ("cluster", plan.name.clone()),
            ("address", address.to_string()),
            ("virt-type", plan.virt_type.clone()),
            ("storage", storage.clone()),
            ("bmc", NONE.to_owned()),
            ("role", role.to_owned()),
            ("coordinator", SocketAddr::new(plan.addresses[0], PORT).to_string()),
        ];
        let mut answers = toml::Table::from_iter(answers.map(|(key, value)| (key.to_owned(), value.into())));
        if index == 0 {
            answers.remove("coordinator");
            host.bootstrap("init", &answers).await?;
            let status = pvc.json(&["cluster", "status"]).await?;
            kept.note_cluster(status["clusterId"].as_str().unwrap_or_default())?;
            // A later run must not undo the choice of an admin.
            if status["nodes"] == 1 {
                pvc.run(&["cluster", "set", "--strict-roles", "on"]).await?;
            }
        } else {
            pvc.join(host, answers, false).await?;
        }
    }
    Ok(())
}

async fn set_host_networks(
    cx: &mut Context<'_>,
    plan: &Plan,
    hosts: &[Host],
    pvc: &Pvc<'_>,
) -> Result<(), Failure> {
    let has_reported = |node: &Value| !list(&node["status"]["addresses"]).is_empty();
    pvc.until("the hosts' addresses", &["node", "list"], |nodes| {
        list(&nodes["nodes"]).iter().all(has_reported)
    })
    .await?;
    if let Some(layout) = &plan.layout {
        progress(cx, "applying the layout, host by host");
        pvc.await_layouts().await?;
        pvc.with_input(&["--quiet", "node", "network", "apply", "-"], Input::Text(layout.to_owned())).await?;
    }
    if let Some(lan) = &plan.lan {
        for host in hosts {
            progress(cx, format!("giving {} a bridge for the VMs", host.name()));
            lan.bridge(pvc, host, None).await?;
        }
    }
    let networks = plan.host_networks;
    for (option, subnet) in
        [("--storage-network", networks.storage), ("--migration-network", networks.migration)]
    {
        let Some(subnet) = subnet else { continue };
        pvc.run(&["cluster", "set", option, &subnet.to_string()]).await?;
    }
    Ok(())
}

async fn make_ceph(cx: &mut Context<'_>, plan: &Plan, hosts: &[Host], pvc: &Pvc<'_>) -> Result<(), Failure> {
    const STATUS: &[&str] = &["storage", "status"];
    if pvc.json(STATUS).await?["ceph"].is_null() {
        progress(cx, "creating Ceph");
        pvc.run(&["storage", "ceph", "init"]).await?;
    }
    pvc.until("Ceph's monitors", STATUS, |status| {
        list(&status["ceph"]["monitors"]).len() >= plan.coordinators
    })
    .await?;
    pvc.add_osds(cx, hosts, &plan.disks, &plan.wiped).await?;
    if !pvc.has(&["storage", "pool"], POOL).await? {
        pvc.run(&["storage", "pool", "add", POOL, "--replicas", &plan.replicas().to_string()]).await?;
    }
    Ok(())
}

async fn make_networks(cx: &mut Context<'_>, plan: &Plan, pvc: &Pvc<'_>) -> Result<(), Failure> {
    if let Some(floating) = &plan.floating {
        let address = floating.address.to_string();
        pvc.run(&["cluster", "set", "--floating-address", &address, "--floating-device", &floating.device])
            .await?;
    }
    let Some(subnet) = plan.subnet else { return Ok(()) };
    if !pvc.has(&["network"], VNI).await? {
        progress(cx, "creating the network lan");
        let (gateway, first, last) = layout(subnet);
        let (subnet, gateway, range) = (subnet.to_string(), gateway.to_string(), format!("{first}-{last}"));
        let addresses = ["--subnet", &subnet, "--gateway", &gateway, "--dhcp", &range];
        pvc.run(
            &[
                &["network", "add", VNI, "--description", "lan", "--domain", "lan.internal", "--nat"],
                &addresses[..],
            ]
            .concat(),
        )
        .await?;
    }
    Ok(())
}

/// The gateway, and the range for DHCP. The first quarter of the subnet stays free for fixed addresses.
fn layout(subnet: Ipv4Net) -> (Ipv4Addr, Ipv4Addr, Ipv4Addr) {
    let (first, last) = (subnet.network().to_bits(), subnet.broadcast().to_bits());
    [first + 1, first + (last - first + 1) / 4, last - 1].map(Ipv4Addr::from_bits).into()
}

/// Gives this machine a connection, unless it has one. Returns its name: a connection to another cluster is never replaced.
async fn connect(plan: &Plan, first: &Host, pvc: &Pvc<'_>) -> Result<String, Failure> {
    let status = pvc.json(&["cluster", "status"]).await?;
    let cluster_id = status["clusterId"].as_str().unwrap_or_default();
    let (path, mut own) = connection::own()?;
    if let Some((name, _)) = own.connections.iter().find(|(_, known)| known.cluster_id == cluster_id) {
        return Ok(name.clone());
    }
    let name = free_name(&plan.name, cluster_id, &Connections::load()?);
    let user =
        std::env::var("USER").ok().filter(|user| user != "root" && user.parse::<pvc_model::Name>().is_ok());
    let words = ["sh", "-c", NEW_CERTIFICATE, "sh", &plan.name, user.as_deref().unwrap_or("installer")];
    let files = first.ssh.run(&words, Input::None).await?;
    let failed = |detail: String| Failure::new(Exit::Other, format!("connection/{name}"), detail);
    let [_, key, certificate, ca] = Vec::from_iter(files.split('\0'))[..] else {
        return Err(failed("the new certificate is incomplete".to_owned()));
    };
    let folder = credentials_folder(&path, cluster_id);
    std::os::unix::fs::DirBuilderExt::mode(std::fs::DirBuilder::new().recursive(true), 0o700)
        .create(&folder)?;
    let credentials = Credentials::new(certificate.to_owned(), Secret::new(key), ca.to_owned());
    credentials
        .and_then(|credentials| credentials.save(&folder))
        .map_err(|error| failed(error.to_string()))?;
    let floating = plan.floating.iter().map(|floating| floating.address.addr());
    let addresses = floating.chain(plan.addresses[..plan.coordinators].iter().copied());
    let connection = Connection {
        coordinators: addresses.map(|address| SocketAddr::new(address, PORT).to_string()).collect(),
        cluster_id: cluster_id.to_owned(),
        credentials: Some(folder),
        ..Connection::default()
    };
    own.connections.insert(name.clone(), connection);
    own.default = Some(name.clone());
    own.save(&path)?;
    Ok(name)
}

/// `known` also has the connections for all users of this machine. The user's own one with the same name would hide them.
fn free_name(wanted: &str, cluster_id: &str, known: &Connections) -> String {
    let mut names =
        std::iter::once(wanted.to_owned()).chain((2..).map(|number| format!("{wanted}-{number}")));
    names
        .find(|name| known.connections.get(name).is_none_or(|other| other.cluster_id == cluster_id))
        .unwrap_or_default()
}

pub fn credentials_folder(connections: &Path, cluster_id: &str) -> PathBuf {
    connections.with_file_name(format!("credentials-{cluster_id}"))
}

async fn build_image(cx: &mut Context<'_>, image: &str, pvc: &Pvc<'_>) -> Result<(), Failure> {
    if pvc.has(&["image"], image).await? {
        if pvc.json(&["image", "info", image]).await?["status"]["phase"] == "VOLUME_PHASE_READY" {
            return Ok(());
        }
        pvc.run(&["image", "remove", image]).await?;
    }
    progress(cx, format!("building the image {image}; this takes a few minutes"));
    pvc.run(&["image", "build", image]).await.map(drop)
}

async fn start_web(cx: &mut Context<'_>, plan: &Plan, hosts: &[Host], pvc: &Pvc<'_>) -> Result<(), Failure> {
    match plan.web {
        Web::None => {}
        // A deployment stores the address when it is complete.
        Web::Vms
            if pvc.json(&["cluster", "status"]).await?["settings"]["webAddress"]
                .as_str()
                .is_some_and(|url| !url.is_empty()) => {}
        Web::Vms => {
            progress(cx, "starting the web interface in two VMs; this takes a few minutes");
            pvc.run(&["api", "deploy"]).await?;
        }
        Web::Coordinators => {
            progress(cx, "starting the web interface on the coordinators");
            for host in &hosts[..plan.coordinators] {
                host.ssh.run(&["pvc-bootstrap", "web"], Input::None).await?;
            }
        }
    }
    Ok(())
}

pub fn password_line(password: &str) -> String {
    format!("The user {ADMIN} has the password {password}. It is not shown again.")
}

fn summary(plan: &Plan, status: &Value, connection: &str, problems: &[String]) -> String {
    let mut text = format!(
        "\nThe cluster {} runs. `pvc` on this machine now uses the connection {connection}.\n",
        plan.name
    );
    if let Some(url) = status["settings"]["webAddress"].as_str().filter(|url| !url.is_empty()) {
        let _ = writeln!(text, "The web interface is at {url}; `pvc ui` opens it signed in.");
    }
    let _ = if plan.shows_password {
        writeln!(text, "{}", password_line(&plan.admin_password))
    } else {
        writeln!(text, "The user {ADMIN} has the password that you chose.")
    };
    for problem in problems {
        let _ = writeln!(text, "\n{problem}");
    }
    text.push_str("\nProve the hardware before you rely on it:\n    pvc cluster test --all\n");
    let network = plan.lan.as_ref().map(|lan| lan.network.as_str()).or(plan.subnet.map(|_| "lan"));
    if let (Some(image), Some(network)) = (&plan.image, network) {
        let options = format!("--nic network={network} --ssh-key ~/.ssh/id_ed25519.pub --start --wait");
        let _ = writeln!(text, "\nCreate a VM:\n    pvc vm create web1 --image {image} {options}");
    }
    text.trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_connection_hides_none_to_another_cluster() {
        let mut known = Connections::default();
        let first = Connection { cluster_id: "c-1".to_owned(), ..Connection::default() };
        known.connections.insert("pvc".to_owned(), first);
        assert_eq!(free_name("pvc", "c-2", &known), "pvc-2");
        assert_eq!(free_name("pvc", "c-1", &known), "pvc", "this machine is the cluster's first host");
    }

    #[test]
    fn dhcp_leaves_room_for_fixed_addresses() {
        let texts = |subnet: &str| {
            <[Ipv4Addr; 3]>::from(layout(subnet.parse().unwrap())).map(|address| address.to_string())
        };
        assert_eq!(texts("10.1.0.0/24"), ["10.1.0.1", "10.1.0.64", "10.1.0.254"]);
        assert_eq!(texts("10.1.0.16/28"), ["10.1.0.17", "10.1.0.20", "10.1.0.30"]);
    }
}
