//! Waits until the guest of a restore test shows that it has booted.

use std::path::Path;
use std::time::Duration;

use pvc_model::Uid;
use pvc_model::written::clip;
use pvc_proto::internal::v1::JobResult;
use pvc_proto::v1::{TestCriteria, TestVerdict};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::hypervisor::Hypervisor;

const DEFAULT_SECONDS: u32 = 300;
const LOOK_EVERY: Duration = Duration::from_secs(1);
const LINE_CHARS_MAX: usize = 200;
const NO_AGENT: &str = "the guest agent did not answer";

pub(super) async fn run(
    hypervisor: &dyn Hypervisor,
    guest: Uid,
    log: &Path,
    criteria: &TestCriteria,
) -> JobResult {
    let TestCriteria { text, command, timeout_seconds } = criteria;
    let (seconds, mut missing) =
        (if *timeout_seconds == 0 { DEFAULT_SECONDS } else { *timeout_seconds }, String::new());
    let passed = async {
        missing = format!("the console did not show \"{text}\"");
        while !console(log).await.contains(text) {
            sleep(LOOK_EVERY).await;
        }
        if command.is_empty() && !text.is_empty() {
            return format!("the console shows \"{text}\"");
        }
        missing = NO_AGENT.to_owned();
        while hypervisor.ask_agent(guest, &json!({"execute": "guest-ping"}).to_string()).await.is_err() {
            sleep(LOOK_EVERY).await;
        }
        let Some((program, arguments)) = command.split_first() else {
            return "the guest agent answers".to_owned();
        };
        missing = format!("{program} did not end");
        // A service may still be starting.
        while let Err(why) = execute(hypervisor, guest, program, arguments).await {
            missing = format!("{program} {why}");
            sleep(5 * LOOK_EVERY).await;
        }
        format!("{program} has succeeded")
    };
    let (verdict, summary) = match timeout(Duration::from_secs(seconds.into()), passed).await {
        Ok(sign) => (TestVerdict::Passed, sign),
        Err(_) => {
            let verdict = if text.is_empty() && command.is_empty() {
                TestVerdict::Started
            } else {
                TestVerdict::Failed
            };
            let console = console(log).await;
            let last = console.lines().map(str::trim).rfind(|line| !line.is_empty());
            let last = last.map(|line| format!("; the console's last line: {}", clip(line, LINE_CHARS_MAX)));
            (verdict, format!("{missing} within {seconds} s{}", last.unwrap_or_default()))
        }
    };
    JobResult { verdict: verdict.into(), summary, ..JobResult::default() }
}

async fn execute(
    hypervisor: &dyn Hypervisor,
    guest: Uid,
    program: &str,
    arguments: &[String],
) -> Result<(), String> {
    let ask = async |command: &str, arguments| {
        let answer = hypervisor
            .ask_agent(guest, &json!({"execute": command, "arguments": arguments}).to_string())
            .await;
        answer.map_err(|error| {
            format!("could not be run ({})", clip(&plain(&error.to_string()), LINE_CHARS_MAX))
        })
    };
    let started = ask("guest-exec", json!({"path": program, "arg": arguments})).await?;
    loop {
        let status = ask("guest-exec-status", json!({"pid": started["pid"].as_i64()})).await?;
        match (status["exited"].as_bool(), status["exitcode"].as_i64()) {
            (Some(true), Some(0)) => return Ok(()),
            (Some(true), Some(code)) => return Err(format!("exited with {code}, and did not succeed")),
            (Some(true), None) => return Err("was killed, and did not succeed".to_owned()),
            _ => sleep(LOOK_EVERY).await,
        }
    }
}

/// libvirt rotates the log, so it is small.
async fn console(log: &Path) -> String {
    plain(&String::from_utf8_lossy(&tokio::fs::read(log).await.unwrap_or_default()))
}

/// Without colours and other control sequences.
fn plain(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let first = parts.next();
    let rests = parts.map(|part| part.split_once(|c| ('@'..='~').contains(&c)).map_or("", |(_, rest)| rest));
    first.into_iter().chain(rests).flat_map(str::chars).filter(|c| *c == '\n' || !c.is_control()).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_text_is_found_among_colours() {
        let shown = "[\x1b[0;32m  OK  \x1b[0m] Reached \x1b[0;1;39mmulti-user\x1b[0m.\r\n\x07\x1b[";
        assert_eq!(super::plain(shown), "[  OK  ] Reached multi-user.\n");
    }
}
