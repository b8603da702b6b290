//! Notifications that an agent has become, or has ceased to be, a swarm's leader.
//!
//! An agent gets them as work if it lists [`STARTED`] or [`STOPPED`] among its capabilities. Only
//! the agent's own node can invoke those.

use crate::agent::{Payload, Work};

/// The capability that is invoked when the agent becomes a swarm's leader.
pub const STARTED: &str = "started-leading";
/// The capability that is invoked when the agent ceases to be a swarm's leader.
pub const STOPPED: &str = "stopped-leading";

/// The start or the end of a term as a swarm's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// True at the start of the term, and false at its end.
    pub is_leader: bool,
    /// The swarm's name.
    pub swarm: String,
    /// The term's fencing token.
    pub token: u64,
}

impl Change {
    /// Reads a notification. Returns `None` for any other work.
    pub fn of(work: &Work) -> Option<Self> {
        let (STARTED | STOPPED, Payload::Inline(input)) = (&*work.capability, &work.input) else {
            return None;
        };
        // The node writes these two fields first, and escapes only quotes and backslashes.
        let mut rest = str::from_utf8(input).ok()?.strip_prefix(r#"{"swarm":""#)?.chars();
        let mut swarm = String::new();
        loop {
            match rest.next()? {
                '"' => break,
                '\\' => swarm.push(rest.next()?),
                other => swarm.push(other),
            }
        }
        let (token, _end) = rest.as_str().strip_prefix(r#","token":"#)?.split_once([',', '}'])?;
        Some(Self { is_leader: work.capability == STARTED, swarm, token: token.parse().ok()? })
    }
}
