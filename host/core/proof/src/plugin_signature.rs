//! A component that carries its manifest, in a custom section that is its last: the
//! signature (64 bytes), then the manifest in CBOR. Signed is a label, the SHA-256 of all
//! that goes before the section, and the manifest as it lies there. So one file is
//! the whole plugin, whoever passes it on, and every toolchain and host that knows nothing
//! of this passes the section over.

use ed25519_dalek::{Signature, Signer as _, SigningKey, VerifyingKey};
use quorate_types::plugin::{Manifest, PublisherKey};
use quorate_types::{Digest, cbor};

const SECTION: &[u8] = b"quorate:plugin";
/// Before everything that is signed: a new format is a new label.
const LABEL: &[u8] = b"quorate plugin 1\n";
/// Magic number, version and layer of a WebAssembly binary.
const HEADER_BYTES: usize = 8;
const SIGNATURE_BYTES: usize = 64;
/// A name, a version and the names of some grants take some hundred bytes.
const MANIFEST_BYTES_MAX: usize = 16 << 10;

/// Why a manifest is worth nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadSeal {
    /// It cannot be read.
    #[error("its manifest cannot be read: {0}")]
    Manifest(String),
    /// Its publisher has not signed this.
    #[error("its signature is not of this content: it was changed after it was signed")]
    Forged,
}

/// The publisher that signs with this seed.
pub fn publisher_of(seed: &[u8; 32]) -> PublisherKey {
    PublisherKey::new(SigningKey::from_bytes(seed).verifying_key().to_bytes())
}

/// The component with its manifest, signed with this seed in the place of any signature before.
/// The manifest's publisher is the seed's.
pub fn seal(component: &[u8], manifest: Manifest, seed: &[u8; 32]) -> Vec<u8> {
    let key = SigningKey::from_bytes(seed);
    let body = split(component).map_or(component, |(body, _sealed)| body);
    let manifest = cbor::encode(&Manifest { publisher: publisher_of(seed), ..manifest });
    let signature = key.sign(&message(body, &manifest)).to_bytes();
    [body, &section(&[&signature[..], &manifest].concat())].concat()
}

/// Our section with this in it, as WebAssembly writes it shortest.
fn section(sealed: &[u8]) -> Vec<u8> {
    let mut content = Vec::new();
    write_length(&mut content, SECTION.len());
    content.extend_from_slice(SECTION);
    content.extend_from_slice(sealed);
    let mut section = vec![0];
    write_length(&mut section, content.len());
    section.extend_from_slice(&content);
    section
}

/// The manifest that a component carries, truly signed by its publisher; none where it has none.
///
/// # Errors
/// It carries one that is worth nothing.
pub fn open(component: &[u8]) -> Result<Option<Manifest>, BadSeal> {
    let Some((body, sealed)) = split(component) else { return Ok(None) };
    let Some((signature, stated)) = sealed.split_first_chunk::<SIGNATURE_BYTES>() else {
        return Err(BadSeal::Manifest(format!("it has {} bytes", sealed.len())));
    };
    let manifest: Manifest = cbor::decode(stated, MANIFEST_BYTES_MAX)
        .map_err(|error| BadSeal::Manifest(error.to_string()))?;
    // A length can be written in several ways, and each would be a component of another digest.
    if component[body.len()..] != section(sealed) {
        return Err(BadSeal::Forged);
    }
    let signed = message(body, stated);
    let key = VerifyingKey::from_bytes(manifest.publisher.bytes());
    let is_true =
        key.is_ok_and(|key| key.verify_strict(&signed, &Signature::from_bytes(signature)).is_ok());
    if is_true { Ok(Some(manifest)) } else { Err(BadSeal::Forged) }
}

fn message(body: &[u8], manifest: &[u8]) -> Vec<u8> {
    [LABEL, &Digest::of(body).0, manifest].concat()
}

/// What goes before our section, and what is in it, where that is the last one.
fn split(component: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut at = HEADER_BYTES;
    while at < component.len() {
        let mut rest = component.get(at..)?;
        let (id, after) = rest.split_first()?;
        rest = after;
        let length = read_length(&mut rest)?;
        let content = rest.get(..length)?;
        if *id == 0 && rest.len() == length {
            let mut named = content;
            let name = read_length(&mut named)?;
            let sealed = (named.get(..name)? == SECTION).then(|| &named[name..])?;
            return Some((&component[..at], sealed));
        }
        at = component.len() - (rest.len() - length);
    }
    None
}

/// A length as WebAssembly writes it: LEB128, at most 32 bits.
fn write_length(out: &mut Vec<u8>, length: usize) {
    let mut rest = length;
    loop {
        let [low, ..] = (rest & 0x7f).to_le_bytes();
        rest >>= 7;
        if rest == 0 {
            return out.push(low);
        }
        out.push(low | 0x80);
    }
}

fn read_length(bytes: &mut &[u8]) -> Option<usize> {
    let mut length = 0_usize;
    for shift in (0..35).step_by(7) {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        length |= usize::from(byte & 0x7f).checked_shl(shift)?;
        if byte & 0x80 == 0 {
            return Some(length);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const SEED: [u8; 32] = [3; 32];

    fn manifest() -> Manifest {
        Manifest {
            name: "fewest".to_owned(),
            version: "1.2.0".parse().expect("a version"),
            world: "balancer".to_owned(),
            grants: BTreeSet::new(),
            publisher: PublisherKey::new([0; 32]),
        }
    }

    /// A component of two custom sections, the second longer than one byte of length can say.
    fn component() -> Vec<u8> {
        let mut bytes = b"\0asm\x0d\0\x01\0".to_vec();
        for length in [5, 300] {
            bytes.push(0);
            write_length(&mut bytes, length + 1);
            bytes.push(0);
            bytes.resize(bytes.len() + length, 7);
        }
        bytes
    }

    #[test]
    fn what_was_sealed_is_opened_and_sealed_again_it_has_one_manifest() {
        let sealed = seal(&component(), manifest(), &SEED);
        let opened = open(&sealed).expect("true").expect("there is one");
        assert_eq!(opened, Manifest { publisher: publisher_of(&SEED), ..manifest() });
        assert!(sealed.starts_with(&component()), "all that was there stays as it was");
        assert_eq!(seal(&sealed, manifest(), &SEED), sealed);
        let other = seal(&sealed, manifest(), &[4; 32]);
        assert_eq!(open(&other).expect("true").expect("one").publisher, publisher_of(&[4; 32]));
        assert_eq!(open(&component()), Ok(None));
    }

    #[test]
    fn a_flip_anywhere_is_noticed() {
        let sealed = seal(&component(), manifest(), &SEED);
        for place in HEADER_BYTES..sealed.len() {
            let mut flipped = sealed.clone();
            flipped[place] ^= 1;
            let opened = open(&flipped);
            assert!(!matches!(opened, Ok(Some(_))), "byte {place}: {opened:?}");
        }
        assert_eq!(open(&sealed[..sealed.len() - 1]), Ok(None), "a cut section is none");
    }

    #[test]
    fn a_length_that_is_written_longer_is_forged() {
        let sealed = seal(&component(), manifest(), &SEED);
        let (body, seal) = sealed.split_at(component().len());
        let end = 1 + seal[1..].iter().take_while(|byte| **byte >= 0x80).count();
        let mut padded = [body, seal].concat();
        padded[body.len() + end] |= 0x80;
        padded.insert(body.len() + end + 1, 0);
        assert_eq!(open(&padded), Err(BadSeal::Forged));
    }

    #[test]
    fn a_manifest_of_other_content_is_forged() {
        let sealed = seal(&component(), manifest(), &SEED);
        let (_body, seal) = sealed.split_at(component().len());
        let mut other = component();
        let last = other.len() - 1;
        other[last] = 8;
        assert_eq!(open(&[&other, seal].concat()), Err(BadSeal::Forged));
    }
}
