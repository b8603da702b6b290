//! On-disk cache of compiled components, which avoids recompiling after a restart.
//!
//! Loading native code means trusting it completely. Each file is therefore `LABEL`, an HMAC-SHA256
//! tag (RFC 2104) and the code. The tag covers the label, engine key, component digest and code.
//! Its key is generated locally and stored beside the files, all with mode 0600 in a 0700
//! directory: anyone who can write the key can already run as this user. A copied, renamed,
//! truncated or corrupt file is deleted. Cache errors are only logged, and cause a recompile.
//! A key that is missing, corrupt or readable by others is replaced, which voids every file.
//!
//! Nodes on one machine may share the directory. File locks only save them duplicate work.

use std::fs::{File, OpenOptions, TryLockError};
use std::hash::{Hash, Hasher};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use hmac::{Hmac, KeyInit as _, Mac as _};
use quorate_types::Digest;
use sha2::{Digest as _, Sha256};
use wasmtime::component::Component;
use wasmtime::{Engine, Module, Precompiled};

use crate::compile::code::Code;
use crate::error::CacheError;
use crate::trap::reason;

/// File header. A new format needs a new label.
const LABEL: &[u8] = b"quorate compiled component 1\n";

const TAG_BYTES: usize = 32;
/// One SHA-256 block, which HMAC uses without hashing or padding.
const KEY_BYTES: usize = 64;
const KEY_NAME: &str = "seal.key";
const SUFFIX: &str = "cwasm";
const UNFINISHED: &str = "new";

/// Several times the number of components that a node runs. The oldest files are evicted first.
const FILES_MAX: usize = 256;

/// Limit on the total size, since the cache shares a disk with the log. A component that embeds an
/// interpreter compiles to a few hundred megabytes.
const BYTES_MAX: u64 = 2 << 30;

/// Limit on one file. Native code is a few times larger than its component (at most 64 MiB).
const FILE_BYTES_MAX: u64 = 512 << 20;

const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Another node holds the directory's lock only while it reads or writes the key.
const KEY_LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The right to compile one entry. Dropping it lets the waiting nodes look for the result.
pub(crate) struct EntryLock {
    path: PathBuf,
    _file: File,
}

impl Drop for EntryLock {
    fn drop(&mut self) {
        // An earlier holder may have removed the file.
        std::fs::remove_file(&self.path).ok();
    }
}

/// A directory of authenticated native code, shared by all engines in a process.
pub struct CompileCache {
    directory: PathBuf,
    key: [u8; KEY_BYTES],
    temporaries: AtomicU64,
}

impl std::fmt::Debug for CompileCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CompileCache").field("directory", &self.directory).finish_non_exhaustive()
    }
}

/// A hash of the other inputs to compilation: engine settings, wasmtime version and CPU.
pub(crate) struct EngineKey(Digest);

impl EngineKey {
    pub(crate) fn of(engine: &Engine) -> Self {
        let mut hasher = Sha256Hasher(Sha256::new());
        engine.precompile_compatibility_hash().hash(&mut hasher);
        Self(Digest(hasher.0.finalize().into()))
    }
}

/// Feeds a `Hash` value into SHA-256. `finish` is never used.
struct Sha256Hasher(Sha256);

impl Hasher for Sha256Hasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    fn finish(&self) -> u64 {
        0
    }
}

impl CompileCache {
    /// Opens the cache, creating the directory and key if necessary. After an error, the caller
    /// should run without a cache.
    pub fn open(directory: &Path) -> Result<Self, CacheError> {
        let failed = |source| CacheError::Directory { path: directory.to_owned(), source };
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed)?;
        check_mode(directory, 0o700).map_err(failed)??;
        let _lock = lock_within(File::open(directory).map_err(failed)?, KEY_LOCK_TIMEOUT);
        for (_age, _bytes, path) in files(directory, UNFINISHED).map_err(failed)? {
            // Left by a killed writer. A writer that is still running only loses a cache entry.
            // A locked file marks a compilation in progress.
            if !File::open(&path)
                .is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
            {
                discard(&path);
            }
        }
        let key = read_or_make_key(&directory.join(KEY_NAME))?;
        Ok(Self { directory: directory.to_owned(), key, temporaries: AtomicU64::new(0) })
    }

    /// Returns the cached component if its authentication tag is valid.
    pub(crate) fn load(&self, engine: &Engine, key: &EngineKey, wasm: Digest) -> Option<Code> {
        let path = self.path(key, wasm);
        let contents = match read_bounded(&path) {
            Ok(contents) => contents,
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            Err(error) => {
                tracing::warn!(%error, path = %path.display(), "a cached component is unreadable");
                return None;
            }
        };
        let Some(code) = self.verify(key, wasm, &contents) else {
            tracing::warn!(path = %path.display(), "removing a cached component with a bad MAC");
            discard(&path);
            return None;
        };
        // The tag covers every byte, and proves that a holder of this key compiled the code for an
        // engine with the same compatibility hash.
        match trusted(engine, code) {
            Ok(component) => Some(component),
            Err(error) => {
                tracing::warn!(
                    reason = reason(&error),
                    "removing an incompatible cached component"
                );
                discard(&path);
                None
            }
        }
    }

    /// Caches a compiled component. Failures are only logged.
    pub(crate) fn store(&self, key: &EngineKey, wasm: Digest, component: &Code) {
        let kept = component
            .serialize()
            .map_err(|error| io::Error::other(reason(&error)))
            .and_then(|code| self.write(key, wasm, &code))
            .and_then(|()| self.evict());
        if let Err(error) = kept {
            tracing::warn!(%error, directory = %self.directory.display(), "a compiled component was not cached");
        }
    }

    /// Waits until no other node compiles this entry. Gives up on a holder that is stuck.
    pub(crate) fn lock(
        &self,
        key: &EngineKey,
        wasm: Digest,
        timeout: Duration,
    ) -> Option<EntryLock> {
        let path = self.path(key, wasm).with_extension(UNFINISHED);
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(&path).ok()?;
        Some(EntryLock { _file: lock_within(file, timeout)?, path })
    }

    fn write(&self, key: &EngineKey, wasm: Digest, code: &[u8]) -> io::Result<()> {
        let turn = self.temporaries.fetch_add(1, Ordering::Relaxed);
        let temporary = self.directory.join(format!("{}.{turn}.{UNFINISHED}", std::process::id()));
        let tag = self.mac(key, wasm, code).finalize().into_bytes();
        replace(&self.path(key, wasm), &temporary, &[LABEL, &tag, code])
    }

    fn verify<'a>(&self, key: &EngineKey, wasm: Digest, contents: &'a [u8]) -> Option<&'a [u8]> {
        let (tag, code) = contents.strip_prefix(LABEL)?.split_at_checked(TAG_BYTES)?;
        self.mac(key, wasm, code).verify_slice(tag).is_ok().then_some(code)
    }

    fn mac(&self, key: &EngineKey, wasm: Digest, code: &[u8]) -> Hmac<Sha256> {
        let mut mac = Hmac::<Sha256>::new(&self.key.into());
        [LABEL, &key.0.0, &wasm.0, code].into_iter().for_each(|part| mac.update(part));
        mac
    }

    fn path(&self, key: &EngineKey, wasm: Digest) -> PathBuf {
        self.directory.join(format!("{wasm}-{}.{SUFFIX}", key.0.short()))
    }

    fn evict(&self) -> io::Result<()> {
        let mut files = files(&self.directory, SUFFIX)?;
        files.sort_unstable();
        let (mut count, mut bytes) = (0, 0_u64);
        for (_age, size, path) in files.into_iter().rev() {
            (count, bytes) = (count + 1, bytes.saturating_add(size));
            if count > FILES_MAX || bytes > BYTES_MAX {
                discard(&path);
            }
        }
        Ok(())
    }
}

fn lock_within(file: File, timeout: Duration) -> Option<File> {
    let started = Instant::now();
    loop {
        match file.try_lock() {
            Ok(()) => return Some(file),
            Err(TryLockError::WouldBlock) if started.elapsed() < timeout => {
                std::thread::sleep(LOCK_POLL_INTERVAL)
            }
            Err(_) => return None,
        }
    }
}

fn files(directory: &Path, suffix: &str) -> io::Result<Vec<(SystemTime, u64, PathBuf)>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|found| found == suffix) {
            let about = match entry.metadata() {
                // Another process has renamed or removed the file since the listing.
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                about => about?,
            };
            files.push((about.modified()?, about.len(), entry.path()));
        }
    }
    Ok(files)
}

/// Loads native code that this binary produced: either an authenticated cache entry or the output
/// of its own compiler. Code from any other source must never reach this function.
#[expect(unsafe_code, reason = "to deserialise native code is to trust it")]
pub(crate) fn trusted(engine: &Engine, code: &[u8]) -> wasmtime::Result<Code> {
    // SAFETY: all callers guarantee that `code` is output of this binary's wasmtime compiler.
    // `deserialize` checks that it is compatible with the engine.
    unsafe {
        if Engine::detect_precompiled(code) == Some(Precompiled::Module) {
            Module::deserialize(engine, code).map(Code::Module)
        } else {
            Component::deserialize(engine, code).map(Code::Component)
        }
    }
}

/// Writes a private file under a temporary name and renames it. There is no fsync: after a power
/// loss, a tag fails to verify and the component is recompiled.
fn replace(path: &Path, temporary: &Path, parts: &[&[u8]]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(temporary)?;
    let written = parts.iter().try_for_each(|part| file.write_all(part));
    written.and_then(|()| std::fs::rename(temporary, path)).inspect_err(|_| discard(temporary))
}

fn read_or_make_key(path: &Path) -> Result<[u8; KEY_BYTES], CacheError> {
    match read_key(path) {
        Ok(key) => return Ok(key),
        Err(CacheError::Key { source, .. }) if source.kind() == ErrorKind::NotFound => {}
        Err(error) => tracing::warn!(%error, "replacing the key of the compile cache"),
    }
    let mut fresh = [0; KEY_BYTES];
    getrandom::fill(&mut fresh).map_err(|error| CacheError::Entropy(error.to_string()))?;
    replace(path, &path.with_extension(UNFINISHED), &[&fresh])
        .map_err(|source| CacheError::Key { path: path.to_owned(), source })?;
    Ok(fresh)
}

fn read_key(path: &Path) -> Result<[u8; KEY_BYTES], CacheError> {
    let failed = |source| CacheError::Key { path: path.to_owned(), source };
    check_mode(path, 0o600).map_err(failed)??;
    let bytes = read_bounded(path).map_err(failed)?;
    let got = bytes.len();
    bytes.try_into().map_err(|_key| CacheError::BadKeyLength { path: path.to_owned(), got })
}

/// Rejects modes that give any access to the group or to others.
fn check_mode(path: &Path, wanted: u32) -> io::Result<Result<(), CacheError>> {
    let mode = std::fs::metadata(path)?.permissions().mode() & 0o777;
    Ok(if mode & 0o077 == 0 {
        Ok(())
    } else {
        Err(CacheError::InsecureMode { path: path.to_owned(), mode, wanted })
    })
}

fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    // Opening a named pipe would block.
    if !std::fs::metadata(path)?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if u64::try_from(bytes.len()).is_ok_and(|length| length <= FILE_BYTES_MAX) {
        Ok(bytes)
    } else {
        Err(io::Error::other(format!("larger than {FILE_BYTES_MAX} bytes")))
    }
}

fn discard(path: &Path) {
    if let Err(error) = std::fs::remove_file(path) {
        tracing::warn!(%error, path = %path.display(), "a cached component could not be removed");
    }
}

#[cfg(test)]
mod tests;
