//! Notifiers and their queues. What must never happen here: news count as announced without a message in the queue.

use super::cluster::raise;
use super::draft::Draft;
use crate::bmc::Sealed;
use crate::change::{Changes, Collection, Object};
use crate::context::Context;
use crate::feature;
use crate::name::Name;
use crate::notifier::{
    Item, NOTIFIERS_MAX, News, Notification, Notifier, NotifierKind, NotifierSpec, NotifierStatus, QUEUE_MAX,
    Stage,
};
use crate::rejection::{Rejection, RejectionKind};
use crate::world::World;

const MESSAGE_BYTES_MAX: usize = 16 << 10;
const ITEMS_MAX: usize = 30;

#[derive(Clone, Debug)]
pub enum NotifierCommand {
    Create {
        spec: NotifierSpec,
        secrets: Sealed,
    },
    Update {
        spec: NotifierSpec,
        secrets: Sealed,
        /// Detects a concurrent update, which always re-encrypts the secrets. The revision can't: deliveries change it too.
        old_secrets: Sealed,
    },
    Delete,
    /// The rest are the leader's. This one makes a message of the news.
    Gather,
    /// Makes a message of the most urgent item. The others stay news.
    GatherOne,
    /// 0: a heartbeat. The server has refused the older messages for good, so they go too.
    Delivered {
        number: u64,
    },
    /// The server refuses all queued messages for good. A full queue drops its oldest, so that the next one gets a chance.
    Refused,
    Failed {
        problem: String,
    },
    SealAnew {
        old: Sealed,
        new: Sealed,
    },
}

pub(super) fn decide(
    world: &World,
    name: &Name,
    command: &NotifierCommand,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let subject = format!("notifier/{name}");
    feature::refuse_below(world, feature::INCIDENTS, &subject, "a notifier")?;
    if let NotifierCommand::Create { spec, secrets } = command {
        check_room(world, name, &subject)?;
        let mut draft = Draft::new(world, format!("add {subject}"), context);
        let (meta, status) = (draft.new_meta(name.clone()), NotifierStatus::default());
        draft.put(Object::Notifier(Notifier { meta, spec: spec.clone(), secrets: secrets.clone(), status }));
        return Ok(draft.finish_replying(Collection::Notifiers, name));
    }
    let old = world.get::<Notifier>(name)?;
    let (mut new, mut draft) = (Notifier::clone(old), Draft::new(world, "", context));
    let now = draft.context.now;
    match command {
        NotifierCommand::Create { .. } => {}
        NotifierCommand::Update { spec, secrets, old_secrets } => {
            check_update(old, spec, old_secrets)?;
            draft.changes.summary = format!("modify {subject}");
            new.meta.updated = now;
            if spec.severity < old.spec.severity {
                new.pass_over_unwanted_incidents(world);
            }
            draft.put(Object::Notifier(Notifier { spec: spec.clone(), secrets: secrets.clone(), ..new }));
            return Ok(draft.finish_replying(Collection::Notifiers, name));
        }
        NotifierCommand::Delete => {
            draft.changes.summary = format!("remove {subject}");
            draft.delete(Collection::Notifiers, name);
        }
        NotifierCommand::Gather => gather(&mut new.status, old.news(world, now)),
        // A pager can't take a merged message, so its news wait.
        NotifierCommand::GatherOne if old.status.queue.len() >= QUEUE_MAX => {}
        NotifierCommand::GatherOne => gather(&mut new.status, first_of(old.news(world, now), &old.status)),
        NotifierCommand::Delivered { number } => {
            new.status.queue.retain(|message| message.number > *number);
            (new.status.delivered, new.status.problem) = (Some(now), String::new());
        }
        NotifierCommand::Refused if new.status.queue.len() >= QUEUE_MAX => drop(new.status.queue.remove(0)),
        NotifierCommand::Refused => {}
        NotifierCommand::Failed { problem } => {
            new.status.problem.clone_from(problem);
            let (message, help) =
                (format!("notifier {name} can't deliver: {problem}"), format!("pvc notify test {name}"));
            raise(&mut draft, &old.fault(), &subject, message, help);
        }
        NotifierCommand::SealAnew { old, new: sealed } if new.secrets == *old => new.secrets = sealed.clone(),
        NotifierCommand::SealAnew { .. } => {}
    }
    if matches!(command, NotifierCommand::Delete | NotifierCommand::Delivered { .. })
        && world.faults.contains_key(&old.fault())
    {
        draft.delete(Collection::Faults, &old.fault());
    }
    if new != **old {
        draft.put(Object::Notifier(new));
    }
    Ok(draft.finish())
}

fn check_room(world: &World, name: &Name, subject: &str) -> Result<(), Rejection> {
    if world.notifiers.contains_key(name) {
        let taken = Rejection::new(
            RejectionKind::AlreadyExists,
            "name-taken",
            subject,
            "a notifier of that name exists",
        );
        return Err(taken.help("choose another name, or see `pvc notify list`"));
    }
    if world.notifiers.len() >= NOTIFIERS_MAX {
        let detail = format!("a cluster has at most {NOTIFIERS_MAX} notifiers");
        return Err(Rejection::new(RejectionKind::Exhausted, "notifiers-at-most", subject, detail));
    }
    Ok(())
}

fn check_update(old: &Notifier, spec: &NotifierSpec, old_secrets: &Sealed) -> Result<(), Rejection> {
    if old.secrets != *old_secrets {
        let detail = "someone has changed it in the meantime";
        return Err(Rejection::new(
            RejectionKind::RevisionMismatch,
            "expected-revision",
            old.subject(),
            detail,
        )
        .help("repeat the change"));
    }
    if (old.spec.kind == NotifierKind::Heartbeat) != (spec.kind == NotifierKind::Heartbeat) {
        let detail = "a heartbeat gets no messages, so it can't become another kind, nor the other way round";
        return Err(Rejection::precondition("notifier-kind", old.subject(), detail)
            .help("add another notifier: pvc notify add --help"));
    }
    Ok(())
}

/// The most urgent is the least.
fn urgency(item: &Item) -> impl Ord + use<> {
    (item.ended, std::cmp::Reverse(item.severity))
}

fn first_of(news: News, announced: &NotifierStatus) -> News {
    let Some(first) = news.items.iter().min_by_key(|item| urgency(item)).cloned() else { return news };
    let is_first = |kind: &str, name: &Name| first.name == format!("{kind}/{name}");
    let mut faults = announced.faults.clone();
    faults.retain(|name, _| !is_first("fault", name));
    faults.extend(news.faults.into_iter().filter(|(name, _)| is_first("fault", name)));
    let stage = |(name, stage): (Name, Stage)| {
        let stage = if is_first("incident", &name) { stage } else { *announced.incidents.get(&name)? };
        Some((name, stage))
    };
    let incidents = news.incidents.into_iter().filter_map(stage).collect();
    News { items: vec![first], faults, incidents, is_early: news.is_early }
}

/// An end does not replace its begin, which says what was wrong.
fn supersedes(new: &Item, old: &Item) -> bool {
    new.name == old.name && (old.ended || !new.ended)
}

fn gather(status: &mut NotifierStatus, News { mut items, faults, incidents, .. }: News) {
    if items.is_empty() {
        return;
    }
    let mut more = 0;
    // The merged message gets a new number, because the last one may be on its way.
    if status.queue.len() >= QUEUE_MAX
        && let Some(mut last) = status.queue.pop()
    {
        last.items.retain(|old| !items.iter().any(|new| supersedes(new, old)));
        last.items.append(&mut items);
        items = last.items;
        more = last.more;
    }
    items.sort_by_key(urgency);
    let mut bytes = 0;
    let fits = |item: &&Item| {
        bytes += item.name.len() + item.title.len() + item.text.len();
        bytes <= MESSAGE_BYTES_MAX
    };
    let fitting = items.iter().take(ITEMS_MAX).take_while(fits).count();
    more = more.saturating_add(items.split_off(fitting).len() as u32);
    (status.faults, status.incidents, status.count) = (faults, incidents, status.count + 1);
    status.queue.push(Notification { number: status.count, items, more });
}
