//! The arguments of restores, rehearsals and removals.

use pvc_model::backup::{
    BackupFilter, ClusterRestore, Fallback, Rehearsal, RestoreCourse, Salvage, TestCriteria,
};
use pvc_model::{Name, Rejection, Timestamp};

use super::refuse::{FieldPath, wire_name};
use super::task::number;
use crate::v1;

/// Between the words of a command, which can't contain it.
const SEPARATOR: &str = "\0";

/// Empty values are not stored.
type Arguments = Vec<(&'static str, String)>;

fn flag(is_set: bool) -> String {
    if is_set { "true" } else { "" }.to_owned()
}

pub(super) fn of_criteria(criteria: &TestCriteria) -> Arguments {
    vec![
        ("text", criteria.text.clone()),
        ("command", criteria.command.join(SEPARATOR)),
        ("timeout_seconds", criteria.timeout_seconds.to_string()),
    ]
}

pub(super) fn of_course(course: &RestoreCourse) -> Arguments {
    let mut all = vec![
        ("summary", course.summary.clone()),
        ("has_notes", flag(course.has_notes)),
        ("rehearsal", wire_name(course.rehearsal.as_ref())),
    ];
    all.extend(course.salvage.map(|_| ("salvage", flag(true))));
    if let Some(Salvage::Copying { lost_bytes }) = course.salvage {
        all.push(("lost_bytes", lost_bytes.to_string()));
    }
    if let Some(Fallback { is_copy, pool, disk, discards }) = &course.fallback {
        all.extend([
            ("falls_back", flag(true)),
            ("copy", flag(*is_copy)),
            ("pool", wire_name(pool.as_ref())),
            ("disk", wire_name(disk.as_ref())),
            ("discards", flag(*discards)),
        ]);
    }
    all
}

pub(super) fn of_cluster(restore: &ClusterRestore) -> Arguments {
    let ClusterRestore { state, until, pools, tags, start, instant, rehearsal } = restore;
    let mut all = vec![
        ("state", state.clone()),
        ("until_ms", until.map(|time| time.0.to_string()).unwrap_or_default()),
        ("pools", pools.iter().map(|(old, new)| format!("{old}={new}")).collect::<Vec<_>>().join(",")),
        ("tags", tags.iter().map(Name::as_str).collect::<Vec<_>>().join(",")),
        ("start", start.to_string()),
        ("instant", flag(*instant)),
    ];
    if let Some(Rehearsal { criteria, hold_seconds, owns_repository, passed }) = rehearsal {
        all.extend(of_criteria(criteria));
        all.extend([
            ("hold_seconds", hold_seconds.to_string()),
            ("owns_repository", flag(*owns_repository)),
            ("passed", passed.map(|passed| passed.to_string()).unwrap_or_default()),
        ]);
    }
    all
}

pub(super) fn of_filter(filter: &BackupFilter) -> Arguments {
    let BackupFilter { object, states, plan, cluster, before } = filter;
    vec![
        ("of", object.map(|uid| uid.to_string()).unwrap_or_default()),
        ("states", flag(*states)),
        ("plan", wire_name(plan.as_ref())),
        ("cluster", cluster.clone()),
        ("before_ms", before.0.to_string()),
    ]
}

pub(super) struct Stored<'a> {
    /// The path of the arguments.
    pub at: &'a FieldPath<'a>,
    pub wire: &'a v1::Task,
}

impl Stored<'_> {
    fn text(&self, key: &str) -> &str {
        self.wire.arguments.get(key).map_or("", String::as_str)
    }

    fn optional(&self, key: &str) -> Option<&str> {
        Some(self.text(key)).filter(|text| !text.is_empty())
    }

    fn flag(&self, key: &str) -> bool {
        self.text(key) == "true"
    }

    fn name(&self, key: &'static str) -> Result<Option<Name>, Rejection> {
        self.at.field(key).optional_name(self.text(key))
    }

    fn list(&self, key: &str) -> impl Iterator<Item = &str> {
        self.text(key).split(',').filter(|item| !item.is_empty())
    }

    fn time(&self, key: &'static str) -> Result<Timestamp, Rejection> {
        number(self.at, self.wire, key).map(Timestamp)
    }

    pub fn criteria(&self) -> Result<TestCriteria, Rejection> {
        let words = self.optional("command").into_iter().flat_map(|command| command.split(SEPARATOR));
        Ok(TestCriteria {
            text: self.text("text").to_owned(),
            command: words.map(str::to_owned).collect(),
            timeout_seconds: number(self.at, self.wire, "timeout_seconds")?,
        })
    }

    pub fn course(&self) -> Result<RestoreCourse, Rejection> {
        let fallback = Fallback {
            is_copy: self.flag("copy"),
            pool: self.name("pool")?,
            disk: self.name("disk")?,
            discards: self.flag("discards"),
        };
        let salvage = match self.optional("lost_bytes") {
            Some(_) => Salvage::Copying { lost_bytes: number(self.at, self.wire, "lost_bytes")? },
            None => Salvage::Scanning,
        };
        Ok(RestoreCourse {
            salvage: self.flag("salvage").then_some(salvage),
            summary: self.text("summary").to_owned(),
            has_notes: self.flag("has_notes"),
            fallback: self.flag("falls_back").then_some(fallback),
            rehearsal: self.name("rehearsal")?,
        })
    }

    fn rehearsal(&self) -> Result<Rehearsal, Rejection> {
        Ok(Rehearsal {
            criteria: self.criteria()?,
            hold_seconds: number(self.at, self.wire, "hold_seconds")?,
            owns_repository: self.flag("owns_repository"),
            passed: self.optional("passed").map(|passed| passed == "true"),
        })
    }

    pub fn cluster(&self, is_rehearsal: bool) -> Result<ClusterRestore, Rejection> {
        let pool = |pair: &str| {
            let (old, new) = pair.split_once('=').unwrap_or_default();
            Ok((self.at.field("pools").name(old)?, self.at.field("pools").name(new)?))
        };
        Ok(ClusterRestore {
            state: self.text("state").to_owned(),
            until: self.optional("until_ms").map(|_| self.time("until_ms")).transpose()?,
            pools: self.list("pools").map(pool).collect::<Result<_, Rejection>>()?,
            tags: self.list("tags").map(|tag| self.at.field("tags").name(tag)).collect::<Result<_, _>>()?,
            start: self.flag("start"),
            instant: self.flag("instant"),
            rehearsal: is_rehearsal.then(|| self.rehearsal()).transpose()?,
        })
    }

    pub fn filter(&self) -> Result<BackupFilter, Rejection> {
        Ok(BackupFilter {
            object: self.optional("of").map(|uid| self.at.field("of").uid(uid)).transpose()?,
            states: self.flag("states"),
            plan: self.name("plan")?,
            cluster: self.text("cluster").to_owned(),
            before: self.time("before_ms")?,
        })
    }
}
