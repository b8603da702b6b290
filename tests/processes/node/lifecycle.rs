//! Node startup and shutdown: graceful on one signal, immediate on a second, and no start for a
//! voter that lost its data.

use std::io::Write as _;
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use crate::harness::{
    Program, TIMEOUT, TestCluster, client, create_cluster, log_lines_with, until,
};
use crate::mounts::signal;
use quorate_types::TaskSpec;

fn config_file(dir: &Path) -> String {
    dir.join("node-1/node.toml").display().to_string()
}

/// Starts the only node of a cluster, and returns its URL.
fn run_node(dir: &Path) -> (Program, String) {
    let file = config_file(dir);
    let arguments = ["node", "run", "-f", &file, "-o", "json"];
    let mut node = Program::start(&arguments, dir.join("log.jsonl"), &[]);
    let url = node.first_json()["api"].as_str().expect("an address").to_owned();
    (node, url)
}

#[test]
fn signal_closes_log_and_exits_with_0() {
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = create_cluster(dir.path(), 1, Vec::new());
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let opened = || {
        let opened = log_lines_with(&dir.path().join("log.jsonl"), "data directory opened");
        opened.last().map(|line| line["fields"]["closed_in_order"].clone())
    };
    for (signal, before) in [("TERM", false), ("INT", true), ("KILL", true), ("TERM", false)] {
        let (mut node, url) = run_node(dir.path());
        // A node that is ready has written to its log.
        let ready = async || client([url.clone()], cluster.token()).ready().await;
        until("the node is ready", || runtime.block_on(ready()).ok());
        assert_eq!(opened(), Some(before.into()), "after the end before SIG{signal}");
        node.signal(signal);
        let status = node.end();
        assert_eq!(status.code(), (signal != "KILL").then_some(0), "SIG{signal}: {status}");
    }
}

#[test]
fn second_signal_skips_in_flight_requests() {
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = create_cluster(dir.path(), 1, Vec::new());
    let (mut node, url) = run_node(dir.path());
    let address = url.strip_prefix("http://").expect("plain HTTP");
    let mut slow = TcpStream::connect(address).expect("a reply");
    let head = format!(
        "PUT /v1/blobs HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {}\r\n\
         content-length: 10\r\n\r\nhalf",
        cluster.token()
    );
    slow.write_all(head.as_bytes()).expect("taken");
    // A response on a later connection proves that the earlier one was accepted.
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(client([url.clone()], cluster.token()).metrics()).expect("a reply");
    node.signal("TERM");
    let connected = || TcpStream::connect(address).ok();
    until("the API closes", || connected().is_none().then_some(()));
    node.signal("TERM");
    let status = node.end();
    let log = std::fs::read_to_string(dir.path().join("log.jsonl")).expect("written");
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains("a second stop request"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak suite: processes"]
async fn voter_that_lost_its_directory_is_rejected() {
    let mut cluster = TestCluster::of(3).await;
    cluster.kill_node(1).expect("a live node");
    let data = cluster.dir().join("node-2/data");
    let stored = cluster.dir().join("node-2/kept");
    std::fs::rename(&data, &stored).expect("moved away");

    cluster.start_node(1).expect("spawned");
    let refused =
        cluster.wait_ready(1, TIMEOUT).await.expect_err("the node must not rejoin").to_string();
    for fragments in
        ["node n2 has voted from data directory", "according to node", "Put the old directory back"]
    {
        assert!(refused.contains(fragments), "no `{fragments}` in: {refused}");
    }
    let others = client([cluster.urls()[0].clone(), cluster.urls()[2].clone()], cluster.token());
    let spec = TaskSpec { capabilities: vec!["echo".to_owned()], ..TaskSpec::default() };
    others.submit(spec).await.expect("a majority serves");

    // The rejected process has exited and released its directory lock.
    std::fs::remove_dir_all(&data).expect("the new one");
    std::fs::rename(&stored, &data).expect("put back");
    cluster.start_node(1).expect("spawned");
    cluster.wait_ready(1, TIMEOUT).await.expect("the node rejoins with its data");
    cluster.stop(Duration::from_secs(10));
}

#[test]
#[ignore = "soak suite: processes"]
fn dev_leaves_neither_processes_nor_directories_behind() {
    for signal in ["INT", "TERM"] {
        let dir = tempfile::tempdir().expect("a folder");
        let temporary = dir.path().join("tmp");
        std::fs::create_dir(&temporary).expect("writable");
        let context = dir.path().join("context.json");
        let variables = [
            ("TMPDIR", temporary.to_str().expect("UTF-8")),
            ("QUORATE_CONTEXT", context.to_str().expect("UTF-8")),
        ];
        // Two earlier contexts exist, and only one of their clusters still runs.
        let running = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = running.local_addr().expect("bound");
        let other = format!(r#"{{"urls":["http://{address}"],"token":"another"}}"#);
        std::fs::write(&context, &other).expect("writable");
        let running = (signal == "TERM").then_some(running);
        let dev_log = dir.path().join("dev.log");
        let mut dev = Program::start(&["dev", "-o", "json"], dev_log.clone(), &variables);
        let up = dev.first_json();
        let urls = up["urls"].as_array().expect("API addresses").clone();
        assert_eq!(urls.len(), 3);
        assert!(Path::new(up["data"].as_str().expect("a folder")).starts_with(&temporary));
        let file = Path::new(up["data"].as_str().expect("a folder")).join("node-2/node.toml");
        kill_process_using(&file);
        let again = format!("quorate node run -f {}", file.display());
        let reported = || std::fs::read_to_string(&dev_log).is_ok_and(|log| log.contains(&again));
        until("the restart hint for node 2", || reported().then_some(()));
        dev.signal(signal);
        assert_eq!(dev.end().code(), Some(0), "SIG{signal}");
        for url in &urls {
            let address = url.as_str().and_then(|url| url.strip_prefix("http://")).expect("HTTP");
            assert!(TcpStream::connect(address).is_err(), "{address} still answers");
        }
        let left = std::fs::read_dir(&temporary).expect("readable").count();
        assert_eq!(left, 0, "directories after SIG{signal}");
        let json = |text: &str| serde_json::from_str::<serde_json::Value>(text).expect("JSON");
        let named = std::fs::read_to_string(&context).ok().map(|text| json(&text));
        let before = running.map(|_listener| json(&other));
        assert_eq!(named, before, "the context after SIG{signal}");
    }
}

/// Kills the process that has this file as an argument.
fn kill_process_using(file: &Path) {
    let processes = std::fs::read_dir("/proc").expect("Linux").flatten();
    let runs = |process: &std::fs::DirEntry| {
        let given = std::fs::read_to_string(process.path().join("cmdline")).unwrap_or_default();
        given.split('\0').any(|argument| Path::new(argument) == file)
    };
    let found =
        processes.filter(runs).find_map(|process| process.file_name().to_str()?.parse().ok());
    signal(found.expect("a live node"), "KILL");
}

#[test]
fn interrupted_demo_leaves_no_processes_or_directories() {
    for signal in ["INT", "TERM"] {
        let dir = tempfile::tempdir().expect("a folder");
        let (temporary, corpus) = (dir.path().join("tmp"), dir.path().join("corpus"));
        std::fs::create_dir(&temporary).expect("writable");
        std::fs::create_dir(&corpus).expect("writable");
        for file in 0..400 {
            let text = format!("fn f{file}() {{}} ").repeat(2_000);
            std::fs::write(corpus.join(format!("{file}.rs")), text).expect("writable");
        }
        let log = dir.path().join("demo.log");
        let arguments =
            ["demo", "--headless", "-o", "json", "--corpus", corpus.to_str().expect("UTF-8")];
        let variables = [("TMPDIR", temporary.to_str().expect("UTF-8"))];
        let mut demo = Program::start(&arguments, log.clone(), &variables);
        let up = || {
            let text = std::fs::read_to_string(&log).unwrap_or_default();
            text.contains("nodes are up").then_some(())
        };
        until("the nodes are up", up);
        let node_files: Vec<_> = std::fs::read_dir(&temporary)
            .expect("readable")
            .flat_map(|cluster| std::fs::read_dir(cluster.expect("an entry").path()))
            .flatten()
            .map(|node| node.expect("an entry").path().join("node.toml"))
            .filter(|file| file.exists())
            .collect();
        assert_eq!(node_files.len(), 3);
        let api_urls: Vec<_> = node_files
            .iter()
            .map(|file| {
                quorate_node::NodeConfig::read(file).expect("a valid config file").api.listen
            })
            .collect();
        demo.signal(signal);
        assert_eq!(demo.end().code(), Some(1), "SIG{signal}");
        for api in api_urls {
            assert!(TcpStream::connect(api).is_err(), "{api} still answers");
        }
        let left = std::fs::read_dir(&temporary).expect("readable").count();
        assert_eq!(left, 0, "directories after SIG{signal}");
    }
}
