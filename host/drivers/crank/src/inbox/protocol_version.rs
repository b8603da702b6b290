//! Detects frames of another protocol version.
//!
//! Each protocol has its own version at the start of its frames. A mismatched frame is dropped, and
//! the mismatch is logged once per connection.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use quorate_types::{Lane, NodeId, cbor};

/// CBOR headers of arrays with two and three elements.
const PAIR: u8 = 0x82;
const TRIPLE: u8 = 0x83;

/// A protocol version mismatch between a peer and this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the peer uses protocol version {theirs} on lane {lane:?}, but this node uses version {own}; \
     upgrade the older binary (compare `quorate --version`)"
)]
pub(crate) struct OtherVersion {
    lane: Lane,
    theirs: u16,
    own: u16,
}

/// The peers whose version mismatch has been logged.
#[derive(Debug, Default)]
pub(crate) struct Dialects(Mutex<BTreeSet<NodeId>>);

impl Dialects {
    /// Checks a frame's version. On a mismatch, also returns whether it is the peer's first.
    pub(crate) fn judge(
        &self,
        from: NodeId,
        lane: Lane,
        frame: &[u8],
    ) -> Result<(), (OtherVersion, bool)> {
        match versions(lane, frame) {
            Some((theirs, own)) if theirs != own => {
                let mut told = self.0.lock().unwrap_or_else(PoisonError::into_inner);
                Err((OtherVersion { lane, theirs, own }, told.insert(from)))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Forgets a disconnected peer, which may return with another binary.
    pub(crate) fn forget(&self, peer: NodeId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&peer);
    }
}

/// Returns the frame's version and this node's, or `None` if the frame has no version header.
fn versions(lane: Lane, frame: &[u8]) -> Option<(u16, u16)> {
    let (theirs, own) = match lane {
        Lane::Append | Lane::Vote | Lane::Snapshot => {
            (quorate_raft::version_of(frame), quorate_raft::FRAME_VERSION)
        }
        Lane::Call | Lane::Control => (first_of(PAIR, frame, 1), quorate_kernel::FRAME_VERSION),
        Lane::Blob => (first_of(PAIR, frame, 1), crate::blobs::FRAME_VERSION),
        // The message kind precedes the version.
        Lane::Gossip => (first_of(TRIPLE, frame, 2), quorate_kernel::GOSSIP_VERSION),
    };
    Some((theirs?, own))
}

/// Decodes the first `count` numbers of an array that starts with `head`, and returns the last.
fn first_of(head: u8, frame: &[u8], count: usize) -> Option<u16> {
    let mut rest = frame.strip_prefix(&[head])?;
    let mut last = None;
    for _ in 0..count {
        last = Some(cbor::decode_first::<u16>(&mut rest).ok()?);
    }
    last
}

#[cfg(test)]
mod tests {
    use quorate_kernel::{FRAME_VERSION, GOSSIP_VERSION};

    use super::*;

    const PEER: NodeId = NodeId(3);

    /// A Raft frame: kind, version, group, id, body.
    fn log_frame(version: u8) -> Vec<u8> {
        vec![0xa5, 0, 2, 1, version, 2, 0, 3, 7, 4, 0x80]
    }

    #[test]
    fn another_version_is_told_once_a_peer_with_both_and_what_to_do() {
        let dialects = Dialects::default();
        let own = u8::try_from(quorate_raft::FRAME_VERSION).expect("small");
        assert_eq!(dialects.judge(PEER, Lane::Vote, &log_frame(own)), Ok(()));
        let (error, is_news) =
            dialects.judge(PEER, Lane::Vote, &log_frame(own + 1)).expect_err("another");
        assert!(is_news);
        let said = error.to_string();
        for words in [
            format!("protocol version {}", own + 1),
            format!("this node uses version {own}"),
            "upgrade the older".to_owned(),
            "`quorate --version`".to_owned(),
        ] {
            assert!(said.contains(&words), "no `{words}` in: {said}");
        }
        let again = cbor::encode(&(FRAME_VERSION + 1, "of the kernel"));
        let (_, is_news) = dialects.judge(PEER, Lane::Control, &again).expect_err("another");
        assert!(!is_news, "one error per peer, on any lane");
        assert!(dialects.judge(NodeId(4), Lane::Control, &again).expect_err("another").1);
        dialects.forget(PEER);
        assert!(dialects.judge(PEER, Lane::Control, &again).expect_err("another").1);
    }

    #[test]
    fn each_lane_has_its_version_and_what_has_none_is_left_to_its_room() {
        let dialects = Dialects::default();
        for (lane, own, other) in [
            (Lane::Call, cbor::encode(&(FRAME_VERSION, 7)), cbor::encode(&(300, 7))),
            (Lane::Blob, cbor::encode(&(crate::blobs::FRAME_VERSION, 7)), cbor::encode(&(300, 7))),
            (Lane::Gossip, cbor::encode(&(9, GOSSIP_VERSION, 7)), cbor::encode(&(9, 300, 7))),
        ] {
            assert_eq!(dialects.judge(PEER, lane, &own), Ok(()), "{lane:?}");
            let (error, _) = dialects.judge(PEER, lane, &other).expect_err("another");
            assert_eq!((error.lane, error.theirs), (lane, 300));
            for nonsense in [&b""[..], b"fix1", &[0x82], &[0x82, 0xff], &[0x83, 1]] {
                assert_eq!(dialects.judge(PEER, lane, nonsense), Ok(()), "{nonsense:?}");
            }
        }
    }
}
