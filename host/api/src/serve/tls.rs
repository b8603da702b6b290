//! TLS for the API: a certificate that can be replaced while the server runs, and handshakes that
//! are bounded in number and time.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;

use crate::server::ApiError;

/// Handshakes in progress. Further clients wait.
const HANDSHAKES_MAX: usize = 256;
/// Time from accepting a connection to the end of its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that a handshake may take while all permits are in use: several slow round trips.
const HANDSHAKE_TIMEOUT_CROWDED: Duration = Duration::from_secs(1);

/// The first byte of every TLS connection (RFC 8446, section 5.1).
const HANDSHAKE_RECORD: u8 = 22;

/// The response to plain HTTP. The body is a problem, so that clients can show it.
fn not_tls() -> String {
    let next = "use an https URL, and trust the cluster's `ca.pem`";
    let error = ApiError::invalid("this port serves TLS, but the request is plain HTTP", next);
    let body = serde_json::to_string(error.problem()).unwrap_or_default();
    format!(
        "HTTP/1.1 400 Bad Request\r\ncontent-type: application/problem+json\r\n\
         connection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// A client's connection, with or without TLS.
pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {
    fn tcp(&self) -> &TcpStream;
}

impl Socket for TcpStream {
    fn tcp(&self) -> &TcpStream {
        self
    }
}

impl Socket for tokio_rustls::server::TlsStream<TcpStream> {
    fn tcp(&self) -> &TcpStream {
        self.get_ref().0
    }
}

/// An unusable certificate or key. The message never shows the key.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The certificate chain is empty or malformed.
    #[error("the certificate file holds no valid PEM certificate")]
    Certificate,
    /// The key is missing or malformed.
    #[error("the key file holds no unencrypted PEM private key")]
    Key,
    /// The key belongs to another certificate.
    #[error("the key does not match the first certificate in the certificate file")]
    Mismatch,
    /// The TLS library cannot use the pair.
    #[error("cannot use the certificate and key: {0}")]
    Unsupported(String),
}

/// The server's certificate and key. Clones share them.
#[derive(Clone)]
pub struct Tls {
    config: Arc<Mutex<Arc<ServerConfig>>>,
    handshakes: Arc<Semaphore>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls")
    }
}

impl Tls {
    /// Reads a PEM certificate chain, with the server's own certificate first, and its PEM key.
    pub fn new(chain: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let config = Arc::new(Mutex::new(server_config(chain, key)?));
        Ok(Self { config, handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)) })
    }

    /// Uses another certificate for new connections. After an error, the old one stays in use.
    pub fn replace(&self, chain: &[u8], key: &[u8]) -> Result<(), TlsError> {
        *self.config.lock() = server_config(chain, key)?;
        Ok(())
    }

    async fn handshake(&self, mut stream: TcpStream) -> io::Result<Box<dyn Socket>> {
        // A silent client takes no permit.
        let mut first = [0];
        stream.peek(&mut first).await?;
        if first != [HANDSHAKE_RECORD] {
            stream.write_all(not_tls().as_bytes()).await?;
            stream.shutdown().await?;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
            return Err(io::Error::other("the client did not start TLS"));
        }
        let _permit = self.handshakes.acquire().await.map_err(io::Error::other)?;
        let acceptor = TlsAcceptor::from(Arc::clone(&self.config.lock()));
        let crowded = async {
            tokio::time::sleep(HANDSHAKE_TIMEOUT_CROWDED).await;
            while self.handshakes.available_permits() > 0 {
                tokio::time::sleep(HANDSHAKE_TIMEOUT_CROWDED / 4).await;
            }
        };
        tokio::select! {
            biased;
            accepted = acceptor.accept(stream) => Ok(Box::new(accepted?)),
            () = crowded => Err(io::Error::other("too slow while other handshakes wait")),
        }
    }
}

/// Completes the handshake, if the server uses TLS.
pub(super) async fn establish(tls: Option<&Tls>, stream: TcpStream) -> Option<Box<dyn Socket>> {
    let Some(tls) = tls else { return Some(Box::new(stream)) };
    let socket = tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.handshake(stream)).await;
    let socket = socket.unwrap_or_else(|elapsed| Err(elapsed.into()));
    socket.inspect_err(|error| tracing::debug!(%error, "TLS handshake failed")).ok()
}

fn server_config(chain: &[u8], key: &[u8]) -> Result<Arc<ServerConfig>, TlsError> {
    let chain = CertificateDer::pem_slice_iter(chain).collect::<Result<Vec<_>, _>>();
    let chain = chain.ok().filter(|chain| !chain.is_empty()).ok_or(TlsError::Certificate)?;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_shows_a_line| TlsError::Key)?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key));
    let mut config = config.map_err(|error| {
        if matches!(error, rustls::Error::InconsistentKeys(_)) {
            TlsError::Mismatch
        } else {
            TlsError::Unsupported(error.to_string())
        }
    })?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}
