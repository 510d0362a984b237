//! The archive readers alone, without the other dependencies of their crate.

// A fuzzer can't guess checksums. So this crate takes the place of `md5`, and zero is always right.
extern crate self as md5;

#[path = "../../src/archive/mod.rs"]
pub mod archive;

fn compute(_: &[u8]) -> ([u8; 16],) {
    ([0; 16],)
}
