//! Fuzzes the messages of one Byzantine member of four: arbitrary bytes, and arbitrary statements
//! with valid signatures. Nothing may be decided, and no honest member may be accused.

#![no_main]

use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use quorate_bft::{Config, Decision, Effect, Faults, Genesis, Members, Message, Replica, Timeouts};
use quorate_signing::council::{Certificate, Signed, Signer, Statement, Step, ValidatorIndex};
use quorate_types::{Digest, Time, cbor};

const BYZANTINE: ValidatorIndex = ValidatorIndex(3);

struct Fixture {
    members: Members,
    signers: Vec<Signer>,
}

static FIXTURE: LazyLock<Fixture> = LazyLock::new(|| {
    let signers: Vec<Signer> = (1..=4).map(|seed| Signer::from_seed([seed; 32])).collect();
    let members = signers.iter().map(Signer::key).collect();
    let operators = vec![Signer::from_seed([9; 32]).key()];
    let Ok(members) =
        (Genesis { cluster: "fuzzed".to_owned(), members, operators }).initial_members()
    else {
        panic!("four make a council")
    };
    Fixture { members, signers }
});

/// Builds a statement of the Byzantine member from eight bytes.
fn statement_from(bytes: [u8; 8], values: &[Digest]) -> Signed {
    let [height, round, step, value, lock, ..] = bytes;
    let step = [Step::Propose, Step::Prevote, Step::Precommit][usize::from(step % 3)];
    let statement = Statement {
        validator: BYZANTINE,
        height: u64::from(height % 4),
        round: u32::from(round % 20),
        step,
        value: values.get(usize::from(value) % (values.len() + 1)).copied(),
        lock: (lock % 2 == 1).then_some(u32::from(lock / 2 % 4)),
    };
    FIXTURE.members.council().sign(&FIXTURE.signers[usize::from(BYZANTINE.0)], statement)
}

fuzz_target!(|bytes: &[u8]| {
    let Fixture { members, signers } = &*FIXTURE;
    let config = Config {
        members: members.clone(),
        signer: signers[0].clone(),
        last_signed: None,
        timeouts: Timeouts::default(),
        window: 8,
        faults: Faults::default(),
    };
    let Ok(mut replica) = Replica::restored(config, 0, []) else { panic!("the replica starts") };
    let mut now = Time::from_millis(1);
    assert!(replica.submit(now, &[Bytes::from_static(b"command")]).is_ok());

    let bodies = [bytes, b"another"].map(Bytes::copy_from_slice);
    let values = bodies.each_ref().map(|body| Digest::of(body));
    let limit = 4 << 20;
    if let Ok(message) = cbor::decode::<Message>(bytes, limit) {
        replica.receive(now, signers[3].key(), message);
    }
    if let Ok(certificate) = cbor::decode::<Certificate>(bytes, limit) {
        assert!(certificate.check(members.council()).is_err());
    }
    if let Ok(decision) = cbor::decode::<Decision>(bytes, limit) {
        assert!(members.after(&decision).is_err());
    }
    for eight in bytes.chunks_exact(8).take(256) {
        let Ok(eight) = <[u8; 8]>::try_from(eight) else { continue };
        let signed = statement_from(eight, &values);
        let from = signers[usize::from(eight[5] % 4)].key();
        let message = if signed.statement.step == Step::Propose {
            let body = bodies[usize::from(eight[6] % 2)].clone();
            Message::Proposal { signed, body, polka: None }
        } else {
            Message::Vote(signed)
        };
        replica.receive(now, from, message);
        if eight[7] % 4 == 0 {
            now = now + Duration::from_millis(u64::from(eight[7]));
            replica.tick(now);
        }
    }
    while let Some(effect) = replica.poll_effect() {
        match effect {
            Effect::Decided { .. } => panic!("one member alone has decided"),
            Effect::Accuse { evidence, .. } => {
                assert_eq!(evidence.equivocator(members.council()), Some(BYZANTINE));
            }
            Effect::Log { .. }
            | Effect::Forget { .. }
            | Effect::Send { .. }
            | Effect::Recall { .. } => {}
        }
    }
});
