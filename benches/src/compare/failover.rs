//! How long writes are interrupted when the leader's process dies, or its host falls silent.
//!
//! Each server has eight writers. Their deadlines are short and different (60 to 250 ms), so that writes
//! which hang while the leader is dead are not all repeated at the same moment. The interruption ends with
//! the first successful write that was begun after the failure. The resolution is about 20 ms.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use raft_store_server::hosts;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::ensemble::Ensemble;
use super::load::new_value;
use super::target::Clients;

const WRITERS_PER_SERVER: usize = 8;
const BEFORE: Duration = Duration::from_secs(2);
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Blow {
    /// `kill -9` of the leader. Its peers see that the connections are closed.
    Kill,
    /// The network cable of the leader's host is pulled. The peers see nothing.
    Cut,
}

/// Causes the failure. Returns the milliseconds until the first write that was begun afterwards is
/// acknowledged.
pub async fn strike(ensemble: &mut Ensemble, blow: Blow) -> Result<f64> {
    ensemble.ready().await?;
    let leader = ensemble.leader().await?;
    let (acknowledged, mut heard) = mpsc::unbounded_channel();
    let mut writers = JoinSet::new();
    let clients = ensemble.clients();
    for n in 0..clients.endpoints.len() * WRITERS_PER_SERVER {
        writers.spawn(write(clients.clone(), n, acknowledged.clone()));
    }
    sleep(BEFORE).await;
    let mut before = 0;
    while heard.try_recv().is_ok() {
        before += 1;
    }
    ensure!(before > 10, "only {before} writes before the blow");
    let struck = Instant::now();
    match blow {
        Blow::Kill => ensemble.kill_now(leader)?,
        Blow::Cut => hosts::unplug(leader as u8).await?,
    }
    // Acknowledgements that were already on their way may still arrive.
    let after = Instant::now() + Duration::from_millis(2);
    let result = loop {
        let next = timeout(PATIENCE, heard.recv()).await;
        let (begun, done) = next.context("no write in a minute")?.context("the writers are gone")?;
        if begun > after {
            break done - struck;
        }
    };
    writers.abort_all();
    match blow {
        Blow::Kill => {
            ensemble.kill(leader).await?;
            ensemble.start()?;
        }
        Blow::Cut => hosts::plug(leader as u8).await?,
    }
    ensemble.ready().await?;
    Ok(result.as_secs_f64() * 1e3)
}

/// One writer, which always uses the same server. Never returns.
async fn write(clients: Clients, n: usize, acknowledged: mpsc::UnboundedSender<(Instant, Instant)>) {
    let mut conn = None;
    sleep(Duration::from_millis(13 * n as u64)).await;
    loop {
        let Some(client) = conn.as_mut() else {
            match timeout(Duration::from_millis(600), clients.connect(n)).await {
                Ok(Ok(client)) => conn = Some(client),
                _ => sleep(Duration::from_millis(20)).await,
            }
            continue;
        };
        let begun = Instant::now();
        let deadline = Duration::from_millis(60 + 8 * n as u64);
        match timeout(deadline, client.put(&format!("k{n}"), &new_value())).await {
            Ok(Ok(())) => {
                if acknowledged.send((begun, Instant::now())).is_err() {
                    return;
                }
            }
            _ => conn = None,
        }
        sleep(Duration::from_millis(10)).await;
    }
}
