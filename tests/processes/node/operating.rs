//! Operating a node: probes during a start, `node check`, variables and TLS files.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use quorate_node::toml_file::Override;
use quorate_node::{Credentials, NodeConfig, PemPair};
use serde_json::Value;

use crate::harness::{
    Program, QUORATE, TIMEOUT, create_cluster, http, https, log_lines_with, until,
};
use crate::mounts::text;

fn run_node(dir: &Path, node: u8, variables: &[(&str, &str)]) -> Program {
    let file = dir.join(format!("node-{node}/node.toml"));
    let arguments = ["node", "run", "-o", "json", "-f", text(&file)];
    Program::start(&arguments, dir.join(format!("{node}.log")), variables)
}

/// Returns the status and body of a response, or `None` if the connection fails.
fn fetch(request: reqwest::RequestBuilder) -> Option<(u16, Value)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    runtime.block_on(async {
        let response = request.send().await.ok()?;
        Some((response.status().as_u16(), response.json().await.unwrap_or_default()))
    })
}

#[test]
fn probes_and_the_service_manager_learn_what_a_starting_node_waits_for() {
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = create_cluster(dir.path(), 3, Vec::new());
    let path = dir.path().join("notify");
    let manager = UnixDatagram::bind(&path).expect("a socket");
    manager.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let notification = || {
        let mut buffer = [0; 4096];
        let read = manager.recv(&mut buffer).expect("a notification");
        String::from_utf8_lossy(&buffer[..read]).into_owned()
    };
    let _first = run_node(dir.path(), 1, &[("NOTIFY_SOCKET", text(&path))]);
    let _second = run_node(dir.path(), 2, &[]);
    let url = cluster.urls().remove(0);
    let probe = |path| fetch(http().get(format!("{url}{path}")).header("host", "10.1.2.3:7400"));
    until("the node names the missing member", || {
        let (status, body) = probe("/healthz")?;
        assert_eq!(status, 200);
        body["waiting_for"].as_str()?.contains("n3").then_some(())
    });
    let (status, problem) = probe("/readyz").expect("an answer");
    assert_eq!(status, 503);
    assert!(problem["detail"].as_str().is_some_and(|it| it.contains("starting")), "{problem}");
    assert!(notification().starts_with("STATUS="));

    let _third = run_node(dir.path(), 3, &[]);
    while !notification().contains("READY=1") {}
    until("the node is ready", || (probe("/readyz")?.0 == 200).then_some(()));
}

#[cfg(target_os = "linux")]
#[test]
fn service_manager_on_an_abstract_socket_learns_of_start_and_stop() {
    use std::os::linux::net::SocketAddrExt as _;
    use std::os::unix::net::SocketAddr;

    let dir = tempfile::tempdir().expect("a folder");
    let cluster = create_cluster(dir.path(), 1, Vec::new());
    // The folder's path makes the name unique.
    let name = format!("quorate-test{}", text(dir.path()));
    let address = SocketAddr::from_abstract_name(&name).expect("a short name");
    let manager = UnixDatagram::bind_addr(&address).expect("a socket");
    manager.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let next_change = || loop {
        let mut buffer = [0; 4096];
        let read = manager.recv(&mut buffer).expect("a notification");
        if !buffer.starts_with(b"STATUS=") {
            break String::from_utf8_lossy(&buffer[..read]).into_owned();
        }
    };
    let node = run_node(dir.path(), 1, &[("NOTIFY_SOCKET", format!("@{name}").as_str())]);
    assert_eq!(next_change(), format!("READY=1\nSTATUS=n1 is serving on {}\n", cluster.urls()[0]));
    node.signal("TERM");
    assert_eq!(next_change(), "STOPPING=1\n");
}

fn check(file: &Path, variables: &[(&str, &str)]) -> (Option<i32>, String) {
    let mut command = Command::new(QUORATE);
    command.args(["node", "check", "-f", text(file)]).envs(variables.iter().copied());
    let output = command.output().expect("spawned");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
}

/// Issues a certificate at `now`, from a CA other than the node's own. Returns that CA too.
fn foreign_certificate(file: &Path, now: SystemTime) -> (String, PemPair) {
    let set = |table, key, value: &str| Override {
        source: String::new(),
        table,
        key,
        value: value.to_owned(),
    };
    let config = NodeConfig::read_with(file, &[set("api", "tls", "true")]).expect("valid");
    let credentials = Credentials::provisional(&config).expect("a new secret");
    let mut certificates = credentials.certificates.expect("TLS is on");
    (certificates.ca_pem().expect("a CA"), certificates.load(now).expect("issued"))
}

struct TlsFiles {
    chain: PathBuf,
    key: PathBuf,
}

impl TlsFiles {
    fn new(dir: &Path) -> Self {
        Self { chain: dir.join("tls.crt"), key: dir.join("tls.key") }
    }

    fn write(&self, chain: &PemPair, key: &PemPair) {
        for (file, text) in [(&self.chain, &chain.chain), (&self.key, &*key.key)] {
            fs::write(file.with_extension("new"), text).expect("writable");
            fs::rename(file.with_extension("new"), file).expect("writable");
        }
    }

    fn variables(&self) -> [(&str, &str); 2] {
        [("QUORATE_API_TLS_CERT", text(&self.chain)), ("QUORATE_API_TLS_KEY", text(&self.key))]
    }
}

fn long_ago() -> SystemTime {
    SystemTime::now() - Duration::from_secs(200 * 86_400)
}

#[test]
fn check_names_each_problem_and_writes_nothing() {
    let dir = tempfile::tempdir().expect("a folder");
    let _cluster = create_cluster(dir.path(), 1, Vec::new());
    let file = dir.path().join("node-1/node.toml");
    let failing = |variables: &[(&str, &str)], cause: &str| {
        let (code, printed) = check(&file, variables);
        assert_eq!(code, Some(7), "{printed}");
        assert!(printed.contains(cause), "no `{cause}` in: {printed}");
    };
    let (code, printed) = check(&file, &[("QUORATE_API_LISTEN", "0.0.0.0:7400")]);
    assert_eq!(code, Some(0), "{printed}");
    assert!(printed.contains("https://") && printed.contains(":7400"), "{printed}");
    failing(&[("QUORATE_RAFT_PROFILE", "lam")], "QUORATE_RAFT_PROFILE");
    failing(&[("QUORATE_NODE_KEY_FILE", "missing")], "missing");
    failing(&[("QUORATE_CLUSTER_VOTERS", "2")], "cluster.voters");

    let files = TlsFiles::new(dir.path());
    let [(_, good), (_, old)] =
        [SystemTime::now(), long_ago()].map(|at| foreign_certificate(&file, at));
    files.write(&good, &old);
    failing(&files.variables(), "does not match");
    files.write(&old, &old);
    failing(&files.variables(), "expired on");
    assert!(!NodeConfig::read(&file).expect("valid").node.data_dir.join("identity").exists());
}

#[test]
fn certificate_files_are_reloaded_and_stalled_handshakes_do_not_block_clients() {
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = create_cluster(dir.path(), 1, Vec::new());
    let (file, files) = (dir.path().join("node-1/node.toml"), TlsFiles::new(dir.path()));
    let [(first_ca, first), (second_ca, second), (_, old)] =
        [SystemTime::now(), SystemTime::now(), long_ago()].map(|at| foreign_certificate(&file, at));
    files.write(&first, &first);
    let mut node = run_node(dir.path(), 1, &files.variables());
    let url = node.first_json()["api"].as_str().expect("a URL").to_owned();
    let status = |ca: &str| {
        let request = https(Some(ca.as_bytes())).get(format!("{url}/v1"));
        fetch(request.bearer_auth(cluster.token())).map(|(status, _body)| status)
    };
    assert_eq!((status(&first_ca), status(&second_ca)), (Some(200), None));

    let kept = "no new certificate is usable; the API keeps its current one";
    for (chain, key, cause) in [(&second, &first, "does not match"), (&old, &old, "expired")] {
        files.write(chain, key);
        let names_cause = |line: &Value| line["fields"]["error"].to_string().contains(cause);
        until(cause, || log_lines_with(&node.log, kept).iter().any(names_cause).then_some(()));
        assert_eq!(status(&first_ca), Some(200));
    }
    files.write(&second, &second);
    until("the new certificate is in use", || status(&second_ca));

    let send = |bytes: &[u8]| {
        let mut socket = TcpStream::connect(url.trim_start_matches("https://")).expect("connected");
        socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        socket.write_all(bytes).expect("sent");
        socket
    };
    let mut answer = String::new();
    send(b"GET / HTTP/1.1\r\n\r\n").read_to_string(&mut answer).expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 400") && answer.contains("https"), "{answer}");
    // Each of these begins a handshake and stops.
    let mut stalled: Vec<_> = (0..300).map(|_| send(&[22])).collect();
    assert_eq!(status(&second_ca), Some(200));
    assert_eq!(stalled[0].read(&mut [0; 64]).expect("the node closes it"), 0);
}
