//! Reads chosen gauges from a page in the Prometheus text format.
//!
//! A sample is a line `NAME{LABEL="VALUE",...} NUMBER [TIMESTAMP]`, whose braces are optional. A
//! label's value escapes a backslash, a quote and a line break with a backslash.

use std::collections::BTreeSet;
use std::str::FromStr;

use quorate_types::routing::{METRICS_MAX, Metrics, check_metric_name};
use reqwest::Url;

use super::InvalidSetting;
use super::upstream::{Upstream, page_url};

/// A metric's name and labels.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Series {
    name: String,
    labels: Vec<(String, String)>,
}

impl Series {
    /// Parses the start of `text`, and also returns the rest.
    fn parse(text: &str) -> Option<(Self, &str)> {
        let (name, rest) = split_name(text)?;
        let mut series = Self { name: name.to_owned(), labels: Vec::new() };
        let Some(mut rest) = rest.trim_start().strip_prefix('{') else {
            return Some((series, rest));
        };

        loop {
            if let Some(rest) = rest.trim_start().strip_prefix('}') {
                return Some((series, rest));
            }
            let (label, after_label) = split_name(rest)?;
            let (value, after_value) = split_quoted(after_label.trim_start().strip_prefix('=')?)?;
            series.labels.push((label.to_owned(), value));

            rest = after_value.trim_start();
            rest = rest.strip_prefix(',').unwrap_or(rest);
        }
    }

    /// Whether `sample` has this name and at least these labels.
    fn selects(&self, sample: &Self) -> bool {
        self.name == sample.name && self.labels.iter().all(|label| sample.labels.contains(label))
    }
}

fn split_name(text: &str) -> Option<(&str, &str)> {
    let text = text.trim_start();
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
    let end = text.find(|c| !is_part(c)).unwrap_or(text.len());
    (end > 0).then(|| text.split_at(end))
}

fn split_quoted(text: &str) -> Option<(String, &str)> {
    let mut characters = text.trim_start().strip_prefix('"')?.chars();
    let mut value = String::new();
    loop {
        match characters.next()? {
            '"' => return Some((value, characters.as_str())),
            '\\' => value.push(characters.next().map(|c| if c == 'n' { '\n' } else { c })?),
            other => value.push(other),
        }
    }
}

/// A gauge to report, written `NAME[{LABEL="VALUE",...}][=ALIAS]`. All series that match are summed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gauge {
    selector: Series,
    alias: String,
}

impl FromStr for Gauge {
    type Err = InvalidSetting;

    fn from_str(text: &str) -> Result<Self, InvalidSetting> {
        let malformed = || {
            let forms = r#"expected NAME, NAME=ALIAS or NAME{LABEL="VALUE"}=ALIAS"#;
            InvalidSetting(forms.to_owned())
        };
        let (selector, rest) = Series::parse(text).ok_or_else(malformed)?;
        let alias = match rest {
            "" => selector.name.clone(),
            rest => rest.strip_prefix('=').ok_or_else(malformed)?.to_owned(),
        };

        check_metric_name(&alias)
            .map_err(|error| InvalidSetting(format!("{error}; end the flag with =ALIAS")))?;
        Ok(Self { selector, alias })
    }
}

/// The gauges that a proxy reports, and the page that has them.
#[derive(Debug)]
pub struct Gauges {
    page: Url,
    wanted: Vec<Gauge>,
}

impl Gauges {
    /// Validates the number and the aliases of the gauges. `path` starts at the server's root.
    pub fn new(
        upstream: &Upstream,
        path: &str,
        wanted: Vec<Gauge>,
    ) -> Result<Self, InvalidSetting> {
        if wanted.len() > METRICS_MAX {
            let cause = format!("too many metrics: {}; the limit is {METRICS_MAX}", wanted.len());
            return Err(InvalidSetting(cause));
        }

        let mut aliases = BTreeSet::new();
        if let Some(Gauge { alias, .. }) = wanted.iter().find(|it| !aliases.insert(&it.alias)) {
            let cause = format!("two metrics are named `{alias}`; give each its own =ALIAS");
            return Err(InvalidSetting(cause));
        }
        Ok(Self { page: page_url(upstream.url(), path)?, wanted })
    }

    pub(super) async fn scrape(&self, upstream: &Upstream) -> Result<Metrics, String> {
        let page = upstream.get(&self.page).await?;
        Ok(read_page(&self.wanted, &String::from_utf8_lossy(&page)))
    }
}

/// A gauge that has no series on the page is left out.
fn read_page(wanted: &[Gauge], page: &str) -> Metrics {
    // Most lines are the buckets of histograms, whose labels are not worth parsing.
    let is_wanted = |line: &&str| {
        let name = split_name(line).map(|(name, _rest)| name);
        wanted.iter().any(|gauge| name == Some(gauge.selector.name.as_str()))
    };
    let samples: Vec<_> = page.lines().filter(is_wanted).filter_map(Series::parse).collect();

    let total = |gauge: &Gauge| {
        let selected = samples.iter().filter(|(series, _rest)| gauge.selector.selects(series));
        let sum = selected.map(|(_series, rest)| number(rest)).reduce(|sum, value| sum + value)?;
        Some((gauge.alias.clone(), sum.into()))
    };
    wanted.iter().filter_map(total).collect()
}

/// An unreadable value must not count as zero, so it makes the sum not finite.
fn number(text: &str) -> f64 {
    text.split_whitespace().next().and_then(|word| word.parse().ok()).unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = r#"# HELP llm:waiting Requests that wait.
llm:waiting{model="a",gpu="0"} 2
llm:waiting{model="a", gpu="1",} 3.5 1700000000000
llm:waiting{model="b \"} 9\\"} 1e1
llm:waiting_total 100
idle 0
ratio NaN
limit +Inf
garbled many
"#;

    fn read(gauge: &str) -> Option<Option<f64>> {
        let metrics = read_page(&[format!("{gauge}=it").parse().expect("a gauge")], PAGE);
        metrics.get("it").map(|value| value.get())
    }

    #[test]
    fn series_are_selected_and_summed() {
        assert_eq!(read("llm:waiting"), Some(Some(15.5)));
        assert_eq!(read(r#"llm:waiting{model="a"}"#), Some(Some(5.5)));
        assert_eq!(read(r#"llm:waiting{gpu="1",model="a"}"#), Some(Some(3.5)));
        assert_eq!(read(r#"llm:waiting{model="b \"} 9\\"}"#), Some(Some(10.0)));
    }

    #[test]
    fn zero_differs_from_absent_and_from_not_finite() {
        assert_eq!(read("idle"), Some(Some(0.0)));
        assert_eq!(["llm", r#"idle{model="a"}"#].map(read), [None; 2]);
        assert_eq!(["ratio", "limit", "garbled"].map(read), [Some(None); 3]);
    }

    #[test]
    fn malformed_gauge_is_refused() {
        for text in ["", "=a", "a=", "a b", "a{b=c}", r#"a{b="c""#, "a=b c", &"a".repeat(49)] {
            assert!(text.parse::<Gauge>().is_err(), "{text}");
        }
    }
}
