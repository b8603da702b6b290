//! The API's certificate: issued by the cluster's CA and renewed, or read from the operator's files.
//!
//! The CA's key is derived from the cluster secret, and its signatures are deterministic, so
//! every server computes the same CA certificate and can renew its own without a quorum. A server's
//! key exists only in memory. A worker has no CA key: a server signs its certificate.

mod ca_key;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_types::{Digest, Time, parse};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SubjectPublicKeyInfo,
    date_time_ymd,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;
use zeroize::Zeroizing;

use self::ca_key::CaKey;
use crate::credentials::worker::WorkerCredentials;
use crate::error::StartError;

const DAY: Duration = Duration::from_secs(86_400);
const VALID_FOR: Duration = DAY.saturating_mul(90);
const RENEW_AFTER: Duration = DAY.saturating_mul(30);
/// A certificate is dated back by this much, for clients whose clocks are behind.
const CLOCK_SKEW: Duration = DAY;

/// A certificate chain and its key, in PEM.
pub struct PemPair {
    /// The server's certificate, and then its issuers.
    pub chain: String,
    /// The private key.
    pub key: Zeroizing<String>,
}

impl std::fmt::Debug for PemPair {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PemPair").finish_non_exhaustive()
    }
}

impl PemPair {
    fn inspect<T>(&self, read: impl FnOnce(&X509Certificate<'_>) -> Option<T>) -> Option<T> {
        let mut blocks = Pem::iter_from_buffer(self.chain.as_bytes()).map_while(Result::ok);
        let block = blocks.find(|block| block.label == "CERTIFICATE")?;
        let certificate = block.parse_x509().ok()?;
        read(&certificate)
    }

    /// Fails if the server's certificate has expired at `now`.
    pub fn check_expiry(&self, now: SystemTime) -> Result<(), String> {
        match self.inspect(|certificate| Some(certificate.validity().not_after)) {
            Some(end) if end.timestamp() < since_epoch(now).as_secs().cast_signed() => {
                Err(format!(
                    "the API's certificate expired on {end}; replace api.tls_cert, or on a worker let it reach a server"
                ))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the time at which the server's certificate expires.
    pub fn expiry(&self) -> Option<Time> {
        let end = self.inspect(|certificate| Some(certificate.validity().not_after))?;
        Some(Time::ZERO + Duration::from_secs(u64::try_from(end.timestamp()).unwrap_or(0)))
    }

    /// Returns the host names and IP addresses that the server's certificate is for.
    pub fn names(&self) -> Vec<String> {
        let text = |name: &GeneralName<'_>| {
            if let GeneralName::DNSName(name) = name {
                return Some((*name).to_owned());
            }
            let GeneralName::IPAddress(bytes) = name else { return None };
            let v4 = <[u8; 4]>::try_from(*bytes).map(std::net::IpAddr::from);
            let ip = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(std::net::IpAddr::from));
            ip.ok().map(|ip| ip.to_string())
        };
        let names = self.inspect(|certificate| {
            let names = certificate.subject_alternative_name().ok()??;
            Some(names.value.general_names.iter().filter_map(text).collect())
        });
        names.unwrap_or_default()
    }
}

type Authority = CertifiedIssuer<'static, CaKey>;

/// The source of the API's certificates.
pub struct Certificates(Source);

enum Source {
    Authority { ca: Box<Authority>, roots: String, names: Vec<String>, issued: Duration },
    Files { chain: PathBuf, key: PathBuf, seen: Digest },
    Worker { file: PathBuf, ca: String, seen: String },
}

impl std::fmt::Debug for Certificates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Certificates").finish_non_exhaustive()
    }
}

impl Certificates {
    /// Certificates for `names` from the CA whose key has the first seed. Clients trust all CAs.
    pub(crate) fn issued(seeds: &[Digest], names: Vec<String>) -> Result<Self, StartError> {
        let ca = Box::new(authority(&seeds[0]).map_err(StartError::Certificate)?);
        let roots = roots(seeds.iter().copied()).map_err(StartError::Certificate)?;
        Ok(Self(Source::Authority { ca, roots, names, issued: Duration::ZERO }))
    }

    pub(crate) fn from_files(chain: &Path, key: &Path) -> Self {
        if let Err(error) = crate::secrets::refuse_open_file(key)
            && key.exists()
        {
            tracing::warn!(%error, "the TLS key is not private");
        }
        Self(Source::Files { chain: chain.into(), key: key.into(), seen: Digest::default() })
    }

    /// The certificates that servers have signed, from a worker's credentials file.
    pub(crate) fn of_worker(file: &Path, ca: String) -> Self {
        Self(Source::Worker { file: file.into(), ca, seen: String::new() })
    }

    /// Returns the root certificates in PEM, unless the operator supplies the certificates.
    pub fn ca_pem(&self) -> Option<String> {
        match &self.0 {
            Source::Authority { roots, .. } => Some(roots.clone()),
            Source::Worker { ca, .. } => Some(ca.clone()),
            Source::Files { .. } => None,
        }
    }

    /// Issues a certificate, or reads the files. Blocks.
    pub fn load(&mut self, now: SystemTime) -> Result<PemPair, StartError> {
        match &mut self.0 {
            Source::Authority { ca, names, issued, .. } => {
                let pair = issue(ca, names, since_epoch(now)).map_err(StartError::Certificate)?;
                *issued = since_epoch(now);
                Ok(pair)
            }
            Source::Files { chain, key, seen } => {
                let pair = PemPair { chain: read(chain)?, key: Zeroizing::new(read(key)?) };
                let parts = [&pair.chain, &*pair.key].map(|text| Digest::of(text.as_bytes()).0);
                *seen = Digest::of(parts.as_flattened());
                Ok(pair)
            }
            Source::Worker { file, seen, .. } => {
                let pair = WorkerCredentials::read(file)?.into_pair();
                let reason = "it holds no certificate".to_owned();
                let pair = pair.ok_or_else(|| StartError::File { file: file.clone(), reason })?;
                seen.clone_from(&pair.chain);
                Ok(pair)
            }
        }
    }

    /// Returns a new pair if the last one is due for renewal, or if the files have changed. Blocks.
    pub fn refresh(&mut self, now: SystemTime) -> Result<Option<PemPair>, StartError> {
        match self.0 {
            Source::Authority { issued, .. } => {
                is_due(issued, now).then(|| self.load(now)).transpose()
            }
            Source::Worker { ref seen, .. } => {
                let before = seen.clone();
                Ok(Some(self.load(now)?).filter(|pair| pair.chain != before))
            }
            Source::Files { seen: before, .. } => {
                let pair = self.load(now)?;
                Ok(matches!(self.0, Source::Files { seen, .. } if seen != before).then_some(pair))
            }
        }
    }
}

/// Whether a certificate that was issued this long after the Unix epoch should be renewed.
pub(crate) fn is_due(issued: Duration, now: SystemTime) -> bool {
    // A clock that was set back can make the certificate invalid too.
    let usable = issued.saturating_sub(CLOCK_SKEW / 2)..issued.saturating_add(RENEW_AFTER);
    !usable.contains(&since_epoch(now))
}

/// Generates the key of a node's certificate.
///
/// rcgen's default is P-384. TLS 1.2 needs the certificate's curve among those that the client
/// offers, and Envoy offers only X25519 and P-256 by default.
pub(crate) fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// The certificates of the CAs with these seeds, in PEM. Their order does not depend on the phase
/// of a rotation, so `ca.pem` changes only when a root is added or dropped.
pub(crate) fn roots(seeds: impl Iterator<Item = Digest>) -> Result<String, rcgen::Error> {
    let roots = seeds.map(|seed| Ok(authority(&seed)?.pem()));
    Ok(roots.collect::<Result<BTreeSet<_>, rcgen::Error>>()?.into_iter().collect())
}

/// Signs a worker's public key, given in PEM.
pub(crate) fn sign_worker(
    seed: &Digest,
    public_key: &str,
    names: &[String],
    now: SystemTime,
) -> Result<String, rcgen::Error> {
    let (ca, key) = (authority(seed)?, SubjectPublicKeyInfo::from_pem(public_key)?);
    sign(&ca, &key, names, since_epoch(now))
}

pub(crate) fn since_epoch(now: SystemTime) -> Duration {
    now.duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn read(file: &Path) -> Result<String, StartError> {
    let bad = |reason: String| StartError::File { file: file.to_owned(), reason };
    let bytes = Zeroizing::new(std::fs::read(file).map_err(|error| bad(error.to_string()))?);
    parse::text(&bytes).map(String::from).map_err(|_binary| bad("the file is not PEM".to_owned()))
}

/// Every field is fixed, because clients hold the certificate that an earlier version computed.
fn authority(seed: &Digest) -> Result<Authority, rcgen::Error> {
    let key = CaKey::from_seed(seed);
    let mut params = CertificateParams::default();
    let name = format!("Quorate CA {}", Digest::of(key.der_bytes()).short());
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2120, 1, 1));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    CertifiedIssuer::self_signed(params, key)
}

fn issue(ca: &Authority, names: &[String], now: Duration) -> Result<PemPair, rcgen::Error> {
    let key = generate_key()?;
    Ok(PemPair { chain: sign(ca, &key, names, now)?, key: Zeroizing::new(key.serialize_pem()) })
}

fn sign(
    ca: &Authority,
    key: &impl PublicKeyData,
    names: &[String],
    now: Duration,
) -> Result<String, rcgen::Error> {
    let mut params = CertificateParams::new(names.to_vec())?;
    params.distinguished_name.push(DnType::CommonName, "Quorate node");
    let now = date_time_ymd(1970, 1, 1) + Duration::from_secs(now.as_secs());
    (params.not_before, params.not_after) = (now - CLOCK_SKEW, now + VALID_FOR);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    Ok(params.signed_by(key, ca)?.pem())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn issued(seed: u8) -> Certificates {
        let names = ["node-1", "::1", "10.0.0.1"].map(str::to_owned).into();
        Certificates::issued(&[Digest([seed; 32])], names).expect("a CA")
    }

    fn day(number: u32) -> SystemTime {
        UNIX_EPOCH + DAY * (21_000 + number)
    }

    #[test]
    fn ca_depends_only_on_the_secret() {
        assert_eq!(issued(1).ca_pem(), issued(1).ca_pem());
        assert_ne!(issued(1).ca_pem(), issued(2).ca_pem());
        assert!(issued(0xff).ca_pem().is_some(), "this seed exceeds the order of the curve");
    }

    #[test]
    fn ca_certificate_never_changes() {
        // Clients hold this certificate, so an upgrade of rcgen must not change it either.
        let seed = "7858cd8ec6fd32c6f21b7668a224cc367645e4b76b0ba05047ac8f10332c13da";
        let ca =
            Certificates::issued(&[seed.parse().expect("a digest")], Vec::new()).expect("a CA");
        assert_eq!(
            Digest::of(ca.ca_pem().expect("a certificate").as_bytes()).to_string(),
            "af41d83f7f7e7433c1dd18207f7fd9329ed55c4c1301e4e7883c37ad9698c989"
        );
    }

    #[test]
    fn certificate_is_renewed_long_before_it_expires() {
        let mut certificates = issued(1);
        let first = certificates.load(day(10)).expect("issued");
        assert_eq!(first.names(), ["node-1", "::1", "10.0.0.1"]);
        assert_eq!(first.check_expiry(day(99)), Ok(()));
        assert!(first.check_expiry(day(101)).is_err_and(|error| error.contains("expired on")));
        let mut refresh = |number| certificates.refresh(day(number)).expect("no error");
        assert!(refresh(39).is_none());
        assert_eq!(refresh(40).expect("renewed").check_expiry(day(129)), Ok(()));
        assert!(refresh(41).is_none());
        assert!(refresh(0).is_some(), "the clock was set back");
    }
}
