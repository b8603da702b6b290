//! The validator set of each past height, proven from the genesis.
//!
//! The height selects the set. The epoch that a certificate names cannot, because the keys of
//! former members may have leaked, and a quorum of them could sign any later height.

use quorate_bft::{Decision, Members};
use quorate_signing::council::Council;
use quorate_types::Digest;

pub(crate) struct Epochs {
    /// The last height and the validators of each epoch that has ended, in order.
    ended: Vec<(u64, Council)>,
    newest: Members,
    /// The last height whose epoch is known. Later ones may belong to epochs after `newest`.
    known_upto: u64,
}

impl Epochs {
    pub(crate) const fn new(genesis: Members) -> Self {
        Self { ended: Vec::new(), newest: genesis, known_upto: 1 }
    }

    pub(crate) const fn newest(&self) -> u64 {
        self.newest.council().epoch
    }

    pub(crate) const fn known_upto(&self) -> u64 {
        self.known_upto
    }

    /// Records that no height up to `height` belongs to an epoch after the newest.
    pub(crate) fn extend_to(&mut self, height: u64) {
        self.known_upto = self.known_upto.max(height);
    }

    /// Starts the next epoch and returns true, if `decision` is a valid end of the newest.
    pub(crate) fn advance(&mut self, decision: &Decision) -> bool {
        // This check is far cheaper than that of the signatures.
        if decision.reconfiguration().is_none() {
            return false;
        }
        let Ok(next) = self.newest.after(decision) else { return false };

        let height = decision.certificate.height;
        self.ended.push((height, self.newest.council().clone()));
        self.newest = next;
        self.known_upto = height + 1;
        true
    }

    /// Whether a quorum of the validators of its height has signed `decision`.
    pub(crate) fn verify(&self, Decision { certificate, body }: &Decision) -> bool {
        let epoch = self.ended.partition_point(|(last, _council)| *last < certificate.height);
        let council = self.ended.get(epoch).map_or(self.newest.council(), |(_last, it)| it);

        certificate.height <= self.known_upto
            && certificate.value == Digest::of(body)
            && certificate.check(council).is_ok()
    }
}
