//! `quorate plugin pull NAMESPACE:NAME@VERSION`: downloads a plugin from an OCI registry.
//!
//! A registry only stores plugins. The signature inside a plugin identifies its publisher.

use std::path::PathBuf;

use quorate_node::source::signed_part;
use quorate_registry::{PackageRef, PullError};
use quorate_types::Digest;
use quorate_types::plugin::{Manifest, PublisherKey};
use serde::Serialize;

use super::catalog::save;
use crate::args::plugin::PullArgs;
use crate::exit::{Exit, fatal};
use crate::output::{Output, Table, notice, quote};
use crate::plugin::PluginRef;
use crate::plugin::parts::stored_digest;

#[derive(Serialize)]
struct PullReport {
    plugin: String,
    publisher: Option<PublisherKey>,
    digest: Digest,
    bytes: usize,
    file: PathBuf,
}

/// Returns the registry package, if the name has the form `NAMESPACE:NAME`.
pub(super) fn package(plugin: &PluginRef) -> Option<PackageRef> {
    plugin.name.parse().ok()
}

pub(super) fn pull(package: &PackageRef, args: &PullArgs, output: Output) -> anyhow::Result<()> {
    let version = args.plugin.version.to_string();
    let component = quorate_registry::pull(package, &version, args.registry.as_ref())
        .map_err(|error| explain(&args.plugin, error))?;
    let manifest = quorate_signing::verify_plugin(signed_part(&component))?;
    if let Some(manifest) = &manifest {
        check_requested(manifest, &args.plugin)?;
    }
    let file = save(&component, args.to.as_deref(), package.name().as_ref())?;
    let pulled = PullReport {
        plugin: args.plugin.to_string(),
        publisher: manifest.map(|manifest| manifest.publisher),
        digest: stored_digest(&component),
        bytes: component.len(),
        file,
    };
    output.item(&pulled, |pulled| {
        let mut table = Table::fields();
        table.field("plugin", &pulled.plugin);
        let publisher =
            pulled.publisher.map_or_else(|| "unsigned".to_owned(), |key| key.to_string());
        table.field("publisher", publisher);
        table.field("digest", pulled.digest);
        table.field("bytes", pulled.bytes);
        table.field("file", pulled.file.display());
        table
    })?;
    let next = if pulled.publisher.is_some() { "push" } else { "sign" };
    notice(&format!("next: quorate plugin {next} {}", quote(pulled.file.display())));
    Ok(())
}

/// Rejects a signed plugin other than the requested one: anyone who can move a registry's tags
/// could serve an older version, or another plugin of the same publisher.
fn check_requested(manifest: &Manifest, requested: &PluginRef) -> anyhow::Result<()> {
    let name = requested.name.rsplit(':').next().unwrap_or_default();
    if manifest.name == name && manifest.version == requested.version {
        return Ok(());
    }
    let Manifest { name, version, .. } = manifest;
    let message =
        format!("the registry returned {name}@{version} for {requested}; nothing was written");
    Err(fatal(Exit::CheckFailed, message, ""))
}

fn explain(plugin: &PluginRef, error: PullError) -> anyhow::Error {
    let exit = match error {
        PullError::NoRegistry => Exit::Usage,
        PullError::NotFound => Exit::NotFound,
        PullError::Config(_) | PullError::Response(_) | PullError::Http(_) | PullError::Io(_) => {
            return anyhow::Error::new(error).context(format!("cannot pull {plugin}"));
        }
    };
    let next = "quorate plugin pull NAMESPACE:NAME@VERSION --registry HOST";
    fatal(exit, format!("cannot pull {plugin}: {error}"), next)
}
