//! Round robin, specified in `plugins/round-robin/README.md`: picks the next slot above the
//! previous pick, wrapping around to the lowest.

use crate::balancer::{Balancer, Descriptor, Fault, Feature, Observation, Slot, Snapshot};
use crate::endpoint_table::{EndpointTable, add_applied, descriptor, wrong_length};

/// The schema of the saved state: "RR", version 1.
pub const STATE_SCHEMA: u32 = 0x5252_0001;

/// Picks the slots in rotation.
#[derive(Debug)]
pub struct RoundRobin {
    descriptor: Descriptor,
    table: EndpointTable<()>,
    last: Option<Slot>,
    applied: u64,
}

impl RoundRobin {
    /// Creates the policy, restoring `prior` if given.
    pub fn open(prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let last = match prior.map_or(&[][..], |prior| &prior.body) {
            [] => None,
            body => match body.try_into() {
                Ok(bytes) => Some(Slot::from_le_bytes(bytes)),
                Err(_) => return Err(wrong_length()),
            },
        };
        let descriptor = descriptor("round-robin", STATE_SCHEMA, &[]);
        let applied = prior.map_or(0, |prior| prior.applied);
        Ok(Self { descriptor, table: EndpointTable::default(), last, applied })
    }
}

impl Balancer for RoundRobin {
    delegate_to_table!(|_| ());

    fn pick(&mut self, _key: u64, _cost: u32) -> Result<Option<Slot>, Fault> {
        let rows = self.table.rows();
        let above = self.last.map_or(0, |last| rows.partition_point(|(slot, ())| *slot <= last));
        let Some((slot, ())) = rows.get(above).or(rows.first()) else { return Ok(None) };
        self.last = Some(*slot);
        Ok(self.last)
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        self.applied = add_applied(self.applied, ended.len());
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        let body = self.last.map_or(Vec::new(), |last| last.to_le_bytes().to_vec());
        Ok(Snapshot { schema: STATE_SCHEMA, applied: self.applied, body })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_continues_after_pool_change() {
        let mut policy = RoundRobin::open(None).unwrap();
        assert_eq!(policy.pick(0, 1), Ok(None));
        policy.replace(1, &[2, 5, 9], &[]).unwrap();
        let mut picked = Vec::new();
        policy.pick_batch(0, 4, &mut picked).unwrap();
        assert_eq!(picked, [2, 5, 9, 2]);
        policy.replace(2, &[1, 4, 9], &[]).unwrap();
        assert_eq!(policy.pick(0, 1), Ok(Some(4)), "the next above 2, which is gone");
    }

    #[test]
    fn successor_continues_rotation() {
        let mut first = RoundRobin::open(None).unwrap();
        first.replace(1, &[0, 1, 2], &[]).unwrap();
        assert_eq!(first.pick(0, 1), Ok(Some(0)));
        let mut second = RoundRobin::open(Some(&first.save().unwrap())).unwrap();
        second.replace(1, &[0, 1, 2], &[]).unwrap();
        assert_eq!(second.pick(0, 1), Ok(Some(1)));
    }
}
