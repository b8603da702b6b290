//! This node's part in standby promotion. The ledger decides who is the primary.

use quorate_ledger::FEATURE_LEVEL_FAILURE_HANDLING;
use quorate_types::agent::Promote;
use quorate_types::health::ClusterEventKind;
use quorate_types::{AgentId, Request};

use super::Agents;
use crate::context::Ctx;
use crate::io::Effect;

impl Agents {
    /// Brings a fenced primary back as the standby, and names the keys of an agent that registered
    /// below the feature level.
    pub(super) fn sync_role(&mut self, cx: &mut Ctx<'_>, index: usize) {
        let Some((agent, incarnation)) = self.hosted.registration(index) else { return };
        let record = cx.view.agent(agent).filter(|record| record.incarnation == incarnation);
        let Some(record) = record.filter(|_| cx.supports(FEATURE_LEVEL_FAILURE_HANDLING)) else {
            return;
        };
        if record.retired.is_none() {
            if record.plugin.is_none()
                && self.plugin_reported.insert(index, incarnation) != Some(incarnation)
            {
                self.send_registration(cx, index);
            }
        } else if record.is_standby() && self.hosted.unregister(index).is_some() {
            tracing::info!(%agent, "a hosted agent was replaced; registering it as the standby");
            self.register(cx, index);
        }
    }

    pub(super) fn report_promotions(&mut self, cx: &mut Ctx<'_>) {
        if !cx.supports(FEATURE_LEVEL_FAILURE_HANDLING) {
            return;
        }
        let system = cx.view.system();
        // Entries before this node's own registration are replayed history.
        let own = cx.view.node(cx.config.node).filter(|node| node.boot == self.boot);
        let seen = self.promotions_seen;
        self.promotions_seen = (seen.is_some() || own.is_some()).then(|| system.index());
        let Some(seen) = seen else { return };
        for promoted in system.promotions_after(seen) {
            let (agent, reason) = (promoted.agent, promoted.reason.clone());
            let replaces = promoted.previous.unwrap_or_default();
            tracing::info!(%agent, role = promoted.role, reason, "a standby was promoted");
            cx.emit(Effect::ClusterEvent(ClusterEventKind::AgentPromoted {
                agent,
                replaces,
                reason,
            }));
        }
    }
}

/// Carries out the failure policy's request to replace a primary, if it has a standby.
pub(super) fn replace(cx: &mut Ctx<'_>, agent: AgentId, reason: String) {
    if let Some(primary) = cx.view.agent(agent)
        && cx.view.system().has_standby(agent)
    {
        cx.report(Request::Promote(Promote::Replace(agent, primary.incarnation), reason));
    }
}

/// The agent's id and the owner of its durable keys, if it shares a role with other agents.
pub(super) fn role_of(cx: &Ctx<'_>, agent: AgentId) -> Option<(AgentId, String)> {
    let record = cx.view.agent(agent).filter(|record| record.role.is_some())?;
    Some((agent, record.key_owner().to_owned()))
}
