//! A writer for the Prometheus text format, version 0.0.4. A metric family has one help line, one
//! type, and a sample per label set. Only counter names end in `_total`, and all of them do.

use std::fmt::{Display, Write as _};

/// A label and its value.
pub type Label<'a> = (&'a str, &'a str);

/// A metrics page, to which families are appended.
#[derive(Clone, Debug, Default)]
pub struct Page(String);

impl Page {
    /// A counter without labels.
    pub fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.counters(name, help, [([], value)]);
    }

    /// A counter with one sample for each set of labels.
    pub fn counters<'a, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = ([Label<'a>; N], u64)>,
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
        self.line(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}"));
        for (labels, value) in samples {
            let labels: Vec<String> = labels
                .iter()
                .map(|(label, text)| format!("{label}=\"{}\"", escaped(text)))
                .collect();
            if labels.is_empty() {
                self.line(format_args!("{name} {value}"));
            } else {
                self.line(format_args!("{name}{{{}}} {value}", labels.join(",")));
            }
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
