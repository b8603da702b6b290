//! Tests of cache authentication, file permissions and eviction.

use std::fs::Permissions;

use super::*;

struct Fixture {
    directory: tempfile::TempDir,
    engine: Engine,
    key: EngineKey,
}

const WASM: Digest = Digest([9; 32]);

impl Fixture {
    fn new() -> Self {
        let engine = Engine::default();
        let directory = tempfile::tempdir().unwrap();
        let key = EngineKey::of(&engine);
        Self { directory, engine, key }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn filled(&self, name: &str) -> (CompileCache, PathBuf) {
        let cache = CompileCache::open(&self.path(name)).unwrap();
        let component = Code::new(&self.engine, &wat::parse_str("(component)").unwrap()).unwrap();
        cache.store(&self.key, WASM, &component);
        let file = cache.path(&self.key, WASM);
        assert!(file.exists());
        (cache, file)
    }

    fn loads(&self, cache: &CompileCache) -> bool {
        cache.load(&self.engine, &self.key, WASM).is_some()
    }
}

#[test]
fn entry_survives_reopen() {
    let env = Fixture::new();
    let (cache, _file) = env.filled("a");
    assert!(env.loads(&cache));
    assert!(env.loads(&CompileCache::open(&env.path("a")).unwrap()));
    assert!(cache.load(&env.engine, &env.key, Digest([1; 32])).is_none(), "never stored");
}

#[test]
fn corrupt_entry_is_rejected_and_removed() {
    let env = Fixture::new();
    let (cache, file) = env.filled("a");
    let whole = std::fs::read(&file).unwrap();
    for index in [0, LABEL.len(), LABEL.len() + TAG_BYTES, whole.len() - 1] {
        let mut flipped = whole.clone();
        flipped[index] ^= 1;
        std::fs::write(&file, &flipped).unwrap();
        assert!(!env.loads(&cache), "byte {index}");
        assert!(!file.exists(), "byte {index}");
    }
    for length in [0, LABEL.len(), LABEL.len() + TAG_BYTES - 1, whole.len() - 1] {
        std::fs::write(&file, &whole[..length]).unwrap();
        assert!(!env.loads(&cache), "{length} bytes of it");
    }
    std::fs::write(&file, &whole).unwrap();
    assert!(env.loads(&cache), "the intact file loads");
}

#[test]
fn foreign_or_renamed_entry_is_rejected() {
    let env = Fixture::new();
    let (ours, ours_file) = env.filled("ours");
    let (_theirs, theirs_file) = env.filled("theirs");
    std::fs::copy(&theirs_file, &ours_file).unwrap();
    assert!(!env.loads(&ours), "authenticated with another key");

    let (ours, ours_file) = env.filled("ours");
    let other = Digest([8; 32]);
    std::fs::rename(&ours_file, ours.path(&env.key, other)).unwrap();
    assert!(ours.load(&env.engine, &env.key, other).is_none(), "renamed to another component");
}

#[test]
fn files_are_private_and_insecure_modes_are_rejected() {
    let env = Fixture::new();
    let (_cache, file) = env.filled("a");
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&file), 0o600);
    assert_eq!(mode(&env.path("a").join(KEY_NAME)), 0o600);
    assert_eq!(mode(&env.path("a")), 0o700);

    std::fs::set_permissions(env.path("a").join(KEY_NAME), Permissions::from_mode(0o644)).unwrap();
    let reopened = CompileCache::open(&env.path("a")).unwrap();
    assert!(!env.loads(&reopened), "others may have read the old key");
    assert_eq!(mode(&env.path("a").join(KEY_NAME)), 0o600);

    std::fs::set_permissions(env.path("a"), Permissions::from_mode(0o777)).unwrap();
    let refused = CompileCache::open(&env.path("a")).unwrap_err();
    assert!(matches!(refused, CacheError::InsecureMode { mode: 0o777, .. }), "{refused}");
}

#[test]
fn corrupt_key_is_replaced() {
    let env = Fixture::new();
    for key in [&[][..], &[7; 5], &[7; KEY_BYTES + 1]] {
        env.filled("a");
        std::fs::write(env.path("a").join(KEY_NAME), key).unwrap();
        assert!(!env.loads(&CompileCache::open(&env.path("a")).unwrap()), "the entry is void");
        env.filled("a");
        assert!(env.loads(&CompileCache::open(&env.path("a")).unwrap()), "the new key is kept");
    }
}

#[test]
fn failed_store_leaves_no_temporary_file() {
    let env = Fixture::new();
    let (cache, file) = env.filled("a");
    std::fs::remove_file(&file).unwrap();
    std::fs::create_dir(&file).unwrap();
    env.filled("a");
    assert!(!env.loads(&cache));
    assert_eq!(files(&env.path("a"), UNFINISHED).unwrap(), []);
}

#[test]
fn oldest_files_are_evicted_above_count_limit() {
    let env = Fixture::new();
    let (cache, file) = env.filled("a");
    let long_ago = SystemTime::UNIX_EPOCH;
    File::options().write(true).open(&file).unwrap().set_modified(long_ago).unwrap();
    for number in 0..FILES_MAX {
        std::fs::write(env.path("a").join(format!("{number}.{SUFFIX}")), b"").unwrap();
    }
    cache.evict().unwrap();
    assert!(!file.exists(), "the oldest left");
    let left = std::fs::read_dir(env.path("a")).unwrap().count();
    assert_eq!(left, FILES_MAX + 1, "the bound, and the key");
}

#[test]
fn size_limit_evicts_and_open_removes_partial_files() {
    let env = Fixture::new();
    let (cache, file) = env.filled("a");
    // A sparse file uses no disk space.
    let sparse = env.path("a").join(format!("large.{SUFFIX}"));
    File::create(&sparse).unwrap().set_len(BYTES_MAX).unwrap();
    let long_ago = SystemTime::UNIX_EPOCH;
    File::options().write(true).open(&file).unwrap().set_modified(long_ago).unwrap();
    cache.evict().unwrap();
    assert!(sparse.exists() && !file.exists(), "the older left");

    let unfinished = env.path("a").join(format!("7.0.{UNFINISHED}"));
    std::fs::write(&unfinished, b"half").unwrap();
    CompileCache::open(&env.path("a")).unwrap();
    assert!(!unfinished.exists());
}
