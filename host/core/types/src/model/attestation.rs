//! Attested results. A task that must tolerate Byzantine nodes runs on several nodes. Each node
//! signs its result, and the ledger compares the results.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::tolerant::tolerant_in_responses;
use crate::id::{AgentId, Digest, NodeId, Token};
use crate::task::Payload;

/// The node that must sign the result of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
#[schemars(!remote)]
pub struct Attester {
    /// The node.
    pub node: NodeId,
    /// The node's ed25519 public key, from which its peer id is derived.
    pub key: Digest,
}

tolerant_in_responses!(Attester);

/// The result of one attempt, signed by the node that ran it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
#[schemars(!remote)]
pub struct Attestation {
    /// The node that signed.
    pub witness: Attester,
    /// The agent that produced the result.
    pub agent: AgentId,
    /// The token of the attempt's lease.
    pub token: Token,
    /// The digest of the task's spec, including its input.
    pub spec: Digest,
    /// The digest of the result.
    pub result: Digest,
    /// An ed25519 signature (RFC 8032): R, then S.
    pub signature: [Digest; 2],
}

tolerant_in_responses!(Attestation);

/// The outcome of an attempt.
pub type AttemptResult = Result<Payload, AttemptFailure>;

/// A failed attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AttemptFailure {
    /// The error message.
    pub error: String,
    /// Whether a retry may succeed.
    pub retry: bool,
}

impl Payload {
    /// The digest by which results are compared: the SHA-256 of inline content, or for a blob the
    /// SHA-256 of its digest followed by its length (u64, big-endian).
    pub fn digest(&self) -> Digest {
        match self {
            Self::Inline(bytes) => Digest::of(bytes),
            Self::Blob { digest, size } => {
                Digest::of(&[&digest.0[..], &size.to_be_bytes()].concat())
            }
        }
    }
}
