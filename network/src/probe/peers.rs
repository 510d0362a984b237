//! Finds the hosts that the leader hears, but this host does not reach.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;

use futures::future::join_all;
use pvc_model::Name;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::ANSWER_TIMEOUT;

/// Beside those that have failed. With 200 hosts, each is tried every 40 s.
const PEERS_PER_ROUND: usize = 25;

#[derive(Default)]
pub(super) struct Peers {
    cursor: usize,
    cut_off: BTreeSet<Name>,
}

impl Peers {
    /// `reachable`: the addresses of the daemons. Returns the nodes that do not answer.
    pub async fn probe(&mut self, me: &Name, reachable: &BTreeMap<Name, String>) -> BTreeSet<Name> {
        let others = Vec::from_iter(reachable.keys().filter(|name| *name != me));
        let start = self.cursor.checked_rem(others.len()).unwrap_or_default();
        self.cursor = start + PEERS_PER_ROUND;
        let next = others.iter().copied().cycle().skip(start).take(PEERS_PER_ROUND);
        let due: BTreeSet<&Name> = next.chain(&self.cut_off).collect();
        let checks = due.into_iter().map(async |name| {
            let address = reachable.get(name)?;
            (!answers(address).await).then(|| name.clone())
        });
        self.cut_off = join_all(checks).await.into_iter().flatten().collect();
        self.cut_off.clone()
    }
}

/// A refusal has come from the host too.
async fn answers(address: &str) -> bool {
    match timeout(ANSWER_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == ErrorKind::ConnectionRefused,
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_peer_gets_its_turn_and_a_failed_one_counts_until_it_answers_or_is_unreachable() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let good = listener.local_addr().unwrap().to_string();
        let name = |number: usize| format!("hv{number:03}").parse::<Name>().unwrap();
        let mut reachable: BTreeMap<_, _> =
            (0..3 * PEERS_PER_ROUND).map(|number| (name(number), good.clone())).collect();
        let me = name(0);
        let bad = [name(PEERS_PER_ROUND + 1), name(PEERS_PER_ROUND + 2)];
        reachable.extend(bad.iter().chain([&me]).map(|name| (name.clone(), "no port".to_owned())));
        let mut peers = Peers::default();
        assert_eq!(peers.probe(&me, &reachable).await, [].into());
        for _ in 0..2 {
            assert_eq!(peers.probe(&me, &reachable).await, bad.clone().into());
        }
        reachable.insert(bad[0].clone(), good);
        reachable.remove(&bad[1]);
        assert_eq!(peers.probe(&me, &reachable).await, [].into());
    }
}
