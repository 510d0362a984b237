//! Changes the storage network and the migration network. Ceph follows host by host, so its present addresses are recorded.

use std::collections::BTreeMap;

use ipnet::IpNet;

use crate::ceph::Ceph;
use crate::cluster::Cluster;
use crate::feature;
use crate::node::NodeRole;
use crate::rejection::Rejection;
use crate::world::World;

const SUBJECT: &str = "cluster";

/// None: unchanged. `Some(None)`: the cluster network.
pub(super) fn set(
    world: &World,
    cluster: &mut Cluster,
    storage: Option<Option<IpNet>>,
    migration: Option<Option<IpNet>>,
) -> Result<(), Rejection> {
    let networks = &mut cluster.spec.host_networks;
    if let Some(subnet) = migration.filter(|subnet| *subnet != networks.migration) {
        check(world, "migration", subnet)?;
        networks.migration = subnet;
    }
    if let Some(subnet) = storage.filter(|subnet| *subnet != networks.storage) {
        check(world, "storage", subnet)?;
        networks.storage = subnet;
        if let Some(ceph) = cluster.status.ceph.as_mut().filter(|ceph| ceph.is_own()) {
            begin_move(world, ceph, subnet)?;
        }
    }
    Ok(())
}

fn check(world: &World, network: &str, subnet: Option<IpNet>) -> Result<(), Rejection> {
    feature::refuse_below(world, feature::HOST_NETWORKS, SUBJECT, &format!("a {network} network"))?;
    let Some(subnet) = subnet else { return Ok(()) };
    let mut owners = BTreeMap::new();
    for (name, node) in &world.nodes {
        let Some(address) = node.address_in(Some(subnet)) else {
            let detail = format!("node {name} has no address in {subnet}");
            return Err(Rejection::precondition("address-in-network", SUBJECT, detail).help(format!(
                "give each host one; `pvc node info {name}` shows those that it has reported"
            )));
        };
        if let Some(other) = owners.insert(address, name) {
            let detail = format!("the nodes {other} and {name} both have {address}");
            return Err(Rejection::precondition("address-in-network", SUBJECT, detail));
        }
        // Ceph listens on one family only.
        if network == "storage"
            && node.cluster_address().is_some_and(|own| own.is_ipv4() != address.is_ipv4())
        {
            let detail = "the storage network and the cluster network must both be IPv4, or both IPv6";
            return Err(Rejection::invalid("address-family", SUBJECT, detail));
        }
    }
    Ok(())
}

fn begin_move(world: &World, ceph: &mut Ceph, to: Option<IpNet>) -> Result<(), Rejection> {
    // A monitor may already be in the network that is given up. Only other monitors can find it there.
    let monitors = world.nodes.values().filter(|node| node.spec.role == NodeRole::Coordinator).count();
    if ceph.founder.is_some() || monitors < 3 && !ceph.moving.is_empty() {
        let detail = "Ceph is being set up, or is still moving to the present storage network";
        return Err(Rejection::precondition("ceph-at-rest", SUBJECT, detail).help("pvc cluster fault list"));
    }
    let present = world.nodes.iter().filter_map(|(name, node)| {
        let address = ceph.listen_address(world, node).or(node.cluster_address())?;
        (node.address_in(to) != Some(address)).then(|| (name.clone(), address))
    });
    ceph.moving = present.collect();
    Ok(())
}
