//! The subscribers whose next page is on disk. The runtime loads it into a copy of the views, from
//! which the subscriber reads. Only a few copies are kept, and not for long, so readers that have
//! stopped cost no memory. A subscriber whose copy is gone has it loaded again.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_ledger::{ColdRead, SessionRead};
use quorate_types::Time;

use super::subscribers::Recipient;
use crate::context::Ctx;
use crate::io::{Effect, Ticket};

/// Reads in progress, each of which may hold a turn's 16 MiB of events. Further ones wait.
const LOADING_MAX: usize = 8;
/// The copies of the same size that wait for their readers, and the time for which they do.
const COPIES_MAX: usize = 2 * LOADING_MAX;
const COPY_TIME: Duration = Duration::from_secs(5);

/// The table of subscribers bounds those that wait.
#[derive(Debug, Default)]
pub(super) struct ColdPages {
    /// In order of arrival.
    waiting: BTreeMap<u64, Recipient>,
    arrivals: u64,
    loading: BTreeMap<Ticket, Recipient>,
    /// The subscribers that may hold a copy, with the time at which it was loaded.
    copies: VecDeque<(Time, Recipient)>,
}

impl ColdPages {
    /// Returns the subscriber's place in the queue.
    pub(super) fn push(&mut self, recipient: Recipient) -> u64 {
        self.arrivals += 1;
        self.waiting.insert(self.arrivals, recipient);
        self.arrivals
    }

    pub(super) fn remove(&mut self, place: u64) {
        self.waiting.remove(&place);
    }

    /// Starts the reads for which there is space.
    pub(super) fn start(
        &mut self,
        cx: &mut Ctx<'_>,
        read_of: impl Fn(Recipient) -> Option<SessionRead>,
    ) {
        while self.loading.len() < LOADING_MAX
            && let Some((_place, recipient)) = self.waiting.pop_first()
        {
            let Some(read) = read_of(recipient) else { continue };
            let read = Box::new(ColdRead::new(cx.view.clone(), read));
            let ticket = cx.emit_ticketed(|ticket| Effect::ReadSession(ticket, read));
            self.loading.insert(ticket, recipient);
        }
    }

    pub(super) fn awaits(&self, ticket: Ticket) -> bool {
        self.loading.contains_key(&ticket)
    }

    pub(super) fn finish(&mut self, now: Time, ticket: Ticket) -> Option<Recipient> {
        let recipient = self.loading.remove(&ticket)?;
        self.copies.retain(|(_loaded, holder)| *holder != recipient);
        self.copies.push_back((now, recipient));
        Some(recipient)
    }

    /// A subscriber that must give up its copy.
    pub(super) fn pop_expired(&mut self, now: Time) -> Option<Recipient> {
        let is_full = self.copies.len() > COPIES_MAX;
        let oldest =
            self.copies.pop_front_if(|(loaded, _holder)| is_full || *loaded + COPY_TIME <= now);
        oldest.map(|(_loaded, holder)| holder)
    }
}
