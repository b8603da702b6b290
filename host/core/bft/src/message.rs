//! Messages between council members.

use bytes::Bytes;
use quorate_signing::council::{Certificate, Evidence, Signed};
use quorate_signing::decision::Decision;
use quorate_signing::members::Reconfiguration;
use quorate_types::Digest;
use serde::{Deserialize, Serialize};

/// A member's progress, from which peers learn what to resend.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Status {
    /// The next height to decide.
    pub height: u64,
    /// Per round, bitmasks of the validators whose proposal, prevote and precommit were received.
    #[serde(rename = "heard")]
    pub received: Vec<(u32, [u32; 3])>,
    /// Bitmask of the validators known to have equivocated.
    #[serde(rename = "named", default, skip_serializing_if = "is_empty")]
    pub accused: u32,
}

/// Omits the field when empty, because older releases reject it.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde gives a reference")]
const fn is_empty(accused: &u32) -> bool {
    *accused == 0
}

/// A consensus message. The authenticated connection identifies the sender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Client commands, broadcast by the member that received them.
    Commands(Vec<Bytes>),
    /// An authorized reconfiguration to decide.
    #[serde(rename = "Amend")]
    Reconfigure(Reconfiguration),
    /// A proposal with its body. A proposal of a locked value includes the prevote quorum.
    Proposal {
        /// The signed proposal.
        signed: Signed,
        /// The encoded batch.
        body: Bytes,
        /// An earlier prevote quorum for the value.
        polka: Option<Certificate>,
    },
    /// A proposal without its commands, which were broadcast earlier. A member that lacks one sends
    /// its status and gets the full proposal.
    #[serde(rename = "Outline")]
    CompactProposal {
        /// The signed proposal.
        signed: Signed,
        /// The digests of the commands, in order.
        digests: Vec<Digest>,
        /// The batch's reconfiguration, if any.
        #[serde(rename = "amendment")]
        reconfiguration: Option<Box<Reconfiguration>>,
        /// An earlier prevote quorum for the value.
        polka: Option<Certificate>,
    },
    /// A vote.
    Vote(Signed),
    /// The sender's progress.
    Status(Status),
    /// A decision for a receiver that lags behind.
    Decided(Decision),
    /// Proof that a member signed two statements for one step.
    #[serde(rename = "Lie")]
    Evidence(Evidence),
}

impl Message {
    pub(crate) const fn height(&self) -> Option<u64> {
        match self {
            Self::Proposal { signed, .. }
            | Self::CompactProposal { signed, .. }
            | Self::Vote(signed) => Some(signed.statement.height),
            Self::Commands(_)
            | Self::Reconfigure(_)
            | Self::Status(_)
            | Self::Decided(_)
            | Self::Evidence(_) => None,
        }
    }
}
