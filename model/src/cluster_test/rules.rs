//! Judges the measurements of a test.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Figure, Findings, Step, Unit};
use crate::bmc::{self, Bmc, Wiring};
use crate::command::bmc_wiring;
use crate::fence::{DELAY_RANGE, distrust};
use crate::name::Name;
use crate::network::probe::Probe;
use crate::node::{Node, NodeRole};
use crate::world::World;
use crate::written::listed;

/// A full host has this many guests, or one for each `GUEST_MIB` of its memory.
const GUESTS_MAX: u64 = 300;
const GUEST_MIB: u64 = 512;
/// What one guest takes of each limit of the kernel.
pub const KERNEL_LIMITS: [(&str, u64); 4] =
    [("fs.aio-max-nr", 2048), ("fs.file-max", 256), ("kernel.pid_max", 64), ("kernel.threads-max", 64)];
/// Guests share the hardware. So what seems slow is measured this often, and the best result counts.
pub const ATTEMPTS: usize = 3;
const LINK_PERCENT_MIN: u64 = 70;
/// One link that fails says little about a switch that reboots.
const RECOMMENDED_DELAY_SECONDS_MIN: u32 = 10;
/// No fence delay is twice as long.
pub const SILENCE_MAX: Duration = Duration::from_secs(*DELAY_RANGE.end() as u64 / 2);
const SILENCE: &str = "longest silence";

/// What a host reports for the test, beside its facts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    pub microcode: String,
    pub governor: String,
    pub has_watchdog: bool,
    pub kernel_limits: BTreeMap<String, u64>,
    pub bond_ports: Vec<String>,
    /// Those of them that carry its heartbeats.
    pub cluster_ports: Vec<String>,
}

/// `surveys`: of all hosts that have answered.
pub fn host(world: &World, node: &Node, survey: &Survey, surveys: &BTreeMap<Name, Survey>) -> Findings {
    let facts = &node.status.facts;
    let others = || world.nodes.values().filter(|other| other.meta.name != node.meta.name);
    let mut found = Findings::default();
    found
        .problems
        .extend((!facts.problem.is_empty()).then(|| format!("it can't run VMs: {}", facts.problem)));
    found.problems.extend(facts.hardware_problems.iter().cloned());
    for probe in [Probe::Carrier, Probe::Nic] {
        found.problems.extend(facts.network_health.problems.get(probe.as_str()).cloned());
    }
    let twin = others()
        .find(|other| bmc::wiring(&facts.system_uuid, &other.status.facts.system_uuid) == Wiring::Verified);
    found.problems.extend(twin.map(|twin| {
        format!("node {} has the same system UUID, so their BMCs can't be told apart", twin.meta.name)
    }));
    let guests = (facts.memory_mib / GUEST_MIB).min(GUESTS_MAX);
    for (limit, per_guest) in KERNEL_LIMITS {
        let needed = guests * per_guest;
        let low = survey.kernel_limits.get(limit).filter(|value| **value < needed);
        found.problems.extend(low.map(|value| format!("{limit} is {value}, and {guests} VMs need {needed}")));
    }
    found.notes.extend(
        [
            difference("processor", &facts.cpu, others().map(|other| &other.status.facts.cpu)),
            difference("kernel", &facts.kernel, others().map(|other| &other.status.facts.kernel)),
            difference("microcode", &survey.microcode, surveys.values().map(|other| &other.microcode)),
            difference("CPU governor", &survey.governor, surveys.values().map(|other| &other.governor)),
            (!survey.has_watchdog).then(|| "it has no watchdog device".to_owned()),
        ]
        .into_iter()
        .flatten(),
    );
    found
}

fn difference<'a>(what: &str, own: &str, all: impl Iterator<Item = &'a String>) -> Option<String> {
    let mut others = Vec::from_iter(all.filter(|other| !other.is_empty() && *other != own));
    others.sort();
    others.dedup();
    (!own.is_empty() && !others.is_empty())
        .then(|| format!("its {what} is {own}; others have {}", listed(others)))
}

/// The way from one host to another, as the first one sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Path {
    pub mtu: u32,
    pub loses_full_size: bool,
    /// 0: unknown.
    pub link_mbit: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Streams {
    pub round_trip_us: u64,
    pub one_mbit: u64,
    pub eight_mbit: u64,
}

/// Between a node and the next one, in one of the hosts' networks.
pub struct Hop<'a> {
    /// "storage network".
    pub network: &'a str,
    pub peer: &'a Name,
    pub there: Path,
    pub back: Path,
}

impl Hop<'_> {
    pub fn packets(&self) -> Findings {
        let Hop { network, peer, there, back } = self;
        let mut found = Findings::default();
        found.figures.push(Figure::new(*network, "MTU", there.mtu.into(), Unit::Bytes));
        if there.mtu != back.mtu {
            found.problems.push(format!(
                "its MTU in the {network} is {}, and that of {peer} is {}",
                there.mtu, back.mtu
            ));
        } else if there.loses_full_size || back.loses_full_size {
            found.problems.push(format!(
                "packets of {} bytes are lost between it and {peer} in the {network}: check the MTU of the switch ports",
                there.mtu
            ));
        }
        found
    }

    /// `silence`: of the heartbeats under this load. After `grace`, a node counts as unreachable.
    pub fn load(&self, streams: Streams, silence: Duration, grace: Duration) -> Findings {
        let Hop { network, peer, there, back } = self;
        let figures = vec![
            Figure::new(*network, "round trip", streams.round_trip_us, Unit::Microseconds),
            Figure::new(*network, "1 stream", streams.one_mbit, Unit::MbitPerSecond),
            Figure::new(*network, "8 streams", streams.eight_mbit, Unit::MbitPerSecond),
            silence_figure(network, silence),
        ];
        let mut found = Findings { figures, ..Findings::default() };
        let link = u64::from(there.link_mbit.min(back.link_mbit));
        let best = streams.one_mbit.max(streams.eight_mbit);
        if link == 0 {
            found
                .notes
                .push(format!("the link speed of the {network} is unknown, so its throughput is not judged"));
        } else if best * 100 < link * LINK_PERCENT_MIN {
            found.problems.push(format!(
                "it sends {best} Mbit/s to {peer} in the {network}, over links of {link} Mbit/s"
            ));
        }
        if silence > grace {
            let seconds = silence.as_secs_f64();
            found
                .problems
                .push(format!("heartbeats stopped for {seconds:.1} s while the {network} was saturated"));
        }
        found
    }
}

/// One end of a client network's frames.
pub struct FramesEnd<'n> {
    pub node: &'n Node,
    /// The payload of the largest frame. None: the host does not have the network.
    pub bytes: Option<u32>,
}

pub fn frames(network: &str, sender: &FramesEnd<'_>, receiver: &FramesEnd<'_>) -> Findings {
    let peer = &receiver.node.meta.name;
    let is_lacking =
        |end: &&FramesEnd<'_>| end.bytes.is_none() && end.node.spec.role == NodeRole::Coordinator;
    if let Some(end) = [sender, receiver].into_iter().find(is_lacking) {
        return Findings::failed(format!(
            "{} has no bridge for {network}: pvc cluster fault list",
            end.node.meta.name
        ));
    }
    match sender.bytes.zip(receiver.bytes) {
        None => Findings {
            notes: vec![format!("{network} is not tested: a hypervisor has only the networks of its VMs")],
            ..Findings::default()
        },
        Some((_, 0)) => Findings::failed(format!(
            "no frame of {network} reaches {peer}: check its VLAN on the switch ports, or UDP port 4789"
        )),
        Some((sent, received)) if received < sent => {
            Findings::failed(format!("small frames of {network} reach {peer}, but not those of {sent} bytes"))
        }
        Some(_) => Findings::default(),
    }
}

/// The 99th percentile of the times that a small write to the store's disk has taken.
pub fn store_disk(sync: Duration, limit: Duration) -> Findings {
    let figure =
        Figure::new("store", "99th percentile of fsync", sync.as_micros() as u64, Unit::Microseconds);
    let problem = (sync > limit).then(|| {
        format!(
            "the store's disk needs {} ms for an fsync; the limit is {} ms",
            sync.as_millis(),
            limit.as_millis()
        )
    });
    Findings { figures: vec![figure], problems: problem.into_iter().collect(), ..Findings::default() }
}

/// One problem for each disk of `own` that has less than half the median speed of the others in its class.
pub fn slow_disks(own: &[Figure], of_other_nodes: &[&Figure]) -> Vec<String> {
    let mut problems = BTreeMap::new();
    for figure in own.iter().filter(|figure| !figure.class.is_empty()) {
        let others =
            own.iter().filter(|other| other.subject != figure.subject).chain(of_other_nodes.iter().copied());
        let peers = others.filter(|other| other.class == figure.class && other.name == figure.name);
        let mut values = Vec::from_iter(peers.map(|peer| peer.value));
        values.sort_unstable();
        let median = values.get(values.len().saturating_sub(1) / 2);
        if let Some(median) = median.filter(|median| figure.value * 2 < **median) {
            let Figure { subject, name, value, unit, .. } = figure;
            let problem =
                format!("{subject} is slow: {value} {} for {name}, and others have {median}", unit.as_str());
            problems.entry(subject).or_insert(problem);
        }
    }
    problems.into_values().collect()
}

/// What a coordinator has read from a node's BMC.
pub struct BmcReadings {
    pub identity: String,
    pub reads_on: bool,
    pub median: Duration,
}

pub fn bmc(world: &World, node: &Node, bmc: &Bmc, asker: &Name, read: &BmcReadings) -> Findings {
    let name = &node.meta.name;
    let millis = read.median.as_millis() as u64;
    let mut found = Findings::default();
    found.figures.push(Figure::new(format!("from {asker}"), "reading", millis, Unit::Milliseconds));
    let wiring = bmc_wiring(world, node, bmc, &read.identity);
    if wiring == Wiring::Wrong {
        found.problems.push(format!("its BMC reports the system GUID of another host: {}", read.identity));
    } else if let Some(why) = distrust(world, node) {
        found.problems.push(why.to_string());
    } else if !read.reads_on && node.is_reachable() {
        found.problems.push("its BMC reads the power as off, so it belongs to another server".to_owned());
    } else if wiring == Wiring::NotVerified {
        found.notes.push("only the step fence can show that this BMC is this host's".to_owned());
    }
    if read.median > bmc.answer_timeout() / 3 {
        found.problems.push(format!(
            "a reading from {asker} takes {millis} ms, and the timeout is {} s: pvc node bmc set {name} --answer-timeout",
            bmc.answer_timeout().as_secs()
        ));
    }
    found
}

/// `silence`: of the node's heartbeats, while this port went down and up.
pub fn port(world: &World, port: &str, silence: Duration) -> Findings {
    if silence >= SILENCE_MAX {
        return Findings::failed(format!("it has stayed silent since {port} went down"));
    }
    let delay = world.fence_delay();
    let problem = (silence * 2 > delay).then(|| {
        format!(
            "it was silent for {:.1} s when {port} went down and up: more than half of the fence delay of {} s",
            silence.as_secs_f64(),
            delay.as_secs()
        )
    });
    let figures = vec![silence_figure(port, silence)];
    Findings { figures, problems: problem.into_iter().collect(), ..Findings::default() }
}

fn silence_figure(subject: &str, silence: Duration) -> Figure {
    Figure::new(subject, SILENCE, silence.as_millis() as u64, Unit::Milliseconds)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelayAdvice {
    pub seconds: u32,
    pub reason: String,
}

/// Twice the longest silence of a healthy host. A shorter delay than the present one needs the step links on every node.
pub fn fence_delay(world: &World) -> Option<DelayAdvice> {
    let silences = |node: &Node, step| {
        let figures =
            node.status.test_results.get(&step).into_iter().flat_map(|result| &result.findings.figures);
        figures.filter(|figure| figure.name == SILENCE).map(|figure| figure.value).max()
    };
    let nodes = || world.nodes.values();
    let longest =
        nodes().flat_map(|node| [silences(node, Step::Network), silences(node, Step::Links)]).max()??;
    let needed = (longest.div_ceil(500).min((*DELAY_RANGE.end()).into())) as u32;
    let present = world.fence_delay().as_secs() as u32;
    let lowest = needed.max(RECOMMENDED_DELAY_SECONDS_MIN);
    let measured = format!("the longest silence of a healthy host was {:.1} s", longest as f64 / 1000.0);
    let set = format!("pvc cluster set --fence-delay {lowest}s");
    let has_all_links = nodes().all(|node| silences(node, Step::Links).is_some());
    Some(if needed > present {
        DelayAdvice { seconds: lowest, reason: format!("{measured}, so {present} s is too short: {set}") }
    } else if has_all_links && lowest < present {
        let reason = format!("{measured}. Unless a switch's reboot silences hosts for longer: {set}");
        DelayAdvice { seconds: lowest, reason }
    } else if has_all_links {
        DelayAdvice { seconds: present, reason: format!("{measured}, so it can stay") }
    } else {
        DelayAdvice {
            seconds: present,
            reason: format!("{measured}, but not every host has had a link fail, so keep it"),
        }
    })
}
