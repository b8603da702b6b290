//! TLS options and credentials for one registry: `[registry."HOST".oci]` in `wkg`'s config file.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use docker_credential::DockerCredential;
use serde::Deserialize;
use ureq::Agent;
use ureq::tls::{Certificate, PemItem, TlsConfig};

use crate::PullError;

/// Bounds connecting and each read, not the whole download: a large component may take longer.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct OciSettings {
    pub(crate) protocol: Protocol,
    auth: Option<Login>,
    accept_invalid_certificates: bool,
    extra_root_certificates: Vec<RootCertificate>,
}

#[derive(Clone, Copy, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Protocol {
    Http,
    #[default]
    Https,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Login {
    /// `USERNAME:PASSWORD` in base64, with or without padding.
    Encoded(String),
    Plain {
        username: String,
        password: String,
    },
}

#[derive(Deserialize)]
#[serde(tag = "encoding", content = "data", rename_all = "lowercase")]
enum RootCertificate {
    Der(String),
    Pem(String),
}

impl OciSettings {
    /// Builds an HTTP client that trusts the system's root certificates and the configured ones.
    pub(crate) fn agent(&self) -> Result<Agent, PullError> {
        let system = rustls_native_certs::load_native_certs().certs;
        let mut roots: Vec<_> =
            system.iter().map(|der| Certificate::from_der(der).to_owned()).collect();
        for extra in &self.extra_root_certificates {
            match extra {
                RootCertificate::Der(der) => {
                    roots.push(Certificate::from_der(der.as_bytes()).to_owned());
                }
                RootCertificate::Pem(pem) => {
                    for item in ureq::tls::parse_pem(pem.as_bytes()) {
                        if let PemItem::Certificate(root) = item.map_err(PullError::config)? {
                            roots.push(root);
                        }
                    }
                }
            }
        }
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(Arc::new(provider))
            .root_certs(roots.into())
            .disable_verification(self.accept_invalid_certificates);
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .http_status_as_error(false)
            .timeout_connect(Some(STALL_TIMEOUT))
            .timeout_per_read(Some(STALL_TIMEOUT));
        Ok(config.build().new_agent())
    }

    /// Returns the `Authorization` value for `host`, from the first source that has one: the
    /// variable `WKG_REGISTRY_<HOST>_AUTH_BEARER`, the config file, or `docker login`.
    pub(crate) fn credentials(&self, host: &str) -> Result<Option<String>, PullError> {
        let name = host.replace(|c: char| !c.is_ascii_alphanumeric(), "_").to_ascii_uppercase();
        let token = std::env::var(format!("WKG_REGISTRY_{name}_AUTH_BEARER")).unwrap_or_default();
        if !token.trim().is_empty() {
            let token = quorate_types::parse::token(&token).map_err(PullError::config)?;
            return Ok(Some(format!("Bearer {token}")));
        }
        let login = match &self.auth {
            Some(Login::Plain { username, password }) => format!("{username}:{password}").into(),
            Some(Login::Encoded(encoded)) => STANDARD_NO_PAD
                .decode(encoded.trim_end_matches('='))
                .ok()
                .filter(|login| login.contains(&b':'))
                .ok_or_else(|| PullError::config("`auth` is not USERNAME:PASSWORD in base64"))?,
            None => match docker_login(host) {
                Some(login) => login.into(),
                None => return Ok(None),
            },
        };
        Ok(Some(format!("Basic {}", STANDARD.encode(login))))
    }
}

/// Returns `USERNAME:PASSWORD` as stored by `docker login`, which keys it by host or by URL.
fn docker_login(host: &str) -> Option<String> {
    [host.to_owned(), format!("https://{host}"), format!("http://{host}")].iter().find_map(
        |server| {
            match docker_credential::get_credential(server) {
                Ok(DockerCredential::UsernamePassword(name, password)) => {
                    return Some(format!("{name}:{password}"));
                }
                Ok(DockerCredential::IdentityToken(_)) => {
                    tracing::warn!(
                        server,
                        "Docker identity tokens are unsupported; pulling anonymously"
                    );
                }
                Err(error) => tracing::debug!(server, %error, "no Docker credentials"),
            }
            None
        },
    )
}
