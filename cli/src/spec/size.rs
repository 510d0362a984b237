//! Sizes, as users write and read them.

pub use pvc_model::written::{SizeError, parse_bytes, parse_mib, show_bytes};

const MIB: u64 = 1 << 20;

/// Formats a size given in MiB.
pub fn show_mib(mib: u64) -> String {
    show_bytes(mib.saturating_mul(MIB))
}
