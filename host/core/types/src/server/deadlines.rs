//! A deadline queue: one deadline per key, ordered by expiry.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

use crate::time::Time;

/// Deadlines indexed both by key and by time. A key has at most one deadline.
#[derive(Clone, Debug)]
pub struct Deadlines<K> {
    deadline: BTreeMap<K, Time>,
    by_time: BTreeSet<(Time, K)>,
}

impl<K> Default for Deadlines<K> {
    fn default() -> Self {
        Self { deadline: BTreeMap::new(), by_time: BTreeSet::new() }
    }
}

impl<K: Copy + Ord> Deadlines<K> {
    /// The earliest deadline.
    pub fn earliest(&self) -> Option<Time> {
        self.by_time.first().map(|(time, _key)| *time)
    }

    /// The deadline of `key`.
    pub fn get(&self, key: K) -> Option<Time> {
        self.deadline.get(&key).copied()
    }

    /// Every key with its deadline, ordered by key.
    pub fn iter(&self) -> impl Iterator<Item = (K, Time)> {
        self.deadline.iter().map(|(key, deadline)| (*key, *deadline))
    }

    /// The number of deadlines.
    pub fn len(&self) -> usize {
        self.deadline.len()
    }

    /// Whether no deadline is set.
    pub fn is_empty(&self) -> bool {
        self.deadline.is_empty()
    }

    /// Cancels the deadline of every key for which `keep` returns false.
    pub fn retain(&mut self, mut keep: impl FnMut(K) -> bool) {
        self.deadline.retain(|key, _deadline| keep(*key));
        self.by_time.retain(|(_deadline, key)| self.deadline.contains_key(key));
    }

    /// Sets or replaces the deadline of `key`.
    pub fn set(&mut self, key: K, deadline: Time) {
        if let Some(previous) = self.deadline.insert(key, deadline) {
            self.by_time.remove(&(previous, key));
        }
        self.by_time.insert((deadline, key));
    }

    /// Cancels the deadline of `key`, if any.
    pub fn cancel(&mut self, key: K) {
        if let Some(deadline) = self.deadline.remove(&key) {
            self.by_time.remove(&(deadline, key));
        }
    }

    /// Cancels the deadline of every key in the range.
    pub fn cancel_range(&mut self, keys: impl RangeBounds<K>) {
        let cancelled: Vec<K> = self.deadline.range(keys).map(|(key, _deadline)| *key).collect();
        for key in cancelled {
            self.cancel(key);
        }
    }

    /// Removes and returns the key with the earliest deadline, if that deadline has passed.
    pub fn pop_expired(&mut self, now: Time) -> Option<K> {
        let (time, key) = self.by_time.first().copied()?;
        (time <= now).then(|| {
            self.cancel(key);
            key
        })
    }

    /// Returns up to `limit` expired keys and moves their deadlines to `retry_at`.
    ///
    /// # Panics
    /// If `retry_at` is not after `now`.
    pub fn rearm_expired(&mut self, now: Time, retry_at: Time, limit: usize) -> Vec<K> {
        assert!(retry_at > now, "the new deadline must be in the future");
        let mut expired = Vec::new();
        while expired.len() < limit
            && let Some(key) = self.pop_expired(now)
        {
            self.set(key, retry_at);
            expired.push(key);
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_expire_in_order_and_repeat_until_cancelled() {
        let mut deadlines = Deadlines::default();
        for (key, deadline) in [((1, 1), 30), ((2, 2), 10), ((1, 3), 20), ((3, 4), 99)] {
            deadlines.set(key, Time(deadline));
        }
        deadlines.set((2, 2), Time(15));
        assert_eq!(deadlines.earliest(), Some(Time(15)));
        let expired = deadlines.rearm_expired(Time(30), Time(40), 2);
        assert_eq!(expired, [(2, 2), (1, 3)], "the first two by time");
        assert_eq!(deadlines.rearm_expired(Time(30), Time(40), 9), [(1, 1)], "the remaining key");
        deadlines.cancel_range((1, 0)..=(1, 9));
        assert_eq!(
            deadlines.rearm_expired(Time(40), Time(50), 9),
            [(2, 2)],
            "cancelled keys do not repeat"
        );
        deadlines.cancel((2, 2));
        assert_eq!(deadlines.earliest(), Some(Time(99)));
    }

    #[test]
    fn retain_cancels_other_deadlines() {
        let mut deadlines = Deadlines::default();
        (0..10).for_each(|key| deadlines.set(key, Time(100 - key)));
        deadlines.retain(|key| key % 5 == 0);
        assert_eq!((deadlines.len(), deadlines.is_empty()), (2, false));
        assert_eq!(deadlines.rearm_expired(Time(100), Time(200), 9), [5, 0]);
    }

    #[test]
    fn expired_key_is_popped_once() {
        let mut deadlines = Deadlines::default();
        deadlines.set('b', Time(5));
        deadlines.set('a', Time(7));
        assert_eq!(deadlines.pop_expired(Time(4)), None);
        assert_eq!([(); 3].map(|()| deadlines.pop_expired(Time(7))), [Some('b'), Some('a'), None]);
        assert_eq!(deadlines.earliest(), None);
    }
}
