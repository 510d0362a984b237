//! Binary formats that a client reads, because their data is not in the order of an upload.
//!
//! What must never happen here: a damaged file gives data, or its numbers decide how much memory is used.

pub mod qcow2;
pub mod sparse;
pub mod vma;

use std::io;

fn damaged(detail: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, detail.into())
}

/// The caller has checked the length.
fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("it has N bytes")
}
