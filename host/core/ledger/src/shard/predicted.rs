//! Assignments that a leader made on a predicted state: the state after the commands that precede
//! them in their entry. Any other state could give the same task ids to other tasks, so the
//! assignments name the digest of their state.

use quorate_types::{Digest, RequestError};

use super::Shard;
use crate::clock::ApplyAt;
use crate::command::Assignment;
use crate::ledger::Ledger;
use crate::outcome::{Events, StepResult};
use crate::set_hash::RecordHash;

impl Ledger {
    /// The digest of all that an assignment depends on in a shard. It covers neither the keys nor
    /// the index, so a concurrent write of a key does not change it.
    pub fn task_digest(&self) -> Digest {
        self.shard.task_digest()
    }
}

impl Shard {
    fn task_digest(&self) -> Digest {
        let mut sum = self.sum;
        sum.add(RecordHash::of("shard", &self.counters));
        sum.merge(self.quotas.sum());
        sum.digest()
    }

    pub(super) fn assign_if(
        &mut self,
        at: ApplyAt,
        (predicted, assignments): (Digest, Vec<Assignment>),
        events: &mut Events,
    ) -> StepResult {
        if predicted != self.task_digest() {
            return Err(RequestError::Conflict("the tasks differ from the prediction".to_owned()));
        }
        Ok(self.assign(at, assignments, events))
    }
}
