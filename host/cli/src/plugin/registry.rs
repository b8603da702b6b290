//! `quorate plugin pull NAMESPACE:NAME@VERSION`: downloads a plugin from an OCI registry.
//!
//! A registry only stores plugins. The signature inside a plugin identifies its publisher.

use std::path::PathBuf;

use quorate_registry::{PackageRef, PullError};
use quorate_types::Digest;
use quorate_types::plugin::{Manifest, PublisherKey};
use serde::Serialize;

use super::PullArgs;
use super::library::{Named, written};
use crate::exit::{Exit, ended};
use crate::output::{Output, Table, remark};

/// The result of a pull.
#[derive(Serialize)]
struct Pulled {
    plugin: String,
    publisher: Option<PublisherKey>,
    digest: Digest,
    bytes: usize,
    file: PathBuf,
}

/// Returns the registry package, if the name has the form `NAMESPACE:NAME`.
pub(super) fn package(plugin: &Named) -> Option<PackageRef> {
    plugin.name.parse().ok()
}

/// Downloads the plugin into a file.
pub(super) fn pull(package: &PackageRef, args: &PullArgs, output: Output) -> anyhow::Result<()> {
    let version = args.plugin.version.to_string();
    let component = quorate_registry::pull(package, &version, args.registry.as_ref())
        .map_err(|error| explain(&args.plugin, error))?;
    let manifest = quorate_proof::open(&component)?;
    if let Some(manifest) = &manifest {
        check_requested(manifest, &args.plugin)?;
    }
    let file = written(&component, args.to.as_deref(), package.name().as_ref())?;
    let pulled = Pulled {
        plugin: args.plugin.to_string(),
        publisher: manifest.map(|manifest| manifest.publisher),
        digest: Digest::of(&component),
        bytes: component.len(),
        file,
    };
    output.one(&pulled, |pulled| {
        let mut table = Table::of_fields();
        table.field("plugin", &pulled.plugin);
        let publisher = pulled.publisher.map_or_else(|| "nobody".to_owned(), |key| key.to_string());
        table.field("signed by", publisher);
        table.field("digest", pulled.digest);
        table.field("bytes", pulled.bytes);
        table.field("file", pulled.file.display());
        table
    })?;
    let next = if pulled.publisher.is_some() { "push" } else { "sign" };
    remark(&format!("next: quorate plugin {next} {}", pulled.file.display()));
    Ok(())
}

/// Rejects a signed plugin other than the requested one: anyone who can move a registry's tags
/// could serve an older version, or another plugin of the same publisher.
fn check_requested(manifest: &Manifest, requested: &Named) -> anyhow::Result<()> {
    let name = requested.name.rsplit(':').next().unwrap_or_default();
    if manifest.name == name && manifest.version == requested.version {
        return Ok(());
    }
    let Manifest { name, version, .. } = manifest;
    let what = format!("the registry gave {name}@{version} for {requested}; nothing was written");
    Err(ended(Exit::CheckFailed, what, ""))
}

fn explain(plugin: &Named, error: PullError) -> anyhow::Error {
    let exit = match error {
        PullError::NoRegistry => Exit::Usage,
        PullError::NotFound => Exit::NotFound,
        PullError::Config(_) | PullError::Response(_) | PullError::Http(_) | PullError::Io(_) => {
            return anyhow::Error::new(error).context(format!("cannot pull {plugin}"));
        }
    };
    let next = "quorate plugin pull NAMESPACE:NAME@VERSION --registry HOST";
    ended(exit, format!("cannot pull {plugin}: {error}"), next)
}
