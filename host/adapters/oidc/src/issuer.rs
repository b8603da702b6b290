//! Downloads an issuer's keys, which it finds by OpenID Connect Discovery.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use quorate_types::text::error_chain;
use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, Url};
use serde_json::Value;

use crate::keys::KeySet;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Fits hundreds of keys with their certificates. A larger document fails the fetch.
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

/// An OpenID issuer.
#[derive(Clone, Debug)]
pub struct Issuer {
    /// The issuer's URL, exactly as its tokens give it.
    pub url: String,
    /// The certificates to trust instead of the system's, in PEM. Each fetch reads the file.
    pub ca_file: Option<PathBuf>,
}

impl Issuer {
    /// Checks that keys can be fetched safely from the URL.
    pub fn check_url(&self) -> Result<(), String> {
        let url = secure_url(&self.url)?;
        if url.query().is_some() || url.fragment().is_some() || url.path().contains("/.well-known")
        {
            return Err("expected the URL that the issuer's tokens have in `iss`".to_owned());
        }
        Ok(())
    }

    /// Checks that the CA file, if there is one, holds a certificate.
    pub fn check_ca_file(&self) -> Result<(), String> {
        self.roots().map(drop)
    }

    pub(crate) async fn fetch_keys(self) -> Result<KeySet, String> {
        let base = self.url.trim_end_matches('/');
        let discovery = secure_url(&format!("{base}/.well-known/openid-configuration"))?;
        let metadata = self.get(&discovery).await?;
        let named = &metadata["issuer"];
        if *named != self.url {
            return Err(format!("{discovery} names the issuer {named}; oidc.issuer must equal it"));
        }

        let location = secure_url(metadata["jwks_uri"].as_str().unwrap_or_default());
        let location = location.map_err(|cause| format!("`jwks_uri` of {discovery}: {cause}"))?;
        if location.scheme() == "http" && discovery.scheme() == "https" {
            return Err(format!("`jwks_uri` of {discovery} does not use HTTPS"));
        }

        let document = self.get(&location).await?;
        KeySet::parse(&document).ok_or_else(|| format!("{location} has no list of `keys`"))
    }

    async fn get(&self, url: &Url) -> Result<Value, String> {
        // Building a client reads certificates from disk.
        let issuer = self.clone();
        let target = url.clone();
        let client = tokio::task::spawn_blocking(move || issuer.client(&target)).await;
        let client = client.map_err(|error| error.to_string())??;

        let failed =
            |error: reqwest::Error| format!("{url}: {}", error_chain(&error.without_url()));
        let mut response = client.get(url.clone()).send().await.map_err(failed)?;
        if !response.status().is_success() {
            return Err(format!("{url} answered {}", response.status()));
        }

        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            body.extend_from_slice(&chunk);
            if body.len() > DOCUMENT_BYTES_MAX {
                return Err(format!("{url} is larger than 1 MiB"));
            }
        }
        serde_json::from_slice(&body).map_err(|error| format!("{url} is not JSON: {error}"))
    }

    fn client(&self, url: &Url) -> Result<Client, String> {
        let mut builder = Client::builder()
            .user_agent("quorate")
            .redirect(Policy::none())
            .timeout(REQUEST_TIMEOUT);
        if is_loopback(url) {
            builder = builder.no_proxy();
        }

        // Plain HTTP must work on a machine that has no root certificates.
        let roots = if url.scheme() == "http" { Some(Vec::new()) } else { self.roots()? };
        if let Some(roots) = roots {
            builder = builder.tls_certs_only(roots);
        }
        builder.build().map_err(|error| error_chain(&error))
    }

    fn roots(&self) -> Result<Option<Vec<Certificate>>, String> {
        let Some(file) = &self.ca_file else { return Ok(None) };
        let bad = |cause: &str| format!("cannot use oidc.ca_file `{}`: {cause}", file.display());

        let pem = std::fs::read(file).map_err(|error| bad(&error.to_string()))?;
        let roots = Certificate::from_pem_bundle(&pem).ok().filter(|roots| !roots.is_empty());
        roots.map(Some).ok_or_else(|| bad("it has no certificate in PEM"))
    }
}

/// Anyone who can change the keys in transit can sign in, so plain HTTP stays on this machine.
fn secure_url(text: &str) -> Result<Url, String> {
    let is_secure =
        |url: &Url| url.scheme() == "https" || url.scheme() == "http" && is_loopback(url);
    let url = Url::parse(text).ok().filter(is_secure);
    let url = url.ok_or("expected an https:// URL, or an http:// URL on loopback")?;

    if !url.username().is_empty() || url.password().is_some() {
        return Err("the URL must have no user name or password".to_owned());
    }
    Ok(url)
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}
