//! Notifiers send faults and incidents by mail or webhook. Each stores what it has announced, and the messages that wait.

use std::collections::BTreeMap;

use crate::Meta;
use crate::bmc::Sealed;
use crate::fault::{self, Severity};
use crate::incident::Incident;
use crate::name::Name;
use crate::time::Timestamp;
use crate::world::World;
use crate::written::{clip, listed};

pub const NOTIFIERS_MAX: usize = 16;
/// While the queue is full, the news are merged into its last message.
pub const QUEUE_MAX: usize = 12;
/// Further faults are announced when others have ended.
const FAULTS_MAX: usize = 500;
const TEXT_BYTES_MAX: usize = 6000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notifier {
    pub meta: Meta,
    pub spec: NotifierSpec,
    /// The whole URL, and the password or token.
    pub secrets: Sealed,
    pub status: NotifierStatus,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotifierKind {
    Mail,
    Json,
    Text,
    /// Gets a request each minute instead of messages.
    Heartbeat,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotifierSpec {
    pub kind: NotifierKind,
    /// The lowest that is sent.
    pub severity: Severity,
    /// The URL without its path.
    pub server: String,
    pub to: Vec<String>,
    pub from: String,
    pub user: String,
    pub no_tls: bool,
    pub ca_pem: String,
    pub proxy: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NotifierStatus {
    /// With the [`fault::Fault::generation`] that was announced.
    pub faults: BTreeMap<Name, u64>,
    pub incidents: BTreeMap<Name, Stage>,
    /// Oldest first.
    pub queue: Vec<Notification>,
    /// The number of the last message.
    pub count: u64,
    pub delivered: Option<Timestamp>,
    /// Why it can't deliver. Empty: it can.
    pub problem: String,
}

/// How much of an incident was announced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Begun,
    /// Also where its VMs run.
    Settled,
    Ended,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notification {
    pub number: u64,
    pub items: Vec<Item>,
    /// How many did not fit.
    pub more: u32,
}

/// One fault or incident in a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// "fault/clock.hv2" or "incident/NAME".
    pub name: String,
    pub severity: Severity,
    pub ended: bool,
    pub time: Timestamp,
    pub title: String,
    pub text: String,
}

/// What a notifier has not announced yet, and its status afterwards.
pub struct News {
    /// First what needs a person, then incidents.
    pub items: Vec<Item>,
    pub faults: BTreeMap<Name, u64>,
    pub incidents: BTreeMap<Name, Stage>,
    /// An incident is still unfolding, so a message now would soon be outdated.
    pub is_early: bool,
}

fn stage(incident: &Incident) -> Stage {
    match incident {
        Incident { closed: true, .. } => Stage::Ended,
        _ if incident.are_vms_settled() => Stage::Settled,
        _ => Stage::Begun,
    }
}

fn text(sentences: Vec<String>, help: &str) -> String {
    let mut text = sentences.join("\n");
    text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
    [&text, help].into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("\n")
}

impl Notifier {
    pub fn subject(&self) -> String {
        format!("notifier/{}", self.meta.name)
    }

    pub fn fault(&self) -> Name {
        fault::named("notifier", &self.meta.name)
    }

    pub fn news(&self, world: &World, now: Timestamp) -> News {
        let (mut faults, mut incidents) = (self.status.faults.clone(), self.status.incidents.clone());
        faults.retain(|name, _| world.faults.contains_key(name));
        incidents.retain(|name, _| world.incidents.contains_key(name));
        let mut news = News { items: Vec::new(), faults, incidents, is_early: false };
        if self.spec.kind != NotifierKind::Heartbeat {
            self.add_incidents(world, &mut news);
            self.add_faults(world, now, &mut news);
        }
        news
    }

    /// Counts the closed incidents below its severity as announced, so that a lower one does not make them news.
    pub(crate) fn pass_over_unwanted_incidents(&mut self, world: &World) {
        for (name, incident) in &world.incidents {
            if incident.closed && incident.severity() < self.spec.severity {
                self.status.incidents.entry(name.clone()).or_insert(stage(incident));
            }
        }
    }

    fn add_incidents(&self, world: &World, news: &mut News) {
        for (name, incident) in &world.incidents {
            let (announced, stage) = (self.status.incidents.get(name).copied(), stage(incident));
            let is_old = incident.closed && incident.meta.updated <= self.meta.created;
            // The node is back, and the message about its end follows at once.
            let is_ending = announced.is_some() && incident.ended.is_some() && !incident.closed;
            if announced >= Some(stage)
                || is_ending
                || announced.is_none() && (is_old || incident.severity() < self.spec.severity)
            {
                continue;
            }
            news.is_early |= stage == Stage::Begun || incident.ended.is_some() && !incident.closed;
            news.incidents.insert(name.clone(), stage);
            news.items.push(Item {
                name: format!("incident/{name}"),
                severity: incident.severity(),
                ended: incident.closed,
                time: incident.began,
                title: incident.title(),
                text: text(incident.sentences(), &incident.help(world)),
            });
        }
    }

    fn add_faults(&self, world: &World, now: Timestamp, news: &mut News) {
        let item = |name: &Name, ended, time, title: &str, text: &str| Item {
            name: format!("fault/{name}"),
            severity: Severity::of(name),
            ended,
            time,
            title: clip(title, 300).into_owned(),
            text: clip(text, 1000).into_owned(),
        };
        for fault in world.faults_of_their_own(now).filter(|fault| fault.acknowledged_by.is_none()) {
            let name = &fault.meta.name;
            let is_wanted = Severity::of(name) >= self.spec.severity && *name != self.fault();
            let announced = self.status.faults.get(name).copied();
            let has_room = announced.is_some() || news.faults.len() < FAULTS_MAX;
            if !is_wanted || !has_room || announced >= Some(fault.generation()) {
                continue;
            }
            news.faults.insert(name.clone(), fault.generation());
            let added = announced.map(|announced| {
                let added = fault.affected.iter().filter(|(_, generation)| **generation > announced);
                format!("New: {}.", listed(added.map(|(object, _)| object)))
            });
            let text = text(Vec::from_iter(added), &fault.help);
            let time = if announced.is_some() { fault.last } else { fault.first };
            if fault.needs_a_person() {
                news.items
                    .insert(0, item(name, false, time, &format!("Action needed: {}", fault.message), &text));
            } else {
                news.items.push(item(
                    name,
                    false,
                    time,
                    &format!("{}: {}", fault.subject, fault.message),
                    &text,
                ));
            }
        }
        for name in self.status.faults.keys().filter(|name| !world.faults.contains_key(*name)) {
            news.items.push(item(name, true, now, &format!("The fault {name} has ended"), ""));
        }
    }
}
