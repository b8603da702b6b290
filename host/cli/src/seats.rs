//! Council keys and genesis for a local cluster. A cluster of 4, 7 or 10 nodes forms a council.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use quorate_bft::{Genesis, SIZES};
use quorate_proof::council::{Signer, VoteKey};
use quorate_types::Digest;

use crate::local::read_or_create_key;

/// The council's subdirectory in each node's directory.
pub(crate) const DIR: &str = "council";

/// Writes any missing vote keys and genesis files. Returns whether the nodes form a council.
pub(crate) fn create(dir: &Path, nodes: impl Iterator<Item = u64>) -> anyhow::Result<bool> {
    let council_dirs: Vec<PathBuf> =
        nodes.map(|id| dir.join(format!("node-{id}")).join(DIR)).collect();
    if !SIZES.contains(&council_dirs.len()) {
        return Ok(false);
    }
    let mut members = Vec::new();
    for council_dir in &council_dirs {
        fs::create_dir_all(council_dir)?;
        members.push(vote_key(&council_dir.join(quorate_node::council::KEY))?);
    }
    let operators = vec![vote_key(&dir.join("operator"))?];
    let genesis = toml::to_string(&Genesis { cluster: "local".to_owned(), members, operators })?;
    for council_dir in council_dirs {
        let file = council_dir.join(quorate_node::council::GENESIS);
        if !file.exists() {
            fs::write(file, &genesis)?;
        }
    }
    Ok(true)
}

/// Returns the public vote key of a key file, creating the file if it is missing.
pub(crate) fn vote_key(file: &Path) -> anyhow::Result<VoteKey> {
    Ok(Signer::from_seed(seed(file)?).key())
}

/// Returns the secret seed in a key file, creating the file if it is missing.
pub(crate) fn seed(file: &Path) -> anyhow::Result<[u8; 32]> {
    let text = read_or_create_key(file)
        .with_context(|| format!("cannot read or create the key file {}", file.display()))?;
    let seed: Digest = text
        .trim()
        .parse()
        .with_context(|| format!("invalid key file {}: expected 64 hex digits", file.display()))?;
    Ok(seed.0)
}
