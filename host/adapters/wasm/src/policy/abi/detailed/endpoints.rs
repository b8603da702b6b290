//! The host's copy of a guest's endpoints. Routers send whole tables and columns, and the copy
//! turns them into the few changes that the guest has not seen.

use std::collections::{BTreeMap, BTreeSet};

use quorate_policy::Slot;
use quorate_types::member::Labels;
use quorate_types::routing::EndpointDetails;

use super::FEATURES;

/// The index in `FEATURES` of the first column that is part of the load.
const FIRST_LOAD: usize = 4;
/// One call takes no further change once it has this many items, so that it stays well within the
/// time limit in any language.
const ITEMS_PER_CALL: usize = 128;
/// The items of an endpoint without its labels and metrics, and of a load.
const ENDPOINT_ITEMS: usize = 16;
const LOAD_ITEMS: usize = 5;

/// One call that brings the guest closer to the host's table.
pub(crate) enum Change {
    Entry(Vec<(String, String)>),
    Remove(Vec<Slot>),
    Put(Vec<Slot>),
    Update(Vec<Slot>),
}

#[derive(Default)]
pub(crate) struct Row {
    pub(crate) values: [i64; FEATURES.len()],
    pub(crate) details: EndpointDetails,
    /// Whether the guest has the endpoint, even if in an outdated form.
    is_sent: bool,
}

#[derive(Default)]
pub(crate) struct EndpointCopy {
    rows: BTreeMap<Slot, Row>,
    entry_labels: Labels,
    is_entry_outdated: bool,
    to_remove: BTreeSet<Slot>,
    to_put: BTreeSet<Slot>,
    to_update: BTreeSet<Slot>,
}

pub(crate) fn pairs(labels: &Labels) -> Vec<(String, String)> {
    labels.iter().map(|(name, value)| (name.clone(), value.clone())).collect()
}

impl Row {
    fn items(&self) -> usize {
        let EndpointDetails { identity, metrics } = &self.details;
        let metrics = metrics.as_ref().map_or(0, |report| report.values.len());
        ENDPOINT_ITEMS + 4 * (identity.labels.len() + identity.node_labels.len() + metrics)
    }
}

impl EndpointCopy {
    /// Takes a whole table, whose slots ascend and whose columns are complete.
    pub(crate) fn replace(&mut self, slots: &[Slot], columns: &[i64]) {
        for (slot, row) in self.rows.extract_if(.., |slot, _row| slots.binary_search(slot).is_err())
        {
            self.to_put.remove(&slot);
            self.to_update.remove(&slot);
            self.to_remove.extend(row.is_sent.then_some(slot));
        }

        for &slot in slots {
            self.rows.entry(slot).or_insert_with(|| {
                self.to_put.insert(slot);
                Row::default()
            });
        }
        for (feature, values) in columns.chunks(slots.len().max(1)).enumerate() {
            self.patch(feature, slots, values);
        }
    }

    pub(crate) fn patch(&mut self, feature: usize, slots: &[Slot], values: &[i64]) {
        let outdated = if feature < FIRST_LOAD { &mut self.to_put } else { &mut self.to_update };
        for (slot, &value) in slots.iter().zip(values) {
            if let Some(row) = self.rows.get_mut(slot)
                && std::mem::replace(&mut row.values[feature], value) != value
            {
                outdated.insert(*slot);
            }
        }
    }

    pub(crate) fn set_details(&mut self, slot: Slot, details: EndpointDetails) {
        if let Some(row) = self.rows.get_mut(&slot).filter(|row| row.details != details) {
            row.details = details;
            self.to_put.insert(slot);
        }
    }

    pub(crate) fn set_entry_labels(&mut self, labels: &Labels) {
        if *labels != self.entry_labels {
            self.entry_labels.clone_from(labels);
            self.is_entry_outdated = true;
        }
    }

    pub(crate) fn rows(&self, slots: &[Slot]) -> impl Iterator<Item = (Slot, &Row)> {
        slots.iter().filter_map(|slot| Some((*slot, self.rows.get(slot)?)))
    }

    /// Returns the next call with its number of items, and counts it as made.
    pub(crate) fn next_change(&mut self) -> Option<(Change, usize)> {
        if std::mem::take(&mut self.is_entry_outdated) {
            return Some((Change::Entry(pairs(&self.entry_labels)), 4 * self.entry_labels.len()));
        }

        let removed = std::iter::from_fn(|| self.to_remove.pop_first());
        let removed: Vec<Slot> = removed.take(ITEMS_PER_CALL).collect();
        if !removed.is_empty() {
            let items = removed.len();
            return Some((Change::Remove(removed), items));
        }

        let mut endpoints = Vec::new();
        let mut items = 0;
        while items < ITEMS_PER_CALL
            && let Some(slot) = self.to_put.pop_first()
            && let Some(row) = self.rows.get_mut(&slot)
        {
            row.is_sent = true;
            self.to_update.remove(&slot);
            items += row.items();
            endpoints.push(slot);
        }
        if !endpoints.is_empty() {
            return Some((Change::Put(endpoints), items));
        }

        let updated = std::iter::from_fn(|| self.to_update.pop_first());
        let updated = updated.take(ITEMS_PER_CALL / LOAD_ITEMS);
        let slots: Vec<Slot> = updated.collect();
        let items = LOAD_ITEMS * slots.len();
        (items > 0).then_some((Change::Update(slots), items))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(copy: &mut EndpointCopy) -> Vec<String> {
        let describe = |(change, _items)| match change {
            Change::Entry(labels) => format!("entry {labels:?}"),
            Change::Remove(slots) => format!("remove {slots:?}"),
            Change::Put(slots) => format!("put {slots:?}"),
            Change::Update(slots) => format!("update {slots:?}"),
        };
        std::iter::from_fn(|| copy.next_change()).map(describe).collect()
    }

    fn replace(copy: &mut EndpointCopy, slots: &[Slot]) {
        copy.replace(slots, &vec![1; FEATURES.len() * slots.len()]);
    }

    #[test]
    fn guest_gets_only_what_has_changed() {
        let mut copy = EndpointCopy::default();
        replace(&mut copy, &[1, 2, 3]);
        assert_eq!(changes(&mut copy), ["put [1, 2, 3]"]);

        replace(&mut copy, &[1, 2, 3, 4]);
        replace(&mut copy, &[1, 3, 5]);
        copy.patch(FIRST_LOAD, &[1, 3, 5], &[1, 7, 7]);
        copy.set_details(1, EndpointDetails::default());
        assert_eq!(changes(&mut copy), ["remove [2]", "put [5]", "update [3]"]);
        assert_eq!(changes(&mut copy), [""; 0]);
    }
}
