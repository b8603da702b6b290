//! The TLS settings of outgoing connections: the machine's roots, and what a program asks for.

mod constraints;
mod verifier;

use std::net::IpAddr;
use std::sync::{Arc, LazyLock, OnceLock};

use quorate_types::tcp_egress::{TcpError, TcpErrorKind as Kind, TlsOptions, TlsSession};
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, ClientConnection, ConfigBuilder, InconsistentKeys,
    ProtocolVersion, RootCertStore, WantsVerifier,
};

use verifier::Verifier;

pub(crate) static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(rustls::crypto::aws_lc_rs::default_provider()));

pub(crate) const NO_ROOTS: &str = "this machine has no root certificates; install ca-certificates";

/// Keeps the list within the 64 KiB that a handshake has for all of its extensions.
const ALPN_PROTOCOLS_MAX: usize = 64;

/// Trusted certificates.
#[derive(Debug)]
pub(crate) struct Roots {
    store: Arc<RootCertStore>,
    /// The store keeps too little of each to recognise a server that presents one as its own.
    certificates: Vec<CertificateDer<'static>>,
}

impl Roots {
    fn new(certificates: Vec<CertificateDer<'static>>) -> Self {
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(certificates.iter().cloned());
        Self { store: Arc::new(store), certificates }
    }

    /// The machine's roots, which are read once. If there are none, the next call looks again.
    pub(crate) fn of_machine() -> Option<&'static Self> {
        static ROOTS: OnceLock<Roots> = OnceLock::new();
        if let Some(roots) = ROOTS.get() {
            return Some(roots);
        }

        let roots = Self::new(rustls_native_certs::load_native_certs().certs);
        (!roots.store.is_empty()).then(|| ROOTS.get_or_init(|| roots))
    }

    fn from_pem(pem: &str) -> Result<Self, TcpError> {
        let roots = Self::new(certificates(pem, "the root certificates")?);
        if roots.store.is_empty() && !pem.trim().is_empty() {
            return Err(Kind::Invalid.because("the root certificates hold no certificate in PEM"));
        }
        Ok(roots)
    }

    /// The settings for HTTPS, which always verifies against these roots.
    pub(crate) fn https_config(&self) -> ClientConfig {
        builder().with_root_certificates(Arc::clone(&self.store)).with_no_client_auth()
    }
}

#[expect(clippy::expect_used, reason = "the provider and the versions are constants")]
fn builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER));
    builder.with_safe_default_protocol_versions().expect("the provider has TLS 1.2 and 1.3")
}

fn certificates(pem: &str, what: &str) -> Result<Vec<CertificateDer<'static>>, TcpError> {
    let parsed: Result<_, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();

    // The parser's error may quote a line, and the text may hold a key.
    parsed.map_err(|_cause| Kind::Invalid.because(format!("invalid PEM in {what}")))
}

/// The name to send and to verify. An address, such as the fallback `remote`, is not sent.
pub(crate) fn server_name(
    options: &TlsOptions,
    remote: IpAddr,
) -> Result<ServerName<'static>, TcpError> {
    let name = &options.server_name;
    match ServerName::try_from(name.clone()) {
        Ok(name) => Ok(name),
        Err(_invalid) if !options.verifies_name => Ok(remote.into()),
        Err(_invalid) => Err(Kind::Invalid.because(format!("invalid TLS server name {name:?}"))),
    }
}

/// The settings for one handshake of a program.
pub(crate) fn client_config(options: TlsOptions) -> Result<Arc<ClientConfig>, TcpError> {
    if options.alpn.iter().any(|protocol| !(1..=255).contains(&protocol.len())) {
        return Err(Kind::Invalid.because("an ALPN protocol must have 1 to 255 bytes"));
    }
    if options.alpn.len() > ALPN_PROTOCOLS_MAX {
        let reason = format!("too many ALPN protocols; the limit is {ALPN_PROTOCOLS_MAX}");
        return Err(Kind::Invalid.because(reason));
    }

    let verifier = Verifier {
        own_roots: Roots::from_pem(&options.roots)?,
        trusts_machine: options.trusts_node_roots,
        verifies_chain: options.verifies_chain,
        verifies_name: options.verifies_name,
    };
    let builder = builder().dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match &options.identity {
        Some(pem) => builder.with_client_cert_resolver(Arc::new(identity(pem)?)),
        None => builder.with_no_client_auth(),
    };

    // No later connection uses these settings, so none could resume a session.
    config.resumption = Resumption::disabled();
    config.alpn_protocols = options.alpn.into_iter().map(String::into_bytes).collect();
    Ok(Arc::new(config))
}

fn identity(pem: &str) -> Result<SingleCertAndKey, TcpError> {
    let invalid = |cause: &str| Kind::Invalid.because(format!("the client's identity {cause}"));

    let chain = certificates(pem, "the client's identity")?;
    if chain.is_empty() {
        return Err(invalid("has no certificate"));
    }

    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes());
    let key = key.map_err(|_cause| invalid("has no unencrypted private key"))?;
    let key = PROVIDER.key_provider.load_private_key(key);
    let key = key.map_err(|error| invalid(&format!("has an unsupported key: {error}")))?;

    // Any other error is about a form that the server may accept, such as X.509 version 1.
    let identity = CertifiedKey::new(chain, key);
    if identity.keys_match() == Err(InconsistentKeys::KeyMismatch.into()) {
        return Err(invalid("has a key that does not belong to its certificate"));
    }
    Ok(identity.into())
}

/// Describes a finished handshake.
pub(crate) fn session(connection: &ClientConnection) -> TlsSession {
    let is_newest = connection.protocol_version() == Some(ProtocolVersion::TLSv1_3);
    let cipher = connection.negotiated_cipher_suite().and_then(|it| it.suite().as_str());
    let certificates = connection.peer_certificates().unwrap_or_default();

    TlsSession {
        version: if is_newest { "TLSv1.3" } else { "TLSv1.2" }.to_owned(),
        cipher: cipher.unwrap_or_default().replace("TLS13_", "TLS_"),
        alpn: connection.alpn_protocol().map(|name| String::from_utf8_lossy(name).into_owned()),
        certificates: certificates.iter().map(|certificate| certificate.to_vec()).collect(),
    }
}

/// Describes a failure of TLS. A certificate's faults get OpenSSL's words, which people search for.
#[expect(clippy::wildcard_enum_match_arm, reason = "rustls describes the rare faults well")]
pub(crate) fn failure(context: &str, error: &rustls::Error) -> TcpError {
    use CertificateError as Fault;

    let rustls::Error::InvalidCertificate(fault) = error else {
        return Kind::Tls.because(format!("{context}: {error}"));
    };

    let cause = match fault {
        Fault::UnknownIssuer => {
            "unable to get local issuer certificate; give the client the server's CA".to_owned()
        }
        Fault::Expired | Fault::ExpiredContext { .. } => "certificate has expired".to_owned(),
        Fault::NotValidYet | Fault::NotValidYetContext { .. } => {
            "certificate is not yet valid".to_owned()
        }
        Fault::NotValidForName | Fault::NotValidForNameContext { .. } => {
            format!("hostname mismatch: {fault}")
        }
        Fault::Other(other) => other.to_string(),
        _ => fault.to_string(),
    };
    Kind::Certificate.because(format!("certificate verify failed: {cause}"))
}
