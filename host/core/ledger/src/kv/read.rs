//! What doors read: keys, leases, seats, and changes after a revision.

use std::ops::Bound;
use std::sync::Arc;

use quorate_types::Refusal;
use quorate_types::kv::{
    Changes, KvFound, KvRead, KvWatch, LeaseId, RangePage, Revision, SeatInfo, SeatKind, SeatPage,
    Subject, check_key, check_prefix,
};

use super::{Kept, Kv, Lease, Seat, lease, weight};
use crate::Ledger;

/// Things on a page, at most.
const PAGE_MAX: usize = 1000;
/// A page, bytes: a frame between nodes is four times as large.
const PAGE_BYTES_MAX: u64 = 1 << 20;
/// What a record on a page counts beside its value, bytes.
const RECORD_BYTES: u64 = 128;

/// What a page still takes. It takes one thing however large that is.
struct Room {
    things: usize,
    bytes: u64,
    empty: bool,
}

impl Room {
    const fn of(things: usize) -> Self {
        Self { things, bytes: PAGE_BYTES_MAX, empty: true }
    }

    /// Whether one more thing of so many bytes goes on the page; then it is there.
    fn takes(&mut self, bytes: u64) -> bool {
        let fits = self.empty || (self.things > 0 && self.bytes >= bytes);
        if fits {
            self.empty = false;
            self.things = self.things.saturating_sub(1);
            self.bytes = self.bytes.saturating_sub(bytes);
        }
        fits
    }
}

impl Kv {
    /// Keys under a prefix, in order, after one of them.
    pub(super) fn under<'a>(
        &'a self,
        namespace: &str,
        prefix: &'a str,
        after: Option<&'a str>,
    ) -> impl Iterator<Item = &'a Arc<Kept>> + 'a {
        let from = match after {
            Some(after) if after >= prefix => Bound::Excluded(after),
            Some(_) | None => Bound::Included(prefix),
        };
        let keys = self.spaces.get(namespace).map(|space| &space.keys);
        keys.into_iter()
            .flat_map(move |keys| {
                keys.range::<(Bound<&str>, Bound<&str>), str>((from, Bound::Unbounded))
            })
            .take_while(move |(key, _kept)| key.starts_with(prefix))
            .map(|(_key, kept)| kept)
    }

    fn range(
        &self,
        namespace: &str,
        prefix: &str,
        cursor: Option<&str>,
        limit: u32,
        as_of: Revision,
    ) -> RangePage {
        let mut page = RangePage { as_of, ..RangePage::default() };
        let mut room = Room::of(page_of(limit));
        for kept in self.under(namespace, prefix, cursor) {
            if !room.takes(RECORD_BYTES + weight(&kept.record)) {
                page.cursor = page.keys.last().map(|record| record.key.to_string());
                break;
            }
            page.keys.push(kept.record.clone());
        }
        page
    }

    /// Leases of a namespace behind this one, or all.
    fn leases_after(
        &self,
        namespace: &str,
        after: Option<LeaseId>,
    ) -> impl Iterator<Item = &Arc<Lease>> {
        let namespace = Arc::<str>::from(namespace);
        let from = (Arc::clone(&namespace), after.unwrap_or(LeaseId(0)));
        let from = if after.is_some() { Bound::Excluded(from) } else { Bound::Included(from) };
        let behind = self.leases_of.range((from, Bound::Unbounded));
        let ours = behind.take_while(move |(of, _id)| *of == namespace);
        ours.filter_map(|(_of, id)| self.leases.get(id))
    }

    fn seats(&self, namespace: &str, kind: SeatKind, cursor: Option<&str>, limit: u32) -> SeatPage {
        let mut page = SeatPage::default();
        let Some(space) = self.spaces.get(namespace) else { return page };
        let from = match cursor {
            Some(after) => Bound::Excluded((kind, Arc::from(after))),
            None => Bound::Included((kind, Arc::from(""))),
        };
        let mut room = Room::of(page_of(limit));
        for ((of, name), seat) in space.seats.range((from, Bound::Unbounded)) {
            if *of != kind {
                break;
            }
            let seat = info(seat);
            if !room.takes(seat_bytes(&seat)) {
                page.cursor = page.seats.last().map(|seat| seat.name.to_string());
                break;
            }
            assert_eq!(*name, seat.name, "a seat stands under its name");
            page.seats.push(seat);
        }
        page
    }
}

/// Two shards' answers to one question about all of a namespace, as one.
pub(crate) fn joined(read: &KvRead, one: KvFound, other: KvFound) -> KvFound {
    match (read, one, other) {
        (KvRead::Leases { limit, .. }, KvFound::Leases(mut one), KvFound::Leases(other)) => {
            one.extend(other);
            one.sort_unstable_by_key(|info| info.lease);
            one.truncate(page_of(*limit));
            KvFound::Leases(one)
        }
        (KvRead::Seats { limit, .. }, KvFound::Seats(one), KvFound::Seats(other)) => {
            KvFound::Seats(joined_seats(page_of(*limit), one, other))
        }
        (_of_one_group, one, _other) => one,
    }
}

fn joined_seats(limit: usize, one: SeatPage, other: SeatPage) -> SeatPage {
    // Behind the end of a page that has more, seats of its shard are missing.
    let end = [one.cursor, other.cursor].into_iter().flatten().min();
    let mut seats = one.seats;
    seats.extend(other.seats);
    seats.sort_by(|one, other| one.name.cmp(&other.name));
    let mut room = Room::of(limit);
    let fits = |seat: &&SeatInfo| {
        end.as_ref().is_none_or(|end| *seat.name <= **end) && room.takes(seat_bytes(seat))
    };
    let count = seats.iter().take_while(fits).count();
    let more = end.is_some() || count < seats.len();
    seats.truncate(count);
    let cursor = seats.last().filter(|_last| more).map(|seat| seat.name.to_string());
    SeatPage { seats, cursor }
}

fn page_of(limit: u32) -> usize {
    usize::try_from(limit).unwrap_or(PAGE_MAX).clamp(1, PAGE_MAX)
}

/// What a seat counts on a page, bytes.
fn seat_bytes(seat: &SeatInfo) -> u64 {
    /// One that waits.
    const WAITER_BYTES: usize = 9;
    let value = seat.holder.as_ref().map_or(0, |holder| holder.value.0.len());
    let bytes = seat.name.len() + value + WAITER_BYTES * seat.waiting.len();
    RECORD_BYTES + u64::try_from(bytes).unwrap_or(u64::MAX)
}

fn info(seat: &Seat) -> SeatInfo {
    SeatInfo {
        kind: seat.kind,
        name: Arc::clone(&seat.name),
        holder: Some(seat.holder.of.clone()),
        waiting: seat.waiting.iter().map(|waiter| waiter.lease).collect(),
    }
}

/// Keys, leases and seats.
impl Ledger {
    /// What is there, as of this state.
    ///
    /// # Errors
    /// `NotFound` for a lease that is not there; `Invalid` and `Across` for what cannot be asked.
    pub fn kv_read(&self, read: &KvRead) -> Result<KvFound, Refusal> {
        let kv = &self.shard.kv;
        let as_of = Revision::end_of(self.index);
        match read {
            KvRead::Get { namespace, key } => {
                check_key(key)?;
                let record = kv.kept(namespace, key).map(|kept| kept.record.clone());
                Ok(KvFound::Get(record, as_of))
            }
            KvRead::Range { namespace, prefix, cursor, limit } => {
                check_prefix(prefix)?;
                let page = kv.range(namespace, prefix, cursor.as_deref(), *limit, as_of);
                Ok(KvFound::Range(page))
            }
            KvRead::Lease(id) => {
                let found = kv.leases.get(id).map(|lease| kv.describe(lease));
                found.map(KvFound::Lease).ok_or_else(|| lease::missing(*id))
            }
            KvRead::Leases { namespace, after, limit } => {
                let leases = kv.leases_after(namespace, *after).take(page_of(*limit));
                Ok(KvFound::Leases(leases.map(|lease| kv.describe(lease)).collect()))
            }
            KvRead::Seat { namespace, kind, name } => {
                check_key(name)?;
                let at = (*kind, Arc::from(name.as_str()));
                let seat = kv.seat_at(namespace, &at).map(|seat| info(seat));
                let free =
                    || SeatInfo { kind: *kind, name: at.1, holder: None, waiting: Vec::new() };
                Ok(KvFound::Seat(seat.unwrap_or_else(free), as_of))
            }
            KvRead::Seats { namespace, kind, cursor, limit } => {
                Ok(KvFound::Seats(kv.seats(namespace, *kind, cursor.as_deref(), *limit)))
            }
        }
    }

    /// Changes to a subject after the revision that the watch names; none where it names none.
    ///
    /// # Errors
    /// `Compacted` where changes right after it are no longer kept; `Invalid` and `Across` for a
    /// subject that cannot be watched.
    pub fn kv_changes(&self, watch: &KvWatch, limit: usize) -> Result<Changes, Refusal> {
        match &watch.subject {
            Subject::Key(key) | Subject::Seat(_, key) => check_key(key)?,
            Subject::Prefix(prefix) => check_prefix(prefix)?,
        }
        let (kv, as_of) = (&self.shard.kv, Revision::end_of(self.index));
        let Some(after) = watch.after else {
            return Ok(Changes { changes: Vec::new(), seen: as_of });
        };
        if after < kv.counters.forgotten && !kv.faults.compaction_untold {
            return Err(Refusal::Compacted(format!("what changed right after revision {after}")));
        }
        let mut room = Room::of(limit);
        let mut changes = Vec::new();
        for change in kv.window.after(&watch.namespace, &watch.subject, after) {
            if !room.takes(RECORD_BYTES + shown_bytes(&change.what)) {
                let seen =
                    changes.last().map_or(after, |last: &quorate_types::kv::Change| last.revision);
                return Ok(Changes { changes, seen });
            }
            if kv.faults.changes_skipped {
                changes.clear();
            }
            changes.push(change);
        }
        Ok(Changes { changes, seen: after.max(as_of) })
    }

    /// The newest change; two views with the same one have nothing new for a watcher.
    pub fn kv_newest(&self) -> Option<Revision> {
        self.shard.kv.window.newest()
    }

    /// The newest change that is no longer kept: who watches from before it lists again.
    pub fn kv_forgotten(&self) -> Revision {
        self.shard.kv.counters.forgotten
    }

    /// The same state, which from now on keeps only so many changes for who watches. That is part of
    /// the state: every replica keeps as many.
    pub fn keeping_changes(mut self, changes_max: usize) -> Self {
        self.shard.kv.keep_changes(changes_max);
        self
    }

    /// Leases from this one on, with their times to live, milliseconds.
    pub fn kv_leases_from(&self, first: LeaseId) -> impl Iterator<Item = (LeaseId, u64)> {
        let kv = &self.shard.kv;
        let part = 1 + u64::from(kv.faults.lease_halved);
        kv.leases.range(first..).map(move |(id, lease)| (*id, lease.ttl_ms / part))
    }

    /// How many leases there are.
    pub fn kv_lease_count(&self) -> usize {
        self.shard.kv.leases.len()
    }

    /// A lease's time to live, milliseconds.
    pub fn kv_lease_ttl(&self, lease: LeaseId) -> Option<u64> {
        self.shard.kv.leases.get(&lease).map(|lease| lease.ttl_ms)
    }
}

fn shown_bytes(what: &quorate_types::kv::What) -> u64 {
    use quorate_types::kv::What;
    match what {
        What::Put(record) => weight(record),
        What::Deleted { key, .. } => u64::try_from(key.len()).unwrap_or(u64::MAX),
        What::Seat { holder, .. } => {
            let shown = holder.as_ref().map_or(0, |holder| holder.value.0.len());
            u64::try_from(shown).unwrap_or(u64::MAX)
        }
    }
}
