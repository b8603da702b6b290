//! A node's admin token and certificates, and the cluster secret that they derive from by default.

pub(crate) mod worker;

use std::path::Path;

use quorate_signing::secret_cipher::SecretCipher;
use quorate_types::{Digest, parse};
use zeroize::Zeroizing;

use self::worker::WorkerCredentials;
use crate::certificates::Certificates;
use crate::config::NodeConfig;
use crate::error::StartError;
use crate::secrets::{new_key, read_key, read_secret, read_token};

/// Anyone who sees a certificate can test guesses of the secret, so it must be long.
const SECRET_BYTES_MIN: usize = 32;

/// The text from which a cluster's CA key, admin token, join secret and encryption key are derived.
pub(crate) struct ClusterSecret(Zeroizing<String>);

impl ClusterSecret {
    pub(crate) fn generate() -> Self {
        Self(Zeroizing::new(new_key()))
    }

    /// Returns `None` if the text is too short.
    pub(crate) fn new(text: &str) -> Option<Self> {
        let text = parse::trim(text);
        (text.len() >= SECRET_BYTES_MIN).then(|| Self(Zeroizing::new(text.to_owned())))
    }

    pub(crate) fn read(file: &Path) -> Result<Self, StartError> {
        read_secret(file, |text| {
            Self::new(text).ok_or_else(|| {
                format!(
                    "a cluster secret must have at least {SECRET_BYTES_MIN} characters; create one \
                     with `openssl rand -hex 32`"
                )
            })
        })
    }

    pub(crate) fn of(config: &NodeConfig) -> Result<Option<Self>, StartError> {
        config.cluster.secret_file.as_deref().map(Self::read).transpose()
    }

    pub(crate) fn text(&self) -> &str {
        &self.0
    }

    /// The purposes are part of the format: changing one changes every cluster's credentials.
    fn derive(&self, purpose: &str) -> Digest {
        Digest::of(Zeroizing::new(format!("quorate {purpose} 1\0{}", self.text())).as_bytes())
    }

    pub(crate) fn join_secret(&self) -> Digest {
        self.derive("join secret")
    }

    fn admin_token(&self) -> String {
        self.derive("admin token").to_string()
    }

    fn ca_seed(&self) -> Digest {
        self.derive("CA key")
    }

    pub(crate) fn cluster_id(&self) -> String {
        format!("quorate-{}", self.derive("cluster id").short())
    }
}

fn admin_token(config: &NodeConfig, secret: Option<&ClusterSecret>) -> Result<String, StartError> {
    match (&config.api.token_file, secret) {
        (Some(file), _) => read_token(file),
        (None, Some(secret)) => Ok(secret.admin_token()),
        (None, None) => Err(StartError::Setup("api.token_file is not set".to_owned())),
    }
}

/// Returns a server's cipher for agents' secrets. As for the CA, a long admin token stands in for
/// a missing cluster secret.
pub(crate) fn secret_cipher(config: &NodeConfig) -> Result<Option<SecretCipher>, StartError> {
    if config.is_worker() {
        return Ok(None);
    }
    // `Credentials::read` reports an unreadable token. A node without an API needs none.
    let token = || ClusterSecret::new(&admin_token(config, None).ok()?);
    let secret = ClusterSecret::of(config)?.or_else(token);
    Ok(secret.map(|secret| SecretCipher::from_seed(&secret.derive("encryption key").0)))
}

fn hash_token(token: &str) -> Digest {
    Digest::of(token.as_bytes())
}

pub(crate) fn certificate_names(config: &NodeConfig) -> Vec<String> {
    let mut names = config.api_hosts();
    names.retain(|name| name != "*");
    names
}

/// The secrets of a node's API.
pub struct Credentials {
    /// The admin token, unless the node is a worker that knows only its hash.
    pub token: Option<String>,
    /// The SHA-256 of the admin token.
    pub token_hash: Digest,
    /// The certificates, if the API uses TLS.
    pub certificates: Option<Certificates>,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl Credentials {
    /// Reads the files that `config` names.
    pub fn read(config: &NodeConfig) -> Result<Self, StartError> {
        match &config.api.credentials_file {
            Some(file) => Self::of_worker(config, file),
            None => Self::with(config, ClusterSecret::of(config)?),
        }
    }

    fn of_worker(config: &NodeConfig, file: &Path) -> Result<Self, StartError> {
        let (api, issued) = (&config.api, WorkerCredentials::read(file)?);
        let token = api.token_file.as_deref().map(read_token).transpose()?;
        let token_hash = token.as_deref().map_or(issued.admin_token_sha256, hash_token);
        let certificates = match (&api.tls_cert, &api.tls_key, issued.certificate) {
            _ if !api.uses_tls() => None,
            (Some(chain), Some(key), _) => Some(Certificates::from_files(chain, key)),
            (_, _, Some(signed)) => Some(Certificates::of_worker(file, signed.ca)),
            // The cluster has no CA, so the worker is its own.
            _ => {
                let key = Digest(*read_key(&config.node.key_file)?).to_string();
                let seed = ClusterSecret(Zeroizing::new(key)).ca_seed();
                Some(Certificates::issued(&seed, certificate_names(config))?)
            }
        };
        Ok(Self { token, token_hash, certificates })
    }

    /// Like [`Self::read`], but makes up a secret for a node that has yet to receive one.
    pub fn provisional(config: &NodeConfig) -> Result<Self, StartError> {
        let secret = ClusterSecret::of(config).ok().flatten();
        Self::with(config, Some(secret.unwrap_or_else(ClusterSecret::generate)))
    }

    fn with(config: &NodeConfig, secret: Option<ClusterSecret>) -> Result<Self, StartError> {
        let (api, token) = (&config.api, admin_token(config, secret.as_ref())?);
        let certificates = match (&api.tls_cert, &api.tls_key) {
            _ if !api.uses_tls() => None,
            (Some(chain), Some(key)) => Some(Certificates::from_files(chain, key)),
            _ => {
                let secret = secret.or_else(|| ClusterSecret::new(&token)).ok_or_else(|| {
                    StartError::Setup(format!(
                        "the API on {} needs TLS, and the token is shorter than the \
                         {SECRET_BYTES_MIN} characters that the cluster's CA needs. Set \
                         cluster.secret_file, or api.tls_cert and api.tls_key, or behind a proxy \
                         `tls = false` under [api]",
                        api.listen
                    ))
                })?;
                Some(Certificates::issued(&secret.ca_seed(), certificate_names(config))?)
            }
        };
        Ok(Self { token_hash: hash_token(&token), token: Some(token), certificates })
    }

    /// Returns the certificate of the cluster's CA, if the API uses it.
    pub fn ca_pem(&self) -> Option<String> {
        self.certificates.as_ref()?.ca_pem()
    }
}

#[cfg(test)]
mod tests {
    use super::ClusterSecret;

    /// Clients and other nodes hold these values, so no release may derive different ones.
    #[test]
    fn derived_credentials_never_change() {
        let secret = ClusterSecret::new("0123456789abcdef0123456789abcdef\n").expect("long enough");
        assert_eq!(
            secret.admin_token(),
            "092cbf59f4007960152aa1bb342f77da48983e0328e83069dec4461644fe2211"
        );
        assert_eq!(
            secret.ca_seed().to_string(),
            "7858cd8ec6fd32c6f21b7668a224cc367645e4b76b0ba05047ac8f10332c13da"
        );
        assert_eq!(
            secret.join_secret().to_string(),
            "fbd32dc38c1a6fbd12906517d15c50da68bc612c1aeee97ada81b10ccc236754"
        );
        assert_eq!(secret.cluster_id(), "quorate-2cce381812bb");
    }
}
