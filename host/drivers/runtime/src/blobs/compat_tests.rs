//! Every blob frame keeps the encoding of its frozen sample.

use quorate_types::{Digest, Index, NodeId, cbor};

use super::frame::{Comparison, FRAME_VERSION, Frame, Precedents, Step, StepStatus, SyncReport};
use crate::samples::{check, variants, wrap};

#[test]
fn frames_match_frozen_samples() {
    let (id, digest) = (1000, Digest([0xd1; 32]));
    let nodes = || [NodeId(1), NodeId(3)].into();
    let precedents = || Precedents { positions: vec![Index(70)], uploads: [8, 9].into() };
    let report = SyncReport { sources: nodes(), unavailable: 2, error: Some("why".into()) };
    let frames = variants!(Frame;
        "get" => Get { id, digest, offset: 65_536 },
        "part" => Part { id, total: 100_000, bytes: "data".into() },
        "absent" => Absent { id },
        "offer" => Offer { id, digest, total: 100_000, inline: None, upload: None },
        "offer-inline" => Offer { id, digest, total: 4, inline: Some("data".into()), upload: None },
        "offer-upload" => Offer { id, digest, total: 100_000, inline: None, upload: Some(9) },
        "stored" => Stored { id, precedents: None },
        "stored-upload" => Stored { id, precedents: Some(precedents()) },
        "settle" => Settle { digest, upload: 9, precedents: precedents() },
        "marked" => Marked { id, uploads: [(digest, vec![8, 9])].into() },
        "rejected" => Refused { id, reason: "why".into() },
        "hello" => Hello { id },
        "get-voters" => GetVoters { id },
        "voters" => Voters { id, sets: vec![nodes()] },
        "list" => List { id, folder: 0xd1 },
        "listed" => Listed { id, digests: vec![digest], next: Some(0xd2) },
        "fetch" => Fetch { id, digests: vec![digest] },
        "fetched" => Fetched { id, answered: 2, found: vec![(digest, Some("data".into()))] },
        "sync" => Sync { id, run: Some(4) },
        "syncing" => Syncing { id, run: 4, left: 100 },
        "synced" => Synced { id, report },
        "list-marked" => ListMarked { id, after: Some(digest) },
        "compare-marks" => CompareMarks { id, uploads: [(digest, vec![8, 9])].into() },
        "compared" => Compared {
            id,
            comparison: Comparison { counted: vec![Index(60)], used: [7].into(), settled: precedents() },
        },
        "compact" => Compact { id, run: 4, step: Step::Select },
        "compacting" => Compacting {
            id,
            status: StepStatus::Erased { blobs_deleted: 2, uploads_kept: 1 },
        },
    );
    let frames = wrap("blob", frames, |frame| (FRAME_VERSION, frame));
    check("blob-frames", &frames, cbor::encode, |frame| {
        cbor::decode(frame, frame.len()).expect("a frame")
    });
}
