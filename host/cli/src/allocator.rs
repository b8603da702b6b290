//! The allocator of both binaries.

use std::ffi::c_long;

use mimalloc::sys::mi_option_arena_purge_immediate_size;

/// Under 256 B writes, a node spent an eighth of its time in the C library's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Larger than the pages in which mimalloc keeps small objects, which it should reuse.
const RETURNED_KIB_MIN: c_long = 1 << 10;

/// Returns each large buffer to the system when it is freed. By default it stays for some seconds,
/// so a burst of large responses would take far more memory than their budget.
pub(crate) fn return_large_buffers() {
    mimalloc::option_set(mi_option_arena_purge_immediate_size, RETURNED_KIB_MIN);
}
