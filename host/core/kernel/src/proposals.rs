//! Group commit of task commands.
//!
//! A proposal to an idle log leaves at the end of its step. While that entry commits, later
//! commands queue up, and then share the next entry. So one sync, one append to each follower and
//! one new view serve many requests. Each command keeps its own ticket and gets its own outcome,
//! and commands enter the log in the order of their proposal.
//!
//! Under load, the clients that an entry has answered send their next commands within a moment. The
//! next entry lingers for those, or they would form two groups that take turns.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
pub(crate) use quorate_ledger::Batching;
use quorate_ledger::{Command, Outcome};
use quorate_types::{GroupId, Time};

use crate::io::{Effect, ProposalResult, Ticket};

/// Commands wait at most this long for the previous entry, so a distant quorum gets a pipeline.
const HOLD_MAX: Duration = Duration::from_millis(10);
/// An entry lingers for as long as the previous one took to commit, up to this limit.
const LINGER_MAX: Duration = Duration::from_millis(3);
/// With fewer commands pending than this, lingering costs time and saves no commit.
const LOAD_MIN: usize = 12;
/// A command that would take a queue beyond this size sends the queue to the log at once. Applying
/// such an entry takes a few milliseconds. A larger command is an entry by itself.
const ENTRY_BYTES: usize = 128 << 10;

/// The largest queue whose effect is predicted, in commands and bytes. A prediction applies each
/// command a second time, which pays while commits are the bottleneck and the processor is not.
const PREDICTED_MAX: (usize, usize) = (8, 4 << 10);

#[derive(Debug, Default)]
struct Queue {
    tickets: Vec<Ticket>,
    entries: Vec<Bytes>,
    bytes: usize,
    /// The tickets of the commands in each entry in flight. An entry uses its first command's.
    in_flight: BTreeMap<Ticket, Vec<Ticket>>,
    /// The end of the wait for the entries in flight.
    held_until: Option<Time>,
    /// The time at which the latest entry has left.
    sent_at: Time,
    /// The number of commands that were recently pending at once.
    load: usize,
    /// The end of the wait for `load` commands.
    lingers_until: Option<Time>,
}

impl Queue {
    fn is_held(&self, now: Time) -> bool {
        self.held_until.is_some_and(|until| now < until)
    }

    fn is_lingering(&self, now: Time) -> bool {
        self.entries.len() < self.load && self.lingers_until.is_some_and(|until| now < until)
    }

    /// The last entry in flight has ended, with this many commands.
    fn on_idle(&mut self, now: Time, answered: usize) {
        self.held_until = None;

        // One small entry between large ones does not mean that the load is gone.
        self.load = (answered + self.entries.len()).max(self.load * 3 / 4);
        let linger = now.since(self.sent_at).min(LINGER_MAX);
        self.lingers_until = (self.load >= LOAD_MIN).then(|| now + linger);
    }

    fn take_entry(&mut self, group: GroupId, at: Time) -> Option<Effect> {
        let ticket = *self.tickets.first()?;
        let entry = match self.entries.as_slice() {
            [only] => only.clone(),
            all => Command::encode_batch(all, at),
        };
        self.entries.clear();
        self.bytes = 0;
        self.in_flight.insert(ticket, std::mem::take(&mut self.tickets));
        Some(Effect::Propose(ticket, group, entry))
    }
}

/// The task commands of each group that wait for an entry, or for its result. The pending requests
/// and the leader's assignments in flight bound their number.
#[derive(Debug, Default)]
pub(crate) struct Proposals(BTreeMap<GroupId, Queue>);

impl Proposals {
    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        let waiting = self.0.values().filter(|queue| !queue.entries.is_empty());
        let lingers = waiting.filter_map(|queue| queue.lingers_until);
        self.0.values().filter_map(|queue| queue.held_until).chain(lingers).min()
    }

    /// Whether a command would wait for an earlier entry, rather than leave in this step.
    pub(crate) fn is_held(&self, group: GroupId, now: Time) -> bool {
        self.0.get(&group).is_some_and(|queue| queue.is_held(now))
    }

    /// The group's queued commands as one entry, if they are few and no other is in flight.
    pub(crate) fn predictable(&self, group: GroupId, at: Time) -> Option<Bytes> {
        let (queue, (commands, bytes)) = (self.0.get(&group)?, PREDICTED_MAX);
        let is_small = (1..=commands).contains(&queue.entries.len()) && queue.bytes <= bytes;
        (is_small && queue.in_flight.is_empty()).then(|| Command::encode_batch(&queue.entries, at))
    }

    /// Queues an encoded command, and returns the entries that cannot wait.
    pub(crate) fn push(
        &mut self,
        (group, at): (GroupId, Time),
        (ticket, entry): (Ticket, Bytes),
        batching: Batching,
    ) -> [Option<Effect>; 2] {
        let queue = self.0.entry(group).or_default();
        let is_alone = batching != Batching::Shared || entry.len() > ENTRY_BYTES;
        let fits = !is_alone && queue.bytes + entry.len() <= ENTRY_BYTES;
        let earlier = if fits { None } else { queue.take_entry(group, at) };
        queue.bytes += entry.len();
        queue.tickets.push(ticket);
        queue.entries.push(entry);
        [earlier, if is_alone { queue.take_entry(group, at) } else { None }]
    }

    /// Returns the group's next entry, unless the queue is empty or held.
    pub(crate) fn flush(&mut self, (group, at): (GroupId, Time), now: Time) -> Option<Effect> {
        let queue = self
            .0
            .get_mut(&group)
            .filter(|queue| !queue.is_held(now) && !queue.is_lingering(now))?;
        let entry = queue.take_entry(group, at);
        if entry.is_some() {
            queue.sent_at = now;
            queue.lingers_until = None;
        }
        queue.held_until = entry.is_some().then(|| now + HOLD_MAX);
        entry
    }

    /// Turns the result of an entry into the results of its commands.
    pub(crate) fn split(
        &mut self,
        now: Time,
        ticket: Ticket,
        result: ProposalResult,
    ) -> Vec<(Ticket, ProposalResult)> {
        let tickets = self.0.values_mut().find_map(|queue| {
            let tickets = queue.in_flight.remove(&ticket)?;
            if queue.in_flight.is_empty() {
                queue.on_idle(now, tickets.len());
            }
            Some(tickets)
        });
        match (tickets, result) {
            (Some(tickets), Ok((index, Outcome::Batch(outcomes)))) => {
                assert_eq!(outcomes.len(), tickets.len(), "an entry must answer each command");
                tickets.into_iter().zip(outcomes.into_iter().map(|one| Ok((index, one)))).collect()
            }
            (Some(tickets), Err(failure)) => {
                tickets.into_iter().map(|ticket| (ticket, Err(failure))).collect()
            }
            (_, result) => vec![(ticket, result)],
        }
    }
}
