//! Byzantine fault-tolerant consensus for a council: N members agree on a sequence of decisions
//! while up to f = ⌊(N−1)/3⌋ of them behave arbitrarily.
//!
//! **Protocol.** Each height runs Tendermint (Buchman, Kwon, Milosevic 2018), using malachite's
//! voting rules (`malachite`). `replica` adds the rest: building and validating proposals,
//! signature checks, the write-ahead log, retransmission and catch-up.
//!
//! **Differences from the paper.** Values are digests, and a member votes only for a body that it
//! holds. An idle council does not vote. A re-proposal carries its prevote quorum, because a
//! Byzantine member may have sent each peer a different vote. Members exchange `Status` while a
//! height is open, so that whatever one honest member receives reaches all, as the paper assumes.
//!
//! **Safety.** A decision is a quorum of precommits in one round, and any two quorums share an
//! honest member. That member precommits once per round, and then prevotes no other value until a
//! quorum has. To survive restarts, every input to the rules is logged before its consequences are
//! sent, and is replayed. The last-signed position is also stored with the key, and a member whose
//! log is behind that position does not vote.
//!
//! **Reconfiguration** is a decision that takes effect at the next height (see the `signing`
//! crate). Each height therefore has one validator set, to which the argument above applies.
//!
//! **No I/O.** The crate has no clock, entropy or network. The caller supplies the time and
//! authenticates senders. No vote is sent before it is durable.

#![forbid(unsafe_code)]

mod batch;
mod byzantine;
mod digest_map;
mod faults;
mod history;
mod io;
mod keys;
mod malachite;
mod message;
mod replica;
mod vote_set;

pub use batch::COMMAND_BYTES_MAX;
pub use byzantine::Byzantine;
pub use faults::{Bugs, Faults};
pub use history::History;
pub use io::{Config, Effect, Record, RestoreError, SignPosition, SubmitError, Timeouts};
pub use malachite::Timer;
pub use message::{Message, Status};
pub use quorate_signing::decision::{BATCH_BYTES_MAX, Decision};
pub use quorate_signing::members::{
    Authorization, ChainError, Change, Genesis, GenesisError, Members, Reconfiguration,
    ReconfigureError, SIZES,
};
pub use replica::Replica;
