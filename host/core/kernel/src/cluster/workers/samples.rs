//! Frames whose encoding the compatibility tests freeze.

use quorate_types::AgentId;

use super::*;
use crate::frame::Fetch;

impl MirrorFrame {
    /// One frame of each kind but the ping. The part holds a whole update.
    pub(crate) fn samples() -> Vec<(String, Self)> {
        let (index, time, node, bytes) = (Index(9), Time(7), NodeId(2), Bytes::from("bytes"));
        let fetch = Fetch {
            session: 1,
            sequence: 2,
            indexes: vec![index],
            has_system: true,
            barrier: 3,
            polling: vec![AgentId(4)],
            guests: vec![AgentId(5)],
        };
        let update = Update {
            positions: vec![(index, time, index)],
            leaders: vec![GroupLeader { leader: Some(node), term: Term(3), voters: vec![node] }],
            snapshot: Some(bytes.clone()),
            entries: vec![(index, bytes)],
            digest: Some(Digest([6; 32])),
            tasks: vec![("t0000000000000001".parse().expect("a task id"), None)],
            barrier: 3,
        };
        let bytes = quorate_types::cbor::encode(&update).into();
        vec![
            ("fetch".to_owned(), Self::Fetch(fetch)),
            ("part".to_owned(), Self::Part { session: 1, sequence: 2, bytes, is_last: true }),
            ("pong".to_owned(), Self::Pong(time, vec![GroupId::SYSTEM])),
        ]
    }
}
