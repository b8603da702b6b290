//! A replica's interface: configuration, log records, effects and errors.

use std::time::Duration;

use bytes::Bytes;
use quorate_signing::council::{Certificate, Evidence, Signer, Statement, Step, VoteKey};
use quorate_signing::decision::Decision;
use quorate_signing::members::Members;
use quorate_types::Digest;
use serde::{Deserialize, Serialize};

use crate::batch::Recent;
use crate::faults::Faults;
use crate::malachite::{RuleInput, Timer};
use crate::message::Message;

/// A replica's timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// Proposal timeout in the first round.
    pub propose: Duration,
    /// Timeout for the remaining votes in the first round.
    pub vote: Duration,
    /// Increase of both timeouts per round.
    pub increment: Duration,
    /// Interval between status messages.
    pub status: Duration,
}

impl Default for Timeouts {
    /// Timeouts for a local network.
    fn default() -> Self {
        let [propose, vote, increment, status] = [100, 50, 50, 100].map(Duration::from_millis);
        Self { propose, vote, increment, status }
    }
}

impl Timeouts {
    pub(crate) fn duration(&self, timer: Timer) -> Duration {
        let first = match timer.step {
            Step::Propose => self.propose,
            Step::Prevote | Step::Precommit => self.vote,
        };
        first + self.increment * timer.round.min(100)
    }
}

/// A replica's configuration. A replica whose key is not in the validator set only follows.
#[derive(Clone, Debug)]
pub struct Config {
    /// The genesis validator set.
    pub members: Members,
    /// The replica's signing key.
    pub signer: Signer,
    /// The key's last signed position, from `Effect::Log`. Stored with the key, not the log.
    pub last_signed: Option<SignPosition>,
    /// The timeouts.
    pub timeouts: Timeouts,
    /// Heights between log checkpoints, and the number of decisions cached for lagging members.
    pub window: u64,
    /// Injected bugs.
    pub faults: Faults,
}

/// The position of a signed statement. A member signs once per step, and never for an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SignPosition {
    /// The height.
    pub height: u64,
    /// The round.
    pub round: u32,
    /// The step.
    pub step: Step,
}

impl From<&Statement> for SignPosition {
    fn from(stmt: &Statement) -> Self {
        Self { height: stmt.height, round: stmt.round, step: stmt.step }
    }
}

/// A write-ahead log record. Replaying the records in order restores the replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record(pub(crate) Stored);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stored {
    Body(Bytes),
    #[serde(rename = "Fed")]
    RuleInput(RuleInput),
    Decided(Decision),
    /// A decision whose body is in an earlier record.
    #[serde(rename = "Ended")]
    Committed(Certificate),
    #[serde(rename = "Lie")]
    Evidence(Evidence),
    #[serde(rename = "Summary")]
    Checkpoint(Box<Checkpoint>),
}

/// The state produced by all earlier records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Checkpoint {
    /// The next height to decide.
    pub(crate) height: u64,
    pub(crate) members: Members,
    #[serde(rename = "lately")]
    pub(crate) recent: Recent,
    #[serde(rename = "said")]
    pub(crate) last_signed: Option<SignPosition>,
    /// Evidence of equivocation in this epoch.
    #[serde(rename = "lies", default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) proofs: Vec<Evidence>,
}

/// An action for the caller to execute, in order. `after` is the number of the record, counted from
/// 1, that must be durable first.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum Effect {
    /// Append a record to the log.
    Log {
        /// The record.
        record: Record,
        /// The position that the record signs. The record counts as durable only once this has
        /// replaced the stored last-signed position. Write the record first: a log that is behind
        /// that position is treated as stale.
        mark: Option<SignPosition>,
    },
    /// Drop earlier records once record `before` is durable and its decisions are handled.
    Forget {
        /// The first record to retain.
        before: u64,
    },
    /// Send a message, best effort.
    Send {
        /// The recipient's key.
        to: VoteKey,
        /// The message.
        message: Message,
        /// The record that must be durable first.
        after: u64,
    },
    /// Report a final decision.
    Decided {
        /// The certificate and the body.
        decision: Decision,
        /// The SHA-256 of each command, in order.
        digests: Vec<Digest>,
        /// Whether the decision reconfigures the council.
        reconfigures: bool,
        /// The record that must be durable first.
        after: u64,
    },
    /// Send an archived decision, if there is one, to a lagging member as `Message::Decided`.
    Recall {
        /// The recipient's key.
        to: VoteKey,
        /// The height.
        height: u64,
    },
    /// Report an equivocation; repeated after a restart. If the culprit is this member, its log was
    /// lost or its key is in use elsewhere.
    Accuse {
        /// The equivocator's key.
        equivocator: VoteKey,
        /// The proof, valid only in its own epoch.
        evidence: Evidence,
    },
}

/// The reason that a command was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    /// The command exceeds the size limit.
    #[error(
        "command too large: {got} bytes, and the limit is {limit}; store it as a blob and propose its digest"
    )]
    TooLarge {
        /// The command's size in bytes.
        got: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The mempool is full.
    #[error("too many pending commands; retry shortly")]
    Busy,
}

/// A log that cannot be trusted. The member must not vote with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// Replay does not reproduce the record with this number.
    #[error("council log record {0} is inconsistent with earlier records; rejoin under a new key")]
    Inconsistent(u64),
    /// The log is behind the key's last-signed position.
    #[error(
        "the council log is an old copy or is truncated: it lacks votes that this member signed, so \
         voting could equivocate; rejoin under a new key"
    )]
    Stale,
}
