//! The relay's frames, whose format [`super`] specifies.

use bytes::Bytes;
use quorate_types::NodeId;

/// Magic prefix and version.
const MAGIC: [u8; 4] = *b"via1";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Frame {
    /// Asks a server to pass a frame to this node.
    To(NodeId, Bytes),
    /// A frame that a server passes on from this node.
    From(NodeId, Bytes),
    /// Keeps a relayed path open, and shows that the sender has restarted.
    Greeting { boot: u64, is_needed: bool },
}

impl Frame {
    pub(super) fn encode(&self) -> Bytes {
        let (kind, number, rest): (u8, u64, &[u8]) = match self {
            Self::To(node, frame) => (b'>', node.0, &frame[..]),
            Self::From(node, frame) => (b'<', node.0, &frame[..]),
            Self::Greeting { boot, is_needed: true } => (b'!', *boot, &[1]),
            Self::Greeting { boot, is_needed: false } => (b'!', *boot, &[0]),
        };
        [&MAGIC[..], &[kind], &number.to_be_bytes(), rest].concat().into()
    }

    /// Returns `None` for a frame of another protocol.
    pub(super) fn decode(frame: &Bytes) -> Option<Self> {
        let (kind, rest) = frame.strip_prefix(&MAGIC)?.split_first()?;
        let (number, rest) = rest.split_first_chunk()?;
        let number = u64::from_be_bytes(*number);
        match kind {
            b'>' => Some(Self::To(NodeId(number), frame.slice_ref(rest))),
            b'<' => Some(Self::From(NodeId(number), frame.slice_ref(rest))),
            b'!' => Some(Self::Greeting { boot: number, is_needed: *rest.first()? != 0 }),
            _unknown => None,
        }
    }
}

#[cfg(test)]
mod compat_tests {
    use super::*;
    use crate::samples::{check, variants};

    #[test]
    fn frames_match_frozen_samples() {
        let frames = variants!(Frame;
            "to" => To(NodeId(7), "data".into()),
            "from" => From(NodeId(7), "data".into()),
            "greeting" => Greeting { boot: 1000, is_needed: true },
        );
        check("relay-frames", &frames, Frame::encode, |frame| {
            Frame::decode(&Bytes::from_static(frame)).expect("a frame")
        });
    }
}
