//! Commands: everything that can be requested of the cluster, and the decision about each request.
//!
//! `decide` gets the world and a command, and returns changes or a refusal. It runs on the leader, for one
//! command at a time, in the commit pipeline. It never runs inside the store.
//!
//! Files import only files of the same line and of the lines below, never in a circle (`cargo xtask layers`):
//!
//! ```text
//! decide                                the rules for all commands; each file decides about its own
//! task_steps                            lets tasks go on after each command
//! upgrade_…, network_change/, rolling   changes of one node after the other
//! report, node, drain, leave, fence …   whole nodes, and many VMs
//! relocate, recovery, backup/           where a VM runs; its backups
//! vm/, storage/, network/, rule …       single objects
//! draft                                 the world with the changes so far; it checks the claims
//! ```

mod adopt;
mod authority;
mod backup;
mod balance;
mod bmc;
mod certificate;
mod cluster;
mod cluster_test;
mod commands;
mod draft;
mod drain;
mod enrollment;
mod fault;
mod fence;
mod guard;
mod hang;
mod host_networks;
mod incident;
mod kinds;
mod leave;
mod migration;
mod moves;
mod network;
mod network_change;
mod new_host;
mod node;
mod notifier;
mod pacing;
mod placement;
mod power;
mod primary;
mod provider;
mod ready;
mod recovery;
mod refused_start;
mod relocate;
mod report;
mod restore;
mod rolling;
mod rule;
mod saved_settings;
mod shutdown;
mod storage;
mod task;
mod task_steps;
#[cfg(test)]
mod tests;
mod token;
mod unconfirmed;
mod upgrade;
mod upgrade_renewal;
mod upgrade_steps;
mod upgrade_turn;
mod user;
mod vm;

use storage::snapshots::{Act, Request};

pub use adopt::CountedGuest;
pub use backup::{
    BackupCommand, MatchedVm, Outcome as BackupOutcome, RestorePlan, RestoreStep, RestoredDisk, RestoredVm,
    Target as RestoreTarget, backed_up, is_discarded, stand_in,
};
pub use balance::BalancePlan;
pub use bmc::bmc_wiring;
pub use cluster::{ClusterPatch, FloatingPatch, replaced_fault};
pub use cluster_test::{ClusterTestCommand, TestWork, test_scope};
pub use commands::Command;
pub use enrollment::EnrollmentCommand;
pub use migration::{MigrationEvent, MigrationReport};
pub use network::{LEASES_OF_NETWORK_MAX, NETWORKS_MAX, NetworkCommand};
pub use network_change::{NetworkChangeCommand, layouts_of};
pub use new_host::{HostReport, InstallStage};
pub use notifier::NotifierCommand;
pub use power::{PowerReport, may_order_power};
pub use primary::{Ending, PrimaryReport};
pub use provider::ProviderCommand;
pub use report::{GuestFacts, VmReport};
pub use saved_settings::{Fate, SavedSettings, Setting, is_same_network};
pub use storage::adoption::{Adoption, adopted_snapshot_names};
pub use storage::osd_replace::{
    OsdAction, OsdFact, OsdProgress, is_osd_of, next_osd_step, osd_uuid, overwrite_expired,
    refuse_osd_in_replacement,
};
pub use storage::volume::SNAPSHOTS_MAX;
pub use storage::volume_checks::{SIZE_MAX, SIZE_MIN, require_quiet, stored_snapshot, task_snapshot};
pub use storage::worker::VolumeReport;
pub use task::ENDED_TASKS_MAX;
pub use user::UserCommand;
pub use vm::adoption::VmAdoption;
pub use vm::clone::{name_of_copy, spec_of_clone};
pub use vm::define::{NOTES_MAX, SpecEdit, SpecPatch, TAGS_MAX};
pub use vm::export::{RENEWAL_SECONDS, disk_file, exported_vm};
pub use vm::identity::prepare_copy;
pub use vm::image_build::BUILD_END;
pub use vm::import::{AHEAD_HOURS_MAX, ImportPlan, ImportRun, imported_vm};
pub use vm::nic::nic_address_problem;

use crate::change::Changes;
use crate::claim::{self, Mode, VmPart};
use crate::context::Context;
use crate::rejection::Rejection;
use crate::world::World;
use draft::refuse_stale;
use storage::volume::OnRemoval;

/// Decides about a command. This is a pure function: the same world, command and context always give the same
/// result.
pub fn decide(world: &World, command: &Command, context: &mut Context) -> Result<Changes, Rejection> {
    if let Some(vm) = command.vm() {
        unconfirmed::refuse_unconfirmed(world, vm)?;
        let definition = world.vms.get(vm).map(|vm| Mode::Shared.vm(vm.uid(), VmPart::Definition));
        claim::require(world, definition.as_slice(), None)?;
    }
    match command {
        Command::CreateVm { name, .. }
        | Command::RedefineVm { name, .. }
        | Command::CreateVmWithUid { name, .. }
        | Command::CloneVm { name, .. }
        | Command::BuildImage { name, .. }
        | Command::CreateVolume { name, .. } => {
            restore::refuse_while_restoring(world, name.as_str())?;
        }
        Command::DeleteVolume { name, .. }
        | Command::MoveVolume { name, .. }
        | Command::ReleaseVolume { name, .. }
        | Command::RollBackVolume { volume: name, .. } => unconfirmed::refuse_uncounted(world, name)?,
        Command::ImportVm(plan) => restore::refuse_while_restoring(world, plan.name.as_str())?,
        Command::AdoptVm(_) | Command::AdoptVolume(_) => restore::refuse_while_restoring(world, "cluster")?,
        Command::Backup(backup) if matches!(**backup, BackupCommand::Restore(_)) => {
            restore::refuse_while_restoring(world, "cluster")?
        }
        _ => {}
    }
    let changes = decide_alone(world, command, context)?;
    if !matches!(
        command,
        Command::BeginRestore { .. } | Command::RestoreObjects { .. } | Command::EndRestore { .. }
    ) {
        crate::network::dependency::refuse_hidden(world, &changes)?;
    }
    // Operators may maintain nodes. That also moves admin-only VMs.
    let is_maintenance =
        matches!(command, Command::FlushNode { .. } | Command::ReadyNode { .. } | Command::BalanceCluster);
    if context.below_admin && !is_maintenance {
        vm::admin_only::refuse_changes(world, &changes)?;
    }
    let changes = incident::note(world, changes, context);
    let changes = task_steps::go_on(world, command, changes, context);
    Ok(network::end_with_nics(world, changes, context))
}

/// Decides about a command, without the next steps of tasks.
fn decide_alone(world: &World, command: &Command, context: &mut Context) -> Result<Changes, Rejection> {
    match command {
        Command::UpdateCluster { patch, expected_revision } => {
            cluster::update(world, patch, *expected_revision, context)
        }
        Command::HandOverPrimary { from, to } => {
            primary::hand_over(world, from.as_ref(), to.as_ref(), context)
        }
        Command::ReportPrimary { node, session, epoch, report } => {
            refuse_stale(world.node(node)?, *session)?;
            primary::reported(world, node, *epoch, *report, context)
        }
        Command::ElectPrimary { node, epoch, ending, reason } => {
            primary::elect(world, node, *epoch, *ending, reason, context)
        }
        Command::ReleasePrimary { epoch } => Ok(primary::released(world, *epoch, context)),
        Command::CallOffHandOver { epoch, reason } => Ok(primary::call_off(world, *epoch, reason, context)),
        Command::ConfirmNodeOff { node } => adopt::confirm_off(world, node, context),
        Command::BeginRestore { backup, cluster_id, revision, nodes } => {
            restore::begin_restore(world, backup, cluster_id, *revision, nodes, context)
        }
        Command::RestoreObjects { backup, objects } => {
            restore::restore_objects(world, backup, objects, context)
        }
        Command::EndRestore { backup } => restore::end_restore(world, backup, context),
        Command::CountGuests { node, session, incarnation, guests } => {
            adopt::count_guests(world, node, *session, *incarnation, guests, context)
        }
        Command::SetStandby { node, standby } => cluster::set_standby(world, node, *standby, context),
        Command::ReplaceVoter { dead, by } => cluster::replace_voter(world, dead, by, context),
        Command::BeginRecovery { recoveries, members } => {
            adopt::begin_recovery(world, *recoveries, members, context)
        }
        Command::RaiseLevel { leader } => Ok(cluster::raise_level(world, *leader, context)),
        Command::SettleUnfound => Ok(adopt::settle(world, context)),
        Command::CreateVm { name, spec } => vm::define::create(world, name, spec, None, context),
        Command::RedefineVm { name, spec, uid } => vm::define::create(world, name, spec, Some(*uid), context),
        Command::CreateVmWithUid { name, spec, uid } => {
            vm::define::refuse_taken_uid(world, name, *uid)?;
            vm::define::create(world, name, spec, Some(*uid), context)
        }
        Command::CloneVm { source, name, spec, start } => {
            vm::clone::request(world, (source, name), spec, *start, context)
        }
        Command::ExportVm { name } => vm::export::request(world, name, context),
        Command::FinishExport { task } => vm::export::finish(world, task, context),
        Command::RenewTransfer { task } => vm::export::renew(world, task, context),
        Command::ImportVm(plan) => vm::ahead::request(world, plan, context),
        Command::AdoptVm(plan) => vm::adoption::request(world, plan, context),
        Command::AdoptVolume(adoption) => storage::adoption::request(world, adoption, context),
        Command::ReleaseVolume { name } => storage::adoption::release(world, name, context),
        Command::FirmwareArrived { task, file } => vm::import::firmware_arrived(world, task, file, context),
        Command::BuildImage { name, spec, keep } => {
            vm::image_build::request(world, name, spec, *keep, context)
        }
        Command::UpdateVm { name, patch, expected_revision } => {
            vm::define::update(world, name, patch, *expected_revision, context)
        }
        Command::RenameVm { name, new_name, expected_revision } => {
            vm::define::rename(world, name, new_name, *expected_revision, context)
        }
        Command::DeleteVm { name, delete_volumes, expected_revision } => {
            let volumes = if *delete_volumes { OnRemoval::GoWhereMadeWithIt } else { OnRemoval::Stay };
            vm::define::delete(world, name, volumes, *expected_revision, context)
        }
        Command::DeleteVmAndAllVolumes { name, expected_revision } => {
            vm::define::delete(world, name, OnRemoval::Go, *expected_revision, context)
        }
        Command::StartVm { name, node } => vm::power::start(world, name, node.as_ref(), context),
        Command::ShutdownVm { name, grace_seconds } => {
            vm::power::shutdown(world, name, *grace_seconds, context)
        }
        Command::StopVm { name } => vm::power::stop(world, name, context),
        Command::RestartVm { name, grace_seconds } => {
            vm::power::restart(world, name, *grace_seconds, context)
        }
        Command::DisableVm { name, grace_seconds, force } => {
            vm::power::disable(world, name, *grace_seconds, *force, context)
        }
        Command::MigrateVm { name, node, method } => {
            relocate::migrate(world, name, node.as_ref(), *method, context)
        }
        Command::UnmigrateVm { name, method } => relocate::unmigrate(world, name, *method, context),
        Command::MoveVm { name, node, method } => {
            relocate::move_vm(world, name, node.as_ref(), *method, context)
        }
        Command::CreateVolume { name, spec } => storage::volume::create(world, name, spec, context),
        Command::MoveVolume { name, pool, expected_revision } => {
            storage::volume_move::request(world, name, pool, *expected_revision, context)
        }
        Command::UpdateVolume { name, protected, expected_revision } => {
            storage::volume::update(world, name, *protected, *expected_revision, context)
        }
        Command::RenameVolume { name, new_name, expected_revision } => {
            storage::volume::rename(world, name, new_name, *expected_revision, context)
        }
        Command::ResizeVolume { name, size_bytes, expected_revision } => {
            storage::volume::resize(world, name, *size_bytes, *expected_revision, context)
        }
        Command::DeleteVolume { name, expected_revision } => {
            storage::volume::delete(world, name, *expected_revision, context)
        }
        Command::ReplaceOsd { id, host, device, overwrite, boot_id } => {
            storage::osd_replace::request(world, *id, host, device, *overwrite, boot_id, context)
        }
        Command::AdvanceOsdReplacement { task, progress } => {
            Ok(storage::osd_replace::advance(world, task, progress, context))
        }
        Command::CreateVolumeSnapshot { volume, snapshot, description } => {
            let request = Request { description, ..Request::new(Act::Take, snapshot, None) };
            storage::snapshots::of_volume(world, volume, &request, context)
        }
        Command::DeleteVolumeSnapshot { volume, snapshot } => {
            storage::snapshots::of_volume(world, volume, &Request::new(Act::Delete, snapshot, None), context)
        }
        Command::RollBackVolume { volume, snapshot } => storage::snapshots::of_volume(
            world,
            volume,
            &Request::new(Act::RollBack, snapshot, None),
            context,
        ),
        Command::RenameVolumeSnapshot { volume, snapshot, new_name } => {
            storage::snapshot_names::of_volume(world, volume, snapshot, new_name, context)
        }
        Command::CreateVmSnapshot { vm, snapshot, memory, description } => {
            vm::snapshots::take(world, (vm, snapshot), *memory, description, context)
        }
        Command::DeleteVmSnapshot { vm, snapshot } => vm::snapshots::delete(world, vm, snapshot, context),
        Command::RollBackVm { vm, snapshot } => vm::snapshots::roll_back(world, vm, snapshot, context),
        Command::RollBackAndStartVm { vm, snapshot } => {
            vm::snapshots::roll_back_and_start(world, vm, snapshot, context)
        }
        Command::RenameVmSnapshot { vm, snapshot, new_name } => {
            storage::snapshot_names::of_vm(world, vm, snapshot, new_name, context)
        }
        Command::FlushNode { node, stop_unmovable } => drain::request(world, node, *stop_unmovable, context),
        Command::LeaveNode { node, session, within_seconds } => {
            leave::leave(world, node, *session, *within_seconds, context)
        }
        Command::ReadyNode { node, no_return } => {
            ready::refuse_during_turn(world, node)?;
            let changes = ready::ready(world, node, *no_return, context)?;
            ready::refuse_absent(world, node, context.now).map(|()| changes)
        }
        Command::BalanceCluster => balance::balance(world, context),
        Command::ShutDownCluster { grace_seconds } => shutdown::begin(world, *grace_seconds, context),
        Command::AdvanceBalance { task, plan } => Ok(balance::advance(world, task, plan, context)),
        Command::BeginUpgrade { options, nodes, sight } => {
            upgrade::begin(world, *options, nodes, sight, context)
        }
        Command::ResumeUpgrade { back } => upgrade::resume(world, *back, context),
        Command::NetworkChange(command) => network_change::decide(world, command, context),
        Command::ClusterTest(command) => cluster_test::decide(world, command, context),
        Command::CancelUpgrade => upgrade::cancel(world, context),
        Command::AdvanceUpgrade { sight } => Ok(upgrade_steps::advance(world, sight, context)),
        Command::CreateRule { name, spec } => rule::create(world, name, spec, context),
        Command::UpdateRule { name, spec, expected_revision } => {
            rule::update(world, name, spec, *expected_revision, context)
        }
        Command::DeleteRule { name, expected_revision } => rule::delete(world, name, *expected_revision),
        Command::CreateProfile { name, spec } => vm::profile::create(world, name, spec, context),
        Command::UpdateProfile { name, spec, expected_revision } => {
            vm::profile::update(world, name, spec, *expected_revision, context)
        }
        Command::DeleteProfile { name, expected_revision } => {
            vm::profile::delete(world, name, *expected_revision)
        }
        Command::Network(command) => network::decide(world, command, context),
        Command::Backup(command) => backup::decide(world, command, context),
        Command::Enrollment(command) => enrollment::decide(world, command, context),
        Command::UpdateNode { name, schedulable, on_return, isolation, on_shutdown, expected_revision } => {
            let patch = node::NodePatch {
                schedulable: *schedulable,
                on_return: *on_return,
                isolation: *isolation,
                on_shutdown: *on_shutdown,
            };
            node::update(world, name, &patch, *expected_revision, context)
        }
        Command::DeleteNode { name, expected_revision } => {
            node::delete(world, name, *expected_revision, context)
        }
        Command::SetNodeBmc { name, bmc, expected_revision } => {
            bmc::set(world, name, bmc, *expected_revision, context)
        }
        Command::OrderPower { node, order, force } => power::order(world, node, *order, *force, context),
        Command::ReportPower(report) => Ok(power::report(world, report, context)),
        Command::ClearNodeBmc { name, expected_revision } => {
            bmc::clear(world, name, *expected_revision, context)
        }
        Command::CreateApiToken { name, role, lifetime_seconds, description, secret_hash } => {
            token::create_api(world, name, *role, *lifetime_seconds, description, secret_hash, context)
        }
        Command::CreateJoinToken { name, lifetime_seconds, node, secret_hash } => {
            token::create_join(world, name, *lifetime_seconds, node.as_ref(), secret_hash, context)
        }
        Command::User { name, command } => user::decide(world, name, command, context),
        Command::CreateLinkToken { name, role, lifetime_seconds, description, secret_hash } => {
            token::create_link(world, name, *role, *lifetime_seconds, description, secret_hash, context)
        }
        Command::Provider(command) => provider::decide(world, command, context),
        Command::Notifier { name, command } => notifier::decide(world, name, command, context),
        Command::QuorumIsBack { lost, missing } => {
            Ok(incident::quorum_is_back(world, *lost, missing, context))
        }
        Command::AdvanceIncidents => Ok(incident::advance(world, context)),
        Command::RevokeToken { name } => token::revoke(world, name, context),
        Command::NoteCertificate { certificate, expires } => {
            certificate::note(world, certificate, *expires, context)
        }
        Command::RevokeCertificate { identity, serial, made } => {
            certificate::revoke(world, identity, serial, *made, context)
        }
        Command::RollAuthority(order) => authority::roll(world, order, context),
        Command::SealBmcAnew { node, old, new } => authority::seal_anew(world, node, old, new, context),
        Command::CreatePool { name, spec } => storage::pool::create(world, name, spec, context),
        Command::SetPoolNodes { name, nodes } => storage::pool::set_nodes(world, name, nodes, context),
        Command::DeletePool { name } => storage::pool::delete(world, name, context),
        Command::NoteOsdHosts(hosts) => storage::ceph::note_hosts(world, hosts, context),
        Command::SetCeph(new) => storage::ceph::set(world, new, context),
        Command::CephBegun { fsid } => storage::ceph::begun(world, *fsid, context),
        Command::SetCephLogin { old_keys, monitors, user, keys } => {
            storage::ceph::set_login(world, old_keys, monitors, user, keys, context)
        }
        Command::MoveCephHosts { nodes, to } => storage::ceph::move_hosts(world, nodes, *to, context),
        Command::SetCephRestart(restart) => storage::ceph::set_restart(world, restart.as_ref(), context),
        Command::ForgetCeph => storage::ceph::forget(world, context),
        Command::AddCephPool { name } => storage::ceph::add_pool(world, name, context),
        Command::RemoveCephPool { name } => storage::ceph::remove_pool(world, name, context),
        Command::SealCephAnew { old, new } => storage::ceph::seal_anew(world, old, new, context),
        Command::KeepNodeKeys { node, key_hashes } => {
            certificate::keep_keys(world, node, key_hashes, context)
        }
        Command::AckFault { name } => fault::ack(world, name, context),
        Command::CancelTask { name } => task::cancel(world, name, context),
        Command::FoundNode { name, address, member_id } => {
            node::found(world, name, address, *member_id, context)
        }
        Command::RedeemJoinToken { token, secret_hash, node, role, address, key_hash, standby } => {
            let joiner = token::Joiner { node, role: *role, address, key_hash, standby: *standby };
            token::redeem(world, token, secret_hash, &joiner, context)
        }
        Command::Report { node, session, vms, volumes, facts } => {
            report::report(world, node, *session, vms, volumes, facts.as_ref(), context)
        }
        Command::ReportGuard { node, session, after, guard } => {
            guard::reported(world, node, *session, *after, guard.as_ref(), context)
        }
        Command::SetReachability { node, reachability } => {
            node::set_reachability(world, node, *reachability, context)
        }
        Command::RecordLackOfAssignments { node } => report::lack_of_assignments(world, node, context),
        Command::SetNodeRole { node, role } => node::set_role(world, node, *role, context),
        Command::FenceNode { name, confirmed_off, force } => {
            fence::by_person(world, name, *confirmed_off, *force, context)
        }
        Command::EndFence { name } => fence::end(world, name, context),
        Command::ReleaseBrake => fence::release_brake(world, context),
        Command::Disarm { reason } => fence::disarm(world, reason, context),
        Command::Arm => fence::arm(world, context),
        Command::BeginFence { node, reason } => fence::begin(world, node, reason, context),
        Command::CallOffFence { node } => fence::call_off(world, node, context),
        Command::AcceptProof { node, epoch, kind } => fence::accept(world, node, *epoch, *kind, context),
        Command::FenceReturned { node } => fence::returned(world, node, context),
        Command::SetBrake { nodes } => fence::set_brake(world, nodes, context),
        Command::Recover => Ok(recovery::recover(world, context)),
        Command::RecoverBlocked { node, remedy, vms } => hang::recover(world, node, *remedy, vms, context),
        Command::RaiseFault { name, subject, message, help, affected } => {
            Ok(fault::raise(world, name, subject, message, help, affected, context))
        }
        Command::ClearFault { name } => Ok(fault::clear(world, name)),
        Command::AdvanceTask { name } => task::advance(world, name),
        Command::AssignVolumeWorker { name } => storage::worker::assign_worker(world, name, context),
        Command::Prune => Ok(task::prune(world, context)),
    }
}
