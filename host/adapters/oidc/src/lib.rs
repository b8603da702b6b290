//! Verifies the JWTs of OpenID issuers, and maps one of their claims to a role and namespaces.
//!
//! Keys come only from the configured issuers. A key or a URL in a token's header is never used.

#![forbid(unsafe_code)]

mod claims;
mod issuer;
mod key_cache;
mod keys;
#[cfg(test)]
mod tests;

use jsonwebtoken::AlgorithmFamily;
use jsonwebtoken::dangerous::insecure_decode;
use quorate_types::access::TokenInfo;
use quorate_types::doctor::IssuerFault;
use quorate_types::jwt::{JwtError, JwtVerifier};
use quorate_types::service::BorrowedFuture;
use quorate_types::{Digest, Time};
use serde_json::Value;

pub use claims::{Mapping, Parties, Rule};
pub use issuer::Issuer;
use key_cache::KeyCache;

/// The tokens that one issuer makes for one audience.
#[derive(Debug)]
struct Trusted {
    parties: Parties,
    mapping: Mapping,
    keys: KeyCache,
}

impl Trusted {
    fn fault(&self, cause: String) -> IssuerFault {
        IssuerFault { issuer: self.parties.issuer.clone(), cause }
    }
}

/// Verifies each token with the keys and the rules of its own issuer.
#[derive(Debug, Default)]
pub struct Verifier {
    trusted: Vec<Trusted>,
}

impl Verifier {
    /// Starts to fetch an issuer's keys on the current tokio runtime, and does not wait for them.
    pub fn trust(&mut self, issuer: Issuer, parties: Parties, mapping: Mapping) {
        assert_eq!(issuer.url, parties.issuer, "an issuer's keys verify only its own tokens");
        let keys = KeyCache::start(move || issuer.clone().fetch_keys());
        self.trusted.push(Trusted { parties, mapping, keys });
    }

    fn select(&self, claims: &Value) -> Result<&Trusted, JwtError> {
        if let Some(trusted) = self.trusted.iter().find(|it| it.parties.are_named_in(claims)) {
            return Ok(trusted);
        }

        let mut all = self.trusted.iter().map(|it| &it.parties);
        Err(match all.find(|parties| claims["iss"] == parties.issuer) {
            None => invalid("its issuer is not this node's `oidc.issuer`"),
            Some(Parties { issuer, audience_claim, .. }) => invalid(format!(
                "its audience is not this node's `oidc.audience` for {issuer}, which must be in \
                 the claim `{audience_claim}` (`oidc.audience_claim`)"
            )),
        })
    }
}

impl JwtVerifier for Verifier {
    fn verify(&self, token: &str, now: Time) -> Result<(Digest, TokenInfo), JwtError> {
        // A token that no key could make valid is refused without asking the issuer.
        let unverified = insecure_decode::<Value>(token)
            .map_err(|_cause| invalid("it is malformed, unsigned or of an unknown algorithm"))?;
        let header = unverified.header;
        if header.alg.family() == AlgorithmFamily::Hmac {
            return Err(invalid("it is signed with a shared secret, not with the issuer's key"));
        }
        let Trusted { keys, mapping, .. } = self.select(&unverified.claims)?;
        let expires = claims::check_lifetime(&unverified.claims, now)?;

        // An issuer may replace a key and keep its id, so a wrong signature asks for a fetch too.
        let verified = keys.current().verify(token, &header);
        let (fingerprint, claims) = verified.inspect_err(|_cause| keys.request_fetch())?;

        let name = mapping.name(&claims)?;
        let (role, namespaces) = mapping.rights(&name, &claims)?;
        Ok((
            fingerprint,
            TokenInfo { name, role, namespaces, created: now, expires: Some(expires) },
        ))
    }

    fn refresh(&self, token: &str) -> BorrowedFuture<'_, Result<(), IssuerFault>> {
        let unverified = insecure_decode::<Value>(token).ok();
        let trusted = unverified.and_then(|token| self.select(&token.claims).ok());
        Box::pin(async move {
            let Some(trusted) = trusted else { return Ok(()) };
            if trusted.keys.refresh().await {
                return Ok(());
            }
            let cause = trusted.keys.error().unwrap_or_else(|| "the fetch timed out".to_owned());
            Err(trusted.fault(cause))
        })
    }

    fn refresh_all(&self) -> BorrowedFuture<'_, bool> {
        Box::pin(async {
            let mut is_current = true;
            for trusted in &self.trusted {
                is_current &= trusted.keys.refresh().await;
            }
            is_current
        })
    }

    fn faults(&self) -> Vec<IssuerFault> {
        self.trusted.iter().filter_map(|it| Some(it.fault(it.keys.error()?))).collect()
    }

    fn has_key(&self, fingerprint: &Digest) -> bool {
        self.trusted.iter().any(|it| it.keys.current().contains(fingerprint))
    }
}

fn invalid(reason: impl Into<String>) -> JwtError {
    JwtError::Invalid(reason.into())
}
