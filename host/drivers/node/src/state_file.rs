//! Optional state that a node keeps across restarts, in files of the data directory.
//!
//! One file holds policy state, and another the digests of the built-in components of every binary
//! that has run here. A node works without either, so they are replaced whole without a sync, and a
//! corrupt one is discarded. Format: the SHA-256 of the content, then the content.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use quorate_types::Digest;

const DIGEST_BYTES: usize = 32;

#[derive(Debug)]
pub(crate) struct StateFile {
    path: PathBuf,
    /// Serializes writers, which share the temporary file.
    writing: Mutex<()>,
}

impl StateFile {
    pub(crate) fn of(data_dir: &Path, name: &str) -> Self {
        Self { path: data_dir.join(name), writing: Mutex::default() }
    }

    /// Returns the content, or nothing if the file is missing or corrupt.
    pub(crate) fn read(&self) -> Vec<u8> {
        let whole = match fs::read(&self.path) {
            Ok(whole) => whole,
            Err(error) if error.kind() == ErrorKind::NotFound => return Vec::new(),
            Err(error) => {
                tracing::warn!(file = %self.path.display(), %error, "cannot read a state file");
                return Vec::new();
            }
        };
        match whole.split_first_chunk::<DIGEST_BYTES>() {
            Some((digest, content)) if Digest::of(content).0 == *digest => content.to_vec(),
            Some(_) | None => {
                tracing::warn!(file = %self.path.display(), "discarding a corrupt state file");
                Vec::new()
            }
        }
    }

    /// Replaces the content. Blocks.
    pub(crate) fn write(&self, content: &[u8]) -> io::Result<()> {
        let _alone = self.writing.lock();
        let temporary = self.path.with_extension("new");
        fs::write(&temporary, [&Digest::of(content).0, content].concat())?;
        fs::rename(&temporary, &self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_round_trips_and_corruption_is_discarded() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = StateFile::of(dir.path(), "learnt");
        assert!(file.read().is_empty());
        file.write(b"one").expect("written");
        file.write(b"another").expect("written");
        assert_eq!(file.read(), b"another");
        let whole = fs::read(&file.path).expect("exists");
        fs::write(&file.path, &whole[..whole.len() - 1]).expect("cut");
        assert!(file.read().is_empty());
    }
}
