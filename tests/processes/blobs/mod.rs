//! Blobs on real servers: they survive whatever the log survives, and tasks wait out an outage.

mod attachments;
mod compaction;
mod damage;
mod data;
mod histories;
mod lists;
mod missed_references;
mod missing_attachments;
mod namespaces;
mod outage;
mod replacement;
mod servers;
mod sessions;
mod transcripts;

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::{Digest, Payload, Retry, TaskSpec};

use crate::harness::{TestCluster, http};

/// A size at which a value has to be a blob.
const LARGE: usize = INLINE_BYTES_MAX + 5_000;

/// One line of text of this size, which differs for each name.
fn content(name: &str, size: usize) -> Bytes {
    let mut text = format!("{name};").repeat(size.div_ceil(name.len() + 1));
    text.truncate(size);
    text.into()
}

/// The reference to an uploaded blob.
fn reference(content: &Bytes) -> Payload {
    Payload::Blob { digest: Digest::of(content), size: content.len() as u64 }
}

/// A task that becomes a dead letter at its first failure.
fn single_attempt(capability: &str, input: Payload) -> TaskSpec {
    let retry = Retry { attempts_max: 1, ..Retry::default() };
    TaskSpec { capabilities: vec![capability.to_owned()], input, retry, ..TaskSpec::default() }
}

/// The data directory of the node with this index.
pub(crate) fn data_dir(cluster: &TestCluster, node: usize) -> PathBuf {
    cluster.path(&format!("node-{}/data", node + 1))
}

pub(crate) fn blob_file(data_dir: &Path, digest: Digest) -> PathBuf {
    let name = digest.to_string();
    data_dir.join("blobs").join(&name[..2]).join(name)
}

/// The blobs that have a file in this data directory.
pub(crate) fn stored_blobs(data_dir: &Path) -> Vec<Digest> {
    let entries = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
    let files = entries(data_dir.join("blobs")).flat_map(|folder| entries(folder.path()));
    files.filter_map(|file| file.file_name().to_str()?.parse().ok()).collect()
}

/// The status of one request for a blob at the node with this index. A client would retry.
async fn status_at(cluster: &TestCluster, node: usize, digest: Digest) -> u16 {
    let url = format!("{}/v1/blobs/{digest}", cluster.urls()[node]);
    let response = http().get(url).bearer_auth(cluster.token()).send().await;
    response.expect("the node runs").status().as_u16()
}
