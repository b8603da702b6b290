//! Verifies the JWTs of an OpenID issuer, and maps one of their claims to a role and namespaces.
//!
//! Keys come only from the configured issuer. A key or a URL in a token's header is never used.

#![forbid(unsafe_code)]

mod claims;
mod issuer;
mod key_cache;
mod keys;
#[cfg(test)]
mod tests;

use jsonwebtoken::AlgorithmFamily;
use quorate_types::access::TokenInfo;
use quorate_types::jwt::{JwtError, JwtVerifier};
use quorate_types::service::BorrowedFuture;
use quorate_types::{Digest, Time};
use serde_json::Value;

pub use claims::{Mapping, Rule};
pub use issuer::Issuer;
use key_cache::KeyCache;

/// Verifies the tokens that one issuer makes for one audience.
#[derive(Debug)]
pub struct Verifier {
    issuer: String,
    audience: String,
    mapping: Mapping,
    keys: KeyCache,
}

impl Verifier {
    /// Starts to fetch the issuer's keys on the current tokio runtime, and does not wait for them.
    pub fn start(issuer: Issuer, audience: String, mapping: Mapping) -> Self {
        Self {
            issuer: issuer.url.clone(),
            audience,
            mapping,
            keys: KeyCache::start(move || issuer.clone().fetch_keys()),
        }
    }
}

impl JwtVerifier for Verifier {
    fn verify(&self, token: &str, now: Time) -> Result<(Digest, TokenInfo), JwtError> {
        // A token that no key could make valid is refused without asking the issuer.
        let unverified = jsonwebtoken::dangerous::insecure_decode::<Value>(token)
            .map_err(|_cause| invalid("it is malformed, unsigned or of an unknown algorithm"))?;
        let header = unverified.header;
        if header.alg.family() == AlgorithmFamily::Hmac {
            return Err(invalid("it is signed with a shared secret, not with the issuer's key"));
        }
        claims::check_parties(&unverified.claims, &self.issuer, &self.audience)?;
        let expires = claims::check_lifetime(&unverified.claims, now)?;

        // An issuer may replace a key and keep its id, so a wrong signature asks for a fetch too.
        let verified = self.keys.current().verify(token, &header);
        let (fingerprint, claims) = verified.inspect_err(|_cause| self.keys.request_fetch())?;

        let name = self.mapping.name(&claims)?;
        let (role, namespaces) = self.mapping.rights(&name, &claims)?;
        Ok((
            fingerprint,
            TokenInfo { name, role, namespaces, created: now, expires: Some(expires) },
        ))
    }

    fn refresh(&self) -> BorrowedFuture<'_, bool> {
        Box::pin(self.keys.refresh())
    }

    fn has_key(&self, fingerprint: &Digest) -> bool {
        self.keys.current().contains(fingerprint)
    }
}

fn invalid(reason: impl Into<String>) -> JwtError {
    JwtError::Invalid(reason.into())
}
