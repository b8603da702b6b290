//! Loads the events on disk that subscribers wait for. Subscribers that want the same pack of a
//! session share one read, and its result stays for a while, for their next pages.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_ledger::{ColdRead, EventPart, LoadedEvents, SessionRead};
use quorate_types::session::SessionId;
use quorate_types::{Digest, Time};

use super::subscribers::Recipient;
use crate::context::Ctx;
use crate::io::{Effect, Ticket};

/// Reads in progress, each of a pack of about 1 MiB. Further ones wait.
const LOADING_MAX: usize = 8;
/// The loaded events that are kept. Beyond either limit, those that were used longest ago go, and
/// their readers have them loaded again.
const KEPT_MAX: usize = 256;
const KEPT_BYTES_MAX: u64 = 64 << 20;
/// Events that nobody has read for this long go too, so that readers that have stopped cost nothing.
const KEPT_TIME: Duration = Duration::from_secs(30);

/// See [`EventPart::source`].
pub(super) type Source = (SessionId, Digest);

#[derive(Debug)]
struct Wanted {
    /// The key in [`ColdPages::waiting`], until the read starts.
    arrival: u64,
    readers: BTreeSet<Recipient>,
}

#[derive(Debug)]
struct Kept {
    source: Source,
    events: Arc<LoadedEvents>,
    used: Time,
}

/// The table of subscribers bounds those that wait.
#[derive(Debug, Default)]
pub(super) struct ColdPages {
    wanted: BTreeMap<Source, Wanted>,
    /// In order of arrival.
    waiting: BTreeMap<u64, EventPart>,
    arrivals: u64,
    loading: BTreeMap<Ticket, Source>,
    /// In order of their last use.
    kept: VecDeque<Kept>,
    kept_bytes: u64,
}

impl ColdPages {
    /// The loaded events that include a part, if they are still here.
    pub(super) fn get(&mut self, now: Time, part: &EventPart) -> Option<Arc<LoadedEvents>> {
        let source = part.source();
        let nth = self.kept.iter().rposition(|it| it.source == source && it.events.has(part))?;

        let kept = self.kept.remove(nth)?;
        let events = Arc::clone(&kept.events);
        self.kept.push_back(Kept { used: now, ..kept });
        Some(events)
    }

    /// Lets a subscriber wait for a part.
    pub(super) fn add(&mut self, recipient: Recipient, part: EventPart) {
        let wanted = self.wanted.entry(part.source()).or_insert_with(|| {
            self.arrivals += 1;
            self.waiting.insert(self.arrivals, part);
            Wanted { arrival: self.arrivals, readers: BTreeSet::new() }
        });
        wanted.readers.insert(recipient);
    }

    pub(super) fn remove(&mut self, recipient: Recipient, source: &Source) {
        let Some(wanted) = self.wanted.get_mut(source) else { return };
        wanted.readers.remove(&recipient);

        // A read that has started goes on, since a reader that reconnects will want it.
        if wanted.readers.is_empty() && self.waiting.remove(&wanted.arrival).is_some() {
            self.wanted.remove(source);
        }
    }

    /// Drops the events that are kept beyond the limits, and starts the reads for which there is space.
    pub(super) fn poll(&mut self, cx: &mut Ctx<'_>) {
        loop {
            let is_full = self.kept.len() > KEPT_MAX || self.kept_bytes > KEPT_BYTES_MAX;
            let goes = |kept: &mut Kept| is_full || kept.used + KEPT_TIME <= cx.now.mono;
            let Some(oldest) = self.kept.pop_front_if(goes) else { break };
            self.kept_bytes -= oldest.events.memory();
        }

        while self.loading.len() < LOADING_MAX
            && let Some((_arrival, part)) = self.waiting.pop_first()
        {
            let source = part.source();
            let read = Box::new(ColdRead::new(cx.view.clone(), SessionRead::Events(part)));
            let ticket = cx.emit_ticketed(|ticket| Effect::ReadSession(ticket, read));
            self.loading.insert(ticket, source);
        }
    }

    pub(super) fn awaits(&self, ticket: Ticket) -> bool {
        self.loading.contains_key(&ticket)
    }

    /// Ends a read, which has failed unless it has events. Returns the subscribers that waited for it.
    pub(super) fn finish(
        &mut self,
        now: Time,
        ticket: Ticket,
        events: Option<&Arc<LoadedEvents>>,
    ) -> BTreeSet<Recipient> {
        let Some(source) = self.loading.remove(&ticket) else { return BTreeSet::new() };
        let wanted = self.wanted.remove(&source);
        let wanted = wanted.unwrap_or_else(|| unreachable!("a read of {source:?} was in progress"));

        if let Some(events) = events {
            self.kept_bytes += events.memory();
            self.kept.push_back(Kept { source, events: Arc::clone(events), used: now });
        }
        wanted.readers
    }
}
