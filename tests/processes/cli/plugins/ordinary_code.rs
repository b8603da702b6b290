//! Agents print, read the clock and their variables, draw random numbers, use packages and fail
//! readably, in every language. The projects have the WIT files of the first release.

mod go;
mod origin;
mod python;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use quorate_client::CallRequest;

use super::{
    MESSAGE, TIMEOUT, can_build, copy, done, guest, location, quorate, replace_sources, run_slow,
    serve,
};
use crate::harness::{TestCluster, assert_mentions, until};

/// One of the agents in `guests/`, on a node.
struct Probe {
    cluster: TestCluster,
    dir: PathBuf,
}

impl Probe {
    /// Deploys the agent as `probe`, as `fresh`, and as `confined` with only the grants in `imports`.
    async fn deploy(lang: &str, imports: &[&str]) -> Self {
        let cluster = TestCluster::of(1).await;
        done(cluster.dir(), &["plugin", "new", "probe", "--lang", lang, "--world", "agent"]);
        let dir = cluster.path("probe");
        replace_sources(&guest(lang), &dir);
        build_with_released_wit(&dir, imports);
        let grants = format!("--grant {}", imports.join(","));
        for (name, flags) in
            [("probe", "--env COLOUR=teal"), ("fresh", "--fresh"), ("confined", &grants)]
        {
            run_slow(
                &cluster,
                &dir,
                &format!("agent deploy probe.wasm --name {name} -c {name} {flags}"),
            );
        }
        Self { cluster, dir }
    }

    async fn call(&self, capability: &str, input: &str) -> Result<String, String> {
        let mut call = CallRequest::new(capability, input.to_owned());
        call.deadline = TIMEOUT;
        let reply = self.cluster.client.call(&call).await.map_err(|error| error.to_string())?;
        Ok(String::from_utf8(reply.body.into()).expect("text"))
    }

    async fn answer(&self, input: &str) -> String {
        self.call("probe", input).await.expect("an answer")
    }

    async fn assert_never_repeats(&self, input: &str) {
        let mut seen = BTreeSet::new();
        for capability in ["probe", "fresh"].repeat(3) {
            seen.insert(self.call(capability, input).await.expect("an answer"));
        }
        assert_eq!(seen.len(), 6, "{seen:?}");
    }

    /// Checks what every language can do. `file` raises the exception.
    async fn assert_basics(&self, file: &str) {
        let now = || UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
        let before = now();
        let time: u64 = self.answer("now").await.parse().expect("seconds");
        assert!((before - 1..=now() + 1).contains(&time), "{time} is not {before}");
        assert_eq!(self.answer("env").await, "teal");
        self.assert_never_repeats("random").await;
        self.call("confined", "random").await.expect("the language's generator needs no grant");

        let location = location(&self.dir, file);
        for name in ["probe", "confined"] {
            self.call(name, "print").await.expect("an answer");
            self.wait_for_logs(name, &["printed first", "printed second", "logged"]);
            let error = self.call(name, "fail").await.expect_err("an exception");
            eprintln!("{name}: {error}");
            assert_mentions(&error, &[MESSAGE, file, &location]);
            self.wait_for_logs(name, &[MESSAGE, file]);
        }
        self.cluster.exits("task submit -c fresh -i fail --attempts 1 --wait", 1, &[MESSAGE, file]);
    }

    fn wait_for_logs(&self, name: &str, fragments: &[&str]) {
        until(&format!("{name} logs {fragments:?}"), || {
            let logs = self.cluster.run(&format!("agent logs {name}"));
            fragments.iter().all(|fragment| logs.contains(fragment)).then_some(())
        });
    }
}

fn build_with_released_wit(dir: &Path, imports: &[&str]) {
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("../adapters/wasm/tests/wit/0.1.0");
    fs::remove_dir_all(dir.join("wit")).expect("removed");
    for package in ["common", "host"] {
        let to = dir.join("wit/deps").join(package);
        fs::create_dir_all(&to).expect("created");
        copy(&released.join(package), &to);
    }
    let world = fs::read_to_string(released.join("agent/working.wit")).expect("a world");
    let is_kept = |line: &&str| {
        !line.starts_with("  import ") || imports.iter().any(|name| line.contains(name))
    };
    let world: String = world.split_inclusive('\n').filter(is_kept).collect();
    fs::write(dir.join("wit/working.wit"), world).expect("written");
    done(dir, &["plugin", "build"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn rust_agent_uses_its_standard_library() {
    if can_build("rust") {
        Probe::deploy("rust", &["log"]).await.assert_basics("src/lib.rs").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn c_agent_uses_its_standard_library() {
    if can_build("c") {
        Probe::deploy("c", &["log"]).await.assert_basics("working.c").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn go_agent_uses_goroutines_and_collects_garbage() {
    if !can_build("go") {
        return;
    }
    let probe = Probe::deploy("go", &["log", "keys"]).await;
    assert_eq!(probe.answer("goroutine").await, "awake");
    for name in ["probe", "confined"] {
        assert_eq!(probe.call(name, "keys").await.as_deref(), Ok("12000000"));
        // In total, the inputs exceed an agent's memory limit.
        for _call in 0..300 {
            assert_eq!(probe.call(name, &"x".repeat(1_000_000)).await.as_deref(), Ok("1000000"));
        }
    }
    probe.assert_basics("working.go").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn python_agent_uses_logging_uuids_and_a_package() {
    if !can_build("python") {
        return;
    }
    let probe = Probe::deploy("python", &["log"]).await;
    assert_eq!(probe.answer("package").await, "octopi");
    assert_eq!(probe.answer("lazy").await, "(1999, '80')");
    assert_eq!(probe.answer("zone").await, "1999-01-01 00:00:00+00:00");
    assert_eq!(probe.call("confined", "asyncio").await.as_deref(), Ok("awake"));
    let refused = probe.call("probe", "socket").await.expect_err("the world lacks `http`");
    assert_mentions(&refused, &["PermissionError", "quorate:host/http"]);
    probe.assert_never_repeats("uuid").await;
    probe.assert_basics("working.py").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn javascript_agent_uses_fetch_timers_and_a_package() {
    if !can_build("js") {
        return;
    }
    let probe = Probe::deploy("js", &["log"]).await;
    assert_eq!(probe.answer("package").await, "172800000");
    assert_eq!([probe.answer("stray").await, probe.answer("outlast").await], ["set", "1"]);
    assert_eq!(probe.answer("race").await, "5");
    assert_eq!(probe.answer("echo größe🦉").await, "größe🦉");
    probe.assert_never_repeats("uuid").await;
    probe.assert_basics("working.js").await;

    let (address, _sent) = serve([("/owls".to_owned(), "hoot".into())]);
    let fetch = format!("fetch http://{address}/moved");
    for (input, reason) in [
        ("other", "unknown command"),
        ("hang", "nothing can settle"),
        (&fetch, "quorate:host/http"),
    ] {
        assert_mentions(&probe.call("probe", input).await.expect_err(input), &[reason]);
    }
    build_with_released_wit(&probe.dir, &["log", "http"]);
    let (run, host) = (["plugin", "run", "probe.wasm", "--input", &fetch], address.to_string());
    let allowed = quorate(&probe.dir, &[&run[..], &["--http", &host]].concat());
    assert_eq!(allowed.stdout.trim_ascii(), b"200 \"1\" hoot", "{allowed:?}");
    let refused = quorate(&probe.dir, &run).stderr;
    assert_mentions(&String::from_utf8_lossy(&refused), &["TypeError: fetch failed", &host]);
}
