//! Anti-entropy. Each round, a node sends the clock of all that it has seen to one random peer. A
//! node that lacks something pulls it, page by page in path order, and then adopts the peer's clock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::gossip::Clock;
use quorate_types::rng::Rng;
use quorate_types::{NodeId, Time};

use crate::entry::Entry;
use crate::frame::{Digest, Encoder, Frame, Page, Pull};
use crate::scope::Scope;
use crate::store::{STEP_KEYS, Store};

/// Size of the entries at which a page ends.
const PAGE_BYTES: usize = 128 << 10;

/// Writers in a periodic digest. A larger clock is compared in random parts.
const DIGEST_WRITERS: usize = 256;

/// Time after which a pull is sent again.
const PULL_TIMEOUT: Duration = Duration::from_secs(1);
const PULL_ATTEMPTS: u8 = 3;

/// Minimum time between two repairs that only look for unsettled writes.
const UNSETTLED_PAUSE: Duration = Duration::from_secs(1);

/// Pause after a repair that did not fit into memory.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);

/// A repair in progress. A node runs one at a time, so that it fetches nothing twice.
#[derive(Debug)]
pub(crate) struct Session {
    peer: NodeId,
    /// The id of the latest pull.
    id: u64,
    /// This node's clock at the start.
    pub(crate) seen: Clock,
    /// The peer's clock at its first page. Every page reflects it, so the store will at the end.
    target: Option<Clock>,
    after: String,
    unsettled: u64,
    deadline: Time,
    attempts: u8,
    pub(crate) has_refused: bool,
}

impl Session {
    fn pull(&mut self, now: Time) -> (NodeId, Bytes) {
        self.id = self.id.wrapping_add(1);
        self.attempts += 1;
        self.deadline = now + PULL_TIMEOUT;
        let pull = Pull { id: self.id, seen: self.seen.clone(), after: &self.after };
        (self.peer, Frame::Pull(pull).encode())
    }

    /// Removes the values that the peer has seen and does not list in a complete page. Returns the
    /// last path that was compared, if this node has too many keys in the page's range for one step.
    pub(crate) fn remove_unlisted(
        &self,
        now: Time,
        store: &mut Store,
        page: &Page<'_>,
        listed: &[(&str, Entry)],
        scope: Scope<'_>,
    ) -> Option<String> {
        let prefixes = scope.prefixes().unwrap_or_else(|| vec![String::new()]);
        let listed: BTreeMap<&str, &Entry> = listed.iter().map(|(path, it)| (*path, it)).collect();
        let survives = |path: &str, dot| {
            !page.seen.covers(dot) || listed.get(path).is_some_and(|it| it.sibling(dot).is_some())
        };
        let in_range = |path: &str| page.until.is_none_or(|until| path <= until);
        let local =
            store.after_in(&self.after, &prefixes).take_while(|(path, _entry)| in_range(path));
        let (mut stale, mut stopped_at) = (Vec::new(), None);
        for (index, (path, entry)) in local.enumerate() {
            if !entry.siblings.iter().all(|sibling| survives(path, sibling.dot)) {
                stale.push(Arc::clone(path));
            }
            if index >= 2 * STEP_KEYS {
                stopped_at = Some(path.to_string());
                break;
            }
        }
        for path in stale {
            store.retain(now, &path, |sibling| survives(&path, sibling.dot));
        }
        stopped_at
    }
}

#[derive(Debug, Default)]
pub(crate) struct Repair {
    session: Option<Session>,
    /// The digest of this round. It describes the previous round, so that a write whose push is
    /// still in flight starts no repair.
    advertised: Digest,
    latest: Digest,
    /// For each connected peer, the version of its unsettled writes that this node has fetched.
    fetched: BTreeMap<NodeId, u64>,
    unsettled_not_before: Time,
    not_before: Time,
}

impl Repair {
    /// Starts a round, and returns its digest unless this node has nothing to offer.
    pub(crate) fn round(&mut self, store: &mut Store, rng: &mut Rng) -> Option<Bytes> {
        let unsettled = store.knowledge.unsettled_version();
        let current =
            Digest { wants_reply: false, unsettled, seen: store.knowledge.seen().clone() };
        self.advertised = std::mem::replace(&mut self.latest, current);
        let Digest { unsettled, seen, .. } = &self.advertised;
        let parts = seen.dots().chunks(DIGEST_WRITERS);
        let count = parts.len() as u64;
        let part = parts.clone().nth(usize::try_from(rng.below(count.max(1))).unwrap_or(0));
        let seen = Clock::from(part.unwrap_or_default().to_vec());
        let digest = Digest { wants_reply: count <= 1, unsettled: *unsettled, seen };
        (count > 0 || digest.unsettled > 0).then(|| Frame::Digest(digest).encode())
    }

    /// The digest for a peer that has just connected.
    pub(crate) fn greeting(store: &Store) -> Bytes {
        let seen = store.knowledge.seen().clone();
        Frame::Digest(Digest { wants_reply: true, unsettled: 0, seen }).encode()
    }

    pub(crate) fn forget(&mut self, peer: NodeId) {
        self.fetched.remove(&peer);
        self.session.take_if(|session| session.peer == peer);
    }

    pub(crate) fn reply_to(&self, digest: &Digest) -> Option<Bytes> {
        let Digest { unsettled, seen, .. } = &self.advertised;
        let knows_more = *unsettled > 0 || !digest.seen.dominates(seen);
        (digest.wants_reply && knows_more).then(|| Frame::Digest(self.advertised.clone()).encode())
    }

    /// Starts a repair if the peer has something that this node lacks, and returns the first pull.
    pub(crate) fn start(
        &mut self,
        now: Time,
        (peer, digest): (NodeId, &Digest),
        store: &Store,
        rng: &mut Rng,
    ) -> Option<(NodeId, Bytes)> {
        if self.session.is_some() || now < self.not_before {
            return None;
        }
        if store.knowledge.has_settled(&digest.seen) {
            let is_fetched = self.fetched.get(&peer) == Some(&digest.unsettled);
            if digest.unsettled == 0 || is_fetched || now < self.unsettled_not_before {
                return None;
            }
            self.unsettled_not_before = now + UNSETTLED_PAUSE;
        }
        let session = self.session.insert(Session {
            peer,
            id: rng.next_u64(),
            seen: store.knowledge.seen().clone(),
            target: None,
            after: String::new(),
            unsettled: digest.unsettled,
            deadline: now,
            attempts: 0,
            has_refused: false,
        });
        Some(session.pull(now))
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.session.as_ref().map(|session| session.deadline)
    }

    /// Returns a pull whose page is overdue, or gives up on the peer.
    pub(crate) fn retry(&mut self, now: Time) -> Option<(NodeId, Bytes)> {
        self.session.take_if(|it| it.deadline <= now && it.attempts >= PULL_ATTEMPTS);
        self.session.as_mut().filter(|session| session.deadline <= now).map(|it| it.pull(now))
    }

    /// Takes the session that a page answers. A peer that has lost its state ends the session.
    pub(crate) fn take_session(&mut self, from: NodeId, page: &Page<'_>) -> Option<Session> {
        let mut session = self.session.take_if(|it| it.peer == from && it.id == page.id)?;
        let target = session.target.get_or_insert_with(|| page.seen.clone());
        let advances = page.until.is_none_or(|until| until > session.after.as_str());
        (advances && page.seen.dominates(target)).then_some(session)
    }

    /// Continues a session after the path `until`, and returns the next pull.
    pub(crate) fn resume(&mut self, now: Time, session: Session, until: String) -> (NodeId, Bytes) {
        self.session.insert(Session { after: until, attempts: 0, ..session }).pull(now)
    }

    pub(crate) fn finish(
        &mut self,
        now: Time,
        session: Session,
        store: &mut Store,
        scope: Scope<'_>,
    ) {
        if session.has_refused {
            self.not_before = now + REFUSED_PAUSE;
        } else {
            let mut target = session.target.unwrap_or_default();
            scope.project(&mut target, &store.knowledge);
            store.knowledge.advance_to(&target);
            self.fetched.insert(session.peer, session.unsettled);
        }
    }
}

/// Answers a pull.
pub(crate) fn page(now: Time, store: &Store, pull: &Pull<'_>, scope: Scope<'_>) -> Bytes {
    let prefixes = scope.prefixes().unwrap_or_else(|| vec![String::new()]);
    let collected = store.knowledge.collected();
    let is_complete = !pull.seen.dominates(collected);
    let (mut entries, mut until) = (Encoder::default(), None);
    for (index, (path, entry)) in store.after_in(pull.after, &prefixes).enumerate() {
        if is_complete && !entry.siblings.is_empty() || !pull.seen.dominates(&entry.clock) {
            entries.entry(now, path, entry, &pull.seen);
        }
        if index + 1 >= STEP_KEYS || entries.0.len() >= PAGE_BYTES {
            until = Some(&**path);
            break;
        }
    }
    let (seen, collected) =
        (store.knowledge.seen().clone(), is_complete.then(|| collected.clone()));
    Frame::Page(Page { id: pull.id, seen, collected, until, entries: &entries.0 }).encode()
}
