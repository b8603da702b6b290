//! An issuer's public keys (RFC 7517), and the check of a signature.

use jsonwebtoken::jwk::{Jwk, KeyAlgorithm, PublicKeyUse, ThumbprintHash};
use jsonwebtoken::{AlgorithmFamily, DecodingKey, Header, Validation};
use quorate_types::Digest;
use quorate_types::jwt::JwtError;
use serde_json::Value;

use crate::invalid;

#[derive(Debug)]
struct Key {
    id: Option<String>,
    /// The only algorithm that the issuer allows for this key.
    algorithm: Option<KeyAlgorithm>,
    fingerprint: Digest,
    public: DecodingKey,
}

impl Key {
    fn parse(entry: &Value) -> Option<Self> {
        let jwk: Jwk = serde_json::from_value(entry.clone()).ok()?;
        let public = DecodingKey::from_jwk(&jwk).ok()?;
        let signs = matches!(jwk.common.public_key_use, None | Some(PublicKeyUse::Signature));
        if !signs || public.family() == AlgorithmFamily::Hmac {
            return None;
        }

        let fingerprint = Digest::of(jwk.thumbprint(ThumbprintHash::SHA256).ok()?.as_bytes());
        Some(Self {
            id: jwk.common.key_id,
            algorithm: jwk.common.key_algorithm,
            fingerprint,
            public,
        })
    }

    fn verify(&self, token: &str, header: &Header) -> Option<(Digest, Value)> {
        let is_allowed = self.algorithm.is_none_or(|only| only == header.alg.into());
        if !is_allowed || self.public.family() != header.alg.family() {
            return None;
        }

        // The module `claims` checks these.
        let mut validation = Validation::new(header.alg);
        validation.validate_exp = false;
        validation.validate_aud = false;
        let verified = jsonwebtoken::decode(token, &self.public, &validation).ok()?;
        Some((self.fingerprint, verified.claims))
    }
}

#[derive(Debug, Default)]
pub(crate) struct KeySet(Vec<Key>);

impl KeySet {
    /// Reads a JWK set, and skips the keys that cannot verify a signature.
    pub(crate) fn parse(document: &Value) -> Option<Self> {
        Some(Self(document["keys"].as_array()?.iter().filter_map(Key::parse).collect()))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn contains(&self, fingerprint: &Digest) -> bool {
        self.0.iter().any(|key| key.fingerprint == *fingerprint)
    }

    /// Returns the fingerprint of the key that signed `token`, and the token's claims.
    pub(crate) fn verify(&self, token: &str, header: &Header) -> Result<(Digest, Value), JwtError> {
        let mut candidates =
            self.0.iter().filter(|key| header.kid.is_none() || key.id == header.kid);
        let is_known = header.kid.is_some() && candidates.clone().next().is_some();

        match candidates.find_map(|key| key.verify(token, header)) {
            Some(verified) => Ok(verified),
            None if is_known => Err(invalid("its signature or algorithm does not match its key")),
            None => Err(JwtError::UnknownKey),
        }
    }
}
