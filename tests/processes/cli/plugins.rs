//! Creates, builds and runs plugins on a live node with each language's real toolchain.

mod agent_templates;
mod balancers;
mod by_model;
mod cheapest;
mod js_agents;
mod manual;
mod npm_programs;
mod ordinary_code;
mod other_languages;
mod policy_errors;
mod programs;
mod upstream;
mod workflows;

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_cli::local::LocalAgent;
use quorate_client::{CallRequest, Client, ClientOptions, PolicyOptions, PolicySource};
use quorate_node::builtin::testing::FAILING_AGENT;
use quorate_types::PolicyEpoch;
use quorate_types::rollout::Plan;
use serde_json::Value;

use crate::guests::wasi::{add_targets, build_dir, pin_dependencies};
use crate::harness::{self, KillOnDrop, QUORATE, TestCluster, create_cluster};

/// Makes a missing toolchain an error. The binary under test does not read this variable.
const NO_SKIPS: &str = "QUORATE_CI";

/// Variables from cargo, clippy, llvm-cov and CI that must not reach a plugin's build.
const OUTER_BUILD: [&str; 7] = [
    "CARGO_ENCODED_RUSTFLAGS",
    "CARGO_TARGET_DIR",
    "RUSTC_BOOTSTRAP",
    "RUSTC_WORKSPACE_WRAPPER",
    "RUSTC_WRAPPER",
    "RUSTFLAGS",
    "RUSTC",
];

fn quorate(dir: &Path, arguments: &[&str]) -> Output {
    program(dir, arguments).output().expect("the binary starts")
}

fn program(dir: &Path, arguments: &[&str]) -> Command {
    tool(QUORATE, dir, arguments)
}

fn tool(name: &str, dir: &Path, arguments: &[&str]) -> Command {
    let mut program = Command::new(name);
    OUTER_BUILD.iter().for_each(|name| {
        program.env_remove(name);
    });
    // All test runs share the downloaded tools and the Rust bindings generator.
    let stored = Path::new(env!("CARGO_TARGET_TMPDIR"));
    program.env("XDG_CACHE_HOME", stored).env("CARGO_BUILD_BUILD_DIR", build_dir());
    program.args(arguments).current_dir(dir);
    program
}

fn done(dir: &Path, arguments: &[&str]) {
    succeeds(&mut program(dir, arguments));
}

fn succeeds(command: &mut Command) {
    let output = command.output().expect("the program starts");
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {printed}");
}

/// Whether these programs are installed. Panics instead if skipping is forbidden.
fn has(programs: &[&[&str]]) -> bool {
    programs.iter().all(|fragments| {
        let run = Command::new(fragments[0]).args(&fragments[1..]).output();
        let found = run.is_ok_and(|output| output.status.success());
        let line = fragments.join(" ");
        assert!(found || std::env::var_os(NO_SKIPS).is_none(), "`{line}` is needed here");
        if !found {
            eprintln!("skipped: `{line}` does not run on this machine");
        }
        found
    })
}

/// Whether packages can be downloaded. Panics instead if skipping is forbidden.
fn is_online() -> bool {
    let reached = || {
        let mut places = ("index.crates.io", 443).to_socket_addrs().ok()?;
        places.find(|index| TcpStream::connect_timeout(index, Duration::from_secs(3)).is_ok())
    };
    let online = std::env::var_os(NO_SKIPS).is_some() || reached().is_some();
    if !online {
        eprintln!("skipped: without the internet the tools of its language cannot be had");
    }
    online
}

/// Whether plugins in this language can be built. Panics instead if skipping is forbidden.
fn can_build(lang: &str) -> bool {
    let pip: &[&str] = &["python3", "-m", "pip", "--version"];
    is_online()
        && match lang {
            "c" => has(&[pip, &["cc", "--version"]]),
            "go" => has(&[&["go", "version"]]),
            "js" => has(&[&["node", "--version"], &["npm", "--version"]]),
            "python" => has(&[pip]),
            _rust => {
                add_targets();
                true
            }
        }
}

/// Returns the folder of a test program's sources.
fn guest(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../tests/processes/cli/plugins/guests")
        .join(name)
}

/// The message of the test programs' exceptions.
const MESSAGE: &str = "out of biscuits";

/// Returns the file and line that raise [`MESSAGE`], in the language's own notation.
fn location(dir: &Path, file: &str) -> String {
    let source = fs::read_to_string(dir.join(file)).expect("a source");
    let line = 1 + source.lines().position(|line| line.contains(MESSAGE)).expect("an exception");
    match file.rsplit('.').next() {
        Some("py") => format!("{file}\", line {line},"),
        // The function's name stands between the file and the line.
        Some("c") => format!(": {line})"),
        _ => format!("{file}:{line}"),
    }
}

/// Runs a CLI command that must succeed, with time for the nodes to compile a component.
fn run_slow(cluster: &TestCluster, dir: &Path, command: &str) {
    succeeds(&mut slow_command(cluster, dir, command));
}

fn slow_command(cluster: &TestCluster, dir: &Path, command: &str) -> Command {
    let command = format!("{command} --timeout {}", TIMEOUT.as_secs());
    let mut program = program(dir, &command.split_whitespace().collect::<Vec<_>>());
    program.env("QUORATE_URL", cluster.urls().join(",")).env("QUORATE_TOKEN", cluster.token());
    program
}

/// Creates, tests and builds a plugin in `folder`, and returns the checks that it fails.
fn failing(folder: &Path, lang: &str, world: &str) -> Vec<String> {
    done(folder, &["plugin", "new", world, "--lang", lang, "--world", world]);
    let dir = folder.join(world);
    if lang == "rust" {
        pin_dependencies(&dir);
    }
    done(&dir, &["plugin", "test"]);
    done(&dir, &["plugin", "build"]);
    let component = format!("{world}.wasm");
    let output = quorate(&dir, &["plugin", "check", &component, "-o", "json"]);
    let report: Value = serde_json::from_slice(&output.stdout).expect("a report");
    eprintln!("{lang} {world}: {report:#}");
    let checks = report["checks"].as_array().expect("rows");
    if world == "agent" {
        let reply = checks.iter().find(|check| check["what"] == "work").expect("success");
        assert_eq!(reply["found"], "5 bytes: \"HELLO\"");
    }
    if lang == "python" {
        let large = checks.iter().filter_map(|check| check["found"].as_str());
        let named = large.filter(|found| found.contains("class `interpreted`")).count();
        assert_eq!(named, 1, "the component embeds a language runtime");
    }
    let failed = checks.iter().filter(|check| check["passed"] == false);
    let failed: Vec<String> =
        failed.filter_map(|check| Some(check["what"].as_str()?.to_owned())).collect();
    assert_eq!(output.status.code(), Some(if failed.is_empty() { 0 } else { 7 }));
    failed
}

/// Long enough to compile three 18 MB components on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(240);

/// Builds and checks a plugin of each world in this language, and runs them on a live node.
fn serves(lang: &str) {
    let folder = tempfile::tempdir().expect("a folder");
    let failed = ["balancer", "agent", "failure"].map(|world| failing(folder.path(), lang, world));
    assert_eq!(failed, [[""; 0]; 3]);
    let component = |world: &str| folder.path().join(world).join(format!("{world}.wasm"));
    if lang == "rust" {
        timed(&component("balancer"), &component("agent"));
    }
    let read = |world| fs::read(component(world)).expect("the build output exists");
    let retrying = read("failure");
    add_gossip_example(&folder.path().join("agent"), lang);
    edit_to_give_up(&folder.path().join("failure"), lang);
    let always_fails = folder.path().join("always-fails.wasm");
    fs::write(&always_fails, FAILING_AGENT).expect("written");
    let agents = [
        ("crier", component("agent").display().to_string()),
        ("healthy", "dev-echo".to_owned()),
        ("broken", always_fails.display().to_string()),
    ];
    let agents = agents.map(|(name, plugin)| harness::agent(name, &plugin, 2));
    let runtime = tokio::runtime::Runtime::new().expect("threads");
    runtime.block_on(works(lang, agents.into(), read("balancer"), [retrying, read("failure")]));
}

/// Pastes the last example of the agent template's README into `handle`, and rebuilds the plugin.
fn add_gossip_example(dir: &Path, lang: &str) {
    let (file, before, indent) = match lang {
        "rust" => ("src/lib.rs", "        log::write(log::Level::Info", "        "),
        "c" => ("working.c", "    agent_string_t line;", "    "),
        "js" => ("working.js", "    console.log(", "    "),
        "go" => ("working.go", "\tfmt.Println(", "\t"),
        _python => ("working.py", "        print(", "        "),
    };
    let readme = fs::read_to_string(dir.join("README.md")).expect("a README");
    let block = readme.rsplit("```").nth(1).and_then(|block| block.split_once('\n'));
    let (_language, example) = block.expect("an example");
    let (imports, body) = example.split_once("\n\n").unwrap_or(("", example));
    let body: String = body.lines().flat_map(|line| [indent, line, "\n"]).collect();
    let source = fs::read_to_string(dir.join(file)).expect("a source");
    assert_eq!(source.matches(before).count(), 1, "{source}");
    let source = source.replace(before, &(body + before));
    let source = match lang {
        "go" => source.replace("import (", &format!("{imports}\nimport (")),
        _ => source + imports,
    };
    fs::write(dir.join(file), source).expect("written");
    done(dir, &["plugin", "build"]);
}

/// Makes the one-line edit that the failure template's README describes, and rebuilds the plugin.
fn edit_to_give_up(dir: &Path, lang: &str) {
    let (file, from, to) = match lang {
        "rust" => ("src/lib.rs", "ONCE: bool = false", "ONCE: bool = true"),
        "c" => ("handling.c", "ONCE = false", "ONCE = true"),
        "js" => ("handling.js", "ONCE = false", "ONCE = true"),
        "go" => ("handling.go", "Once = false", "Once = true"),
        _python => ("handling.py", "ONCE = False", "ONCE = True"),
    };
    let source = fs::read_to_string(dir.join(file)).expect("a source");
    assert_eq!(source.matches(from).count(), 1, "{source}");
    fs::write(dir.join(file), source.replace(from, to)).expect("written");
    done(dir, &["plugin", "build"]);
}

/// Applies a failure policy, and counts the failures of 20 idempotent calls that alternate between
/// a healthy agent and a failing one.
async fn failed_calls(client: &Client, policy: Vec<u8>, name: &str) -> usize {
    let source = PolicySource::Component(policy.into(), name.to_owned());
    let plan = Plan { soak_ms: 0, ..Plan::default() };
    let options = PolicyOptions { allow_slow: true, plan, ..PolicyOptions::default() };
    client.apply_policy("failure", source, options).await.expect("applied");
    let mut failed = 0;
    for _call in 0..20 {
        let mut call = CallRequest::new("echo", "hello");
        (call.deadline, call.idempotent) = (Duration::from_secs(30), true);
        if let Err(error) = client.call(&call).await {
            assert!(error.to_string().contains("this agent always fails"), "{error}");
            failed += 1;
        }
    }
    failed
}

/// `quorate plugin bench` compares a balancer with the built-in ones and their native references,
/// and times an agent's work.
fn timed(balancer: &Path, agent: &Path) {
    let bench = |component: &Path| -> Value {
        let component = component.display().to_string();
        let output = quorate(Path::new("."), &["plugin", "bench", &component, "-o", "json"]);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).expect("measurements")
    };
    let paces = bench(balancer);
    let paces = paces.as_array().expect("rows");
    let (own, ships) = paces.split_first().expect("several");
    assert!(own["policy"].as_str().is_some_and(|name| name.ends_with("(yours)")), "{own}");
    assert_eq!(ships.len(), 13);
    for pace in paces {
        let metric = |name: &str| pace[name].as_f64().unwrap_or_default();
        for name in ["pick_ns", "pick_calls", "batched_ns"] {
            assert!(metric(name) > 0.0, "{name} of {pace}");
        }
        let fallbacks = ["round-robin", "peak-ewma", "bounded-hash"];
        let is_fallback = fallbacks.iter().any(|name| pace["policy"] == *name);
        assert_eq!(metric("native_ns") > 0.0, is_fallback, "{pace}");
    }
    let pace = bench(agent);
    let [first, p50, p99] = ["first_us", "p50_us", "p99_us"].map(|name| pace[name].as_f64());
    assert!(first > Some(0.0) && p50 > Some(0.0) && p99 >= p50, "{pace}");
}

async fn works(
    lang: &str,
    agents: Vec<LocalAgent>,
    balancer: Vec<u8>,
    [retrying, giving_up]: [Vec<u8>; 2],
) {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = create_cluster(dir.path(), 1, vec![agents]);
    cluster.start().expect("started");
    cluster.wait_all_ready(TIMEOUT).await.expect("a reply");
    let client = harness::client_with_timeout(cluster.urls(), cluster.token(), TIMEOUT);

    let source = || PolicySource::Component(balancer.clone().into(), lang.to_owned());
    let plan = Plan { soak_ms: 0, ..Plan::default() };
    if matches!(lang, "python" | "go") {
        let refused = client.apply_policy("balancer", source(), plan.clone()).await;
        let output = refused.expect_err("a slow policy is rejected by default").to_string();
        assert!(output.contains("--allow-slow"), "{output}");
    }
    let terms = PolicyOptions { allow_slow: true, plan, ..PolicyOptions::default() };
    client.apply_policy("balancer", source(), terms).await.expect("applied");
    for _call in 0..20 {
        let mut call = CallRequest::new("shout", "hello");
        call.deadline = Duration::from_secs(30);
        let reply = client.call(&call).await.expect("an answer");
        assert_eq!((&reply.body[..], reply.policy_epoch), (&b"HELLO"[..], PolicyEpoch(1)));
    }
    let status = client.gossip_list("default", "status/", None, 10).await.expect("a page");
    assert_eq!(status.entries.len(), 1, "the agent has written its gossip key");
    let metrics = client.metrics().await.expect("a page");
    let own = |line: &&str| line.contains(&format!("policy=\"{lang}\""));
    let fallbacks = metrics.lines().filter(|line| line.starts_with("quorate_policy_fallbacks"));
    let fallbacks: Vec<&str> = fallbacks.filter(own).collect();
    assert!(matches!(fallbacks[..], [line] if line.ends_with(" 0")), "{fallbacks:?}");

    let round_robin = PolicySource::Builtin("round-robin".to_owned());
    client
        .apply_policy("balancer", round_robin, Plan { soak_ms: 0, ..Plan::default() })
        .await
        .expect("applied");
    assert_eq!(failed_calls(&client, retrying, "retrying").await, 0);
    let failed = failed_calls(&client, giving_up, "giving-up").await;
    assert!((5..=15).contains(&failed), "about half of the calls fail without retries: {failed}");
}

/// A balancer is applied, and applied again when its source changes.
#[test]
#[ignore = "soak suite: toolchains"]
fn balancer_reloads_when_source_changes() {
    if !can_build("js") {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    done(folder.path(), &["plugin", "new", "mine", "--lang", "js"]);
    let mut dev =
        program(folder.path(), &["dev", "--nodes", "1", "--port", "0", "--plugin", "mine"]);
    let dev = dev.env("HOME", folder.path()).env("XDG_CONFIG_HOME", folder.path());
    let dev = dev.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut dev = KillOnDrop(dev.spawn().expect("spawned"));
    let mut remarks = dev.0.stderr.take().expect("piped");
    let reported = BufReader::new(dev.0.stdout.take().expect("piped")).lines();
    let mut applied = reported
        .map(|line| line.expect("text"))
        .filter(|line| line.contains("is in slot balancer"));
    assert!(applied.next().is_some_and(|line| line.ends_with("as epoch 1")));
    let mut call = program(folder.path(), &["call", "code-search", "--input", "no query"]);
    let call = call.env("HOME", folder.path()).env("XDG_CONFIG_HOME", folder.path()).output();
    let refused = call.expect("a live node").stderr;
    assert!(String::from_utf8_lossy(&refused).contains("another format"), "the agent has seen it");
    fs::write(folder.path().join("mine/balancing.js"), changed(folder.path())).expect("I/O");
    assert!(applied.next().is_some_and(|line| line.ends_with("as epoch 2")));
    drop(dev);
    let mut output = String::new();
    remarks.read_to_string(&mut output).expect("text");
    for fragment in ["a pick costs ", " of the last 1 decisions would have been different"] {
        assert!(output.contains(fragment), "no `{fragment}` in: {output}");
    }
}

/// The balancer's main source, with the plugin's name changed.
fn changed(folder: &Path) -> String {
    let text = fs::read_to_string(folder.join("mine/balancing.js")).expect("a source");
    assert!(text.contains("NAME = \"mine\""), "{text}");
    text.replace("NAME = \"mine\"", "NAME = \"mine-again\"")
}

/// Replaces the sources that `plugin new` created with those in `from`.
fn replace_sources(from: &Path, to: &Path) {
    for file in
        fs::read_dir(to).expect("the namespace exists").map(|file| file.expect("a file").path())
    {
        let name = file.file_name().expect("a name").to_string_lossy().into_owned();
        if name.contains("shout") || name.starts_with("working.") {
            fs::remove_file(&file).expect("I/O");
        }
    }
    copy(from, to);
}

fn copy(from: &Path, to: &Path) {
    for file in fs::read_dir(from).expect("an example").map(|file| file.expect("a file").path()) {
        let other = to.join(file.file_name().expect("a name"));
        if file.is_dir() {
            fs::create_dir_all(&other).expect("created");
            copy(&file, &other);
        } else {
            fs::copy(&file, &other).expect("copied");
        }
    }
}

/// Serves these pages with ETags until the test ends, and counts full responses. `/moved` redirects
/// to the first page.
fn serve<const N: usize>(pages: [(String, Vec<u8>); N]) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let (address, sent) = (listener.local_addr().expect("bound"), Arc::new(AtomicUsize::new(0)));
    let counted = Arc::clone(&sent);
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.expect("a client");
            let mut head = String::new();
            for line in BufReader::new(stream.try_clone().expect("a socket")).lines() {
                let line = line.expect("text");
                if line.is_empty() {
                    break;
                }
                head += &(line + "\n");
            }
            let page = pages.iter().find(|(path, _page)| head.contains(path));
            let body = page.map_or(&[][..], |(_path, page)| page);
            let answer = match page {
                Some(_known) if head.contains("if-none-match: \"1\"") => {
                    "HTTP/1.1 304 Not Modified\r\nconnection: close\r\n\r\n".to_owned()
                }
                Some((_path, page)) => {
                    counted.fetch_add(1, Ordering::Relaxed);
                    let length = page.len();
                    format!(
                        "HTTP/1.1 200 OK\r\netag: \"1\"\r\ncontent-length: {length}\r\nconnection: \
                         close\r\n\r\n"
                    )
                }
                None if head.starts_with("GET /moved ") => format!(
                    "HTTP/1.1 302 Found\r\nlocation: {}\r\nconnection: close\r\n\r\n",
                    pages[0].0
                ),
                None => "HTTP/1.1 404 Not Found\r\nconnection: close\r\n\r\n".to_owned(),
            };
            let body = if answer.contains("200 OK") { body } else { &[] };
            stream.write_all(&[answer.as_bytes(), body].concat()).expect("the server listens");
        }
    });
    (address, sent)
}

/// The three agents of `plugins/examples/retrieval`, built as documented, answer from web pages.
#[test]
#[ignore = "soak suite: toolchains"]
fn retrieval_pipeline_runs_in_three_languages() {
    if !["js", "python", "rust"].into_iter().all(can_build) {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../plugins/examples/retrieval");
    for (name, lang) in [("fetch", "js"), ("extract", "python"), ("answer", "rust")] {
        done(folder.path(), &["plugin", "new", name, "--lang", lang, "--world", "agent"]);
        let dir = folder.path().join(name);
        replace_sources(&sources.join(name), &dir);
        done(&dir, &["plugin", "test"]);
        done(&dir, &["plugin", "build"]);
    }
    let runtime = tokio::runtime::Runtime::new().expect("threads");
    runtime.block_on(answers(folder.path()));
}

async fn answers(folder: &Path) {
    let (address, sent) = serve(
        [
            ("/owls", "<title>Owls</title><p>Owls hunt at night.</p><p>They nest in trees.</p>"),
            ("/larks", "<h1>Larks</h1><p>Larks sing at dawn.<script>var night</script>"),
        ]
        .map(|(path, page)| (path.to_owned(), page.into())),
    );
    let agent = |name: &str| {
        let plugin = folder.join(name).join(format!("{name}.wasm")).display().to_string();
        let http = if name == "fetch" { vec![address.to_string()] } else { Vec::new() };
        LocalAgent {
            name: name.to_owned(),
            plugin,
            slots: 2,
            http,
            tcp: Vec::new(),
            swarms: Vec::new(),
        }
    };
    let agents = vec![["fetch", "extract", "answer"].map(agent).into()];
    let dir = folder.join("cluster");
    let mut cluster = create_cluster(&dir, 1, agents);
    cluster.start().expect("started");
    cluster.wait_all_ready(TIMEOUT).await.expect("a reply");
    let client = Client::new(ClientOptions::new(cluster.urls(), Some(cluster.token().to_owned())));
    let client = client.expect("valid addresses");

    let request = |question: &str| {
        let mut call = CallRequest::new(
            "answer",
            format!("{question}\nhttp://{address}/owls\nhttp://{address}/larks\n"),
        );
        call.deadline = Duration::from_secs(60);
        call
    };
    for (question, answer) in [
        ("When do owls hunt at night?", format!("http://{address}/owls\tOwls hunt at night.")),
        ("What sings at dawn?", format!("http://{address}/larks\tLarks sing at dawn.")),
    ] {
        let reply = client.call(&request(question)).await.expect("an answer");
        let reply = String::from_utf8(reply.body.into()).expect("text");
        assert_eq!(reply.lines().next(), Some(answer.as_str()), "{reply}");
    }
    assert_eq!(sent.load(Ordering::Relaxed), 2, "a page that has not changed is not sent again");
    let (unlisted, _sent) = serve([("/owls".to_owned(), "hoot".into())]);
    let remote = CallRequest::new("fetch", format!("http://{unlisted}/owls"));
    let refused = client.call(&remote).await.expect_err("the host is not allowed").to_string();
    assert!(refused.contains(&unlisted.to_string()), "{refused}");
}

/// The registry has the layout of `wkg publish`: a manifest by tag, and two blobs by digest.
#[test]
fn plugin_is_pulled_from_oci_registry() {
    let folder = tempfile::tempdir().expect("a folder");
    let component = wat::parse_str("(component)").expect("a valid value");
    let digest = |bytes: &[u8]| format!("sha256:{}", quorate_types::Digest::of(bytes));
    let config = serde_json::json!({
        "created": "2026-01-01T00:00:00Z",
        "architecture": "wasm",
        "os": "wasip2",
        "layerDigests": [digest(&component)],
    });
    let config = config.to_string().into_bytes();
    let manifest = |layer: &str| {
        let manifest = serde_json::json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": {
                "mediaType": "application/vnd.wasm.config.v0+json",
                "digest": digest(&config),
                "size": config.len(),
            },
            "layers": [
                { "mediaType": "application/wasm", "digest": layer, "size": component.len() },
            ],
        });
        manifest.to_string().into_bytes()
    };
    let other = digest(b"what was promised");
    let (address, _sent) = serve([
        ("/v2/ ".to_owned(), b"{}".to_vec()),
        ("/v2/acme/nought/manifests/1.0.0".to_owned(), manifest(&digest(&component))),
        ("/v2/acme/nought/manifests/1.0.1".to_owned(), manifest(&other)),
        ("/v2/acme/nought/tags/list".to_owned(), br#"{"name":"n","tags":["1.0.0"]}"#.to_vec()),
        (format!("/v2/acme/nought/blobs/{}", digest(&config)), config.clone()),
        (format!("/v2/acme/nought/blobs/{}", digest(&component)), component.clone()),
        (format!("/v2/acme/nought/blobs/{other}"), component.clone()),
    ]);
    let pull = |plugin: &str| {
        let registry = address.to_string();
        let output = quorate(folder.path(), &["plugin", "pull", plugin, "--registry", &registry]);
        (output.status.code(), String::from_utf8(output.stderr).expect("text"))
    };
    let (code, printed) = pull("acme:nought@1.0.0");
    assert_eq!(code, Some(0), "{printed}");
    let file = folder.path().join("nought.wasm");
    assert_eq!(fs::read(&file).expect("the file was written"), component);
    fs::remove_file(&file).expect("I/O");
    let (code, printed) = pull("acme:nought@1.0.1");
    assert!(code == Some(1) && !file.exists(), "another content than was promised: {printed}");
    let (code, printed) = pull("acme:nought@2.0.0");
    assert_eq!(code, Some(3), "{printed}");
}

#[test]
fn rust() {
    if can_build("rust") {
        serves("rust");
    }
}

#[test]
#[ignore = "soak suite: toolchains"]
fn c() {
    if can_build("c") {
        serves("c");
    }
}

#[test]
#[ignore = "soak suite: toolchains"]
fn go() {
    if can_build("go") {
        serves("go");
    }
}

#[test]
#[ignore = "soak suite: toolchains"]
fn javascript() {
    if can_build("js") {
        serves("js");
    }
}

#[test]
#[ignore = "soak suite: toolchains"]
fn python() {
    if can_build("python") {
        serves("python");
    }
}
