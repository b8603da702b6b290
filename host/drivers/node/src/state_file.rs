//! Optional state that a node keeps across restarts, in files of the data directory.
//!
//! One file holds policy state, and another the digests of the built-in components of every binary
//! that has run here. A node works without either, so they are replaced whole without a sync, and a
//! corrupt one is discarded. Format: the SHA-256 of the content, then the content.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use quorate_types::Digest;

const DIGEST_BYTES: usize = 32;

/// A checksummed state file.
#[derive(Debug)]
pub(crate) struct NoteFile {
    path: PathBuf,
    /// Serializes writers, which share the temporary file.
    writing: Mutex<()>,
}

impl NoteFile {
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
            Some((digest, notes)) if Digest::of(notes).0 == *digest => notes.to_vec(),
            Some(_) | None => {
                tracing::warn!(file = %self.path.display(), "discarding a corrupt state file");
                Vec::new()
            }
        }
    }

    /// Replaces the content. Blocks.
    pub(crate) fn write(&self, notes: &[u8]) -> io::Result<()> {
        let _alone = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let temporary = self.path.with_extension("new");
        fs::write(&temporary, [&Digest::of(notes).0, notes].concat())?;
        fs::rename(&temporary, &self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_written_is_read_and_what_is_damaged_is_not() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = NoteFile::of(dir.path(), "learnt");
        assert!(file.read().is_empty());
        file.write(b"one").expect("written");
        file.write(b"another").expect("written");
        assert_eq!(file.read(), b"another");
        let whole = fs::read(&file.path).expect("it is there");
        fs::write(&file.path, &whole[..whole.len() - 1]).expect("cut");
        assert!(file.read().is_empty());
    }
}
