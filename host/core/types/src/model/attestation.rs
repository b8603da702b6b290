//! What nodes say of a task whose results are compared.

use serde::{Deserialize, Serialize};

use crate::id::{AgentId, Digest, NodeId, Token};
use crate::task::Payload;

/// The node that has to sign what comes of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Witness {
    /// The node.
    pub node: NodeId,
    /// Its ed25519 public key, of which its peer id is made.
    pub key: Digest,
}

/// What the agent of one node has found, with that node's word for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Finding {
    /// Whose word it is.
    pub witness: Witness,
    /// Who found it.
    pub agent: AgentId,
    /// Under which lease.
    pub token: Token,
    /// The digest of the task's description, its input included.
    pub spec: Digest,
    /// The digest of the result.
    pub result: Digest,
    /// An ed25519 signature (RFC 8032): R, then S.
    pub signature: [Digest; 2],
}

/// How an attempt ended.
pub type Found = Result<Payload, Failure>;

/// Why an attempt has no result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Failure {
    /// For people.
    pub error: String,
    /// Whether another attempt makes sense.
    pub retry: bool,
}

impl Payload {
    /// What two equal payloads have in common, and no others: the SHA-256 of inline content; of a blob that
    /// of its SHA-256 and its length (u64, big-endian).
    pub fn digest(&self) -> Digest {
        match self {
            Self::Inline(bytes) => Digest::of(bytes),
            Self::Blob { digest, size } => {
                Digest::of(&[&digest.0[..], &size.to_be_bytes()].concat())
            }
        }
    }
}
