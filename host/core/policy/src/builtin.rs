//! The native balancers, one module each.

/// Implements the methods of `Balancer` that only pass on to the fields `descriptor` and `table`.
/// `$make_row` builds a slot's row from its previous one, if any.
macro_rules! delegate_to_table {
    ($make_row:expr) => {
        fn describe(&self) -> &Descriptor {
            &self.descriptor
        }

        fn replace(&mut self, _: u64, slots: &[Slot], columns: &[i64]) -> Result<(), Fault> {
            self.table.replace(&self.descriptor, slots, columns, $make_row)
        }

        fn patch(&mut self, feature: Feature, slots: &[Slot], values: &[i64]) -> Result<(), Fault> {
            self.table.patch(&self.descriptor, feature, slots, values)
        }
    };
}

pub mod bounded_hash;
pub mod peak_ewma;
pub mod round_robin;
