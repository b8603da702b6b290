//! The credentials that a server issues to a worker in place of the cluster secret.
//!
//! A worker keeps them in `api.credentials_file`, a private TOML file with the fields of
//! [`WorkerCredentials`], so that it can restart while no server answers.

use std::path::Path;
use std::time::{Duration, SystemTime};

use quorate_types::Digest;
use rcgen::KeyPair;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{ClusterSecret, admin_token, hash_token};
use crate::certificates::{PemPair, sign_worker, since_epoch};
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
    /// The CA's certificate and the worker's, unless the cluster has no CA.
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
    admin_token_sha256: Digest,
    ca_seed: Option<Digest>,
}

impl Issuer {
    pub(crate) fn of(config: &NodeConfig) -> Result<Self, StartError> {
        let secret = ClusterSecret::of(config)?;
        let token = admin_token(config, secret.as_ref())?;
        let ca_seed = secret.or_else(|| ClusterSecret::new(&token)).map(|it| it.ca_seed());
        Ok(Self { admin_token_sha256: hash_token(&token), ca_seed })
    }

    pub(crate) fn grant(
        &self,
        CertificateRequest { public_key, names }: &CertificateRequest,
        now: SystemTime,
    ) -> Result<Grant, rcgen::Error> {
        let signed = self.ca_seed.map(|seed| sign_worker(&seed, public_key, names, now));
        let (certificates, omitted) = (signed.transpose()?, Vec::new());
        Ok(Grant { admin_token_sha256: self.admin_token_sha256, certificates, omitted })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct WorkerCredentials {
    pub(crate) admin_token_sha256: Digest,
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
    pub(crate) fn new(grant: Grant, key: &KeyPair, now: SystemTime) -> Self {
        let signed = |(ca, chain)| SignedCertificate { ca, chain, key: key.serialize_pem() };
        Self {
            admin_token_sha256: grant.admin_token_sha256,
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
        let (file, seed) = (dir.path().join("credentials"), Digest::of(b"secret"));
        let issuer = Issuer { admin_token_sha256: hash_token("admin"), ca_seed: Some(seed) };
        let day = |number: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(86_400 * number);
        let renew = |key: KeyPair, now| {
            let names = vec!["worker-1".to_owned()];
            let request = CertificateRequest { public_key: key.public_key_pem(), names };
            let grant = issuer.grant(&request, now).expect("signed");
            WorkerCredentials::new(grant, &key, now).write(&file).expect("writable");
            WorkerCredentials::read(&file).expect("readable")
        };
        // A worker of an earlier release asks with a P-384 key, and keeps it over an upgrade.
        let released = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).expect("a key");
        let stored = renew(released, day(21_000));
        assert!(!is_due(stored.issued(), day(21_029)) && is_due(stored.issued(), day(21_030)));
        let ca = stored.certificate.expect("the cluster has a CA").ca;
        assert_eq!(
            Certificates::issued(&seed, Vec::new()).expect("a CA").ca_pem(),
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
