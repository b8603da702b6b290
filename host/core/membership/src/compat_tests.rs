//! Every gossip frame and record keeps the encoding of its frozen sample.

#[path = "../../../../tests/fixtures/samples.rs"]
mod samples;

use quorate_types::{AgentId, Incarnation, LoadSample, NodeId};

use self::samples::{check, check_bytes, variants};
use crate::frame::{Deltas, Digest, DigestEntry, Message, Nonce, PingReq, PingReqReply, decode};
use crate::record::{self, Key, NodeState, Presence, Version};
use crate::table::{Delta, Record};

/// One record of each kind. The last record is a deletion.
fn deltas() -> Deltas<'static> {
    let (agent, body) = (AgentId(14), Some(&b"body"[..]));
    let keys = [
        (Key::PRESENCE, body),
        (Key::reading(agent), body),
        (Key::verdict(NodeId(2)), body),
        (Key::extension(9), body),
        (Key::weight(agent), None),
    ];
    let record = |((Key { kind, id }, value), counter)| Record { counter, kind, id, value };
    let records = keys.into_iter().zip(11..).map(record).collect();
    Deltas { deltas: vec![Delta { owner: 3, incarnation: 5, since: 10, upto: 15, records }] }
}

#[test]
fn frames_match_frozen_samples() {
    let known = vec![DigestEntry { owner: 3, incarnation: 5, seen: 15 }];
    let frames = variants!(Message;
        "ping" => Ping(Nonce { nonce: 1000 }),
        "ack" => Ack(Nonce { nonce: 1000 }),
        "indirect-probe" => PingReq(PingReq { nonce: 1000, target: 2 }),
        "indirect-probe-result" => PingReqReply(PingReqReply { nonce: 1000, target: 2, reached: true }),
        "push" => Push(deltas()),
        "digest" => Digest(Digest { reply: true, known }),
        "relay" => Relay(deltas()),
    );
    check("gossip-frames", &frames, Message::encode, |frame| decode(frame).expect("a frame"));
}

#[test]
fn records_match_frozen_samples() {
    let api = Some("127.0.0.1:7400".into());
    let presence = Presence { name: "node-3".into(), api, state: NodeState::Leaving };
    let reading = LoadSample { in_flight: 1, load: 2, latency_us: 3000, success_ppm: 990_000 };
    let accused = Version { incarnation: Incarnation(5), counter: 15 };
    let encoded = [
        ("presence", record::encode_presence(&presence)),
        ("load", record::encode_reading(reading)),
        ("weight", record::encode_weight(7)),
        ("accusation", record::encode_verdict(accused, true)),
    ];
    let frozen = check_bytes("gossip-records", &encoded);
    assert_eq!(record::decode_presence(frozen["presence"]), Some(presence));
    assert_eq!(record::decode_reading(frozen["load"]), Some(reading));
    assert_eq!(record::decode_weight(frozen["weight"]), Some(7));
    assert_eq!(record::decode_verdict(frozen["accusation"]), Some(accused));
}
