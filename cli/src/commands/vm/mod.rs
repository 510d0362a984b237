//! `pvc vm`: commands that show VMs.

pub(super) mod clone;
pub(super) mod disk;
pub(super) mod edit;
pub(super) mod editor;
pub(super) mod export;
pub(super) mod guest;
pub(super) mod import;
pub(super) mod network;
pub(super) mod power;
pub(super) mod snapshot;

use pvc_proto::v1::{
    DumpVmRequest, GetVmGuestRequest, GetVmRequest, GetVmSeedRequest, ListVmsRequest, Power, RenameVmRequest,
    TailVmLogRequest, Vm, VmPhase, WatchVmsRequest,
};

use super::storage::volume;
use super::{history, logs};
use crate::args::vm::{PhaseWord, VmCommand, VmList};
use crate::call::request_id;
use crate::console;
use crate::context::Context;
use crate::failure::Failure;
use crate::listing::{self, Listing};
use crate::output;
use crate::show;
use crate::spec;

pub async fn run(cx: &mut Context<'_>, command: VmCommand) -> Result<(), Failure> {
    match command {
        VmCommand::Create(create) => edit::create(cx, *create).await,
        VmCommand::Define(define) => edit::define(cx, define).await,
        VmCommand::Modify(modify) => edit::modify(cx, modify).await,
        VmCommand::Meta(meta) => edit::meta(cx, meta).await,
        VmCommand::Tag(command) => edit::tag(cx, command).await,
        VmCommand::Vcpu(command) => edit::vcpu(cx, command).await,
        VmCommand::Memory(command) => edit::memory(cx, command).await,
        VmCommand::Network(command) => network::run(cx, command).await,
        VmCommand::List(list) if list.addresses => guest::list(cx, &list).await,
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
            let is_local = has_local_disks(cx, &reply).await;
            cx.reply(
                &reply,
                |colour| show::vm::page(&reply, guest.as_ref(), &used, is_local, colour),
                || vec![vm],
            )
        }
        VmCommand::Dump { vm, spec: true } => {
            let reply = get(cx, &vm).await?.spec.unwrap_or_default();
            let yaml = output::document(cx.io, spec::write_yaml(&reply)?);
            cx.reply(&reply, |_| yaml, || vec![vm])
        }
        VmCommand::Dump { vm, spec: false } => {
            let reply = cx.call(DumpVmRequest { name: vm.clone() }).await?;
            let xml = output::document(cx.io, format!("{}\n", reply.xml.trim_end()));
            cx.reply(&reply, |_| xml, || vec![vm])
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
        VmCommand::Reseed { vm } => edit::reseed(cx, vm).await,
        VmCommand::Console { vm, linger } => console::attach(cx, &vm, linger).await,
        VmCommand::Log { vm, lines, follow } => {
            let stream = cx.session()?.stream(TailVmLogRequest { name: vm, lines, follow }).await?;
            logs::print(cx, stream).await
        }
        VmCommand::Disk(command) => disk::disk(cx, command).await,
        VmCommand::Cd(command) => disk::cd(cx, command).await,
        VmCommand::Edit { vm } => editor::edit(cx, vm).await,
        VmCommand::Snapshot(command) => snapshot::run(cx, command).await,
        VmCommand::Clone(clone) => clone::run(cx, clone).await,
        VmCommand::Export(export) => export::run(cx, export).await,
        VmCommand::Import(import) => import::run(cx, import).await,
        VmCommand::Password(password) => guest::set_password(cx, password).await,
        VmCommand::SshKeys(keys) => guest::ssh_keys(cx, keys).await,
        command => power::run(cx, command).await,
    }
}

/// Fetches a VM.
pub(super) async fn get(cx: &mut Context<'_>, name: &str) -> Result<Vm, Failure> {
    cx.call(GetVmRequest { name: name.to_owned(), consistency: 0 }).await
}

/// Only people are shown that. A volume that can't be fetched does not count.
async fn has_local_disks(cx: &mut Context<'_>, vm: &Vm) -> bool {
    let Some(spec) = vm.spec.as_ref().filter(|_| cx.is_for_people()) else { return false };
    for disk in &spec.disks {
        let found = volume::get(cx, &disk.volume).await.ok().and_then(|found| found.spec);
        if found.is_some_and(|found| !found.node.is_empty()) {
            return true;
        }
    }
    false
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
        Some(PhaseWord::Blocked) => VmPhase::Blocked,
        Some(PhaseWord::ShuttingDown) => VmPhase::ShuttingDown,
        Some(PhaseWord::Migrating) => VmPhase::Migrating,
        Some(PhaseWord::Backoff) => VmPhase::Backoff,
        Some(PhaseWord::Failed) => VmPhase::Failed,
        Some(PhaseWord::Unknown) => VmPhase::Unknown,
        Some(PhaseWord::Deleting) => VmPhase::Deleting,
    }
}
