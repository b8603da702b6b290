//! `quorate policy explain` and `replay`: show recent decisions, or replay routing decisions on
//! another balancer.

use std::time::Duration;

use quorate_balancer_sim::stats::latency;
use quorate_balancer_sim::{ComparedPolicy, Replay};
use quorate_client::{Client, ClientError};
use quorate_types::agent_log::LogLine;
use quorate_types::replay::{EndpointSnapshot, FailureDecision, RecordedDecision};
use serde::Serialize;

use super::failures::failures_table;
use crate::args::policy::{SLOT_BALANCER, SLOT_FAILURE};
use crate::commands::{Session, resolve_context, sim, time_text, timeout};
use crate::context::Context;
use crate::exit::{Exit, fatal};
use crate::output::{Table, notice, warn};
use crate::plugin::project::{is_component, try_component_of};

/// Request timeout during hot reload. A local node answers much sooner.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(10);

/// A little longer than a node waits for the log lines of a member that is down.
const LOGS_TIMEOUT: Duration = Duration::from_secs(4);
const FAILURES_SHOWN: u32 = 3;

#[derive(Serialize)]
struct History<T = RecordedDecision> {
    url: String,
    decisions: Vec<T>,
    /// The failure policy's decisions, if both slots are shown.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    failures: Vec<FailureDecision>,
}

#[derive(Serialize)]
struct PolicyReplay<'a> {
    candidate: &'a str,
    #[serde(flatten)]
    replay: Replay,
}

impl Session<'_> {
    /// Shows recent decisions, and then the latest failures of the policies themselves.
    pub(crate) async fn explain(&self, last: u32, slot: Option<&str>) -> anyhow::Result<()> {
        self.print_decisions(last, slot).await?;
        for slot in slot.map_or(vec![SLOT_BALANCER, SLOT_FAILURE], |slot| vec![slot]) {
            // An older node lacks the route, and decisions can be explained without a leader.
            let logs =
                tokio::time::timeout(LOGS_TIMEOUT, self.client.policy_logs(slot, FAILURES_SHOWN));
            let Ok(Ok(logs)) = logs.await else { continue };
            for LogLine { at, node, agent, text, .. } in logs.lines {
                warn(format!("policy `{agent}` failed on {node} at {}: {text}", time_text(at)));
            }
        }
        Ok(())
    }

    /// Shows the decisions of one slot, or else those of the balancer and then any on failures.
    async fn print_decisions(&self, last: u32, slot: Option<&str>) -> anyhow::Result<()> {
        let (context, timeout) = (resolve_context(self.global)?, timeout(self.global));
        if slot == Some(SLOT_FAILURE) {
            let read =
                async |client: &Client| Ok((client.failure_decisions(last).await?, Vec::new()));
            let nodes = gather(&context, timeout, read).await?;
            return self.output.list(&nodes, &nodes, |nodes| {
                failures_table(nodes.iter().map(|node| (&*node.url, &*node.decisions)))
            });
        }
        let read = async |client: &Client| {
            let decisions = client.decisions(slot.unwrap_or(SLOT_BALANCER), last).await?;
            // An older node has no failure slot, and its other decisions are still worth showing.
            let failures =
                if slot.is_none() { client.failure_decisions(last).await.ok() } else { None };
            Ok((decisions, failures.unwrap_or_default()))
        };
        let nodes = gather(&context, timeout, read).await?;
        self.output.list(&nodes, &nodes, explain_table)?;
        if self.output.is_json() || nodes.iter().all(|node| node.failures.is_empty()) {
            return Ok(());
        }
        self.output.info("")?;
        self.output.list(&nodes, &nodes, |nodes| {
            failures_table(nodes.iter().map(|node| (&*node.url, &*node.failures)))
        })
    }

    pub(crate) async fn replay(&self, candidate: &str, since_ms: u64) -> anyhow::Result<()> {
        let entrant = match self.stored_plugin(candidate).await? {
            Some(release) => {
                let component = self.client.get_blob(release.digest).await?;
                sim::policy::entrant(&component, candidate.to_owned())?
            }
            None => entrant(candidate)?,
        };
        let nodes = decisions(&resolve_context(self.global)?, timeout(self.global)).await?;
        let Some(replay) = replay(&entrant, nodes, since_ms)? else {
            let message = "no routing decisions were recorded in that period";
            let next = "make a call with `quorate call CAPABILITY`, or pass a longer --since";
            return Err(fatal(Exit::NotFound, message, next));
        };
        self.output
            .item(&PolicyReplay { candidate, replay }, |replayed| replay_table(&replayed.replay))
    }
}

/// Replays the last ten minutes against `candidate`. Returns `None` if there were no decisions.
pub(crate) async fn compare(candidate: &str, cluster: &Context) -> anyhow::Result<Option<Replay>> {
    replay(&entrant(candidate)?, decisions(cluster, LOCAL_TIMEOUT).await?, u64::MAX)
}

fn replay(
    entrant: &ComparedPolicy,
    nodes: Vec<History>,
    since_ms: u64,
) -> anyhow::Result<Option<Replay>> {
    let is_recent = |record: &RecordedDecision| record.ago_ms <= since_ms;
    let of_node = |node: History| node.decisions.into_iter().filter(is_recent).collect();
    let nodes: Vec<Vec<RecordedDecision>> = nodes.into_iter().map(of_node).collect();
    if nodes.iter().all(Vec::is_empty) {
        return Ok(None);
    }
    let replay = entrant.replay(&nodes).map_err(|error| {
        let message = format!("cannot replay with `{}`: {error}", entrant.name());
        fatal(Exit::CheckFailed, message, "quorate plugin check FILE")
    })?;
    Ok(Some(replay))
}

/// Fetches all recorded routing decisions.
async fn decisions(context: &Context, timeout: Duration) -> anyhow::Result<Vec<History>> {
    let read =
        async |client: &Client| Ok((client.decisions(SLOT_BALANCER, u32::MAX).await?, Vec::new()));
    gather(context, timeout, read).await
}

/// Reads from each node of the context separately, because each records its own decisions.
async fn gather<T>(
    context: &Context,
    timeout: Duration,
    read: impl AsyncFn(&Client) -> Result<(Vec<T>, Vec<FailureDecision>), ClientError>,
) -> anyhow::Result<Vec<History<T>>> {
    let (mut nodes, mut failed) = (Vec::new(), Vec::new());
    for url in &context.urls {
        match read(&context.client_of(vec![url.clone()], timeout)?).await {
            Ok((decisions, failures)) => {
                nodes.push(History { url: url.clone(), decisions, failures })
            }
            Err(error) => failed.push((url, error)),
        }
    }
    // Fail only if no node responded; partial results are still useful.
    if let Some((_url, error)) = failed.pop_if(|_failed| nodes.is_empty()) {
        return Err(error.into());
    }
    for (url, error) in failed {
        notice(&format!("note: skipping {url}: {error}"));
    }
    Ok(nodes)
}

/// Resolves a built-in policy's name, a component file or a plugin directory.
fn entrant(candidate: &str) -> anyhow::Result<ComparedPolicy> {
    if let Some(found) = ComparedPolicy::built_in().find(|entrant| entrant.name() == candidate) {
        return Ok(found);
    }
    if quorate_node::builtin_policies().any(|(name, _bytes)| name == candidate) {
        let message = format!("`{candidate}` is a failure policy, and only balancers are replayed");
        let next = format!("quorate policy apply {candidate} --slot failure --shadow 5m");
        return Err(fatal(Exit::Usage, message, next));
    }
    let path = try_component_of(candidate.into())?;
    if path.is_file() || is_component(&path) {
        return sim::policy::candidate(&path);
    }
    let known: Vec<String> =
        ComparedPolicy::built_in().map(|policy| policy.name().to_owned()).collect();
    let next = format!(
        "pass a component file, a NAME@VERSION from `quorate plugin ls`, or one of {}",
        known.join(", ")
    );
    Err(fatal(Exit::NotFound, format!("unknown built-in policy `{candidate}`"), next))
}

fn explain_table(nodes: &[History]) -> Table {
    let headers = [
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
    let mut table = Table::new(&headers);
    for History { url, decisions, .. } in nodes {
        for record in decisions {
            for seen in &record.endpoints {
                table.row(row(url, record, seen));
            }
        }
    }
    table
}

fn row(url: &str, record: &RecordedDecision, seen: &EndpointSnapshot) -> [String; 11] {
    let is_chosen = seen.agent == record.chosen;
    let outcome = match record.ended {
        Some(end) if is_chosen => format!("{:?} after {}", end.how, latency(end.took_us)),
        None if is_chosen => "in flight".to_owned(),
        Some(_) | None => String::new(),
    };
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

fn replay_table(replay: &Replay) -> Table {
    let mut table = Table::new(&["", "RECORDED", "CANDIDATE"]);
    let mut row =
        |label: String, recorded: String, expected: String| table.row([label, recorded, expected]);
    row("decisions".to_owned(), replay.decisions.to_string(), format!("{} differ", replay.changed));
    for (work, took) in &replay.took {
        row(format!("{work} latency"), latency(took.was_us), latency(took.expected_us));
    }
    for (agent, [recorded, expected]) in &replay.shares {
        row(format!("to {agent}"), recorded.to_string(), expected.to_string());
    }
    table
}
