//! `quorate doctor`, and the warnings that `cluster status` takes from it.

use std::time::Duration;

use quorate_types::Time;
use quorate_types::doctor::{CLOCK_SKEW_MS_MAX, Diagnosis, Finding};

use super::{Session, now};
use crate::exit::{Exit, fatal};
use crate::output::Table;

/// The checks whose results `cluster status` shows in its table or its exit code.
const IN_STATUS: [&str; 3] = ["no-leader", "state-divergence", "member-down"];

impl Session<'_> {
    pub(super) async fn doctor(&self) -> anyhow::Result<()> {
        let sent = now();
        let mut diagnosis = self.client.diagnosis().await?;
        compare_clocks(&mut diagnosis, sent, now());
        if self.output.is_json() {
            self.output.list(&diagnosis, &diagnosis.findings, |_findings| Table::new(&[]))?;
        } else {
            self.output.info_lines(lines(&diagnosis))?;
        }
        match diagnosis.findings.iter().filter(|finding| finding.is_problem()).count() {
            0 => Ok(()),
            1 => Err(fatal(Exit::CheckFailed, "found 1 problem", "")),
            count => Err(fatal(Exit::CheckFailed, format!("found {count} problems"), "")),
        }
    }

    /// A line for each problem. A token that is limited to namespaces gets no diagnosis, and so no
    /// warnings.
    pub(super) async fn warnings(&self) -> Vec<String> {
        if self.output.is_json() {
            return Vec::new();
        }
        let sent = now();
        let Ok(mut diagnosis) = self.client.quick_diagnosis().await else { return Vec::new() };
        compare_clocks(&mut diagnosis, sent, now());
        let new = diagnosis.findings.iter().filter(|it| !IN_STATUS.contains(&it.check.as_str()));
        let urgent = new.filter(|it| it.is_problem() || it.check == "too-few-voters");
        urgent.map(|finding| format!("{}; run `quorate doctor`", finding.summary)).collect()
    }
}

/// Compares the node's clock with this machine's. The nodes cannot see a skew that they all share.
fn compare_clocks(diagnosis: &mut Diagnosis, sent: Time, received: Time) {
    let Diagnosis { node, time, findings, .. } = diagnosis;
    let (ahead, behind) = (time.since(received), sent.since(*time));
    let is_known = findings.iter().any(|it| it.check == "clock-skew" && it.node == Some(*node));
    if is_known || ahead.max(behind) <= Duration::from_millis(CLOCK_SKEW_MS_MAX) {
        return;
    }
    let direction = if ahead > behind { "ahead of" } else { "behind" };
    let seconds = ahead.max(behind).as_secs();
    let finding = Finding::new(
        "clock-skew",
        format!("the clock of {node} is {seconds} seconds {direction} this machine's"),
        "either this machine's clock is wrong, or the cluster's clocks all are",
        "compare `date -u` on both machines, and run `timedatectl set-ntp true` on the wrong one",
    );
    findings.insert(0, finding.at(*node));
}

fn lines(diagnosis: &Diagnosis) -> Vec<String> {
    let mut lines = Vec::new();
    for finding @ Finding { check, summary, cause, repair, .. } in &diagnosis.findings {
        let severity = if finding.is_problem() { "problem" } else { "notice" };
        lines.push(format!("{severity}: {summary} [{check}]"));
        lines.extend([format!("  cause:  {cause}"), format!("  repair: {repair}"), String::new()]);
    }
    lines.extend(diagnosis.skipped.iter().map(|skipped| format!("skipped: {skipped}")));
    if !diagnosis.findings.iter().any(Finding::is_problem) {
        lines.push("no problems found".to_owned());
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_in_transit_is_not_clock_skew() {
        let summaries = |node_ms| {
            let mut diagnosis = Diagnosis::default();
            diagnosis.time = Time::from_millis(node_ms);
            compare_clocks(&mut diagnosis, Time::from_millis(10_000), Time::from_millis(20_000));
            diagnosis.findings.into_iter().map(|finding| finding.summary).collect::<String>()
        };
        assert_eq!([8_000, 15_000, 22_000].map(summaries), ["", "", ""]);
        assert!(summaries(7_000).contains("3 seconds behind"));
        assert!(summaries(25_000).contains("5 seconds ahead"));
    }
}
