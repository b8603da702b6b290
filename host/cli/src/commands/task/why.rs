//! The table of `quorate task why`: each attempt's routing, and what followed its failure.

use std::collections::BTreeSet;

use quorate_types::recovery::{Recovery, TaskExplanation};
use quorate_types::view::Decision;

use super::{add_stack_trace, first_line};
use crate::commands::{or_dash, time_text};
use crate::output::Table;

/// `first` is the number of the oldest attempt that the explanation has.
pub(super) fn table(why: &TaskExplanation, first: u32) -> Table {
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
    for recovery in &why.recoveries {
        let failed = attempts().find(|(_, decision)| decision.token == recovery.token);
        let failed =
            failed.map_or("an earlier attempt".to_owned(), |(n, _)| format!("attempt {n}"));
        table.note(format!("after {failed}: {}", recovery_text(recovery)));
    }
    if why.suspected {
        table
            .note("suspected of crashing its worker; it runs alone after a second loss".to_owned());
    }
    if let Some(waits) = &why.history.waits {
        table.note(format!("waiting: {waits}"));
    }
    table
}

fn recovery_text(recovery: &Recovery) -> String {
    let Recovery { policy, epoch, actions, .. } = recovery;
    let by = if recovery.fallback { ", fallback" } else { "" };
    let effect = match recovery.delay_ms {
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
