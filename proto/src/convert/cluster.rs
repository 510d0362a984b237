//! The cluster's own object.

use pvc_model::cluster::{
    Admission, Balance, Cluster, ClusterSpec, ClusterState, MIGRATIONS_PER_NODE_DEFAULT, Restored,
};
use pvc_model::command::ClusterPatch;
use pvc_model::host_networks::HostNetworks;
use pvc_model::network::fabric::Fabric;
use pvc_model::{Rejection, World};

use super::authority::roll;
use super::ceph::ceph;
use super::cluster_test::cluster_test;
use super::enrollment::enrollment;
use super::fabric::fabric;
use super::fence::{brake, disarmed};
use super::host_networks::optional_subnet;
use super::layout::{network_change, optional_layout};
use super::meta::{meta, subject};
use super::primary::{floating, floating_patch, primary, wire_floating};
use super::refuse::{FieldPath, WireEnum, wire_enum};
use super::upgrade::upgrade;
use crate::v1;

wire_enum!(v1::Admission, Admission, { Off, Warn, Refuse });
wire_enum!(v1::Balance, Balance, { Manual, Automatic });

fn optional_admission(at: &FieldPath<'_>, number: i32) -> Result<Option<Admission>, Rejection> {
    (number != 0).then(|| Admission::from_wire(number, &at.field("admission"))).transpose()
}

fn optional_balance(at: &FieldPath<'_>, number: i32) -> Result<Option<Balance>, Rejection> {
    (number != 0).then(|| Balance::from_wire(number, &at.field("balance"))).transpose()
}

/// Reads the changes that `pvc cluster set` requests. Fields that are not set stay unchanged.
pub fn cluster_patch(at: &FieldPath<'_>, wire: &v1::UpdateClusterRequest) -> Result<ClusterPatch, Rejection> {
    let subnet = |field, text: &Option<String>| {
        text.as_ref().map(|text| optional_subnet(&at.field(field), text)).transpose()
    };
    Ok(ClusterPatch {
        replace_voter_after_seconds: wire.replace_voter_after_seconds,
        admission: optional_admission(at, wire.admission)?,
        name: wire.name.clone(),
        strict_roles: wire.strict_roles,
        web_on_coordinators: wire.web_on_coordinators,
        web_address: wire.web_address.clone(),
        migrations_per_node: wire.migrations_per_node,
        migration_bandwidth_mib: wire.migration_bandwidth_mib,
        fence_delay_seconds: wire.fence_delay_seconds,
        hang_timeout_seconds: wire.hang_timeout_seconds,
        storage_network: subnet("storage_network", &wire.storage_network)?,
        migration_network: subnet("migration_network", &wire.migration_network)?,
        balance: optional_balance(at, wire.balance)?,
        floating: floating_patch(at, wire.floating_address.as_deref(), wire.floating_device.as_deref())?,
    })
}

impl From<&ClusterSpec> for v1::ClusterSpec {
    fn from(spec: &ClusterSpec) -> Self {
        let (floating_address, floating_device) = wire_floating(spec.floating.as_ref());
        v1::ClusterSpec {
            replace_voter_after_seconds: spec.replace_voter_after_seconds.unwrap_or(0),
            floating_address,
            floating_device,
            admission: v1::Admission::from(spec.admission).into(),
            name: spec.name.clone(),
            strict_roles: spec.strict_roles,
            web_on_coordinators: spec.web_on_coordinators,
            web_address: spec.web_address.clone(),
            migrations_per_node: spec.migrations_per_node,
            migration_bandwidth_mib: spec.migration_bandwidth_mib,
            fence_delay_seconds: spec.fence_delay_seconds,
            hang_timeout_seconds: spec.hang_timeout_seconds,
            storage_network: spec.host_networks.storage.map(|it| it.to_string()).unwrap_or_default(),
            migration_network: spec.host_networks.migration.map(|it| it.to_string()).unwrap_or_default(),
            layout: spec.layout.as_deref().map(Into::into),
            balance: v1::Balance::from(spec.balance).into(),
            fabric: (spec.fabric != Fabric::default()).then(|| (&spec.fabric).into()),
        }
    }
}

impl From<&ClusterState> for v1::ClusterState {
    fn from(state: &ClusterState) -> Self {
        v1::ClusterState {
            incarnation: state.incarnation,
            recoveries: state.recoveries,
            removed_nodes: state.removed_nodes,
            former_keys: state.former_keys.clone(),
            level: state.level,
            primary: state.primary.as_ref().map(Into::into),
            awaited_nodes: state.awaited.iter().map(ToString::to_string).collect(),
            restored: state.restored.as_ref().map(|restored| v1::Restored {
                backup: restored.backup.clone(),
                cluster_id: restored.cluster_id.clone(),
                revision: restored.revision,
                complete: restored.complete,
            }),
            brake: state.brake.as_ref().map(Into::into),
            disarmed: state.disarmed.as_ref().map(Into::into),
            authority: state.authority.as_ref().map(Into::into),
            upgrade: state.upgrade.as_ref().map(Into::into),
            enrollment: state.enrollment.as_ref().map(Into::into),
            ceph: state.ceph.as_ref().map(Into::into),
            network_change: state.network_change.as_deref().map(Into::into),
            test: state.test.as_deref().map(Into::into),
        }
    }
}

impl From<&Cluster> for v1::Cluster {
    fn from(cluster: &Cluster) -> Self {
        v1::Cluster {
            meta: Some((&cluster.meta).into()),
            spec: Some((&cluster.spec).into()),
            status: Some((&cluster.status).into()),
        }
    }
}

impl TryFrom<&v1::Cluster> for Cluster {
    type Error = Rejection;

    fn try_from(wire: &v1::Cluster) -> Result<Self, Rejection> {
        let subject = subject("cluster", wire.meta.as_ref());
        let root = FieldPath::new(&subject);
        let of_spec = root.field("spec");
        let spec = of_spec.present(wire.spec.as_ref())?;
        let admission = optional_admission(&of_spec, spec.admission)?;
        let balance = optional_balance(&of_spec, spec.balance)?;
        let at = root.field("status");
        let status = at.present(wire.status.as_ref())?;
        let awaited = status.awaited_nodes.iter().enumerate();
        let seconds = spec.replace_voter_after_seconds;
        Ok(Cluster {
            meta: meta(&root, wire.meta.as_ref())?,
            spec: ClusterSpec {
                replace_voter_after_seconds: (seconds != 0).then_some(seconds),
                floating: floating(&of_spec, &spec.floating_address, &spec.floating_device)?,
                admission: admission.unwrap_or(Admission::Warn),
                name: spec.name.clone(),
                strict_roles: spec.strict_roles,
                web_on_coordinators: spec.web_on_coordinators,
                web_address: spec.web_address.clone(),
                migrations_per_node: match spec.migrations_per_node {
                    0 => MIGRATIONS_PER_NODE_DEFAULT,
                    count => count,
                },
                migration_bandwidth_mib: spec.migration_bandwidth_mib,
                fence_delay_seconds: spec.fence_delay_seconds,
                hang_timeout_seconds: spec.hang_timeout_seconds,
                host_networks: HostNetworks {
                    storage: optional_subnet(&of_spec.field("storage_network"), &spec.storage_network)?,
                    migration: optional_subnet(&of_spec.field("migration_network"), &spec.migration_network)?,
                },
                layout: optional_layout(&of_spec, spec.layout.as_ref())?,
                balance: balance.unwrap_or(Balance::Manual),
                fabric: match &spec.fabric {
                    Some(wire) => fabric(&of_spec.field("fabric"), wire)?,
                    None => Fabric::default(),
                },
            },
            status: ClusterState {
                incarnation: status.incarnation,
                recoveries: status.recoveries,
                removed_nodes: status.removed_nodes,
                former_keys: status.former_keys.clone(),
                level: status.level,
                primary: status.primary.as_ref().map(|p| primary(&at.field("primary"), p)).transpose()?,
                awaited: awaited
                    .map(|(i, node)| at.item("awaited_nodes", i).name(node))
                    .collect::<Result<_, _>>()?,
                restored: status.restored.as_ref().map(|restored| Restored {
                    backup: restored.backup.clone(),
                    cluster_id: restored.cluster_id.clone(),
                    revision: restored.revision,
                    complete: restored.complete,
                }),
                brake: status.brake.as_ref().map(|wire| brake(&at.field("brake"), wire)).transpose()?,
                disarmed: status
                    .disarmed
                    .as_ref()
                    .map(|wire| disarmed(&at.field("disarmed"), wire))
                    .transpose()?,
                authority: status
                    .authority
                    .as_ref()
                    .map(|wire| roll(&at.field("authority"), wire))
                    .transpose()?,
                upgrade: status
                    .upgrade
                    .as_ref()
                    .map(|wire| upgrade(&at.field("upgrade"), wire))
                    .transpose()?,
                network_change: status
                    .network_change
                    .as_ref()
                    .map(|wire| network_change(&at.field("network_change"), wire).map(Box::new))
                    .transpose()?,
                test: status
                    .test
                    .as_ref()
                    .map(|wire| cluster_test(&at.field("test"), wire).map(Box::new))
                    .transpose()?,
                ceph: status.ceph.as_ref().map(|wire| ceph(&at.field("ceph"), wire)).transpose()?,
                enrollment: status
                    .enrollment
                    .as_ref()
                    .map(|wire| enrollment(&at.field("enrollment"), wire))
                    .transpose()?,
            },
        })
    }
}

/// Names of the nodes that have not yet reported their guests after a restore or a recovery.
pub fn awaited_nodes(world: &World) -> Vec<String> {
    let awaited = world.cluster.iter().flat_map(|cluster| &cluster.status.awaited);
    awaited.map(ToString::to_string).collect()
}
