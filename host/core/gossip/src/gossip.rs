//! One node's gossip keys: client operations and frames go in, and frames come out.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quorate_types::error::check_size;
use quorate_types::gossip::{
    BATCH_MAX, CLOCK_WRITERS_MAX, Clock, Dot, GossipEntry, GossipPage, GossipWrite, GossipWritten,
    Writer,
};
use quorate_types::idempotency::{ANSWER_BYTES_MAX, Idempotency};
use quorate_types::kv::key::{check_key, check_namespace};
use quorate_types::limits::KEY_BYTES_MAX;
use quorate_types::restriction::Restrictions;
use quorate_types::rng::Rng;
use quorate_types::service::GossipResults;
use quorate_types::{Digest, Faults, NodeId, RequestError, Time, cbor};

use crate::config::GossipConfig;
use crate::entry::Entry;
use crate::frame::{COUNTER_MAX, Encoder, Frame, Page, Push, decode_entries};
use crate::repair::{self, Repair};
use crate::scope::Scope;
use crate::store::{Lagged, Store, Usage, is_receipt, path, view};
use crate::write;

/// Size of the entries at which a push is sent, so that a receiver merges it in a short step.
const PUSH_BYTES: usize = 32 << 10;

/// Memory of one key beyond which concurrent writes are not merged. It must fit a frame.
const ENTRY_BYTES_MAX: usize = 3 << 20;

/// Time for which the results of a request with an idempotency key are kept.
const RECEIPT_TTL_MS: u64 = 600_000;

/// The digest of a request and its results, unless they were too large to record.
type Receipt = (Digest, Option<GossipResults>);

/// Counters since the node's start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Writes accepted from clients.
    pub writes: u64,
    /// Keys received from peers and merged.
    pub merged: u64,
    /// Keys received from peers and not merged, because the key or the store is full.
    pub refused: u64,
    /// Frames that could not be decoded.
    pub malformed: u64,
    /// Anti-entropy repairs that ran to their end.
    pub repairs: u64,
}

/// One node's replica of the gossip keys. `now` is always the node's monotonic clock. After each
/// call that takes `&mut self`, the caller sends the frames of [`Self::poll_send`] in order.
#[derive(Debug)]
pub struct Gossip {
    config: GossipConfig,
    writer: Writer,
    store: Store,
    repair: Repair,
    peers: BTreeSet<NodeId>,
    restrictions: Arc<Restrictions>,
    /// The entries that this node has written after its counter `pushed`.
    unpushed: Encoder,
    pushed: u64,
    outbox: VecDeque<(NodeId, Bytes)>,
    next_round: Time,
    rng: Rng,
    counts: Counts,
    faults: Faults,
}

impl Gossip {
    /// Creates an empty replica. The wall clock and the seed make its writer differ from that of
    /// every earlier run of the node, so no counter is reused and nothing needs to be stored.
    pub fn new(config: GossipConfig, node: NodeId, wall: Time, seed: u64, faults: &Faults) -> Self {
        let mut rng = Rng::new(seed);
        Self {
            config,
            writer: new_writer(node, wall, &mut rng),
            store: Store::default(),
            repair: Repair::default(),
            peers: BTreeSet::new(),
            restrictions: Arc::default(),
            unpushed: Encoder::default(),
            pushed: 0,
            outbox: VecDeque::new(),
            next_round: Time::ZERO,
            rng,
            counts: Counts::default(),
            faults: faults.clone(),
        }
    }

    /// Applies independent writes in order. See `GossipKeys::write`.
    pub fn write(
        &mut self,
        (now, wall): (Time, Time),
        namespace: &str,
        writes: &[GossipWrite],
        idempotency: Option<Idempotency>,
    ) -> Result<GossipResults, RequestError> {
        check_namespace(namespace)?;
        if !(1..=BATCH_MAX).contains(&writes.len()) {
            let got = writes.len();
            let reason = format!("the batch has {got} writes, but must have 1 to {BATCH_MAX}");
            return Err(RequestError::Invalid(reason));
        }
        self.store.expire(now, self.config.bytes_max);
        if let Some(results) = idempotency.and_then(|it| self.recorded(now, it)) {
            return results;
        }
        let apply = |write: &GossipWrite| {
            write.check()?;
            let written = self.apply((now, wall), namespace, write)?;
            self.counts.writes += 1;
            Ok(written)
        };
        let results: GossipResults = writes.iter().map(apply).collect();
        if let Some(idempotency) = idempotency.filter(|_it| results.iter().any(Result::is_ok)) {
            let mut receipt = cbor::encode(&(idempotency.request, Some(&results)));
            if receipt.len() > ANSWER_BYTES_MAX {
                receipt = cbor::encode::<Receipt>(&(idempotency.request, None));
            }
            let put = GossipWrite::put(idempotency.key.to_string(), receipt);
            // The writes have happened, and no limit applies to a receipt.
            self.apply((now, wall), "", &put.last_writer_wins().ttl_ms(RECEIPT_TTL_MS)).ok();
        }
        self.push();
        Ok(results)
    }

    fn recorded(&self, now: Time, of: Idempotency) -> Option<Result<GossipResults, RequestError>> {
        let receipt = self.store.get(&path("", &of.key.to_string()))?.values(now).pop()?;
        let (request, results): Receipt = cbor::decode(&receipt.0, ANSWER_BYTES_MAX).ok()?;
        let conflict = |reason: &str| RequestError::Conflict(reason.to_owned());
        if request != of.request {
            return Some(Err(conflict("the idempotency key was used for a different request")));
        }
        let reason = "the request with this idempotency key was applied, but its results were too \
                      large to record; read the keys";
        Some(results.ok_or_else(|| conflict(reason)))
    }

    fn apply(
        &mut self,
        (now, wall): (Time, Time),
        namespace: &str,
        write: &GossipWrite,
    ) -> Result<GossipWritten, RequestError> {
        let path = path(namespace, &write.key);
        if write.delete && write.clock.is_none() {
            let held = self.store.get(&path);
            if held.is_none_or(|entry| entry.siblings.is_empty()) {
                let clock = held.map(|entry| entry.clock.clone()).unwrap_or_default();
                return Ok(GossipWritten { siblings: 0, clock: Some(clock) });
            }
        }
        if self.store.knowledge.is_forgotten(self.writer) || self.pushed >= COUNTER_MAX {
            self.renew_writer(wall);
        }
        let (writer, usage, config) = (self.writer, self.store.usage(), &self.config);
        let (unpushed, mut counter) = (&mut self.unpushed, 0);
        let mut written = GossipWritten { siblings: 0, clock: None };
        self.store.update(now, &path, |old, knowledge| {
            if let Some(read) = &write.clock {
                write::check_clock(read, old, knowledge.seen(), writer, wall)?;
            }
            counter = knowledge.seen().get(writer).max(old.clock.get(writer)) + 1;
            if counter > COUNTER_MAX {
                return Err(RequestError::Conflict("the key's clock is exhausted".to_owned()));
            }
            let new = write::applied(old, write, Dot { writer, counter }, now, wall);
            write::check_limits((&path, &write.key), (old, &new), usage, config)?;
            unpushed.entry(now, &path, &new, &Clock::default());
            let siblings = new.values(now).len();
            let is_alone = siblings == usize::from(!write.delete);
            written = GossipWritten { siblings, clock: is_alone.then(|| new.clock.clone()) };
            Ok(new)
        })?;
        self.store.knowledge.advance(writer, 0, counter);
        if self.unpushed.0.len() >= PUSH_BYTES {
            self.push();
        }
        Ok(written)
    }

    /// Continues as the newest writer, which the peers will not forget soon.
    fn renew_writer(&mut self, wall: Time) {
        self.push();
        let newest = self.store.knowledge.seen().dots().last().map_or(0, |dot| dot.writer.boot);
        self.writer = new_writer(self.writer.node, wall, &mut self.rng);
        self.writer.boot = self.writer.boot.max(newest.saturating_add(1));
        self.pushed = 0;
    }

    /// Sends the writes since the last push towards every connected peer.
    fn push(&mut self) {
        if self.unpushed.0.is_empty() {
            return;
        }
        let Encoder(entries) = std::mem::take(&mut self.unpushed);
        let (writer, after) = (self.writer, self.pushed);
        self.pushed = self.store.knowledge.seen().get(writer);
        let (hops, relay) = (self.config.ttl, self.peers.iter().copied().collect());
        self.relay(Push { hops, relay, writer, after, upto: self.pushed, entries: &entries });
    }

    /// Divides the nodes to reach into `fanout` groups, and sends to the first node of each, which
    /// is to reach the rest. So each node gets a write once, and a writer's pushes stay in order.
    fn relay(&mut self, mut push: Push<'_>) {
        let Some(hops) = push.hops.checked_sub(1) else { return };
        let mut targets = std::mem::take(&mut push.relay);
        targets.retain(|node| self.peers.contains(node));
        // Starting after this node spreads the relaying of different writers over the nodes.
        targets.sort_unstable_by_key(|node| node.0.wrapping_sub(self.writer.node.0));
        targets.dedup();
        self.push_to_leaves(&mut targets, &push);
        let (count, groups) = (targets.len(), self.config.fanout.min(targets.len()));
        for group in 0..groups {
            let members = &targets[group * count / groups..(group + 1) * count / groups];
            let Some((first, rest)) = members.split_first() else { continue };
            let relay = if hops == 0 { Vec::new() } else { rest.to_vec() };
            self.outbox.push_back((*first, Frame::Push(Push { hops, relay, ..push }).encode()));
        }
    }

    /// Sends a push directly to the targets that cannot relay it, and removes those. A push that has
    /// no key for a leaf still goes there, or the gap in its counters would start a repair.
    fn push_to_leaves(&mut self, targets: &mut Vec<NodeId>, push: &Push<'_>) {
        let (node, restrictions) = (self.writer.node, &self.restrictions);
        let is_leaf = |node: &NodeId| restrictions.contains_key(node);
        let leaves: Vec<_> =
            targets.extract_if(.., |peer| is_leaf(&node) || is_leaf(peer)).collect();
        if leaves.is_empty() {
            return;
        }
        // Decoding and encoding at the same time preserves the time that a value has left.
        let entries = decode_entries(Time::ZERO, push.entries).unwrap_or_default();
        for peer in leaves {
            let (is_shared, mut shared) =
                (Scope::new(restrictions, node, peer).filter(), Encoder::default());
            for (path, entry) in entries.iter().filter(|(path, _entry)| is_shared(path)) {
                shared.entry(Time::ZERO, path, entry, &Clock::default());
            }
            let push = Push { hops: 0, relay: Vec::new(), entries: &shared.0, ..*push };
            self.outbox.push_back((peer, Frame::Push(push).encode()));
        }
    }

    /// Reads a key, or returns `None` if it has no value.
    pub fn get(
        &self,
        now: Time,
        namespace: &str,
        key: &str,
    ) -> Result<Option<GossipEntry>, RequestError> {
        check_namespace(namespace)?;
        check_key(key)?;
        let found = self.store.get(&path(namespace, key)).map(|entry| view(now, key, entry));
        Ok(found.filter(|entry| !entry.values.is_empty()))
    }

    /// Lists at most `limit` keys that start with `prefix` and follow `cursor`.
    pub fn list(
        &self,
        now: Time,
        (namespace, prefix): (&str, &str),
        cursor: Option<&str>,
        limit: usize,
    ) -> Result<GossipPage, RequestError> {
        check_namespace(namespace)?;
        check_size("the prefix", prefix.len(), KEY_BYTES_MAX)?;
        Ok(self.store.list(now, (namespace, prefix), cursor, limit))
    }

    /// The position of the latest change, from which a watch starts.
    pub const fn position(&self) -> u64 {
        self.store.position()
    }

    /// Returns the state of some keys under a prefix that changed after `position`, and advances
    /// `position`. More may follow until it equals [`Self::position`].
    pub fn changes(
        &self,
        now: Time,
        (namespace, prefix): (&str, &str),
        position: &mut u64,
    ) -> Result<Vec<GossipEntry>, Lagged> {
        self.store.changes(now, (namespace, prefix), position)
    }

    /// Records that a peer has connected or disconnected.
    pub fn set_peer(&mut self, peer: NodeId, is_up: bool) {
        self.repair.forget(peer);
        if is_up {
            self.peers.insert(peer);
            self.outbox.push_back((peer, Repair::greeting(&self.store)));
        } else {
            self.peers.remove(&peer);
        }
    }

    /// Replaces the restrictions of the members, which may include this node.
    pub fn set_restrictions(&mut self, restrictions: Arc<Restrictions>) {
        self.restrictions = restrictions;
    }

    /// Handles a peer's frame.
    pub fn receive(&mut self, now: Time, from: NodeId, frame: &[u8]) {
        self.store.expire(now, self.config.bytes_max);
        if self.try_receive(now, from, frame).is_none() {
            self.counts.malformed += 1;
        }
    }

    fn try_receive(&mut self, now: Time, from: NodeId, frame: &[u8]) -> Option<()> {
        let restrictions = Arc::clone(&self.restrictions);
        let scope = Scope::new(&restrictions, self.writer.node, from);
        let decode = |entries| {
            let (mut entries, is_shared) = (decode_entries(now, entries)?, scope.filter());
            entries.retain(|(path, _entry)| is_shared(path));
            Some(entries)
        };
        match Frame::decode(frame)? {
            Frame::Push(push) => {
                let entries = decode(push.entries)?;
                let Push { writer, after, upto, .. } = push;
                let counts = !scope.is_leaf() || scope.vouches_for(writer, &self.store.knowledge);
                if !scope.is_leaf() {
                    self.relay(push);
                }
                if self.merge(now, entries, &Clock::default()) && counts {
                    self.store.knowledge.advance(writer, after, upto);
                }
            }
            Frame::Digest(mut digest) => {
                self.outbox.extend(self.repair.reply_to(&digest).map(|reply| (from, reply)));
                scope.project(&mut digest.seen, &self.store.knowledge);
                let pull = self.repair.start(now, (from, &digest), &self.store, &mut self.rng);
                self.outbox.extend(pull);
            }
            Frame::Pull(pull) => {
                self.outbox.push_back((from, repair::page(now, &self.store, &pull, scope)))
            }
            Frame::Page(page) => self.on_page(now, (from, scope), &page, decode(page.entries)?),
        }
        Some(())
    }

    fn on_page(
        &mut self,
        now: Time,
        (from, scope): (NodeId, Scope<'_>),
        page: &Page<'_>,
        entries: Vec<(&str, Entry)>,
    ) {
        let Some(mut session) = self.repair.take_session(from, page) else { return };
        let mut stopped_at = None;
        if let Some(mut collected) = page.collected.clone() {
            stopped_at = session.remove_unlisted(now, &mut self.store, page, &entries, scope);
            scope.project(&mut collected, &self.store.knowledge);
            self.store.knowledge.adopt_collected(&collected);
        }
        if !self.faults.injected().gossip_repair_skipped {
            session.has_refused |= !self.merge(now, entries, &session.seen);
        }
        if let Some(until) = stopped_at.or_else(|| page.until.map(str::to_owned)) {
            self.outbox.push_back(self.repair.resume(now, session, until));
        } else {
            self.counts.repairs += 1;
            self.repair.finish(now, session, &mut self.store, scope);
        }
    }

    /// Merges a peer's entries, which omit the values that `known` covers. Returns false if any
    /// was refused for its size.
    fn merge(&mut self, now: Time, entries: Vec<(&str, Entry)>, known: &Clock) -> bool {
        let refused_before = self.counts.refused;
        for (path, theirs) in entries {
            let space = self.config.merged_bytes_max().saturating_sub(self.store.usage().bytes);
            let merged = self.store.update(now, path, |own, knowledge| {
                let new =
                    own.merged(theirs, |dot| knowledge.seen().covers(dot) || known.covers(dot));
                let bytes = new.bytes(path);
                let fits = bytes <= ENTRY_BYTES_MAX
                    && new.clock.dots().len() <= CLOCK_WRITERS_MAX
                    && (bytes <= own.bytes(path) + space || is_receipt(path));
                if fits { Ok(new) } else { Err(()) }
            });
            self.counts.merged += u64::from(merged.is_ok());
            self.counts.refused += u64::from(merged.is_err());
        }
        self.counts.refused == refused_before
    }

    /// Runs the timers that are due.
    pub fn tick(&mut self, now: Time) {
        self.store.expire(now, self.config.bytes_max);
        self.outbox.extend(self.repair.retry(now));
        if now < self.next_round {
            return;
        }
        self.next_round = now + self.config.interval;
        let digest = self.repair.round(&mut self.store, &mut self.rng);
        let index = self.rng.below(self.peers.len().max(1) as u64);
        let peer = self.peers.iter().nth(usize::try_from(index).unwrap_or(0));
        self.outbox.extend(peer.copied().zip(digest));
    }

    /// The time at which [`Self::tick`] is next due.
    pub fn poll_timeout(&self) -> Time {
        let deadlines = self.store.next_deadline().into_iter().chain(self.repair.deadline());
        deadlines.fold(self.next_round, Time::min)
    }

    /// Takes the next frame to send. Losing a frame only delays convergence.
    pub fn poll_send(&mut self) -> Option<(NodeId, Bytes)> {
        self.outbox.pop_front()
    }

    /// The size of the keys.
    pub const fn usage(&self) -> Usage {
        self.store.usage()
    }

    /// The counters.
    pub const fn counts(&self) -> Counts {
        self.counts
    }
}

/// The boot id is the wall clock in milliseconds, followed by 22 random bits.
fn new_writer(node: NodeId, wall: Time, rng: &mut Rng) -> Writer {
    let random = rng.next_u64() >> (u64::BITS - write::BOOT_RANDOM_BITS);
    Writer { boot: (wall.as_millis() << write::BOOT_RANDOM_BITS) | random, node }
}
