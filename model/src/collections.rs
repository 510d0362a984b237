//! The table of collections: all kinds of stored objects, one row each.
//!
//! To add a kind of object, add a row. The compiler then reports every place that needs an answer for it.
//! CONTRIBUTING.md lists all files. Affinity rules (`rule.rs` in each crate) are a complete example.

/// Calls the macro `$then` with the whole table. Its columns:
///
/// 1. the variant of [`Collection`](crate::Collection),
/// 2. the variant of [`Object`](crate::Object) and its type. `pvc_proto` has a message of the variant's name,
/// 3. the map in [`World`](crate::World), by name,
/// 4. the name in the store's keys, which never changes after a release,
/// 5. how a subject names one object, as in `affinity/web`,
/// 6. whether a restore brings the objects back: `restored` or `left`.
#[macro_export]
macro_rules! collections {
    ($then:ident) => {
        $then! {
            Nodes:    Node($crate::node::Node),                  nodes,    "nodes",    "node",     left;
            Vms:      Vm($crate::vm::Vm),                        vms,      "vms",      "vm",       restored;
            Volumes:  Volume($crate::volume::Volume),            volumes,  "volumes",  "volume",   restored;
            VmSnapshots: VmSnapshot($crate::snapshot::VmSnapshot), vm_snapshots, "vm_snapshots", "vm-snapshot", restored;
            Tasks:    Task($crate::task::Task),                  tasks,    "tasks",    "task",     left;
            Tokens:   Token($crate::token::Token),               tokens,   "tokens",   "token",    left;
            Users:    User($crate::user::User),                  users,    "users",    "user",     left;
            Faults:   Fault($crate::fault::Fault),               faults,   "faults",   "fault",    left;
            Cluster:  Cluster($crate::cluster::Cluster),         cluster,  "cluster",  "cluster",  left;
            Rules:    Rule($crate::rule::AffinityRule),          rules,    "rules",    "affinity", restored;
            Networks: Network($crate::network::Network),         networks, "networks", "network",  restored;
            Profiles: Profile($crate::profile::Profile),         profiles, "profiles", "profile",  restored;
            Pools:    Pool($crate::pool::Pool),                  pools,    "pools",    "pool",     restored;
            NewHosts: NewHost($crate::enrollment::NewHost),      new_hosts, "new_hosts", "new-host", left;
            Repositories: Repository($crate::backup::Repository), repositories, "repositories", "repository", left;
            BackupPlans: BackupPlan($crate::backup::BackupPlan), backup_plans, "backup_plans", "backup-plan", restored;
            BackupRecords: BackupRecord($crate::backup::BackupRecord), backup_records, "backup_records", "backup-record", left;
            Incidents: Incident($crate::incident::Incident),     incidents, "incidents", "incident", left;
            Notifiers: Notifier($crate::notifier::Notifier),     notifiers, "notifiers", "notifier", left;
            Providers: Provider($crate::provider::Provider),     providers, "providers", "provider", left;
            // A network's name is its number in decimal. Leases of the same network are next to each other. They are
            // restored, because the guests still use their addresses.
            Leases:   Lease($crate::network::lease::AddressLease), leases,  "leases",   "lease",    restored;
        }
    };
}
