//! `quorate_api_request_seconds`: a histogram of request latency by method, route and status.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_types::metrics::{Histogram, Page};

/// Bucket bounds in microseconds. They span a local read to a long poll.
const BUCKETS: &[u64] =
    &[1_000, 5_000, 20_000, 100_000, 500_000, 2_000_000, 10_000_000, 60_000_000];

/// Histograms by route, method and status. Routes are patterns, so callers cannot add series.
#[derive(Debug, Default)]
pub(crate) struct RequestMetrics(Mutex<BTreeMap<String, Series>>);

type Series = BTreeMap<(&'static str, u16), Histogram>;

/// Clients choose the method, so all unsupported methods share one label.
pub(crate) fn method_label(method: &str) -> &'static str {
    let known = ["GET", "HEAD", "POST", "PUT", "DELETE"];
    known.into_iter().find(|known| *known == method).unwrap_or("OTHER")
}

impl RequestMetrics {
    pub(crate) fn record(&self, method: &str, route: &str, status: u16, took: Duration) {
        let record = |series: &mut Series| {
            let key = (method_label(method), status);
            series.entry(key).or_insert_with(|| Histogram::new(BUCKETS)).record(took);
        };
        let mut routes = self.0.lock();
        match routes.get_mut(route) {
            Some(series) => record(series),
            None => record(routes.entry(route.to_owned()).or_default()),
        }
    }

    /// Renders the Prometheus text format, version 0.0.4.
    pub(crate) fn text(&self) -> String {
        let (routes, mut rows) = (self.0.lock().clone(), BTreeMap::new());
        for (route, series) in routes {
            for ((method, status), histogram) in series {
                rows.insert((method, route.clone(), status), histogram);
            }
        }
        let statuses: Vec<String> = rows.keys().map(|(.., status)| status.to_string()).collect();
        let samples =
            rows.iter().zip(&statuses).map(|(((method, route, _), histogram), status)| {
                let labels =
                    [("method", *method), ("route", route.as_str()), ("status", status.as_str())];
                (labels, histogram)
            });
        let (mut page, help) = (Page::default(), "Time until response headers are ready.");
        page.histograms("quorate_api_request_seconds", help, samples);
        page.into_text()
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
