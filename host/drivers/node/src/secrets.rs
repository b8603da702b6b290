//! Generates keys from system entropy, and reads keys and tokens from owner-only files.

use std::path::Path;

use quorate_types::Digest;
use zeroize::Zeroizing;

use crate::error::StartError;

/// Generates a node key: a random ed25519 seed in hexadecimal.
pub fn new_key() -> String {
    Digest(entropy::<32>()).to_string()
}

/// Returns the peer id of a key in the format of [`new_key`].
pub fn peer_id_of(key: &str) -> Option<String> {
    key.trim().parse::<Digest>().ok().map(|seed| quorate_transport::peer_id_of(&seed.0))
}

pub(crate) fn entropy<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    if let Err(error) = getrandom::fill(&mut bytes) {
        panic!("cannot read system entropy: {error}");
    }
    bytes
}

pub(crate) fn read_key(file: &Path) -> Result<Zeroizing<[u8; 32]>, StartError> {
    let bad = |reason: String| StartError::File { file: file.to_owned(), reason };
    refuse_open_file(file)?;
    let text = std::fs::read_to_string(file).map_err(|error| bad(error.to_string()))?;
    let text = Zeroizing::new(text);
    let not_hex = |_error| bad("a node key must be 64 hexadecimal digits".to_owned());
    let seed: Digest = text.trim().parse().map_err(not_hex)?;
    Ok(Zeroizing::new(seed.0))
}

/// Rejects a secret file that other users can access.
fn refuse_open_file(file: &Path) -> Result<(), StartError> {
    use std::os::unix::fs::PermissionsExt as _;
    let bad = |reason: String| StartError::File { file: file.to_owned(), reason };
    let mode =
        std::fs::metadata(file).map_err(|error| bad(error.to_string()))?.permissions().mode();
    if mode & 0o077 == 0 {
        return Ok(());
    }
    Err(bad(format!(
        "its mode is {:o}, so others can read it; run `chmod 600 {}`",
        mode & 0o777,
        file.display()
    )))
}

/// Reads a bearer token from a file that only its owner can read.
pub fn read_token(file: &Path) -> Result<String, StartError> {
    let bad = |reason: String| StartError::File { file: file.to_owned(), reason };
    refuse_open_file(file)?;
    let token = std::fs::read_to_string(file).map_err(|error| bad(error.to_string()))?;
    let token = token.trim().to_owned();
    if token.len() < 16 {
        return Err(bad("a token must have at least 16 characters".to_owned()));
    }
    Ok(token)
}
