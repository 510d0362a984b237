//! Reads the test guest's console through the public API. The guest's own lines have the form `PVC <uptime> <what>`.
//! The first line after a boot is `ready`. Then `heartbeat N` follows once a second, where N is counted only in the
//! guest's memory.

use std::time::Duration;

use anyhow::bail;
use pvc_client::{CallError, Client};
use pvc_proto::v1::TailVmLogRequest;
use tokio::time::{Instant, sleep};
use tokio_stream::StreamExt as _;

const CALL_LIMIT: Duration = Duration::from_secs(5);
const AGAIN_AFTER: Duration = Duration::from_millis(50);
/// Number of log lines to read: enough for a boot and 15 minutes of heartbeats.
const LINES: u32 = 1000;
/// Time limit for the next heartbeat. One is due every second, but a busy machine may be slower.
const HEARTBEAT_LIMIT: Duration = Duration::from_secs(20);

/// A heartbeat: the guest's uptime and its counter.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Heartbeat {
    pub uptime: Duration,
    pub count: u64,
}

async fn tail(client: &Client, vm: &str) -> Result<String, CallError> {
    let mut request =
        tonic::Request::new(TailVmLogRequest { name: vm.to_owned(), lines: LINES, follow: false });
    request.set_timeout(CALL_LIMIT);
    let mut chunks = client.vms().tail_vm_log(request).await?.into_inner();
    let mut text = Vec::new();
    while let Some(chunk) = chunks.next().await {
        text.extend(chunk?.data);
    }
    Ok(String::from_utf8_lossy_owned(text))
}

/// Returns the number of boots in the VM's log.
pub async fn boots(client: &Client, vm: &str) -> Result<usize, CallError> {
    Ok(count_boots(&tail(client, vm).await?))
}

/// Waits for the first line of a new boot. `before` is the number of earlier boots.
pub async fn wait_for_boot(
    client: &Client,
    vm: &str,
    before: usize,
    deadline: Instant,
) -> anyhow::Result<()> {
    loop {
        let outcome = boots(client, vm).await;
        if outcome.as_ref().is_ok_and(|now| *now > before) {
            return Ok(());
        }
        if Instant::now() >= deadline {
            match outcome {
                Ok(_) => bail!("the guest prints nothing on its console; `pvc vm log {vm}` shows it"),
                Err(error) => bail!("the guest's console cannot be read: {error}"),
            }
        }
        sleep(AGAIN_AFTER).await;
    }
}

/// Waits for the guest's next heartbeat and returns it. The last heartbeat that is already in the log does not count:
/// it may be from an earlier boot, or from before the guest left this host and returned.
pub async fn next_heartbeat(client: &Client, vm: &str) -> anyhow::Result<Heartbeat> {
    let deadline = Instant::now() + HEARTBEAT_LIMIT;
    let mut seen = None;
    loop {
        let outcome = tail(client, vm).await;
        if let Ok(text) = &outcome {
            let last = last_heartbeat(text);
            match (seen, last) {
                (Some(seen), Some(last)) if Some(last) != seen => return Ok(last),
                (Some(_), _) => {}
                (None, last) => seen = Some(last),
            }
        }
        if Instant::now() >= deadline {
            match outcome {
                Ok(text) => {
                    let last = text.lines().last().unwrap_or_default().trim_end();
                    bail!("the guest's heartbeat has stopped; the last line on its console is {last:?}");
                }
                Err(error) => bail!("the guest's console cannot be read: {error}"),
            }
        }
        sleep(AGAIN_AFTER).await;
    }
}

fn own_lines(log: &str) -> impl DoubleEndedIterator<Item = (&str, &str)> {
    log.lines().filter_map(|line| line.trim_end().strip_prefix("PVC ")?.split_once(' '))
}

fn count_boots(log: &str) -> usize {
    own_lines(log).filter(|(_, what)| *what == "ready").count()
}

fn last_heartbeat(log: &str) -> Option<Heartbeat> {
    own_lines(log).rev().find_map(|(uptime, what)| {
        let count = what.strip_prefix("heartbeat ")?.parse().ok()?;
        let uptime =
            uptime.parse::<f64>().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())?;
        Some(Heartbeat { uptime, count })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_guests_own_lines_are_found_among_others() {
        let log =
            "SeaBIOS\r\nPVC 1.50 ready\r\nPVC 2.61 heartbeat 1\r\n~ # ls\r\nPVC 3.62 heartbeat 2\r\nPVC 4.6";
        assert_eq!(count_boots(log), 1);
        let last = Heartbeat { uptime: Duration::from_millis(3620), count: 2 };
        assert_eq!(last_heartbeat(log), Some(last));
        assert_eq!(last_heartbeat("PVC x heartbeat 1\nPVC 1 heartbeat one"), None);
    }
}
