//! Replaces the node's files in a data directory, so that an interruption loses nothing.
//!
//! The directory itself is never renamed, because it may be a mount point or a symbolic link, and
//! may hold other files, such as the keyring. The work is done in its subdirectory `recover.tmp` or
//! `restore.tmp`, where the name of the new files' directory records the progress:
//!
//! | Name | Meaning |
//! |---|---|
//! | `building` | The new files are being written. The old ones are untouched. |
//! | `complete` | The new files are durable. The old ones are moving to `previous`. |
//! | `installing` | The old files are gone. The new ones are moving in, `identity` last. |
//!
//! A file or subdirectory that is a mount point, such as a log on a disk of its own, stays, and its
//! content is moved instead. A mounted `blobs` is left alone, because every generation can share it.
//!
//! No node starts from a mixture of old and new files; see [`unfinished`].

use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use super::{CreateDirError, FORMER_MEMBERS_FILE};
use crate::disk::{DIR_MODE, LOCK, sync_folder, sync_name};
use crate::location::{is_mount_point, sibling};

const BUILDING: &str = "building";
const COMPLETE: &str = "complete";
const INSTALLING: &str = "installing";
const PREVIOUS: &str = "previous";
const IDENTITY: &str = "identity";
/// The file system's own directory at the root of a mount.
const LOST_AND_FOUND: &str = "lost+found";

/// The entries of a data directory that belong to one generation, in the order in which they leave.
/// Caches, `ca.pem`, the keyring and the operator's own files stay.
const STATE_FILES: [&str; 14] = [
    IDENTITY,
    "log",
    "snapshots",
    quorate_storage::BLOBS_DIR,
    "uploads",
    super::decisions::DECISIONS_DIR,
    "repair",
    "life",
    "members",
    "directories",
    "disowned",
    FORMER_MEMBERS_FILE,
    "learnt",
    crate::rotation::RETIRED_FILE,
];

/// A subcommand of `quorate cluster` that replaces the node's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// `quorate cluster recover`.
    Recover,
    /// `quorate cluster restore`.
    Restore,
}

impl Operation {
    /// Returns the subcommand.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Recover => "recover",
            Self::Restore => "restore",
        }
    }

    /// Earlier releases build the new directory here, and may have been interrupted.
    pub(super) fn legacy_dir(self, dir: &Path) -> PathBuf {
        match self {
            Self::Recover => sibling(dir, "recovered"),
            Self::Restore => sibling(dir, "restored"),
        }
    }

    const fn advice(self) -> &'static str {
        match self {
            Self::Recover => "run the command again with `--accept-loss`",
            Self::Restore => "run the command again, or remove that directory to start empty",
        }
    }
}

/// An interrupted restore or recovery, which must be repeated before the directory can be used.
#[derive(Debug, thiserror::Error)]
#[error(
    "the data directory is incomplete, and an interrupted `quorate cluster {}` has left `{}`; {}",
    operation.name(), left.display(), operation.advice()
)]
pub struct Unfinished {
    /// The interrupted operation.
    pub operation: Operation,
    /// The temporary directory.
    pub left: PathBuf,
}

/// Detects an interrupted restore or recovery. A node that started in `dir` would use a part of the
/// files, or start empty and block the retry.
pub(crate) fn unfinished(dir: &Path) -> Option<Unfinished> {
    [Operation::Recover, Operation::Restore].into_iter().find_map(|operation| {
        let staging = Staging::of(dir, operation);
        let is_unfinished = match operation {
            Operation::Recover => staging.is_committed(),
            Operation::Restore => staging.work.exists() && !dir.join(IDENTITY).exists(),
        };
        if is_unfinished {
            return Some(Unfinished { operation, left: staging.work });
        }

        let left = operation.legacy_dir(dir);
        (!dir.exists() && left.exists()).then_some(Unfinished { operation, left })
    })
}

/// Returns the names of the generation's files that `dir` has.
pub(super) fn state_files(dir: &Path) -> Vec<&'static str> {
    STATE_FILES.into_iter().filter(|name| dir.join(name).symlink_metadata().is_ok()).collect()
}

/// The work of one operation on a data directory. Changing it needs the directory's lock.
pub(super) struct Staging<'a> {
    dir: &'a Path,
    operation: Operation,
    work: PathBuf,
}

impl<'a> Staging<'a> {
    pub(super) fn of(dir: &'a Path, operation: Operation) -> Self {
        Self { dir, operation, work: dir.join(format!("{}.tmp", operation.name())) }
    }

    /// Whether the new files are complete, so that some may have replaced the old ones.
    pub(super) fn is_committed(&self) -> bool {
        self.work.join(COMPLETE).exists() || self.work.join(INSTALLING).exists()
    }

    /// Whether the node's files in the directory are only a part of an attempt's new ones.
    pub(super) fn is_partly_installed(&self) -> bool {
        self.work.join(INSTALLING).join(IDENTITY).exists() && !self.dir.join(IDENTITY).exists()
    }

    /// Discards an earlier attempt, and returns the path at which to create the new files.
    pub(super) fn begin(&self) -> Result<PathBuf, CreateDirError> {
        let mut paths = state_files(self.dir).into_iter().map(|name| self.dir.join(name));
        let can_replace = self.operation == Operation::Recover;
        if let Some(dir) = paths.find(|path| !can_replace && is_mounted(path)) {
            return Err(CreateDirError::Mounted { dir });
        }

        self.reset().map_err(|error| CreateDirError::at(&self.work)(error.into()))?;
        Ok(self.work.join(BUILDING))
    }

    fn reset(&self) -> io::Result<()> {
        if self.is_partly_installed() {
            assert_eq!(self.operation, Operation::Restore, "a committed recovery is finished");
            state_files(self.dir).into_iter().try_for_each(|name| remove(&self.dir.join(name)))?;
            sync_folder(self.dir)?;
        }
        remove(&self.operation.legacy_dir(self.dir))?;

        // The work directory stays, because it keeps a node from starting empty.
        for name in [INSTALLING, COMPLETE, BUILDING, PREVIOUS] {
            remove(&self.work.join(name))?;
        }
        let previous = self.work.join(PREVIOUS);
        DirBuilder::new().recursive(true).mode(DIR_MODE).create(&previous)?;
        // `quorate storage verify` needs a lock file in the old data too.
        File::create(previous.join(LOCK))?;
        sync_folder(&self.work)?;
        sync_folder(self.dir)
    }

    /// Checks that the old files on other file systems fit into the data directory's. After the
    /// commit, a full disk would keep the node from starting.
    pub(super) fn check_space(&self) -> io::Result<()> {
        let mut needed = 0;
        for name in state_files(self.dir) {
            let path = self.dir.join(name);
            if name != quorate_storage::BLOBS_DIR && is_mounted(&path) {
                needed += size(&path)?;
            }
        }

        let found = rustix::fs::statvfs(self.dir)?;
        let free = found.f_bavail * found.f_frsize;
        if needed <= free {
            return Ok(());
        }

        remove(&self.work)?;
        let reason = format!(
            "keeping the old files from their own mounts needs {needed} bytes, but only {free} are \
             free; nothing has changed, so free space and run the command again"
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, reason))
    }

    /// Declares the new files complete.
    pub(super) fn commit(&self) -> io::Result<()> {
        let building = self.work.join(BUILDING);
        sync_folder(&building)?;
        rename(&building, &self.work.join(COMPLETE))
    }

    /// Replaces the old files by the committed ones, continuing wherever an earlier call stopped.
    pub(super) fn install(&self) -> io::Result<()> {
        while let Some((from, to)) = self.next_move()? {
            if !is_mounted(&from) && !is_mounted(&to) {
                rename(&from, &to)?;
            } else if from.is_dir() {
                move_content(&from, &to)?;
            } else {
                move_file(&from, &to)?;
            }
        }
        Ok(())
    }

    /// Whether the blobs stay where they are, so that the new files need none.
    pub(super) fn shares_blobs(&self) -> bool {
        is_mounted(&self.dir.join(quorate_storage::BLOBS_DIR))
    }

    fn has_old(&self, name: &OsStr) -> bool {
        let path = self.dir.join(name);
        if !is_mounted(&path) {
            return path.symlink_metadata().is_ok();
        }
        name != quorate_storage::BLOBS_DIR && !is_emptied(&path)
    }

    fn next_move(&self) -> io::Result<Option<(PathBuf, PathBuf)>> {
        let complete = self.work.join(COMPLETE);
        let installing = self.work.join(INSTALLING);
        if complete.exists() {
            // A new file never overwrites an old one, even one that is not listed.
            let mut old = STATE_FILES.into_iter().map(OsString::from).chain(names(&complete)?);
            let next = old.find(|name| self.has_old(name));
            return Ok(Some(match next {
                Some(name) => (self.dir.join(&name), self.work.join(PREVIOUS).join(&name)),
                None => (complete, installing),
            }));
        }

        let next = names(&installing)?.into_iter().min_by_key(|name| name == IDENTITY);
        Ok(next.map(|name| (installing.join(&name), self.dir.join(&name))))
    }

    /// Moves the old files to `DIR.name`, or to `DIR/name` if they cannot leave the directory, and
    /// returns that path. Returns `None` if an interrupted attempt has moved them already.
    pub(super) fn keep_previous(&self, name: &str) -> io::Result<Option<PathBuf>> {
        let previous = self.work.join(PREVIOUS);
        if !previous.exists() {
            return Ok(None);
        }

        // This fails if the parent is on another mount or read-only, or if the name is taken.
        let beside = sibling(self.dir, name);
        if fs::rename(&previous, &beside).is_ok() {
            sync_name(&beside)?;
            return Ok(Some(beside));
        }

        // A restore of an older backup repeats generation numbers.
        let mut inside = self.dir.join(name);
        while inside.exists() {
            inside.add_extension("again");
        }
        rename(&previous, &inside)?;
        Ok(Some(inside))
    }

    /// Removes the work directory.
    pub(super) fn end(&self) -> io::Result<()> {
        remove(&self.work)?;
        sync_folder(self.dir)
    }
}

/// Lists the new files. The data directory keeps its own lock file, which the caller holds.
fn names(dir: &Path) -> io::Result<Vec<OsString>> {
    let entries = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name()));
    let mut names = entries.collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| name != LOCK);
    Ok(names)
}

fn is_mounted(path: &Path) -> bool {
    !path.is_symlink() && is_mount_point(path)
}

fn content(dir: &Path) -> io::Result<Vec<OsString>> {
    let entries = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name()));
    let mut names = entries.collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| name != LOST_AND_FOUND);
    Ok(names)
}

fn size(path: &Path) -> io::Result<u64> {
    let file = path.symlink_metadata()?;
    if !file.is_dir() {
        return Ok(file.len());
    }
    content(path)?.iter().map(|name| size(&path.join(name))).sum()
}

/// Whether only mount points are left here, without content. The move reports what cannot be read.
fn is_emptied(path: &Path) -> bool {
    if path.is_symlink() || !path.is_dir() {
        return is_mounted(path) && path.metadata().is_ok_and(|file| file.len() == 0);
    }
    content(path).is_ok_and(|names| {
        (is_mounted(path) || !names.is_empty()) && names.iter().all(|it| is_emptied(&path.join(it)))
    })
}

/// Moves a file to another file system. A mounted file cannot be removed, so it is emptied.
fn move_file(from: &Path, to: &Path) -> io::Result<()> {
    fs::copy(from, to)?;
    File::open(to)?.sync_all()?;
    sync_name(to)?;

    if is_mounted(from) {
        return File::create(from)?.sync_all();
    }
    fs::remove_file(from)?;
    sync_name(from)
}

/// Moves a directory to another file system. A file is removed only once its copy is durable, so
/// an interrupted move can be repeated.
fn move_content(from: &Path, to: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIR_MODE).create(to)?;
    sync_name(to)?;

    for name in content(from)? {
        let source = from.join(&name);
        let target = to.join(&name);
        if source.is_symlink() {
            remove(&target)?;
            std::os::unix::fs::symlink(fs::read_link(&source)?, &target)?;
            sync_name(&target)?;
            fs::remove_file(&source)?;
        } else if source.is_dir() {
            move_content(&source, &target)?;
        } else if !is_emptied(&source) {
            move_file(&source, &target)?;
        }
    }

    // Whatever is left is a mount point, or holds one.
    if is_mounted(from) || !content(from)?.is_empty() {
        return sync_folder(from);
    }
    fs::remove_dir(from)?;
    sync_name(from)
}

/// Renames durably, so that a power cut cannot reorder two moves.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_name(to)?;
    sync_name(from)
}

/// Removes a file or directory, if it exists.
fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_file) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILES: [&str; 3] = ["identity", "life", "log/0"];

    fn fill(dir: &Path, text: &str) {
        fs::create_dir_all(dir.join("log")).expect("writable");
        for name in FILES {
            fs::write(dir.join(name), text).expect("writable");
        }
    }

    #[track_caller]
    fn assert_holds(dir: &Path, text: &str) {
        for name in FILES {
            assert_eq!(fs::read_to_string(dir.join(name)).expect(name), text);
        }
    }

    /// Commits new files and makes up to this many moves. Returns whether moves are left.
    fn interrupt(staging: &Staging<'_>, text: &str, moves: usize) -> bool {
        fill(&staging.begin().expect("writable"), text);
        staging.commit().expect("writable");
        for (from, to) in std::iter::from_fn(|| staging.next_move().expect("readable")).take(moves)
        {
            rename(&from, &to).expect("writable");
        }
        staging.next_move().expect("readable").is_some()
    }

    #[test]
    fn recovery_continues_after_any_move_and_keeps_the_old_files() {
        for moves in 0.. {
            let base = tempfile::tempdir().expect("a directory");
            let dir = base.path().join("data");
            fill(&dir, "old");
            fs::write(dir.join("keyring"), "kept").expect("writable");
            let staging = Staging::of(&dir, Operation::Recover);

            let has_more = interrupt(&staging, "new", moves);
            assert!(unfinished(&dir).is_some(), "after {moves} moves");
            staging.install().expect("writable");
            let previous = staging.keep_previous("era-0").expect("writable").expect("not moved");
            staging.end().expect("writable");

            assert!(unfinished(&dir).is_none() && dir.join("keyring").exists());
            assert_holds(&dir, "new");
            assert_holds(&previous, "old");
            if !has_more {
                break;
            }
        }
    }

    #[test]
    fn restore_starts_over_after_any_move() {
        for moves in 0.. {
            let base = tempfile::tempdir().expect("a directory");
            let dir = base.path();
            let staging = Staging::of(dir, Operation::Restore);
            if !interrupt(&staging, "first", moves) {
                assert!(unfinished(dir).is_none());
                assert_holds(dir, "first");
                break;
            }

            assert!(unfinished(dir).is_some(), "after {moves} moves");
            assert!(staging.is_partly_installed() || state_files(dir).is_empty());
            assert!(!interrupt(&staging, "second", usize::MAX));
            assert_holds(dir, "second");
        }
    }
}
