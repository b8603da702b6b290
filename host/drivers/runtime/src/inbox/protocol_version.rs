//! Detects frames of another protocol version.
//!
//! Each protocol has its own version at the start of its frames. A mismatched frame is dropped, and
//! the mismatch is logged once per connection.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use quorate_types::{Lane, NodeId, cbor};

/// CBOR headers of arrays with two and three elements.
const PAIR: u8 = 0x82;
const TRIPLE: u8 = 0x83;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the peer uses protocol version {theirs} on lane {lane:?}, but this node uses version {own}; \
     upgrade the older binary (compare `quorate --version`)"
)]
pub(crate) struct VersionMismatch {
    lane: Lane,
    theirs: u16,
    own: u16,
}

/// The peers whose version mismatch has been logged.
#[derive(Debug, Default)]
pub(crate) struct VersionFilter(Mutex<BTreeSet<NodeId>>);

impl VersionFilter {
    /// Checks a frame's version. On a mismatch, also returns whether it is the peer's first.
    pub(crate) fn check(
        &self,
        from: NodeId,
        lane: Lane,
        frame: &[u8],
    ) -> Result<(), (VersionMismatch, bool)> {
        match versions(lane, frame) {
            Some((theirs, own)) if theirs != own => {
                let mut reported = self.0.lock();
                Err((VersionMismatch { lane, theirs, own }, reported.insert(from)))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Forgets a disconnected peer, which may return with another binary.
    pub(crate) fn forget(&self, peer: NodeId) {
        self.0.lock().remove(&peer);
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
    fn version_mismatch_is_reported_once_per_peer() {
        let filter = VersionFilter::default();
        let own = u8::try_from(quorate_raft::FRAME_VERSION).expect("fits");
        assert_eq!(filter.check(PEER, Lane::Vote, &log_frame(own)), Ok(()));
        let (error, is_new) =
            filter.check(PEER, Lane::Vote, &log_frame(own + 1)).expect_err("version mismatch");
        assert!(is_new);
        let message = error.to_string();
        for fragment in [
            format!("protocol version {}", own + 1),
            format!("this node uses version {own}"),
            "upgrade the older".to_owned(),
            "`quorate --version`".to_owned(),
        ] {
            assert!(message.contains(&fragment), "no `{fragment}` in: {message}");
        }
        let again = cbor::encode(&(FRAME_VERSION + 1, "of the kernel"));
        let (_, is_new) = filter.check(PEER, Lane::Control, &again).expect_err("version mismatch");
        assert!(!is_new, "one error per peer, on any lane");
        assert!(filter.check(NodeId(4), Lane::Control, &again).expect_err("version mismatch").1);
        filter.forget(PEER);
        assert!(filter.check(PEER, Lane::Control, &again).expect_err("version mismatch").1);
    }

    #[test]
    fn each_lane_checks_its_version_and_unversioned_frames_pass() {
        let filter = VersionFilter::default();
        for (lane, own, other) in [
            (Lane::Call, cbor::encode(&(FRAME_VERSION, 7)), cbor::encode(&(300, 7))),
            (Lane::Blob, cbor::encode(&(crate::blobs::FRAME_VERSION, 7)), cbor::encode(&(300, 7))),
            (Lane::Gossip, cbor::encode(&(9, GOSSIP_VERSION, 7)), cbor::encode(&(9, 300, 7))),
        ] {
            assert_eq!(filter.check(PEER, lane, &own), Ok(()), "{lane:?}");
            let (error, _) = filter.check(PEER, lane, &other).expect_err("version mismatch");
            assert_eq!((error.lane, error.theirs), (lane, 300));
            for nonsense in [&b""[..], b"fix1", &[0x82], &[0x82, 0xff], &[0x83, 1]] {
                assert_eq!(filter.check(PEER, lane, nonsense), Ok(()), "{nonsense:?}");
            }
        }
    }
}
