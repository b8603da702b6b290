//! The pull side of the OCI distribution protocol: a manifest by tag, then a blob by digest.

use quorate_types::Digest;
use quorate_types::limits::BLOB_BYTES_MAX;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use ureq::http::header::{ACCEPT, AUTHORIZATION, WWW_AUTHENTICATE};
use ureq::http::{Response, StatusCode};
use ureq::{Agent, Body};
use wasm_pkg_common::metadata::{REGISTRY_METADATA_PATH, RegistryMetadata};

use crate::settings::Protocol;
use crate::{PullError, Registry, read_bounded};

const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
/// Distinguishes a WebAssembly artifact from a container image.
const WASM_CONFIG_TYPE: &str = "application/vnd.wasm.config.v0+json";
/// Bounds manifests, tokens and metadata, which take a few kilobytes. A larger one is an error.
const JSON_BYTES_MAX: u64 = 4 << 20;

/// Whether the registry runs on this machine, where it has no certificate.
pub(crate) fn is_loopback(registry: &Registry) -> bool {
    ["localhost", "127.0.0.1"].contains(&registry.host())
}

/// Fetches the registry's well-known metadata. Plain OCI registries have none.
pub(crate) fn discover(agent: &Agent, registry: &Registry) -> RegistryMetadata {
    let scheme = if is_loopback(registry) { "http" } else { "https" };
    let response = agent.get(format!("{scheme}://{registry}{REGISTRY_METADATA_PATH}")).call();
    let metadata = response.map_err(PullError::from).and_then(|body| json(body, "metadata"));
    metadata.unwrap_or_else(|error| {
        tracing::debug!(%registry, %error, "no registry metadata");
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
        Ok(self.send(path, accept)?)
    }

    fn send(&self, path: &str, accept: &str) -> Result<Response<Body>, ureq::Error> {
        let mut request = self.agent.get(format!("{}/{path}", self.url)).header(ACCEPT, accept);
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        request.call()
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
        let mut request = self.agent.get(realm).query("scope", scope);
        if let Some(service) = service {
            request = request.query("service", service);
        }
        if let Some(credentials) = credentials {
            request = request.header(AUTHORIZATION, credentials);
        }
        let TokenResponse { token, access_token } = json(request.call()?, "access token")?;
        let missing = || PullError::Response(format!("{realm} returned no access token"));
        token.or(access_token).ok_or_else(missing)
    }
}

fn body(response: Response<Body>, what: &str, bytes_max: u64) -> Result<Vec<u8>, PullError> {
    let status = response.status();
    if !status.is_success() {
        let denied = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        let hint = if denied { "; check the package name, or run `docker login`" } else { "" };
        return Err(PullError::Response(format!("the {what} request failed with {status}{hint}")));
    }
    read_bounded(response.into_body().into_reader(), what, bytes_max)
}

fn json<T: DeserializeOwned>(response: Response<Body>, what: &str) -> Result<T, PullError> {
    serde_json::from_slice(&body(response, what, JSON_BYTES_MAX)?)
        .map_err(|error| PullError::Response(format!("invalid {what}: {error}")))
}
