//! Plugin signatures, embedded in the component's last custom section.
//!
//! The section holds the signature (64 bytes), then the manifest in CBOR. The signature covers a
//! label, the SHA-256 of everything before the section, and the manifest's bytes. A signed plugin
//! is therefore a single file, and tools that do not know the section ignore it.

use ed25519_dalek::{Signature, Signer as _, SigningKey, VerifyingKey};
use quorate_types::plugin::{Manifest, PublisherKey};
use quorate_types::{Digest, cbor};

const SECTION: &[u8] = b"quorate:plugin";
/// The domain separator. A new format needs a new label.
const LABEL: &[u8] = b"quorate plugin 1\n";
/// Magic number, version and layer of a WebAssembly binary.
const HEADER_BYTES: usize = 8;
const SIGNATURE_BYTES: usize = 64;
/// A manifest with a name, a version and a few grants takes a few hundred bytes.
const MANIFEST_BYTES_MAX: usize = 16 << 10;

/// An error from verifying a plugin's signature.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SignatureError {
    /// The manifest does not decode.
    #[error("cannot decode the plugin's manifest: {0}")]
    Manifest(String),
    /// The signature does not match the content.
    #[error("invalid plugin signature: the file was changed after it was signed")]
    Forged,
}

/// The publisher key derived from this seed.
pub fn publisher_of(seed: &[u8; 32]) -> PublisherKey {
    PublisherKey::new(SigningKey::from_bytes(seed).verifying_key().to_bytes())
}

/// Embeds a signed manifest in a component, replacing any earlier one. The manifest's publisher is
/// set to the seed's key.
pub fn sign_plugin(component: &[u8], manifest: Manifest, seed: &[u8; 32]) -> Vec<u8> {
    let key = SigningKey::from_bytes(seed);
    let body = split(component).map_or(component, |(body, _payload)| body);
    let manifest = cbor::encode(&Manifest { publisher: publisher_of(seed), ..manifest });
    let signature = key.sign(&message(body, &manifest)).to_bytes();
    [body, &section(&[&signature[..], &manifest].concat())].concat()
}

/// Encodes the custom section around `payload`, with minimal length encodings.
fn section(payload: &[u8]) -> Vec<u8> {
    let mut content = Vec::new();
    write_length(&mut content, SECTION.len());
    content.extend_from_slice(SECTION);
    content.extend_from_slice(payload);
    let mut section = vec![0];
    write_length(&mut section, content.len());
    section.extend_from_slice(&content);
    section
}

/// Verifies a component's signature and returns its manifest, or `None` if it is unsigned.
pub fn verify_plugin(component: &[u8]) -> Result<Option<Manifest>, SignatureError> {
    let Some((body, payload)) = split(component) else { return Ok(None) };
    let Some((signature, encoded)) = payload.split_first_chunk::<SIGNATURE_BYTES>() else {
        let length = payload.len();
        return Err(SignatureError::Manifest(format!("the section has only {length} bytes")));
    };
    let manifest: Manifest = cbor::decode(encoded, MANIFEST_BYTES_MAX)
        .map_err(|error| SignatureError::Manifest(error.to_string()))?;
    // Reject non-minimal length encodings, which would give one signed plugin several digests.
    if component[body.len()..] != section(payload) {
        return Err(SignatureError::Forged);
    }
    let signed = message(body, encoded);
    let key = VerifyingKey::from_bytes(manifest.publisher.bytes());
    let is_valid =
        key.is_ok_and(|key| key.verify_strict(&signed, &Signature::from_bytes(signature)).is_ok());
    if is_valid { Ok(Some(manifest)) } else { Err(SignatureError::Forged) }
}

fn message(body: &[u8], manifest: &[u8]) -> Vec<u8> {
    [LABEL, &Digest::of(body).0, manifest].concat()
}

/// Splits a component into its body and the payload of a final signature section.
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
            let payload = (named.get(..name)? == SECTION).then(|| &named[name..])?;
            return Some((&component[..at], payload));
        }
        at = component.len() - (rest.len() - length);
    }
    None
}

/// Writes a WebAssembly length: LEB128, at most 32 bits.
fn write_length(out: &mut Vec<u8>, length: usize) {
    let written = leb128::write::unsigned(out, length as u64);
    assert!(written.is_ok(), "writing to memory cannot fail");
}

fn read_length(bytes: &mut &[u8]) -> Option<usize> {
    // A 32-bit number has at most five bytes.
    let mut limited = std::io::Read::take(bytes, 5);
    leb128::read::unsigned(&mut limited).ok()?.try_into().ok()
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

    /// A component with two custom sections, the second of which needs a two-byte length.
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
    fn signed_plugin_verifies_and_signing_again_replaces_the_manifest() {
        let signed = sign_plugin(&component(), manifest(), &SEED);
        let opened = verify_plugin(&signed).expect("valid").expect("signed");
        assert_eq!(opened, Manifest { publisher: publisher_of(&SEED), ..manifest() });
        assert!(signed.starts_with(&component()), "the body is unchanged");
        assert_eq!(sign_plugin(&signed, manifest(), &SEED), signed);
        let other = sign_plugin(&signed, manifest(), &[4; 32]);
        assert_eq!(
            verify_plugin(&other).expect("valid").expect("signed").publisher,
            publisher_of(&[4; 32])
        );
        assert_eq!(verify_plugin(&component()), Ok(None));
    }

    #[test]
    fn bit_flip_in_any_byte_is_detected() {
        let signed = sign_plugin(&component(), manifest(), &SEED);
        for index in HEADER_BYTES..signed.len() {
            let mut flipped = signed.clone();
            flipped[index] ^= 1;
            let opened = verify_plugin(&flipped);
            assert!(!matches!(opened, Ok(Some(_))), "byte {index}: {opened:?}");
        }
        assert_eq!(
            verify_plugin(&signed[..signed.len() - 1]),
            Ok(None),
            "a truncated section counts as unsigned"
        );
    }

    #[test]
    fn non_minimal_length_encoding_is_rejected() {
        let signed = sign_plugin(&component(), manifest(), &SEED);
        let (body, section) = signed.split_at(component().len());
        let end = 1 + section[1..].iter().take_while(|byte| **byte >= 0x80).count();
        let mut padded = [body, section].concat();
        padded[body.len() + end] |= 0x80;
        padded.insert(body.len() + end + 1, 0);
        assert_eq!(verify_plugin(&padded), Err(SignatureError::Forged));
    }

    #[test]
    fn signature_of_another_body_is_rejected() {
        let signed = sign_plugin(&component(), manifest(), &SEED);
        let (_body, section) = signed.split_at(component().len());
        let mut other = component();
        let last = other.len() - 1;
        other[last] = 8;
        assert_eq!(verify_plugin(&[&other, section].concat()), Err(SignatureError::Forged));
    }
}
