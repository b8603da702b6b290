//! Paginated reads of keys, leases, locks and the change log.

use std::ops::Bound;
use std::sync::Arc;

use quorate_types::RequestError;
use quorate_types::error::check_size;
use quorate_types::kv::{
    Changes, KvRead, KvReadResult, KvRecord, KvWatch, LeaseId, LockInfo, LockKind, LockPage,
    RangePage, Revision, WatchTarget, check_key, check_prefix,
};
use quorate_types::limits::KEY_BYTES_MAX;

use super::{KeyEntry, Kv, KvLease, Lock, lease, record_size};

const PAGE_MAX: usize = 1000;
/// The maximum size of a page: a quarter of a frame.
const PAGE_BYTES_MAX: u64 = 1 << 20;
/// The overhead of an item on a page, excluding its value.
const RECORD_BYTES: u64 = 128;

/// The remaining capacity of a page. The first item always fits, whatever its size.
struct PageBudget {
    items: usize,
    bytes: u64,
    empty: bool,
}

impl PageBudget {
    const fn of(items: usize) -> Self {
        Self { items, bytes: PAGE_BYTES_MAX, empty: true }
    }

    /// Reserves capacity for one item. Returns false if the item does not fit.
    fn reserve(&mut self, bytes: u64) -> bool {
        let fits = self.empty || (self.items > 0 && self.bytes >= bytes);
        if fits {
            self.empty = false;
            self.items = self.items.saturating_sub(1);
            self.bytes = self.bytes.saturating_sub(bytes);
        }
        fits
    }
}

impl Kv {
    pub(crate) fn read(
        &self,
        read: &KvRead,
        as_of: Revision,
    ) -> Result<KvReadResult, RequestError> {
        match read {
            KvRead::Get { namespace, key } => {
                check_key(key)?;
                let record = self.get(namespace, key).map(|stored| stored.record.clone());
                Ok(KvReadResult::Get(record, as_of))
            }
            KvRead::Range { namespace, prefix, cursor, limit } => {
                if prefix.contains('/') {
                    check_prefix(prefix)?;
                } else {
                    check_size("the prefix", prefix.len(), KEY_BYTES_MAX)?;
                }
                let page = self.range(namespace, prefix, cursor.as_deref(), *limit, as_of);
                Ok(KvReadResult::Range(page))
            }
            KvRead::Lease(id) => {
                let found = self.leases.get(id).map(|lease| self.describe(lease));
                found.map(KvReadResult::Lease).ok_or_else(|| lease::missing(*id))
            }
            KvRead::Leases { namespace, after, limit } => {
                let leases = self.leases_after(namespace, *after).take(page_of(*limit));
                Ok(KvReadResult::Leases(leases.map(|lease| self.describe(lease)).collect()))
            }
            KvRead::Lock { namespace, kind, name } => {
                check_key(name)?;
                let at = (*kind, Arc::from(name.as_str()));
                let lock = self.lock_at(namespace, &at).map(|lock| info(lock));
                let free =
                    || LockInfo { kind: *kind, name: at.1, holder: None, waiting: Vec::new() };
                Ok(KvReadResult::Lock(lock.unwrap_or_else(free), as_of))
            }
            KvRead::Locks { namespace, kind, cursor, limit } => {
                Ok(KvReadResult::Locks(self.locks(namespace, *kind, cursor.as_deref(), *limit)))
            }
        }
    }

    pub(crate) fn changes(
        &self,
        watch: &KvWatch,
        limit: usize,
        as_of: Revision,
    ) -> Result<Changes, RequestError> {
        match &watch.subject {
            WatchTarget::Key(key) | WatchTarget::Seat(_, key) => check_key(key)?,
            WatchTarget::Prefix(prefix) => check_prefix(prefix)?,
        }
        let Some(after) = watch.after else {
            return Ok(Changes { changes: Vec::new(), seen: as_of });
        };
        if after < self.counters.compacted && !self.faults.injected().compaction_unreported {
            return Err(RequestError::Compacted(format!(
                "the change history after revision {after}"
            )));
        }
        let mut budget = PageBudget::of(limit);
        let mut changes = Vec::new();
        for change in self.change_log.after(&watch.namespace, &watch.subject, after) {
            if !budget.reserve(RECORD_BYTES + value_bytes(&change.what)) {
                let seen =
                    changes.last().map_or(after, |last: &quorate_types::kv::Change| last.revision);
                return Ok(Changes { changes, seen });
            }
            if self.faults.injected().changes_skipped {
                changes.clear();
            }
            changes.push(change);
        }
        Ok(Changes { changes, seen: after.max(as_of) })
    }

    /// The keys with a prefix, in order, optionally starting after a key.
    pub(super) fn under<'a>(
        &'a self,
        namespace: &str,
        prefix: &'a str,
        after: Option<&'a str>,
    ) -> impl Iterator<Item = &'a Arc<KeyEntry>> + 'a {
        let from = match after {
            Some(after) if after >= prefix => Bound::Excluded(after),
            Some(_) | None => Bound::Included(prefix),
        };
        let keys = self.spaces.get(namespace).map(|space| &space.keys);
        keys.into_iter()
            .flat_map(move |keys| {
                keys.range::<(Bound<&str>, Bound<&str>), str>((from, Bound::Unbounded))
            })
            .take_while(move |(key, _stored)| key.starts_with(prefix))
            .map(|(_key, stored)| stored)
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
        let mut budget = PageBudget::of(page_of(limit));
        for stored in self.under(namespace, prefix, cursor) {
            if !budget.reserve(RECORD_BYTES + record_size(&stored.record)) {
                page.cursor = page.keys.last().map(|record| record.key.to_string());
                break;
            }
            page.keys.push(stored.record.clone());
        }
        page
    }

    /// A namespace's leases, in order, optionally starting after a lease.
    fn leases_after(
        &self,
        namespace: &str,
        after: Option<LeaseId>,
    ) -> impl Iterator<Item = &Arc<KvLease>> {
        let namespace = Arc::<str>::from(namespace);
        let from = (Arc::clone(&namespace), after.unwrap_or(LeaseId(0)));
        let from = if after.is_some() { Bound::Excluded(from) } else { Bound::Included(from) };
        let behind = self.leases_of.range((from, Bound::Unbounded));
        let ours = behind.take_while(move |(of, _id)| *of == namespace);
        ours.filter_map(|(_of, id)| self.leases.get(id))
    }

    fn locks(&self, namespace: &str, kind: LockKind, cursor: Option<&str>, limit: u32) -> LockPage {
        let mut page = LockPage::default();
        let Some(space) = self.spaces.get(namespace) else { return page };
        let from = match cursor {
            Some(after) => Bound::Excluded((kind, Arc::from(after))),
            None => Bound::Included((kind, Arc::from(""))),
        };
        let mut budget = PageBudget::of(page_of(limit));
        for ((of, name), lock) in space.locks.range((from, Bound::Unbounded)) {
            if *of != kind {
                break;
            }
            let lock = info(lock);
            if !budget.reserve(lock_bytes(&lock)) {
                page.cursor = page.seats.last().map(|lock| lock.name.to_string());
                break;
            }
            assert_eq!(*name, lock.name, "a lock is stored under the wrong name");
            page.seats.push(lock);
        }
        page
    }
}

/// Merges two shards' results for a read that spans a namespace.
pub(crate) fn merge_reads(read: &KvRead, one: KvReadResult, other: KvReadResult) -> KvReadResult {
    match (read, one, other) {
        (
            KvRead::Leases { limit, .. },
            KvReadResult::Leases(mut one),
            KvReadResult::Leases(other),
        ) => {
            one.extend(other);
            one.sort_unstable_by_key(|info| info.lease);
            one.truncate(page_of(*limit));
            KvReadResult::Leases(one)
        }
        (KvRead::Locks { limit, .. }, KvReadResult::Locks(one), KvReadResult::Locks(other)) => {
            let pages = [(one.seats, one.cursor), (other.seats, other.cursor)];
            let (seats, cursor) = merge_pages(*limit, pages, |lock| &lock.name, lock_bytes);
            KvReadResult::Locks(LockPage { seats, cursor })
        }
        (KvRead::Range { limit, .. }, KvReadResult::Range(one), KvReadResult::Range(other)) => {
            let pages = [(one.keys, one.cursor), (other.keys, other.cursor)];
            let bytes = |record: &KvRecord| RECORD_BYTES + record_size(record);
            let (keys, cursor) = merge_pages(*limit, pages, |record| &record.key, bytes);
            // Revisions of different shards are not comparable.
            KvReadResult::Range(RangePage { keys, cursor, as_of: Revision::default() })
        }
        (_of_one_group, one, _other) => one,
    }
}

/// Items ordered by name, and the name of the last one if more follow.
type Page<T> = (Vec<T>, Option<String>);

fn merge_pages<T>(
    limit: u32,
    [(mut items, cursor), (others, other_cursor)]: [Page<T>; 2],
    name: fn(&T) -> &str,
    bytes: fn(&T) -> u64,
) -> Page<T> {
    // Stop at the lowest cursor, because that shard's later items are missing from its page.
    let end = [cursor, other_cursor].into_iter().flatten().min();
    items.extend(others);
    items.sort_by(|one, other| name(one).cmp(name(other)));
    let mut budget = PageBudget::of(page_of(limit));
    let fits = |item: &&T| {
        end.as_deref().is_none_or(|end| name(item) <= end) && budget.reserve(bytes(item))
    };
    let count = items.iter().take_while(fits).count();
    let more = end.is_some() || count < items.len();
    items.truncate(count);
    let cursor = items.last().filter(|_last| more).map(|item| name(item).to_owned());
    (items, cursor)
}

fn page_of(limit: u32) -> usize {
    usize::try_from(limit).unwrap_or(PAGE_MAX).clamp(1, PAGE_MAX)
}

fn lock_bytes(lock: &LockInfo) -> u64 {
    const WAITER_BYTES: usize = 9;
    let value = lock.holder.as_ref().map_or(0, |holder| holder.value.0.len());
    let bytes = lock.name.len() + value + WAITER_BYTES * lock.waiting.len();
    RECORD_BYTES + u64::try_from(bytes).unwrap_or(u64::MAX)
}

fn info(lock: &Lock) -> LockInfo {
    LockInfo {
        kind: lock.kind,
        name: Arc::clone(&lock.name),
        holder: Some(lock.holder.of.clone()),
        waiting: lock.waiting.iter().map(|waiter| waiter.lease).collect(),
    }
}

fn value_bytes(what: &quorate_types::kv::KvEvent) -> u64 {
    use quorate_types::kv::KvEvent;
    match what {
        KvEvent::Put(record) => record_size(record),
        KvEvent::Deleted { key, .. } => u64::try_from(key.len()).unwrap_or(u64::MAX),
        KvEvent::Seat { holder, .. } => {
            let size = holder.as_ref().map_or(0, |holder| holder.value.0.len());
            u64::try_from(size).unwrap_or(u64::MAX)
        }
    }
}
