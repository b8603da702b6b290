//! The cluster secrets of a server, as its API sees them.

use super::ReplyFuture;
use crate::error::RequestError;
use crate::rotation::{SecretId, SecretsInUse};

/// A server's cluster secrets. The other servers fetch a secret once the log names it.
pub trait Keyring: Send + Sync {
    /// The secrets whose credentials the server accepts.
    fn in_use(&self) -> SecretsInUse;

    /// Validates a new secret, and returns its id.
    fn id_of(&self, secret: &str) -> Result<SecretId, RequestError>;

    /// Stores a new secret durably, without using it.
    fn add(&self, secret: &str) -> ReplyFuture<Result<(), RequestError>>;

    /// The admin token of a stored secret, unless the server's token comes from a file.
    fn admin_token(&self, id: SecretId) -> Option<String>;

    /// The root certificates of the secrets in use, if the server's API uses the cluster's CA.
    fn ca_pem(&self) -> Option<String>;
}
