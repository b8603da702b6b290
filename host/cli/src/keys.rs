//! Secret key files for nodes, tokens, council members and publishers, created on first use.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::Context as _;
use quorate_signing::council::{Signer, VoteKey};
use quorate_types::{Digest, parse};

/// Reads a secret from a file, first generating it with mode 0600 if the file is missing.
pub(crate) fn read_or_create_key(file: &Path) -> anyhow::Result<String> {
    if !file.exists() {
        create_parent_dir(file)?;
        let mut options = fs::OpenOptions::new();
        let mut open = options.write(true).create_new(true).mode(0o600).open(file)?;
        open.write_all(quorate_node::new_key().as_bytes())?;
    }
    Ok(parse::text(&fs::read(file)?)?.trim().to_owned())
}

pub(crate) fn create_parent_dir(file: &Path) -> anyhow::Result<()> {
    let Some(node_dir) = file.parent() else { return Ok(()) };
    fs::create_dir_all(node_dir).with_context(|| format!("cannot create {}", node_dir.display()))
}

/// Returns the public vote key of a key file, creating the file if it is missing.
pub(crate) fn vote_key(file: &Path) -> anyhow::Result<VoteKey> {
    Ok(Signer::from_seed(seed(file)?).key())
}

/// Returns the secret seed in a key file, creating the file if it is missing.
pub(crate) fn seed(file: &Path) -> anyhow::Result<[u8; 32]> {
    let text = read_or_create_key(file)
        .with_context(|| format!("cannot read or create the key file {}", file.display()))?;
    // The parser's error would quote the secret.
    let seed: Digest = text
        .parse()
        .ok()
        .with_context(|| format!("invalid key file {}: expected 64 hex digits", file.display()))?;
    Ok(seed.0)
}
