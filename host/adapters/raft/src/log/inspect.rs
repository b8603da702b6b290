//! Decodes and builds log records without exposing openraft's types, for offline tools that inspect
//! or create a data directory.

use std::collections::BTreeSet;

use bytes::Bytes;
use openraft::EntryPayload;
use quorate_types::{Index, NodeId, Term};

use crate::log::record;
use crate::types::{Membership, StoredMembership, Vote, index_of, log_id};

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEntry {
    /// A command, as the ledger encoded it.
    Command(Bytes),
    /// The no-op entry that starts a leader's term.
    Blank,
    /// One voter set, or two during joint consensus.
    Voters(Vec<Vec<NodeId>>),
}

/// Decodes an entry's payload.
pub fn log_entry(payload: Bytes) -> Result<LogEntry, String> {
    let payload = record::decode_payload(payload).map_err(|error| error.to_string())?;
    Ok(match payload {
        EntryPayload::Blank => LogEntry::Blank,
        EntryPayload::Normal(framed) => LogEntry::Command(framed.0.slice(record::HEAD_BYTES..)),
        EntryPayload::Membership(membership) => {
            let set = |voters: &BTreeSet<u64>| voters.iter().copied().map(NodeId).collect();
            LogEntry::Voters(membership.get_joint_config().iter().map(set).collect())
        }
    })
}

/// Decodes a vote: the term, the candidate, and whether the candidate is known to have won.
pub fn log_vote(record: &[u8]) -> Result<(Term, NodeId, bool), String> {
    let vote = record::decode_vote(record).map_err(|error| error.to_string())?;
    Ok((Term(vote.leader_id.term), NodeId(vote.leader_id.voted_for), vote.committed))
}

/// Decodes a commit record into the last index known to be committed.
pub fn log_committed(record: &[u8]) -> Result<Index, String> {
    let committed = record::decode_committed(record).map_err(|error| error.to_string())?;
    Ok(index_of(committed.index))
}

/// Decodes a snapshot's voters, including both sets during joint consensus.
pub fn snapshot_voters(membership: &[u8]) -> Result<Vec<NodeId>, String> {
    let stored = record::decode_membership(membership).map_err(|error| error.to_string())?;
    Ok(stored.membership().voter_ids().map(NodeId).collect())
}

/// Encodes the membership of a snapshot that bootstraps a group of `voters` at this position.
pub fn bootstrap_membership(voters: &BTreeSet<NodeId>, index: Index, term: Term) -> Bytes {
    let voters: BTreeSet<u64> = voters.iter().map(|voter| voter.0).collect();
    let membership = Membership::new_with_defaults(vec![voters], []);
    record::encode_membership(&StoredMembership::new(log_id(index, term), membership))
}

/// Encodes a commit record for this position; `None` for index 0.
pub fn committed_mark(index: Index, term: Term) -> Option<Bytes> {
    log_id(index, term).map(|id| record::encode_committed(&id))
}

/// Encodes an uncommitted vote of `node` for itself, so that it grants no other vote in `term`.
pub fn self_vote(term: Term, node: NodeId) -> Bytes {
    record::encode_vote(&Vote::new(term.0, node.0))
}
