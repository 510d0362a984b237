//! Waits until cloud-init has finished in a VM, or for a line on its serial console.

use std::time::Duration;

use pvc_proto::v1::{GetVmRequest, TailVmLogRequest};
use tokio::time::{sleep, timeout};

use crate::context::Context;
use crate::failure::{Exit, Failure};

/// A slow host may need this long to install packages.
const PATIENCE: Duration = Duration::from_secs(30 * 60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the end of a sentence that begins "vm/web1 runs on hv1".
pub async fn set_up(cx: &mut Context<'_>, vm: &str) -> Result<String, Failure> {
    if !cx.global.quiet {
        cx.io.note(format!("vm/{vm} runs; waiting until cloud-init has finished"));
    }
    let failure =
        |exit, detail: &str| Failure::new(exit, format!("vm/{vm}"), detail).help(format!("pvc vm log {vm}"));
    let finished = async {
        loop {
            let found = cx.call(GetVmRequest { name: vm.to_owned(), consistency: 0 }).await?;
            match found.status.unwrap_or_default().cloud_init {
                None => {
                    return Err(failure(
                        Exit::Other,
                        "it has no seed disk, or the cluster's upgrade is not complete",
                    )
                    .rule("console-says-end"));
                }
                Some(status) if status.failed => {
                    let detail =
                        format!("cloud-init has failed. The last lines of the console:\n{}", status.output);
                    return Err(failure(Exit::TaskFailed, &detail).rule("cloud-init-succeeds"));
                }
                Some(status) if status.finished => return Ok(", and cloud-init has finished".to_owned()),
                Some(_) => sleep(POLL_INTERVAL).await,
            }
        }
    };
    tokio::select! {
        finished = timeout(PATIENCE, finished) => finished.unwrap_or_else(|_| {
            Err(failure(Exit::Other, "cloud-init has not finished within 30 minutes").rule("console-says-end"))
        }),
        _ = tokio::signal::ctrl_c() => Err(failure(Exit::Interrupted, "no longer waited for; it continues").rule("console-says-end")),
    }
}

/// Waits for a line on the VM's serial console, and returns what `find` makes of it. `what`: what the line says.
pub async fn line<T>(
    cx: &mut Context<'_>,
    vm: &str,
    patience: Duration,
    what: &str,
    mut find: impl FnMut(&str) -> Option<T>,
) -> Result<T, Failure> {
    let request = TailVmLogRequest { name: vm.to_owned(), lines: 10_000, follow: true };
    let mut log = cx.session()?.stream(request).await?;
    let subject = format!("vm/{vm}");
    let failure = |exit, detail: String| {
        Failure::new(exit, &subject, detail).rule("console-says-end").help(format!("pvc vm log {vm}"))
    };
    let heard = async {
        let mut line = Vec::new();
        while let Some(chunk) = log.message().await? {
            for byte in chunk.data {
                if byte != b'\n' {
                    line.push(byte);
                } else if let Some(found) = find(&String::from_utf8_lossy(&std::mem::take(&mut line))) {
                    return Ok(found);
                }
            }
        }
        Err(failure(Exit::Other, format!("its serial console has ended before {what}")))
    };
    tokio::select! {
        heard = timeout(patience, heard) => heard.unwrap_or_else(|_| {
            Err(failure(Exit::Other, format!("its serial console does not say that {what}")))
        }),
        _ = tokio::signal::ctrl_c() => Err(failure(Exit::Interrupted, "no longer waited for; it continues".to_owned())),
    }
}
