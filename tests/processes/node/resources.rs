//! A node on a machine that lacks something: file descriptors, a usable cache or CA certificates.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

use quorate_cli::local::LocalCluster;
use quorate_types::stream_protocol::PROTOCOL;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::harness::{
    Program, QUORATE, TIMEOUT, agent, cluster_spec, create_cluster, create_cluster_with_own_caches,
    log_lines_with, until,
};

const WATCH: &str = "GET /v1/kv:watch?prefix=app/";

/// The only node of a cluster, and raw connections to it.
struct Node {
    program: Program,
    address: String,
    token: String,
}

impl Node {
    /// Starts the node after the shell command `setup`, and waits until it is ready.
    fn start(cluster: &LocalCluster, setup: &str) -> Self {
        let files = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).expect("raised");
        let file = cluster.dir().join("node-1/node.toml").display().to_string();
        let script = format!("{setup} && exec \"$0\" node run -f \"$1\" -o json");
        let log = cluster.dir().join("log.jsonl");
        let mut program = Program::start_program("sh", &["-c", &script, QUORATE, &file], log, &[]);
        let url = program.first_json()["api"].as_str().expect("an address").to_owned();
        let address = url.trim_start_matches("http://").to_owned();
        let node = Self { program, address, token: cluster.token().to_owned() };
        until("the node is ready", || (node.request("GET /readyz", "") == 200).then_some(()));
        node
    }

    fn connect(&self) -> TcpStream {
        let socket = TcpStream::connect(&self.address).expect("connected");
        socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        socket
    }

    fn send(&self, mut socket: &TcpStream, line: &str, headers: &str, body: &str) {
        let request = format!(
            "{line} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {}\r\n\
             quorate-deadline-ms: 60000\r\ncontent-length: {}\r\n{headers}\r\n{body}",
            self.token,
            body.len()
        );
        socket.write_all(request.as_bytes()).expect("sent");
    }

    /// Sends a request on a new connection, and returns that with the response's status.
    fn open(&self, line: &str, headers: &str, body: &str) -> (u16, TcpStream) {
        let socket = self.connect();
        self.send(&socket, line, headers, body);
        (status(&socket), socket)
    }

    fn request(&self, line: &str, body: &str) -> u16 {
        self.open(line, "", body).0
    }

    fn stop(mut self) {
        self.program.signal("TERM");
        assert_eq!(self.program.end().code(), Some(0));
    }
}

/// Reads until `text` has arrived, and returns everything that was read.
fn read_until(mut socket: &TcpStream, text: &str) -> String {
    let (mut seen, mut buffer) = (String::new(), [0; 4096]);
    while !seen.contains(text) {
        let read = socket.read(&mut buffer).expect("a response");
        assert_ne!(read, 0, "closed before {text:?}: {seen}");
        seen += &String::from_utf8_lossy(&buffer[..read]);
    }
    seen
}

fn status(socket: &TcpStream) -> u16 {
    read_until(socket, "\r\n\r\n")["HTTP/1.1 ".len()..][..3].parse().expect("a status")
}

#[test]
fn storage_and_health_checks_survive_more_clients_than_files() {
    let dir = tempfile::tempdir().expect("a folder");
    let node = Node::start(&create_cluster(dir.path(), 1, Vec::new()), "ulimit -n 1024");
    let upgrade = format!("connection: upgrade\r\nupgrade: {PROTOCOL}\r\n");
    let streams: Vec<_> = (0..1001).map(|_| node.open("GET /v1/stream", &upgrade, "")).collect();
    let count = |wanted| streams.iter().filter(|(status, _)| *status == wanted).count();
    assert_eq!((count(101), count(503)), (616, 385));
    assert_eq!(node.request(WATCH, ""), 503, "watches share the budget");

    let uploads: Vec<_> = (0..64).map(|_| node.connect()).collect();
    for (number, socket) in uploads.iter().enumerate() {
        node.send(socket, "PUT /v1/blobs", "", &format!("blob {number}"));
    }
    assert_eq!(uploads.iter().map(status).collect::<Vec<_>>(), [201; 64]);

    let silent: Vec<_> = (0..300).map(|_| node.connect()).collect();
    assert_eq!(node.request("GET /healthz", ""), 200);
    assert_eq!(node.request("PUT /v1/blobs", "surplus"), 503);

    drop((streams, silent));
    until("the budget is free again", || (node.request(WATCH, "") == 200).then_some(()));
    node.stop();
}

#[cfg(target_os = "linux")]
#[test]
fn write_waits_while_no_descriptor_is_free() {
    use rustix::process::{Pid, prlimit};

    let dir = tempfile::tempdir().expect("a folder");
    let node = Node::start(&create_cluster(dir.path(), 1, Vec::new()), "ulimit -n 1024");
    let socket = node.connect();
    node.send(&socket, "HEAD /healthz", "", "");
    assert_eq!(status(&socket), 200);
    let limit = |files| {
        let pid = Pid::from_raw(node.program.pid().cast_signed());
        let limit = Rlimit { current: Some(files), maximum: Some(1024) };
        prlimit(pid, Resource::Nofile, limit).expect("the node is our child");
    };
    limit(3);
    node.send(&socket, "PUT /v1/blobs", "", "content");
    let waiting = "waiting for a file descriptor; raise `ulimit -n`";
    until("the disk waits", || log_lines_with(&node.program.log, waiting).pop());
    limit(1024);
    assert_eq!(status(&socket), 201);
    node.stop();
}

/// Opens `count` watches, and checks that each sees a write and that one more is refused.
fn fill_with_watches(cluster: &LocalCluster, count: usize) {
    // The node raises its soft limit.
    let node = Node::start(cluster, "ulimit -Sn 256");
    let watches: Vec<_> = (0..count).map(|_| node.open(WATCH, "", "")).collect();
    assert_eq!(watches.iter().filter(|(status, _)| *status == 200).count(), count);
    assert_eq!(node.request(WATCH, ""), 503);
    assert_eq!(node.request("PUT /v1/kv/app/watched", "value"), 200);
    for (_status, socket) in &watches {
        read_until(socket, "app/watched");
    }
    node.stop();
}

fn edit_config(cluster: &LocalCluster, edit: impl FnOnce(String) -> String) {
    let file = cluster.dir().join("node-1/node.toml");
    fs::write(&file, edit(fs::read_to_string(&file).expect("a config"))).expect("writable");
}

#[test]
fn watch_limit_is_configurable() {
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = create_cluster(dir.path(), 1, Vec::new());
    edit_config(&cluster, |text| text.replace("[api]", "[api]\nwatches_max = 300"));
    fill_with_watches(&cluster, 300);
}

#[test]
#[ignore = "soak suite: processes"]
fn ten_thousand_watches_are_served_by_default() {
    let dir = tempfile::tempdir().expect("a folder");
    fill_with_watches(&create_cluster(dir.path(), 1, Vec::new()), 10_000);
}

#[test]
fn node_serves_with_broken_caches_and_without_ca_certificates() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut spec = cluster_spec(dir.path(), 1);
    spec.agents = vec![vec![agent("echo", "dev-echo", 1)]];
    let cluster = create_cluster_with_own_caches(QUORATE.as_ref(), &spec);
    let config = quorate_node::NodeConfig::read(&dir.path().join("node-1/node.toml"));
    let data = config.expect("a config").node.data_dir;
    let damages: [fn(&Path) -> std::io::Result<()>; 3] = [
        |_data| Ok(()),
        |data| {
            let files = ["compiled/seal.key", "shipped", "learnt"];
            files.into_iter().try_for_each(|name| fs::write(data.join(name), ""))
        },
        |data| {
            fs::remove_dir_all(data.join("compiled"))?;
            fs::write(data.join("compiled"), "not a directory")?;
            ["shipped", "learnt"].into_iter().try_for_each(|name| {
                fs::remove_file(data.join(name)).and_then(|()| fs::create_dir(data.join(name)))
            })
        },
    ];
    for damage in damages {
        damage(&data).expect("writable");
        let node = Node::start(&cluster, "export SSL_CERT_FILE=/dev/null SSL_CERT_DIR=");
        until("the agent answers", || {
            (node.request("POST /v1/call/echo", "a") == 200).then_some(())
        });
        node.stop();
    }
    let log = dir.path().join("log.jsonl");
    assert_eq!(log_lines_with(&log, "replacing the key of the compile cache").len(), 1);
    assert_eq!(log_lines_with(&log, "running without the compile cache").len(), 1);
}
