//! The table of the failure policy's decisions, for `quorate policy explain`.

use quorate_types::replay::{FailureAnswer, FailureDecision};

use crate::output::Table;

const NO_DECISIONS: &str = "no decisions on the nodes in --url; a task's are on its shard's leader, \
                            so pass the URL of every node";

/// Builds one row per decision of each node, given by its URL, and another for a shadow's answer.
pub(super) fn failures_table<'a>(
    nodes: impl Iterator<Item = (&'a str, &'a [FailureDecision])>,
) -> Table {
    let headers =
        ["NODE", "AGO", "WORK", "AGENT", "CAUSE", "ATTEMPT", "POLICY", "EPOCH", "DECISION"];
    let mut table = Table::new(&headers);
    let mut records =
        nodes.flat_map(|(url, all)| all.iter().map(move |record| (url, record))).peekable();
    if records.peek().is_none() {
        table.note(NO_DECISIONS.to_owned());
    }
    for (url, record) in records {
        let overruled = record.overruled.as_ref().map(|reason| format!(" (overruled: {reason})"));
        let shadow = record.shadow.as_ref().map(|answer| (answer, " (not used)".to_owned()));
        for (answer, note) in
            [(&record.decided, overruled.unwrap_or_default())].into_iter().chain(shadow)
        {
            let FailureAnswer { policy, epoch, fallback, actions } = answer;
            table.row([
                url.trim_start_matches("http://").to_owned(),
                format!("{} ms", record.ago_ms),
                format!("{} {}", record.work, record.id),
                record.agent.to_string(),
                record.cause.clone(),
                record.attempt.to_string(),
                if *fallback { format!("{policy} (native fallback)") } else { policy.clone() },
                epoch.to_string(),
                format!("{actions}{note}"),
            ]);
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_table_says_where_decisions_are_recorded() {
        let table = failures_table([("http://127.0.0.1:7400", &[][..])].into_iter());
        assert!(format!("{table:?}").contains("shard's leader"));
    }
}
