//! Every blob frame keeps the encoding of its frozen sample.

use quorate_types::{Digest, cbor};

use super::{FRAME_VERSION, Frame};
use crate::samples::{check, variants, wrap};

#[test]
fn frames_match_frozen_samples() {
    let (id, digest) = (1000, Digest([0xd1; 32]));
    let frames = variants!(Frame;
        "get" => Get { id, digest, offset: 65_536 },
        "part" => Part { id, total: 100_000, bytes: "data".into() },
        "absent" => Absent { id },
        "offer" => Offer { id, digest, total: 100_000, inline: None },
        "offer-inline" => Offer { id, digest, total: 4, inline: Some("data".into()) },
        "stored" => Stored { id },
        "rejected" => Refused { id, reason: "why".into() },
    );
    let frames = wrap("blob", frames, |frame| (FRAME_VERSION, frame));
    check("blob-frames", &frames, cbor::encode, |frame| {
        cbor::decode(frame, frame.len()).expect("a frame")
    });
}
