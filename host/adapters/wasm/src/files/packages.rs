//! The blob of a worker's packages: a tar archive in gzip.
//!
//! The entries follow the rules of [`super::archive`]. In addition, each path appears once, and after
//! its directory, so that a node unpacks the blob as a stream and never holds the archive in memory.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek as _, SeekFrom};
use std::path::Path;

use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use quorate_types::limits::BLOB_BYTES_MAX;

use super::archive::{ArchiveError, NOT_REGULAR, create_file, normalized, walk};
use super::store::{Directory, FileError, Unpacked, Usage};

/// The size of all files together.
pub const UNPACKED_BYTES_MAX: u64 = 512 << 20;
/// The number of files and directories.
pub const ENTRIES_MAX: u64 = 65_536;

/// Higher levels take several times as long, and save a few percent.
const COMPRESSION_LEVEL: u32 = 3;
/// The headers of an entry with the longest path, or the padding at the end of an archive, which
/// GNU tar fills up to 10 KiB. The library would read a header of any length into memory.
const HEADER_BYTES_MAX: u64 = 16 << 10;

/// A folder or a blob that cannot be a worker's packages.
#[derive(Debug, thiserror::Error)]
pub enum PackagesError {
    /// They would not fit a blob.
    #[error("the packages exceed the limit of {} MiB when compressed", BLOB_BYTES_MAX >> 20)]
    TooLarge,
    /// Their files are too large together.
    #[error("the packages exceed the limit of {} MiB when unpacked", UNPACKED_BYTES_MAX >> 20)]
    TooLargeUnpacked,
    /// They have too many entries.
    #[error("the packages exceed the limit of {ENTRIES_MAX} files and directories")]
    TooManyEntries,
    /// The blob has another format, or is cut short.
    #[error("the packages are not a whole tar archive in gzip; build the worker again")]
    Malformed,
    /// One entry is unreadable or not allowed.
    #[error("in the packages, {0}")]
    Entry(ArchiveError),
}

impl PackagesError {
    /// Whether fewer packages would be accepted.
    pub const fn exceeds_limits(&self) -> bool {
        matches!(self, Self::TooLarge | Self::TooLargeUnpacked | Self::TooManyEntries)
    }
}

/// Counts an entry of this length.
fn count(total: &mut Usage, length: u64) -> Result<(), PackagesError> {
    *total = total.plus(Usage { bytes: length, entries: 1 });
    if total.entries > ENTRIES_MAX {
        return Err(PackagesError::TooManyEntries);
    }
    if total.bytes > UNPACKED_BYTES_MAX {
        return Err(PackagesError::TooLargeUnpacked);
    }
    Ok(())
}

/// Packs a folder. Equal content gives equal bytes.
pub fn pack(folder: &Path) -> Result<Vec<u8>, PackagesError> {
    let compressor = GzEncoder::new(Vec::new(), Compression::new(COMPRESSION_LEVEL));
    let mut builder = tar::Builder::new(compressor);
    let mut total = Usage::default();

    for entry in walk(folder).map_err(PackagesError::Entry)? {
        // The extra byte shows that a file exceeds the limit.
        let bytes_max = UNPACKED_BYTES_MAX - total.bytes + 1;
        let appended = entry.and_then(|entry| entry.append_to(&mut builder, bytes_max));
        count(&mut total, appended.map_err(PackagesError::Entry)?)?;
        check_length(builder.get_ref().get_ref())?;
    }

    let blob = builder.into_inner().and_then(GzEncoder::finish);
    let blob =
        blob.map_err(|error| PackagesError::Entry(ArchiveError::Read(folder.into(), error)))?;
    check_length(&blob)?;
    Ok(blob)
}

const fn check_length(blob: &[u8]) -> Result<(), PackagesError> {
    if blob.len() as u64 > BLOB_BYTES_MAX { Err(PackagesError::TooLarge) } else { Ok(()) }
}

/// Decompresses no more than its owner has allowed. All of its errors have the kind `InvalidData`.
struct Metered<'a> {
    decoder: GzDecoder<&'a [u8]>,
    allowed: &'a Cell<u64>,
}

impl Read for Metered<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.decoder.read(buffer).map_err(|_cause| ErrorKind::InvalidData)?;
        let left = self.allowed.get().checked_sub(length as u64);
        self.allowed.set(left.ok_or(ErrorKind::InvalidData)?);
        Ok(length)
    }
}

/// Unpacks a blob from any source into an empty directory. Each entry's space is reserved before it
/// is written.
pub(super) fn unpack(blob: &[u8], mut dir: Directory) -> Result<Unpacked, FileError> {
    // The library's errors quote the bytes that it could not parse.
    let malformed = |_error: io::Error| PackagesError::Malformed;
    let allowed = Cell::new(HEADER_BYTES_MAX);
    let mut archive =
        tar::Archive::new(Metered { decoder: GzDecoder::new(blob), allowed: &allowed });
    let mut total = Usage::default();
    let mut usage = Usage::default();

    for entry in archive.entries().map_err(malformed)? {
        let entry = entry.map_err(malformed)?;
        let kind = entry.header().entry_type();
        let name = normalized(&entry.path().map_err(malformed)?).map_err(PackagesError::Entry)?;
        let refuse = |reason| PackagesError::Entry(ArchiveError::Entry(name.clone(), reason));
        if !kind.is_file() && !kind.is_dir() {
            return Err(refuse(NOT_REGULAR).into());
        }

        count(&mut total, entry.size())?;
        let needed = Usage::of_entry(entry.size());
        dir.reserve(usage.bytes, needed.bytes)?;
        usage = usage.plus(needed);

        allowed.set(entry.size());
        let path = dir.path().join(&name);
        let created = if kind.is_dir() { fs::create_dir(path) } else { create_file(&path, entry) };
        if let Err(error) = created {
            let misplaced =
                [ErrorKind::AlreadyExists, ErrorKind::NotFound, ErrorKind::NotADirectory];
            return Err(if misplaced.contains(&error.kind()) {
                refuse("is repeated, or precedes its directory").into()
            } else if error.kind() == ErrorKind::InvalidData {
                PackagesError::Malformed.into()
            } else {
                error.into()
            });
        }
        allowed.set(HEADER_BYTES_MAX);
    }

    // The decoder verifies its checksum at the end of the stream.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(malformed)?;
    Ok(Unpacked { dir, usage })
}

impl Unpacked {
    /// Reads at most `length` bytes of a file. Returns `None` if the path names no file. Blocks.
    pub(crate) fn read(
        &self,
        name: &Path,
        offset: u64,
        length: u64,
    ) -> io::Result<Option<Vec<u8>>> {
        let path = normalized(name).map(|name| self.dir.path().join(name));
        let Some(path) = path.ok().filter(|path| path.is_file()) else { return Ok(None) };

        let mut file = File::open(path)?;
        file.seek(SeekFrom::Start(offset))?;
        let mut content = Vec::new();
        file.take(length).read_to_end(&mut content)?;
        Ok(Some(content))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use tar::{EntryType, Header};

    use super::*;
    use crate::files::FileStore;

    fn unpack_within(blob: &[u8], bytes_max: usize) -> Result<Unpacked, FileError> {
        let root = tempfile::tempdir().unwrap().keep();
        unpack(blob, FileStore::new(root, bytes_max).create_directory().unwrap())
    }

    /// A blob with headers that the library would refuse to write, each followed by some zeros.
    fn blob_of(entries: &[(&str, EntryType, u64)]) -> Vec<u8> {
        let mut compressor = GzEncoder::new(Vec::new(), Compression::fast());
        for &(name, kind, size) in entries {
            let mut header = Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(kind);
            header.set_size(size);
            header.set_cksum();
            compressor.write_all(header.as_bytes()).unwrap();

            let mut content = io::repeat(0).take(size.next_multiple_of(512).min(2 << 20));
            io::copy(&mut content, &mut compressor).unwrap();
        }
        compressor.write_all(&[0; 1024]).unwrap();
        compressor.finish().unwrap()
    }

    #[test]
    fn folder_survives_a_round_trip_with_the_same_bytes() {
        let from = tempfile::tempdir().unwrap();
        let long = format!("lib/{}.py", "\u{e9}".repeat(100));
        fs::create_dir_all(from.path().join("lib/empty")).unwrap();
        fs::write(from.path().join(&long), "pass\n".repeat(10_000)).unwrap();

        let blob = pack(from.path()).unwrap();
        let unpacked = unpack_within(&blob, 1 << 20).unwrap();
        assert!(blob.len() < 1_000, "{}", blob.len());
        assert_eq!(unpacked.read(long.as_ref(), 49_997, 10).unwrap().unwrap(), b"ss\n");
        assert_eq!(pack(unpacked.dir.path()).unwrap(), blob);

        for length in 0..blob.len() {
            let error = unpack_within(&blob[..length], 1 << 20).err().unwrap();
            assert!(matches!(error, FileError::Packages(PackagesError::Malformed)), "{length}");
        }
    }

    #[test]
    fn bombs_and_entries_that_could_leave_the_directory_are_refused() {
        use EntryType::{Directory, GNULongName, Link, Regular, Symlink};

        for (entries, reason) in [
            (&[("a", Regular, UNPACKED_BYTES_MAX + 1)][..], "512 MiB when unpacked"),
            (&[("a", Regular, 2 << 20)], "`files_mib`"),
            (&[("long", GNULongName, 1 << 20), ("a", Regular, 0)], "not a whole tar archive"),
            (&[("a", Directory, 0), ("a/../../b", Regular, 0)], "outside"),
            (&[("/b", Regular, 0)], "outside"),
            (&[("a", Symlink, 0)], "link"),
            (&[("a", Link, 0)], "link"),
            (&[("a", Regular, 0), ("a", Regular, 0)], "is repeated"),
            (&[("a/b", Regular, 0)], "precedes its directory"),
        ] {
            let error = unpack_within(&blob_of(entries), 1 << 20).err().unwrap().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn limits_are_inclusive() {
        let mut total = Usage { bytes: UNPACKED_BYTES_MAX - 1, entries: ENTRIES_MAX - 1 };
        assert!(count(&mut total, 1).is_ok());
        assert!(matches!(count(&mut total, 0), Err(PackagesError::TooManyEntries)));
    }
}
