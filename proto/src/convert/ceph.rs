//! The cluster's Ceph.

use pvc_model::Rejection;
use pvc_model::bmc::Sealed;
use pvc_model::ceph::{Ceph, OsdHosts};

use super::refuse::{FieldPath, wire_name};
use crate::v1;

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
        }
    }
}

pub(super) fn ceph(at: &FieldPath<'_>, wire: &v1::Ceph) -> Result<Ceph, Rejection> {
    let pools = wire.pools.iter().enumerate().map(|(index, pool)| at.item("pools", index).name(pool));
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
    })
}
