//! Keeps transparent huge pages off while the heap is small.
//!
//! With `MIMALLOC_ALLOW_THP=1`, the allocator asks Linux for 2 MiB pages. An idle node fills few of
//! them: they double its heap. A growing heap gains from them, because it takes fewer page faults.

use std::time::Duration;

use crate::metrics::anonymous_bytes;

/// The heap size from which huge pages are used. Their waste is about half of it.
const LARGE_HEAP_BYTES: u64 = 64 << 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Turns huge pages off for the process, and starts a task on `runtime` that turns them on again
/// once the heap is large. Does nothing if they are off already.
pub fn defer_huge_pages(runtime: &tokio::runtime::Handle) {
    if !switch(false) {
        return;
    }
    runtime.spawn(async {
        while anonymous_bytes().is_some_and(|bytes| bytes < LARGE_HEAP_BYTES) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        switch(true);
    });
}

/// Returns whether the setting changed.
#[cfg(target_os = "linux")]
fn switch(on: bool) -> bool {
    use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
    transparent_huge_pages_are_disabled() == Ok(on) && disable_transparent_huge_pages(!on).is_ok()
}

#[cfg(not(target_os = "linux"))]
fn switch(_on: bool) -> bool {
    false
}
