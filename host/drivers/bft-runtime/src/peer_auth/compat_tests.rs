//! Every BFT message and authenticated frame keeps the encoding of its frozen sample.

#[path = "../../../../../tests/fixtures/samples.rs"]
mod samples;

use std::sync::Arc;

use bytes::Bytes;
use quorate_bft::{Message, Status};
use quorate_signing::council::{
    Certificate, Evidence, Signature, Signed, Signer, Statement, Step, ValidatorIndex, VoteKey,
};
use quorate_signing::decision::{Batch, Decision};
use quorate_signing::members::{Authorization, Change, Reconfiguration};
use quorate_types::council::PolicyPin;
use quorate_types::{Digest, Lane, NodeId, cbor};

use self::samples::{check, check_bytes, variants, wrap};
use super::{Received, Sessions};

const DIGEST: Digest = Digest([0xd1; 32]);
const SIGNATURE: Signature = Signature([0x51; 64]);

fn signed(step: Step, value: Option<Digest>) -> Signed {
    let lock = value.map(|_value| 1);
    let statement =
        Statement { validator: ValidatorIndex(3), height: 300, round: 2, step, value, lock };
    Signed { statement, signature: SIGNATURE }
}

fn certificate(step: Step) -> Certificate {
    let signatures = vec![(ValidatorIndex(3), SIGNATURE)];
    Certificate { epoch: 1, height: 300, round: 2, step, value: DIGEST, signatures }
}

#[test]
fn messages_match_frozen_samples() {
    let (key, commands) = (VoteKey([0xa1; 32]), || vec![Bytes::from("command")]);
    let evidence = || Evidence {
        one: signed(Step::Prevote, Some(DIGEST)),
        other: signed(Step::Prevote, None),
    };
    let eviction = || Reconfiguration {
        change: Change::Evict(key),
        authorization: Authorization::Equivocation(evidence()),
    };
    let batch = |amendment| -> Bytes {
        cbor::encode(&Batch { parent: DIGEST, commands: commands(), reconfiguration: amendment })
            .into()
    };
    let (proposal, polka) = (signed(Step::Propose, Some(DIGEST)), certificate(Step::Prevote));
    let mut messages = variants!(Message;
        "commands" => Commands(commands()),
        "reconfigure" => Reconfigure(eviction()),
        "proposal" => Proposal {
            signed: proposal, body: batch(Some(eviction())), polka: Some(polka.clone()),
        },
        "compact-proposal" => CompactProposal {
            signed: proposal,
            digests: vec![DIGEST],
            reconfiguration: Some(Box::new(eviction())),
            polka: Some(polka),
        },
        "vote" => Vote(signed(Step::Precommit, Some(DIGEST))),
        "status" => Status(Status { height: 300, received: vec![(2, [1, 3, 7])], accused: 8 }),
        "status-bare" => Status(Status { height: 300, received: Vec::new(), accused: 0 }),
        "decided" => Decided(Decision {
            certificate: certificate(Step::Precommit), body: batch(None),
        }),
        "evidence" => Evidence(evidence()),
    );
    let pinned =
        PolicyPin { slot: "balancer".into(), component: Some(DIGEST), config: "{}".into() };
    let changes = variants!(Change;
        "admit" => Admit(key),
        "evict" => Evict(key),
        "replace" => Replace(key, VoteKey([0xa2; 32])),
        "pin-policy" => Pin(pinned),
    );
    messages.extend(wrap("reconfigure", changes, |change| {
        let authorization = Authorization::Operators(certificate(Step::Precommit));
        Message::Reconfigure(Reconfiguration { change, authorization })
    }));
    check("bft-messages", &messages, cbor::encode, |bytes| {
        cbor::decode(bytes, bytes.len()).expect("a message")
    });
}

/// The keys and nonces are fixed, so the samples also cover key derivation and the frame tags.
#[test]
fn handshake_and_tagged_frames_match_frozen_samples() {
    let member = |id: u8| {
        let mut member =
            Sessions::new(&[id; 32], DIGEST, NodeId(id.into()), Arc::new(move || [id; 16]));
        let greeting = member.up(NodeId((3 - id).into()));
        (member, Signer::from_seed([id; 32]).key(), greeting)
    };
    let (mut sender, sender_key, _greeting) = member(1);
    let (mut receiver, receiver_key, greeting) = member(2);
    let Received::Reply(reply) = sender.receive(NodeId(2), Lane::Vote, &greeting) else {
        panic!("a first greeting gets a reply");
    };
    let body = Bytes::from("message");
    let mut send = |lane| sender.frames_for(receiver_key, lane, &body).remove(0).1;
    let encoded = [
        ("greeting", greeting),
        ("greeting-reply", reply),
        ("vote-lane", send(Lane::Vote)),
        ("append-lane", send(Lane::Append)),
    ];
    let frozen = check_bytes("bft-frames", &encoded);

    let mut receive = |name: &str, lane| receiver.receive(NodeId(1), lane, frozen[name]);
    assert!(matches!(receive("greeting-reply", Lane::Vote), Received::Nothing));
    for (name, lane) in [("vote-lane", Lane::Vote), ("append-lane", Lane::Append)] {
        let Received::Message(from, message) = receive(name, lane) else {
            panic!("{name} is dropped")
        };
        assert_eq!((from, &message), (sender_key, &body));
    }
}
