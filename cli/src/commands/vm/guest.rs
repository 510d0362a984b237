//! Commands that need the guest agent in a VM: addresses, passwords and SSH keys.

use std::collections::BTreeMap;

use pvc_proto::v1::{ChangeVmSshKeysRequest, ListGuestAddressesRequest, SetVmPasswordRequest, VmPhase};

use crate::args::guest::{Password, SshKeys};
use crate::args::vm::VmList;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::safe::shown_lines;
use crate::show::words::name;
use crate::{input, listing, show, spec};

/// Each guest whose agent hangs costs a timeout.
const GUESTS_PER_REQUEST: usize = 16;

/// Lists VMs with their addresses. Programs get the answers of the guests, by the names of their VMs.
pub async fn list(cx: &mut Context<'_>, list: &VmList) -> Result<(), Failure> {
    let vms = listing::fetch(cx, list).await?.vms;
    let running = vms.iter().filter(|vm| show::vm::phase(vm) == VmPhase::Running);
    let running: Vec<String> = running.map(|vm| name(vm.meta.as_ref()).to_owned()).collect();
    let mut guests = BTreeMap::new();
    for vms in running.chunks(GUESTS_PER_REQUEST) {
        let list = cx.call(ListGuestAddressesRequest { vms: vms.to_vec() }).await?;
        guests.extend(list.vms.into_iter().filter_map(|it| Some((it.vm, it.guest?))));
    }
    let names = || vms.iter().map(|vm| name(vm.meta.as_ref()).to_owned()).collect();
    cx.reply(&guests, |colour| show::vm::table_with_addresses(&vms, &guests, colour), names)
}

pub async fn set_password(cx: &mut Context<'_>, given: Password) -> Result<(), Failure> {
    let Password { vm, user, password_file, password_stdin } = given;
    let question = format!("New password of {user} in vm/{vm}: ");
    let from = input::Secret { file: password_file.as_deref(), stdin: password_stdin };
    let password = input::password(cx, &format!("vm/{vm}"), &question, from)?;
    let reply = cx.call(SetVmPasswordRequest { name: vm.clone(), user: user.clone(), password }).await?;
    cx.done(&reply, &vm, format!("vm/{vm}: {user} has a new password"))
}

pub async fn ssh_keys(cx: &mut Context<'_>, given: SshKeys) -> Result<(), Failure> {
    let add =
        given.add.iter().map(|file| spec::guest::new_keys(file)).collect::<Result<Vec<_>, _>>()?.concat();
    let remove =
        given.remove.iter().map(|file| spec::guest::keys(file)).collect::<Result<Vec<_>, _>>()?.concat();
    let reply =
        cx.call(ChangeVmSshKeysRequest { name: given.vm.clone(), user: given.user, add, remove }).await?;
    let lines: String = reply.keys.iter().map(|key| format!("{}\n", shown_lines(key))).collect();
    cx.reply(&reply, |_| lines, || vec![given.vm])
}
