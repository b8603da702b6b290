//! The idempotency keys that are reserved at this node, for tasks that its replicas may not show yet.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use quorate_types::deadlines::Deadlines;
use quorate_types::{GroupId, Index, NodeId, RequestError, Time};

use crate::context::Ctx;

/// Ends a reservation that is never released, and so bounds the table.
const RESERVATION_TTL: Duration = Duration::from_secs(30);

/// A shard's leader, and the number of its claim.
pub(in crate::request) type Holder = (NodeId, u64);

const FIRST_HOLDER: Holder = (NodeId(0), 0);

#[derive(Debug)]
struct Reservation {
    shard: GroupId,
    keys: Vec<u64>,
    released_at: Option<Index>,
}

#[derive(Debug, Default)]
pub(super) struct Reservations {
    by_holder: BTreeMap<Holder, Reservation>,
    /// By the hash of a key: its shard, and the number of submissions to that shard that share it.
    by_key: BTreeMap<u64, (GroupId, usize)>,
    released: BTreeSet<(GroupId, Index, Holder)>,
    expiry: Deadlines<Holder>,
}

impl Reservations {
    pub(super) fn reserve(
        &mut self,
        now: Time,
        holder: Holder,
        shard: GroupId,
        namespace: &str,
        key: &str,
    ) -> Result<(), RequestError> {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((namespace, key));
        let (reserved_for, count) = self.by_key.entry(hash).or_insert((shard, 0));
        if *reserved_for != shard {
            return Err(RequestError::Conflict(format!(
                "idempotency key `{key}` is being submitted with another fairness key or session; \
                 use another key, or resend the original request"
            )));
        }

        *count += 1;
        let reservation = self.by_holder.entry(holder).or_insert_with(|| {
            self.expiry.set(holder, now + RESERVATION_TTL);
            Reservation { shard, keys: Vec::new(), released_at: None }
        });
        reservation.keys.push(hash);
        Ok(())
    }

    /// Lets a reservation end once this node has applied its shard up to `index`.
    pub(super) fn release(&mut self, holder: Holder, index: Index) {
        if let Some(reservation) = self.by_holder.get_mut(&holder)
            && reservation.released_at.is_none()
        {
            reservation.released_at = Some(index);
            self.released.insert((reservation.shard, index, holder));
        }
    }

    /// Returns whether any reservation has expired.
    pub(super) fn remove_expired(&mut self, now: Time) -> bool {
        let before = self.by_holder.len();
        while let Some(holder) = self.expiry.pop_expired(now) {
            self.remove(holder);
        }
        self.by_holder.len() < before
    }

    pub(super) fn remove_applied(&mut self, cx: &Ctx<'_>) {
        for replica in cx.view.shards() {
            let first = (replica.group(), Index(0), FIRST_HOLDER);
            while let Some(&(shard, index, holder)) = self.released.range(first..).next()
                && shard == replica.group()
                && index <= replica.index()
            {
                self.remove(holder);
            }
        }
    }

    fn remove(&mut self, holder: Holder) {
        let Some(Reservation { shard, keys, released_at }) = self.by_holder.remove(&holder) else {
            unreachable!("{holder:?} is indexed but has no reservation")
        };
        self.expiry.cancel(holder);
        if let Some(index) = released_at {
            self.released.remove(&(shard, index, holder));
        }

        for hash in keys {
            match self.by_key.get_mut(&hash) {
                Some((_shard, count)) if *count > 1 => *count -= 1,
                Some(_) | None => _ = self.by_key.remove(&hash),
            }
        }
    }
}
