//! A policy with its copy of the endpoint table.
//!
//! A snapshot's body is the state of the random number generator (8 bytes, little-endian), followed
//! by the bytes that the policy saved.

use std::rc::Rc;

use super::{Decision, Endpoint, Labels, Observation, Policy, Rejection, Work, contract};
use crate::{Fault, Slot, Snapshot, SplitMix64};

const SNAPSHOT_BYTES_MAX: usize = 1 << 20;

pub(super) struct Pool<P> {
    pub(super) policy: P,
    pub(super) entry_labels: Rc<Labels>,
    /// Ordered by slot, except during a pick.
    endpoints: Vec<Endpoint>,
    random: SplitMix64,
    /// The number of observations, including those of predecessors.
    applied: u64,
}

impl<P: Policy> Pool<P> {
    pub(super) fn open(config: &[u8], seed: u64) -> Result<Self, Fault> {
        Ok(Self {
            policy: P::open(config)?,
            entry_labels: Rc::default(),
            endpoints: Vec::new(),
            random: SplitMix64::new(seed),
            applied: 0,
        })
    }

    pub(super) fn restore(config: &[u8], prior: &Snapshot) -> Result<Self, Fault> {
        let mut pool = Self::open(config, 0)?;

        let body = prior.body.split_first_chunk();
        let Some((random, state)) = body.filter(|_| P::READS_SCHEMAS.contains(&prior.schema))
        else {
            return Err(Fault::UnsupportedSchema(prior.schema));
        };

        pool.policy.restore(prior.schema, state)?;
        pool.random = SplitMix64::new(u64::from_le_bytes(*random));
        pool.applied = prior.applied;
        Ok(pool)
    }

    pub(super) fn save(&self) -> Result<Snapshot, Fault> {
        let mut body = self.random.state.to_le_bytes().to_vec();
        body.extend(self.policy.save());

        if body.len() > SNAPSHOT_BYTES_MAX {
            return Err(Fault::Internal("the state exceeds the snapshot size limit".into()));
        }
        Ok(Snapshot { schema: P::STATE_SCHEMA, applied: self.applied, body })
    }

    fn position(&self, slot: Slot) -> Result<usize, usize> {
        self.endpoints.binary_search_by_key(&slot, |endpoint| endpoint.slot)
    }

    pub(super) fn endpoint(&mut self, slot: Slot) -> Option<&mut Endpoint> {
        let index = self.position(slot).ok()?;
        self.endpoints.get_mut(index)
    }

    pub(super) fn put(&mut self, endpoint: Endpoint) {
        match self.position(endpoint.slot) {
            Ok(index) => self.endpoints[index] = endpoint,
            Err(index) => self.endpoints.insert(index, endpoint),
        }
    }

    pub(super) fn remove(&mut self, slot: Slot) {
        if let Ok(index) = self.position(slot) {
            self.endpoints.remove(index);
        }
    }

    pub(super) fn pick(&mut self, work: contract::Work) -> contract::Decision {
        let mut skipped: Vec<usize> = Vec::new();
        for index in work.skip.iter().filter_map(|slot| self.position(*slot).ok()) {
            // Inserting in order keeps the code of a sort out of every component.
            if let Err(at) = skipped.binary_search(&index) {
                skipped.insert(at, index);
            }
        }

        let total = self.endpoints.len();
        let allowed = total - skipped.len();

        // Swapping the skipped endpoints to the end leaves a plain slice, and copies no others.
        let swaps = skipped.iter().copied().zip(allowed..total);
        for (index, end) in swaps.clone().rev() {
            self.endpoints[index].is_skipped = true;
            self.endpoints.swap(index, end);
        }

        let work = Work::from_host(work, Rc::clone(&self.entry_labels), self.random.draw());
        let decision = match self.policy.decide(&work, &self.endpoints) {
            Decision::Endpoint(chosen) if !chosen.is_skipped => {
                contract::Decision::Endpoint(chosen.slot)
            }
            Decision::Endpoint(_) | Decision::Wait => contract::Decision::Wait,
            Decision::Reject(Rejection { status, message, retry_after_ms }) => {
                contract::Decision::Reject(contract::Rejection { status, message, retry_after_ms })
            }
        };

        for (index, end) in swaps {
            self.endpoints.swap(index, end);
            self.endpoints[index].is_skipped = false;
        }
        decision
    }

    pub(super) fn observe(&mut self, slot: Slot, observation: &Observation) {
        self.applied = self.applied.saturating_add(1);
        if let Ok(index) = self.position(slot) {
            self.policy.observe(&self.endpoints[index], observation);
        }
    }
}
