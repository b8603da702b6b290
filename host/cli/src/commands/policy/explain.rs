//! `quorate policy explain`: shows recent decisions with the inputs that the policy had.

use std::time::Duration;

use quorate_balancer_sim::stats::latency;
use quorate_client::Client;
use quorate_types::agent_log::LogLine;
use quorate_types::member::Labels;
use quorate_types::policy_slot::{PolicyKind, is_scoped};
use quorate_types::replay::{
    AttemptOutcome, DetailedDecision, EndpointSnapshot, FinishedAttempt, RecordedEndpoint,
};
use quorate_types::routing::WorkInputs;
use quorate_types::view::PolicyView;

use super::decisions::{History, Source, gather};
use super::failures::failures_table;
use super::scopes::{command, is_in_use};
use crate::args::policy::{SLOT_BALANCER, SLOT_FAILURE, ScopeArgs};
use crate::commands::{Session, resolve_context, time_text, timeout};
use crate::output::{Table, notice, warn};

/// A little longer than a node waits for the log lines of a member that is down.
const LOGS_TIMEOUT: Duration = Duration::from_secs(4);
const FAILURES_SHOWN: u32 = 3;

impl Session<'_> {
    /// Shows the decisions of one slot, or else those of the balancer and then any on failures.
    /// The latest failures of the policies themselves follow.
    pub(super) async fn explain(
        &self,
        last: u32,
        slot: Option<&str>,
        scope: &ScopeArgs,
    ) -> anyhow::Result<()> {
        let name = scope.narrow(slot.unwrap_or(SLOT_BALANCER))?;
        let known = match self.known_slots().await {
            Err(_unlisted) if !is_scoped(&name) => Vec::new(),
            listed => listed?,
        };
        let source = self.locate(&name, &known).await?;

        // Another slot's decisions on failures cannot be filtered, so they are shown only on request.
        let failure = Source::of(&scope.narrow(SLOT_FAILURE)?, &known);
        let failure = (slot.is_none() && matches!(failure, Source::Own(_))).then_some(&failure);
        if PolicyKind::of_slot(&name) == Some(PolicyKind::Failure) {
            self.print_failures(last, &source).await?;
        } else {
            self.print_routing(last, &source, failure).await?;
        }

        let shown: Vec<&String> =
            [&source].into_iter().chain(failure).flat_map(Source::slots).collect();
        let is_omitted = |policy: &&PolicyView| is_scoped(&policy.slot) && is_in_use(policy);
        if let Some(other) = known.iter().find(is_omitted).filter(|_other| !is_scoped(&name)) {
            let example = command("explain", &other.slot);
            notice(&format!("note: scoped slots record their own decisions; see: {example}"));
        }
        for slot in shown {
            self.warn_of_traps(slot, &known).await;
        }
        Ok(())
    }

    async fn warn_of_traps(&self, slot: &str, known: &[PolicyView]) {
        // Decisions can be explained without a leader, which the logs need.
        let logs =
            tokio::time::timeout(LOGS_TIMEOUT, self.client.policy_logs(slot, FAILURES_SHOWN));
        let Ok(Ok(logs)) = logs.await else { return };

        // All scopes share one log.
        let scoped = known.iter().find(|policy| policy.slot == slot && is_scoped(slot));
        for LogLine { at, node, agent, text, .. } in logs.lines {
            if scoped.is_none_or(|policy| policy.history.iter().any(|step| step.name == agent)) {
                warn(format!("policy `{agent}` failed on {node} at {}: {text}", time_text(at)));
            }
        }
    }

    async fn print_failures(&self, last: u32, source: &Source) -> anyhow::Result<()> {
        if matches!(source, Source::Shared { .. }) {
            notice("note: those decisions may concern other work too");
        }

        let read = async |client: &Client| Ok((source.failures(client, last).await?, Vec::new()));
        let nodes = gather(&resolve_context(self.global)?, timeout(self.global), read).await?;
        self.output.list(&nodes, &nodes, |nodes| {
            failures_table(nodes.iter().map(|node| (&*node.url, &*node.decisions)))
        })
    }

    async fn print_routing(
        &self,
        last: u32,
        balancer: &Source,
        failure: Option<&Source>,
    ) -> anyhow::Result<()> {
        let read = async |client: &Client| {
            let decisions = balancer.routing(client, last).await?;
            let failures = match failure {
                // The routing decisions are worth showing even if these cannot be read.
                Some(source) => source.failures(client, last).await.unwrap_or_default(),
                None => Vec::new(),
            };
            Ok((decisions, failures))
        };
        let nodes = gather(&resolve_context(self.global)?, timeout(self.global), read).await?;

        self.output.list(&nodes, &nodes, explain_table)?;
        if self.output.is_json() || nodes.iter().all(|node| node.failures.is_empty()) {
            return Ok(());
        }
        self.output.info("")?;
        self.output.list(&nodes, &nodes, |nodes| {
            failures_table(nodes.iter().map(|node| (&*node.url, &*node.failures)))
        })
    }
}

fn explain_table(nodes: &[History]) -> Table {
    let has_inputs = |record: &DetailedDecision| {
        !work_inputs(record).is_empty()
            || record.details.iter().any(|endpoint| !agent_inputs(endpoint).is_empty())
    };
    let has_inputs = nodes.iter().flat_map(|node| &node.decisions).any(has_inputs);

    let mut headers = vec![
        "NODE",
        "AGO",
        "EPOCH",
        "WORK",
        "CAPABILITIES",
        "AGENT",
        "",
        "IN FLIGHT",
        "LATENCY",
        "SUCCESS",
        "OUTCOME",
    ];
    if has_inputs {
        headers.extend(["NAME", "AGENT INPUTS", "WORK INPUTS"]);
    }

    let mut table = Table::new(&headers);
    for History { url, decisions, .. } in nodes {
        for record in decisions {
            for (index, seen) in record.decision.endpoints.iter().enumerate() {
                let mut cells = Vec::from(row(url, record, seen));
                if has_inputs {
                    let endpoint = record.details.get(index);
                    let is_chosen = seen.agent == record.decision.chosen;
                    cells.extend([
                        endpoint.map(|it| it.details.identity.name.clone()).unwrap_or_default(),
                        endpoint.map(agent_inputs).unwrap_or_default(),
                        if is_chosen { work_inputs(record) } else { String::new() },
                    ]);
                }
                table.row(cells);
            }
        }
    }
    table
}

fn outcome(ended: Option<FinishedAttempt>, status: Option<u16>) -> String {
    match (ended, status) {
        (None, _) => "in flight".to_owned(),
        // A policy sees every 4xx as a refusal without a latency, but the server did respond.
        (Some(FinishedAttempt { how: AttemptOutcome::Refused, .. }), Some(status)) => {
            format!("HTTP {status}")
        }
        (Some(end), _) => format!("{:?} after {}", end.how, latency(end.took_us)),
    }
}

fn row(url: &str, detailed: &DetailedDecision, seen: &EndpointSnapshot) -> [String; 11] {
    let record = &detailed.decision;
    let is_chosen = seen.agent == record.chosen;
    let outcome = if is_chosen { outcome(record.ended, detailed.status) } else { String::new() };

    [
        url.trim_start_matches("http://").to_owned(),
        format!("{} ms", record.ago_ms),
        record.epoch.to_string(),
        record.work.to_string(),
        record.pool.clone(),
        seen.agent.to_string(),
        if is_chosen { "chosen".to_owned() } else { String::new() },
        format!("{}/{}", seen.in_flight, seen.capacity),
        latency(seen.reading.latency_us),
        format!("{:.1} %", f64::from(seen.reading.success_ppm) / 1e4),
        outcome,
    ]
}

fn pairs<'a>(prefix: &'a str, labels: &'a Labels) -> impl Iterator<Item = String> {
    labels.iter().map(move |(name, value)| format!("{prefix}{name}={value}"))
}

/// An agent's weight, labels and metrics. Empty if it has none.
fn agent_inputs(endpoint: &RecordedEndpoint) -> String {
    let identity = &endpoint.details.identity;
    let mut words = Vec::new();
    words.extend((endpoint.weight != 1).then(|| format!("weight={}", endpoint.weight)));
    words.extend(pairs("", &identity.labels).chain(pairs("node:", &identity.node_labels)));

    if let Some(report) = &endpoint.details.metrics {
        for (name, value) in &report.values {
            let value = value.get().map_or("not-finite".to_owned(), |value| value.to_string());
            words.push(format!("metric:{name}={value}"));
        }
        words.extend(report.stale.then(|| "(stale metrics)".to_owned()));
    }
    words.join(" ")
}

/// The optional inputs of the work. Empty if it has none.
fn work_inputs(record: &DetailedDecision) -> String {
    let WorkInputs { key, cost, labels, headers, prefix, block_bytes, .. } = &record.inputs;
    let mut words = Vec::new();
    words.extend(key.map(|key| format!("key={key:016x}")));
    words.extend(cost.map(|cost| format!("cost={cost}")));
    words.extend(pairs("", labels).chain(pairs("header:", headers)));
    words.extend(pairs("", &record.attributes));
    words.extend(pairs("entry:", &record.entry_labels));
    words.extend((!prefix.is_empty()).then(|| format!("prefix={}x{block_bytes}B", prefix.len())));
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_error_is_shown_as_its_status() {
        let refused = Some(FinishedAttempt { took_us: 0, how: AttemptOutcome::Refused });

        assert_eq!(outcome(refused, Some(404)), "HTTP 404");
        assert!(outcome(refused, None).starts_with("Refused"));
    }
}
