//! Verifies a server's certificate for a program that was written against OpenSSL.
//!
//! Chains and names are checked by webpki, which follows the rules of the public web. Databases
//! often have certificates outside those rules, of which two kinds are accepted too:
//!
//! - a certificate that is itself a trusted root, even with `CA:TRUE` or of X.509 version 1;
//! - a host name in the subject's CN, if the certificate lists no other and has a private root.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, DigitallySignedStruct, Error, OtherError, PeerMisbehaved, SignatureScheme,
};
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate, X509Version};

use super::constraints::permit_common_names;
use super::{NO_ROOTS, PROVIDER, Roots};

#[derive(Debug)]
pub(super) struct Verifier {
    /// The roots that the program has given.
    pub(super) own_roots: Roots,
    pub(super) trusts_machine: bool,
    pub(super) verifies_chain: bool,
    pub(super) verifies_name: bool,
}

/// The causes of a refusal that rustls has no words for.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("self-signed certificate; give it to the client as its CA")]
    SelfSigned,
    #[error(
        "the server's certificate is of X.509 version 1; issue it again with a subjectAltName, or \
         give the client that very certificate as its CA"
    )]
    Version1,
    #[error(
        "the server's certificate has CA:TRUE; issue it again without that, or give the client \
         that very certificate as its CA"
    )]
    Authority,
    #[error("hostname mismatch: the certificate has no subjectAltName for {0:?}")]
    NoNames(String),
    #[error("permitted subtree violation: the CA's name constraints rule out the certificate's CN")]
    Constrained,
    #[error("{NO_ROOTS}")]
    NoRoots,
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        CertificateError::Other(OtherError(Arc::new(refusal))).into()
    }
}

/// The form in which a certificate may name its host.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Naming {
    AltNames,
    AltNamesOrCommonName,
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    match X509Certificate::from_der(certificate) {
        Ok((_rest, parsed)) => Ok(parsed),
        Err(_cause) => Err(CertificateError::BadEncoding.into()),
    }
}

impl Verifier {
    fn verify_chain(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Naming, Error> {
        let machine_roots = self.trusts_machine.then(Roots::of_machine).flatten();
        let is_root = |roots: &Roots| roots.certificates.iter().any(|root| **root == **leaf);
        if is_root(&self.own_roots) || machine_roots.is_some_and(is_root) {
            verify_validity(&parse(leaf)?, now)?;
            return Ok(Naming::AltNamesOrCommonName);
        }

        let verify = |roots: &Roots| {
            let leaf = ParsedCertificate::try_from(leaf)?;
            let algorithms = PROVIDER.signature_verification_algorithms.all;
            let store = &roots.store;
            verify_server_cert_signed_by_trust_anchor(&leaf, store, intermediates, now, algorithms)
        };
        let Err(own_error) = verify(&self.own_roots) else {
            return verify_common_names(leaf, intermediates, &self.own_roots, now);
        };

        let is_unknown = own_error == CertificateError::UnknownIssuer.into();
        let error = match machine_roots.map(|roots| verify(roots).map(|()| roots)) {
            Some(Ok(roots)) => {
                verify_common_names(leaf, intermediates, roots, now)?;
                return Ok(Naming::AltNames);
            }
            Some(Err(error)) if is_unknown => error,
            None if self.trusts_machine && self.own_roots.store.is_empty() => {
                return Err(Refusal::NoRoots.into());
            }
            Some(Err(_)) | None => own_error,
        };
        Err(unsupported_form(leaf).map_or(error, Error::from))
    }
}

/// Checks the CN of a certificate that has a valid chain to `roots` against the chain's constraints.
fn verify_common_names(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &Roots,
    now: UnixTime,
) -> Result<Naming, Error> {
    let parsed = parse(leaf)?;
    if has_dns_names(&parsed) == Some(true) {
        return Ok(Naming::AltNames);
    }

    let mut naming = Naming::AltNamesOrCommonName;
    for issuer in issuers(leaf, intermediates, roots, now).ok_or(CertificateError::UnknownIssuer)? {
        let issuer = parse(&issuer)?;
        let constraints = issuer.name_constraints().map_err(|_cause| CertificateError::BadEncoding);
        let Some(constraints) = constraints? else { continue };

        if !permit_common_names(constraints.value, &parsed) {
            return Err(Refusal::Constrained.into());
        }
        // A name without a dot has passed unchecked.
        naming = Naming::AltNames;
    }
    Ok(naming)
}

/// The CAs of a valid chain, which rustls does not return.
fn issuers(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &Roots,
    now: UnixTime,
) -> Option<Vec<CertificateDer<'static>>> {
    let leaf = EndEntityCert::try_from(leaf).ok()?;
    let algorithms = PROVIDER.signature_verification_algorithms.all;
    let anchors = &roots.store.roots;
    let usage = KeyUsage::server_auth();
    let path = leaf.verify_for_usage(algorithms, anchors, intermediates, now, usage, None, None);
    let path = path.ok()?;

    let is_anchor = |root: &&CertificateDer<'_>| {
        anchor_from_trusted_cert(root).is_ok_and(|anchor| anchor == *path.anchor())
    };
    let root = roots.certificates.iter().find(is_anchor)?;

    let intermediates = path.intermediate_certificates().map(|it| it.der().into_owned());
    Some(intermediates.chain([root.clone()]).collect())
}

/// Returns `None` if the alternative names are malformed.
fn has_dns_names(certificate: &X509Certificate<'_>) -> Option<bool> {
    let is_dns_name = |name: &GeneralName<'_>| matches!(name, GeneralName::DNSName(_));
    let names = certificate.subject_alternative_name().ok()?;
    Some(names.is_some_and(|names| names.value.general_names.iter().any(is_dns_name)))
}

fn verify_validity(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), Error> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let validity = certificate.validity();

    if now < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > validity.not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    Ok(())
}

/// The property for which no root could vouch for a certificate, if it has one.
fn unsupported_form(leaf: &CertificateDer<'_>) -> Option<Refusal> {
    let leaf = parse(leaf).ok()?;
    if leaf.subject().as_raw() == leaf.issuer().as_raw() {
        Some(Refusal::SelfSigned)
    } else if leaf.version() == X509Version::V1 {
        Some(Refusal::Version1)
    } else {
        leaf.is_ca().then_some(Refusal::Authority)
    }
}

fn verify_name(
    leaf: &CertificateDer<'_>,
    name: &ServerName<'_>,
    naming: Naming,
) -> Result<(), Error> {
    let listed = ParsedCertificate::try_from(leaf).and_then(|it| verify_server_name(&it, name));
    let Err(error) = listed else { return Ok(()) };

    // As in OpenSSL, the CN counts only without any DNS name, and never for an IP address.
    let leaf = parse(leaf)?;
    if has_dns_names(&leaf) != Some(false) {
        return Err(error);
    }

    let text = name.to_str();
    let mut common_names = leaf.subject().iter_common_name().filter_map(|it| it.as_str().ok());
    let is_named = naming == Naming::AltNamesOrCommonName
        && matches!(name, ServerName::DnsName(_))
        && common_names.any(|common_name| matches_host(common_name, &text));
    if is_named { Ok(()) } else { Err(Refusal::NoNames(text.into_owned()).into()) }
}

/// A wildcard stands for one label, under a domain of at least two.
fn matches_host(pattern: &str, host: &str) -> bool {
    match pattern.strip_prefix("*.").zip(host.split_once('.')) {
        Some((domain, (_label, rest))) => domain.contains('.') && domain.eq_ignore_ascii_case(rest),
        None => pattern.eq_ignore_ascii_case(host),
    }
}

/// The key of a certificate, also of one that webpki does not parse.
fn public_key(certificate: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    match ParsedCertificate::try_from(certificate) {
        Ok(parsed) => Ok(parsed.subject_public_key_info()),
        Err(_unsupported) => Ok(parse(certificate)?.public_key().raw.to_vec().into()),
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let naming = if self.verifies_chain {
            self.verify_chain(leaf, intermediates, now)?
        } else {
            Naming::AltNamesOrCommonName
        };

        if self.verifies_name {
            verify_name(leaf, name, naming)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let mut schemes = PROVIDER.signature_verification_algorithms.mapping.iter();
        let Some((_scheme, algorithms)) = schemes.find(|(scheme, _)| *scheme == signed.scheme)
        else {
            return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
        };

        let key = public_key(certificate)?;
        let key = webpki::RawPublicKeyEntity::try_from(&key);
        let key = key.map_err(|_cause| CertificateError::BadEncoding)?;

        // A scheme of TLS 1.2 does not fix the curve, so it has several algorithms.
        let signature = signed.signature();
        if algorithms.iter().any(|it| key.verify_signature(*it, message, signature).is_ok()) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &PROVIDER.signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &public_key(certificate)?, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}
