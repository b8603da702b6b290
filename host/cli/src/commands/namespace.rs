//! `quorate namespace`: lists the namespaces that are in use.

use quorate_types::namespace::NamespaceView;

use super::{Session, consistency};
use crate::args::setup::NamespaceCommand;
use crate::output::Table;

impl Session<'_> {
    pub(super) async fn namespace(&self, cmd: &NamespaceCommand) -> anyhow::Result<()> {
        let NamespaceCommand::Ls(args) = cmd;
        let cursor = args.cursor.as_deref();
        let page = self.client.namespaces(cursor, args.limit, consistency(args.stale)).await?;

        self.output.list(&page, &page.namespaces, rows)?;
        self.output.more(page.cursor.as_deref());
        Ok(())
    }
}

fn rows(namespaces: &[NamespaceView]) -> Table {
    let mut table = Table::new(&[
        "NAME",
        "TASKS",
        "KEYS",
        "AGENTS",
        "DEPLOYMENTS",
        "POLICIES",
        "QUOTAS",
        "SCHEDULES",
        "SECRETS",
    ]);
    for view in namespaces {
        table.row([
            view.name.clone(),
            view.tasks.to_string(),
            view.keys.to_string(),
            view.agents.to_string(),
            view.deployments.to_string(),
            view.policies.to_string(),
            view.quotas.to_string(),
            view.schedules.to_string(),
            view.secrets.to_string(),
        ]);
    }
    table
}
