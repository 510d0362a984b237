//! `pvc vm snapshot`.

use pvc_proto::v1::{
    CreateVmSnapshotRequest, DeleteVmSnapshotRequest, ListVmSnapshotsRequest, RenameVmSnapshotRequest,
    RollBackVmRequest,
};

use crate::args::vm_copy::SnapshotCommand;
use crate::call::request_id;
use crate::commands::question;
use crate::context::Context;
use crate::failure::Failure;
use crate::follow;
use crate::show;

pub async fn run(cx: &mut Context<'_>, command: SnapshotCommand) -> Result<(), Failure> {
    let (task, wait) = match command {
        SnapshotCommand::Add { vm, snapshot, memory, description, wait } => {
            let description = description.unwrap_or_default();
            let request =
                CreateVmSnapshotRequest { vm, snapshot, memory, description, request_id: request_id() };
            (cx.call(request).await?, wait)
        }
        SnapshotCommand::RollBack { vm, snapshot, start, wait } => {
            let subject = format!("vm/{vm}");
            let snapshots = cx.call(ListVmSnapshotsRequest { vm: vm.clone(), consistency: 0 }).await;
            let mut known = snapshots.map(|all| all.snapshots).unwrap_or_default().into_iter();
            let taken =
                known.find(|it| it.name == snapshot).map(|it| show::volume::taken(&it)).unwrap_or_default();
            let loss = format!(
                "all changes of the disks and settings of {subject} since snapshot {snapshot}{taken} are lost"
            );
            question::confirm(cx, &subject, &loss).await?;
            (cx.call(RollBackVmRequest { vm, snapshot, start, request_id: request_id() }).await?, wait)
        }
        SnapshotCommand::Remove { vm, snapshot, wait } => {
            let loss = format!("snapshot {snapshot} of vm/{vm} is deleted");
            question::confirm(cx, &format!("vm/{vm}@{snapshot}"), &loss).await?;
            let request = DeleteVmSnapshotRequest { vm, snapshot, request_id: request_id() };
            (cx.call(request).await?, wait)
        }
        SnapshotCommand::Rename { vm, snapshot, new_name } => {
            let sentence = format!("snapshot {snapshot} of vm/{vm} is now {new_name}");
            let request =
                RenameVmSnapshotRequest { vm: vm.clone(), snapshot, new_name, request_id: request_id() };
            let renamed = cx.call(request).await?;
            return cx.done(&renamed, &vm, sentence);
        }
        SnapshotCommand::List { vm } => return list(cx, vm).await,
    };
    follow::finish(cx, task, wait).await
}

async fn list(cx: &mut Context<'_>, vm: String) -> Result<(), Failure> {
    let snapshots = cx.call(ListVmSnapshotsRequest { vm, consistency: 0 }).await?.snapshots;
    let names = || snapshots.iter().map(|snapshot| snapshot.name.clone()).collect();
    cx.reply(&snapshots, |colour| show::volume::vm_snapshots(&snapshots, colour), names)
}
