//! A council's decision at one height: a batch of commands and the certificate that proves it.

use bytes::Bytes;
use quorate_types::{Digest, cbor};
use serde::{Deserialize, Serialize};

use crate::council::Certificate;
use crate::members::{ChainError, Members, Reconfiguration};

/// Maximum total size of a batch's commands, bytes. Every validator rejects a larger proposal.
pub const BATCH_BYTES_MAX: usize = 1 << 20;

/// The decided batch of one height, with its proof.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Decision {
    /// The proof.
    pub certificate: Certificate,
    /// A [`Batch`] in CBOR, whose SHA-256 is the certificate's value.
    pub body: Bytes,
}

/// An ordered list of commands, hash-chained to the previous batch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Batch {
    /// The SHA-256 of the previous batch; zeros for the first.
    pub parent: Digest,
    /// The commands, in order.
    pub commands: Vec<Bytes>,
    /// A reconfiguration that takes effect at the next height.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    #[serde(rename = "amendment")]
    pub reconfiguration: Option<Reconfiguration>,
}

impl Decision {
    /// The decided commands, in order.
    pub fn commands(&self) -> Vec<Bytes> {
        Batch::decode(&self.body).map(|batch| batch.commands).unwrap_or_default()
    }

    /// The reconfiguration decided with the commands, if any.
    pub fn reconfiguration(&self) -> Option<Reconfiguration> {
        Batch::decode(&self.body)?.reconfiguration
    }
}

impl Members {
    /// Verifies that these members made a decision, and returns the members after it. Applying
    /// every reconfiguring decision from the genesis on yields the members of any epoch.
    pub fn after(&self, decision: &Decision) -> Result<Self, ChainError> {
        let Decision { certificate, body } = decision;
        certificate.check(self.council())?;
        if certificate.value != Digest::of(body) {
            return Err(ChainError::Content);
        }
        // A batch that does not decode may hold a change that this binary does not know.
        match Batch::decode(body).ok_or(ChainError::Content)?.reconfiguration {
            Some(proposed) => self.reconfigured(&proposed).map_err(ChainError::Change),
            None => Ok(self.clone()),
        }
    }
}

impl Batch {
    /// Decodes a batch; `None` if the bytes are malformed or too large.
    pub fn decode(body: &[u8]) -> Option<Self> {
        // The factor of two allows for the CBOR headers of the list and of each command.
        cbor::decode(body, 2 * BATCH_BYTES_MAX).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_batch_decodes_and_oversized_batch_does_not() {
        let of = |count: usize, bytes: usize| {
            let commands = vec![vec![7; bytes].into(); count];
            cbor::encode(&Batch { commands, ..Batch::default() })
        };
        let small = of(BATCH_BYTES_MAX / 2, 2);
        assert_eq!(
            Batch::decode(&small).map(|batch| batch.commands.len()),
            Some(BATCH_BYTES_MAX / 2)
        );
        assert_eq!(Batch::decode(&of(1, 2 * BATCH_BYTES_MAX)), None);
    }
}
