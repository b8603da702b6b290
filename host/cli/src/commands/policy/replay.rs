//! `quorate policy replay`: replays recorded routing decisions on another balancer.

use std::time::Duration;

use quorate_balancer_sim::stats::latency;
use quorate_balancer_sim::{ComparedPolicy, Replay, Unrecorded};
use quorate_client::Client;
use quorate_types::policy_slot::PolicySlotName;
use quorate_types::replay::DetailedDecision;
use serde::Serialize;

use super::decisions::{History, Source, gather};
use super::scopes::command;
use crate::args::policy::{ReplayArgs, SLOT_BALANCER, SLOT_FAILURE};
use crate::args::value::millis;
use crate::commands::{Session, resolve_context, sim, timeout};
use crate::context::Context;
use crate::exit::{Exit, fatal};
use crate::output::{Table, quote, warn};

/// Request timeout during hot reload. A local node answers much sooner.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize)]
struct PolicyReplay<'a> {
    candidate: &'a str,
    #[serde(flatten)]
    replay: Replay,
}

impl Session<'_> {
    pub(super) async fn replay(&self, args: &ReplayArgs) -> anyhow::Result<()> {
        let slot = args.scope.narrow(SLOT_BALANCER)?;
        let candidate = args.policy.as_deref().or(args.candidate.as_deref()).unwrap_or_default();
        let config = args.config.as_deref().unwrap_or_default();
        let entrant = if let Some(release) = self.stored_plugin(candidate).await? {
            let component = self.client.get_blob(release.digest).await?;
            sim::policy::entrant(&component, candidate.to_owned(), config)?
        } else {
            reject_failure_policy(candidate, &args.scope.narrow(SLOT_FAILURE)?)?;
            sim::policy::balancer(candidate, config)?
        };

        let known = if slot == SLOT_BALANCER { Vec::new() } else { self.known_slots().await? };
        let source = self.locate(&slot, &known).await?;
        let nodes = read(&source, &resolve_context(self.global)?, timeout(self.global)).await?;
        let Some(replay) = replay(&entrant, nodes, millis(args.since))? else {
            return Err(no_decisions(&slot));
        };

        warn_of_unrecorded(&replay);
        if replay.unrecorded.iter().any(|gap| gap.input.needs_running_policy()) {
            let config = args.config.as_ref().map(|json| format!(" --config {}", quote(json)));
            let apply =
                format!("apply {}{} --shadow 10m", quote(candidate), config.unwrap_or_default());
            warn(format!(
                "nodes record headers and prefix hashes only while a policy asks for them; to \
                 record them: {}",
                command(&apply, &slot)
            ));
        }
        self.output
            .item(&PolicyReplay { candidate, replay }, |replayed| replay_table(&replayed.replay))
    }
}

/// Replays the last ten minutes of the cluster's slot against `candidate`. Returns `None` if there
/// were no decisions.
pub(crate) async fn compare(candidate: &str, cluster: &Context) -> anyhow::Result<Option<Replay>> {
    let entrant = sim::policy::balancer(candidate, "")?;
    let nodes = read(&Source::Own(SLOT_BALANCER.to_owned()), cluster, LOCAL_TIMEOUT).await?;
    Ok(replay(&entrant, nodes, u64::MAX)?.inspect(warn_of_unrecorded))
}

async fn read(
    source: &Source,
    context: &Context,
    timeout: Duration,
) -> anyhow::Result<Vec<History>> {
    let read = async |client: &Client| Ok((source.routing(client, u32::MAX).await?, Vec::new()));
    gather(context, timeout, read).await
}

fn replay(
    entrant: &ComparedPolicy,
    nodes: Vec<History>,
    since_ms: u64,
) -> anyhow::Result<Option<Replay>> {
    let is_recent = |record: &DetailedDecision| record.decision.ago_ms <= since_ms;
    let of_node = |node: History| node.decisions.into_iter().filter(is_recent).collect();
    let nodes: Vec<Vec<DetailedDecision>> = nodes.into_iter().map(of_node).collect();
    if nodes.iter().all(Vec::is_empty) {
        return Ok(None);
    }

    let replay = entrant.replay(&nodes).map_err(|error| {
        let message = format!("cannot replay with `{}`: {error}", entrant.name());
        fatal(Exit::CheckFailed, message, "quorate plugin check FILE")
    })?;
    Ok(Some(replay))
}

fn reject_failure_policy(candidate: &str, failure_slot: &str) -> anyhow::Result<()> {
    let is_named = |(name, _bytes): (&str, &[u8])| name == candidate;
    if quorate_node::builtin_balancers().any(is_named)
        || !quorate_node::builtin_policies().any(is_named)
    {
        return Ok(());
    }

    let message = format!("`{candidate}` is a failure policy, and only balancers are replayed");
    let next = format!("{} --shadow 5m", command(&format!("apply {candidate}"), failure_slot));
    Err(fatal(Exit::Usage, message, next))
}

fn no_decisions(slot: &str) -> anyhow::Error {
    let scope = PolicySlotName::parse(slot).map(|name| name.scope).unwrap_or_default();
    let capability = scope.capability.map_or("CAPABILITY".to_owned(), quote);
    let namespace = scope.namespace.map_or(String::new(), |name| format!(" -n {}", quote(name)));

    let next = format!(
        "make a call with `quorate call {capability}{namespace}`, or pass a longer --since"
    );
    fatal(Exit::NotFound, "no routing decisions were recorded in that period", next)
}

fn warn_of_unrecorded(replay: &Replay) {
    for Unrecorded { input, decisions } in &replay.unrecorded {
        let all = replay.decisions;
        warn(format!(
            "the policy reads {input}, which {decisions} of {all} decisions did not record"
        ));
    }
}

fn replay_table(replay: &Replay) -> Table {
    let mut table = Table::new(&["", "RECORDED", "CANDIDATE"]);
    let mut row =
        |label: String, recorded: String, expected: String| table.row([label, recorded, expected]);

    row("decisions".to_owned(), replay.decisions.to_string(), format!("{} differ", replay.changed));
    if replay.declined > 0 {
        row("declined".to_owned(), "-".to_owned(), replay.declined.to_string());
    }
    for (work, took) in &replay.took {
        let expected = if replay.declined == replay.decisions {
            "-".to_owned()
        } else {
            latency(took.expected_us)
        };
        row(format!("{work} latency"), latency(took.was_us), expected);
    }
    for (agent, [recorded, expected]) in &replay.shares {
        row(format!("to {agent}"), recorded.to_string(), expected.to_string());
    }
    table
}
