//! Rebuilds a replica's checkpoint from decisions, for a member that has them but no log.

use quorate_signing::council::Step;
use quorate_signing::decision::Decision;
use quorate_signing::members::Members;

use crate::batch::{Content, KNOWN_HEIGHTS, Mempool};
use crate::io::{Checkpoint, Record, SignPosition, Stored};

/// The state after some verified decisions.
#[derive(Debug)]
pub struct History {
    last: u64,
    members: Members,
    mempool: Mempool,
}

impl SignPosition {
    /// The position after which a member can sign only at later heights.
    pub const fn end_of(height: u64) -> Self {
        Self { height, round: u32::MAX, step: Step::Precommit }
    }
}

impl History {
    /// The latest decisions that a replica needs. Of the earlier ones, it needs the reconfigurations.
    pub const HEIGHTS: u64 = KNOWN_HEIGHTS as u64;

    /// The state before the first decision.
    pub fn new(genesis: Members) -> Self {
        Self { last: 0, members: genesis, mempool: Mempool::default() }
    }

    /// Applies a later decision, unless the current members have not made it. Heights may be skipped.
    pub fn push(&mut self, decision: Decision) {
        let height = decision.certificate.height;
        let Ok(members) = self.members.after(&decision) else { return };
        if height <= self.last {
            return;
        }
        // The mempool remembers consecutive heights.
        if height > self.last + 1 {
            self.mempool = Mempool::default();
        }

        let Content { value, digests, .. } = self.mempool.read(decision.body);
        self.mempool.apply_decision((value, digests), &members, true);
        self.members = members;
        self.last = height;
    }

    /// The first record of a log that goes on after `height`, if that was the last decision.
    ///
    /// It accounts for every statement up to that height, because the member never signs there
    /// again. The log of a member that has signed at a later height is stale.
    pub fn checkpoint_after(self, height: u64) -> Option<Record> {
        let checkpoint = Checkpoint {
            height: height + 1,
            members: self.members,
            recent: self.mempool.recent().clone(),
            last_signed: Some(SignPosition::end_of(height)),
            proofs: Vec::new(),
        };
        (self.last == height).then(|| Record(Stored::Checkpoint(Box::new(checkpoint))))
    }
}
