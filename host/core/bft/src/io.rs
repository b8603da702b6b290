//! A replica's interface: configuration, log records, effects and errors.

use std::time::Duration;

use bytes::Bytes;
use quorate_proof::council::{Certificate, Evidence, Signer, Statement, Step, VoteKey};
use quorate_proof::decision::Decision;
use quorate_proof::members::Members;
use quorate_types::Digest;
use serde::{Deserialize, Serialize};

use crate::batch::Lately;
use crate::message::Message;
use crate::rules::{Clock, Fed};

/// A replica's timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// Proposal timeout in the first round.
    pub propose: Duration,
    /// Timeout for the remaining votes in the first round.
    pub vote: Duration,
    /// Increase of both timeouts per round.
    pub more: Duration,
    /// Interval between status messages.
    pub status: Duration,
}

impl Default for Pace {
    /// Timeouts for a local network.
    fn default() -> Self {
        let [propose, vote, more, status] = [100, 50, 50, 100].map(Duration::from_millis);
        Self { propose, vote, more, status }
    }
}

impl Pace {
    pub(crate) fn span(&self, clock: Clock) -> Duration {
        let first = match clock.step {
            Step::Propose => self.propose,
            Step::Prevote | Step::Precommit => self.vote,
        };
        first + self.more * clock.round.min(100)
    }
}

/// Injected bugs that the test harness must find. All are off in production.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// A quorum is only f + 1 members.
    pub quorum_small: bool,
    /// A vote is sent before it is durable.
    pub votes_early: bool,
    /// A restart recovers the member's own votes but not its lock.
    pub lock_forgotten: bool,
    /// Signatures are not verified.
    pub signatures_unchecked: bool,
    /// A peer's decision is adopted without checking its certificate.
    pub certificate_unchecked: bool,
    /// A peer's decision is adopted without checking its body.
    pub content_unchecked: bool,
    /// Every proposal counts as valid.
    pub unsound_taken: bool,
    /// A decided command can be decided again.
    pub decided_forgotten: bool,
    /// A duplicate statement counts as equivocation.
    pub evidence_of_one: bool,
    /// A decision is reported before this member's vote for it is durable.
    pub told_early: bool,
    /// Lagging members get no catch-up messages.
    pub late_untold: bool,
}

/// A replica's configuration. A replica whose key is not in the validator set only follows.
#[derive(Clone, Debug)]
pub struct Config {
    /// The genesis validator set.
    pub members: Members,
    /// The replica's signing key.
    pub signer: Signer,
    /// The last position signed with this key, from `Effect::Log`. Stored with the key, not the
    /// log.
    pub guard: Option<Mark>,
    /// The timeouts.
    pub pace: Pace,
    /// Heights between log checkpoints, and the number of decisions cached for lagging members.
    pub window: u64,
    /// Injected bugs.
    pub faults: Faults,
}

/// The position of a signed statement. A member signs once per step, and never for an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mark {
    /// The height.
    pub height: u64,
    /// The round.
    pub round: u32,
    /// The step.
    pub step: Step,
}

impl From<&Statement> for Mark {
    fn from(said: &Statement) -> Self {
        Self { height: said.height, round: said.round, step: said.step }
    }
}

/// A write-ahead log record. Replaying the records in order restores the replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record(pub(crate) Kept);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kept {
    Body(Bytes),
    Fed(Fed),
    Decided(Decision),
    /// A decision whose body is in an earlier record.
    Ended(Certificate),
    Lie(Evidence),
    Summary(Box<Summary>),
}

/// The state produced by all earlier records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Summary {
    /// The next height to decide.
    pub(crate) height: u64,
    pub(crate) members: Members,
    pub(crate) lately: Lately,
    pub(crate) said: Option<Mark>,
    /// Evidence of equivocation in this epoch.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) lies: Vec<Evidence>,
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
        mark: Option<Mark>,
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
        amends: bool,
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
        liar: VoteKey,
        /// The proof, valid only in its own epoch.
        evidence: Evidence,
    },
}

/// The reason that a command was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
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
pub enum BadLog {
    /// Replay does not reproduce the record with this number.
    #[error("council log record {0} is inconsistent with earlier records; rejoin under a new key")]
    Differs(u64),
    /// The log is behind the key's last-signed position.
    #[error(
        "the council log is an old copy or is truncated: it lacks votes that this member signed, so \
         voting could equivocate; rejoin under a new key"
    )]
    Old,
}
