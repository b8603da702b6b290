//! The frames that exchange member lists keep the encoding of their frozen samples.

use quorate_ledger::ClusterMember;
use quorate_types::restriction::Restriction;
use quorate_types::{Generation, Index, NodeId, cbor};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{LIST, PeerList, REQUEST, frame_prefix};
use crate::samples::check;

const GENERATION: Option<Generation> = Some(Generation { number: 2, nonce: u128::MAX - 1 });

fn check_frame<T: std::fmt::Debug + Serialize + DeserializeOwned>(name: &str, kind: u8, body: T) {
    let head = frame_prefix(kind);
    let encode = |body: &T| [&head[..], &cbor::encode(body)].concat();
    check(name, &[(name.to_owned(), body)], encode, |frame| {
        let body = frame.strip_prefix(&head).expect("the header");
        cbor::decode(body, body.len()).expect("a body")
    });
}

#[test]
fn frames_match_frozen_samples() {
    let member = ClusterMember {
        id: NodeId(3),
        name: "node-3".into(),
        peer: "peer-3".into(),
        address: "192.0.2.3:7000".into(),
    };
    check_frame("member-list-request", REQUEST, (GENERATION, Index(60)));
    let list = PeerList {
        generation: GENERATION,
        at: Index(70_000),
        members: vec![member],
        workers: [].into(),
        restrictions: [].into(),
    };
    check_frame("member-list", LIST, list.clone());
    let list = PeerList { workers: [NodeId(3)].into(), ..list };
    check_frame("member-list-with-workers", LIST, list.clone());
    let restrictions = [(NodeId(3), Restriction::new(["team"]).into())].into();
    check_frame("member-list-with-restrictions", LIST, PeerList { restrictions, ..list });
}
