//! The components among a setup's blobs, which also hold the layers that their manifests name.

use std::collections::btree_map::Entry;

use quorate_client::Client;
use quorate_types::Digest;
use quorate_types::layers::Layers;

use super::Blobs;
use crate::plugin::parts::{Layer, Parts};

pub(super) fn parts_of(component: Digest, blobs: &Blobs) -> Parts {
    Parts::new(blobs[&component].clone(), |layer| Layer::Bytes(blobs[&layer].clone()))
}

/// Adds a component and its layers, as far as they are missing.
pub(super) async fn download_component(
    client: &Client,
    component: Digest,
    blobs: &mut Blobs,
) -> anyhow::Result<()> {
    download(client, component, blobs).await?;
    for layer in Layers::named_by(&blobs[&component]) {
        download(client, layer, blobs).await?;
    }
    Ok(())
}

async fn download(client: &Client, digest: Digest, blobs: &mut Blobs) -> anyhow::Result<()> {
    if let Entry::Vacant(missing) = blobs.entry(digest) {
        missing.insert(client.get_blob(digest).await?);
    }
    Ok(())
}
