//! Snapshot transfers, on the receiving and the sending replica. Neither holds a snapshot's encoded
//! body in memory: the sender reads it from its file, and the receiver decodes it as it arrives.

pub(crate) mod decode;
pub(crate) mod receive;
pub(crate) mod send;

use quorate_ledger::{Ledger, RestoreError};

use self::send::OutgoingBody;

/// A snapshot's content, as it passes through openraft.
pub(crate) enum SnapshotBody {
    /// A routine snapshot, whose content openraft does not need.
    Stored,
    Outgoing(OutgoingBody),
    Received(Result<Box<Ledger>, RestoreError>),
}
