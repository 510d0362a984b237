//! Makes the process's allocator return freed memory to the system. Programs that open a store call this
//! first in `main`, before any thread is started.

use std::time::Duration;

use parking_lot::Mutex;

/// Buffers larger than this are returned to the system when they are freed.
const GIVEN_BACK_BYTES: libc::c_int = 256 << 10;
/// The number of heaps that threads share. glibc's default is eight per core, and each one keeps its own free
/// memory. With too few, calls allocate in the gaps between stored objects, and a list takes twice as long.
const ARENAS: libc::c_int = 16;
/// glibc's default for the free memory that a heap keeps.
const KEPT_BYTES: libc::c_int = 128 << 10;
/// Both limits while bulk data is transferred.
const BULK_BYTES: libc::c_int = 32 << 20;
const BULK_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether large buffers were used since the last check. None: they are not kept.
static BULK: Mutex<Option<bool>> = Mutex::new(None);

/// Makes glibc return freed memory to the system. By default, glibc raises its threshold when the first large
/// buffer is freed (the 8 MiB with which log files are filled), and then keeps such buffers permanently.
pub fn give_freed_memory_back() {
    // SAFETY: `mallopt` takes two numbers and has no other preconditions; an unknown parameter does nothing.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, GIVEN_BACK_BYTES);
        libc::mallopt(libc::M_ARENA_MAX, ARENAS);
    }
}

/// Keeps large buffers for reuse until some seconds after the last call. Call it for each piece of a bulk transfer:
/// mapping every buffer anew costs more than copying and encrypting its data.
pub fn reuse_large_buffers() {
    let mut bulk = BULK.lock();
    if bulk.is_none() {
        if std::thread::Builder::new().name("allocator".to_owned()).spawn(give_back_when_idle).is_err() {
            return;
        }
        set_limits(BULK_BYTES, BULK_BYTES);
    }
    *bulk = Some(true);
}

fn give_back_when_idle() {
    loop {
        std::thread::sleep(BULK_TIMEOUT);
        let mut bulk = BULK.lock();
        if bulk.replace(false) == Some(false) {
            *bulk = None;
            set_limits(GIVEN_BACK_BYTES, KEPT_BYTES);
            break;
        }
    }
    // SAFETY: `malloc_trim` has no preconditions.
    unsafe { libc::malloc_trim(0) };
}

fn set_limits(mapped_from: libc::c_int, kept: libc::c_int) {
    // SAFETY: `mallopt` takes two numbers. Other threads see the old or the new limits, and both are valid.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, mapped_from);
        libc::mallopt(libc::M_TRIM_THRESHOLD, kept);
    }
}
