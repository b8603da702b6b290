//! The CA's key: ECDSA on P-256, the curve that every TLS client and browser accepts.
//!
//! rcgen's own keys can neither be derived from a seed nor sign deterministically (RFC 6979).

use p256::ecdsa::signature::Signer as _;
use p256::ecdsa::{Signature, SigningKey};
use quorate_types::Digest;
use rcgen::{PublicKeyData, SignatureAlgorithm};

pub(super) struct CaKey {
    private: SigningKey,
    public: Vec<u8>,
}

impl CaKey {
    pub(super) fn from_seed(seed: &Digest) -> Self {
        match SigningKey::from_slice(&seed.0) {
            Ok(private) => {
                let public = private.verifying_key().to_sec1_point(false).as_bytes().to_vec();
                Self { private, public }
            }
            // One seed in 2^32 exceeds the order of the curve.
            Err(_out_of_range) => Self::from_seed(&Digest::of(&seed.0)),
        }
    }
}

impl PublicKeyData for CaKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for CaKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature: Signature = self.private.sign(message);
        Ok(signature.to_der().as_bytes().to_vec())
    }
}
