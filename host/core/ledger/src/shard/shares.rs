//! A table's records by namespace, so that a full table can evict from its largest user.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use quorate_types::{TaskId, Time};

use crate::maps::slot;

/// The quantity by which namespaces are compared.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Measure {
    Records,
    Weight,
}

/// A full table still admits its small users, up to this much of its limit.
pub(crate) const fn limit_for_small_users(limit: u64) -> u64 {
    limit.saturating_add(limit / 4)
}

/// Whether a namespace has less than the average of the `holders` that share `total`.
pub(crate) const fn is_small_user(own: u64, total: u64, holders: usize) -> bool {
    own.saturating_mul(holders as u64) < total
}

/// One namespace's part of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Share<K: Ord> {
    /// The first is evicted first.
    pub(crate) records: OrdSet<(Time, K)>,
    pub(crate) weight: u64,
}

impl<K: Ord> Default for Share<K> {
    fn default() -> Self {
        Self { records: OrdSet::new(), weight: 0 }
    }
}

impl<K: Ord> Share<K> {
    /// The size by each measure, rounded down to five significant bits. So a share seldom moves in
    /// the ranking, and shares within 6% of each other may rank as equal.
    fn ranks(&self) -> [u64; 2] {
        [self.records.len() as u64, self.weight].map(|size| {
            let dropped = size.checked_ilog2().unwrap_or(0).saturating_sub(4);
            size >> dropped << dropped
        })
    }
}

/// Derived from a table's records, each of which has a time, a key and a weight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Shares<K: Ord = TaskId> {
    parts: OrdMap<Arc<str>, Share<K>>,
    /// The first record of each namespace.
    firsts: OrdSet<(Time, K)>,
    /// In the order of [`Measure`].
    rankings: [OrdSet<(u64, Arc<str>)>; 2],
    len: usize,
    weight: u64,
}

impl<K: Ord> Default for Shares<K> {
    fn default() -> Self {
        let (parts, firsts, rankings) = Default::default();
        Self { parts, firsts, rankings, len: 0, weight: 0 }
    }
}

impl<K: Ord + Clone> Shares<K> {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) const fn weight(&self) -> u64 {
        self.weight
    }

    pub(crate) fn first(&self) -> Option<(Time, K)> {
        self.firsts.get_min().cloned()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &Share<K>)> {
        self.parts.iter().map(|(namespace, share)| (&**namespace, share))
    }

    pub(crate) fn of(&self, namespace: &str) -> Option<&Share<K>> {
        self.parts.get(namespace)
    }

    /// The number of namespaces.
    pub(crate) fn holders(&self) -> usize {
        self.parts.len()
    }

    pub(crate) fn weight_of(&self, namespace: &str) -> u64 {
        self.of(namespace).map_or(0, |share| share.weight)
    }

    pub(crate) fn largest(&self, measure: Measure) -> Option<&Share<K>> {
        let (_rank, namespace) = self.rankings[measure as usize].get_max()?;
        self.parts.get(namespace)
    }

    /// The namespace that has the most weight.
    pub(crate) fn heaviest(&self) -> Option<&str> {
        self.rankings[Measure::Weight as usize].get_max().map(|(_rank, namespace)| &**namespace)
    }

    /// Adds a record and some weight to a namespace, or removes them.
    pub(crate) fn count(
        &mut self,
        namespace: &str,
        record: Option<(Time, K)>,
        weight: u64,
        present: bool,
    ) {
        let share = slot(&mut self.parts, namespace);
        let first = share.records.get_min().cloned();
        let ranks = share.ranks();
        if present {
            self.len += usize::from(record.is_some_and(|it| share.records.insert(it).is_none()));
            share.weight += weight;
            self.weight += weight;
        } else {
            self.len -= usize::from(record.is_some_and(|it| share.records.remove(&it).is_some()));
            share.weight -= weight;
            self.weight -= weight;
        }
        let new_first = share.records.get_min().cloned();
        let new_ranks = share.ranks();
        if new_first != first {
            first.iter().for_each(|first| _ = self.firsts.remove(first));
            self.firsts.extend(new_first);
        }
        for ((ranking, old), new) in self.rankings.iter_mut().zip(ranks).zip(new_ranks) {
            if old != new {
                ranking.remove(&(old, Arc::from(namespace)));
                ranking.extend((new > 0).then(|| (new, Arc::from(namespace))));
            }
        }
        if new_ranks == [0, 0] {
            self.parts.remove(namespace);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_depends_on_the_measure_and_nothing_is_left_behind() {
        let records = [("few", 9, 500), ("many", 3, 1), ("many", 5, 1), ("many", 4, 1)];
        let mut shares = Shares::<u64>::default();
        let mut count = |present| {
            for (namespace, at, weight) in records {
                shares.count(namespace, Some((Time(at), at)), weight, present);
            }
            shares.clone()
        };
        let full = count(true);
        assert_eq!((full.len(), full.weight(), full.first()), (4, 503, Some((Time(3), 3))));
        let weights =
            [Measure::Records, Measure::Weight].map(|by| full.largest(by).unwrap().weight);
        assert_eq!(weights, [3, 500]);
        assert_eq!(count(false), Shares::default());
    }
}
