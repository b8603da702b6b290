//! openraft's type configuration, written out because `declare_raft_types!` cannot be generic over
//! the runtime. Stored and transmitted types stay concrete, so a log written on tokio is readable
//! in simulation and vice versa.

use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use openraft::impls::{BoxedErrorSource, InlineBatch, OneshotResponder};
use openraft::vote::leader_id_std;
use openraft::{ChangeMembers, EntryPayload, OptionalSend, RaftTypeConfig};
use openraft_rt::{AsyncRuntime, Mpsc, Oneshot};
use quorate_ledger::Outcome;
use quorate_types::{Index, NodeId, Term};

use crate::snapshot::SnapshotBody;

/// One leader per term (Raft paper, 5.2); openraft's default would allow several.
pub(crate) type LeaderId = leader_id_std::LeaderId<u64, u64>;
pub(crate) type CommittedLeaderId = leader_id_std::CommittedLeaderId<u64>;
pub(crate) type Vote = openraft::Vote<LeaderId>;
pub(crate) type LogId = openraft::LogId<CommittedLeaderId>;
pub(crate) type Payload = EntryPayload<Framed, Membership>;
pub(crate) type Entry = openraft::Entry<CommittedLeaderId, Payload>;
pub(crate) type Membership = openraft::Membership<u64, ()>;
pub(crate) type StoredMembership = openraft::StoredMembership<CommittedLeaderId, Membership>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<CommittedLeaderId, Membership>;
pub(crate) type Snapshot = openraft::Snapshot<CommittedLeaderId, Membership, SnapshotBody>;

pub(crate) type OneshotTx<RT, T> = <<RT as AsyncRuntime>::Oneshot as Oneshot>::Sender<T>;
pub(crate) type OneshotRx<RT, T> = <<RT as AsyncRuntime>::Oneshot as Oneshot>::Receiver<T>;
pub(crate) type MpscTx<RT, T> = <<RT as AsyncRuntime>::Mpsc as Mpsc>::Sender<T>;
pub(crate) type MpscRx<RT, T> = <<RT as AsyncRuntime>::Mpsc as Mpsc>::Receiver<T>;

/// A command in record form: a two-byte header, then the ledger's entry. Framed once, when
/// proposed, so that the log, the network and the state machine share one allocation.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Framed(pub(crate) Bytes);

impl fmt::Debug for Framed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for Framed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The type configuration. No `RT` value is stored, so the trait bounds hold for any `RT`.
pub(crate) struct Tc<RT>(PhantomData<fn() -> RT>);

impl<RT> fmt::Debug for Tc<RT> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tc")
    }
}

impl<RT> Clone for Tc<RT> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<RT> Copy for Tc<RT> {}

impl<RT> Default for Tc<RT> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<RT> PartialEq for Tc<RT> {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

impl<RT> Eq for Tc<RT> {}

impl<RT> PartialOrd for Tc<RT> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<RT> Ord for Tc<RT> {
    fn cmp(&self, _other: &Self) -> Ordering {
        Ordering::Equal
    }
}

impl<RT: AsyncRuntime> RaftTypeConfig for Tc<RT> {
    type D = Framed;
    /// Blank and membership entries have no outcome.
    type R = Option<Outcome>;
    type NodeId = u64;
    /// Addresses belong to the transport.
    type Node = ();
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = ChangeMembers<u64, ()>;
    type Payload = Payload;
    type Entry = Entry;
    type AsyncRuntime = RT;
    type Responder<T>
        = OneshotResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

/// openraft numbers entries from 0; the rest of the workspace counts from 1, and 0 means none.
pub(crate) fn index_of(theirs: u64) -> Index {
    Index(theirs + 1)
}

pub(crate) fn index_or_none(id: Option<&LogId>) -> Index {
    id.map_or(Index(0), |id| index_of(id.index))
}

/// Converts an index and term to openraft's log id; `None` for index 0.
pub(crate) fn log_id(index: Index, term: Term) -> Option<LogId> {
    let theirs = index.0.checked_sub(1)?;
    Some(LogId::new(CommittedLeaderId::new(term.0), theirs))
}

pub(crate) fn term_of(id: &LogId) -> Term {
    Term(id.leader_id.term)
}

/// The leader named by a committed vote.
pub(crate) fn leader_of(vote: &Vote) -> Option<NodeId> {
    vote.committed.then_some(NodeId(vote.leader_id.voted_for))
}
