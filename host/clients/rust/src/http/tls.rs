//! The certificates that a client trusts, and plain explanations of failed handshakes.

use std::error::Error;
use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};

use crate::error::ClientError;

/// A handshake failure that no retry with the same CA can fix.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct TlsFailure {
    pub(crate) text: String,
    /// Whether another CA has arrived, or may arrive soon.
    pub(crate) awaits_ca: bool,
}

/// A TLS configuration that trusts only the certificates in `ca_pem`, or none.
#[doc(hidden)]
pub fn tls_config(ca_pem: Option<&[u8]>) -> Result<ClientConfig, ClientError> {
    let Some(pem) = ca_pem else { return trusting(Vec::new()) };
    let text = quorate_types::parse::text(pem).unwrap_or_default();
    let roots: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let is_valid = |root: &CertificateDer<'_>| RootCertStore::empty().add(root.clone()).is_ok();
    match roots {
        Ok(roots) if !roots.is_empty() && roots.iter().all(is_valid) => trusting(roots),
        Ok(_) | Err(_) => Err(setup("the CA file is not a list of valid PEM certificates")),
    }
}

/// Trusts the system's root certificates.
pub(crate) fn system_config() -> Result<ClientConfig, ClientError> {
    trusting(rustls_native_certs::load_native_certs().certs)
}

fn trusting(trusted: Vec<CertificateDer<'static>>) -> Result<ClientConfig, ClientError> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider.clone());
    let builder = builder.with_safe_default_protocol_versions().map_err(setup)?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    if roots.is_empty() {
        return Ok(builder.with_root_certificates(roots).with_no_client_auth());
    }
    let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
    let verifier = Arc::new(Verifier { chains: chains.build().map_err(setup)?, trusted });
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

fn setup(cause: impl ToString) -> ClientError {
    ClientError::Setup(cause.to_string().into())
}

/// The standard verifier, which also lets a server present a trusted certificate itself. `openssl
/// req -x509` marks a self-signed certificate as a CA, and the standard verifier alone rejects that.
#[derive(Debug)]
struct Verifier {
    chains: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match self.chains.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            // webpki reports this only after it has checked the validity period.
            Err(rustls::Error::InvalidCertificate(CertificateError::Other(cause)))
                if format!("{cause:?}").contains("CaUsedAsEndEntity") =>
            {
                if !self.trusted.iter().any(|trusted| trusted[..] == certificate[..]) {
                    return Err(CertificateError::UnknownIssuer.into());
                }
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

/// Explains a failed request if TLS is the cause. The node has then not received the request.
pub(crate) fn failure(error: &reqwest::Error) -> Option<ClientError> {
    let url = error.url()?;
    let first: &(dyn Error + 'static) = error;
    let mut causes = std::iter::successors(Some(first), |cause| next_cause(*cause));
    let text = if url.scheme() == "http" {
        // A TLS server answers plain text with an alert, which is not a status line.
        let is_not_http = causes.any(|cause| cause.to_string().starts_with("invalid HTTP version"));
        is_not_http.then(|| "the server does not speak plain HTTP; try https://".to_owned())?
    } else {
        explain(causes.find_map(|cause| cause.downcast_ref()).filter(|_| error.is_connect())?)
    };
    let source = io::Error::new(io::ErrorKind::InvalidData, TlsFailure { text, awaits_ca: false });
    Some(ClientError::Broken { url: url.origin().ascii_serialization(), source })
}

/// Like [`Error::source`], but does not skip the error inside an [`io::Error`].
fn next_cause<'a>(cause: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    match cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(inner) => Some(inner),
        None => cause.source(),
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "rustls words the other errors well enough")]
fn explain(error: &rustls::Error) -> String {
    let certificate = match error {
        rustls::Error::InvalidCertificate(certificate) => certificate,
        rustls::Error::InvalidMessage(_) => {
            return "the server does not speak TLS; try http://".to_owned();
        }
        other => return format!("the TLS handshake failed: {other}"),
    };
    let time = |time: &UnixTime| {
        let timestamp = i64::try_from(time.as_secs()).ok().map(jiff::Timestamp::from_second);
        timestamp.and_then(Result::ok).map_or(String::new(), |timestamp| timestamp.to_string())
    };
    match certificate {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "the server's certificate is not signed by a trusted CA".to_owned()
        }
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("the server's certificate expired at {}; renew it", time(not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => format!(
            "the server's certificate is not valid until {}; check both machines' clocks",
            time(not_before)
        ),
        CertificateError::NotValidForNameContext { expected, presented } => {
            // Each name is formatted as `DnsName("x")` or `IpAddress(x)`.
            let bare = |name: &String| {
                let inside = name.split_once('(').map_or(name.as_str(), |(_kind, inside)| inside);
                inside.trim_matches([')', '"']).to_owned()
            };
            let names: Vec<String> = presented.iter().map(bare).collect();
            let (expected, names) = (expected.to_str(), names.join(", "));
            format!("the server's certificate is not valid for {expected}, only for: {names}")
        }
        other => format!("the server's certificate is invalid: {other}"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
    use rustls::pki_types::PrivatePkcs8KeyDer;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::{Client, ClientOptions};

    fn params(name: &str, is_ca: bool, until: i32) -> CertificateParams {
        let mut params = CertificateParams::new([name.to_owned()]).expect("a name");
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.is_ca = if is_ca { IsCa::Ca(BasicConstraints::Unconstrained) } else { IsCa::NoCa };
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        params
    }

    /// Answers each request with 204 over TLS, and returns its address.
    async fn serve(certificate: &rcgen::Certificate, key: &KeyPair) -> String {
        let provider = tls_config(None).expect("a config").crypto_provider().clone();
        let config = rustls::ServerConfig::builder_with_provider(provider);
        let config =
            config.with_safe_default_protocol_versions().expect("versions").with_no_client_auth();
        let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
        let config = config.with_single_cert(vec![certificate.der().clone()], key).expect("a pair");
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        tokio::spawn(async move {
            while let Ok((socket, _peer)) = listener.accept().await {
                let Ok(mut stream) = acceptor.accept(socket).await else { continue };
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n")
                    && stream.read_buf(&mut head).await.is_ok_and(|read| read > 0)
                {}
                stream
                    .write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n")
                    .await
                    .ok();
                stream.shutdown().await.ok();
            }
        });
        address
    }

    /// A client whose timeout is so long that only an immediate error lets the test end.
    fn client(urls: &[&String], ca: &rcgen::Certificate) -> Client {
        let urls = urls.iter().map(ToString::to_string).collect();
        let options = ClientOptions { urls, token: None, timeout: Duration::from_secs(86_400) };
        Client::with_ca(options, ca.pem().as_bytes()).expect("a valid CA")
    }

    async fn assert_rejected(client: Client, cause: &str) {
        for error in [client.ready().await.err(), client.connect_stream().await.err()] {
            let error = error.expect("rejected");
            let text = quorate_types::text::error_chain(&error);
            assert!(error.is_tls() && text.contains(cause), "{text}");
        }
    }

    #[tokio::test]
    async fn wrong_certificate_is_explained_at_once() {
        let [ca_key, key] = [(); 2].map(|()| KeyPair::generate().expect("a key"));
        let ca = params("ca", true, 2200).self_signed(&ca_key).expect("signed");
        let issuer = Issuer::new(params("ca", true, 2200), ca_key);
        let issue =
            |name, until| params(name, false, until).signed_by(&key, &issuer).expect("signed");
        let valid = serve(&issue("127.0.0.1", 2200), &key).await;
        let own = |name, until| params(name, true, until).self_signed(&key).expect("signed");
        for (certificate, cause) in [
            (issue("127.0.0.1", 2001), "expired at 2001-01-01"),
            (issue("other.test", 2200), "not valid for 127.0.0.1, only for: other.test"),
            (own("127.0.0.1", 2200), "not signed by a trusted CA"),
        ] {
            let wrong = serve(&certificate, &key).await;
            assert_rejected(client(&[&wrong], &ca), cause).await;
            client(&[&wrong, &valid], &ca).ready().await.expect("the other node is trusted");
        }

        let pinned = own("127.0.0.1", 2200);
        client(&[&serve(&pinned, &key).await], &pinned).ready().await.expect("trusted as it is");
        assert_rejected(client(&[&valid], &pinned), "not signed by a trusted CA").await;
        for (pinned, cause) in
            [(own("127.0.0.1", 2001), "expired"), (own("other.test", 2200), "only for")]
        {
            assert_rejected(client(&[&serve(&pinned, &key).await], &pinned), cause).await;
        }
    }

    #[test]
    fn ca_file_must_hold_certificates() {
        let truncated = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        for text in ["", "hello", truncated] {
            assert!(
                matches!(tls_config(Some(text.as_bytes())), Err(ClientError::Setup(_))),
                "{text}"
            );
        }
    }
}
