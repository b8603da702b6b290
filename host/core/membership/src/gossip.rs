//! Delta flushes and anti-entropy.
//!
//! A node pushes only its own records, to every connected peer, starting at that peer's watermark.
//! Once per sync interval it sends a digest to one random peer, and each side then sends the
//! records of any owner that the other lacks. A peer that cannot reach an owner thus gets its
//! records one sync interval later.
//!
//! A flush sends a frame to every peer, so flushes to and from workers are less frequent, and those
//! between workers slow down as their number grows.
//!
//! A node that sees forged records of its own republishes its real ones under a higher incarnation,
//! which replaces the forgery everywhere.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_types::rng::Rng;
use quorate_types::{Incarnation, NodeId, Time};

use crate::config::Config;
use crate::config::INCARNATION_AHEAD_MAX;
use crate::frame::{Deltas, Digest, DigestEntry, FrameFault, FramePacker, Message};
use crate::record::{KEYS_MAX, Key, PublishError, Version};
use crate::table::{Origin, Table, owner};

/// Maximum frames (1 MiB) in reply to one digest; the next digest continues. Three digests
/// synchronize 64 nodes with a thousand agents each.
const SYNC_FRAMES_MAX: usize = 16;

/// Maximum digest replies per peer, and forced incarnation changes, per sync interval. This bounds
/// the traffic that a Byzantine peer can cause.
const REPLIES_PER_SYNC_MAX: u32 = 20;

/// Above this many tombstones, a node starts a new incarnation without them.
const DELETED_MAX: usize = KEYS_MAX / 4;

/// The flush interval of a pair with a worker is at least this many times that of two servers.
const WORKER_FLUSH_FACTOR: u32 = 10;
/// A worker sends digests this many times less often than a server.
const WORKER_SYNC_FACTOR: u32 = 5;

/// The state of the flushes to one class of peers.
#[derive(Clone, Copy, Debug, Default)]
struct Flush {
    at: Option<Time>,
    /// Whether some peer has unsent records.
    is_due: bool,
}

#[derive(Debug, Default)]
struct PeerSync {
    /// The counter up to which the peer was sent this incarnation's records.
    sent: u64,
    served: Option<Time>,
}

/// Changed keys, by owner.
pub(crate) type Changes = Vec<(NodeId, BTreeSet<Key>)>;

/// All records, and each peer's watermark.
#[derive(Debug)]
pub(crate) struct Gossip {
    me: NodeId,
    tables: BTreeMap<NodeId, Table>,
    links: BTreeMap<NodeId, PeerSync>,
    flush_every: Duration,
    sync_every: Duration,
    workers: BTreeSet<NodeId>,
    /// To servers, and to workers.
    flushes: [Flush; 2],
    sync_at: Option<Time>,
    incarnation_raised_at: Option<Time>,
    rng: Rng,
    outbox: VecDeque<(NodeId, Bytes)>,
}

impl Gossip {
    pub(crate) fn new(config: &Config, rng: Rng) -> Self {
        let mut tables: BTreeMap<NodeId, Table> =
            config.members.iter().map(|node| (*node, Table::default())).collect();
        tables.insert(config.node, Table::new(config.incarnation));
        Self {
            me: config.node,
            tables,
            links: BTreeMap::new(),
            flush_every: config.flush_every,
            sync_every: config.sync_every,
            workers: BTreeSet::new(),
            flushes: [Flush::default(); 2],
            sync_at: None,
            incarnation_raised_at: None,
            rng,
            outbox: VecDeque::new(),
        }
    }

    /// Replaces the member set and drops the records of removed members.
    pub(crate) fn set_members(&mut self, members: &BTreeSet<NodeId>) {
        self.tables.retain(|node, _table| members.contains(node));
        self.links.retain(|node, _link| members.contains(node));
        for node in members {
            self.tables.entry(*node).or_default();
        }
        // Watermarks are per owner, so flush again.
        self.mark_unsent();
    }

    pub(crate) fn set_workers(&mut self, workers: BTreeSet<NodeId>) {
        self.workers = workers;
        self.mark_unsent();
    }

    fn mark_unsent(&mut self) {
        self.flushes[0].is_due = !self.links.is_empty();
        self.flushes[1].is_due = !self.links.is_empty() && !self.workers.is_empty();
    }

    /// The time of the next flush to the workers, or to the servers, if one is needed.
    fn flush_at(&self, to_workers: bool) -> Option<Time> {
        let Flush { at, is_due } = self.flushes[usize::from(to_workers)];
        is_due.then(|| {
            let factor = match (self.workers.contains(&self.me), to_workers) {
                (false, false) => 1,
                (true, false) | (false, true) => WORKER_FLUSH_FACTOR,
                // A worker sends at most 50 frames a second to the others together.
                (true, true) => u32::try_from(2 * self.workers.len())
                    .unwrap_or(u32::MAX)
                    .max(WORKER_FLUSH_FACTOR),
            };
            at.map_or(Time::ZERO, |at| at + self.flush_every.saturating_mul(factor))
        })
    }

    pub(crate) fn table(&self, node: NodeId) -> Option<&Table> {
        self.tables.get(&node)
    }

    pub(crate) fn poll_send(&mut self) -> Option<(NodeId, Bytes)> {
        self.outbox.pop_front()
    }

    /// When the next flush or digest is due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        [self.flush_at(false), self.flush_at(true), self.sync_at].into_iter().flatten().min()
    }

    pub(crate) fn write(&mut self, key: Key, value: Option<&[u8]>) -> Result<(), PublishError> {
        let own = self.own_mut();
        own.write(key, value)?;
        if own.deleted() > DELETED_MAX {
            let next = Incarnation(own.incarnation().0 + 1);
            self.start_incarnation(next);
        }
        self.mark_unsent();
        Ok(())
    }

    /// Republishes this node's records above the incarnation that a peer claims for it.
    pub(crate) fn raise_incarnation(&mut self, now: Time, claimed: Incarnation) {
        let min_interval = self.sync_every / REPLIES_PER_SYNC_MAX;
        let own = self.own().incarnation();
        // No honest node would have accepted a higher value.
        let absurd = claimed.0 > own.0.saturating_add(INCARNATION_AHEAD_MAX);
        if absurd || self.incarnation_raised_at.is_some_and(|at| now < at + min_interval) {
            return;
        }
        self.incarnation_raised_at = Some(now);
        self.start_incarnation(Incarnation(own.max(claimed).0 + 1));
    }

    /// Registers a connected peer. It may have restarted, so it is sent every record.
    pub(crate) fn link_up(&mut self, peer: NodeId) {
        self.links.insert(peer, PeerSync::default());
        self.mark_unsent();
        if self.me < peer {
            self.send_digest(peer, true);
        }
    }

    pub(crate) fn link_down(&mut self, peer: NodeId) {
        self.links.remove(&peer);
    }

    /// Merges the valid deltas, and reports the first invalid one.
    pub(crate) fn deltas(
        &mut self,
        now: Time,
        from: NodeId,
        deltas: &Deltas<'_>,
        pushed: bool,
    ) -> (Changes, Result<(), FrameFault>) {
        let mut changes = Changes::new();
        let mut result = Ok(());
        for delta in &deltas.deltas {
            let owner = owner(delta);
            if pushed && owner != from {
                return (changes, Err(FrameFault::NotTheOwner { owner }));
            }
            let me = self.me;
            let Some(table) = self.tables.get_mut(&owner) else {
                // Unknown member: a later digest fetches its records again.
                continue;
            };
            let origin = if owner == from { Origin::Owner } else { Origin::Relay };
            if let Err(fault) = table.check(delta, origin) {
                result = result.and(Err(FrameFault::Delta { owner, fault }));
            } else if owner == me {
                if table.is_forged(delta) {
                    self.raise_incarnation(now, Incarnation(delta.incarnation));
                }
            } else {
                let changed = table.merge(delta);
                if !changed.is_empty() {
                    changes.push((owner, changed));
                }
            }
        }
        (changes, result)
    }

    /// Handles a digest: sends the records that the peer lacks and requests those missing here.
    pub(crate) fn digest(&mut self, now: Time, from: NodeId, digest: &Digest) {
        let theirs: BTreeMap<NodeId, Version> = digest.known.iter().map(known).collect();
        let of = |node: &NodeId| theirs.get(node).copied().unwrap_or_default();
        let claimed = of(&self.me);
        if claimed > self.own().seen() {
            self.raise_incarnation(now, claimed.incarnation);
        }
        let own = self.own().seen();
        let min_interval = self.sync_every / REPLIES_PER_SYNC_MAX;
        let Some(link) = self.links.get_mut(&from) else { return };
        if claimed < own {
            let same_incarnation = claimed.incarnation == own.incarnation;
            link.sent = if same_incarnation { link.sent.min(claimed.counter) } else { 0 };
            self.flushes[usize::from(self.workers.contains(&from))].is_due = true;
        }
        if link.served.is_some_and(|at| now < at + min_interval) {
            return;
        }
        link.served = Some(now);
        let mut packer = FramePacker::new(SYNC_FRAMES_MAX);
        let mut behind = false;
        for (node, table) in self.tables.iter().filter(|(node, _)| ![self.me, from].contains(node))
        {
            let (mine, theirs) = (table.seen(), of(node));
            behind |= theirs > mine;
            let same_incarnation = mine.incarnation == theirs.incarnation;
            let since = if same_incarnation { theirs.counter } else { 0 };
            if mine > theirs && !packer.add(*node, table, since) {
                break;
            }
        }
        behind |= self.table(from).is_some_and(|table| of(&from) > table.seen());
        for deltas in packer.finish() {
            self.outbox.push_back((from, Message::Relay(deltas).encode()));
        }
        if digest.reply && behind {
            self.send_digest(from, false);
        }
    }

    pub(crate) fn tick(&mut self, now: Time) {
        for to_workers in [false, true] {
            if self.flush_at(to_workers).is_some_and(|at| at <= now) {
                self.flushes[usize::from(to_workers)] = Flush { at: Some(now), is_due: false };
                self.flush(to_workers);
            }
        }
        match self.sync_at {
            // A random first deadline staggers the nodes' digests.
            None => self.sync_at = Some(now + self.jitter()),
            Some(at) if now >= at => {
                let factor = if self.workers.contains(&self.me) { WORKER_SYNC_FACTOR } else { 1 };
                self.sync_at = Some(now + self.sync_every * factor);
                if let Some(peer) = self.random_link() {
                    self.send_digest(peer, true);
                }
            }
            Some(_later) => {}
        }
    }

    fn flush(&mut self, to_workers: bool) {
        let own = &self.tables[&self.me];
        let top = own.top();
        // Peers at one mark share the encoded frames: a change costs one encoding.
        let mut frames: BTreeMap<u64, Vec<Bytes>> = BTreeMap::new();
        for (peer, link) in &mut self.links {
            if self.workers.contains(peer) != to_workers {
                continue;
            }
            if link.sent < top {
                let frames = frames.entry(link.sent).or_insert_with(|| {
                    let mut packer = FramePacker::new(usize::MAX);
                    packer.add(self.me, own, link.sent);
                    packer.finish().map(|deltas| Message::Push(deltas).encode()).collect()
                });
                self.outbox.extend(frames.iter().map(|frame| (*peer, frame.clone())));
            }
            link.sent = top;
        }
    }

    fn send_digest(&mut self, to: NodeId, reply: bool) {
        let known = self.tables.iter().map(|(owner, table)| {
            let Version { incarnation, counter } = table.seen();
            DigestEntry { owner: owner.0, incarnation: incarnation.0, seen: counter }
        });
        let digest = Digest { reply, known: known.collect() };
        self.outbox.push_back((to, Message::Digest(digest).encode()));
    }

    fn start_incarnation(&mut self, incarnation: Incarnation) {
        self.own_mut().start_incarnation(incarnation);
        for link in self.links.values_mut() {
            link.sent = 0;
        }
        self.mark_unsent();
    }

    fn own(&self) -> &Table {
        &self.tables[&self.me]
    }

    fn own_mut(&mut self) -> &mut Table {
        self.tables.entry(self.me).or_default()
    }

    fn random_link(&mut self) -> Option<NodeId> {
        let count = u64::try_from(self.links.len()).unwrap_or(u64::MAX);
        let index = usize::try_from(self.rng.below(count.max(1))).unwrap_or(0);
        self.links.keys().nth(index).copied()
    }

    fn jitter(&mut self) -> Duration {
        let micros = quorate_types::time::micros(self.sync_every);
        Duration::from_micros(self.rng.below(micros.max(1)))
    }
}

fn known(known: &DigestEntry) -> (NodeId, Version) {
    let DigestEntry { owner, incarnation, seen } = *known;
    (NodeId(owner), Version { incarnation: Incarnation(incarnation), counter: seen })
}
