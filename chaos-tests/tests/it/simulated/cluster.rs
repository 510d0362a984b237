//! Runs whole simulated clusters: many seeds, scenarios and stories. `PVC_SIM_SEEDS` sets the number of seeds. `PVC_SEED`
//! runs only this one. `PVC_SCENARIOS_ONE_IN=1` runs all scenarios, as `make chaos` does.

use std::collections::BTreeSet;
use std::env;

use pvc_chaos_tests::simulated::cluster::stories::NAMES;

use crate::sim::{must_pass, sim};

const SEEDS: u64 = 60;

#[tokio::test]
async fn seeds() {
    if let Ok(seed) = env::var("PVC_SEED") {
        return must_pass(["seed", &seed]).await;
    }
    let count = env::var("PVC_SIM_SEEDS").unwrap_or_else(|_| SEEDS.to_string());
    // A few seeds can't draw all operations.
    let every_operation = count.parse().is_ok_and(|count: u64| count >= SEEDS).then_some("--every-operation");
    must_pass(["seeds", "--count", &count].into_iter().chain(every_operation)).await;
}

/// A seed always gives the same run, down to the last message. Otherwise a failure could not be investigated.
#[tokio::test]
async fn a_seed_does_the_same_again() {
    let mut hashes = BTreeSet::new();
    for seed in ["1", "2", "5", "8"] {
        let (first, second) = (sim(["seed", seed]).await, sim(["seed", seed]).await);
        assert_eq!(first.stdout_text(), second.stdout_text());
        let hash = first.stdout_text().split(' ').nth(2).expect("it prints a hash").to_owned();
        assert!(hashes.insert(hash), "the hash tells runs apart");
    }
}

#[tokio::test]
async fn scenarios() {
    let one_in = env::var("PVC_SCENARIOS_ONE_IN").unwrap_or_else(|_| "20".to_owned());
    must_pass(["scenarios", "--one-in", &one_in]).await;
}

#[tokio::test]
async fn stories() {
    for name in NAMES {
        must_pass(["story", name]).await;
    }
}
