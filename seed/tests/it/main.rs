//! Reads seed disks with programs that others have written.

mod cloud_init;
mod disk;
mod yaml;

use proptest::test_runner::{Config, RngSeed};

/// The same random values in each run.
fn repeatable() -> Config {
    Config { cases: 24, rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..Config::default() }
}
