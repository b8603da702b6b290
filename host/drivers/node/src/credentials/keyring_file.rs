//! The place of a server's keyring.
//!
//! The keyring belongs beside the data directory, as `DATA_DIR.keyring`, so that it survives the
//! emptying of that directory for a restore. It belongs inside, as `keyring`, if the directory is a
//! mount point, whose parent may not last, if the parent is read-only, or if the directory holds the
//! secret file too. The answer never depends on how a path is spelled.
//!
//! Earlier releases put it inside for some spellings. Such a file is used, and moved at the start.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

use crate::directory::{PRIVATE, write};
use crate::disk::sync_name;
use crate::error::StartError;
use crate::location::{folder_of, is_mount_point, is_same, sibling};
use crate::secrets::read_secret;

const NAME: &str = "keyring";
/// The name that earlier releases use for a data directory whose path ends with `..`.
const HIDDEN_NAME: &str = ".keyring";

/// The paths that decide where the keyring is.
pub(super) struct KeyringFile<'a> {
    pub(super) data_dir: &'a Path,
    pub(super) secret_file: &'a Path,
}

impl KeyringFile<'_> {
    /// Returns the path at which the keyring belongs.
    fn home(&self) -> PathBuf {
        let dir = self.data_dir;
        let resolved = dir.canonicalize().unwrap_or_else(|_missing| dir.to_owned());
        let beside = sibling(&resolved, NAME);
        // The operator may have put a copy beside a mount point, or beside a symbolic link.
        if let Some(found) = [sibling(dir, NAME), beside.clone()].into_iter().find(|it| it.exists())
        {
            return found;
        }

        let belongs_inside = is_mount_point(dir)
            || access(folder_of(&beside), Access::WRITE_OK).is_err()
            || is_same(&folder_of(self.secret_file), dir);
        if belongs_inside { dir.join(NAME) } else { beside }
    }

    /// Returns the path of the keyring, or its home if there is none. Changes nothing.
    pub(super) fn find(&self) -> PathBuf {
        let home = self.home();
        let inside = [NAME, HIDDEN_NAME].map(|name| self.data_dir.join(name));
        inside.into_iter().find(|it| !home.exists() && it.exists()).unwrap_or(home)
    }

    /// Moves a misplaced keyring to its home, and returns the path to use. Call it with the data
    /// directory locked.
    pub(super) fn settle(&self) -> PathBuf {
        let found = self.find();
        let home = self.home();
        if found != home {
            match relocate(&found, &home) {
                Ok(()) => tracing::info!(from = ?found, to = ?home, "moved the keyring"),
                Err(error) => tracing::warn!(file = ?found, %error, "cannot move the keyring"),
            }
        } else if !found.exists()
            && let Some(file) = self.left_behind()
        {
            // Adopting it would change the credentials of a cluster that has run without it.
            tracing::warn!(
                ?file,
                to = ?home,
                "a keyring was moved aside with old data; if this server uses a retired secret or \
                 cannot decrypt agents' secrets, stop it and move the file"
            );
        }
        self.find()
    }

    /// Looks in directories such as `DATA_DIR.era-0`, which earlier releases rename as a whole.
    fn left_behind(&self) -> Option<PathBuf> {
        let prefix = sibling(self.data_dir, "");
        let start = prefix.file_name()?.as_encoded_bytes();
        let entries = fs::read_dir(folder_of(&prefix)).ok()?.flatten();
        let old = entries.filter(|entry| entry.file_name().as_encoded_bytes().starts_with(start));
        old.map(|entry| entry.path().join(NAME)).find(|file| file.exists())
    }

    /// Whether the secret file is in the node's own directory, with the keyring at `file`.
    pub(super) fn is_with_secret(&self, file: &Path) -> bool {
        let folder = folder_of(self.secret_file);
        let is_inside = is_same(&folder_of(file), self.data_dir);
        is_same(&folder, &folder_of(file))
            || (!is_inside && is_same(&folder, &folder_of(self.data_dir)))
    }
}

/// Copies before it removes, because the paths may be on different file systems.
fn relocate(from: &Path, to: &Path) -> Result<(), StartError> {
    let text = read_secret(from, |text| Ok(zeroize::Zeroizing::new(text.to_owned())))?;
    write(to, &text, PRIVATE)?;

    let removed = fs::remove_file(from).and_then(|()| sync_name(from));
    removed.map_err(|error| StartError::File { file: from.to_owned(), reason: error.to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misplaced_keyring_is_found_and_moved_for_every_spelling() {
        let base = tempfile::tempdir().expect("a directory");
        let path = |name: &str| base.path().join(name);
        fs::create_dir_all(path("node/data/log")).expect("writable");
        std::os::unix::fs::symlink(path("node/data"), path("link")).expect("writable");
        let home = path("node/data.keyring");

        for spelling in ["node/data", "node/data/.", "node/data/log/..", "link", "link/../data"] {
            for misplaced in ["node/data/keyring", "node/data/.keyring"] {
                let data_dir = path(spelling);
                let place =
                    KeyringFile { data_dir: &data_dir, secret_file: &path("node/./secret") };
                write(&path(misplaced), "secrets = []", PRIVATE).expect("writable");
                assert!(is_same(&place.find(), &path(misplaced)), "{spelling}");

                let file = place.settle();
                assert!(is_same(&file, &home) && !path(misplaced).exists(), "{spelling}");
                assert!(place.is_with_secret(&file), "{spelling}");
                fs::remove_file(file).expect("moved");
            }
        }
    }

    #[test]
    fn keyring_stays_with_a_secret_file_in_the_data_directory() {
        let base = tempfile::tempdir().expect("a directory");
        let place = KeyringFile { data_dir: base.path(), secret_file: &base.path().join("secret") };
        assert_eq!(place.find(), base.path().join("keyring"));
    }

    #[test]
    fn keyring_in_old_data_is_noticed_but_not_used() {
        let base = tempfile::tempdir().expect("a directory");
        let path = |name: &str| base.path().join(name);
        write(&path("data.era-0/keyring"), "secrets = []", PRIVATE).expect("writable");
        let place = KeyringFile { data_dir: &path("data"), secret_file: &path("secret") };
        assert_eq!(place.left_behind(), Some(path("data.era-0/keyring")));
        assert_eq!(place.settle(), path("data.keyring"));
    }
}
