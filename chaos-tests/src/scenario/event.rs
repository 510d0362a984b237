//! The events of a scenario, such as faults and their removal.

use std::io::ErrorKind;
use std::time::Duration;

use pvc_coordinator::core::power::BmcFault;
use pvc_model::Name;
use pvc_node::hypervisor::EndReason;

use super::hosts::{Hosts, name, place};
use super::parse::{duration, number};
use crate::simulated::cluster::guard::Manner;
use crate::simulated::net::{Place, Weather};

#[derive(Clone, Debug)]
pub enum Event {
    PowerOff(Hosts),
    PowerOn(Hosts),
    /// Kills daemons without restarting them.
    Kill(Hosts),
    /// Shuts hosts down properly: each announces it, and goes off when its guests have left.
    ShutDown(Hosts),
    Start(Hosts),
    /// Restarts daemons properly.
    Restart(Hosts),
    Bmc(Hosts, BmcState),
    Guard(Hosts, Manner),
    /// Freezes daemons or resumes them.
    Stall(Hosts, bool),
    /// Freezes whole hosts or resumes them.
    FreezeHost(Hosts, bool),
    /// Cuts the BMCs' network: these hosts cannot reach any BMC, and their BMCs cannot be reached.
    BmcNetwork(Hosts, bool),
    /// Connects hosts to the storage pool or disconnects them.
    Storage(Hosts, bool),
    /// Their storage hangs, or answers again.
    HungStorage(Hosts, bool),
    /// Cuts the connection between two sets of hosts. With `one_way`, only messages from the first set are lost.
    Cut {
        those: Hosts,
        from: Option<Hosts>,
        one_way: bool,
    },
    Heal,
    /// Reconnects only these hosts with all others.
    Rejoin(Hosts),
    Weather(Weather),
    Lag(Hosts, Duration),
    /// Cuts or restores the migration path between two hosts.
    Path(Place, Place, bool),
    Hypervisor(Hosts, HypervisorState),
    Disk(Hosts, DiskState),
    /// Moves wall clocks by this many milliseconds.
    Clock(Hosts, i64),
    GuestEnds(Name, EndReason),
    /// Its QEMU hangs.
    GuestFreezes(Name),
    GuestFailsToWrite(Name),
    /// Transfers leadership to this coordinator, or to any other.
    HandOver(Option<Hosts>),
    /// Records where the guests are now. From then on, "stays" refers to these places.
    Note,
}

#[derive(Clone, Copy, Debug)]
pub enum BmcState {
    Broken(BmcFault),
    Slow(Duration),
    /// The BMC was replaced by another one.
    Another,
    Repaired,
}

#[derive(Clone, Copy, Debug)]
pub enum HypervisorState {
    Hangs,
    Unreachable,
    Slow(Duration),
    FailsStarts(u32),
    SystemDisk(ErrorKind),
    FailsMigrations(u32),
    LosesMigrations(u32),
    Well,
}

#[derive(Clone, Copy, Debug)]
pub enum DiskState {
    Full,
    Slow(Duration),
    Well,
}

impl Event {
    pub fn parse(text: &str) -> Result<Event, String> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let hosts = |words: &[&str]| Hosts::parse(&words.join(" "));
        Ok(match words.as_slice() {
            ["power", "off", rest @ ..] => Event::PowerOff(hosts(rest)?),
            ["power", "on", rest @ ..] => Event::PowerOn(hosts(rest)?),
            ["shut", "down", rest @ ..] => Event::ShutDown(hosts(rest)?),
            ["kill", rest @ ..] => Event::Kill(hosts(rest)?),
            ["start", rest @ ..] => Event::Start(hosts(rest)?),
            ["restart", rest @ ..] => Event::Restart(hosts(rest)?),
            ["bmc", "of", rest @ .., "is", "slow", time] => {
                Event::Bmc(hosts(rest)?, BmcState::Slow(duration(time)?))
            }
            ["guard", "of", rest @ .., "is", "absent"] => Event::Guard(hosts(rest)?, Manner::Absent),
            ["guard", "of", rest @ .., "is", "back"] => Event::Guard(hosts(rest)?, Manner::Honest),
            ["bmc", "of", rest @ .., "is", state] => Event::Bmc(hosts(rest)?, BmcState::parse(state)?),
            ["daemon" | "daemons", "of", rest @ .., "freezes" | "freeze"] => Event::Stall(hosts(rest)?, true),
            ["daemon" | "daemons", "of", rest @ .., "thaws" | "thaw"] => Event::Stall(hosts(rest)?, false),
            ["host" | "hosts", rest @ .., "freezes" | "freeze"] => Event::FreezeHost(hosts(rest)?, true),
            ["host" | "hosts", rest @ .., "thaws" | "thaw"] => Event::FreezeHost(hosts(rest)?, false),
            ["bmc", "network", "of", rest @ .., "is", way @ ("cut" | "joined")] => {
                Event::BmcNetwork(hosts(rest)?, *way == "cut")
            }
            ["storage", "of", rest @ .., "is", way @ ("cut" | "joined")] => {
                Event::Storage(hosts(rest)?, *way == "cut")
            }
            ["storage", "of", rest @ .., way @ ("hangs" | "answers")] => {
                Event::HungStorage(hosts(rest)?, *way == "hangs")
            }
            ["system", "disk", "of", rest @ .., "is", state @ ("full" | "read-only")] => {
                let kind =
                    if *state == "full" { ErrorKind::StorageFull } else { ErrorKind::ReadOnlyFilesystem };
                Event::Hypervisor(hosts(rest)?, HypervisorState::SystemDisk(kind))
            }
            ["cut", rest @ .., "off"] => Event::Cut { those: hosts(rest)?, from: None, one_way: false },
            ["cut", rest @ ..] => cut(rest)?,
            ["heal", "the", "network"] => Event::Heal,
            ["heal", rest @ ..] => Event::Rejoin(hosts(rest)?),
            ["weather", "lost", lost, "slow", slow, "up", "to", most] => Event::Weather(Weather {
                lost_per_mille: percent(lost)? * 10,
                slow_per_mille: percent(slow)? * 10,
                slow_max_ms: duration(most)?.as_millis() as u64,
            }),
            [rest @ .., "lags" | "lag", time] => Event::Lag(hosts(rest)?, duration(time)?),
            ["path", a, b, "is", "cut"] => Event::Path(place(a)?, place(b)?, false),
            ["path", a, b, "is", "joined"] => Event::Path(place(a)?, place(b)?, true),
            ["hypervisor", "of", host, state @ ..] => {
                Event::Hypervisor(Hosts::parse(host)?, HypervisorState::parse(state)?)
            }
            ["disk", "of", rest @ .., "is", "slow", time] => {
                Event::Disk(hosts(rest)?, DiskState::Slow(duration(time)?))
            }
            ["disk", "of", rest @ .., "is", "full"] => Event::Disk(hosts(rest)?, DiskState::Full),
            ["disk", "of", rest @ .., "is", "well"] => Event::Disk(hosts(rest)?, DiskState::Well),
            ["clock", "of", rest @ .., "jumps", time, way @ ("ahead" | "back")] => {
                let by = duration(time)?.as_millis() as i64;
                Event::Clock(hosts(rest)?, if *way == "ahead" { by } else { -by })
            }
            ["guest", guest, "freezes"] => Event::GuestFreezes(name(guest)?),
            ["guest", guest, "fails", "to", "write"] => Event::GuestFailsToWrite(name(guest)?),
            ["guest", guest, "crashes"] => Event::GuestEnds(name(guest)?, EndReason::Crashed),
            ["guest", guest, "shuts", "down"] => Event::GuestEnds(name(guest)?, EndReason::ShutDown),
            ["leadership", "moves"] => Event::HandOver(None),
            ["leadership", "moves", "to", rest @ ..] => Event::HandOver(Some(hosts(rest)?)),
            ["note", "the", "guests"] => Event::Note,
            _ => return Err(format!("{text:?} is no event")),
        })
    }
}

fn cut(words: &[&str]) -> Result<Event, String> {
    let (words, one_way) = match words {
        [rest @ .., "one", "way"] => (rest, true),
        [rest @ .., "both", "ways"] => (rest, false),
        rest => (rest, false),
    };
    let text = words.join(" ");
    let (those, others) = text.split_once(" from ").ok_or("cut WHOM from WHOM, or cut WHOM off")?;
    Ok(Event::Cut { those: Hosts::parse(those)?, from: Some(Hosts::parse(others)?), one_way })
}

fn percent(text: &str) -> Result<u64, String> {
    text.strip_suffix('%').and_then(|n| n.parse().ok()).ok_or_else(|| format!("{text:?} is no percentage"))
}

impl BmcState {
    fn parse(text: &str) -> Result<BmcState, String> {
        Ok(match text {
            "dead" => BmcState::Broken(BmcFault::Dead),
            "stuck" => BmcState::Broken(BmcFault::Stuck),
            "locked" => BmcState::Broken(BmcFault::WrongPassword),
            "another" => BmcState::Another,
            "repaired" => BmcState::Repaired,
            _ => {
                return Err(format!(
                    "a BMC is dead, stuck, locked, another, slow TIME or repaired, not {text:?}"
                ));
            }
        })
    }
}

impl HypervisorState {
    fn parse(words: &[&str]) -> Result<HypervisorState, String> {
        Ok(match words {
            ["hangs"] => HypervisorState::Hangs,
            ["is", "unreachable"] => HypervisorState::Unreachable,
            ["is", "slow", time] => HypervisorState::Slow(duration(time)?),
            ["fails", count, "starts"] => HypervisorState::FailsStarts(number(count)?),
            ["fails", count, "migrations"] => HypervisorState::FailsMigrations(number(count)?),
            ["loses", count, "migrations"] => HypervisorState::LosesMigrations(number(count)?),
            ["is", "well"] => HypervisorState::Well,
            _ => return Err(format!("{:?} is nothing that a hypervisor does", words.join(" "))),
        })
    }
}
