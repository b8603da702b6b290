//! The metrics that hosted agents report.
//!
//! A hosted agent runs only while it has work, so it cannot repeat its report as a worker does. If
//! the report of an idle agent went stale, a policy that avoids stale metrics would never give it
//! work again. So the node repeats the report for as long as the same registration runs the same
//! version. Agents may report in every call, and gossip gets only a few of those reports.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::routing::{METRICS_TTL, Metrics};
use quorate_types::{AgentId, Digest, Incarnation, Time};

/// The shortest time between two publications for one agent. A change within that time waits for
/// the next report or heartbeat.
const PUBLISH_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// The age at which an unchanged report is published again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3);
const _: () = assert!(2 * REPEAT_INTERVAL.as_secs() < METRICS_TTL.as_secs());

/// The registration and the version that a report belongs to.
pub(super) type Reporter = ((AgentId, Incarnation), Digest);

#[derive(Debug)]
struct Report {
    reporter: Reporter,
    metrics: Metrics,
    published_at: Time,
    has_changed: bool,
}

impl Report {
    /// Returns the metrics if they are to be published now.
    fn take_due(&mut self, now: Time) -> Option<Metrics> {
        let interval = if self.has_changed { PUBLISH_INTERVAL_MIN } else { REPEAT_INTERVAL };
        if now.since(self.published_at) < interval {
            return None;
        }

        self.published_at = now;
        self.has_changed = false;
        Some(self.metrics.clone())
    }
}

/// The latest report of each agent, by its index.
#[derive(Debug, Default)]
pub(super) struct MetricReports(BTreeMap<usize, Report>);

impl MetricReports {
    /// Stores a report. Returns the metrics if they are to be published now.
    pub(super) fn record(
        &mut self,
        now: Time,
        index: usize,
        reporter: Reporter,
        metrics: Metrics,
    ) -> Option<Metrics> {
        if let Some(report) = self.0.get_mut(&index).filter(|it| it.reporter == reporter) {
            report.has_changed |= report.metrics != metrics;
            report.metrics = metrics;
            return report.take_due(now);
        }

        let report =
            Report { reporter, metrics: metrics.clone(), published_at: now, has_changed: false };
        self.0.insert(index, report);
        Some(metrics)
    }

    /// Forgets the reports of earlier registrations and versions, which then go stale. Returns the
    /// other reports that are to be published now.
    pub(super) fn take_due(
        &mut self,
        now: Time,
        current: impl Fn(usize) -> Option<Reporter>,
    ) -> Vec<((AgentId, Incarnation), Metrics)> {
        self.0.retain(|index, report| current(*index) == Some(report.reporter));
        let reports = self.0.values_mut();
        reports.filter_map(|report| Some((report.reporter.0, report.take_due(now)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Time {
        Time::ZERO + Duration::from_millis(ms)
    }

    fn queue(length: f64) -> Metrics {
        [("queue".to_owned(), length.into())].into()
    }

    fn reporter(incarnation: u64, version: &[u8]) -> Reporter {
        ((AgentId(7), Incarnation(incarnation)), Digest::of(version))
    }

    #[test]
    fn frequent_reports_are_merged_and_the_last_is_published() {
        let own = reporter(1, b"v1");
        let mut reports = MetricReports::default();
        assert_eq!(reports.record(at(0), 0, own, queue(1.0)), Some(queue(1.0)));
        assert_eq!(reports.record(at(10), 0, own, queue(2.0)), None);
        assert_eq!(reports.record(at(20), 0, own, queue(0.0)), None);
        assert_eq!(reports.take_due(at(1_000), |_index| Some(own)), [(own.0, queue(0.0))]);
    }

    #[test]
    fn report_of_an_idle_agent_is_repeated_until_a_restart_or_an_upgrade() {
        let own = reporter(1, b"v1");
        for next in [None, Some(reporter(2, b"v1")), Some(reporter(1, b"v2"))] {
            let mut reports = MetricReports::default();
            reports.record(at(0), 0, own, queue(1.0));

            let is_repeated = |s: &u64| !reports.take_due(at(s * 1_000), |_| Some(own)).is_empty();
            assert_eq!(Vec::from_iter((1..=12).filter(is_repeated)), [3, 6, 9, 12]);
            assert_eq!(reports.take_due(at(20_000), |_index| next), []);
        }
    }
}
