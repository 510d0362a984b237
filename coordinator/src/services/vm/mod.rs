//! `VmService`: VMs from the user's point of view. Consoles, logs and dumps come from a host: see `vm_host`.

pub(super) mod clone;
pub(super) mod create;
pub(super) mod document;
pub(super) mod host;
pub(super) mod image_build;
pub(super) mod list;
pub(super) mod saved;
pub(super) mod update;

use std::collections::BTreeSet;
use std::sync::Arc;

use pvc_model::change::Collection;
use pvc_model::network::conflict::client_network_of_nic;
use pvc_model::node::Reachability;
use pvc_model::{Command, Name, Node, Object, Rejection, Vm, World};
use pvc_proto::convert::{FieldPath, explanation, optional_migration_method, snapshot_view, vm_view};
use pvc_proto::v1;
use pvc_proto::v1::vm_service_server::VmService;
use tonic::{Request, Response, Status, Streaming};

use super::answers::Answers;
use super::caller::{Caller, Identified};
use super::objects::{Reply, Shown};
use super::shared::{Shared, description, name, optional_name, refuse, reply_name};
use crate::core::Change;
use host::Device;
use list::Filter;

pub struct Vms(pub Shared);

impl Vms {
    /// Commits a change of one VM and answers with the VM. With `validate_only` nothing is committed: the
    /// answer is the VM as it would be, with its current revision (0 if it does not exist yet).
    async fn change(
        &self,
        caller: &Caller,
        command: Command,
        request_id: &str,
        validate_only: bool,
    ) -> Result<Response<v1::Vm>, Status> {
        if validate_only {
            let now = self.0.world(v1::Consistency::Linearizable.into()).await?;
            let (then, mut vm) = self.preview(caller, &now, &command)?;
            if document::may_be_unusual(&now, &command) {
                document::refuse_mismatch(&now, &vm).map_err(refuse)?;
                document::ask_hosts(&self.0, &then, &vm).await?;
            }
            vm.meta.revision = now.vm_by_uid(vm.uid()).map_or(0, |old| old.meta.revision);
            return Ok(Response::new(vm_view(&then, &vm)));
        }
        let now = self.0.core.world();
        // Refusals by the cluster's own rules are ignored here, because `submit` reports them below. The
        // first attempt of this request may also have been committed already.
        if document::may_be_unusual(&now, &command)
            && let Ok((then, vm)) = self.preview(caller, &now, &command)
        {
            document::refuse_mismatch(&now, &vm).map_err(refuse)?;
            document::ask_hosts(&self.0, &then, &vm).await?;
        }
        let committed = self.0.submit(caller, command, request_id).await?;
        let vm = committed.world.vm(reply_name(&committed, Collection::Vms)?).map_err(refuse)?;
        Ok(Response::new(vm_view(&committed.world, vm)))
    }

    /// The world after the command, and the command's VM in it.
    fn preview(&self, caller: &Caller, now: &World, command: &Command) -> Result<(World, Vm), Status> {
        let changes = self.0.check(caller, now, command).map_err(refuse)?;
        let mut then = now.clone();
        then.apply(&changes, 0);
        let key = changes.reply.as_ref().filter(|key| key.collection == Collection::Vms);
        let key = key.ok_or_else(|| crate::status::internal("the decision has no reply"))?;
        let vm = Vm::clone(then.vm(&key.name).map_err(refuse)?);
        Ok((then, vm))
    }
}

pub(super) fn vm(text: &str) -> Result<Name, Status> {
    name("vm", "name", text)
}

fn snapshot(text: &str) -> Result<Name, Status> {
    name("snapshot", "snapshot", text)
}

fn node(text: &str) -> Result<Option<Name>, Status> {
    optional_name("node", "node", text)
}

fn method(vm: &Name, number: i32) -> Result<Option<pvc_model::vm::MigrationMethod>, Status> {
    let subject = format!("vm/{vm}");
    optional_migration_method(&FieldPath::new(&subject).field("method"), number).map_err(refuse)
}

/// Replaces descriptions of networks by their numbers. Text that is neither is refused when the spec is
/// parsed.
pub(super) fn numbered<'a>(
    world: &World,
    networks: impl Iterator<Item = &'a mut String>,
) -> Result<(), Rejection> {
    for text in networks {
        if let Some(vni) = client_network_of_nic(world, text)? {
            *text = vni.to_string();
        }
    }
    Ok(())
}

#[tonic::async_trait]
impl VmService for Vms {
    async fn list_vms(&self, request: Request<v1::ListVmsRequest>) -> Reply<v1::ListVmsResponse> {
        list::decoded(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn get_vm(&self, request: Request<v1::GetVmRequest>) -> Reply<v1::Vm> {
        let v1::GetVmRequest { name, consistency } = request.into_inner();
        self.0.get::<Vm>(&name, consistency).await
    }

    async fn explain_vm(&self, request: Request<v1::ExplainVmRequest>) -> Reply<v1::Explanation> {
        let request = request.into_inner();
        let vm = vm(&request.name)?;
        let world = self.0.world(request.consistency).await?;
        let vm = world.vm(&vm).map_err(refuse)?;
        Ok(Response::new(explanation(pvc_model::why::of_vm(&world, vm), world.revision)))
    }

    type WatchVmsStream = Answers<v1::VmChange>;

    async fn watch_vms(&self, request: Request<v1::WatchVmsRequest>) -> Reply<Self::WatchVmsStream> {
        let asked = request.into_inner();
        let filter = Filter::parse(&asked.name_filter, &asked.node, &asked.tags)?;
        self.0.watch(asked.start_revision, move |vm: &Vm| filter.matches(vm)).await
    }

    async fn create_vm(&self, request: Request<v1::CreateVmRequest>) -> Result<Response<v1::Vm>, Status> {
        let caller = Caller::of(&request)?;
        let request = request.into_inner();
        let command = create::command(&self.0, &caller, &request).await?;
        self.change(&caller, command, &request.request_id, request.validate_only).await
    }

    async fn clone_vm(&self, request: Request<v1::CloneVmRequest>) -> Reply<v1::Task> {
        let caller = Caller::of(&request)?;
        let world = self.0.world(v1::Consistency::Linearizable.into()).await?;
        self.0.start(request, |request| clone::command(&self.0, &world, &caller, &request)).await
    }

    async fn update_vm(&self, request: Request<v1::UpdateVmRequest>) -> Result<Response<v1::Vm>, Status> {
        let caller = Caller::of(&request)?;
        let request = request.into_inner();
        let command = update::command(&self.0.core.world(), &caller, &request)?;
        self.change(&caller, command, &request.request_id, request.validate_only).await
    }

    async fn rename_vm(&self, request: Request<v1::RenameVmRequest>) -> Reply<v1::Vm> {
        let caller = Caller::of(&request)?;
        let request = request.into_inner();
        let command = Command::RenameVm {
            name: vm(&request.name)?,
            new_name: name("vm", "new_name", &request.new_name)?,
            expected_revision: request.expected_revision,
        };
        self.change(&caller, command, &request.request_id, false).await
    }

    async fn delete_vm(&self, request: Request<v1::DeleteVmRequest>) -> Reply<v1::Task> {
        let command = |asked: v1::DeleteVmRequest| {
            let (name, expected_revision) = (vm(&asked.name)?, asked.expected_revision);
            Ok(if asked.delete_attached_volumes {
                Command::DeleteVmAndAllVolumes { name, expected_revision }
            } else {
                Command::DeleteVm { name, delete_volumes: asked.delete_volumes, expected_revision }
            })
        };
        self.0.start(request, command).await
    }

    async fn start_vm(&self, request: Request<v1::StartVmRequest>) -> Reply<v1::Task> {
        let command = |asked: v1::StartVmRequest| {
            Ok(Command::StartVm { name: vm(&asked.name)?, node: node(&asked.node)? })
        };
        self.0.start(request, command).await
    }

    async fn shutdown_vm(&self, request: Request<v1::ShutdownVmRequest>) -> Reply<v1::Task> {
        let command = |asked: v1::ShutdownVmRequest| {
            Ok(Command::ShutdownVm { name: vm(&asked.name)?, grace_seconds: asked.grace_seconds })
        };
        self.0.start(request, command).await
    }

    async fn stop_vm(&self, request: Request<v1::StopVmRequest>) -> Reply<v1::Task> {
        self.0.start(request, |asked| Ok(Command::StopVm { name: vm(&asked.name)? })).await
    }

    async fn restart_vm(&self, request: Request<v1::RestartVmRequest>) -> Reply<v1::Task> {
        let command = |asked: v1::RestartVmRequest| {
            Ok(Command::RestartVm { name: vm(&asked.name)?, grace_seconds: asked.grace_seconds })
        };
        self.0.start(request, command).await
    }

    async fn disable_vm(&self, request: Request<v1::DisableVmRequest>) -> Reply<v1::Task> {
        let command = |asked: v1::DisableVmRequest| {
            Ok(Command::DisableVm {
                name: vm(&asked.name)?,
                grace_seconds: asked.grace_seconds,
                force: asked.force,
            })
        };
        self.0.start(request, command).await
    }

    async fn migrate_vm(&self, request: Request<v1::MigrateVmRequest>) -> Reply<v1::Task> {
        let command = |asked: v1::MigrateVmRequest| {
            let name = vm(&asked.name)?;
            let method = method(&name, asked.method)?;
            Ok(Command::MigrateVm { name, node: node(&asked.node)?, method })
        };
        self.0.start(request, command).await
    }

    async fn unmigrate_vm(&self, request: Request<v1::UnmigrateVmRequest>) -> Reply<v1::Task> {
        let command = |asked: v1::UnmigrateVmRequest| {
            let name = vm(&asked.name)?;
            let method = method(&name, asked.method)?;
            Ok(Command::UnmigrateVm { name, method })
        };
        self.0.start(request, command).await
    }

    async fn move_vm(&self, request: Request<v1::MoveVmRequest>) -> Reply<v1::Task> {
        let command = |asked: v1::MoveVmRequest| {
            let vm = vm(&asked.name)?;
            let method = method(&vm, asked.method)?;
            Ok(Command::MoveVm { name: vm, node: node(&asked.node)?, method })
        };
        self.0.start(request, command).await
    }

    async fn dump_vm(&self, request: Request<v1::DumpVmRequest>) -> Reply<v1::DumpVmResponse> {
        let vm = vm(&request.get_ref().name)?;
        Ok(Response::new(host::dump(&self.0, &Identified::of(&request)?, &vm).await?))
    }

    type TailVmLogStream = Answers<v1::LogChunk>;

    async fn tail_vm_log(&self, request: Request<v1::TailVmLogRequest>) -> Reply<Self::TailVmLogStream> {
        let caller = Identified::of(&request)?;
        let request = request.into_inner();
        let vm = vm(&request.name)?;
        Ok(Response::new(host::log(&self.0, &caller, &vm, request.lines, request.follow).await?))
    }

    type ConsoleStream = Answers<v1::ConsoleOutput>;

    async fn console(&self, request: Request<Streaming<v1::ConsoleInput>>) -> Reply<Self::ConsoleStream> {
        Ok(Response::new(
            host::connect(&self.0, &Identified::of(&request)?, Device::Console, request.into_inner()).await?,
        ))
    }

    type ScreenStream = Answers<v1::ConsoleOutput>;

    async fn screen(&self, request: Request<Streaming<v1::ConsoleInput>>) -> Reply<Self::ScreenStream> {
        Ok(Response::new(
            host::connect(&self.0, &Identified::of(&request)?, Device::Screen, request.into_inner()).await?,
        ))
    }

    async fn get_vm_seed(&self, request: Request<v1::GetVmSeedRequest>) -> Reply<v1::VmSeed> {
        let vm = vm(&request.get_ref().name)?;
        Ok(Response::new(host::seed(&self.0, &Identified::of(&request)?, &vm).await?))
    }

    async fn list_vm_snapshots(
        &self,
        request: Request<v1::ListVmSnapshotsRequest>,
    ) -> Reply<v1::VmSnapshots> {
        let request = request.into_inner();
        let world = self.0.world(request.consistency).await?;
        let snapshots = world.snapshots_of(world.vm(&vm(&request.vm)?).map_err(refuse)?);
        Ok(Response::new(v1::VmSnapshots { snapshots: snapshots.iter().map(snapshot_view).collect() }))
    }

    async fn create_vm_snapshot(&self, request: Request<v1::CreateVmSnapshotRequest>) -> Reply<v1::Task> {
        let command = |asked: v1::CreateVmSnapshotRequest| {
            let (vm, snapshot) = (vm(&asked.vm)?, snapshot(&asked.snapshot)?);
            Ok(Command::CreateVmSnapshot {
                vm,
                snapshot,
                memory: asked.memory,
                description: description(&asked.description)?,
            })
        };
        self.0.start(request, command).await
    }

    async fn rename_vm_snapshot(&self, request: Request<v1::RenameVmSnapshotRequest>) -> Reply<v1::Vm> {
        let command = |asked: v1::RenameVmSnapshotRequest| {
            let (vm, new_name) = (vm(&asked.vm)?, snapshot(&asked.new_name)?);
            Ok(Command::RenameVmSnapshot { vm, snapshot: snapshot(&asked.snapshot)?, new_name })
        };
        self.0.change::<Vm, _>(request, command).await
    }

    async fn delete_vm_snapshot(&self, request: Request<v1::DeleteVmSnapshotRequest>) -> Reply<v1::Task> {
        let command = |asked: v1::DeleteVmSnapshotRequest| {
            Ok(Command::DeleteVmSnapshot { vm: vm(&asked.vm)?, snapshot: snapshot(&asked.snapshot)? })
        };
        self.0.start(request, command).await
    }

    async fn roll_back_vm(&self, request: Request<v1::RollBackVmRequest>) -> Reply<v1::Task> {
        let command = |asked: v1::RollBackVmRequest| {
            let (vm, snapshot) = (vm(&asked.vm)?, snapshot(&asked.snapshot)?);
            Ok(if asked.start {
                Command::RollBackAndStartVm { vm, snapshot }
            } else {
                Command::RollBackVm { vm, snapshot }
            })
        };
        self.0.start(request, command).await
    }

    async fn get_vm_guest(&self, request: Request<v1::GetVmGuestRequest>) -> Reply<v1::VmGuest> {
        let vm = vm(&request.into_inner().name)?;
        Ok(Response::new(host::ask_guest(&self.0, &vm).await?))
    }

    async fn change_vm_ssh_keys(&self, request: Request<v1::ChangeVmSshKeysRequest>) -> Reply<v1::VmSshKeys> {
        host::change_ssh_keys(&self.0, &Identified::of(&request)?, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn set_vm_password(
        &self,
        request: Request<v1::SetVmPasswordRequest>,
    ) -> Reply<v1::SetVmPasswordResponse> {
        Ok(Response::new(
            host::set_password(&self.0, &Identified::of(&request)?, request.into_inner()).await?,
        ))
    }
}

impl Shown for Vm {
    type Message = v1::Vm;

    fn message(_: &Shared, world: &World, vm: &Self) -> v1::Vm {
        vm_view(world, vm)
    }

    fn named<'w>(world: &'w World, name: &Name) -> Result<&'w Arc<Self>, Rejection> {
        let by_uid = || world.vm_by_uid(name.as_str().parse().ok()?);
        world.vm(name).or_else(|missing| by_uid().ok_or(missing))
    }

    /// VMs whose displayed state changes because their node became silent or is heard again. VMs that have changed
    /// themselves are sent anyway.
    fn touched(world: &World, changes: &[Change]) -> Vec<Arc<Self>> {
        let silent = |object: &Option<Object>| match object {
            Some(Object::Node(node)) => is_silent(node),
            _ => true,
        };
        let nodes: BTreeSet<&Name> = changes
            .iter()
            .filter(|change| {
                change.key.collection == Collection::Nodes && silent(&change.old) != silent(&change.new)
            })
            .map(|change| &change.key.name)
            .collect();
        if nodes.is_empty() {
            return Vec::new();
        }
        let told: BTreeSet<&Name> =
            changes.iter().filter(|c| c.key.collection == Collection::Vms).map(|c| &c.key.name).collect();
        let placed = nodes.into_iter().flat_map(|node| world.vms_placed_on(node));
        placed.filter(|vm| !told.contains(&vm.meta.name)).cloned().collect()
    }
}

fn is_silent(node: &Node) -> bool {
    node.status.reachability == Reachability::Unreachable
}
