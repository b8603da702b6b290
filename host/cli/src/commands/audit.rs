//! `quorate audit ls`: prints the audit log.

use quorate_types::access::{AuditDetail, AuditRecord};
use quorate_types::plugin::AuditEntry;

use super::{Session, or_dash, time_text};
use crate::output::Table;

impl Session<'_> {
    pub(super) async fn audit(&self, limit: u32) -> anyhow::Result<()> {
        let entries = self.client.audit_details(limit).await?;
        self.output.list(&entries, &entries, rows)
    }
}

fn rows(entries: &[AuditDetail]) -> Table {
    let mut table =
        Table::new(&["INDEX", "OPERATION", "SUBJECT", "DENIED", "ACTOR", "TIME", "NODE"]);
    for AuditDetail { record: AuditRecord { entry, actor }, node, .. } in entries {
        let AuditEntry { index, at, act, subject, denied, .. } = entry;
        let denied = denied.clone().unwrap_or_default();
        table.row([
            index.to_string(),
            act.clone(),
            subject.clone(),
            denied,
            or_dash(actor.as_ref()),
            time_text(*at),
            or_dash(*node),
        ]);
    }
    table
}
