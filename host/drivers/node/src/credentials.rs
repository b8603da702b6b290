//! A node's admin token and certificates, and the cluster secret that they derive from by default.

pub(crate) mod keyring;
mod keyring_file;
pub(crate) mod worker;

use std::path::Path;

use quorate_signing::secret_cipher::{SecretCipher, SecretKeys};
use quorate_types::rotation::{SecretId, SecretsInUse};
use quorate_types::{Digest, parse};
use zeroize::Zeroizing;

use self::keyring::{Secrets, ServerKeyring};
use self::worker::WorkerCredentials;
use crate::certificates::{Certificates, roots};
use crate::config::NodeConfig;
use crate::error::StartError;
use crate::secrets::{new_key, read_key, read_secret, read_token};

/// Anyone who sees a certificate can test guesses of the secret, so it must be long.
const SECRET_BYTES_MIN: usize = 32;

/// The text from which a cluster's CA key, admin token, join secret and encryption key are derived.
#[derive(Clone)]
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

    fn cipher(&self) -> SecretCipher {
        SecretCipher::from_seed(&self.derive("encryption key").0)
    }

    pub(crate) fn id(&self) -> SecretId {
        SecretId(self.cipher().key_id())
    }

    pub(crate) fn cluster_id(&self) -> String {
        format!("quorate-{}", self.derive("cluster id").short())
    }
}

fn token_from_file(config: &NodeConfig) -> Result<Option<String>, StartError> {
    config.api.token_file.as_deref().map(read_token).transpose()
}

/// Returns a server's ciphers for agents' secrets. As for the CA, a long admin token stands in for
/// a missing cluster secret.
pub(crate) fn secret_keys(config: &NodeConfig, keyring: Option<&ServerKeyring>) -> SecretKeys {
    if let Some(keyring) = keyring {
        return keyring.secrets().keys();
    }
    // `Credentials::read` reports an unreadable token. A node without an API needs none.
    let token = token_from_file(config).ok().flatten().filter(|_token| !config.is_worker());
    token.and_then(|token| ClusterSecret::new(&token)).iter().map(ClusterSecret::cipher).collect()
}

fn hash_token(token: &str) -> Digest {
    Digest::of(token.as_bytes())
}

pub(crate) fn certificate_names(config: &NodeConfig) -> Vec<String> {
    let mut names = config.api_hosts();
    names.retain(|name| name != "*");
    names
}

/// The origin of a node's credentials. They must be read again when it changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CredentialSource {
    pub(crate) secrets: Option<SecretsInUse>,
    /// The peer id of the server that has issued a worker's credentials.
    pub(crate) issuer: Option<String>,
}

/// The secrets of a node's API.
pub struct Credentials {
    /// The admin token for clients, unless the node is a worker that knows only its hash.
    pub token: Option<String>,
    /// The SHA-256 of each admin token that the node accepts, with the secret that it belongs to.
    pub accepted: Vec<(Option<SecretId>, Digest)>,
    /// The certificates, if the API uses TLS.
    pub certificates: Option<Certificates>,
    /// The origin of these credentials.
    pub source: CredentialSource,
    /// On a server, the secrets from which a client's saved credentials may derive.
    known: Vec<ClusterSecret>,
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
            None => Self::with(config, Secrets::of(config)?.as_ref()),
        }
    }

    pub(crate) fn of_server(config: &NodeConfig, secrets: &Secrets) -> Result<Self, StartError> {
        Self::with(config, Some(secrets))
    }

    fn of_worker(config: &NodeConfig, file: &Path) -> Result<Self, StartError> {
        let (api, issued) = (&config.api, WorkerCredentials::read(file)?);
        let (token, source) = (token_from_file(config)?, issued.source());
        let accepted = match &token {
            Some(token) => vec![(None, hash_token(token))],
            None => issued.admin_tokens(),
        };
        let certificates = match (&api.tls_cert, &api.tls_key, issued.certificate) {
            _ if !api.uses_tls() => None,
            (Some(chain), Some(key), _) => Some(Certificates::from_files(chain, key)),
            (_, _, Some(signed)) => Some(Certificates::of_worker(file, signed.ca)),
            // The cluster has no CA, so the worker is its own.
            _ => {
                let key = Digest(*read_key(&config.node.key_file)?).to_string();
                let seed = ClusterSecret(Zeroizing::new(key)).ca_seed();
                Some(Certificates::issued(&[seed], certificate_names(config))?)
            }
        };
        Ok(Self { token, accepted, certificates, source, known: Vec::new() })
    }

    /// Like [`Self::read`], but makes up a secret for a node that has yet to receive one.
    pub fn provisional(config: &NodeConfig) -> Result<Self, StartError> {
        let secret = ClusterSecret::of(config).ok().flatten();
        Self::of_server(config, &Secrets::only(secret.unwrap_or_else(ClusterSecret::generate)))
    }

    fn with(config: &NodeConfig, secrets: Option<&Secrets>) -> Result<Self, StartError> {
        let (api, authority) = (&config.api, Authority::of(token_from_file(config)?, secrets)?);
        let certificates = match (&api.tls_cert, &api.tls_key) {
            _ if !api.uses_tls() => None,
            (Some(chain), Some(key)) => Some(Certificates::from_files(chain, key)),
            _ if authority.ca_seeds.is_empty() => {
                return Err(StartError::Setup(format!(
                    "the API on {} needs TLS, and the token is shorter than the \
                     {SECRET_BYTES_MIN} characters that the cluster's CA needs. Set \
                     cluster.secret_file, or api.tls_cert and api.tls_key, or behind a proxy \
                     `tls = false` under [api]",
                    api.listen
                )));
            }
            _ => Some(Certificates::issued(&authority.ca_seeds, certificate_names(config))?),
        };
        Ok(Self {
            token: Some(authority.token),
            accepted: authority.accepted,
            certificates,
            source: CredentialSource { secrets: secrets.map(Secrets::in_use), issuer: None },
            known: secrets.into_iter().flat_map(Secrets::all).cloned().collect(),
        })
    }

    /// Whether this server has seen another cluster secret than its current one.
    pub(crate) const fn has_rotated(&self) -> bool {
        self.known.len() > 1
    }

    /// Whether the node accepts this admin token.
    pub fn accepts(&self, token: &str) -> bool {
        self.accepted.iter().any(|(_secret, hash)| *hash == hash_token(token))
    }

    /// Stops accepting the admin tokens of these secrets.
    pub(crate) fn refuse(&mut self, retired: &[SecretId]) {
        self.accepted.retain(|(secret, _hash)| secret.is_none_or(|id| !retired.contains(&id)));
    }

    /// Whether this was the cluster's admin token under a secret that is no longer in use.
    pub fn is_former_token(&self, token: &str) -> bool {
        !self.accepts(token) && self.known.iter().any(|secret| secret.admin_token() == token)
    }

    /// Returns the root certificates of the cluster's CA, if the API uses it.
    pub fn ca_pem(&self) -> Option<String> {
        self.certificates.as_ref()?.ca_pem()
    }

    /// Returns every root certificate that this server knows the cluster to have had.
    pub fn known_roots(&self) -> String {
        roots(self.known.iter().map(ClusterSecret::ca_seed)).unwrap_or_default()
    }
}

/// The admin tokens and the CAs of a server. The current secret's come first.
struct Authority {
    token: String,
    accepted: Vec<(Option<SecretId>, Digest)>,
    /// Empty if the cluster has no CA.
    ca_seeds: Vec<Digest>,
}

impl Authority {
    fn of(token_from_file: Option<String>, secrets: Option<&Secrets>) -> Result<Self, StartError> {
        let in_use = || secrets.into_iter().flat_map(Secrets::accepted);
        let (token, accepted) = match (token_from_file, secrets) {
            (Some(token), _) => (token.clone(), vec![(None, hash_token(&token))]),
            (None, Some(secrets)) => {
                let hashes = in_use().map(|it| (Some(it.id()), hash_token(&it.admin_token())));
                (secrets.current().admin_token(), hashes.collect())
            }
            (None, None) => return Err(StartError::Setup("api.token_file is not set".to_owned())),
        };
        let stand_in = ClusterSecret::new(&token).filter(|_token| secrets.is_none());
        let ca_seeds = in_use().chain(&stand_in).map(ClusterSecret::ca_seed).collect();
        Ok(Self { token, accepted, ca_seeds })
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
