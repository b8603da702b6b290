//! Council keys and genesis for a local cluster. A cluster of 4, 7 or 10 nodes forms a council.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_bft::{Genesis, SIZES};

use crate::keys::vote_key;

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
