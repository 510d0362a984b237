//! Conversions between messages and the types of `pvc-model`.
//!
//! To a message: `From<&model::Vm> for v1::Vm` and similar give the stored form, without the fields that are
//! output only. `vm_view` and similar add these from a [`World`].
//!
//! From a message: strict. A value that the model can't represent, or that is out of range, is a
//! [`Rejection`] of the kind `Invalid`. It names the object, the field's path and the rule.
//!
//! [`World`]: pvc_model::World
//! [`Rejection`]: pvc_model::Rejection

mod acl;
mod addresses;
mod authority;
mod backup;
mod backup_plan;
mod backup_task;
mod backup_test;
mod ceph;
mod cluster;
mod cluster_test;
mod disk_changes;
mod disk_move;
mod enrollment;
mod event;
mod fabric;
mod fault;
mod fence;
mod guard;
mod health;
mod host_networks;
mod identity;
mod incident;
mod layout;
mod lease;
mod leaving;
mod meta;
mod network;
mod nic;
mod node;
mod notifier;
mod planning;
mod pool;
mod primary;
mod profile;
mod profile_merge;
mod provider;
mod refuse;
mod report;
mod restore_task;
mod role;
mod rule;
mod seed;
mod seed_checks;
mod snapshot;
mod stored;
mod subnet_text;
mod task;
mod token;
mod translation;
mod upgrade;
mod url;
mod vm;
mod vm_spec;
mod vm_update;
mod vm_view;
mod volume;
mod why;

pub use self::backup_test::{test_criteria, test_verdict};
pub use acl::{acl, acl_rule, asked_acl, asked_acl_rule};
pub use addresses::{fixed_addresses, wire_fixed_addresses};
pub use backup::{missing_backup, repository_spec, repository_view};
pub use backup_plan::plan_spec;
pub use ceph::ceph_part;
pub use cluster::{awaited_nodes, cluster_patch};
pub use cluster_test::{test_findings, test_scope, wire_test_result};
pub use disk_changes::DiskChanges;
pub use enrollment::{
    enrollment_addresses, enrollment_view, hardware, install_order, install_problem, install_stage,
    new_host_view,
};
pub use event::{decode_event, encode_event};
pub use fabric::{fabric, fabric_view, optional_addresses, peer};
pub use fault::fault_view;
pub use fence::asked_on_return;
pub use guard::{asked_isolation, guard};
pub use health::store_health;
pub use host_networks::{host_addresses, optional_subnet};
pub use incident::incident_view;
pub use layout::{layout, node_addresses, trial_state};
pub use lease::{lease_report, lease_view};
pub use leaving::asked_on_shutdown;
pub use network::{network_spec, network_view, reservation, vni};
pub use node::{bmc, bmc_adapter, node_facts, node_role, node_view, reachability};
pub use notifier::{notifier_spec, notifier_view};
pub use planning::{connection, connectivity, fit_plan};
pub use pool::pool_spec;
pub use primary::{floating_patch, primary_report, primary_role, wire_primary_role};
pub use profile::profile_spec;
pub use profile_merge::{keep_root_disk, with_profiles};
pub use provider::provider_spec;
pub use refuse::{FieldPath, wire_name, wire_time};
pub use report::{counted_guest, vm_report, volume_report};
pub use role::role;
pub use rule::{rule_spec, rule_view};
pub use seed::ssh_keys;
pub use seed_checks::{
    DuplicateKeys, YamlError, check_new_cloud_init, check_new_ssh_key, check_yaml, is_cloud_config,
};
pub use snapshot::{snapshot_description, snapshot_view};
pub use stored::{DecodeError, decode_object, encode_object};
pub use subnet_text::parse_subnet;
pub use task::{task_state, task_view};
pub use token::{certificate_view, token_view};
pub use translation::{forward, outside_address, outside_ip};
pub use upgrade::{host_packages, package_order, wire_host_packages, wire_package_order};
pub use url::Url;
pub use vm::{observed, power_filter, vm_phase_filter};
pub use vm_spec::{migration_method, optional_migration_method, vm_spec};
pub use vm_update::{ChangedFields, spec_patch};
pub use vm_view::{encode_vm_view, vm_view};
pub use volume::{import, optional_uid, volume_spec, volume_status, volume_view};
pub use why::explanation;
