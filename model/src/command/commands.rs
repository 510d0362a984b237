//! All commands: everything that can be requested of the cluster.

use std::collections::BTreeSet;

use super::adopt::CountedGuest;
use super::backup::BackupCommand;
use super::balance::BalancePlan;
use super::cluster::ClusterPatch;
use super::enrollment::EnrollmentCommand;
use super::network::NetworkCommand;
use super::power::PowerReport;
use super::primary::{Ending, PrimaryReport};
use super::report::VmReport;
use super::storage::osd_replace::OsdProgress;
use super::storage::worker::VolumeReport;
use super::vm::define::SpecPatch;
use super::vm::import::ImportPlan;
use crate::Revision;
use crate::authority::RollOrder;
use crate::bmc::{Bmc, PowerOrder, Sealed};
use crate::ceph::{Ceph, OsdHosts};
use crate::certificate::Certificate;
use crate::change::Object;
use crate::feature::Levels;
use crate::fence::{OnReturn, ProofKind};
use crate::guard::{Guard, Isolation};
use crate::leaving::OnShutdown;
use crate::name::{Name, Uid};
use crate::node::{NodeFacts, NodeRole, Reachability};
use crate::pool::PoolSpec;
use crate::profile::ProfileSpec;
use crate::role::Role;
use crate::rule::RuleSpec;
use crate::time::Timestamp;
use crate::upgrade::{Sight, UpgradeOptions};
use crate::vm::{MigrationMethod, VmSpec};
use crate::volume::VolumeSpec;

/// `expected_revision` 0 means that the revision is not checked.
#[derive(Clone, Debug)]
pub enum Command {
    // VMs, requested by users
    CreateVm {
        name: Name,
        spec: VmSpec,
    },
    /// Creates a VM that existed elsewhere, or that is defined again. It keeps its UUID unless another VM has
    /// it.
    RedefineVm {
        name: Name,
        spec: VmSpec,
        uid: Uid,
    },
    /// Refused if another VM has the UUID.
    CreateVmWithUid {
        name: Name,
        spec: VmSpec,
        uid: Uid,
    },
    /// `spec`: from [`spec_of_clone`](super::spec_of_clone).
    CloneVm {
        source: Name,
        name: Name,
        spec: VmSpec,
        start: bool,
    },
    ExportVm {
        name: Name,
    },
    FinishExport {
        task: Name,
    },
    ImportVm(Box<ImportPlan>),
    AdoptVm(Box<super::vm::adoption::VmAdoption>),
    AdoptVolume(super::storage::adoption::Adoption),
    ReleaseVolume {
        name: Name,
    },
    Backup(Box<BackupCommand>),
    /// A host has stored this file of an import.
    FirmwareArrived {
        task: Name,
        file: String,
    },
    /// A coordinator relays data of this export or import.
    RenewTransfer {
        task: Name,
    },
    /// `spec`: of the VM that runs the script. Its first disk is the new volume `name`.
    BuildImage {
        name: Name,
        spec: VmSpec,
        keep: bool,
    },
    UpdateVm {
        name: Name,
        patch: Box<SpecPatch>,
        expected_revision: Revision,
    },
    RenameVm {
        name: Name,
        new_name: Name,
        expected_revision: Revision,
    },
    /// `delete_volumes`: also delete the volumes that were created with the VM.
    DeleteVm {
        name: Name,
        delete_volumes: bool,
        expected_revision: Revision,
    },
    /// Also deletes all volumes of the VM, including those that were attached later.
    DeleteVmAndAllVolumes {
        name: Name,
        expected_revision: Revision,
    },
    StartVm {
        name: Name,
        node: Option<Name>,
    },
    ShutdownVm {
        name: Name,
        grace_seconds: u32,
    },
    StopVm {
        name: Name,
    },
    RestartVm {
        name: Name,
        grace_seconds: u32,
    },
    DisableVm {
        name: Name,
        grace_seconds: u32,
        force: bool,
    },
    MigrateVm {
        name: Name,
        node: Option<Name>,
        method: Option<MigrationMethod>,
    },
    UnmigrateVm {
        name: Name,
        method: Option<MigrationMethod>,
    },
    MoveVm {
        name: Name,
        /// None: the scheduler chooses.
        node: Option<Name>,
        method: Option<MigrationMethod>,
    },

    // Volumes, requested by users
    CreateVolume {
        name: Name,
        spec: VolumeSpec,
    },
    UpdateVolume {
        name: Name,
        protected: Option<bool>,
        expected_revision: Revision,
    },
    RenameVolume {
        name: Name,
        new_name: Name,
        expected_revision: Revision,
    },
    ResizeVolume {
        name: Name,
        size_bytes: u64,
        expected_revision: Revision,
    },
    MoveVolume {
        name: Name,
        pool: Name,
        expected_revision: Revision,
    },
    DeleteVolume {
        name: Name,
        expected_revision: Revision,
    },
    ReplaceOsd {
        id: u32,
        /// The OSD's host, as Ceph names it.
        host: String,
        device: String,
        overwrite: bool,
        /// The boot of the host in which `device` was shown. Empty: the present one.
        boot_id: String,
    },
    AdvanceOsdReplacement {
        task: Name,
        progress: OsdProgress,
    },
    CreateVolumeSnapshot {
        volume: Name,
        snapshot: Name,
        description: String,
    },
    DeleteVolumeSnapshot {
        volume: Name,
        snapshot: Name,
    },
    RollBackVolume {
        volume: Name,
        snapshot: Name,
    },
    RenameVolumeSnapshot {
        volume: Name,
        snapshot: Name,
        new_name: Name,
    },
    CreateVmSnapshot {
        vm: Name,
        snapshot: Name,
        /// Of its memory too.
        memory: bool,
        description: String,
    },
    DeleteVmSnapshot {
        vm: Name,
        snapshot: Name,
    },
    RollBackVm {
        vm: Name,
        snapshot: Name,
    },
    RollBackAndStartVm {
        vm: Name,
        snapshot: Name,
    },
    RenameVmSnapshot {
        vm: Name,
        snapshot: Name,
        new_name: Name,
    },

    // Maintenance and balancing, requested by users
    /// Empties a node. `stop_unmovable`: VMs that fit on no other node are shut down until the node is ready.
    FlushNode {
        node: Name,
        stop_unmovable: bool,
    },
    /// The node takes VMs again. Unless `no_return` is set, the VMs that left it return.
    ReadyNode {
        node: Name,
        no_return: bool,
    },
    BalanceCluster,
    /// 0: the default.
    ShutDownCluster {
        grace_seconds: u32,
    },

    // Upgrades of the nodes' packages, requested by users
    /// Upgrades these nodes, one after the other. Empty: all nodes. `sight` has the answers of the selected hosts.
    BeginUpgrade {
        options: UpgradeOptions,
        nodes: BTreeSet<Name>,
        sight: Box<Sight>,
    },
    /// Continues an upgrade that has stopped. `back`: installs the earlier version again.
    ResumeUpgrade {
        back: bool,
    },
    CancelUpgrade,
    /// The hosts' layouts and addresses.
    NetworkChange(super::network_change::NetworkChangeCommand),
    ClusterTest(super::cluster_test::ClusterTestCommand),

    // Affinity rules, requested by users
    CreateRule {
        name: Name,
        spec: RuleSpec,
    },
    /// Replaces the whole spec.
    UpdateRule {
        name: Name,
        spec: RuleSpec,
        expected_revision: Revision,
    },
    DeleteRule {
        name: Name,
        expected_revision: Revision,
    },

    // Profiles, requested by users
    CreateProfile {
        name: Name,
        spec: ProfileSpec,
    },
    /// Replaces the whole spec.
    UpdateProfile {
        name: Name,
        spec: ProfileSpec,
        expected_revision: Revision,
    },
    DeleteProfile {
        name: Name,
        expected_revision: Revision,
    },

    // Client networks, requested by users and reported by the primary
    Network(Box<NetworkCommand>),

    // New hosts, requested by users and reported by the hosts
    Enrollment(Box<EnrollmentCommand>),

    // Nodes, tokens, faults and tasks, requested by users
    UpdateNode {
        name: Name,
        schedulable: Option<bool>,
        on_return: Option<OnReturn>,
        isolation: Option<Isolation>,
        on_shutdown: Option<OnShutdown>,
        expected_revision: Revision,
    },
    DeleteNode {
        name: Name,
        expected_revision: Revision,
    },
    // The BMC of a node, requested by users
    /// `bmc` has the address in any notation, and the identity that the BMC has just reported.
    SetNodeBmc {
        name: Name,
        bmc: Box<Bmc>,
        expected_revision: Revision,
    },
    ClearNodeBmc {
        name: Name,
        expected_revision: Revision,
    },
    /// Submitted before the BMC gets the order.
    OrderPower {
        node: Name,
        order: PowerOrder,
        force: bool,
    },
    ReportPower(PowerReport),
    CreateApiToken {
        name: Name,
        role: Role,
        lifetime_seconds: u64,
        description: String,
        secret_hash: String,
    },
    CreateJoinToken {
        name: Name,
        lifetime_seconds: u64,
        node: Option<Name>,
        secret_hash: String,
    },
    User {
        name: Name,
        command: super::user::UserCommand,
    },
    /// An API token that a sign-out ends.
    CreateLinkToken {
        name: Name,
        role: Role,
        lifetime_seconds: u64,
        description: String,
        secret_hash: String,
    },
    RevokeToken {
        name: Name,
    },
    Provider(Box<super::provider::ProviderCommand>),
    Notifier {
        name: Name,
        command: Box<super::notifier::NotifierCommand>,
    },
    QuorumIsBack {
        lost: crate::Timestamp,
        missing: std::collections::BTreeSet<Name>,
    },
    AdvanceIncidents,
    AckFault {
        name: Name,
    },
    CancelTask {
        name: Name,
    },

    // The cluster, requested by users
    UpdateCluster {
        patch: ClusterPatch,
        expected_revision: Revision,
    },
    /// A user confirms that nothing runs on a node whose report about its guests is missing.
    ConfirmNodeOff {
        node: Name,
    },
    /// The three steps of restoring a backup. Each of them may be repeated. `backup` is its checksum.
    BeginRestore {
        backup: String,
        cluster_id: String,
        revision: u64,
        nodes: BTreeSet<Name>,
    },
    RestoreObjects {
        backup: String,
        objects: Vec<Object>,
    },
    EndRestore {
        backup: String,
    },

    // The primary
    /// Requested by users. `from`: refuse unless this node is the primary. `to`: None means any other node.
    HandOverPrimary {
        from: Option<Name>,
        to: Option<Name>,
    },
    /// A node's report about the role at an epoch.
    ReportPrimary {
        node: Name,
        session: u64,
        epoch: u64,
        report: PrimaryReport,
    },
    /// The leader elects a primary. `epoch` is the epoch that ends; 0: there was no primary.
    ElectPrimary {
        node: Name,
        epoch: u64,
        ending: Ending,
        reason: String,
    },
    /// The leader is certain that the previous primary no longer provides any services.
    ReleasePrimary {
        epoch: u64,
    },
    /// A hand-over has failed.
    CallOffHandOver {
        epoch: u64,
        reason: String,
    },

    /// Records a certificate that the cluster has signed, or that was used for a call.
    NoteCertificate {
        certificate: Certificate,
        expires: Timestamp,
    },
    /// Revokes one certificate, or all certificates of an identity if `serial` is empty. `made`: also what
    /// the identity has created for others.
    RevokeCertificate {
        identity: String,
        serial: String,
        made: bool,
    },

    /// Continues the roll of the CA by one step. Operators send it until the roll is complete.
    RollAuthority(RollOrder),
    /// Replaces the sealed password of a node's BMC by the same password, sealed with another key.
    SealBmcAnew {
        node: Name,
        old: Sealed,
        new: Sealed,
    },

    // Storage pools outside Ceph, requested by users
    CreatePool {
        name: Name,
        spec: PoolSpec,
    },
    SetPoolNodes {
        name: Name,
        nodes: BTreeSet<Name>,
    },
    DeletePool {
        name: Name,
    },

    // Ceph, requested by users and the leader
    SetCeph(Box<Ceph>),
    /// The first monitor of the cluster's own Ceph answers.
    CephBegun {
        fsid: Uid,
    },
    /// Replaces monitors, user and keys of the same Ceph cluster, if its keys are still `old_keys`.
    SetCephLogin {
        old_keys: Sealed,
        monitors: Vec<String>,
        user: String,
        keys: Sealed,
    },
    ForgetCeph,
    NoteOsdHosts(OsdHosts),
    /// Lets this node restart these programs, if they are outdated.
    SetCephRestart(Option<(Name, crate::ceph_upgrade::CephPart)>),
    /// Lets the OSDs of these nodes restart in the storage network, if that is still `to`.
    MoveCephHosts {
        nodes: Vec<Name>,
        to: Option<ipnet::IpNet>,
    },
    AddCephPool {
        name: Name,
    },
    RemoveCephPool {
        name: Name,
    },
    /// Replaces the sealed keys by the same keys, sealed with another key.
    SealCephAnew {
        old: Sealed,
        new: Sealed,
    },

    // Requested by hosts
    /// The hashes of the keys that identify a node after its certificate has expired.
    KeepNodeKeys {
        node: Name,
        key_hashes: Vec<String>,
    },
    /// The first coordinator adds itself when it founds the cluster.
    FoundNode {
        name: Name,
        address: String,
        member_id: u64,
    },
    /// Uses up a join token. `key_hash`: SHA-256 of the joining node's public key, in hex. `secret_hash`:
    /// hash of the token's secret. It is checked here.
    RedeemJoinToken {
        token: Name,
        secret_hash: String,
        node: Name,
        /// None: the first three nodes become coordinators, the others hypervisors.
        role: Option<NodeRole>,
        address: String,
        key_hash: String,
        /// A coordinator that does not vote.
        standby: bool,
    },
    /// All guests that a node has found. None of them was migrating at that time.
    CountGuests {
        node: Name,
        session: u64,
        incarnation: u64,
        guests: Vec<CountedGuest>,
    },
    /// The node reports that its host is being shut down, and for how many seconds it can delay that.
    LeaveNode {
        node: Name,
        session: u64,
        within_seconds: u32,
    },
    Report {
        node: Name,
        session: u64,
        vms: Vec<VmReport>,
        volumes: Vec<VolumeReport>,
        facts: Option<NodeFacts>,
    },

    /// A node reports that its guard is active, or (None) that it must no longer be relied on. `after`:
    /// number of its reports before this one.
    ReportGuard {
        node: Name,
        session: u64,
        after: u64,
        guard: Option<Guard>,
    },

    // Fencing, requested by users
    /// `confirmed_off`: the user's statement that the node is off is the proof.
    FenceNode {
        name: Name,
        confirmed_off: bool,
        force: bool,
    },
    ReleaseBrake,
    Disarm {
        reason: String,
    },
    Arm,

    // Fencing and recovery, requested by the leader's controllers
    BeginFence {
        node: Name,
        reason: String,
    },
    CallOffFence {
        node: Name,
    },
    AcceptProof {
        node: Name,
        epoch: u64,
        kind: ProofKind,
    },
    FenceReturned {
        node: Name,
    },
    /// A node that is back from its fence takes VMs again.
    EndFence {
        name: Name,
    },
    /// An empty set means that the storm is over.
    SetBrake {
        nodes: BTreeSet<Name>,
    },
    /// Gives up the VMs on fenced nodes, and places VMs that are waiting.
    Recover,

    // Other requests of the leader's controllers
    SetReachability {
        node: Name,
        reachability: Reachability,
    },
    /// Its heartbeats say so. Its next facts end that.
    RecordLackOfAssignments {
        node: Name,
    },
    /// Changes a node's role to coordinator or hypervisor.
    SetNodeRole {
        node: Name,
        role: NodeRole,
    },
    /// Makes a coordinator a voter or a standby.
    SetStandby {
        node: Name,
        standby: bool,
    },
    ReplaceVoter {
        dead: Name,
        by: Name,
    },
    /// The store was recovered from a lost quorum. `recoveries` counts how many times this has happened.
    BeginRecovery {
        recoveries: u64,
        members: BTreeSet<u64>,
    },
    /// Raises the cluster's feature level to the highest that all nodes and the leader's own build support.
    RaiseLevel {
        leader: Levels,
    },
    /// Marks VMs as off that no node has reported after a restore or a recovery.
    SettleUnfound,
    RaiseFault {
        name: Name,
        subject: String,
        message: String,
        help: String,
        affected: BTreeSet<String>,
    },
    RecoverBlocked {
        node: Name,
        remedy: crate::hang::Remedy,
        vms: BTreeSet<Uid>,
    },
    ClearFault {
        name: Name,
    },
    /// Advances a task as far as possible. The changes are empty if there is nothing to do.
    AdvanceTask {
        name: Name,
    },
    /// Takes the next step of the running upgrade. The changes are empty if it has to wait.
    AdvanceUpgrade {
        sight: Box<Sight>,
    },
    /// Begins the next moves of a balance, or ends it.
    AdvanceBalance {
        task: Name,
        plan: BalancePlan,
    },
    /// Assigns a volume that has pending work to a reachable node.
    AssignVolumeWorker {
        name: Name,
    },
    /// Removes ended tasks that are too many or too old, and join tokens that are used up or expired.
    Prune,
}
