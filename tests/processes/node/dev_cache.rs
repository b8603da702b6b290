//! `quorate dev` keeps compiled code in the user's cache.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorate_client::CallRequest;

use crate::harness::{Program, client};

/// Runs a new cluster in `dir/data` until it has answered a call.
async fn run_dev(dir: &Path, data: &str) {
    let path = |name: &str| dir.join(name).display().to_string();
    let data = path(data);
    let context = path("context.json");
    let cache = path("cache");

    let arguments = ["dev", "--nodes", "1", "--data", &data, "-o", "json"];
    let variables = [("QUORATE_CONTEXT", &*context), ("XDG_CACHE_HOME", &*cache)];
    let mut dev = Program::start(&arguments, dir.join("log"), &variables);
    let up = dev.first_json();

    let url = up["urls"][0].as_str().expect("a URL").to_owned();
    let client = client([url], up["token"].as_str().expect("a token"));
    assert_eq!(client.call(&CallRequest::new("echo", "x")).await.expect("a reply").body, "x");

    dev.signal("TERM");
    assert_eq!(dev.end().code(), Some(0));
}

/// The compiled components in a cache, and when each was written.
fn compiled(cache: &Path) -> BTreeMap<PathBuf, SystemTime> {
    let paths = fs::read_dir(cache).expect("a cache").map(|entry| entry.expect("listed").path());
    let components = paths.filter(|path| path.extension().is_some_and(|it| it == "cwasm"));
    let written = |path: &Path| path.metadata().and_then(|it| it.modified()).expect("a time");
    components.map(|path| (path.clone(), written(&path))).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_reuses_what_an_earlier_one_has_compiled() {
    let dir = tempfile::tempdir().expect("a folder");
    let cache = dir.path().join("cache/quorate/compiled");

    run_dev(dir.path(), "first").await;
    let before = compiled(&cache);
    assert!(before.len() >= 3, "each of the three agents is cached: {before:?}");

    run_dev(dir.path(), "second").await;
    let after = compiled(&cache);
    assert!(before.iter().all(|(path, written)| after.get(path) == Some(written)), "{after:?}");
    for own in ["second/compiled", "second/node-1/data/compiled"] {
        assert!(!dir.path().join(own).exists(), "{own}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_has_a_cache_of_its_own_if_the_users_is_unusable() {
    let dir = tempfile::tempdir().expect("a folder");
    fs::write(dir.path().join("cache"), "not a directory").expect("writable");

    run_dev(dir.path(), "data").await;
    assert!(compiled(&dir.path().join("data/compiled")).len() >= 3);
}
