//! `quorate member restrict`: limits a worker node to the rights of a `worker` token.

use quorate_types::NodeId;
use quorate_types::restriction::Restriction;
use serde_json::json;

use crate::commands::Session;
use crate::output::notice;

impl Session<'_> {
    /// Keeps the parts of the member's record that `new` leaves empty.
    pub(super) async fn restrict_member(
        &self,
        node: NodeId,
        mut new: Restriction,
    ) -> anyhow::Result<()> {
        let members = self.client.members_with_restrictions().await?;
        if let Some(member) = members.into_iter().find(|it| it.record.member.node == node) {
            let old = member.restriction.unwrap_or_default();
            if new.namespaces.is_empty() {
                new.namespaces = old.namespaces;
            }
            if new.labels.is_empty() {
                new.labels = member.record.labels;
            }
            if new.hosts.is_empty() {
                new.hosts = old.hosts;
            }
        }
        self.client.restrict_member(node, &new).await?;
        let restricted = json!({ "node": node, "restriction": new });
        self.output
            .emit(&restricted, |_| format!("{node} restricted to the role worker in {new}"))?;
        notice(
            "note: an open invitation on that machine still admits further nodes; see `quorate \
             cluster invite ls`",
        );
        Ok(())
    }
}

/// The cell of a table's column `RESTRICTED`.
pub(super) fn cell(restriction: Option<&Restriction>) -> String {
    match restriction {
        None => "-".to_owned(),
        Some(it) if it.is_limited() => Vec::from_iter(it.namespaces.iter().cloned()).join(","),
        Some(_unlimited) => "*".to_owned(),
    }
}
