//! Every repair frame keeps the encoding of its frozen sample.

use quorate_types::{Era, GroupId, Index, NodeId, Term};

use super::{Entry, Piece, Side, Standing, Word};
use crate::samples::{check, variants};

#[test]
fn frames_match_frozen_samples() {
    let (group, index, term, offset) = (GroupId(2), Index(301), Term(7), 65_536);
    let after = Some((Index(300), Term(6)));
    let cluster = Side { cluster: "prod".into(), era: Some(Era { number: 2, mark: 99 }) };
    let purged = Some((Index(100), Term(5)));
    let status = Standing { group, term, last: after, purged, voters: vec![NodeId(3)] };
    let entry = Entry { index, term, payload: "entry".into() };
    let membership = "membership".into();
    let piece = Piece { index, term, membership, total: 100_000, offset, bytes: "data".into() };
    let frames = variants!(Word;
        "status-request" => Ask,
        "status" => Stand(cluster, vec![status]),
        "entries-request" => WantEntries { group, after },
        "entries" => Entries { group, after, found: Some(vec![entry]) },
        "snapshot-request" => WantSnapshot { group, offset },
        "snapshot" => Snapshot { group, offset, found: Some(piece) },
        "take-snapshot" => WantReach { group, index },
    );
    check("repair-frames", &frames, Word::write, |frame| Word::read(frame).expect("a frame"));
}
