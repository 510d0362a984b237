//! `pvc vm`: commands that define VMs and change their specs.

use pvc_proto::FieldMask;
use pvc_proto::v1::{CreateVmRequest, StartVmRequest, TaskState, UpdateVmRequest, Vm, VmSpec};

use super::{get, has_local_disks};
use crate::args::guest::Create;
use crate::args::vm::Define;
use crate::args::vm_edit::{MemoryCommand, Meta, Modify, TagCommand, VcpuCommand};
use crate::call::request_id;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::follow;
use crate::input::{self, Given};
use crate::ready;
use crate::show;
use crate::spec;
use crate::spec::changes::{Change, between};
use crate::spec::flags::{method_of, pair};
use crate::spec::size::show_mib;

pub async fn define(cx: &mut Context<'_>, define: Define) -> Result<(), Failure> {
    // The Python PVC takes a file in the place of the name.
    if define.xml.is_none() && define.vm.ends_with(".xml") && std::path::Path::new(&define.vm).is_file() {
        return Err(Failure::usage(&define.vm, "it is a file, not the VM's name")
            .help("pvc vm define NAME --xml FILE"));
    }
    let (vm, sentence) = defined(cx, &define, false).await?;
    cx.done(&vm, &define.vm, sentence)
}

pub async fn create(cx: &mut Context<'_>, create: Create) -> Result<(), Failure> {
    let define = &create.define;
    let name = define.vm.clone();
    let (vm, sentence) = defined(cx, define, define.file.is_none() && define.xml.is_none()).await?;
    if !create.start {
        return cx.done(&vm, &name, sentence);
    }
    let request = StartVmRequest { name: name.clone(), node: String::new(), request_id: request_id() };
    let task = cx.call(request).await?;
    let task = follow::to_its_end(cx, show::words::name(task.meta.as_ref())).await?;
    if task.state() != TaskState::Succeeded {
        return follow::outcome(cx, &task);
    }
    let set_up = if create.wait { ready::set_up(cx, &name).await? } else { String::new() };
    let vm = get(cx, &name).await?;
    let sentence = format!("vm/{name} runs on {}{set_up}", show::vm::node(&vm));
    cx.done(&vm, &name, sentence)
}

/// Increases the number by which cloud-init recognises that it has already set the system up.
pub async fn reseed(cx: &mut Context<'_>, name: String) -> Result<(), Failure> {
    let vm = get(cx, &name).await?;
    let cloud_init = vm.spec.unwrap_or_default().cloud_init;
    let Some(mut cloud_init) = cloud_init else {
        let failure =
            Failure::new(Exit::Refused, format!("vm/{name}"), "it has no seed disk").rule("vm-has-seed");
        return Err(failure.help("the operating system must come from an image with cloud-init"));
    };
    cloud_init.generation += 1;
    let request = UpdateVmRequest {
        name: name.clone(),
        changed_spec: Some(VmSpec { cloud_init: Some(cloud_init), ..VmSpec::default() }),
        update_mask: Some(FieldMask { paths: vec!["cloud_init.generation".to_owned()] }),
        expected_revision: vm.meta.map_or(0, |meta| meta.revision),
        ..UpdateVmRequest::default()
    };
    let vm = send(cx, request).await?;
    cx.done(&vm, &name, format!("vm/{name} sets itself up again at its next start"))
}

/// Defines the VM, or checks whether that would be possible. Also returns what has happened.
async fn defined(
    cx: &mut Context<'_>,
    define: &Define,
    apply_defaults: bool,
) -> Result<(Vm, String), Failure> {
    let mut uuid = String::new();
    let (mut vm_spec, origin) = match (&define.file, &define.xml) {
        (Some(path), _) => {
            let Given { text, origin } = input::read(cx, path)?;
            (spec::read_yaml(&text, &origin)?, origin)
        }
        (None, Some(path)) => {
            let Given { text, origin } = input::read(cx, path)?;
            let domain = spec::xml::read(&text)
                .map_err(|e| Failure::usage(&origin, e.to_string()).rule("xml-must-be-a-domain"))?;
            uuid = if define.uuid.is_none() { domain.uuid } else { String::new() };
            let vm_spec = VmSpec {
                vcpus: domain.vcpus.unwrap_or(1),
                memory_mib: domain.memory_mib.unwrap_or(0),
                raw_xml: text,
                ..VmSpec::default()
            };
            (vm_spec, origin)
        }
        (None, None) => (VmSpec::default(), format!("vm/{}", define.vm)),
    };
    spec::flags::apply(&define.spec, &mut vm_spec)?;
    spec::guest::apply(cx, &define.vm, &define.guest, &mut vm_spec)?;
    if define.profiles.is_empty() {
        spec::guest::require_image(&define.guest)?;
    }
    if define.profiles.is_empty() && !apply_defaults {
        spec::require(&vm_spec, &origin)?;
    }
    let variables = define.variables.iter().map(|text| {
        let (name, value) = pair(text, "--var")?;
        Ok((name.to_owned(), value.to_owned()))
    });

    let session = cx.session()?;
    let request = session.ask(CreateVmRequest {
        copy: None,
        uid: define.uuid.clone().unwrap_or_default(),
        apply_defaults,
        name: define.vm.clone(),
        spec: Some(vm_spec),
        validate_only: define.dry_run,
        request_id: request_id(),
        profiles: define.profiles.clone(),
        variables: variables.collect::<Result<_, Failure>>()?,
    });
    let vm = session.vms().create_vm(request).await?.into_inner();
    let disks = vm.spec.as_ref().map_or(&[][..], |spec| &spec.disks);
    super::disk::note_existing(cx, &vm, disks).await;
    let now = vm.meta.as_ref().map(|meta| meta.uid.as_str()).unwrap_or_default();
    let other = if uuid.is_empty() || uuid == now {
        String::new()
    } else {
        // A dry run stores nothing: the real command generates another UUID.
        let now = if define.dry_run { "a new one" } else { now };
        format!("; another VM has the UUID {uuid}, so this one's is {now}")
    };
    let sentence = if define.dry_run {
        format!("vm/{} could be defined{other}", define.vm)
    } else {
        format!("vm/{} defined{other}", define.vm)
    };
    Ok((vm, sentence))
}

pub async fn modify(cx: &mut Context<'_>, modify: Modify) -> Result<(), Failure> {
    let mut request = UpdateVmRequest {
        name: modify.vm.clone(),
        vcpus: modify.vcpus,
        memory_mib: modify.memory,
        add_tags: modify.add_tag.clone(),
        remove_tags: modify.remove_tag.clone(),
        remove_meta: modify.unset.clone(),
        expected_revision: modify.expected.expected_revision,
        newest_machine: modify.newest_machine,
        ..UpdateVmRequest::default()
    };
    set_notes(cx, &mut request, &modify.set)?;
    if !modify.field.is_empty() {
        let (changed, mask) = spec::fields::read(&modify.field)?;
        (request.changed_spec, request.update_mask) = (Some(changed), Some(mask));
    }
    if let Some(path) = &modify.file {
        let Given { text, origin } = input::read(cx, path)?;
        let vm_spec = spec::read_yaml(&text, &origin)?;
        spec::require(&vm_spec, &origin)?;
        request.spec = Some(vm_spec);
    }
    if request.spec.is_none() && !modify.dry_run {
        return update(cx, request).await;
    }
    let old = get(cx, &modify.vm).await?;
    // Update exactly the revision that was compared. The update fails if someone else has changed the VM since.
    if request.expected_revision == 0 {
        request.expected_revision = old.meta.as_ref().map_or(0, |meta| meta.revision);
    }
    let checked = send(cx, UpdateVmRequest { validate_only: true, ..request.clone() }).await?;
    let is_same = (&old.spec, old.spec_generation) == (&checked.spec, checked.spec_generation);
    let new_spec = checked.spec.clone().unwrap_or_default();
    let changes = between(&old.spec.unwrap_or_default(), &new_spec, request.spec.as_ref())?;
    if modify.dry_run || is_same {
        let sentence = match changes.is_empty() {
            true => format!("vm/{} already has these settings", modify.vm),
            false => format!("vm/{} could be changed:{}", modify.vm, lines(&changes)),
        };
        return cx.done(&checked, &modify.vm, sentence);
    }
    let lost: Vec<Change> = changes.into_iter().filter(|one| matches!(one, Change::Removed(_))).collect();
    if !lost.is_empty() {
        let subject = format!("vm/{}", modify.vm);
        cx.confirm(&subject, &format!("{subject} loses what the file does not contain:{}\n", lines(&lost)))?;
    }
    update(cx, request).await
}

fn lines(changes: &[Change]) -> String {
    changes.iter().map(|change| format!("\n  {change}")).collect()
}

pub async fn meta(cx: &mut Context<'_>, meta: Meta) -> Result<(), Failure> {
    if meta.only_shows() {
        let vm = get(cx, &meta.vm).await?;
        let is_local = has_local_disks(cx, &vm).await;
        return cx.reply(&vm, |colour| show::vm::settings(&vm, is_local, colour), || vec![meta.vm]);
    }
    let limit = meta.node_limit.as_deref();
    let mut request = UpdateVmRequest {
        name: meta.vm.clone(),
        remove_meta: meta.unset.clone(),
        migration_method: meta.migration_method.map(|method| method_of(Some(method)) as i32),
        migration_max_downtime_ms: meta.max_downtime,
        node_limit: limit.map(nodes_of).unwrap_or_default(),
        set_node_limit: limit.is_some(),
        priority: meta.priority,
        recover: meta.recover,
        expected_revision: meta.expected.expected_revision,
        ..UpdateVmRequest::default()
    };
    set_notes(cx, &mut request, &meta.set)?;
    update(cx, request).await
}

fn nodes_of(list: &str) -> Vec<String> {
    list.split(',').map(str::trim).filter(|node| !node.is_empty()).map(str::to_owned).collect()
}

pub async fn tag(cx: &mut Context<'_>, command: TagCommand) -> Result<(), Failure> {
    match command {
        TagCommand::Get { vm } => {
            let reply = get(cx, &vm).await?;
            let tags = reply.spec.as_ref().map_or(Vec::new(), |vm_spec| vm_spec.tags.clone());
            let lines: String = tags.iter().map(|tag| format!("{tag}\n")).collect();
            cx.reply(&reply, |_| lines, || tags)
        }
        TagCommand::Add { vm, tags } => {
            update(cx, UpdateVmRequest { name: vm, add_tags: tags, ..UpdateVmRequest::default() }).await
        }
        TagCommand::Remove { vm, tags } => {
            update(cx, UpdateVmRequest { name: vm, remove_tags: tags, ..UpdateVmRequest::default() }).await
        }
    }
}

pub async fn vcpu(cx: &mut Context<'_>, command: VcpuCommand) -> Result<(), Failure> {
    match command {
        VcpuCommand::Get { vm } => {
            let reply = get(cx, &vm).await?;
            let count = reply.spec.as_ref().map_or(0, |vm_spec| vm_spec.vcpus);
            cx.reply(&reply, |_| format!("{count}\n"), || vec![vm])
        }
        VcpuCommand::Set { vm, count } => {
            let request = UpdateVmRequest { name: vm, vcpus: Some(count), ..UpdateVmRequest::default() };
            update(cx, request).await
        }
    }
}

pub async fn memory(cx: &mut Context<'_>, command: MemoryCommand) -> Result<(), Failure> {
    match command {
        MemoryCommand::Get { vm } => {
            let reply = get(cx, &vm).await?;
            let mib = reply.spec.as_ref().map_or(0, |vm_spec| vm_spec.memory_mib);
            cx.reply(&reply, |_| format!("{}\n", show_mib(mib)), || vec![vm])
        }
        MemoryCommand::Set { vm, size } => {
            let request = UpdateVmRequest { name: vm, memory_mib: Some(size), ..UpdateVmRequest::default() };
            update(cx, request).await
        }
    }
}

async fn update(cx: &mut Context<'_>, request: UpdateVmRequest) -> Result<(), Failure> {
    let name = request.name.clone();
    let vm = send(cx, request).await?;
    let sentence = changed(&name, &vm);
    cx.done(&vm, &name, sentence)
}

pub(in crate::commands) async fn send(cx: &mut Context<'_>, request: UpdateVmRequest) -> Result<Vm, Failure> {
    let session = cx.session()?;
    let request = session.ask(UpdateVmRequest { request_id: request_id(), ..request });
    Ok(session.vms().update_vm(request).await?.into_inner())
}

/// Describes the change and when it takes effect.
fn changed(name: &str, vm: &Vm) -> String {
    format!("vm/{name} changed{}", when(name, vm))
}

/// Says that changes wait for a restart. They may be earlier ones, so it does not say which. Empty: none waits.
pub(in crate::commands) fn when(name: &str, vm: &Vm) -> String {
    if vm.status.as_ref().is_some_and(|status| status.restart_pending) {
        format!("; some of its settings wait for its next start (pvc vm restart {name})")
    } else {
        String::new()
    }
}

fn set_notes(cx: &mut Context<'_>, request: &mut UpdateVmRequest, notes: &[String]) -> Result<(), Failure> {
    for text in notes {
        let (key, value) = pair(text, "--set")?;
        if spec::fields::is_field(key) && !cx.global.quiet {
            let vm = &request.name;
            cx.io.note(format!(
                "--set sets a note. To set the field {key} of the spec: pvc vm modify {vm} --field {text}"
            ));
        }
        request.set_meta.insert(key.to_owned(), value.to_owned());
    }
    Ok(())
}
