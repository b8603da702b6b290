//! The external workers that have just moved from this node, or to it.
//!
//! A worker's waiting messages follow it. Its new node holds newer messages back for a moment, so
//! that they do not pass those.

use std::time::Duration;

use quorate_ledger::AgentChange;
use quorate_types::deadlines::Deadlines;
use quorate_types::{AgentId, Time};

use crate::context::Ctx;

/// The time in which the old node applies a move, and its messages arrive.
const ARRIVAL_HOLD: Duration = Duration::from_millis(250);
/// A sender that has not applied a move can use the old node for this long.
const FORWARDING: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Moves {
    departed: Deadlines<AgentId>,
    arrived: Deadlines<AgentId>,
}

impl Moves {
    pub(super) fn on_record_changed(&mut self, cx: &Ctx<'_>, change: &AgentChange) {
        let (Some(before), Some(after)) = (&change.before, &change.after) else { return };
        let own = cx.config.node;
        if after.spec.node == own {
            self.departed.cancel(change.id);
        }

        let has_moved =
            before.incarnation == after.incarnation && before.spec.node != after.spec.node;
        if !has_moved {
            return;
        }
        if before.spec.node == own {
            self.departed.set(change.id, cx.now.mono + FORWARDING);
        } else if after.spec.node == own && cx.state.connected.contains(&before.spec.node) {
            self.arrived.set(change.id, cx.now.mono + ARRIVAL_HOLD);
        }
    }

    pub(super) fn expire(&mut self, now: Time) {
        while self.departed.pop_expired(now).is_some() {}
        while self.arrived.pop_expired(now).is_some() {}
    }

    pub(crate) fn has_departures(&self) -> bool {
        self.departed.earliest().is_some()
    }

    pub(crate) fn has_departed(&self, agent: AgentId) -> bool {
        self.departed.get(agent).is_some()
    }

    /// Whether the agent's messages must stay in its mailbox for now.
    pub(crate) fn holds(&self, agent: AgentId) -> bool {
        self.has_departed(agent) || self.arrived.get(agent).is_some()
    }
}
