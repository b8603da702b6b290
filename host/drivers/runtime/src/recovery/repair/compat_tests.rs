//! Every repair frame keeps the encoding of its frozen sample.

use quorate_types::{Generation, GroupId, Index, NodeId, Term};

use super::{ClusterIdentity, Entry, LogStatus, RepairMessage, SnapshotChunk};
use crate::samples::{check, variants};

#[test]
fn frames_match_frozen_samples() {
    let (group, index, term, offset) = (GroupId(2), Index(301), Term(7), 65_536);
    let after = Some((Index(300), Term(6)));
    let cluster = ClusterIdentity {
        cluster: "prod".into(),
        generation: Some(Generation { number: 2, nonce: 99 }),
    };
    let purged = Some((Index(100), Term(5)));
    let status = LogStatus { group, term, last: after, purged, voters: vec![NodeId(3)] };
    let entry = Entry { index, term, payload: "entry".into() };
    let membership = "membership".into();
    let chunk =
        SnapshotChunk { index, term, membership, total: 100_000, offset, bytes: "data".into() };
    let frames = variants!(RepairMessage;
        "status-request" => StatusRequest,
        "status" => Status(cluster, vec![status]),
        "entries-request" => EntriesRequest { group, after },
        "entries" => Entries { group, after, found: Some(vec![entry]) },
        "snapshot-request" => SnapshotRequest { group, offset },
        "snapshot" => Snapshot { group, offset, found: Some(chunk) },
        "take-snapshot" => TakeSnapshot { group, index },
    );
    check("repair-frames", &frames, RepairMessage::write, |frame| {
        RepairMessage::read(frame).expect("a frame")
    });
}
