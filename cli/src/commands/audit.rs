//! `pvc cluster audit`.

use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use pvc_model::written::{counted, parse_duration};
use pvc_proto::v1::{AuditEntry, AuditKind, ListAuditRequest};

use super::output_file::OutputFile;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::table::{Cell, Columns, figures, optional, table, text};
use crate::output::{self, Tone};
use crate::show::words::time;

const PAGE_MAX: u32 = 1000;

#[derive(Debug, Args)]
pub struct Audit {
    /// Number of entries to show, 1 to 1000
    #[arg(short, long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=PAGE_MAX as i64))]
    lines: u32,
    /// Show only entries before this revision
    #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
    before: u64,
    /// From this time on: 2h, 2026-12-01, or "2026-12-01 14:00" in UTC
    #[arg(long, value_name = "TIME", value_parser = moment)]
    since: Option<Timestamp>,
    /// Up to this time, or to the end of this day
    #[arg(long, value_name = "TIME", value_parser = last_moment)]
    until: Option<Timestamp>,
    /// Only of this actor: alice, token/ci
    #[arg(long, value_name = "ACTOR")]
    who: Option<String>,
    /// Only about this object: web1, volume/web1
    #[arg(long, value_name = "OBJECT")]
    about: Option<String>,
    /// Only entries with this text
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// Only entries of this kind
    #[arg(long, value_enum, ignore_case = true)]
    kind: Option<KindWord>,
    /// Write all matching entries into this file, as JSON lines
    #[arg(long, value_name = "FILE", conflicts_with = "lines")]
    export: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum KindWord {
    Change,
    Access,
    Refusal,
}

const COLUMNS: &Columns<AuditEntry> = &[
    (figures("REVISION"), |entry| entry.revision.to_string().into()),
    (text("TIME"), |entry| time(entry.time.as_ref()).into()),
    (text("WHO"), |entry| entry.actor.as_str().into()),
    (text("WHAT"), |entry| match entry.kind() {
        AuditKind::Refusal => Cell::toned(format!("refused: {} [{}]", entry.summary, entry.rule), Tone::Bad),
        _ => entry.summary.as_str().into(),
    }),
    (optional("USER ID"), |entry| entry.actor_id.as_str().into()),
    (optional("FROM"), |entry| entry.address.as_str().into()),
    (optional("CHANGES"), |entry| entry.changes.join("; ").into()),
];

/// Times without a zone are in UTC, as `pvc` prints them.
fn moment(text: &str) -> Result<Timestamp, String> {
    let text = text.trim();
    let in_utc = || TimeZone::UTC.to_timestamp(text.parse::<DateTime>().ok()?).ok();
    let ago = || Timestamp::now().checked_sub(parse_duration(text.trim_end_matches(" ago")).ok()?).ok();
    text.parse()
        .ok()
        .or_else(in_utc)
        .or_else(ago)
        .ok_or_else(|| "expected a time such as 2h, 2026-12-01 or \"2026-12-01 14:00\"".to_owned())
}

fn last_moment(text: &str) -> Result<Timestamp, String> {
    let text = text.trim();
    // A date with a time is a valid `Date` too.
    let is_day = text.len() <= "2026-12-01".len() && text.parse::<Date>().is_ok();
    if is_day { moment(&format!("{text}T23:59:59.999")) } else { moment(text) }
}

pub async fn run(cx: &mut Context<'_>, given: Audit) -> Result<(), Failure> {
    let stamp = |time: Timestamp| pbjson_types::Timestamp {
        seconds: time.as_second().max(0),
        nanos: time.subsec_nanosecond().max(0),
    };
    let kind = given.kind.map_or(AuditKind::Unspecified, |word| match word {
        KindWord::Change => AuditKind::Change,
        KindWord::Access => AuditKind::Access,
        KindWord::Refusal => AuditKind::Refusal,
    });
    let request = ListAuditRequest {
        before_revision: given.before,
        page_size: given.lines,
        cursor: String::new(),
        since: given.since.map(stamp),
        until: given.until.map(stamp),
        who: given.who.unwrap_or_default(),
        about: given.about.unwrap_or_default(),
        search: given.search.unwrap_or_default(),
        kind: kind.into(),
    };
    if let Some(path) = given.export {
        return export(cx, ListAuditRequest { page_size: PAGE_MAX, ..request }, &path).await;
    }
    let reply = cx.call(request).await?;
    reply.gaps.iter().for_each(|gap| cx.io.note(format!("note: {gap}")));
    let revisions = || reply.entries.iter().map(|entry| entry.revision.to_string()).collect();
    cx.reply(&reply, |colour| table(COLUMNS, &reply.entries, colour), revisions)
}

async fn export(cx: &mut Context<'_>, mut request: ListAuditRequest, path: &Path) -> Result<(), Failure> {
    let (file, mut count, mut gaps) = (OutputFile::create(path)?, 0, Vec::new());
    let mut writer = BufWriter::new(file.file());
    loop {
        let page = cx.call(request.clone()).await?;
        for entry in &page.entries {
            writeln!(writer, "{}", output::json_line(entry)?)?;
        }
        for gap in page.gaps {
            if !gaps.contains(&gap) {
                cx.io.note(format!("note: {gap}"));
                gaps.push(gap);
            }
        }
        (count, request.cursor) = (count + page.entries.len(), page.next_cursor);
        if request.cursor.is_empty() {
            break;
        }
    }
    writer.into_inner().map_err(|error| error.into_error())?;
    file.finish()?;
    let name = path.display().to_string();
    let reply = serde_json::json!({"file": name, "entries": count, "gaps": gaps});
    cx.done(&reply, &name, format!("{name}: {}", counted(count, "line")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn until_a_day_includes_that_day() {
        let until = |text: &str| last_moment(text).unwrap().to_string();
        assert_eq!(until("2026-12-01"), "2026-12-01T23:59:59.999Z");
        assert_eq!(until("2026-12-01 00:00"), "2026-12-01T00:00:00Z");
    }

    #[test]
    fn times_as_people_type_them() {
        for text in ["2026-12-01", "2026-12-01 00:00", " 2026-12-01 00:00:00Z", "2026-12-01T01:00+01:00"] {
            assert_eq!(
                moment(text).map(|time| time.to_string()).as_deref(),
                Ok("2026-12-01T00:00:00Z"),
                "{text}"
            );
        }
        let ago = moment("2h").map(|time| Timestamp::now().duration_since(time).as_mins());
        assert!(ago == Ok(120) && moment("1.12.2026").is_err());
    }
}
