//! `pvc cluster incidents`, `check` and `report`.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use flate2::write::GzEncoder;
use pvc_model::written::counted;
use pvc_proto::v1::{
    CheckClusterRequest, Consistency, GetQuorumRequest, GetSupportReportRequest, Incident,
    ListIncidentsRequest, ReportFile, Severity,
};

use super::output_file::OutputFile;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::listing;
use crate::output::Tone;
use crate::output::page::paint;
use crate::output::safe::shown;
use crate::show::words::{name, time};

/// Nagios ends a plugin after 10 s.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);
/// The exit codes of Nagios are 0 to 3.
const STATES: [(&str, Exit); 4] =
    [("OK", Exit::Ok), ("WARNING", Exit::Other), ("CRITICAL", Exit::Usage), ("UNKNOWN", Exit::NotFound)];

pub async fn incidents(cx: &mut Context<'_>, open: bool) -> Result<(), Failure> {
    let (quorum, mut request) =
        (cx.call(GetQuorumRequest {}).await?, ListIncidentsRequest { open, ..Default::default() });
    if quorum.lost_time.is_some() {
        cx.io.note(format!(
            "since {}, {}\n  help: {}",
            time(quorum.lost_time.as_ref()),
            quorum.message,
            quorum.help
        ));
        request.set_consistency(Consistency::Cached);
    }
    let reply = listing::all_pages(cx, || request.clone()).await?;
    let all = &reply.incidents;
    let names = || all.iter().map(|it| name(it.meta.as_ref()).to_owned()).collect();
    let text = |colour| {
        if all.is_empty() {
            "no incidents\n".to_owned()
        } else {
            all.iter().map(|it| paragraph(it, colour)).collect()
        }
    };
    cx.reply(&reply, text, names)
}

fn paragraph(incident: &Incident, colour: bool) -> String {
    let title = paint(&shown(&incident.title), if incident.closed { Tone::Plain } else { Tone::Bad }, colour);
    let help = (!incident.help.is_empty()).then(|| format!("help: {}", incident.help));
    let lines: String =
        incident.sentences.iter().chain(&help).map(|line| format!("    {}\n", shown(line))).collect();
    format!("{}  {title}\n{lines}", time(incident.start_time.as_ref()))
}

pub async fn check(cx: &mut Context<'_>) -> Result<(), Failure> {
    cx.global.timeout.get_or_insert(CHECK_TIMEOUT);
    let (state, summary, figures) = match cx.call(CheckClusterRequest {}).await {
        Ok(check) => {
            let state = match check.severity() {
                Severity::Unspecified => 0,
                Severity::Warning => 1,
                Severity::Critical => 2,
            };
            (state, check.summary, check.figures)
        }
        Err(failure) => (if failure.exit == Exit::Unreachable { 2 } else { 3 }, failure.detail, [].into()),
    };
    let (word, exit) = STATES[state];
    let data: String = figures.iter().map(|(name, value)| format!(" {name}={value}")).collect();
    let line = format!(
        "PVC {word}: {}{}{data}\n",
        shown(&summary.replace(['|', '\n'], " ")),
        if data.is_empty() { "" } else { " |" }
    );
    cx.reply(
        &serde_json::json!({"state": word, "summary": summary, "figures": figures}),
        |_| line,
        || vec![word.to_owned()],
    )?;
    if exit == Exit::Ok { Ok(()) } else { Err(Failure::only_exit(exit)) }
}

pub async fn report(cx: &mut Context<'_>, path: &Path) -> Result<(), Failure> {
    let (file, mut names) = (OutputFile::create(path)?, Vec::new());
    let mut archive = tar::Builder::new(GzEncoder::new(file.file(), flate2::Compression::default()));
    let (mut pieces, mut open) =
        (cx.session()?.stream(GetSupportReportRequest {}).await?, None::<ReportFile>);
    loop {
        let piece = pieces.message().await?;
        if let Some(whole) = open.take_if(|open| piece.as_ref().is_none_or(|piece| piece.name != open.name)) {
            append(&mut archive, &whole)?;
            names.push(whole.name);
        }
        let Some(ReportFile { name, data }) = piece else { break };
        open.get_or_insert(ReportFile { name, data: Vec::new() }).data.extend(data);
    }
    archive.into_inner()?.finish()?;
    file.finish()?;
    for failed in names.iter().filter_map(|name| name.strip_suffix("/error.txt")) {
        cx.io.note(format!("note: {failed} is incomplete; its error.txt has the reason"));
    }
    let name = path.display().to_string();
    let sentence = format!(
        "{name}: {}. It has names and addresses, so read it before you send it",
        counted(names.len(), "file")
    );
    cx.done(&serde_json::json!({"file": name, "files": names}), &name, sentence)
}

fn append(archive: &mut tar::Builder<impl Write>, file: &ReportFile) -> std::io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_size(file.data.len() as u64);
    header.set_mode(0o600);
    header.set_mtime(jiff::Timestamp::now().as_second() as u64);
    archive.append_data(&mut header, format!("pvc-report/{}", file.name), &file.data[..])
}
