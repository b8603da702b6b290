//! Every Raft frame and log record keeps the encoding of its frozen sample.

#[path = "../../../../../tests/fixtures/samples.rs"]
mod samples;

use std::collections::BTreeMap;

use bytes::Bytes;
use openraft::EntryPayload;
use quorate_types::GroupId;

use self::samples::{Samples, check, variants, wrap};
use crate::log::record;
use crate::rpc::message::{
    Append, Appended, Ballot, Chunk, Frame, Message, Received, SnapshotHead, Transfer, Transferred,
    Voted,
};
use crate::types::{
    CommittedLeaderId, Entry, Framed, LeaderId, LogId, Membership, Payload, StoredMembership, Vote,
};

fn vote(term: u64) -> Vote {
    Vote { leader_id: LeaderId { term, voted_for: 3 }, committed: true }
}

fn log_id(index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(6), index)
}

/// A joint configuration with one learner.
fn membership() -> Membership {
    let nodes: BTreeMap<u64, ()> = (1..=5).map(|node| (node, ())).collect();
    Membership::new(vec![[1, 2, 3].into(), [1, 2, 4].into()], nodes).expect("all voters are nodes")
}

fn stored_membership() -> StoredMembership {
    StoredMembership::new(Some(log_id(40)), membership())
}

fn payloads() -> Samples<Payload> {
    variants!(EntryPayload;
        "blank" => Blank,
        "command" => Normal(Framed::command(b"command")),
        "membership" => Membership(membership()),
    )
}

#[test]
fn log_records_match_frozen_samples() {
    check("raft-entries", &payloads(), record::encode_payload, |bytes| {
        record::decode_payload(bytes.into()).expect("an entry")
    });
    check("raft-vote", &[("vote".into(), vote(7))], record::encode_vote, |bytes| {
        record::decode_vote(bytes).expect("a vote")
    });
    let committed = [("committed".into(), log_id(300))];
    check("raft-committed", &committed, record::encode_committed, |bytes| {
        record::decode_committed(bytes).expect("a log ID")
    });
    let applied = [("membership".into(), stored_membership())];
    check("raft-snapshot-membership", &applied, record::encode_membership, |bytes| {
        record::decode_membership(bytes).expect("a membership")
    });
}

#[test]
fn frames_match_frozen_samples() {
    let last = Some(log_id(300));
    let entry = |((_name, payload), index)| Entry { log_id: log_id(index), payload };
    let entries = payloads().into_iter().zip(301..).map(entry).collect();
    let head = Box::new(SnapshotHead { vote: vote(7), last, membership: stored_membership() });
    let chunk = |head, data| Chunk { transfer: 11, offset: 12, total: 13, head, data, sum: 14 };
    let mut messages = variants!(Message;
        "append" => Append(Append {
            vote: vote(7), prev: last, commit: Some(log_id(299)), entries,
        }),
        "heartbeat" => Append(Append { vote: vote(7), prev: None, commit: None, entries: vec![] }),
        "appended" => Appended(Appended::Upto(None)),
        "vote" => Vote(Ballot { vote: vote(7), last, transfer: true }),
        "pre-vote" => PreVote(Ballot { vote: vote(7), last, transfer: false }),
        "voted" => Voted(Voted { vote: vote(7), granted: true, last }),
        "transfer" => Transfer(Transfer { from: vote(7), to: 2, last }),
        "transferred" => Transferred(Transferred::NotFlushed { expected: None, actual: None }),
        "snapshot-head" => Chunk(chunk(Some(head), Bytes::new())),
        "snapshot-chunk" => Chunk(chunk(None, "data".into())),
        "received" => Received(Received::Upto(0)),
    );
    let appended = variants!(Appended;
        "all" => Whole,
        "partial" => Upto(last),
        "conflict" => Conflict,
        "higher-vote" => Higher(vote(8)),
    );
    let transferred = variants!(Transferred;
        "accepted" => Accepted,
        "vote-changed" => VoteChanged { expected: vote(7), actual: vote(8) },
        "not-flushed" => NotFlushed { expected: last, actual: Some(log_id(299)) },
    );
    let received = variants!(Received;
        "partial" => Upto(65_536),
        "installed" => Installed(vote(7)),
        "rejected" => Refused,
    );
    messages.extend(wrap("appended", appended, Message::Appended));
    messages.extend(wrap("transferred", transferred, Message::Transferred));
    messages.extend(wrap("received", received, Message::Received));
    let frames = wrap("raft", messages, |message| Frame { group: GroupId(2), id: 1000, message });
    check("raft-frames", &frames, Frame::encode, |bytes| {
        Frame::decode(&bytes.into()).expect("a frame")
    });
}
