//! `quorate task why`: each attempt's routing, what followed its failure, and unread signals.

use std::collections::BTreeSet;

use quorate_types::http::ExplanationResponse;
use quorate_types::recovery::{Recovery, TaskExplanation};
use quorate_types::run::RunView;
use quorate_types::service::Consistency;
use quorate_types::view::Decision;
use quorate_types::workflow::{JournalEntry, note};
use quorate_types::{Payload, TaskId, Time};
use serde::Serialize;

use super::{add_stack_trace, first_line, run};
use crate::commands::{Session, or_dash, time_text};
use crate::output::{Table, warn};

/// The attempts that a task's record keeps.
const DECISIONS_MAX: u32 = 16;
/// The signals that one line names. The JSON has them all.
const SIGNALS_SHOWN_MAX: usize = 10;

#[derive(Serialize)]
struct Explanation {
    #[serde(flatten)]
    response: ExplanationResponse,
    #[serde(flatten)]
    signals: UnaskedSignals,
    /// The warning of a replay that began new work without asking for a recorded step.
    #[serde(skip_serializing_if = "Option::is_none")]
    diverged: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    run: Option<RunView>,
}

fn warning(journal: &[JournalEntry], note: &str) -> Option<String> {
    let found = journal.iter().find(|entry| entry.name == note)?;
    let Some(Payload::Inline(message)) = &found.value else { return None };
    serde_json::from_slice(message).ok()
}

/// The last trace of a handler, for a wait that has no time of its own: one that was stored without
/// it, or one that no handler has begun.
fn last_seen(journal: &[JournalEntry], last_lease: Option<Time>) -> Time {
    let others = journal.iter().filter(|entry| !entry.is_early_signal());
    others.map(|entry| entry.created).chain(last_lease).max().unwrap_or(Time::ZERO)
}

/// The signals that arrived before the task asked for them. A journal does not record reads, so a
/// signal is known to be unread only if the handler has not run since.
#[derive(Debug, Default, Serialize)]
struct UnaskedSignals {
    #[serde(rename = "unread_signals", skip_serializing_if = "Vec::is_empty")]
    unread: Vec<String>,
    /// Those that the handler may have read.
    #[serde(rename = "early_signals", skip_serializing_if = "Vec::is_empty")]
    early: Vec<String>,
}

impl UnaskedSignals {
    /// The handler has not run after `idle_since`.
    fn find(journal: &[JournalEntry], idle_since: Option<Time>) -> Self {
        let mut signals = Self::default();
        for entry in journal.iter().filter(|entry| entry.is_early_signal()) {
            if let Some(name) = entry.name.strip_prefix(note::UNREAD) {
                signals.unread.push(name.to_owned());
            } else if idle_since.is_some_and(|since| since < entry.created) {
                signals.unread.push(entry.name.clone());
            } else {
                signals.early.push(entry.name.clone());
            }
        }
        signals
    }

    fn add_notes(&self, table: &mut Table) {
        for (title, names) in [
            ("unread signals", &self.unread),
            ("signals that arrived before any wait for them, and may be unread", &self.early),
        ] {
            if names.is_empty() {
                continue;
            }
            let shown = names.iter().take(SIGNALS_SHOWN_MAX).map(|name| format!("`{name}`"));
            let shown = shown.collect::<Vec<_>>().join(", ");
            let rest = match names.len().saturating_sub(SIGNALS_SHOWN_MAX) {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            table.note(format!("{title}: {shown}{rest}"));
        }
    }
}

impl Session<'_> {
    pub(super) async fn why(&self, id: TaskId, consistency: Consistency) -> anyhow::Result<()> {
        let found = self.client.task_with_workflow(id, consistency).await?;
        let task = &found.task.task;
        self.check_namespace(id, &task.spec.namespace)?;
        let response = self.client.explain(id, consistency).await?;

        let mut journal = Vec::new();
        if found.workflow.as_ref().is_some_and(|workflow| workflow.entries > 0) {
            match self.client.journal(id, consistency).await {
                Ok(entries) => journal = entries,
                Err(error) => warn(format!("cannot list the unread signals: {error}")),
            }
        }
        let suspended = found.run.as_ref().and_then(|run| run.suspended);
        let last_lease = response.why.history.decisions.last().map(|decision| decision.at);
        let is_idle = found.waiting.is_some() || task.attempts == 0;
        let idle_since =
            is_idle.then(|| suspended.unwrap_or_else(|| last_seen(&journal, last_lease)));
        let signals = UnaskedSignals::find(&journal, idle_since);

        let mut first = 1;
        if u32::try_from(response.why.history.decisions.len()) == Ok(DECISIONS_MAX) {
            first += task.attempts.saturating_sub(DECISIONS_MAX);
        }
        let diverged = warning(&journal, note::DIVERGED);
        self.output.item(
            &Explanation { response, signals, diverged, run: found.run },
            |explanation| {
                let mut rows = table(&explanation.response.why, explanation.run.as_ref(), first);
                explanation.signals.add_notes(&mut rows);
                if let Some(message) = &explanation.diverged {
                    rows.note(format!("warning: {message}"));
                }
                rows
            },
        )
    }
}

/// `first` is the number of the oldest attempt that the explanation has.
fn table(why: &TaskExplanation, run: Option<&RunView>, first: u32) -> Table {
    let mut table = Table::new(&[
        "ATTEMPT",
        "AGENT",
        "POLICY",
        "EPOCH",
        "CANDIDATES",
        "IN FLIGHT",
        "LATENCY US",
        "SUCCESS",
        "LEASED AT",
        "OUTCOME",
    ]);
    let attempts = || (first..).zip(&why.history.decisions);
    for (attempt, decision) in attempts() {
        table.row(cells(attempt, decision));
    }
    let mut shown = BTreeSet::new();
    for (attempt, decision) in attempts() {
        if let Some(ended) = decision.ended.as_ref().filter(|ended| shown.insert(*ended)) {
            add_stack_trace(&mut table, &format!("attempt {attempt}:"), ended);
        }
    }
    let pauses = run.is_some_and(|run| run.pauses);
    for recovery in &why.recoveries {
        let failed = attempts().find(|(_, decision)| decision.token == recovery.token);
        let failed =
            failed.map_or("an earlier attempt".to_owned(), |(n, _)| format!("attempt {n}"));
        table.note(format!("after {failed}: {}", recovery_text(recovery, pauses)));
    }
    if why.suspected {
        table
            .note("suspected of crashing its worker; it runs alone after a second loss".to_owned());
    }
    for (name, text) in run.into_iter().flat_map(run::describe) {
        table.note(format!("{name}: {text}"));
    }
    if let Some(waits) = &why.history.waits {
        let is_running = why.history.decisions.last().is_some_and(|last| last.ended.is_none());
        table.note(if is_running { waits.clone() } else { format!("waiting: {waits}") });
    }
    if let Some(paused) = run.filter(|run| run.paused.is_some()) {
        for way in run::ways_forward(why.history.task, paused) {
            table.note(format!("next: {way}"));
        }
    }
    table
}

fn recovery_text(recovery: &Recovery, pauses: bool) -> String {
    let Recovery { policy, epoch, actions, .. } = recovery;
    let by = if recovery.fallback { ", fallback" } else { "" };
    let effect = match recovery.delay_ms {
        None if pauses => "no further attempt".to_owned(),
        None => "dead-lettered".to_owned(),
        Some(0) => "requeued".to_owned(),
        Some(delay_ms) => format!("next attempt after {delay_ms} ms"),
    };
    let avoiding = recovery.avoid.map_or(String::new(), |agent| format!(", avoiding {agent}"));
    let actions = actions.join(", ");
    format!("failure policy {policy} (epoch {epoch}{by}) decided: {actions}; {effect}{avoiding}")
}

fn cells(attempt: u32, decision: &Decision) -> [String; 10] {
    let by = if decision.fallback { " (fallback)" } else { "" };
    let load = &decision.reading;
    [
        attempt.to_string(),
        decision.agent.to_string(),
        format!("{}{by}", decision.policy),
        decision.policy_epoch.to_string(),
        decision.candidates.to_string(),
        load.in_flight.to_string(),
        load.latency_us.to_string(),
        format!("{} %", load.success_ppm / 10_000),
        time_text(decision.at),
        or_dash(decision.ended.as_deref().map(first_line)),
    ]
}

#[cfg(test)]
mod tests {
    use quorate_types::workflow::EntryKind;

    use super::*;

    fn signal(name: &str, created: u64, settled: Option<u64>) -> JournalEntry {
        JournalEntry {
            name: name.to_owned(),
            kind: EntryKind::Signal,
            seq: 1,
            created: Time(created),
            settled: settled.map(Time),
            value: settled.map(|_at| Payload::Inline(bytes::Bytes::new())),
            error: None,
            types: None,
            timed_out: false,
            task: None,
            due: None,
        }
    }

    #[test]
    fn signal_is_unread_if_the_handler_has_not_run_since() {
        let journal = [
            signal("before", 1, Some(1)),
            signal("awaited", 3, Some(4)),
            signal("approval", 6, None),
            signal("Approval", 7, Some(7)),
        ];

        assert_eq!(last_seen(&journal, Some(Time(5))), Time(6));
        let suspended = UnaskedSignals::find(&journal, Some(Time(6)));
        assert_eq!(suspended.unread, ["Approval"]);
        assert_eq!(suspended.early, ["before"]);

        // The handler may have read the signal, and then suspended on the older entry.
        for idle_since in [Some(Time(8)), None] {
            let woken = UnaskedSignals::find(&journal, idle_since);
            assert_eq!(woken.early, ["before", "Approval"]);
        }
    }
}
