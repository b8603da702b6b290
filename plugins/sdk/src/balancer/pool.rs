//! A balancer, behind the checks of the host's input.

use super::{BATCH_MAX, Balancer, Columns, SNAPSHOT_BYTES_MAX, index_of};
use crate::{Config, Fault, Outcome, Slot, Snapshot, invalid};

pub(super) struct Pool<B> {
    pub(super) balancer: B,
    /// Number of observations, including those of predecessors.
    applied: u64,
}

impl<B: Balancer> Pool<B> {
    pub(super) fn open(config: &[u8], seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let config = Config::parse(config, B::CONFIG_KEYS)?;
        if let Some(prior) = prior
            && !B::READS_SCHEMAS.contains(&prior.schema)
        {
            return Err(Fault::UnsupportedSchema(prior.schema));
        }

        let balancer = B::open(&config, seed, prior)?;
        let applied = prior.map_or(0, |prior| prior.applied);
        Ok(Self { balancer, applied })
    }

    pub(super) fn replace(&mut self, slots: Vec<Slot>, columns: &[i64]) -> Result<(), Fault> {
        if slots.windows(2).any(|pair| pair[0] >= pair[1]) {
            return Err(invalid("the slots do not ascend"));
        }
        if Some(columns.len()) != slots.len().checked_mul(B::FEATURES.len()) {
            return Err(invalid("each column needs one value per slot"));
        }

        let columns = Columns { values: columns, slots: slots.len() };
        self.balancer.replace(slots, columns);
        Ok(())
    }

    pub(super) fn patch(
        &mut self,
        feature: usize,
        slots: &[Slot],
        values: &[i64],
    ) -> Result<(), Fault> {
        if feature >= B::FEATURES.len() {
            return Err(invalid("the policy has no such feature"));
        }
        if slots.len() != values.len() {
            return Err(invalid("expected one value per slot"));
        }
        if slots.iter().any(|slot| index_of(self.balancer.slots(), *slot).is_none()) {
            return Err(invalid("a slot is not in the pool"));
        }

        for (slot, value) in slots.iter().zip(values) {
            if let Some(index) = index_of(self.balancer.slots(), *slot) {
                self.balancer.patch(feature, index, *value);
            }
        }
        Ok(())
    }

    pub(super) fn pick_batch(&mut self, first_key: u64, count: u32) -> Vec<Slot> {
        let count = count.min(BATCH_MAX);
        let mut picked = Vec::with_capacity(count as usize);
        self.balancer.pick_batch(first_key, count, &mut picked);
        picked
    }

    /// Takes the slot, the latency and the outcome of each pick that has ended.
    pub(super) fn observe(&mut self, ended: impl ExactSizeIterator<Item = (Slot, u64, Outcome)>) {
        self.applied = self.applied.saturating_add(ended.len() as u64);
        for (slot, latency_us, outcome) in ended {
            // Ignore slots that have left the pool.
            if let Some(index) = index_of(self.balancer.slots(), slot) {
                self.balancer.ended(index, latency_us, outcome);
            }
        }
    }

    pub(super) fn save(&self) -> Result<Snapshot, Fault> {
        let body = self.balancer.save();
        if body.len() > SNAPSHOT_BYTES_MAX {
            return Err(Fault::Internal("the state exceeds the snapshot size limit".into()));
        }
        Ok(Snapshot { schema: B::STATE_SCHEMA, applied: self.applied, body })
    }
}
