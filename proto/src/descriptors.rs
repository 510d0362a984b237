//! The descriptors of the .proto files: what code needs that treats all fields of a message alike.

use std::sync::LazyLock;

use prost_reflect::DescriptorPool;

/// The encoded descriptor set of all .proto files, including their comments.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The decoded descriptor set.
pub fn descriptors() -> &'static DescriptorPool {
    static POOL: LazyLock<DescriptorPool> = LazyLock::new(decode);
    &POOL
}

/// For a single use, after which its 4 MiB are freed.
pub(crate) fn decode() -> DescriptorPool {
    match DescriptorPool::decode(DESCRIPTORS) {
        Ok(pool) => pool,
        // They are built into the program, and tests read them. Only a broken build can get here.
        Err(error) => panic!("the descriptors built into this program: {error}"),
    }
}
