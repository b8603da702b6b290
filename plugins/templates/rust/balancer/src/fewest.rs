//! Picks the endpoint with the fewest requests in flight.

use std::collections::BTreeMap;

/// In-flight count of each slot in the pool.
#[derive(Default)]
pub struct Fewest(BTreeMap<u32, i64>);

impl Fewest {
    /// Replaces the pool's slots.
    pub fn replace(&mut self, slots: Vec<u32>, in_flight: Vec<i64>) {
        self.0 = slots.into_iter().zip(in_flight).collect();
    }

    /// Applies updated counts from the node.
    pub fn set(&mut self, slot: u32, in_flight: i64) {
        self.0.insert(slot, in_flight);
    }

    /// Picks a slot, preferring the lowest on ties. Returns `None` if the pool is empty.
    pub fn pick(&mut self) -> Option<u32> {
        let (slot, in_flight) = self.0.iter_mut().min_by_key(|(_, n)| **n)?;
        *in_flight += 1;
        Some(*slot)
    }

    /// Records a finished pick. The slot may have left the pool.
    pub fn ended(&mut self, slot: u32) {
        if let Some(in_flight) = self.0.get_mut(&slot) {
            *in_flight = (*in_flight - 1).max(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Fewest;

    #[test]
    fn the_least_busy_is_picked() {
        let mut fewest = Fewest::default();
        assert_eq!(fewest.pick(), None);
        fewest.replace(vec![3, 5, 8], vec![2, 0, 1]);
        assert_eq!([fewest.pick(), fewest.pick()], [Some(5), Some(5)]);
        fewest.ended(3);
        fewest.ended(3);
        assert_eq!(fewest.pick(), Some(3));
    }
}
