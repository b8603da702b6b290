//! Fuzzes join tokens: arbitrary text, and arbitrary bodies under a correct checksum. A token that
//! is accepted must survive being written and read again.

#![no_main]

mod corpus;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use libfuzzer_sys::fuzz_target;
use quorate_types::join::{JoinToken, SEEDS_MAX, Seed};
use quorate_types::{Digest, cbor};

fn seed() {
    for address in ["node-1.example:7401", "192.0.2.1:1", "[fd00::2]:65535"] {
        let seed = Seed { key: Digest::of(b"key"), address: address.parse().expect("an address") };
        let (cluster, secret) = ("prod".to_owned(), Digest::of(b"secret"));
        corpus::seed(&cbor::encode(&(&cluster, secret, vec![(seed.key, &seed.address)])));
        corpus::seed(JoinToken { cluster, secret, seeds: vec![seed; 2] }.encode().as_bytes());
    }
}

fn check(text: &str) {
    let Ok(token) = text.parse::<JoinToken>() else { return };
    assert!(token.seeds.len() <= SEEDS_MAX);
    assert_eq!(token.encode().parse(), Ok(token));
}

fuzz_target!(init: seed(), |bytes: &[u8]| {
    check(&String::from_utf8_lossy(bytes));
    let summed = [bytes, &Digest::of(bytes).0[..4]].concat();
    check(&format!("qjoin1-{}", URL_SAFE_NO_PAD.encode(summed)));
});
