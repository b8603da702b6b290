//! Turns the interpreter and the packages that a script has cached into layers.
//!
//! Both never change once they exist. So the packed form of `FOLDER` is kept as `FOLDER.layer`, and
//! the digest of `FILE` as `FILE.sha256`, and an edit of the source reads neither layer.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use indicatif::HumanBytes;
use quorate_node::packages;
use quorate_types::Digest;
use quorate_types::limits::BLOB_BYTES_MAX;

use crate::exit::{Exit, fatal};
use crate::output::progress::Progress;

/// The number of packages that a refusal names.
const LARGEST_SHOWN: usize = 5;

/// The bytes of each package.
pub(super) type Sizes = BTreeMap<String, u64>;

pub(super) struct CachedLayer {
    pub(super) digest: Digest,
    pub(super) file: PathBuf,
}

impl CachedLayer {
    pub(super) fn interpreter(file: PathBuf, sizes: &Sizes) -> anyhow::Result<Self> {
        let length = fs::metadata(&file).with_context(|| unreadable(&file))?.len();
        if length > BLOB_BYTES_MAX {
            let reason = format!(
                "the interpreter has {} with the packages' native modules, and the limit is {} MiB",
                HumanBytes(length),
                BLOB_BYTES_MAX >> 20
            );
            return Err(too_large(&reason, sizes));
        }
        Self::of(file)
    }

    pub(super) fn packages(folder: &Path, sizes: &Sizes) -> anyhow::Result<Self> {
        let file = folder.with_added_extension("layer");
        if !file.exists() {
            let _progress = Progress::spinner("packing the packages");
            match packages::pack(folder) {
                Ok(blob) => write_whole(&file, &blob)?,
                Err(error) if error.exceeds_limits() => {
                    return Err(too_large(&error.to_string(), sizes));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Self::of(file)
    }

    fn of(file: PathBuf) -> anyhow::Result<Self> {
        // A file that was removed and built again may differ, so the note says which one it is for.
        let metadata = fs::metadata(&file).with_context(|| unreadable(&file))?;
        let stamp = format!("{} {:?}\n", metadata.len(), metadata.modified().ok());
        let note = file.with_added_extension("sha256");

        let noted = fs::read_to_string(&note).unwrap_or_default();
        if let Some(digest) = noted.strip_prefix(&stamp).and_then(|it| it.parse().ok()) {
            return Ok(Self { digest, file });
        }

        let digest = Digest::of(&fs::read(&file).with_context(|| unreadable(&file))?);
        write_whole(&note, format!("{stamp}{digest}").as_bytes())?;
        Ok(Self { digest, file })
    }
}

fn unreadable(file: &Path) -> String {
    format!("cannot read {}", file.display())
}

/// Writes a file so that neither a concurrent command nor a crash can find a part of it.
fn write_whole(file: &Path, content: &[u8]) -> anyhow::Result<()> {
    let write = || -> std::io::Result<()> {
        let mut staged = tempfile::NamedTempFile::new_in(file.parent().unwrap_or(file))?;
        staged.write_all(content)?;
        staged.as_file().sync_data()?;
        staged.persist(file)?;
        Ok(())
    };
    write().with_context(|| format!("cannot write {}", file.display()))
}

fn too_large(reason: &str, sizes: &Sizes) -> anyhow::Error {
    let mut largest = Vec::from_iter(sizes);
    largest.sort_by_key(|(_name, bytes)| Reverse(**bytes));
    let largest: Vec<String> = largest
        .into_iter()
        .take(LARGEST_SHOWN)
        .map(|(name, bytes)| format!("{name} ({})", HumanBytes(*bytes)))
        .collect();

    let mut message = reason.to_owned();
    if !largest.is_empty() {
        message += &format!("; the largest packages are {}", largest.join(", "));
    }
    let next = "remove the dependencies that the worker does not need, or run it as an external \
                worker; nothing has changed";
    fatal(Exit::CheckFailed, message, next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::classify;

    #[test]
    fn refusal_names_the_largest_packages() {
        let dir = tempfile::tempdir().expect("temp dir");
        let file = dir.path().join("interpreter.wasm");
        fs::File::create(&file).and_then(|it| it.set_len(65 << 20)).expect("a hole");
        let sizes = [("a", 1), ("numpy", 30), ("b", 2), ("scipy", 90), ("c", 3), ("d", 4)];
        let sizes = sizes.map(|(name, mib)| (name.to_owned(), mib << 20)).into();

        let error = CachedLayer::interpreter(file, &sizes).map(drop).expect_err("too large");

        assert_eq!(classify(&error).0, Exit::CheckFailed);
        assert_eq!(
            error.to_string(),
            "the interpreter has 65.00 MiB with the packages' native modules, and the limit is 64 \
             MiB; the largest packages are scipy (90.00 MiB), numpy (30.00 MiB), d (4.00 MiB), c \
             (3.00 MiB), b (2.00 MiB)"
        );
    }

    #[test]
    fn folder_is_packed_once_and_a_rebuilt_layer_is_hashed_again() {
        let dir = tempfile::tempdir().expect("temp dir");
        let folder = dir.path().join("packages-1.2");
        let layer = || CachedLayer::packages(&folder, &Sizes::new()).expect("packed");
        fs::create_dir(&folder).expect("created");
        let first = layer();
        assert_eq!(first.file, dir.path().join("packages-1.2.layer"));

        fs::write(folder.join("added.py"), "pass").expect("written");
        assert_eq!(layer().digest, first.digest);

        fs::remove_file(&first.file).expect("removed");
        assert_eq!(layer().digest, Digest::of(&packages::pack(&folder).expect("packed")));
        assert_ne!(layer().digest, first.digest);
    }
}
