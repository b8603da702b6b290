//! The log store compared with plain appends of the same size on the same disk. Both use group
//! commit: one write and one sync for all waiting entries.
//!
//! The two alternate every second, so that both see the same disk conditions. The store adds a
//! checksum and an index entry per record, recycles segments, rewrites their live entries, and
//! holds all live entries in memory.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

mod plain;
mod store;

use std::sync::Arc;
use std::time::Duration;

use quorate_benches::load::{Budget, Measurements, load};
use quorate_benches::{Table, runs_once};
use tokio::runtime::Builder;

use plain::Plain;
use store::Store;

/// The size of a 256 B put as a log entry.
const ENTRY_BYTES: usize = 320;

fn main() {
    let (clients, rounds, duration): (&[u32], _, _) = if runs_once() {
        (&[1, 8][..], 1, Duration::from_millis(100))
    } else {
        (&[1, 64, 256, 1024][..], 4, Duration::from_secs(1))
    };
    let budget = Budget { requests_max: u64::MAX, duration };
    let runtime = Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let plain = Arc::new(Plain::open(&folder.path().join("plain")));
        let store = Arc::new(Store::open(&folder.path().join("store")).await);
        let headers = ["clients", "plain/s", "plain p99 µs", "log/s", "log p99 µs", "ratio"];
        let table = Table::start("log", &headers);

        for clients in clients {
            let (mut bare, mut ours) = (Measurements::default(), Measurements::default());
            for _round in 0..rounds {
                bare = bare.merge(load(&plain, *clients, budget).await);
                ours = ours.merge(load(&store, *clients, budget).await);
            }
            let ratio = ours.rate() / bare.rate();
            table.row([
                (*clients).into(),
                bare.rate().into(),
                bare.us(99).into(),
                ours.rate().into(),
                ours.us(99).into(),
                ratio.into(),
            ]);
        }
    });
}
