//! Fuzzes certificates assembled from real signatures and then mutated. Two of seven members sign
//! anything; the others decided one value after a failed round. A valid certificate for anything
//! else is a forgery.

#![no_main]

use std::sync::LazyLock;

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use quorate_signing::council::{Certificate, Signature, Signer, Statement, Step, ValidatorIndex};
use quorate_signing::decision::{Batch, Decision};
use quorate_signing::members::{Genesis, Members};
use quorate_types::{Digest, cbor};

const HEIGHT: u64 = 5;
const ROUND: u32 = 1;
const HONEST: u8 = 5;

struct Fixture {
    members: Members,
    signers: Vec<Signer>,
    /// The decided value, and another one.
    bodies: [Bytes; 2],
    values: [Digest; 2],
}

static FIXTURE: LazyLock<Fixture> = LazyLock::new(|| {
    let signers: Vec<Signer> = (1..=7).map(|seed| Signer::from_seed([seed; 32])).collect();
    let members = signers.iter().map(Signer::key).collect();
    let operators = vec![Signer::from_seed([9; 32]).key()];
    let Ok(members) =
        (Genesis { cluster: "fuzzed".to_owned(), members, operators }).initial_members()
    else {
        panic!("seven make a council")
    };
    let body = |command: &'static [u8]| -> Bytes {
        let commands = vec![Bytes::from_static(command)];
        cbor::encode(&Batch { commands, ..Batch::default() }).into()
    };
    let bodies = [body(b"decided"), body(b"wanted")];
    let values = bodies.each_ref().map(|body| Digest::of(body));
    Fixture { members, signers, bodies, values }
});

/// The member's signature of `wanted` if it would sign that, or else of another statement.
fn signature(validator: u8, wanted: &Statement, other: u8) -> Signature {
    let Fixture { members, signers, values, .. } = &*FIXTURE;
    let (signer_index, [decided, refused]) = (ValidatorIndex(validator), *values);
    let signed_statement = if validator >= HONEST {
        Statement { validator: signer_index, ..*wanted }
    } else {
        let (round, step, value) = match other % 4 {
            0 | 1 => (ROUND, Step::Precommit, Some(decided)),
            2 => (ROUND - 1, Step::Precommit, None),
            _more => (ROUND - 1, Step::Prevote, Some(refused)),
        };
        Statement { validator: signer_index, height: HEIGHT, round, step, value, lock: None }
    };
    members.council().sign(&signers[usize::from(validator)], signed_statement).signature
}

fuzz_target!(|bytes: &[u8]| {
    let Fixture { members, bodies, values, .. } = &*FIXTURE;
    let Some((&[height, round, step, value, body, epoch], rest)) = bytes.split_first_chunk() else {
        return;
    };
    let Some((signed, edits)) = rest.split_at_checked(16) else { return };
    let step = if step % 8 == 7 { Step::Prevote } else { Step::Precommit };
    let value = values[usize::from(value % 2)];
    let wanted = Statement {
        validator: ValidatorIndex(0),
        height: if height % 4 == 3 { u64::from(height) } else { HEIGHT },
        round: if round % 4 == 3 { u32::from(round) } else { ROUND },
        step,
        value: Some(value),
        lock: None,
    };
    let signatures = signed.chunks_exact(2).filter(|pair| pair[0] % 8 < 7);
    let signatures = signatures
        .map(|pair| (ValidatorIndex(pair[0] % 8), signature(pair[0] % 8, &wanted, pair[1])));
    let certificate = Certificate {
        epoch: u64::from(epoch % 4 == 3),
        height: wanted.height,
        round: wanted.round,
        step,
        value,
        signatures: signatures.collect(),
    };
    let decision = Decision { certificate, body: bodies[usize::from(body % 2)].clone() };
    let mut written = cbor::encode(&decision);
    for edit in edits.chunks_exact(3).take(8) {
        let at = usize::from(u16::from_le_bytes([edit[0], edit[1]])) % written.len();
        written[at] ^= edit[2];
    }
    let Ok(read) = cbor::decode::<Decision>(&written, written.len()) else { return };
    if members.after(&read).is_ok() {
        let found = &read.certificate;
        let found = (found.epoch, found.height, found.round, found.step, found.value);
        assert_eq!(found, (0, HEIGHT, ROUND, Step::Precommit, values[0]));
        assert_eq!(read.body, bodies[0]);
    }
});
