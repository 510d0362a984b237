//! The cluster's Ceph.

use pvc_model::Rejection;
use pvc_model::bmc::Sealed;
use pvc_model::ceph::{Ceph, CephFacts, OsdHosts};
use pvc_model::ceph_upgrade::CephPart;

use super::network::ip;
use super::refuse::{FieldPath, WireEnum as _, wire_enum, wire_name};
use crate::v1;

wire_enum!(v1::CephPart, CephPart, { Monitor, Manager, Osds });

/// None: unset, or of a later release.
pub fn ceph_part(number: i32) -> Option<CephPart> {
    CephPart::from_wire(number, &FieldPath::new("")).ok()
}

impl From<&Ceph> for v1::Ceph {
    fn from(ceph: &Ceph) -> Self {
        v1::Ceph {
            fsid: ceph.fsid.to_string(),
            monitors: ceph.monitors.clone(),
            user: ceph.user.clone(),
            sealed_keys: ceph.keys.0.clone(),
            founder: wire_name(ceph.founder.as_ref()),
            pools: ceph.pools.iter().map(ToString::to_string).collect(),
            osd_hosts: ceph.hosts.all.iter().map(ToString::to_string).collect(),
            needed_hosts: ceph.hosts.needed.iter().map(ToString::to_string).collect(),
            moving_hosts: ceph.moving.iter().map(|(node, at)| (node.to_string(), at.to_string())).collect(),
            restart_node: wire_name(ceph.restart.as_ref().map(|(node, _)| node)),
            restart_part: ceph.restart.as_ref().map_or(0, |(_, part)| v1::CephPart::from(*part).into()),
        }
    }
}

pub(super) fn ceph(at: &FieldPath<'_>, wire: &v1::Ceph) -> Result<Ceph, Rejection> {
    let pools = wire.pools.iter().enumerate().map(|(index, pool)| at.item("pools", index).name(pool));
    let of_moving = at.field("moving_hosts");
    let moving =
        wire.moving_hosts.iter().map(|(node, address)| Ok((of_moving.name(node)?, ip(&of_moving, address)?)));
    Ok(Ceph {
        fsid: at.field("fsid").uid(&wire.fsid)?,
        monitors: wire.monitors.clone(),
        user: wire.user.clone(),
        keys: Sealed(wire.sealed_keys.clone()),
        founder: at.field("founder").optional_name(&wire.founder)?,
        pools: pools.collect::<Result<_, _>>()?,
        hosts: OsdHosts {
            all: at.names("osd_hosts", &wire.osd_hosts)?,
            needed: at.names("needed_hosts", &wire.needed_hosts)?,
        },
        moving: moving.collect::<Result<_, Rejection>>()?,
        restart: at
            .field("restart_node")
            .optional_name(&wire.restart_node)?
            .zip(ceph_part(wire.restart_part)),
    })
}

impl From<&CephFacts> for v1::NodeCeph {
    fn from(facts: &CephFacts) -> Self {
        v1::NodeCeph {
            addresses: facts.addresses.iter().map(ToString::to_string).collect(),
            behind_nat: facts.behind_nat,
            user: facts.user.clone(),
            old_key_vms: facts.old_key_vms.iter().map(ToString::to_string).collect(),
            memory_mib: facts.memory_mib,
            version: facts.version.clone(),
            outdated: facts.outdated.iter().map(|part| v1::CephPart::from(*part).into()).collect(),
        }
    }
}

/// If one address can't be parsed, none counts: a fence must not block only some.
pub(super) fn ceph_facts(wire: &v1::NodeCeph) -> CephFacts {
    let addresses: Result<_, _> = wire.addresses.iter().map(|address| address.parse()).collect();
    CephFacts {
        addresses: addresses.unwrap_or_default(),
        behind_nat: wire.behind_nat,
        user: wire.user.clone(),
        old_key_vms: wire.old_key_vms.iter().filter_map(|uid| uid.parse().ok()).collect(),
        memory_mib: wire.memory_mib,
        version: wire.version.clone(),
        outdated: wire.outdated.iter().copied().filter_map(ceph_part).collect(),
    }
}
