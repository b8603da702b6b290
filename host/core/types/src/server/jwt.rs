//! The interface through which the API checks the JWTs of OpenID issuers.

use crate::access::TokenInfo;
use crate::doctor::IssuerFault;
use crate::id::Digest;
use crate::service::BorrowedFuture;
use crate::time::Time;

/// The reason why a JWT was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JwtError {
    /// The token is malformed, forged, expired or meant for another service.
    Invalid(String),
    /// The token's key is not among those that this node has fetched.
    UnknownKey,
    /// The token is valid, but no rule gives it a role.
    NoRole(String),
}

/// Verifies JWTs with the keys of the configured issuers.
pub trait JwtVerifier: std::fmt::Debug + Send + Sync {
    /// Returns the fingerprint of the token's key, and the rights of its holder. Does no I/O.
    fn verify(&self, token: &str, now: Time) -> Result<(Digest, TokenInfo), JwtError>;

    /// Waits a few seconds at most for the current keys of the token's issuer.
    fn refresh(&self, token: &str) -> BorrowedFuture<'_, Result<(), IssuerFault>>;

    /// Like [`Self::refresh`], for all issuers. Returns whether each has answered.
    fn refresh_all(&self) -> BorrowedFuture<'_, bool>;

    /// The issuers whose last fetch has failed.
    fn faults(&self) -> Vec<IssuerFault>;

    /// Whether an issuer still published this key at the last fetch.
    fn has_key(&self, fingerprint: &Digest) -> bool;
}
