//! Commands for the plugins stored in the cluster and the publishers that it trusts.

use std::fs::OpenOptions;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use quorate_client::Client;
use quorate_types::Digest;
use quorate_types::plugin::{
    PluginRegistry, Publisher, PublisherKey, RegistryChange, Release, Version,
};

use super::sign::default_plugin_name;
use crate::args::plugin::PullArgs;
use crate::exit::{Exit, fatal};
use crate::output::{Output, Table, quote};
use crate::plugin::parts::Parts;
use crate::plugin::{PluginRef, read_for_upload};

pub(crate) async fn find(client: &Client, plugin: &PluginRef) -> anyhow::Result<Release> {
    let releases = client.registry().await?.releases;
    let same = |old: &Release| (&old.name, old.version) == (&plugin.name, plugin.version);
    let missing = || {
        let message = format!("{plugin} is not in the cluster");
        fatal(Exit::NotFound, message, "quorate plugin ls")
    };
    releases.into_iter().find(same).ok_or_else(missing)
}

pub(super) async fn push(client: &Client, file: &Path, output: Output) -> anyhow::Result<()> {
    let parts = Parts::split(read_for_upload(file)?.into())?;
    let component = parts.main.clone();
    let path = file.display();
    let releases = client.registry().await?.releases;
    // Versions are immutable, so suggest the next unused one.
    let sign = |name: &str| {
        let old = releases.iter().filter(|old| old.name == name).map(|old| old.version).max();
        let next = old.map_or(Version([1, 0, 0]), Version::next);
        format!("quorate plugin sign {} --version {next}", quote(&path))
    };
    let name = || default_plugin_name(&component, file).unwrap_or_default();
    let manifest = quorate_signing::verify_plugin(&component)
        .map_err(|error| fatal(Exit::CheckFailed, format!("{path}: {error}"), sign(&name())))?
        .ok_or_else(|| fatal(Exit::Usage, format!("{path} is not signed"), sign(&name())))?;
    let same = |old: &&Release| (&old.name, old.version) == (&manifest.name, manifest.version);
    if releases.iter().find(same).is_some_and(|old| old.digest != Digest::of(&component)) {
        let message = format!(
            "`{}` {} already exists with different content; versions are immutable",
            manifest.name, manifest.version
        );
        return Err(fatal(Exit::Conflict, message, sign(&manifest.name)));
    }
    let size = u64::try_from(component.len())?;
    let digest = parts.upload(client).await?;
    let (name, version, publisher) = (manifest.name, manifest.version, manifest.publisher);
    let release = Release { name, version, publisher, digest, size };
    client.change_registry(&RegistryChange::Add(release.clone())).await?;
    output.item(&release, |release| rows(std::slice::from_ref(release), &[]))
}

pub(super) async fn pull(client: &Client, args: &PullArgs, output: Output) -> anyhow::Result<()> {
    let release = find(client, &args.plugin).await?;
    let component = Parts::download(client, release.digest).await?.join()?;
    let file = save(&component, args.to.as_deref(), &release.name)?;
    output.item(&release, |release| {
        let mut table = rows(std::slice::from_ref(release), &[]);
        table.row(["written to".to_owned(), file.display().to_string()]);
        table
    })
}

/// Writes a component to `to`, or else to `NAME.wasm`, which must not exist yet.
pub(super) fn save(component: &[u8], to: Option<&Path>, name: &str) -> anyhow::Result<PathBuf> {
    let file = to.map_or_else(|| PathBuf::from(format!("{name}.wasm")), Path::to_owned);
    let mut options = OpenOptions::new();
    let opened = match to {
        Some(_path) => options.write(true).create(true).truncate(true).open(&file),
        None => options.write(true).create_new(true).open(&file),
    };
    let path = file.display();
    if matches!(&opened, Err(error) if error.kind() == ErrorKind::AlreadyExists) {
        let message = format!("{path} already exists; nothing was written");
        return Err(fatal(
            Exit::Conflict,
            message,
            format!("pass --to {} to overwrite it", quote(&path)),
        ));
    }
    let result = opened.and_then(|mut file| file.write_all(component));
    result.with_context(|| format!("cannot write {path}"))?;
    Ok(file)
}

pub(super) async fn list(client: &Client, output: Output) -> anyhow::Result<()> {
    let registry = client.registry().await?;
    output.list(&registry, &registry.releases, |releases| rows(releases, &registry.publishers))
}

pub(super) async fn publishers(client: &Client, output: Output) -> anyhow::Result<()> {
    let PluginRegistry { publishers, .. } = client.registry().await?;
    output.list(&publishers, &publishers, |publishers| {
        let mut table = Table::new(&["PUBLISHER", "KEY", "GRANTS"]);
        for Publisher { key, name, grants } in publishers {
            let grants: Vec<&str> = grants.iter().map(String::as_str).collect();
            table.row([name.clone(), key.to_string(), grants.join(",")]);
        }
        table
    })
}

/// Trusts a publisher. A publisher that is already trusted keeps its grants.
pub(super) async fn trust(
    client: &Client,
    mut publisher: Publisher,
    output: Output,
) -> anyhow::Result<()> {
    let known = client.registry().await?.publishers;
    if let Some(known) = known.into_iter().find(|known| known.key == publisher.key) {
        publisher.grants.extend(known.grants);
    }
    change(client, &RegistryChange::Trust(publisher), output).await
}

pub(super) async fn find_key(client: &Client, id: &str) -> anyhow::Result<PublisherKey> {
    if let Ok(key) = id.parse() {
        return Ok(key);
    }
    let publishers = client.registry().await?.publishers;
    let mut found = publishers.iter().filter(|publisher| publisher.name == id);
    let message = match (found.next(), found.next()) {
        (Some(publisher), None) => return Ok(publisher.key),
        (Some(_), Some(_)) => format!("more than one publisher is named `{id}`"),
        (None, _) => format!("no trusted publisher is named `{id}`"),
    };
    Err(fatal(Exit::NotFound, message, "pass the key shown by `quorate plugin publishers`"))
}

pub(super) async fn change(
    client: &Client,
    change: &RegistryChange,
    output: Output,
) -> anyhow::Result<()> {
    client.change_registry(change).await?;
    match change {
        RegistryChange::Trust(_) | RegistryChange::Distrust(_) => publishers(client, output).await,
        RegistryChange::Add(_) | RegistryChange::Remove(..) | RegistryChange::Heed(_) => {
            list(client, output).await
        }
    }
}

fn rows(releases: &[Release], publishers: &[Publisher]) -> Table {
    let mut table = Table::new(&["PLUGIN", "VERSION", "PUBLISHER", "BYTES", "DIGEST"]);
    for Release { name, version, publisher, digest, size } in releases {
        let (version, size) = (version.to_string(), size.to_string());
        let publisher = publisher_label(*publisher, publishers);
        table.row([name.clone(), version, publisher, size, digest.short()]);
    }
    table
}

fn publisher_label(key: PublisherKey, publishers: &[Publisher]) -> String {
    let known = publishers.iter().find(|publisher| publisher.key == key);
    known.map_or_else(|| Digest(*key.bytes()).short(), |publisher| publisher.name.clone())
}
