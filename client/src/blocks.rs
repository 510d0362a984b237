//! The hashes by which both ends of a transfer find the blocks that differ.

use crate::content::is_blank;

/// The smallest write of a guest's file system, so scattered changes cost no more than their size.
pub const BLOCK_BYTES: usize = 4096;
pub const HASH_BYTES: usize = 16;

pub type BlockHash = [u8; HASH_BYTES];

/// Of a block of zeroes.
pub const BLANK: BlockHash = [0; HASH_BYTES];

/// The beginning of its BLAKE3 hash. A file's last block may be shorter.
pub fn hash(block: &[u8]) -> BlockHash {
    let mut hash = BLANK;
    if !is_blank(block) {
        hash.copy_from_slice(&blake3::hash(block).as_bytes()[..HASH_BYTES]);
    }
    hash
}

/// The beginning of the block that has this offset.
pub fn block_start(offset: u64) -> u64 {
    offset - offset % BLOCK_BYTES as u64
}
