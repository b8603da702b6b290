//! The metrics of the HTTP requests that a node routes, by capability and server.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_types::metrics::{Histogram, Label, Page};
use quorate_types::{Requirements, Time};

/// The servers that have series of their own, each about 20. Further ones share one set.
const SERVERS_MAX: usize = 256;
const OTHER: &str = "(other)";
/// A server that has been idle for this long gives way to a new one. An unnamed proxy gets a new
/// name at each start.
const IDLE_MAX: Duration = Duration::from_secs(900);
/// From 5 ms to 2 minutes, in microseconds.
const FIRST_BYTE_BOUNDS: &[u64] = &[
    5_000,
    25_000,
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
    5_000_000,
    10_000_000,
    30_000_000,
    120_000_000,
];

/// The namespace, the capability and the server, which is empty for a policy's rejections.
type Key = [String; 3];

#[derive(Clone, Debug)]
struct Series {
    responses: BTreeMap<&'static str, u64>,
    rejections: BTreeMap<&'static str, u64>,
    first_byte: Option<Histogram>,
    used_at: Time,
}

/// Clones share the counts, so that a scrape need not go through the event loop.
#[derive(Clone, Debug, Default)]
pub struct Traffic(Arc<Mutex<BTreeMap<Key, Series>>>);

/// The statuses that operators tell apart have their own label.
const fn status_label(status: Option<u16>) -> &'static str {
    match status {
        None => "none",
        Some(..300) => "2xx",
        Some(300..400) => "3xx",
        Some(400) => "400",
        Some(401) => "401",
        Some(403) => "403",
        Some(404) => "404",
        Some(429) => "429",
        Some(402..500) => "4xx",
        Some(500) => "500",
        Some(502) => "502",
        Some(503) => "503",
        Some(504) => "504",
        Some(_) => "5xx",
    }
}

impl Traffic {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Series>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update(
        &self,
        now: Time,
        pool: &Requirements,
        server: &str,
        change: impl FnOnce(&mut Series),
    ) {
        let capability = pool.capabilities.names().first().cloned().unwrap_or_default();
        let mut key = [pool.namespace.clone(), capability, server.to_owned()];

        let mut all = self.lock();
        if all.len() >= SERVERS_MAX && !all.contains_key(&key) {
            all.retain(|_key, series| now < series.used_at + IDLE_MAX);
            if all.len() >= SERVERS_MAX {
                key = [OTHER; 3].map(String::from);
            }
        }

        let series = all.entry(key).or_insert_with(|| Series {
            responses: BTreeMap::new(),
            rejections: BTreeMap::new(),
            first_byte: None,
            used_at: now,
        });
        series.used_at = now;
        change(series);
    }

    /// Counts an attempt that has ended, with its status if it got a response.
    pub(crate) fn count_attempt(
        &self,
        now: Time,
        pool: &Requirements,
        server: &str,
        status: Option<u16>,
        first_byte: Duration,
    ) {
        self.update(now, pool, server, |series| {
            *series.responses.entry(status_label(status)).or_default() += 1;
            if status.is_some_and(|status| status < 400) {
                let new = || Histogram::new(FIRST_BYTE_BOUNDS);
                series.first_byte.get_or_insert_with(new).record(first_byte);
            }
        });
    }

    pub(crate) fn count_rejection(&self, now: Time, pool: &Requirements, status: u16) {
        self.update(now, pool, "", |series| {
            *series.rejections.entry(status_label(Some(status))).or_default() += 1;
        });
    }

    /// Appends the metrics to a page.
    pub fn write(&self, page: &mut Page) {
        // A copy, so that the event loop does not wait while the page is written.
        let all = self.lock().clone();
        let labelled = || all.iter().map(|(key, series)| (labels(key), series));

        let responses = labelled().flat_map(|([namespace, capability, server], series)| {
            let counts = series.responses.iter();
            counts.map(move |(status, n)| ([namespace, capability, server, ("status", *status)], n))
        });
        let help = "Attempts of HTTP requests that this node routed, by server and status.";
        page.counters("quorate_routed_responses_total", help, responses);

        let times = labelled().filter_map(|(all, series)| Some((all, series.first_byte.as_ref()?)));
        let help = "Time from an attempt's start to the first byte of a response below 400.";
        page.histograms("quorate_routed_first_byte_seconds", help, times);

        let rejections = labelled().flat_map(|([namespace, capability, _server], series)| {
            let counts = series.rejections.iter();
            counts.map(move |(status, n)| ([namespace, capability, ("status", *status)], n))
        });
        let help = "HTTP requests that the policy rejected on this node, by status.";
        page.counters("quorate_routed_rejections_total", help, rejections);
    }
}

fn labels([namespace, capability, server]: &Key) -> [Label<'_>; 3] {
    [("namespace", namespace), ("capability", capability), ("server", server)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_bounded_and_idle_servers_give_way() {
        let traffic = Traffic::default();
        let pool = Requirements::new("shop", &["llm".to_owned()]);
        let count = |now, server: &str| {
            traffic.count_attempt(now, &pool, server, Some(418), Duration::ZERO);
            let mut page = Page::default();
            traffic.write(&mut page);
            page.into_text()
        };

        let pages = (0..SERVERS_MAX + 3).map(|nth| count(Time::ZERO, &format!("gpu-{nth}")));
        let full = pages.reduce(|_earlier, page| page).expect("a page");
        assert_eq!(full.matches("status=\"4xx\"").count(), SERVERS_MAX + 1);
        assert!(full.contains(r#"server="(other)",status="4xx"} 3"#));

        let later = count(Time::ZERO + IDLE_MAX, "new");
        assert!(
            later.contains(r#"{namespace="shop",capability="llm",server="new",status="4xx"} 1"#)
        );
    }
}
