//! Gets an issuer's keys by OpenID Connect Discovery, or from a file.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_types::parse;
use quorate_types::text::error_chain;
use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, RequestBuilder, Url};
use serde_json::Value;

use crate::keys::KeySet;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Fits hundreds of keys with their certificates. A larger document fails the fetch.
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

/// An OpenID issuer. Each fetch reads its files again, so they can be replaced.
#[derive(Clone, Debug, Default)]
pub struct Issuer {
    /// The issuer's URL, exactly as its tokens give it.
    pub url: String,
    /// The certificates to trust instead of the system's, in PEM.
    pub ca_file: Option<PathBuf>,
    /// The bearer token for an issuer that refuses anonymous requests.
    pub token_file: Option<PathBuf>,
    /// The issuer's JWK set. With it, the issuer is never contacted.
    pub jwks_file: Option<PathBuf>,
}

impl Issuer {
    /// Checks that keys can be fetched safely from the URL.
    pub fn check_url(&self) -> Result<(), String> {
        if self.jwks_file.is_some() {
            return Ok(());
        }

        let url = secure_url(&self.url)?;
        if url.query().is_some() || url.fragment().is_some() || url.path().contains("/.well-known")
        {
            return Err("expected the URL that the issuer's tokens have in `iss`".to_owned());
        }
        Ok(())
    }

    /// Checks that the files can be used.
    pub fn check_files(&self) -> Result<(), String> {
        self.roots()?;
        self.token_file.as_deref().map(read_token).transpose()?;
        self.jwks_file.as_deref().map(read_keys).transpose()?;
        Ok(())
    }

    pub(crate) async fn fetch_keys(self) -> Result<KeySet, String> {
        if let Some(file) = self.jwks_file {
            let keys = tokio::task::spawn_blocking(move || read_keys(&file)).await;
            return keys.map_err(|error| error.to_string())?;
        }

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
        // Building a request reads certificates and the token from disk.
        let issuer = self.clone();
        let target = url.clone();
        let request = tokio::task::spawn_blocking(move || issuer.request(target)).await;
        let request = request.map_err(|error| error.to_string())??;

        let failed =
            |error: reqwest::Error| format!("{url}: {}", error_chain(&error.without_url()));
        let mut response = request.send().await.map_err(failed)?;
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

    fn request(&self, url: Url) -> Result<RequestBuilder, String> {
        let request = self.client(&url)?.get(url);
        Ok(match &self.token_file {
            Some(file) => request.bearer_auth(read_token(file)?),
            None => request,
        })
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

fn read_text(file: &Path) -> Result<String, String> {
    let bytes = std::fs::read(file).map_err(|error| error.to_string())?;
    let text = parse::text(&bytes).map_err(|error| error.to_string())?;
    Ok(parse::trim(&text).to_owned())
}

fn read_token(file: &Path) -> Result<String, String> {
    let bad = |cause: &str| format!("cannot use oidc.token_file `{}`: {cause}", file.display());

    let token = read_text(file).map_err(|cause| bad(&cause))?;
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(bad("it must hold one token, without spaces"));
    }
    Ok(token)
}

fn read_keys(file: &Path) -> Result<KeySet, String> {
    let bad = |cause: &str| format!("cannot use oidc.jwks_file `{}`: {cause}", file.display());

    let text = read_text(file).map_err(|cause| bad(&cause))?;
    let keys = serde_json::from_str(&text).ok().and_then(|document| KeySet::parse(&document));
    keys.ok_or_else(|| bad("it is not a JSON object with a list of `keys`"))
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
