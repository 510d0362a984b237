//! `pvc vm`: commands that show VMs.

use pvc_proto::v1::{
    DumpVmRequest, GetVmGuestRequest, GetVmRequest, GetVmSeedRequest, ListVmsRequest, Power, RenameVmRequest,
    TailVmLogRequest, Vm, VmPhase, WatchVmsRequest,
};

use super::{
    history, logs, vm_copy, vm_disk, vm_edit, vm_editor, vm_guest, vm_import, vm_network, vm_power,
    vm_snapshot, volume,
};
use crate::args::vm::{PhaseWord, VmCommand, VmList};
use crate::call::request_id;
use crate::console;
use crate::context::Context;
use crate::failure::Failure;
use crate::listing::{self, Listing};
use crate::show;
use crate::spec::written;

pub async fn run(cx: &mut Context<'_>, command: VmCommand) -> Result<(), Failure> {
    match command {
        VmCommand::Create(create) => vm_edit::create(cx, *create).await,
        VmCommand::Define(define) => vm_edit::define(cx, define).await,
        VmCommand::Modify(modify) => vm_edit::modify(cx, modify).await,
        VmCommand::Meta(meta) => vm_edit::meta(cx, meta).await,
        VmCommand::Tag(command) => vm_edit::tag(cx, command).await,
        VmCommand::Vcpu(command) => vm_edit::vcpu(cx, command).await,
        VmCommand::Memory(command) => vm_edit::memory(cx, command).await,
        VmCommand::Network(command) => vm_network::run(cx, command).await,
        VmCommand::List(list) if list.addresses => vm_guest::list(cx, &list).await,
        VmCommand::List(list) => listing::run(cx, &list, list.watch).await,
        VmCommand::Info { vm } => {
            let reply = get(cx, &vm).await?;
            // Only people are shown what the guest says. Many guests have no agent that answers.
            let runs = cx.is_for_people() && show::vm::phase(&reply) == VmPhase::Running;
            let guest = if runs { cx.call(GetVmGuestRequest { name: vm.clone() }).await.ok() } else { None };
            let mut used = Vec::new();
            for disk in reply.spec.iter().flat_map(|spec| &spec.disks) {
                if !disk.cdrom {
                    used.extend(
                        volume::usage(cx, &disk.volume)
                            .await
                            .map(|words| format!("{}: {words}", disk.volume)),
                    );
                }
            }
            cx.reply(&reply, |colour| show::vm::page(&reply, guest.as_ref(), &used, colour), || vec![vm])
        }
        VmCommand::Dump { vm, spec: true } => {
            let reply = get(cx, &vm).await?.spec.unwrap_or_default();
            let yaml = written::yaml(&reply)?;
            cx.reply(&reply, |_| yaml, || vec![vm])
        }
        VmCommand::Dump { vm, spec: false } => {
            let reply = cx.call(DumpVmRequest { name: vm.clone() }).await?;
            cx.reply(&reply, |_| format!("{}\n", reply.xml.trim_end()), || vec![vm])
        }
        VmCommand::Fit { vm } => super::planning::fit(cx, vm).await,
        VmCommand::History { vm, newest } => history::run(cx, format!("vm/{vm}"), newest).await,
        VmCommand::Rename { vm, new_name, expected } => {
            let request = RenameVmRequest {
                name: vm.clone(),
                new_name: new_name.clone(),
                expected_revision: expected.expected_revision,
                request_id: request_id(),
            };
            let reply = cx.call(request).await?;
            cx.done(&reply, &new_name, format!("vm/{vm} is now vm/{new_name}"))
        }
        VmCommand::Screen(screen) => crate::screen::run(cx, screen).await,
        VmCommand::Seed { vm } => {
            let seed = cx.call(GetVmSeedRequest { name: vm.clone() }).await?;
            cx.reply(&seed, |_| show::vm::seed(&seed), || vec![vm])
        }
        VmCommand::Reseed { vm } => vm_edit::reseed(cx, vm).await,
        VmCommand::Console { vm, linger } => console::attach(cx, &vm, linger).await,
        VmCommand::Log { vm, lines, follow } => {
            let stream = cx.session()?.stream(TailVmLogRequest { name: vm, lines, follow }).await?;
            logs::print(cx, stream).await
        }
        VmCommand::Disk(command) => vm_disk::disk(cx, command).await,
        VmCommand::Cd(command) => vm_disk::cd(cx, command).await,
        VmCommand::Edit { vm } => vm_editor::edit(cx, vm).await,
        VmCommand::Snapshot(command) => vm_snapshot::run(cx, command).await,
        VmCommand::Clone(clone) => vm_copy::clone(cx, clone).await,
        VmCommand::Export(export) => vm_copy::export(cx, export).await,
        VmCommand::Import(import) => vm_import::run(cx, import).await,
        VmCommand::Password(password) => vm_guest::set_password(cx, password).await,
        VmCommand::SshKeys(keys) => vm_guest::ssh_keys(cx, keys).await,
        command => vm_power::run(cx, command).await,
    }
}

/// Fetches a VM.
pub(super) async fn get(cx: &mut Context<'_>, name: &str) -> Result<Vm, Failure> {
    cx.call(GetVmRequest { name: name.to_owned(), consistency: 0 }).await
}

impl Listing for VmList {
    type Request = ListVmsRequest;
    type Watch = WatchVmsRequest;

    fn request(&self) -> ListVmsRequest {
        ListVmsRequest {
            name_filter: self.limit.clone().unwrap_or_default(),
            node: self.node.clone().unwrap_or_default(),
            phase: phase_of(self.state) as i32,
            desired: match self.state {
                Some(PhaseWord::Disabled) => Power::Disabled,
                _ => Power::Unspecified,
            } as i32,
            tags: self.tags.clone(),
            negate: self.negate,
            ..Default::default()
        }
    }

    fn watch(&self, start_revision: u64) -> Option<WatchVmsRequest> {
        // Without a filter: a VM that no longer matches the list's filter must also trigger an update.
        Some(WatchVmsRequest { start_revision, ..Default::default() })
    }

    fn table(vms: &[&Vm], colour: bool) -> String {
        show::vm::table(vms, colour)
    }
}

fn phase_of(word: Option<PhaseWord>) -> VmPhase {
    match word {
        None => VmPhase::Unspecified,
        Some(PhaseWord::Stopped | PhaseWord::Disabled) => VmPhase::Stopped,
        Some(PhaseWord::Pending) => VmPhase::Pending,
        Some(PhaseWord::Starting) => VmPhase::Starting,
        Some(PhaseWord::Running) => VmPhase::Running,
        Some(PhaseWord::ShuttingDown) => VmPhase::ShuttingDown,
        Some(PhaseWord::Migrating) => VmPhase::Migrating,
        Some(PhaseWord::Backoff) => VmPhase::Backoff,
        Some(PhaseWord::Failed) => VmPhase::Failed,
        Some(PhaseWord::Unknown) => VmPhase::Unknown,
        Some(PhaseWord::Deleting) => VmPhase::Deleting,
    }
}
