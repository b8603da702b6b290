//! Slots that serve only a namespace or a capability: their removal, and their names in messages.

use quorate_client::ClientError;
use quorate_types::agent::AgentQuery;
use quorate_types::policy_slot::{PolicyScope, PolicySlotName, is_scoped};
use quorate_types::service::Consistency;
use quorate_types::view::PolicyView;
use quorate_types::{Digest, ErrorCode};
use serde::Serialize;

use crate::commands::Session;
use crate::exit::{Exit, fatal};
use crate::output::{quote, warn};

#[derive(Serialize)]
struct Removed<'a> {
    slot: &'a str,
    removed: bool,
}

impl Session<'_> {
    pub(super) async fn remove_slot(&self, slot: &str) -> anyhow::Result<()> {
        if !is_scoped(slot) {
            let message = format!("slot `{slot}` has no scope, so it cannot be removed");
            return Err(fatal(Exit::Usage, message, "pass --capability or --for-namespace"));
        }

        // The API also accepts a slot that does not exist, which would hide a misspelt scope.
        self.slot(slot).await?;
        self.client.remove_policy(slot).await?;
        self.output.emit(&Removed { slot, removed: true }, |_removed| {
            format!("removed slot {slot}; the next wider slot serves its work")
        })
    }

    /// Warns if no agent has the capability of a slot's scope, which may be misspelt.
    pub(super) async fn warn_of_unserved(&self, slot: &str) {
        let Some(PolicySlotName { scope, .. }) = PolicySlotName::parse(slot) else { return };
        let PolicyScope { namespace, capability: Some(capability) } = scope else { return };

        let place = namespace.as_ref().map(|name| format!(" in namespace `{name}`"));
        let capabilities = vec![capability.clone()].into();
        let query = AgentQuery { namespace, capabilities, limit: Some(1), ..AgentQuery::default() };
        let found = self.client.find_agents(&query, Consistency::Linearizable).await;
        if found.is_ok_and(|page| page.agents.is_empty()) {
            warn(format!(
                "no agent{} has the capability `{capability}` yet; see: quorate agent ls",
                place.unwrap_or_default()
            ));
        }
    }
}

/// Names the flag that a refused token may need, which the API's own advice cannot do.
pub(super) fn suggest_namespace(mut error: anyhow::Error) -> anyhow::Error {
    if let Some(ClientError::Refused(problem)) = error.downcast_mut()
        && problem.code() == ErrorCode::PermissionDenied
    {
        problem.next.push_str("; a token that is limited to a namespace needs --for-namespace");
    }
    error
}

/// Whether a slot may serve work in a namespace.
pub(super) fn serves(slot: &str, namespace: &str) -> bool {
    let own = PolicySlotName::parse(slot).and_then(|slot| slot.scope.namespace);
    own.is_none_or(|own| own == namespace)
}

/// Whether a scoped slot has no active policy of its own.
pub(super) fn is_inherited(policy: &PolicyView) -> bool {
    is_scoped(&policy.slot) && policy.digest == Digest::default()
}

/// Whether a slot takes part in routing, with an active policy or with one on trial.
pub(super) fn is_in_use(policy: &PolicyView) -> bool {
    !is_inherited(policy) || policy.rollout.is_some()
}

/// Describes the work that a slot serves.
pub(super) fn work_text(policy: &PolicyView) -> String {
    let Some(PolicySlotName { scope, .. }) = PolicySlotName::parse(&policy.slot) else {
        return "-".to_owned();
    };
    if !is_in_use(policy) {
        return "nothing".to_owned();
    }

    match (scope.capability, scope.namespace) {
        (Some(capability), Some(namespace)) => format!("{capability} in namespace {namespace}"),
        (Some(capability), None) => format!("{capability} in any namespace"),
        (None, Some(namespace)) => format!("namespace {namespace}"),
        (None, None) => "all other work".to_owned(),
    }
}

/// A `quorate policy` command to suggest for a slot.
pub(super) fn command(words: &str, slot: &str) -> String {
    let flags = match PolicySlotName::parse(slot) {
        Some(PolicySlotName { kind, scope }) => {
            let namespace = scope.namespace.map(quote);
            let capability = scope.capability.map(quote);
            PolicySlotName { kind, scope: PolicyScope { namespace, capability } }.flags()
        }
        None => format!(" --slot {}", quote(slot)),
    };
    format!("quorate policy {words}{flags}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_command_selects_the_same_slot() {
        for (slot, flags) in [
            ("balancer", ""),
            ("failure", " --slot failure"),
            ("agent/x", " --slot agent/x"),
            ("balancer/capability=a b", " --capability 'a b'"),
            ("failure/namespace=shop", " --slot failure --for-namespace shop"),
        ] {
            assert_eq!(command("history", slot), format!("quorate policy history{flags}"));
        }
    }
}
