//! The pull side of the OCI distribution protocol: a manifest by tag, then a blob by digest.

use std::io::Read as _;

use quorate_types::Digest;
use quorate_types::limits::BLOB_BYTES_MAX;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use ureq::http::header::WWW_AUTHENTICATE;
use ureq::http::{Response, StatusCode};
use ureq::{Agent, Body};
use url::Url;
use wasm_pkg_common::metadata::{REGISTRY_METADATA_PATH, RegistryMetadata};

use crate::settings::Protocol;
use crate::{PullError, Registry, http, read_bounded};

const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
/// Distinguishes a WebAssembly artifact from a container image.
const WASM_CONFIG_TYPE: &str = "application/vnd.wasm.config.v0+json";
/// Bounds manifests, tokens and metadata, which take a few kilobytes. A larger one is an error.
const JSON_BYTES_MAX: u64 = 4 << 20;

/// Fetches the registry's well-known metadata. Plain OCI registries have none.
pub(crate) fn discover(agent: &Agent, registry: &Registry) -> RegistryMetadata {
    let scheme = if http::is_loopback(registry.host()) { "http" } else { "https" };
    let url = format!("{scheme}://{registry}{REGISTRY_METADATA_PATH}");
    let metadata = http::get(agent, &url, "*/*", None).and_then(|response| {
        let is_absent = response.status() == StatusCode::NOT_FOUND;
        if is_absent { Ok(RegistryMetadata::default()) } else { json(response, "metadata") }
    });
    metadata.unwrap_or_else(|error| {
        tracing::warn!(%registry, %error, "cannot read registry metadata; assuming plain OCI");
        RegistryMetadata::default()
    })
}

#[derive(Deserialize)]
struct Manifest {
    config: Descriptor,
    layers: Vec<Descriptor>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Descriptor {
    media_type: String,
    digest: String,
}

/// Token services use either field, or both.
#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
}

/// A connection to one repository of a registry.
pub(crate) struct Repository {
    agent: Agent,
    url: String,
    name: String,
    /// The user's `Authorization` value. It is sent only after a challenge.
    credentials: Option<String>,
    /// The `Authorization` value that answered the latest challenge.
    authorization: Option<String>,
}

impl Repository {
    pub(crate) fn new(
        agent: Agent,
        protocol: Protocol,
        host: &str,
        name: String,
        credentials: Option<String>,
    ) -> Self {
        let scheme = if protocol == Protocol::Http { "http" } else { "https" };
        // Docker Hub serves its API under another name.
        let host = if host == "docker.io" { "index.docker.io" } else { host };
        let url = format!("{scheme}://{host}/v2/{name}");
        Self { agent, url, name, credentials, authorization: None }
    }

    /// Downloads the component with this tag and checks it against the manifest's digest.
    pub(crate) fn pull(mut self, tag: &str) -> Result<Vec<u8>, PullError> {
        let response = self.get(&format!("manifests/{tag}"), MANIFEST_TYPE)?;
        if response.status() == StatusCode::NOT_FOUND {
            return Err(PullError::NotFound);
        }
        let Manifest { config, layers } = json(response, "manifest")?;
        let ([layer], WASM_CONFIG_TYPE) = (&layers[..], config.media_type.as_str()) else {
            return Err(PullError::Response(format!(
                "{}:{tag} is not a WebAssembly component: expected one layer and a config of type \
                 {WASM_CONFIG_TYPE}",
                self.name
            )));
        };
        let response = self.get(&format!("blobs/{}", layer.digest), "*/*")?;
        let component = body(response, "component", BLOB_BYTES_MAX)?;
        let actual = format!("sha256:{}", Digest::of(&component));
        if !actual.eq_ignore_ascii_case(&layer.digest) {
            let expected = &layer.digest;
            return Err(PullError::Response(format!(
                "digest mismatch: the manifest names {expected}, but the content is {actual}"
            )));
        }
        Ok(component)
    }

    /// Sends a request, and repeats it once with credentials if the registry challenges it.
    fn get(&mut self, path: &str, accept: &str) -> Result<Response<Body>, PullError> {
        let response = self.send(path, accept)?;
        if response.status() != StatusCode::UNAUTHORIZED {
            return Ok(response);
        }
        self.authorization = self.answer_challenge(&response)?;
        self.send(path, accept)
    }

    fn send(&self, path: &str, accept: &str) -> Result<Response<Body>, PullError> {
        let url = format!("{}/{path}", self.url);
        http::get(&self.agent, &url, accept, self.authorization.as_deref())
    }

    /// Returns the `Authorization` value for a 401 response: a token from the service that the
    /// challenge names, or else the user's own credentials.
    fn answer_challenge(&self, response: &Response<Body>) -> Result<Option<String>, PullError> {
        let headers = response.headers().get_all(WWW_AUTHENTICATE).iter();
        let bearer = headers
            .filter_map(|header| http_auth::parse_challenges(header.to_str().ok()?).ok())
            .flatten()
            .find(|challenge| challenge.scheme.eq_ignore_ascii_case("bearer"));
        let parameter = |name: &str| {
            let mut parameters = bearer.as_ref()?.params.iter();
            Some(parameters.find(|(key, _)| key.eq_ignore_ascii_case(name))?.1.to_unescaped())
        };
        let credentials = self.credentials.as_deref();
        let has_token = credentials.is_some_and(|value| value.starts_with("Bearer "));
        let Some(realm) = parameter("realm").filter(|_| !has_token) else {
            return Ok(self.credentials.clone());
        };
        let service = parameter("service");
        let token = |credentials| self.fetch_token(&realm, service.as_deref(), credentials);
        // Expired credentials must not prevent pulling from a public repository.
        let token = token(credentials).or_else(|rejected| match credentials {
            Some(_) => token(None).or(Err(rejected)),
            None => Err(rejected),
        })?;
        Ok(Some(format!("Bearer {token}")))
    }

    fn fetch_token(
        &self,
        realm: &str,
        service: Option<&str>,
        credentials: Option<&str>,
    ) -> Result<String, PullError> {
        let scope = format!("repository:{}:pull", self.name);
        let query = service.map(|service| ("service", service));
        let url = Url::parse_with_params(realm, [("scope", &*scope)].into_iter().chain(query))
            .map_err(|error| PullError::Response(format!("invalid token URL {realm}: {error}")))?;
        let response = http::get(&self.agent, url.as_str(), "*/*", credentials)?;
        let TokenResponse { token, access_token } = json(response, "access token")?;
        let missing = || PullError::Response(format!("{realm} returned no access token"));
        token.or(access_token).ok_or_else(missing)
    }
}

fn body(response: Response<Body>, what: &str, bytes_max: u64) -> Result<Vec<u8>, PullError> {
    let status = response.status();
    if !status.is_success() {
        let denied = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        let hint = if denied { "; check the package name, or run `docker login`" } else { "" };
        // The start of the body names the registry's reason, such as a rate limit.
        let mut reason = Vec::new();
        response.into_body().into_reader().take(200).read_to_end(&mut reason).ok();
        let reason = String::from_utf8_lossy(&reason).replace(char::is_control, " ");
        let cause = format!("{status} {reason}");
        let cause = cause.trim_end();
        return Err(PullError::Response(format!("the {what} request failed with {cause}{hint}")));
    }
    read_bounded(response.into_body().into_reader(), what, bytes_max)
}

fn json<T: DeserializeOwned>(response: Response<Body>, what: &str) -> Result<T, PullError> {
    serde_json::from_slice(&body(response, what, JSON_BYTES_MAX)?)
        .map_err(|error| PullError::Response(format!("invalid {what}: {error}")))
}
