//! Requests under way, and by what each of them is found.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::clocks::Clocks;
use quorate_types::{GroupId, NodeId, Time};

use super::RESEND_AFTER;
use crate::frame::Errand;
use crate::io::{AskId, Now, Ticket, WorkId};
use crate::target::Target;

/// What this node itself asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Own {
    /// A number for its life.
    NodeUp,
    /// A record of a local agent, by its place in the configuration.
    Register(usize),
    /// That an agent's life here has ended, or that it can do something else.
    Tell,
    /// That the end of a piece of work be recorded.
    Finish(WorkId),
    /// A peer's word on a component, for the swap of this ask.
    Prepare(u64),
    /// A peer's status, for the gathering of this ask.
    Status(u64),
    /// How the calls of this member went by each policy.
    Arms(NodeId),
    /// Which of its blobs may go.
    Collect,
    /// How far this group's log must be applied, for reads.
    Barrier(GroupId),
    /// A member's word that it may be removed, for the removal of this ask.
    Leave(u64),
    /// That the voters of the ask be reserved, before they change.
    Reserve(u64),
    /// That they alone stay reserved, after they have.
    Settle(u64),
    /// The feature level of a cluster that has just begun.
    Raise,
    /// A group's share of the request of this ask.
    Share(u64, usize),
}

/// Who waits for the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Door(AskId),
    Peer(NodeId, u64),
    Own(Own),
}

/// A peer, or none for a door of this node; and the number that the ask has there.
type Asker = (Option<NodeId>, u64);

impl Origin {
    const fn asker(self) -> Option<Asker> {
        match self {
            Self::Door(door) => Some((None, door.0)),
            Self::Peer(peer, theirs) => Some((Some(peer), theirs)),
            Self::Own(_) => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Waits for a leader, or to be tried again at this time.
    Parked(Time),
    /// Sent to this node at this time.
    Sent(NodeId, Time),
    /// This node has it: in the log, at a barrier, or with a part of the kernel.
    Here,
}

#[derive(Debug)]
pub(crate) struct Ask {
    pub(crate) origin: Origin,
    pub(crate) target: Target,
    pub(crate) errand: Errand,
    pub(crate) deadline: Time,
    pub(crate) stage: Stage,
    /// An earlier try was not answered, so that nobody knows whether it was done.
    pub(crate) is_open: bool,
    /// How long it waits when a leader next does not take it.
    pub(super) backoff: Duration,
}

impl Ask {
    /// When time moves it on: to another try, or to its end.
    fn due(&self) -> Time {
        match self.stage {
            Stage::Parked(until) => self.deadline.min(until),
            Stage::Sent(_to, at) => self.deadline.min(at + RESEND_AFTER),
            Stage::Here => self.deadline,
        }
    }
}

/// The table.
#[derive(Debug, Default)]
pub(crate) struct Asks {
    pub(crate) table: BTreeMap<u64, Ask>,
    pub(super) tickets: BTreeMap<Ticket, u64>,
    /// Every ask by when time moves it on.
    pub(super) due: Clocks<u64>,
    /// By who waits outside of the kernel.
    pub(super) askers: BTreeMap<Asker, u64>,
    next: u64,
}

impl Asks {
    /// Numbers begin behind `boot`, which is drawn anew in every life: what was said to an earlier one
    /// finds nobody.
    pub(crate) fn begin(boot: u64) -> Self {
        // Room for 2^32 of them.
        Self { next: boot >> 32 << 32, ..Self::default() }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.due.first()
    }

    pub(crate) fn bind(&mut self, ticket: Ticket, id: u64) {
        self.tickets.insert(ticket, id);
    }

    pub(crate) fn unbind(&mut self, ticket: Ticket) -> Option<u64> {
        self.tickets.remove(&ticket)
    }

    /// Until an ask's deadline.
    pub(crate) fn left(&self, now: Now, id: u64) -> Option<Duration> {
        Some(self.table.get(&id)?.deadline.since(now.mono))
    }

    pub(super) fn insert(&mut self, ask: Ask) -> u64 {
        self.next += 1;
        let id = self.next;
        self.due.set(id, ask.due());
        if let Some(asker) = ask.origin.asker() {
            self.askers.insert(asker, id);
        }
        self.table.insert(id, ask);
        id
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<Ask> {
        let ask = self.table.remove(&id)?;
        self.due.stop(id);
        if let Some(asker) = ask.origin.asker() {
            self.askers.remove(&asker);
        }
        Some(ask)
    }

    pub(super) fn set_stage(&mut self, id: u64, stage: Stage) {
        if let Some(ask) = self.table.get_mut(&id) {
            ask.is_open |= matches!(ask.stage, Stage::Sent(..));
            ask.stage = stage;
            self.due.set(id, ask.due());
        }
    }
}
