//! `quorate_api_request_seconds`: a histogram of request latency by method, route and status.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use parking_lot::Mutex;

/// Bucket bounds in microseconds, with labels in seconds. They span a local read to a long poll.
const BUCKETS: [(u64, &str); 8] = [
    (1_000, "0.001"),
    (5_000, "0.005"),
    (20_000, "0.02"),
    (100_000, "0.1"),
    (500_000, "0.5"),
    (2_000_000, "2"),
    (10_000_000, "10"),
    (60_000_000, "60"),
];

/// Histograms by (method, route, status). Routes are patterns, so callers cannot add series.
#[derive(Debug, Default)]
pub(crate) struct RequestMetrics(Mutex<BTreeMap<Key, Row>>);

type Key = (&'static str, String, u16);

#[derive(Debug, Default)]
struct Row {
    buckets: [u64; BUCKETS.len()],
    count: u64,
    sum_us: u128,
}

impl RequestMetrics {
    pub(crate) fn record(&self, method: &str, route: &str, status: u16, took: Duration) {
        let us = took.as_micros();
        // Clients choose the method, so all unsupported methods share one label.
        let method = ["GET", "HEAD", "POST", "PUT", "DELETE"]
            .into_iter()
            .find(|known| *known == method)
            .unwrap_or("OTHER");
        let mut rows = self.0.lock();
        let row = rows.entry((method, route.to_owned(), status)).or_default();
        row.count += 1;
        row.sum_us += us;
        for (count, (bound, _label)) in row.buckets.iter_mut().zip(BUCKETS) {
            *count += u64::from(us <= u128::from(bound));
        }
    }

    /// Renders the Prometheus text format, version 0.0.4.
    pub(crate) fn text(&self) -> String {
        let mut text =
            "# HELP quorate_api_request_seconds Time until response headers are ready.\n\
                        # TYPE quorate_api_request_seconds histogram\n"
                .to_owned();
        let rows = self.0.lock();
        for ((method, route, status), row) in rows.iter() {
            let labels = format!("method=\"{method}\",route=\"{route}\",status=\"{status}\"");
            // Writing to a string does not fail.
            let _written = row.write(&mut text, &labels);
        }
        text
    }
}

impl Row {
    fn write(&self, text: &mut String, labels: &str) -> std::fmt::Result {
        const NAME: &str = "quorate_api_request_seconds";
        for (count, (_bound, le)) in self.buckets.iter().zip(BUCKETS) {
            writeln!(text, "{NAME}_bucket{{{labels},le=\"{le}\"}} {count}")?;
        }
        writeln!(text, "{NAME}_bucket{{{labels},le=\"+Inf\"}} {}", self.count)?;
        let (whole, part) = (self.sum_us / 1_000_000, self.sum_us % 1_000_000);
        writeln!(text, "{NAME}_sum{{{labels}}} {whole}.{part:06}")?;
        writeln!(text, "{NAME}_count{{{labels}}} {}", self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative() {
        let metrics = RequestMetrics::default();
        metrics.record("GET", "/v1", 200, Duration::from_micros(900));
        metrics.record("GET", "/v1", 200, Duration::from_millis(15));
        let text = metrics.text();
        let labels = "{method=\"GET\",route=\"/v1\",status=\"200\"";
        for line in [
            format!("quorate_api_request_seconds_bucket{labels},le=\"0.005\"}} 1"),
            format!("quorate_api_request_seconds_bucket{labels},le=\"0.02\"}} 2"),
            format!("quorate_api_request_seconds_sum{labels}}} 0.015900"),
            format!("quorate_api_request_seconds_count{labels}}} 2"),
        ] {
            assert!(text.lines().any(|seen| seen == line), "{line} in\n{text}");
        }
    }
}
