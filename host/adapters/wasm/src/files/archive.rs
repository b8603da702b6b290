//! The blob of a mount: an uncompressed tar archive with only regular files and directories.
//!
//! Paths are relative, in UTF-8, and free of `..`. Owners, modes and times are ignored, so a folder
//! with the same content has the same digest on every machine.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use quorate_types::limits::BLOB_BYTES_MAX;
use tar::{EntryType, Header};
use walkdir::WalkDir;

use super::quota::DEPTH_MAX;

/// Files and directories in one mount. A node creates each when it loads the deployment.
const ENTRIES_MAX: usize = 16_384;
/// The usual limits of file systems, less some space for the node's own directory.
const NAME_BYTES_MAX: usize = 255;
const PATH_BYTES_MAX: usize = 768;
/// The modification time of every file: 2000-01-01, because ZIP cannot store 1970.
const MODIFIED: Duration = Duration::from_hours(262_968);
/// An archive ends with two such blocks of zeros.
const BLOCK_BYTES: usize = 512;

/// A folder or an archive that cannot be a mount.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The archive would not fit a blob.
    #[error("it exceeds the limit of {} MiB; split it into several mounts", BLOB_BYTES_MAX >> 20)]
    TooLarge,
    /// There are too many entries.
    #[error("it exceeds the limit of {ENTRIES_MAX} files and directories")]
    TooManyEntries,
    /// One entry is not allowed.
    #[error("`{}` {}", .0.display(), .1)]
    Entry(PathBuf, &'static str),
    /// A file of the folder is unreadable.
    #[error("cannot read `{}`: {}", .0.display(), .1)]
    Read(PathBuf, io::Error),
    /// The blob has another format, or is cut short.
    #[error("it is not a whole, uncompressed tar archive")]
    Malformed,
}

pub(super) const NOT_REGULAR: &str =
    "is a link or a special file; remove it, or copy the folder with `cp -rL`";

/// Packs a folder. No more than the limit is read.
pub fn pack(folder: &Path) -> Result<Vec<u8>, ArchiveError> {
    let mut builder = tar::Builder::new(Vec::new());
    for (count, entry) in (1..).zip(walk(folder)?) {
        if count > ENTRIES_MAX {
            return Err(ArchiveError::TooManyEntries);
        }

        entry?.append_to(&mut builder, BLOB_BYTES_MAX)?;
        if (builder.get_ref().len() + 2 * BLOCK_BYTES) as u64 > BLOB_BYTES_MAX {
            return Err(ArchiveError::TooLarge);
        }
    }
    builder.into_inner().map_err(|error| ArchiveError::Read(folder.to_owned(), error))
}

/// A file or a directory that an archive may have.
pub(super) struct FolderEntry {
    path: PathBuf,
    /// The path in the archive.
    name: PathBuf,
    is_dir: bool,
}

/// Lists a folder in the order of its archive.
pub(super) fn walk(
    folder: &Path,
) -> Result<impl Iterator<Item = Result<FolderEntry, ArchiveError>>, ArchiveError> {
    let unreadable = move |error| ArchiveError::Read(folder.to_owned(), error);
    if !fs::metadata(folder).map_err(unreadable)?.is_dir() {
        return Err(ArchiveError::Entry(folder.to_owned(), "is a file; mount its folder"));
    }

    let entries = WalkDir::new(folder).min_depth(1).sort_by_file_name().into_iter();
    Ok(entries.map(move |entry| {
        let entry = entry.map_err(|error| unreadable(error.into()))?;
        let kind = entry.file_type();
        let path = entry.into_path();
        if !kind.is_file() && !kind.is_dir() {
            return Err(ArchiveError::Entry(path, NOT_REGULAR));
        }

        let name = normalized(path.strip_prefix(folder).unwrap_or(&path))?;
        Ok(FolderEntry { path, name, is_dir: kind.is_dir() })
    }))
}

impl FolderEntry {
    /// Appends the entry with at most `bytes_max` of its content, and returns that length.
    pub(super) fn append_to(
        &self,
        builder: &mut tar::Builder<impl io::Write>,
        bytes_max: u64,
    ) -> Result<u64, ArchiveError> {
        let unreadable = |error| ArchiveError::Read(self.path.clone(), error);
        let mut content = Vec::new();
        if !self.is_dir {
            let file = File::open(&self.path).map_err(unreadable)?;
            file.take(bytes_max).read_to_end(&mut content).map_err(unreadable)?;
        }

        let mut header = Header::new_gnu();
        header.set_entry_type(if self.is_dir { EntryType::Directory } else { EntryType::Regular });
        header.set_mode(if self.is_dir { 0o755 } else { 0o644 });
        header.set_mtime(MODIFIED.as_secs());
        header.set_size(content.len() as u64);
        builder.append_data(&mut header, &self.name, content.as_slice()).map_err(unreadable)?;
        Ok(content.len() as u64)
    }
}

/// Creates a file with the content and the time that it has in an archive.
pub(super) fn create_file(path: &Path, mut content: impl io::Read) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    io::copy(&mut content, &mut file)?;
    file.set_modified(UNIX_EPOCH + MODIFIED)
}

/// Checks an entry's path, and removes each `.` from it.
pub(super) fn normalized(path: &Path) -> Result<PathBuf, ArchiveError> {
    let refuse = |reason| Err(ArchiveError::Entry(path.to_owned(), reason));
    if path.as_os_str().len() > PATH_BYTES_MAX
        || path.iter().count() > DEPTH_MAX
        || path.iter().any(|it| it.len() > NAME_BYTES_MAX)
    {
        return refuse("has too long or too deep a path");
    }
    if path.to_str().is_none_or(|text| text.contains('\0')) {
        return refuse("has a name that is not UTF-8 text");
    }

    let mut normal = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => normal.push(name),
            Component::CurDir => {}
            Component::ParentDir | Component::RootDir | Component::Prefix(_) => {
                return refuse("lies outside the folder");
            }
        }
    }
    Ok(normal)
}

/// The checked entries of an archive. A directory has no content, and precedes its entries.
pub struct Tree<'a>(BTreeMap<PathBuf, Option<&'a [u8]>>);

impl<'a> Tree<'a> {
    /// Reads an archive from any source.
    pub fn read(archive: &'a [u8]) -> Result<Self, ArchiveError> {
        // The library's errors quote the bytes that it could not parse.
        let malformed = |_error: io::Error| ArchiveError::Malformed;
        let mut tree = Self(BTreeMap::new());
        let mut end = 0;

        for entry in tar::Archive::new(archive).entries().map_err(malformed)? {
            let entry = entry.map_err(malformed)?;
            let kind = entry.header().entry_type();
            // `git archive` puts its commit there.
            if kind.is_pax_global_extensions() {
                continue;
            }

            let path = normalized(&entry.path().map_err(malformed)?)?;
            if !kind.is_file() && !kind.is_dir() {
                return Err(ArchiveError::Entry(path, NOT_REGULAR));
            }

            let index = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX);
            let start = index(entry.raw_file_position());
            end = start.saturating_add(index(entry.size()));
            let content = archive.get(start..end).ok_or(ArchiveError::Malformed)?;
            tree.insert(&path, kind.is_file().then_some(content))?;
        }

        // Without its end, an archive that was cut between two entries would look whole.
        if archive.len() < end + 2 * BLOCK_BYTES {
            return Err(ArchiveError::Malformed);
        }
        Ok(tree)
    }

    /// Adds an entry, and the directories that it implies.
    fn insert(&mut self, path: &Path, content: Option<&'a [u8]>) -> Result<(), ArchiveError> {
        let parents = path.ancestors().skip(1).map(|parent| (parent, None));
        for (path, content) in [(path, content)].into_iter().chain(parents) {
            let is_root = path.as_os_str().is_empty();
            let before = if is_root { Some(None) } else { self.0.insert(path.to_owned(), content) };
            match before {
                Some(before) if before.is_some() != content.is_some() => {
                    return Err(ArchiveError::Entry(path.to_owned(), "is a file and a directory"));
                }
                Some(_known) => break,
                None if self.0.len() > ENTRIES_MAX => return Err(ArchiveError::TooManyEntries),
                None => {}
            }
        }
        Ok(())
    }

    /// The length of each entry.
    pub(super) fn lengths(&self) -> impl Iterator<Item = u64> {
        self.0.values().map(|content| content.unwrap_or_default().len() as u64)
    }

    /// The path of each entry, and whether it is a directory.
    pub fn entries(&self) -> impl Iterator<Item = (&Path, bool)> {
        self.0.iter().map(|(path, content)| (path.as_path(), content.is_none()))
    }

    /// The content of a regular file.
    pub fn file(&self, path: &Path) -> Option<&'a [u8]> {
        self.0.get(path).copied().flatten()
    }

    /// Creates the entries in an empty directory.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        for (path, content) in &self.0 {
            match content {
                None => fs::create_dir(dir.join(path))?,
                Some(content) => create_file(&dir.join(path), *content)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An archive with names that the library would refuse to write.
    fn archive_of(entries: &[(&str, EntryType)]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (name, kind) in entries {
            let mut header = Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(*kind);
            header.set_size(0);
            header.set_cksum();
            builder.append(&header, io::empty()).unwrap();
        }
        builder.into_inner().unwrap()
    }

    #[test]
    fn folder_survives_a_round_trip_with_the_same_bytes() {
        let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let long = format!("a/{}.txt", "\u{e9}".repeat(100));
        fs::create_dir_all(from.path().join("a/empty")).unwrap();
        fs::write(from.path().join(&long), b"\xef\xbb\xbfone\r\n").unwrap();
        fs::write(from.path().join("a.txt"), "").unwrap();

        let archive = pack(from.path()).unwrap();
        Tree::read(&archive).unwrap().write(to.path()).unwrap();
        assert_eq!(fs::read(to.path().join(long)).unwrap(), b"\xef\xbb\xbfone\r\n");
        assert_eq!(pack(to.path()).unwrap(), archive);

        for length in (0..archive.len()).step_by(128) {
            assert!(Tree::read(&archive[..length]).is_err(), "cut at {length}");
        }
    }

    #[test]
    fn entries_that_could_leave_the_directory_are_refused() {
        use EntryType::{Directory, Fifo, Link, Regular, Symlink};
        assert!(Tree::read(&archive_of(&[("./", Directory), ("./a/b", Regular)])).is_ok());

        for (entries, reason) in [
            (&[("a/../../b", Regular)][..], "outside"),
            (&[("/b", Regular)], "outside"),
            (&[("a", Symlink)], "link"),
            (&[("a", Link)], "link"),
            (&[("a", Fifo)], "special"),
            (&[("a", Regular), ("a/b", Regular)], "a file and a directory"),
            (&[(".", Regular)], "a file and a directory"),
        ] {
            let error = Tree::read(&archive_of(entries)).err().unwrap().to_string();
            assert!(error.contains(reason), "{error}");
        }

        let names: Vec<String> = (0..6_000).map(|number| format!("{number}/a/b")).collect();
        let entries: Vec<_> = names.iter().map(|name| (name.as_str(), Regular)).collect();
        assert!(matches!(Tree::read(&archive_of(&entries)), Err(ArchiveError::TooManyEntries)));
    }
}
