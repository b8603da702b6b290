//! Evaluates the shipped alert rules on samples of real nodes, with `promtool`.
//!
//! The rules wait for minutes, so two scrapes stand for a longer period: each gauge keeps its value,
//! each counter repeats its increase every minute, and an age that grows keeps growing.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::json;

use super::{Operator, own_disk_is_low};
use crate::harness::until_async;
use crate::mounts::need;

const RULES: &str = include_str!("../../../host/deploy/monitoring/alerts.yml");
/// Longer than any rule needs to fire.
const PERIOD_MINUTES: usize = 25;

/// Each series with its values, in the notation of `promtool test rules`.
pub(super) struct Period(BTreeMap<String, String>);

type Samples = BTreeMap<String, f64>;

impl Period {
    fn between(before: &Samples, after: &Samples) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs_f64();
        let values = after.iter().map(|(series, value)| {
            let increase = (value - before.get(series).unwrap_or(&0.0)).max(0.0);
            let is = |suffix: &str| series.contains(&format!("{suffix}{{"));
            let (start, step) = if ["_total", "_bucket", "_count", "_term"].into_iter().any(is) {
                (*value, increase)
            } else if is("_age_seconds") && increase > 0.0 {
                (*value, 60.0)
            } else if is("_timestamp_seconds") {
                // The clock of `promtool` starts at 0.
                (value - now, 0.0)
            } else {
                (*value, 0.0)
            };
            (series.clone(), format!("{start}+{step}x{}", PERIOD_MINUTES - 1))
        });
        Self(values.collect())
    }
}

impl Operator {
    /// The samples that the rules use, with the labels that Prometheus adds.
    async fn scrape(&self) -> Samples {
        let mut samples = Samples::new();
        for (index, url) in self.urls.iter().enumerate() {
            let request = self.scraper.get(format!("{url}/metrics")).bearer_auth(&self.token);
            let page = async { request.send().await?.error_for_status()?.text().await }.await;
            let page = page.map_or("up 0".to_owned(), |page| page + "up 1");
            for line in page.lines().filter(|line| !line.starts_with('#')) {
                let (series, value) = line.rsplit_once(' ').expect("a sample");
                let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
                if RULES.contains(name) {
                    let series =
                        format!("{name}{{job=\"quorate\",instance=\"n{}\",{labels}", index + 1);
                    samples.insert(series, value.parse().expect("a number"));
                }
            }
        }
        samples
    }

    /// Waits for a state of the cluster in which exactly these alerts fire.
    pub(super) async fn is_alerted_of(&self, alerts: &[&str]) -> Period {
        self.is_alerted_after(&[], alerts, async || {}).await
    }

    /// Like `is_alerted_of`, after the `earlier` periods, and if `activity` recurs every minute.
    pub(super) async fn is_alerted_after(
        &self,
        earlier: &[&Period],
        alerts: &[&str],
        mut activity: impl AsyncFnMut(),
    ) -> Period {
        let mut last = String::new();
        until_async(&format!("alerts {alerts:?}"), async || {
            let before = self.scrape().await;
            activity().await;
            let period = Period::between(&before, &self.scrape().await);
            let Err(difference) = evaluate(&[earlier, &[&period]].concat(), alerts) else {
                return Some(period);
            };
            if difference != last {
                eprintln!("{difference}");
                last = difference;
            }
            None
        })
        .await
    }
}

/// Checks that exactly these alerts fire at the end of the periods.
fn evaluate(periods: &[&Period], alerts: &[&str]) -> Result<(), String> {
    let gap = format!("_x{PERIOD_MINUTES}");
    let series: BTreeSet<_> = periods.iter().flat_map(|period| period.0.keys()).collect();
    let series = series.into_iter().map(|series| {
        let values = periods.iter().map(|period| period.0.get(series).unwrap_or(&gap).as_str());
        json!({ "series": series, "values": values.collect::<Vec<_>>().join(" ") })
    });
    let ignored =
        Some("QuorateDiskNearlyFull").filter(|it| !alerts.contains(it) && own_disk_is_low());
    let firing = format!("ALERTS{{alertstate='firing', alertname!='{}'}}", ignored.unwrap_or("-"));
    let sample = |name: &&str| json!({ "labels": format!("{{alertname=\"{name}\"}}"), "value": 1 });
    let test = json!({
        "rule_files": ["alerts.yml"],
        "tests": [{
            "interval": "1m",
            "input_series": series.collect::<Vec<_>>(),
            "promql_expr_test": [{
                "expr": format!("group by (alertname) ({firing})"),
                "eval_time": format!("{}m", periods.len() * PERIOD_MINUTES - 1),
                "exp_samples": alerts.iter().map(sample).collect::<Vec<_>>(),
            }],
        }],
    });
    let dir = tempfile::tempdir().expect("a folder");
    std::fs::write(dir.path().join("alerts.yml"), RULES).expect("writable");
    std::fs::write(dir.path().join("test.yml"), test.to_string()).expect("writable");
    let mut promtool = Command::new("promtool");
    let output = promtool.args(["test", "rules", "test.yml"]).current_dir(dir.path()).output();
    match need("promtool", output.map_err(|error| error.to_string())) {
        Some(output) if !output.status.success() => {
            Err(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
        }
        Some(_) | None => Ok(()),
    }
}
