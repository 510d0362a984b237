//! Parses a file into scenarios. All lines below a title belong to that scenario. Indented lines belong to the `repeat`
//! above them.

use std::time::Duration;

use pvc_model::vm::VmSpec;
use pvc_model::{Command, Name};
use raft_store::Checkpoint;

use super::admin::AdminCommand;
use super::check::Check;
use super::event::Event;
use super::hosts::{name, place};
use super::vary::blocks;
use super::{Expected, Guest, Scenario, Step, What};
use crate::simulated::cluster::workload;
use crate::topology::Topology;

/// A line that is not understood.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{line}: {what}")]
pub struct ParseError {
    pub file: String,
    pub line: usize,
    pub what: String,
}

/// Parses all scenarios of a file. `file` is its name for error messages.
pub fn parse(file: &str, text: &str) -> Result<Vec<Scenario>, ParseError> {
    let mut drafts: Vec<Draft> = Vec::new();
    for block in blocks(file, text)? {
        let at = |line: usize, what: String| ParseError { file: file.to_owned(), line, what };
        let variations = block.variations().map_err(|(line, what)| at(line, what))?;
        for variation in variations {
            let title = variation.tell(&block.title);
            if drafts.iter().any(|other| other.title == title) {
                return Err(at(block.line, format!("there are two scenarios of the title {title:?}")));
            }
            let mut draft = Draft::new(&title, block.line);
            for (number, line) in &block.lines {
                draft.take(&variation.tell(line), *number).map_err(|what| at(*number, what))?;
            }
            draft.is_whole().map_err(|what| at(block.end, what))?;
            drafts.push(draft);
        }
    }
    Ok(drafts.into_iter().map(|draft| draft.finish(file)).collect())
}

/// A partly parsed scenario.
struct Draft {
    title: String,
    text: String,
    topology: Option<Topology>,
    steps: Vec<Step>,
    finally: Option<Vec<Expected>>,
}

impl Draft {
    fn new(title: &str, line: usize) -> Draft {
        let text = format!("{line:>4}  # {title}\n");
        Draft { title: title.to_owned(), text, topology: None, steps: Vec::new(), finally: None }
    }

    fn is_whole(&self) -> Result<(), String> {
        match self.finally {
            None => Err(format!("the scenario {:?} does not end with \"finally:\"", self.title)),
            Some(_) => Ok(()),
        }
    }

    fn take(&mut self, line: &str, number: usize) -> Result<(), String> {
        self.text.push_str(&format!("{number:>4}  {line}\n"));
        if self.finally.is_some() {
            return Err("\"finally:\" is a scenario's last line".to_owned());
        }
        let (set_in, line) = (line.starts_with(' '), line.trim());
        if let Some(rest) = line.strip_prefix("cluster ") {
            return match self.topology.replace(topology(rest)?) {
                Some(_) => Err("a scenario has one cluster".to_owned()),
                None => Ok(()),
            };
        }
        if self.topology.is_none() {
            return Err("a scenario's first line is its cluster: \"cluster 3 coordinators …\"".to_owned());
        }
        if let Some(rest) = line.strip_prefix("finally:") {
            self.finally = Some(expected(rest)?);
            return Ok(());
        }
        let step = Step { line: number, what: what(line)? };
        match self.steps.last_mut() {
            _ if !set_in => self.steps.push(step),
            Some(Step { what: What::Repeat(_, inner), .. }) => inner.push(step),
            _ => return Err("only what is repeated is set in".to_owned()),
        }
        Ok(())
    }

    fn finish(self, file: &str) -> Scenario {
        Scenario {
            file: file.to_owned(),
            title: self.title,
            text: self.text,
            topology: self.topology.unwrap_or_default(),
            steps: self.steps,
            finally: self.finally.unwrap_or_default(),
        }
    }
}

fn topology(text: &str) -> Result<Topology, String> {
    let (hosts, with) = text.split_once(" with ").unwrap_or((text, ""));
    // With the shortest delay, the steps of a fence meet the most other events.
    let fence_delay_seconds = Some(*pvc_model::fence::DELAY_RANGE.start());
    let mut topology = Topology {
        coordinators: 0,
        hypervisors: 0,
        clock_skew_max_ms: 0,
        fence_delay_seconds,
        ..Topology::default()
    };
    let words: Vec<&str> = hosts.split_whitespace().collect();
    for pair in words.chunks(2) {
        let [count, kind] = pair else { return Err(format!("how many, and of which kind? {hosts:?}")) };
        let count =
            u8::try_from(number(count)?).map_err(|_| "so many hosts can't be simulated".to_owned())?;
        match *kind {
            "coordinator" | "coordinators" => topology.coordinators = count,
            "hypervisor" | "hypervisors" => topology.hypervisors = count,
            "spare" | "spares" => topology.spares = count,
            kind => return Err(format!("a host is a coordinator, a hypervisor or a spare, not {kind:?}")),
        }
    }
    if ![1, 3, 5].contains(&topology.coordinators) {
        return Err("there are 1, 3 or 5 coordinators".to_owned());
    }
    for with in with.split(',').map(str::trim).filter(|with| !with.is_empty()) {
        match with {
            "bmcs" => topology.bmcs = true,
            "guards" => topology.guards = true,
            "wrong clocks" => topology.clock_skew_max_ms = 3_600_000,
            "short logs" => topology.checkpoint = Checkpoint { entries: 40, bytes: 1 << 20, keep: 10 },
            with => match with.rsplit_once(' ') {
                Some(("patience", patience)) => topology.patience = number(patience)?,
                Some(("fence delay", seconds)) => topology.fence_delay_seconds = Some(number(seconds)?),
                _ => {
                    return Err(format!(
                        "a cluster has bmcs, guards, wrong clocks, short logs, patience N or fence delay N, not {with:?}"
                    ));
                }
            },
        }
    }
    Ok(topology)
}

fn what(line: &str) -> Result<What, String> {
    if let Some(guests) = line.strip_prefix("guests ") {
        return Ok(What::Guests(guests.split(',').map(guest).collect::<Result<_, _>>()?));
    }
    if let Some(time) = line.strip_prefix("wait ") {
        return Ok(What::Wait(duration(time)?));
    }
    if let Some(times) = line.strip_circumfix("repeat ", " times:") {
        return Ok(What::Repeat(number(times)?, Vec::new()));
    }
    let Some((head, rest)) = split_head(line) else { return Ok(What::Do(Event::parse(line)?)) };
    let words: Vec<&str> = head.split_whitespace().collect();
    Ok(match words.as_slice() {
        ["within", time] => What::Within(duration(time)?, expected(rest)?),
        ["for", time] => What::For(duration(time)?, expected(rest)?),
        ["now"] => What::Now(expected(rest)?),
        ["always"] => What::Always(expected(rest)?),
        ["when", ..] => What::When(one(head.strip_prefix("when ").unwrap_or_default())?, Event::parse(rest)?),
        ["admin"] => What::Admin(AdminCommand::parse(rest)?),
        ["admin", "is", "refused", ..] => What::Refused(quoted(head)?, AdminCommand::parse(rest)?),
        ["admins"] => What::Admins(rest.split('|').map(AdminCommand::parse).collect::<Result<_, _>>()?),
        _ => return Err(format!("{head:?} is not understood")),
    })
}

/// Splits the line at the first colon outside of quotation marks.
fn split_head(line: &str) -> Option<(&str, &str)> {
    let mut in_quotes = false;
    let colon = line.char_indices().find(|(_, c)| {
        in_quotes ^= *c == '"';
        *c == ':' && !in_quotes
    });
    colon.map(|(at, _)| (line[..at].trim(), line[at + 1..].trim()))
}

fn expected(text: &str) -> Result<Vec<Expected>, String> {
    text.split(';').map(one).collect()
}

fn one(text: &str) -> Result<Expected, String> {
    let text = text.trim();
    let (not, said) = text.strip_prefix("not ").map_or((false, text), |said| (true, said));
    Ok(Expected { text: text.to_owned(), not, check: Check::parse(said)? })
}

/// Parses a guest, such as "a on hv4 8000 MiB priority 500 unrecovered only hv4 off".
fn guest(text: &str) -> Result<Guest, String> {
    let mut words = text.split_whitespace();
    let vm: Name = name(words.next().unwrap_or_default())?;
    let mut spec: VmSpec = workload::spec(&vm);
    let (mut node, mut off) = (None, false);
    while let Some(word) = words.next() {
        let mut next = || words.next().ok_or_else(|| format!("{text:?} ends too early"));
        match word {
            "on" => node = Some(place(next()?)?.node()),
            "only" => drop(spec.node_limit.insert(place(next()?)?.node())),
            "home" => spec.home = Some(place(next()?)?.node()),
            "priority" => spec.priority = number(next()?)?,
            "unrecovered" => spec.recover = false,
            "off" => off = true,
            count => match words.next() {
                Some("MiB") => spec.memory_mib = u64::from(number(count)?),
                Some("KiB") => workload::fill(&mut spec, number(count)? as usize),
                Some("vcpus") => spec.vcpus = number(count)?,
                _ => return Err(format!("{count:?} says nothing of a guest")),
            },
        }
    }
    let start = (!off).then(|| Command::StartVm { name: vm.clone(), node });
    Ok(Guest { create: Command::CreateVm { name: vm.clone(), spec }, name: vm, start })
}

/// Parses a duration, such as "200ms", "30s", "5min" or "2h".
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (count, unit) = text.split_at(digits);
    let millis = match unit {
        "ms" => 1,
        "s" => 1000,
        "min" => 60_000,
        "h" => 3_600_000,
        _ => return Err(format!("{text:?} is no time (200ms, 30s, 5min, 2h)")),
    };
    let count: u64 = count.parse().map_err(|_| format!("{text:?} is no time (200ms, 30s, 5min, 2h)"))?;
    Ok(Duration::from_millis(count * millis))
}

pub(super) fn number(text: &str) -> Result<u32, String> {
    text.trim().parse().map_err(|_| format!("{text:?} is no number"))
}

/// Returns the text in quotation marks.
pub(super) fn quoted(text: &str) -> Result<String, String> {
    let inside = text.split_once('"').and_then(|(_, rest)| rest.split_once('"'));
    inside
        .map(|(inside, _)| inside.to_owned())
        .ok_or_else(|| format!("a text in \"…\" is missing in {text:?}"))
}
