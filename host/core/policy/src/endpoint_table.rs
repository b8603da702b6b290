//! The endpoint table that the native policies share, which validates `replace` and `patch` before
//! changing anything, and functions for encoding and decoding saved state.

use crate::balancer::{Descriptor, Fault, Feature, Slot, Snapshot};

/// The batch limit of every built-in component. The native policies report it but do not need it.
pub(crate) const BATCH_MAX: u32 = 1024;

const SNAPSHOT_BYTES_MAX: usize = 1 << 20;

pub(crate) trait Row {
    fn set(&mut self, feature: Feature, value: i64);
}

impl Row for () {
    fn set(&mut self, _feature: Feature, _value: i64) {}
}

/// One row per slot, sorted by slot.
#[derive(Clone, Debug)]
pub(crate) struct EndpointTable<T> {
    rows: Vec<(Slot, T)>,
}

impl<T> Default for EndpointTable<T> {
    fn default() -> Self {
        Self { rows: Vec::new() }
    }
}

impl<T: Row> EndpointTable<T> {
    /// Restores a table from saved rows, whose slots must ascend.
    pub(crate) fn restored(rows: Vec<(Slot, T)>) -> Result<Self, Fault> {
        if rows.is_sorted_by(|(left, _), (right, _)| left < right) {
            Ok(Self { rows })
        } else {
            Err(invalid("the slots of the saved state do not ascend"))
        }
    }

    /// Replaces the slots. `make_row` builds each row from the slot's previous row, if any. The row
    /// then receives its feature values in the descriptor's order.
    pub(crate) fn replace(
        &mut self,
        descriptor: &Descriptor,
        slots: &[Slot],
        columns: &[i64],
        make_row: impl Fn(Option<T>) -> T,
    ) -> Result<(), Fault> {
        if !slots.is_sorted_by(|left, right| left < right) {
            return Err(invalid("the slots do not ascend"));
        }
        if columns.len() != slots.len() * descriptor.features.len() {
            return Err(invalid("the columns must have one value per slot"));
        }
        let mut before = std::mem::take(&mut self.rows).into_iter().peekable();
        for (index, &slot) in slots.iter().enumerate() {
            while before.next_if(|(old, _)| *old < slot).is_some() {}
            let kept = before.next_if(|(old, _)| *old == slot).map(|(_, row)| row);
            let mut row = make_row(kept);
            let values = columns.iter().skip(index).step_by(slots.len());
            for (feature, value) in descriptor.features.iter().zip(values) {
                row.set(*feature, *value);
            }
            self.rows.push((slot, row));
        }
        Ok(())
    }

    /// Updates one feature. No row changes unless all slots are in the pool.
    pub(crate) fn patch(
        &mut self,
        descriptor: &Descriptor,
        feature: Feature,
        slots: &[Slot],
        values: &[i64],
    ) -> Result<(), Fault> {
        if !descriptor.features.contains(&feature) {
            return Err(invalid("the policy has no such feature"));
        }
        if slots.len() != values.len() {
            return Err(invalid("there must be one value per slot"));
        }
        if slots.iter().any(|slot| self.index_of(*slot).is_none()) {
            return Err(invalid("a slot is not in the pool"));
        }
        for (slot, value) in slots.iter().zip(values) {
            if let Some(row) = self.get_mut(*slot) {
                row.set(feature, *value);
            }
        }
        Ok(())
    }

    pub(crate) fn get_mut(&mut self, slot: Slot) -> Option<&mut T> {
        let index = self.index_of(slot)?;
        self.rows.get_mut(index).map(|(_, row)| row)
    }

    pub(crate) fn rows(&self) -> &[(Slot, T)] {
        &self.rows
    }

    pub(crate) fn row_mut(&mut self, index: usize) -> Option<&mut (Slot, T)> {
        self.rows.get_mut(index)
    }

    fn index_of(&self, slot: Slot) -> Option<usize> {
        self.rows.binary_search_by_key(&slot, |(slot, _)| *slot).ok()
    }
}

pub(crate) fn invalid(reason: &str) -> Fault {
    Fault::Invalid(reason.to_owned())
}

/// Creates the descriptor of a policy that restores only its own schema.
pub(crate) fn descriptor(name: &str, state_schema: u32, features: &[Feature]) -> Descriptor {
    let (name, features) = (name.to_owned(), features.to_vec());
    let reads_schemas = vec![state_schema];
    Descriptor { name, state_schema, reads_schemas, features, batch_max: BATCH_MAX }
}

pub(crate) fn add_applied(applied: u64, more: usize) -> u64 {
    applied.saturating_add(u64::try_from(more).unwrap_or(u64::MAX))
}

/// Splits the next `N` bytes off a saved state.
pub(crate) fn take<'a, const N: usize>(rest: &mut &'a [u8]) -> Result<&'a [u8; N], Fault> {
    let (head, tail) = rest.split_first_chunk().ok_or_else(wrong_length)?;
    *rest = tail;
    Ok(head)
}

pub(crate) fn wrong_length() -> Fault {
    invalid("the saved state has another length")
}

pub(crate) fn snapshot(schema: u32, applied: u64, body: Vec<u8>) -> Result<Snapshot, Fault> {
    if body.len() > SNAPSHOT_BYTES_MAX {
        return Err(Fault::Internal("the state exceeds the snapshot size limit".to_owned()));
    }
    Ok(Snapshot { schema, applied, body })
}
