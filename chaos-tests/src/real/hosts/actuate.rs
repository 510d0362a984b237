//! Converts events and administrators' commands into arguments for `pvc-local` and `pvc`.

use anyhow::{Result, bail};
use pvc_model::Command;
use pvc_model::rule::{RuleKind, Strength};

use super::observe::Sight;
use super::{INITRAMFS, KERNEL, Place, SHARED};
use crate::scenario::event::{BmcState, Event};
use crate::scenario::{AdminCommand, Guest, Hosts};
use pvc_coordinator::core::power::BmcFault;

/// Memory of a guest. It is small because all hosts share the machine's memory.
const MEMORY: &str = "64M";
const SMALL_MIB: u64 = 256;

type Words = Vec<String>;

fn words_of<const N: usize>(words: [&str; N]) -> Words {
    words.map(str::to_owned).to_vec()
}

/// Why an event cannot be carried out on a real cluster. `None` if it can.
pub fn refusal_of_event(event: &Event) -> Option<String> {
    match event {
        Event::PowerOff(_)
        | Event::PowerOn(_)
        | Event::Kill(_)
        | Event::Start(_)
        | Event::Restart(_)
        | Event::Bmc(_, BmcState::Broken(BmcFault::Dead) | BmcState::Repaired)
        | Event::FreezeHost(_, _)
        | Event::Cut { .. }
        | Event::Heal
        | Event::Rejoin(_)
        | Event::Note => None,
        other => Some(format!("no hands for {other:?}")),
    }
}

pub fn refusal_of_guest(guest: &Guest) -> Option<String> {
    let Command::CreateVm { spec, .. } = &guest.create else { return Some("no guest".to_owned()) };
    (spec.memory_mib > SMALL_MIB).then(|| format!("no room for a guest of {} MiB", spec.memory_mib))
}

/// The hosts that an event affects, and the arguments that carry it out.
pub fn carry_out(event: &Event, sight: &Sight, them: &[String]) -> Result<(Option<Words>, Vec<Words>)> {
    let each = |hosts: &Hosts, verb: &dyn Fn(&str) -> Words| {
        let whom = sight.resolve(hosts, them);
        let commands = whom.iter().map(|host| verb(host)).collect();
        (Some(whom), commands)
    };
    Ok(match event {
        Event::PowerOff(hosts) => each(hosts, &|host| words_of(["power", host, "off"])),
        Event::PowerOn(hosts) => each(hosts, &|host| words_of(["power", host, "on"])),
        Event::Kill(hosts) => each(hosts, &|host| words_of(["kill", host, "--what", "pvcd", "--hold"])),
        Event::Restart(hosts) => each(hosts, &|host| words_of(["kill", host, "--what", "pvcd"])),
        Event::Start(hosts) => each(hosts, &|host| words_of(["start", host])),
        Event::Bmc(hosts, BmcState::Broken(_)) => {
            each(hosts, &|host| words_of(["kill", host, "--what", "bmc"]))
        }
        Event::Bmc(hosts, _) => each(hosts, &|host| words_of(["start", host])),
        Event::FreezeHost(hosts, true) => each(hosts, &|host| words_of(["freeze", host])),
        Event::FreezeHost(hosts, false) => each(hosts, &|host| words_of(["thaw", host])),
        Event::Rejoin(hosts) => each(hosts, &|host| words_of(["heal", host])),
        Event::Cut { those, from: None, one_way } => each(those, &|host| cut(host, None, *one_way)),
        Event::Cut { those, from: Some(others), one_way } => {
            let (those, others) = (sight.resolve(those, them), sight.resolve(others, them));
            let pairs = those.iter().flat_map(|from| others.iter().map(move |to| (from, to)));
            let pairs = pairs.filter(|(from, to)| from != to);
            let commands = pairs.map(|(from, to)| cut(from, Some(to), *one_way)).collect();
            (Some(those), commands)
        }
        other => bail!("no hands for {other:?}"),
    })
}

fn cut(host: &str, from: Option<&str>, one_way: bool) -> Words {
    let mut words = words_of(["cut", host]);
    words.extend(from.map(str::to_owned));
    // Cut only the cluster network. The guests have their own.
    words.extend(words_of(["--net", "cluster"]));
    if one_way {
        words.push("--one-way".to_owned());
    }
    words
}

/// Removes all faults.
pub async fn heal(place: &Place, hosts: &[String]) -> Result<()> {
    place.local(&words_of(["heal"])).await?;
    for host in hosts {
        // Ignore errors: a host that was not frozen or is already on refuses the command.
        drop(place.local(&words_of(["thaw", host])).await);
        drop(place.local(&words_of(["power", host, "on"])).await);
        drop(place.local(&words_of(["start", host])).await);
    }
    Ok(())
}

/// Registers the hosts' BMCs. Their addresses in the cluster network are .101 for hv1, .102 for hv2, and so on.
pub async fn set_bmcs(place: &Place, sight: &Sight) -> Result<()> {
    for (number, (node, address)) in sight.addresses().into_iter().enumerate() {
        let Some((network, _)) = address.rsplit_once('.') else { bail!("{node} is at {address:?}") };
        let bmc = format!("{network}.{}", 101 + number);
        let password = place.bmc_folder(&node).join("password").display().to_string();
        let words = words_of(["node", "bmc", "set", &node, "--address", &bmc, "--user", "ADMIN"]);
        let words = [words, words_of(["--password-file", &password])].concat();
        let output = place.pvc(&words).await?;
        if output.code != 0 {
            bail!("the BMC of {node} can't be set: {}", output.stderr_text());
        }
    }
    Ok(())
}

/// Configures all hosts to stop their guests when they are cut off.
pub async fn isolate(place: &Place, sight: &Sight) -> Result<()> {
    for (node, _) in sight.addresses() {
        let output = place.pvc(&words_of(["node", "update", &node, "--isolation", "stop"])).await?;
        if output.code != 0 {
            bail!("{node} can't be isolated: {}", output.stderr_text());
        }
    }
    Ok(())
}

pub async fn set_fence_delay(place: &Place, seconds: u32) -> Result<()> {
    let output = place.pvc(&words_of(["cluster", "set", "--fence-delay", &format!("{seconds}s")])).await?;
    if output.code != 0 {
        bail!("the fence delay can't be set: {}", output.stderr_text());
    }
    Ok(())
}

/// The arguments that create and start a guest.
pub fn guest_words(guest: &Guest) -> Result<Vec<Words>, String> {
    let Command::CreateVm { name, spec } = &guest.create else { return Err("no guest".to_owned()) };
    let file = |file: &str| format!("{SHARED}/{file}");
    let disk = format!("{name}-disk:16M");
    let cmdline = format!("console=ttyS0 quiet pvc.name={name}");
    let mut define =
        words_of(["vm", "define", name.as_str(), "--vcpus", "1", "--memory", MEMORY, "--disk", &disk]);
    define.extend(words_of(["--kernel", &file(KERNEL), "--initrd", &file(INITRAMFS)]));
    define.extend(words_of(["--cmdline", &cmdline, "--max-restarts", "100"]));
    define.extend(words_of(["--priority", &spec.priority.to_string()]));
    for node in &spec.node_limit {
        define.extend(words_of(["--node-limit", node.as_str()]));
    }
    if let Some(home) = &spec.home {
        define.extend(words_of(["--home", home.as_str()]));
    }
    if !spec.recover {
        define.push("--no-recover".to_owned());
    }
    let start = guest.start.iter().map(|start| words(&AdminCommand::This(Box::new(start.clone()))));
    std::iter::once(Ok(define)).chain(start).collect()
}

/// Whether a command may move a running guest.
pub fn moves(order: &AdminCommand) -> bool {
    let AdminCommand::This(command) = order else { return false };
    matches!(
        &**command,
        Command::MigrateVm { .. }
            | Command::UnmigrateVm { .. }
            | Command::MoveVm { .. }
            | Command::FlushNode { .. }
            | Command::ReadyNode { .. }
            | Command::BalanceCluster
    )
}

/// The arguments for a command. They do not wait for the task.
pub fn words(order: &AdminCommand) -> Result<Words, String> {
    let AdminCommand::This(command) = order else { return Err(format!("no words for {order:?}")) };
    let on = |node: &Option<pvc_model::Name>| {
        node.iter().flat_map(|node| words_of(["-t", node.as_str()])).collect::<Words>()
    };
    let unwaited = |words: Words| [words, words_of(["-W", "-y"])].concat();
    Ok(match &**command {
        Command::FenceNode { name, confirmed_off, force } => {
            let mut words = words_of(["node", "fence", name.as_str(), "-y"]);
            words.extend(confirmed_off.then(|| "--confirm-off".to_owned()));
            words.extend(force.then(|| "--force".to_owned()));
            words
        }
        Command::ReadyNode { node, no_return } => {
            let mut words = words_of(["node", "ready", node.as_str()]);
            words.extend(no_return.then(|| "--no-return".to_owned()));
            unwaited(words)
        }
        Command::FlushNode { node, stop_unmovable } => {
            let mut words = words_of(["node", "flush", node.as_str()]);
            words.extend(stop_unmovable.then(|| "--stop-unmovable".to_owned()));
            unwaited(words)
        }
        Command::UpdateNode { name, schedulable: Some(schedulable), .. } => words_of([
            "node",
            "update",
            name.as_str(),
            "--schedulable",
            if *schedulable { "on" } else { "off" },
        ]),
        Command::Disarm { reason } => words_of(["cluster", "disarm", "--reason", reason]),
        Command::Arm => words_of(["cluster", "arm"]),
        Command::ReleaseBrake => words_of(["cluster", "release-brake", "-y"]),
        Command::BalanceCluster => unwaited(words_of(["cluster", "balance", "--apply"])),
        Command::StartVm { name, node } => {
            unwaited([words_of(["vm", "start", name.as_str()]), on(node)].concat())
        }
        Command::StopVm { name } => unwaited(words_of(["vm", "stop", name.as_str()])),
        Command::ShutdownVm { name, grace_seconds } => {
            unwaited(words_of(["vm", "shutdown", name.as_str(), "--grace", &format!("{grace_seconds}s")]))
        }
        Command::RestartVm { name, grace_seconds } => {
            unwaited(words_of(["vm", "restart", name.as_str(), "--grace", &format!("{grace_seconds}s")]))
        }
        Command::MigrateVm { name, node, .. } => {
            unwaited([words_of(["vm", "migrate", name.as_str()]), on(node)].concat())
        }
        Command::UnmigrateVm { name, .. } => unwaited(words_of(["vm", "unmigrate", name.as_str()])),
        Command::MoveVm { name, node, .. } => {
            unwaited([words_of(["vm", "move", name.as_str()]), on(node)].concat())
        }
        Command::CreateRule { name, spec } => {
            let kind = match spec.kind {
                RuleKind::Together => "together",
                RuleKind::Apart => "apart",
                RuleKind::OnNodes => "on-nodes",
                RuleKind::NotOnNodes => "not-on-nodes",
            };
            let mut words = words_of(["affinity", "add", name.as_str(), kind]);
            words.extend(spec.vms.iter().flat_map(|vm| words_of(["--vm", vm.as_str()])));
            words.extend(spec.nodes.iter().flat_map(|node| words_of(["--node", node.as_str()])));
            words.extend((spec.strength == Strength::Should).then(|| "--should".to_owned()));
            words
        }
        other => return Err(format!("no words for {other:?}")),
    })
}
