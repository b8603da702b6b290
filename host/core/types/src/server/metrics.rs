//! A writer for the Prometheus text format, version 0.0.4. A metric family has one help line, one
//! type, and a sample per label set. Only counter names end in `_total`, and all of them do.

use std::fmt::{Display, Write as _};
use std::time::Duration;

use crate::time::micros;

/// A label and its value.
pub type Label<'a> = (&'a str, &'a str);

/// A histogram of durations.
#[derive(Clone, Debug)]
pub struct Histogram {
    /// The buckets' upper bounds in microseconds, ascending.
    bounds: &'static [u64],
    /// The samples in each bucket alone, and then those above all bounds.
    counts: Vec<u64>,
    sum: Duration,
}

impl Histogram {
    /// Creates an empty histogram with these ascending bucket bounds, in microseconds.
    pub fn new(bounds: &'static [u64]) -> Self {
        Self { bounds, counts: vec![0; bounds.len() + 1], sum: Duration::ZERO }
    }

    /// Adds a sample.
    pub fn record(&mut self, sample: Duration) {
        let bucket = self.bounds.partition_point(|bound| *bound < micros(sample));
        self.counts[bucket] += 1;
        self.sum = self.sum.saturating_add(sample);
    }
}

/// A metrics page, to which families are appended.
#[derive(Clone, Debug, Default)]
pub struct Page(String);

impl Page {
    /// A counter without labels.
    pub fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.counters(name, help, [([], value)]);
    }

    /// A counter with one sample for each set of labels.
    pub fn counters<'a, const N: usize, V: Display>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = ([Label<'a>; N], V)>,
    ) {
        assert!(name.ends_with("_total"), "counter name `{name}` must end in _total");
        self.family(name, help, "counter", samples);
    }

    /// A gauge without labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.gauges(name, help, [([], value)]);
    }

    /// A gauge with one sample for each set of labels.
    pub fn gauges<'a, const N: usize, V: Display>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = ([Label<'a>; N], V)>,
    ) {
        assert!(!name.ends_with("_total"), "gauge name `{name}` must not end in _total");
        self.family(name, help, "gauge", samples);
    }

    /// A counter if the name ends in `_total`, and a gauge otherwise.
    pub fn metric(&mut self, name: &str, help: &str, value: u64) {
        if name.ends_with("_total") {
            self.counter(name, help, value);
        } else {
            self.gauge(name, help, value);
        }
    }

    /// A histogram without labels.
    pub fn histogram(&mut self, name: &str, help: &str, histogram: &Histogram) {
        self.histograms(name, help, [([], histogram)]);
    }

    /// One histogram for each set of labels, in seconds.
    pub fn histograms<'a, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = ([Label<'a>; N], &'a Histogram)>,
    ) {
        self.header(name, help, "histogram");
        for (labels, Histogram { bounds, counts, sum }) in samples {
            let seconds = |bound: &u64| Duration::from_micros(*bound).as_secs_f64().to_string();
            let bounds = bounds.iter().map(seconds).chain(["+Inf".to_owned()]);
            let mut count = 0_u64;
            for (bound, own) in bounds.zip(counts) {
                count += own;
                let mut labels: Vec<Label<'_>> = labels.to_vec();
                labels.push(("le", bound.as_str()));
                self.sample(&format!("{name}_bucket"), &labels, count);
            }
            let sum = format!("{}.{:06}", sum.as_secs(), sum.subsec_micros());
            self.sample(&format!("{name}_sum"), &labels, sum);
            self.sample(&format!("{name}_count"), &labels, count);
        }
    }

    /// Returns the page's text.
    pub fn into_text(self) -> String {
        self.0
    }

    fn family<'a, const N: usize, V: Display>(
        &mut self,
        name: &str,
        help: &str,
        kind: &str,
        samples: impl IntoIterator<Item = ([Label<'a>; N], V)>,
    ) {
        self.header(name, help, kind);
        for (labels, value) in samples {
            self.sample(name, &labels, value);
        }
    }

    fn header(&mut self, name: &str, help: &str, kind: &str) {
        self.line(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}"));
    }

    fn sample(&mut self, name: &str, labels: &[Label<'_>], value: impl Display) {
        let labels: Vec<String> =
            labels.iter().map(|(label, text)| format!("{label}=\"{}\"", escaped(text))).collect();
        if labels.is_empty() {
            self.line(format_args!("{name} {value}"));
        } else {
            self.line(format_args!("{name}{{{}}} {value}", labels.join(",")));
        }
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        let written = writeln!(self.0, "{line}");
        assert!(written.is_ok(), "writing to a string cannot fail");
    }
}

/// The format has escapes for three characters. Other control characters are spelt out, because
/// some readers end a line at them.
fn escaped(text: &str) -> String {
    let line = |line| crate::text::escaped(line).replace('\\', "\\\\").replace('"', "\\\"");
    text.split('\n').map(line).collect::<Vec<_>>().join("\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn family_has_one_header_and_escaped_labels() {
        let mut page = Page::default();
        page.counters(
            "q_frames_total",
            "Frames.",
            [([("lane", "a\"b\\\n")], 1), ([("lane", "c")], 2)],
        );
        page.metric("q_leads", "Whether it leads.", 1);
        assert_eq!(
            page.into_text(),
            "# HELP q_frames_total Frames.\n# TYPE q_frames_total counter\n\
             q_frames_total{lane=\"a\\\"b\\\\\\n\"} 1\nq_frames_total{lane=\"c\"} 2\n\
             # HELP q_leads Whether it leads.\n# TYPE q_leads gauge\nq_leads 1\n"
        );
    }

    #[test]
    fn histogram_buckets_are_cumulative_and_include_their_bound() {
        let mut histogram = Histogram::new(&[250, 2_500_000]);
        for micros in [250, 251, 3_000_000] {
            histogram.record(Duration::from_micros(micros));
        }
        let mut page = Page::default();
        page.histogram("q_seconds", "Help.", &histogram);
        assert_eq!(
            page.into_text(),
            "# HELP q_seconds Help.\n# TYPE q_seconds histogram\n\
             q_seconds_bucket{le=\"0.00025\"} 1\nq_seconds_bucket{le=\"2.5\"} 2\n\
             q_seconds_bucket{le=\"+Inf\"} 3\nq_seconds_sum 3.000501\nq_seconds_count 3\n"
        );
    }

    #[test]
    fn label_cannot_forge_a_line() {
        let mut page = Page::default();
        page.gauges("q", "Help.", [([("policy", "a\"} 1\rq 2\u{2028}\x1b")], 0)]);
        let sample = r#"q{policy="a\"} 1\\rq 2\\u{2028}\\u{1b}"} 0"#;
        assert_eq!(page.into_text().lines().skip(2).collect::<Vec<_>>(), [sample]);
    }

    #[test]
    #[should_panic(expected = "must end in _total")]
    fn counter_name_must_end_in_total() {
        Page::default().counter("q_frames", "Frames.", 1);
    }
}
