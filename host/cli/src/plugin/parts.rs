//! A component as the blobs that the cluster stores: itself, or a worker's manifest and its layers.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use quorate_client::Client;
use quorate_node::source::{Bundle, signed_part};
use quorate_types::Digest;
use quorate_types::layers::Layers;

use crate::commands::upload;

/// The folder in which an export keeps the layers of the manifests beside it, by digest.
pub(crate) const LAYERS_FOLDER: &str = "layers";

/// The content of a layer. A file is read only if the content is needed.
pub(crate) enum Layer {
    Bytes(Bytes),
    File(PathBuf),
}

pub(crate) struct Parts {
    /// The blob by whose digest the cluster knows the component.
    pub(crate) main: Bytes,
    /// The layers that it names, in the order of [`Layers::digests`].
    layers: Vec<(Digest, Layer)>,
}

/// The digest by which the cluster knows the content of a component's file.
pub(crate) fn stored_digest(file: &[u8]) -> Digest {
    Digest::of(signed_part(file))
}

impl Parts {
    /// Asks `find` for each layer, if `main` is a manifest.
    pub(crate) fn new(main: Bytes, mut find: impl FnMut(Digest) -> Layer) -> Self {
        let layers = Layers::named_by(&main).map(|digest| (digest, find(digest))).collect();
        Self { main, layers }
    }

    /// Splits the content of a component's file.
    pub(crate) fn split(file: Bytes) -> anyhow::Result<Self> {
        let Some(bundle) = Bundle::read(&file)? else {
            return Ok(Self { main: file, layers: Vec::new() });
        };

        let contents = [bundle.interpreter].into_iter().chain(bundle.packages);
        let contents = contents.map(|content| Layer::Bytes(file.slice_ref(content)));
        let layers = Layers::named_by(bundle.manifest).zip(contents).collect();
        Ok(Self { main: Bytes::copy_from_slice(bundle.manifest), layers })
    }

    /// Takes a file that may be an exported manifest.
    pub(super) fn exported(main: Bytes, file: &Path) -> Self {
        let folder = file.with_file_name(LAYERS_FOLDER);
        Self::new(main, |digest| Layer::File(folder.join(digest.to_string())))
    }

    pub(crate) async fn download(client: &Client, digest: Digest) -> anyhow::Result<Self> {
        let main = client.get_blob(digest).await?;
        let mut layers = Vec::new();
        for digest in Layers::named_by(&main) {
            layers.push((digest, Layer::Bytes(client.get_blob(digest).await?)));
        }
        Ok(Self { main, layers })
    }

    /// Returns the content of the component's file.
    pub(crate) fn join(&self) -> anyhow::Result<Vec<u8>> {
        let layers = self.layers()?;
        let Some((_digest, interpreter)) = layers.first() else { return Ok(self.main.to_vec()) };

        let packages = layers.get(1).map(|(_digest, packages)| &packages[..]);
        Ok(Bundle { manifest: &self.main, interpreter, packages }.encode())
    }

    /// Reads the layers.
    pub(crate) fn layers(&self) -> anyhow::Result<Vec<(Digest, Bytes)>> {
        self.layers.iter().map(|(digest, layer)| Ok((*digest, layer.read(*digest)?))).collect()
    }

    /// Stores the component, with the layers that the cluster lacks. Returns its digest.
    pub(crate) async fn upload(&self, client: &Client) -> anyhow::Result<Digest> {
        // A manifest that came first could not give its namespace the layers that it names.
        self.upload_layers(client).await?;
        Ok(upload(client, self.main.clone()).await?.sha256)
    }

    /// Stores the layers that the cluster lacks. Returns whether it lacked any.
    pub(crate) async fn upload_layers(&self, client: &Client) -> anyhow::Result<bool> {
        let mut has_uploaded = false;
        for (digest, layer) in &self.layers {
            if !client.has_blob(*digest).await? {
                upload(client, layer.read(*digest)?).await?;
                has_uploaded = true;
            }
        }
        Ok(has_uploaded)
    }
}

impl Layer {
    fn read(&self, digest: Digest) -> anyhow::Result<Bytes> {
        let path = match self {
            Self::Bytes(content) => return Ok(content.clone()),
            Self::File(path) => path,
        };

        let shown = path.display();
        let content = fs::read(path).with_context(|| format!("cannot read the layer {shown}"))?;
        ensure!(
            Digest::of(&content) == digest,
            "the layer {shown} has changed; remove it, and then build or export the worker again"
        );
        Ok(content.into())
    }
}
