//! Downloads components from OCI registries, in the layout that `wkg publish` writes.
//!
//! The package `NAMESPACE:NAME` is a repository, a version is a tag, and the component is the only
//! layer. Registries and credentials come from `wkg`'s config file, so both tools find the same
//! package. This crate checks content digests. The caller checks the publisher's signature.

#![forbid(unsafe_code)]

mod http;
mod oci;
mod settings;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;

use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::parse;
use serde::Deserialize;
use wasm_pkg_common::config::{Config, RegistryConfig, RegistryMapping};
use wasm_pkg_common::metadata::{LOCAL_PROTOCOL, OCI_PROTOCOL, RegistryMetadata};
pub use wasm_pkg_common::package::PackageRef;
pub use wasm_pkg_common::registry::Registry;

use crate::oci::Repository;
use crate::settings::OciSettings;

/// Bounds the `wkg` config file, which takes a few kilobytes. A larger one is an error.
const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// Why a component could not be downloaded.
#[derive(Debug, thiserror::Error)]
pub enum PullError {
    /// Neither the caller nor the config file names a registry.
    #[error("no registry is configured for this package")]
    NoRegistry,
    /// The registry has no such package or version.
    #[error("the registry does not have this version")]
    NotFound,
    /// The `wkg` configuration or the registry's metadata is invalid.
    #[error("invalid registry configuration: {0}")]
    Config(String),
    /// The registry sent an error status or an invalid response.
    #[error("{0}")]
    Response(String),
    /// The registry could not be reached.
    #[error(transparent)]
    Http(#[from] ureq::Error),
    /// A file or a response body could not be read.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl PullError {
    fn config(cause: impl std::fmt::Display) -> Self {
        Self::Config(cause.to_string())
    }
}

impl From<wasm_pkg_common::Error> for PullError {
    fn from(error: wasm_pkg_common::Error) -> Self {
        Self::config(error)
    }
}

/// Downloads one version of a package from `registry`, or from the one that `wkg` would use.
///
/// Blocks until the download ends.
pub fn pull(
    package: &PackageRef,
    version: &str,
    registry: Option<&Registry>,
) -> Result<Vec<u8>, PullError> {
    let mut config = Config::default();
    if let Some(path) = Config::global_config_path().filter(|path| path.exists()) {
        let in_file = |cause| PullError::Config(format!("{}: {cause}", path.display()));
        let bytes = read_bounded(File::open(&path)?, "config file", CONFIG_BYTES_MAX);
        let bytes = bytes.map_err(|error| in_file(error.to_string()))?;
        let text = parse::text(&bytes).map_err(|error| in_file(error.to_string()))?;
        config.merge(Config::from_toml(&text).map_err(|error| in_file(error.to_string()))?);
    }
    pull_with(&config, package, version, registry)
}

fn pull_with(
    config: &Config,
    package: &PackageRef,
    version: &str,
    requested: Option<&Registry>,
) -> Result<Vec<u8>, PullError> {
    let registry =
        requested.or_else(|| config.resolve_registry(package)).ok_or(PullError::NoRegistry)?;
    let backends = config.registry_config(registry).cloned().unwrap_or_default();
    if backends.default_backend() == Some(LOCAL_PROTOCOL) {
        return read_local(&backends, package, version);
    }
    let mut settings: OciSettings = backends.backend_config(OCI_PROTOCOL)?.unwrap_or_default();
    if requested.is_some_and(|registry| http::is_loopback(registry.host())) {
        settings.protocol = settings::Protocol::Http;
    }
    let agent = settings.agent()?;
    let metadata = configured_metadata(config, package, registry)
        .unwrap_or_else(|| oci::discover(&agent, registry));
    let backend = backends.default_backend().or(metadata.preferred_protocol());
    if let Some(other) = backend.filter(|backend| *backend != OCI_PROTOCOL) {
        return Err(PullError::Config(format!("{registry} uses the unsupported protocol {other}")));
    }
    let location: Location = metadata.protocol_config(OCI_PROTOCOL)?.unwrap_or_default();
    let host = location.registry.unwrap_or_else(|| registry.to_string());
    let prefix = location.namespace_prefix.unwrap_or_default();
    let name = format!("{prefix}{}/{}", package.namespace(), package.name());
    let credentials = settings.credentials(&host)?;
    Repository::new(agent, settings.protocol, &host, name, credentials).pull(version)
}

/// The OCI host and repository prefix behind a registry's public name.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Location {
    registry: Option<String>,
    namespace_prefix: Option<String>,
}

/// Returns the metadata that the config file gives for this registry, if any.
fn configured_metadata(
    config: &Config,
    package: &PackageRef,
    registry: &Registry,
) -> Option<RegistryMetadata> {
    let mappings =
        [config.package_registry_override(package), config.namespace_registry(package.namespace())];
    mappings.into_iter().flatten().find_map(|mapping| match mapping {
        RegistryMapping::Custom(custom) if custom.registry == *registry => {
            Some(custom.metadata.clone())
        }
        RegistryMapping::Custom(_) | RegistryMapping::Registry(_) => None,
    })
}

/// Reads `ROOT/NAMESPACE/NAME/VERSION.wasm`, the layout of `wkg`'s `local` backend.
fn read_local(
    backends: &RegistryConfig,
    package: &PackageRef,
    version: &str,
) -> Result<Vec<u8>, PullError> {
    #[derive(Deserialize)]
    struct Local {
        root: PathBuf,
    }
    let local: Option<Local> = backends.backend_config(LOCAL_PROTOCOL)?;
    let root = local.ok_or_else(|| PullError::config("the local backend needs a `root`"))?.root;
    let root = match (root.strip_prefix("~"), std::env::home_dir()) {
        (Ok(rest), Some(home)) => home.join(rest),
        (Ok(_), None) | (Err(_), _) => root,
    };
    let path = root.join(format!("{}/{}/{version}.wasm", package.namespace(), package.name()));
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(PullError::NotFound),
        opened => read_bounded(opened?, "component", BLOB_BYTES_MAX),
    }
}

fn read_bounded(source: impl Read, what: &str, bytes_max: u64) -> Result<Vec<u8>, PullError> {
    let mut bytes = Vec::new();
    let mut limited = source.take(bytes_max + 1);
    limited.read_to_end(&mut bytes)?;
    if limited.limit() == 0 {
        return Err(PullError::Response(format!("the {what} is larger than {bytes_max} bytes")));
    }
    Ok(bytes)
}
