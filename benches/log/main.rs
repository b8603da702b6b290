//! The log store compared with plain appends of the same size on the same disk. Both use group
//! commit: one write and one sync for all waiting entries.
//!
//! The two alternate every second, so that both see the same disk conditions. Each figure is the
//! median of those rounds. The store adds a checksum and an index entry per record, recycles
//! segments, rewrites their live entries, and holds all live entries in memory.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

mod plain;
mod store;

use std::sync::Arc;
use std::time::Duration;

use quorate_benches::percentile::median;
use quorate_benches::{Table, runs_once};
use quorate_cli::load::{Outcome, Plan, Report, Run, STAMP_BYTES, Sender};
use tokio::runtime::Builder;

use plain::Plain;
use store::Store;

/// The size of a 256 B put as a log entry.
const ENTRY_BYTES: usize = 320;

trait Appender: Send + Sync + 'static {
    /// Appends one entry, and waits until it is durable.
    fn append(&self) -> impl Future<Output = ()> + Send;
}

struct Client<A>(Arc<A>);

impl<A: Appender> Sender for Client<A> {
    async fn send(&mut self, _body: &str, _count: usize) -> anyhow::Result<Outcome> {
        self.0.append().await;
        Ok(Outcome::all(1))
    }
}

async fn measure(log: &Arc<impl Appender>, clients: u32, duration: Duration) -> Report {
    let plan = Plan { duration, operations_max: usize::MAX, batch: 1, body_bytes: STAMP_BYTES };
    let clients = (0..clients).map(|_| Client(Arc::clone(log))).collect();
    Run::start(plan).requests(clients).await.unwrap()
}

/// The rate and the p99 latency in microseconds.
fn medians(rounds: &[Report]) -> [f64; 2] {
    let p99 = rounds.iter().filter_map(|round| round.ms(99));
    [median(rounds.iter().map(Report::rate)), median(p99) * 1e3]
}

fn main() {
    let (clients, rounds, duration): (&[u32], _, _) = if runs_once() {
        (&[1, 8][..], 1, Duration::from_millis(100))
    } else {
        (&[1, 64, 256, 1024][..], 5, Duration::from_secs(1))
    };
    let runtime = Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let plain = Arc::new(Plain::open(&folder.path().join("plain")));
        let store = Arc::new(Store::open(&folder.path().join("store")).await);
        let headers = ["clients", "plain/s", "plain p99 µs", "log/s", "log p99 µs", "ratio"];
        let table = Table::start("log", &headers);

        for clients in clients {
            let (mut bare, mut ours) = (Vec::new(), Vec::new());
            for _round in 0..rounds {
                bare.push(measure(&plain, *clients, duration).await);
                ours.push(measure(&store, *clients, duration).await);
            }
            let ([bare, bare_p99], [ours, ours_p99]) = (medians(&bare), medians(&ours));
            let figures = [bare, bare_p99, ours, ours_p99, ours / bare].map(Into::into);
            table.row([(*clients).into()].into_iter().chain(figures));
        }
    });
}
