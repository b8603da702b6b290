//! The demo's input: a seeded sample of real files, or generated text.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use quorate_types::rng::Rng;

/// With fewer files, indexing ends before the leader is killed and the policy swapped.
pub(crate) const FILES_MIN: usize = 300;
pub(crate) const FILES_MAX: usize = 4_000;
/// Enough for the demo to run for a few seconds; about 25 MB.
const GENERATED_FILES: usize = 2_000;
const BYTES_MAX: usize = 100_000_000;
/// Larger files are skipped, because one would be a tenth of the corpus.
const FILE_BYTES_MAX: u64 = 10_000_000;

#[derive(Debug)]
pub(crate) struct Corpus {
    /// File contents. A file's id is its index.
    pub(crate) files: Vec<Bytes>,
    /// The source of the files, as a phrase for the user.
    pub(crate) origin: String,
}

impl Corpus {
    /// Samples the files under `dir`. Without `dir`, samples the Rust sources that cargo has
    /// downloaded, or generates files if there are too few of those.
    pub(crate) fn read(dir: Option<&Path>, seed: u64) -> anyhow::Result<Self> {
        if let Some(dir) = dir {
            return Self::sample(dir, false, seed);
        }
        let sampled = cargo_sources().and_then(|sources| Self::sample(&sources, true, seed).ok());
        Ok(sampled.unwrap_or_else(|| Self::generate(seed)))
    }

    /// Generates text whose file sizes and word frequencies are skewed like those of source code.
    fn generate(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let mut file = |index: usize| {
            let words = if index.is_multiple_of(20) { 20_000 } else { 200 + rng.below(800) };
            let word = |_| {
                let vocabulary = 1 << (4 + rng.below(12));
                format!("fn_{:x} ", rng.below(vocabulary))
            };
            Bytes::from((0..words).map(word).collect::<String>())
        };
        let files = (0..GENERATED_FILES).map(&mut file).collect();
        let origin =
            format!("generated from seed {seed} (cargo's sources are not on this machine)");
        Self { files, origin }
    }

    fn sample(root: &Path, rust_only: bool, seed: u64) -> anyhow::Result<Self> {
        ensure!(
            root.is_dir(),
            "corpus {} is not a directory; pass one with --corpus DIR",
            root.display()
        );
        let mut paths = Vec::new();
        walk(root, rust_only, &mut paths)
            .with_context(|| format!("cannot read the corpus {}", root.display()))?;
        // Directory order is unspecified, and the sample must depend only on the seed.
        paths.sort_unstable();
        shuffle(&mut paths, &mut Rng::new(seed));
        let mut files = Vec::new();
        let mut bytes = 0;
        for path in &paths {
            if files.len() == FILES_MAX || bytes >= BYTES_MAX {
                break;
            }
            let content =
                fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
            if bytes + content.len() <= BYTES_MAX {
                bytes += content.len();
                files.push(content.into());
            }
        }
        ensure!(
            !files.is_empty(),
            "corpus {} has no files; pass another directory with --corpus DIR",
            root.display()
        );
        ensure!(
            files.len() >= FILES_MIN,
            "corpus {} has {} files, but the demo needs {FILES_MIN} to keep work in flight \
             during its faults; pass a larger directory with --corpus DIR",
            root.display(),
            files.len()
        );
        Ok(Self { files, origin: format!("from {}", root.display()) })
    }

    pub(crate) fn bytes(&self) -> usize {
        self.files.iter().map(Bytes::len).sum()
    }
}

fn cargo_sources() -> Option<PathBuf> {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(std::env::home_dir()?.join(".cargo")))?;
    Some(home.join("registry").join("src"))
}

fn walk(dir: &Path, rust_only: bool, paths: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        // Symlinks are not followed: they may leave the corpus or form a loop.
        let kind = entry.file_type()?;
        let path = entry.path();
        if kind.is_dir() {
            walk(&path, rust_only, paths)?;
        } else if kind.is_file() {
            let wanted = !rust_only || path.extension().is_some_and(|extension| extension == "rs");
            let size = entry.metadata()?.len();
            if wanted && size > 0 && size <= FILE_BYTES_MAX {
                paths.push(path);
            }
        }
    }
    Ok(())
}

/// Fisher-Yates shuffle.
fn shuffle<T>(items: &mut [T], rng: &mut Rng) {
    for index in (1..items.len()).rev() {
        let bound = u64::try_from(index + 1).unwrap_or(u64::MAX);
        let other = usize::try_from(rng.below(bound)).unwrap_or(index);
        items.swap(index, other);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_small_and_missing_corpora_are_rejected() {
        let dir = tempfile::tempdir().expect("temp dir");
        let message = Corpus::read(Some(dir.path()), 1).expect_err("empty").to_string();
        assert!(message.contains("has no files"), "{message}");
        fs::write(dir.path().join("only.rs"), "one").expect("writable");
        let message = Corpus::read(Some(dir.path()), 1).expect_err("small").to_string();
        assert!(message.contains("has 1 files, but the demo needs 300"), "{message}");
        let missing = dir.path().join("missing");
        let message = Corpus::read(Some(&missing), 1).expect_err("missing").to_string();
        assert!(message.contains("is not a directory"), "{message}");
    }

    #[test]
    fn generated_corpus_depends_only_on_the_seed() {
        let [first, again, other] = [7, 7, 8].map(|seed| Corpus::generate(seed).files);
        assert!(first.len() >= FILES_MIN && first == again && first != other);
    }

    #[test]
    fn sample_depends_only_on_the_seed() {
        let dir = tempfile::tempdir().expect("temp dir");
        for name in 0..FILES_MIN {
            fs::write(dir.path().join(name.to_string()), name.to_string()).expect("writable");
        }
        let read = |seed| Corpus::read(Some(dir.path()), seed).expect("readable").files;
        assert_eq!(read(7), read(7));
        assert_ne!(read(7), read(8));
    }
}
