//! The interface through which the API checks the JWTs of an OpenID issuer.

use crate::access::TokenInfo;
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

/// Verifies JWTs with the keys of one issuer.
pub trait JwtVerifier: std::fmt::Debug + Send + Sync {
    /// Returns the fingerprint of the token's key, and the rights of its holder. Does no I/O.
    fn verify(&self, token: &str, now: Time) -> Result<(Digest, TokenInfo), JwtError>;

    /// Waits a few seconds at most for the issuer's current keys. Returns whether they arrived.
    fn refresh(&self) -> BorrowedFuture<'_, bool>;

    /// Whether the issuer still published this key at the last fetch.
    fn has_key(&self, fingerprint: &Digest) -> bool;
}
