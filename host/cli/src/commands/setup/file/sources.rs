//! The components, mounts and inputs that a setup file names.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use quorate_node::{archive, builtin};
use quorate_types::deployment::DeploymentSpec;
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::plugin::Release;
use quorate_types::suggest::closest_match;
use quorate_types::{Digest, Payload};

use crate::args::value::expand_home;
use crate::commands::setup::Blobs;
use crate::commands::setup::builtins::Builtins;
use crate::input;
use crate::plugin::parts::Parts;
use crate::plugin::source::{Worker, is_source};
use crate::plugin::{self, PluginRef};

pub(super) struct Sources<'a> {
    /// The folder against which relative paths are resolved.
    dir: &'a Path,
    /// The stored plugins, if the token may list them.
    releases: Option<&'a [Release]>,
    builtins: &'a Builtins,
    blobs: Blobs,
}

impl<'a> Sources<'a> {
    pub(super) const fn new(
        dir: &'a Path,
        releases: Option<&'a [Release]>,
        builtins: &'a Builtins,
    ) -> Self {
        Self { dir, releases, builtins, blobs: Blobs::new() }
    }

    pub(super) fn into_blobs(self) -> Blobs {
        self.blobs
    }

    /// Resolves the key `plugin` to a component and its default name.
    pub(super) fn component(&mut self, plugin: &str) -> anyhow::Result<(Digest, String)> {
        self.component_for(plugin, &DeploymentSpec::default())
    }

    /// Like [`Self::component`]. A worker's source is loaded with the settings of its deployment.
    pub(super) fn component_for(
        &mut self,
        plugin: &str,
        spec: &DeploymentSpec,
    ) -> anyhow::Result<(Digest, String)> {
        if let Some(component) = self.builtins.component(plugin) {
            return Ok((self.keep(component), plugin.to_owned()));
        }

        let path = self.path(plugin)?;
        if path.exists() || plugin.contains('/') || plugin.ends_with(".wasm") {
            let parts = if is_source(&path) {
                Worker::new(&path, None).with_settings(spec).build()?
            } else {
                Parts::split(plugin::read_for_upload(&path)?.into())?
            };
            for (digest, layer) in parts.layers()? {
                self.blobs.entry(digest).or_insert(layer);
            }
            return Ok((self.keep(parts.main), stem(plugin)));
        }

        let Ok(PluginRef { name, version }) = plugin.parse() else {
            let similar = closest_match(plugin, builtin::all().iter().map(|it| it.name));
            let hint = similar.map(|name| format!("; did you mean `{name}`?")).unwrap_or_default();
            bail!("`{plugin}` is not a file, a built-in plugin or NAME@VERSION{hint}");
        };
        let releases = self.releases.context(
            "a token that is limited to namespaces cannot look up a stored plugin; name its file",
        )?;
        let release = releases.iter().find(|it| it.name == name && it.version == version);
        let absent = || format!("the cluster does not store `{plugin}`; see: quorate plugin ls");
        Ok((release.with_context(absent)?.digest, name))
    }

    /// The bytes of a component that was read here. A stored plugin is not read.
    pub(super) fn content(&self, digest: Digest) -> Option<&[u8]> {
        self.blobs.get(&digest).map(|content| &content[..])
    }

    /// Packs a folder, or reads a tar archive.
    pub(super) fn mount(&mut self, from: &str) -> anyhow::Result<Digest> {
        let path = self.path(from)?;
        let archive = if path.is_file() && from.ends_with(".tar") {
            let archive = input::bytes(&path)?;
            archive::Tree::read(&archive).map(drop).map(|()| archive)
        } else {
            archive::pack(&path)
        };
        Ok(self.keep(archive.with_context(|| format!("cannot mount {from}"))?.into()))
    }

    pub(super) fn read(&self, file: &str) -> anyhow::Result<Bytes> {
        input::bytes(&self.path(file)?).map(Bytes::from)
    }

    pub(super) fn payload(&mut self, content: Bytes) -> Payload {
        if content.len() <= INLINE_BYTES_MAX {
            return Payload::Inline(content);
        }
        Payload::Blob { size: content.len() as u64, digest: self.keep(content) }
    }

    fn path(&self, written: &str) -> anyhow::Result<PathBuf> {
        // It would stand for the file's whole folder.
        if written.is_empty() {
            bail!("a path is empty");
        }
        Ok(self.dir.join(expand_home(written.into()).map_err(anyhow::Error::msg)?))
    }

    fn keep(&mut self, content: Bytes) -> Digest {
        let digest = Digest::of(&content);
        self.blobs.insert(digest, content);
        digest
    }
}

pub(super) fn stem(path: &str) -> String {
    Path::new(path).file_stem().unwrap_or_default().to_string_lossy().into_owned()
}
