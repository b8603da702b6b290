//! The credentials that a server issues to a worker in place of the cluster secret.
//!
//! A worker keeps them in `api.credentials_file`, a private TOML file with the fields of
//! [`WorkerCredentials`], so that it can restart while no server answers.

use std::path::Path;
use std::time::{Duration, SystemTime};

use quorate_types::Digest;
use quorate_types::rotation::{Rotation, SecretId, SecretsInUse};
use rcgen::KeyPair;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::keyring::ServerKeyring;
use super::{Authority, CredentialSource, token_from_file};
use crate::certificates::{PemPair, roots, sign_worker, since_epoch};
use crate::config::NodeConfig;
use crate::directory::{PRIVATE, write};
use crate::error::StartError;
use crate::secrets::read_secret;

/// A worker's request for a certificate. The private key never leaves the worker.
#[derive(Serialize, Deserialize)]
pub(crate) struct CertificateRequest {
    /// The public key, in PEM.
    pub(crate) public_key: String,
    pub(crate) names: Vec<String>,
}

/// A server's answer to a [`CertificateRequest`].
#[derive(Serialize, Deserialize)]
pub(crate) struct Grant {
    admin_token_sha256: Digest,
    /// The hash of the second admin token during a rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    other_token_sha256: Option<Digest>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    secrets: Option<SecretsInUse>,
    /// The root certificates and the worker's certificate, unless the cluster has no CA.
    certificates: Option<(String, String)>,
    /// The requested names that the worker's certificate lacks.
    #[serde(default)]
    omitted: Vec<String>,
}

impl Grant {
    pub(crate) fn omitting(self, omitted: Vec<String>) -> Self {
        Self { omitted, ..self }
    }

    pub(crate) fn warn_of_omissions(&self) {
        if !self.omitted.is_empty() {
            tracing::warn!(
                names = self.omitted.join(", "),
                "the API's certificate lacks names that belong to another member or are outside \
                 this worker's restriction; allow a name with `quorate member restrict --host`"
            );
        }
    }
}

/// The server's side.
pub(crate) struct Issuer {
    token_from_file: Option<String>,
    keyring: Option<ServerKeyring>,
}

impl Issuer {
    pub(crate) fn of(
        config: &NodeConfig,
        keyring: Option<ServerKeyring>,
    ) -> Result<Self, StartError> {
        let issuer = Self { token_from_file: token_from_file(config)?, keyring };
        issuer.authority().map(|_usable| issuer)
    }

    fn authority(&self) -> Result<(Authority, Option<SecretsInUse>), StartError> {
        let secrets = self.keyring.as_ref().map(ServerKeyring::secrets);
        let authority = Authority::of(self.token_from_file.clone(), secrets.as_deref())?;
        Ok((authority, secrets.map(|it| it.in_use())))
    }

    /// Fails if the server has yet to follow the log, so that it would set a worker back.
    pub(crate) fn check_current(&self, rotation: Option<&Rotation>) -> Result<(), String> {
        let in_use = self.keyring.as_ref().map(|it| it.secrets().in_use());
        match in_use.is_some_and(|it| it.wanted(rotation) != it) {
            true => Err("the server has not followed the rotation of its secret yet".to_owned()),
            false => Ok(()),
        }
    }

    pub(crate) fn grant(
        &self,
        CertificateRequest { public_key, names }: &CertificateRequest,
        now: SystemTime,
    ) -> Result<Grant, StartError> {
        let (Authority { accepted, ca_seeds, .. }, secrets) = self.authority()?;
        let sign = |seed| {
            Ok((roots(ca_seeds.iter().copied())?, sign_worker(seed, public_key, names, now)?))
        };
        Ok(Grant {
            admin_token_sha256: accepted[0].1,
            other_token_sha256: accepted.get(1).map(|(_secret, hash)| *hash),
            secrets,
            certificates: ca_seeds
                .first()
                .map(sign)
                .transpose()
                .map_err(StartError::Certificate)?,
            omitted: Vec::new(),
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct WorkerCredentials {
    admin_token_sha256: Digest,
    other_token_sha256: Option<Digest>,
    /// The peer id of the server. Earlier releases record neither this nor its secrets.
    issuer: Option<String>,
    secrets: Option<SecretsInUse>,
    /// The Unix time of issue, by the worker's clock.
    issued_s: u64,
    pub(crate) certificate: Option<SignedCertificate>,
}

/// PEM texts.
#[derive(Serialize, Deserialize)]
pub(crate) struct SignedCertificate {
    pub(crate) ca: String,
    chain: String,
    key: String,
}

impl WorkerCredentials {
    pub(crate) fn new(grant: Grant, issuer: String, key: &KeyPair, now: SystemTime) -> Self {
        let signed = |(ca, chain)| SignedCertificate { ca, chain, key: key.serialize_pem() };
        Self {
            admin_token_sha256: grant.admin_token_sha256,
            other_token_sha256: grant.other_token_sha256,
            issuer: Some(issuer),
            secrets: grant.secrets,
            issued_s: since_epoch(now).as_secs(),
            certificate: grant.certificates.map(signed),
        }
    }

    pub(crate) fn read(file: &Path) -> Result<Self, StartError> {
        read_secret(file, |text| {
            let damaged = "the file is damaged; a server replaces it when the worker starts";
            toml::from_str(text).map_err(|_shows_the_key| damaged.to_owned())
        })
    }

    pub(crate) fn write(&self, file: &Path) -> Result<(), StartError> {
        let text = toml::to_string(self).map_err(|error| StartError::Setup(error.to_string()))?;
        write(file, &Zeroizing::new(text), PRIVATE)
    }

    pub(crate) fn source(&self) -> CredentialSource {
        CredentialSource { secrets: self.secrets, issuer: self.issuer.clone() }
    }

    /// The hashes of the admin tokens, each with its secret.
    pub(super) fn admin_tokens(&self) -> Vec<(Option<SecretId>, Digest)> {
        let current = (self.secrets.map(|it| it.current), self.admin_token_sha256);
        let other =
            self.other_token_sha256.map(|hash| (self.secrets.and_then(|it| it.other), hash));
        [current].into_iter().chain(other).collect()
    }

    /// The time of issue since the Unix epoch.
    pub(crate) const fn issued(&self) -> Duration {
        Duration::from_secs(self.issued_s)
    }

    pub(crate) fn into_pair(self) -> Option<PemPair> {
        self.certificate.map(|it| PemPair { chain: it.chain, key: Zeroizing::new(it.key) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::{Certificates, generate_key, is_due};

    #[test]
    fn worker_serves_each_certificate_that_a_server_signs() {
        let dir = tempfile::tempdir().expect("a directory");
        let (file, token) = (dir.path().join("credentials"), "a".repeat(32));
        let seed = crate::credentials::ClusterSecret::new(&token).expect("long enough").ca_seed();
        let issuer = Issuer { token_from_file: Some(token), keyring: None };
        let day = |number: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(86_400 * number);
        let renew = |key: KeyPair, now| {
            let names = vec!["worker-1".to_owned()];
            let request = CertificateRequest { public_key: key.public_key_pem(), names };
            let grant = issuer.grant(&request, now).expect("signed");
            WorkerCredentials::new(grant, String::new(), &key, now).write(&file).expect("writable");
            WorkerCredentials::read(&file).expect("readable")
        };
        // A worker of an earlier release asks with a P-384 key, and keeps it over an upgrade.
        let released = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).expect("a key");
        let stored = renew(released, day(21_000));
        assert!(!is_due(stored.issued(), day(21_029)) && is_due(stored.issued(), day(21_030)));
        let ca = stored.certificate.expect("the cluster has a CA").ca;
        assert_eq!(
            Certificates::issued(&[seed], Vec::new()).expect("a CA").ca_pem(),
            Some(ca.clone())
        );

        let mut certificates = Certificates::of_worker(&file, ca);
        let first = certificates.load(day(21_000)).expect("stored");
        assert_eq!(first.names(), ["worker-1"]);
        assert!(first.check_expiry(day(21_100)).is_err());
        assert!(certificates.refresh(day(21_001)).expect("readable").is_none());
        renew(generate_key().expect("a key"), day(21_030));
        let second = certificates.refresh(day(21_030)).expect("readable").expect("renewed");
        assert_eq!(second.check_expiry(day(21_100)), Ok(()));
    }
}
