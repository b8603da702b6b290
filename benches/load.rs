//! A closed-loop load generator: each client sends its next request when the last one returns.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::percentile;

/// The system under test.
pub trait Target: Send + Sync + 'static {
    /// Sends one request and waits for the response. `client` counts from 0, and `nth` counts that
    /// client's requests from 1.
    fn request(&self, client: u32, nth: u64) -> impl Future<Output = ()> + Send;
}

/// The limits of one run, which ends when either is reached.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// Maximum number of requests of all clients together.
    pub requests_max: u64,
    /// No request starts after this much time.
    pub duration: Duration,
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Measurements {
    /// Request latencies in ascending order.
    pub latencies: Vec<Duration>,
    /// Duration of the whole run.
    pub elapsed: Duration,
}

impl Measurements {
    /// Responses per second.
    pub fn rate(&self) -> f64 {
        self.latencies.len() as f64 / self.elapsed.as_secs_f64()
    }

    /// A latency percentile in microseconds. NaN if there were no responses, which a table prints
    /// as a dash.
    pub fn us(&self, percent: usize) -> f64 {
        let latency = percentile(&self.latencies, percent);
        latency.map_or(f64::NAN, |latency| latency.as_secs_f64() * 1e6)
    }

    /// Adds the measurements of another run.
    #[must_use]
    pub fn merge(mut self, other: Self) -> Self {
        self.latencies.extend(other.latencies);
        self.latencies.sort_unstable();
        self.elapsed += other.elapsed;
        self
    }
}

/// Runs `clients` concurrent clients against the target.
pub async fn load<T: Target>(target: &Arc<T>, clients: u32, budget: Budget) -> Measurements {
    let sent = Arc::new(AtomicU64::new(0));
    let started = Instant::now();
    let mut running = JoinSet::new();
    for client in 0..clients {
        let (target, sent) = (Arc::clone(target), Arc::clone(&sent));
        running.spawn(async move {
            let mut latencies = Vec::new();
            for nth in 1.. {
                let since = Instant::now();
                let exhausted = sent.fetch_add(1, Ordering::Relaxed) >= budget.requests_max;
                if exhausted || since - started >= budget.duration {
                    break;
                }
                target.request(client, nth).await;
                latencies.push(since.elapsed());
            }
            latencies
        });
    }
    let mut latencies = running.join_all().await.concat();
    let elapsed = started.elapsed();
    latencies.sort_unstable();
    Measurements { latencies, elapsed }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use parking_lot::Mutex;

    use super::*;

    struct Recorder(Mutex<BTreeSet<(u32, u64)>>);

    impl Target for Recorder {
        async fn request(&self, client: u32, nth: u64) {
            assert!(self.0.lock().insert((client, nth)), "duplicate request");
            tokio::task::yield_now().await;
        }
    }

    #[test]
    fn stops_at_the_request_limit() {
        let runtime = tokio::runtime::Builder::new_multi_thread().build().unwrap();
        let target = Arc::new(Recorder(Mutex::default()));
        let budget = Budget { requests_max: 100, duration: Duration::from_secs(600) };
        let measured = runtime.block_on(load(&target, 7, budget));
        assert_eq!(measured.latencies.len(), 100);
        assert!(measured.latencies.is_sorted() && measured.rate() > 0.0);
        let sent = target.0.lock();
        let last = sent.iter().filter(|(client, _)| *client == 0).count();
        assert!(last == 0 || sent.contains(&(0, u64::try_from(last).unwrap())), "no gaps");
        let both = measured.clone().merge(measured.clone());
        assert_eq!((both.latencies.len(), both.elapsed), (200, 2 * measured.elapsed));
        assert!(both.latencies.is_sorted());
    }
}
