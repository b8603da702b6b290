//! `quorate audit ls`: prints the audit log.

use quorate_types::plugin::AuditEntry;

use super::Session;
use crate::output::Table;

impl Session<'_> {
    pub(super) async fn audit(&self, limit: u32) -> anyhow::Result<()> {
        let entries = self.client.audit(limit).await?;
        self.output.list(&entries, &entries, rows)
    }
}

fn rows(entries: &[AuditEntry]) -> Table {
    let mut table = Table::new(&["INDEX", "OPERATION", "SUBJECT", "DENIED"]);
    for AuditEntry { index, act, subject, denied, .. } in entries {
        let denied = denied.clone().unwrap_or_default();
        table.row([index.to_string(), act.clone(), subject.clone(), denied]);
    }
    table
}
