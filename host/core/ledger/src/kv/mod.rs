//! The key-value store of a shard: keys, leases, locks and elections. An election is a lock whose
//! holder publishes a value, so "lock" covers both in this module.
//!
//! A request is a list of operations, each atomic and with its own result. Every change gets a
//! revision: the entry's index and an ordinal within the entry. Recent changes are kept in a
//! bounded, replicated change log, so a watcher can resume on any node and after any snapshot.
//!
//! Leases have no timer here: the leader proposes an entry to expire them.
//!
//! The errors of operations are cached in [`dedup`] and hashed into the digest, so their text must
//! be the same in every release.

mod blob_refs;
mod change_log;
mod dedup;
mod lease;
mod lock;
mod ops;
mod quota;
mod read;
pub(crate) mod snapshot;

pub(crate) use read::joined;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use quorate_types::kv::{
    ClientId, Done, Holder, KvAnswer, KvRecord, KvRequest, LeaseId, Revision, SeatKind,
};
use quorate_types::limits::KV_OPEN_MAX;
use quorate_types::{Faults, Index, Refusal, Time, Token};

use crate::entry::Moment;
use crate::outcome::Outcome;
use crate::set_hash::{Canon, Canonical, Mark, SetHash, canonical};

use blob_refs::Named;
use change_log::Window;
use dedup::{Answered, Client};
use lock::Seat;
use quota::Shares;

/// Capacity limits. Only tests use values other than the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KvBounds {
    pub(crate) keys_max: usize,
    /// Bytes of keys and locks, including values. This keeps a whole snapshot below 1 GiB.
    pub(crate) bytes_max: u64,
    /// Each lease costs a timer on the leader.
    pub(crate) leases_max: usize,
    /// Keys and locks per lease, all of which end in one entry.
    pub(crate) attached_max: usize,
    pub(crate) seats_max: usize,
    /// Waiters per lock.
    pub(crate) waiting_max: usize,
    /// Sessions, at 112 bytes each plus their responses. The table fills at 1,500 new sessions a
    /// second, and then rejects new ones.
    pub(crate) clients_max: usize,
    /// Unacknowledged responses per session.
    pub(crate) answers_max: usize,
    /// Bytes of all cached responses, enough for 320,000 single puts. Above this, old responses are
    /// evicted and their retries are rejected.
    pub(crate) answer_bytes_max: u64,
    /// Changes kept for watchers: two seconds at peak load, and minutes at a typical load.
    pub(crate) window_max: usize,
    pub(crate) window_bytes_max: u64,
}

impl Default for KvBounds {
    fn default() -> Self {
        Self {
            keys_max: 1_000_000,
            bytes_max: 256 << 20,
            leases_max: 1 << 16,
            attached_max: 1024,
            seats_max: 1 << 16,
            waiting_max: 1024,
            clients_max: 1 << 20,
            answers_max: usize::try_from(KV_OPEN_MAX).unwrap_or(usize::MAX),
            answer_bytes_max: 128 << 20,
            window_max: 1 << 17,
            window_bytes_max: 32 << 20,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Counters {
    /// The next lease sequence number.
    pub(crate) leases: u64,
    /// The last fencing token granted, or 0 before the first.
    pub(crate) token: Token,
    /// The newest revision that was dropped from the change log.
    pub(crate) forgotten: Revision,
    /// The session clock: ledger time without its jumps.
    pub(crate) clock: Time,
}

/// A key's record with its cached hash.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Kept {
    pub(crate) record: KvRecord,
    mark: Mark,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Lease {
    pub(crate) id: LeaseId,
    pub(crate) namespace: Arc<str>,
    pub(crate) segment: String,
    pub(crate) ttl_ms: u64,
    pub(crate) granted: Revision,
}

/// A key or lock that ends with a lease.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Attached {
    Key(Arc<str>),
    Seat(SeatKind, Arc<str>),
}

/// The keys and locks of one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Space {
    pub(crate) keys: OrdMap<Arc<str>, Arc<Kept>>,
    pub(crate) seats: OrdMap<(SeatKind, Arc<str>), Arc<Seat>>,
}

impl Canonical for SeatKind {
    fn write(&self, canon: &mut Canon) {
        match self {
            Self::Lock => 0_u8,
            Self::Election => 1_u8,
        }
        .write(canon);
    }
}

canonical!(Revision { index, ordinal });
canonical!(Counters { leases, token, forgotten, clock });
canonical!(KvRecord { key, value, created, modified, version, lease });
canonical!(Lease { id, namespace, segment, ttl_ms, granted });
canonical!(Holder { lease, token, revision, value });

#[derive(Clone, Debug)]
pub(crate) struct Kv {
    pub(crate) counters: Counters,
    pub(crate) spaces: OrdMap<Arc<str>, Space>,
    pub(crate) leases: OrdMap<LeaseId, Arc<Lease>>,
    pub(crate) clients: OrdMap<ClientId, Client>,
    answers: OrdMap<dedup::At, Arc<(Answered, Mark)>>,
    pub(crate) window: Window,
    /// Derived: leases by namespace.
    leases_of: OrdSet<(Arc<str>, LeaseId)>,
    /// Derived: the keys and locks of each lease.
    attached: OrdMap<LeaseId, OrdSet<Attached>>,
    /// Derived: sessions with and without cached responses, by the second of their last request.
    idle: OrdSet<(u64, ClientId)>,
    spent: OrdSet<(u64, ClientId)>,
    /// Derived.
    pub(crate) named: Named,
    /// Derived.
    pub(crate) shares: Shares,
    /// Derived.
    totals: Totals,
    /// Derived from all records.
    sum: SetHash,
    bounds: KvBounds,
    /// The shard number in this store's lease ids.
    shard: u16,
    pub(crate) faults: Faults,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Totals {
    keys: usize,
    bytes: u64,
    seats: usize,
    answer_bytes: u64,
}

/// The state of the entry being applied, which allocates revisions for its changes.
struct Turn {
    index: Index,
    next: u32,
    /// Keys removed by range deletes, in (the current request, the whole entry). Deletes that were
    /// rolled back count too, because they took time.
    deleted: (usize, usize),
}

impl Turn {
    const fn at(index: Index) -> Self {
        Self { index, next: 0, deleted: (0, 0) }
    }

    fn revision(&mut self) -> Revision {
        let revision = Revision { index: self.index, ordinal: self.next };
        self.next = self.next.saturating_add(1);
        revision
    }
}

impl Default for Kv {
    fn default() -> Self {
        Self::new(KvBounds::default())
    }
}

impl Kv {
    pub(crate) fn of(shard: u16, faults: &Faults) -> Self {
        Self { shard, faults: faults.clone(), ..Self::default() }
    }

    pub(crate) fn new(bounds: KvBounds) -> Self {
        Self {
            shard: 0,
            counters: Counters::default(),
            spaces: OrdMap::new(),
            leases: OrdMap::new(),
            clients: OrdMap::new(),
            answers: OrdMap::new(),
            window: Window::default(),
            leases_of: OrdSet::new(),
            attached: OrdMap::new(),
            idle: OrdSet::new(),
            spent: OrdSet::new(),
            named: Named::default(),
            shares: Shares::default(),
            totals: Totals::default(),
            sum: SetHash::default(),
            bounds,
            faults: Faults::none(),
        }
    }

    pub(crate) fn keep_changes(&mut self, changes_max: usize) {
        self.bounds.window_max = changes_max;
    }

    /// Executes requests, skipping duplicates.
    pub(crate) fn apply(&mut self, at: Moment, requests: Vec<KvRequest>) -> Outcome {
        let mut turn = Turn::at(at.index);
        self.forget_silent(requests.len());
        let answers = requests.into_iter().map(|request| self.request(&mut turn, request));
        Outcome::Kv(answers.collect())
    }

    /// Ends leases whose keepalives have stopped.
    pub(crate) fn expire(&mut self, at: Moment, leases: &[LeaseId]) -> Outcome {
        let mut turn = Turn::at(at.index);
        for lease in leases {
            self.end_lease(&mut turn, *lease);
        }
        Outcome::Done
    }

    fn request(&mut self, turn: &mut Turn, request: KvRequest) -> KvAnswer {
        let KvRequest { namespace, nonce, acts } = request;
        let of_key = nonce.is_some_and(|nonce| nonce.is_of_key());
        let body = of_key.then(|| dedup::body_of(&acts));
        if let Some(nonce) = &nonce
            && let Some(answer) = self.answered(nonce, body.as_ref(), acts.len())
        {
            return answer;
        }
        let only_reads = acts.iter().all(dedup::is_read);
        let namespace = self.named(&namespace);
        let mut room = dedup::ANSWER_BYTES_MAX;
        turn.deleted.0 = 0;
        let acts = acts.into_iter();
        let answer: KvAnswer = acts.map(|act| self.act(turn, &namespace, act, &mut room)).collect();
        if let Some(nonce) = nonce {
            self.remember(nonce, body, &answer, only_reads);
        }
        answer
    }

    fn act(
        &mut self,
        turn: &mut Turn,
        namespace: &Arc<str>,
        act: quorate_types::kv::Act,
        room: &mut u64,
    ) -> Result<Done, Refusal> {
        use quorate_types::kv::Act;
        act.check()?;
        match act {
            Act::Op(op) => self.op(turn, namespace, op, room).map(Done::Op),
            Act::Txn(txn) => self.txn(turn, namespace, txn, room),
            Act::Grant { segment, ttl_ms } => self.grant(turn, namespace, segment, ttl_ms),
            Act::Revoke(lease) => self.revoke(turn, namespace, lease),
            Act::Seat { kind, name, lease, act } => {
                self.seat(turn, namespace, (kind, name.into()), lease, act).map(Done::Seat)
            }
        }
    }

    /// Returns the store's shared copy of a namespace's name, or a new `Arc`.
    fn named(&self, namespace: &str) -> Arc<str> {
        let known = self.spaces.get_key_value(namespace);
        known.map_or_else(|| namespace.into(), |(name, _space)| Arc::clone(name))
    }

    fn space(&mut self, namespace: &Arc<str>) -> &mut Space {
        self.spaces.entry(Arc::clone(namespace)).or_default()
    }

    fn drop_if_empty(&mut self, namespace: &str) {
        let empty = |space: &Space| space.keys.is_empty() && space.seats.is_empty();
        if self.spaces.get(namespace).is_some_and(empty) {
            self.spaces.remove(namespace);
        }
    }

    pub(crate) fn kept(&self, namespace: &str, key: &str) -> Option<&Arc<Kept>> {
        self.spaces.get(namespace)?.keys.get(key)
    }

    /// Inserts or replaces a key.
    fn store_key(&mut self, namespace: &Arc<str>, record: KvRecord) -> Arc<Kept> {
        let kept = Arc::new(Kept { mark: key_mark(namespace, &record), record });
        self.sum.add(kept.mark);
        self.named.refer(&kept.record.value);
        self.shares.add(namespace, &kept.record);
        self.totals.bytes += weight(&kept.record);
        let key = Arc::clone(&kept.record.key);
        let before = self.space(namespace).keys.insert(Arc::clone(&key), Arc::clone(&kept));
        let lease = kept.record.lease;
        if let Some(before) = before {
            self.sum.remove(before.mark);
            self.named.unrefer(&before.record.value);
            self.shares.remove(namespace, &before.record);
            self.totals.bytes -= weight(&before.record);
            if before.record.lease != lease {
                self.detach(before.record.lease, &Attached::Key(Arc::clone(&key)));
                self.attach(lease, Attached::Key(key));
            }
        } else {
            self.totals.keys += 1;
            self.attach(lease, Attached::Key(key));
        }
        kept
    }

    fn drop_key(&mut self, namespace: &Arc<str>, key: &str) -> Option<Arc<Kept>> {
        let gone = self.spaces.get_mut(&**namespace)?.keys.remove(key)?;
        self.sum.remove(gone.mark);
        self.named.unrefer(&gone.record.value);
        self.shares.remove(namespace, &gone.record);
        self.totals.keys -= 1;
        self.totals.bytes -= weight(&gone.record);
        self.detach(gone.record.lease, &Attached::Key(Arc::clone(&gone.record.key)));
        Some(gone)
    }

    fn store_lease(&mut self, lease: Lease) {
        self.drop_lease(lease.id);
        self.sum.add(Mark::of("kv-lease", &lease));
        self.leases_of.insert((Arc::clone(&lease.namespace), lease.id));
        self.leases.insert(lease.id, Arc::new(lease));
    }

    fn drop_lease(&mut self, id: LeaseId) -> Option<Arc<Lease>> {
        let gone = self.leases.remove(&id)?;
        self.sum.remove(Mark::of("kv-lease", &*gone));
        self.leases_of.remove(&(Arc::clone(&gone.namespace), id));
        Some(gone)
    }

    fn attach(&mut self, lease: Option<LeaseId>, what: Attached) {
        if let Some(lease) = lease {
            self.attached.entry(lease).or_default().insert(what);
        }
    }

    fn detach(&mut self, lease: Option<LeaseId>, what: &Attached) {
        let Some(lease) = lease else { return };
        let Some(attached) = self.attached.get_mut(&lease) else { return };
        attached.remove(what);
        if attached.is_empty() {
            self.attached.remove(&lease);
        }
    }

    /// The set hash of the store.
    pub(crate) fn sum(&self) -> SetHash {
        let mut sum = self.sum;
        sum.add(Mark::of("kv", &self.counters));
        sum
    }

    /// Computes the set hash from scratch.
    pub(crate) fn recompute_sum(&self) -> SetHash {
        let mut sum = SetHash::default();
        sum.add(Mark::of("kv", &self.counters));
        for (namespace, space) in &self.spaces {
            let keys = space.keys.values();
            keys.for_each(|kept| sum.add(key_mark(namespace, &kept.record)));
            space.seats.values().for_each(|seat| sum.add(Mark::of("kv-seat", &seat.anew())));
        }
        self.leases.values().for_each(|lease| sum.add(Mark::of("kv-lease", &**lease)));
        self.client_marks().for_each(|mark| sum.add(mark));
        self.window.marks().for_each(|mark| sum.add(mark));
        sum
    }
}

fn key_mark(namespace: &Arc<str>, record: &KvRecord) -> Mark {
    struct Of<'a>(&'a str, &'a KvRecord);
    impl Canonical for Of<'_> {
        fn write(&self, canon: &mut Canon) {
            self.0.write(canon);
            self.1.write(canon);
        }
    }
    Mark::of("kv-key", &Of(namespace, record))
}

/// The bytes that a key and its value count against the limits.
fn weight(record: &KvRecord) -> u64 {
    u64::try_from(record.key.len() + record.value.0.len()).unwrap_or(u64::MAX)
}

const MAKE_ROOM: &str = "delete keys that nobody needs, or let them end with a lease";

/// The error for a limit that waiting does not resolve, with the remedy.
fn no_room(what: &str, limit: impl std::fmt::Display, next: &str) -> Refusal {
    Refusal::Full { what: format!("{what} ({limit} at most)"), next: next.to_owned() }
}

/// The error for a limit that other clients will free eventually.
fn full(what: &str, limit: usize) -> Refusal {
    Refusal::Busy {
        what: format!("{what} ({limit} at most)"),
        retry_after_ms: crate::limits::BUSY_RETRY_MS,
    }
}
