//! An agent on a node that may reach the servers of `guests/origin/server.py`.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::TcpSocket;

use super::{Probe, done, guest, replace_sources, run_slow};
use crate::harness::{Program, TestCluster, assert_mentions, until_async, write_file};

pub(super) struct Setup {
    pub(super) probe: Probe,
    /// For each placeholder in an input, such as `$plain`, the text that replaces it.
    placeholders: Vec<(&'static str, String)>,
    _server: Program,
    /// Bound but not listening, so that no other test gets these ports.
    _reserved: [TcpSocket; 2],
}

impl Setup {
    /// Builds the template with the sources in `guests/<lang>-clients`.
    pub(super) async fn build(lang: &str) -> Self {
        let mut cluster = TestCluster::of(1).await;
        let [trusted, untrusted] = ["trusted.pem", "untrusted.pem"].map(|name| {
            let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a key");
            let pem = own.cert.pem() + &own.signing_key.serialize_pem();
            write_file(cluster.dir(), name, pem.as_bytes())
        });
        let script = guest("origin/server.py").display().to_string();
        let log = cluster.path("origin.log");
        let mut server =
            Program::start_program("python3", &[&script, &trusted, &untrusted], log, &[]);

        let ports = server.first_line();
        let mut hosts: Vec<_> =
            ports.split_whitespace().map(|port| format!("127.0.0.1:{port}")).collect();
        let reserved = [(); 2].map(|()| {
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).expect("a port");
            hosts.push(socket.local_addr().expect("bound").to_string());
            socket
        });
        let placeholders = vec![
            ("$plain", format!("http://{}", hosts[0])),
            ("$secure", format!("https://{}", hosts[1])),
            ("$untrusted", format!("https://{}", hosts[2])),
            ("$closed", format!("http://{}", hosts[3])),
            ("$denied", format!("http://{}", hosts[4])),
            ("$port", hosts[0].replace("127.0.0.1:", "")),
            ("$allowed", hosts[..4].join(" --http ")),
        ];
        restart(&mut cluster, &hosts[..4], &trusted).await;

        done(cluster.dir(), &["plugin", "new", "probe", "--lang", lang, "--world", "agent"]);
        let dir = cluster.path("probe");
        replace_sources(&guest(&format!("{lang}-clients")), &dir);
        fs::create_dir(dir.join("assets")).expect("created");
        fs::write(dir.join("assets/note.txt"), "mounted").expect("written");
        // The agent uses the other features through WASI, and so can start without their grants.
        let world = fs::read_to_string(dir.join("wit/workflow.wit")).expect("a world");
        let is_kept = |line: &&str| !line.starts_with("  import ") || line.contains("/http@");
        let world: String = world.split_inclusive('\n').filter(is_kept).collect();
        fs::write(dir.join("wit/workflow.wit"), world).expect("written");
        done(&dir, &["plugin", "build"]);

        Self { probe: Probe { cluster, dir }, placeholders, _server: server, _reserved: reserved }
    }

    pub(super) fn deploy(&self, name: &str, flags: &str) {
        let command = format!("agent deploy probe.wasm --name {name} -c {name} {flags}");
        run_slow(&self.probe.cluster, &self.probe.dir, &self.expand(&command));
    }

    pub(super) async fn ask(&self, name: &str, input: &str) -> String {
        self.probe.call(name, &self.expand(input)).await.expect(input)
    }

    pub(super) async fn assert_answers(&self, input: &str, expected: &str) {
        assert_eq!(self.ask("probe", input).await, expected, "{input}");
    }

    /// Checks that the agent catches an error of this kind.
    pub(super) async fn assert_catches(&self, input: &str, kind: &str, cause: &str) {
        let answer = self.ask("probe", input).await;
        assert!(answer.starts_with(&format!("{kind}: ")), "{input}: {answer} is no {kind}");
        assert_mentions(&answer, &[cause]);
    }

    fn expand(&self, text: &str) -> String {
        self.placeholders
            .iter()
            .fold(text.to_owned(), |text, (name, value)| text.replace(name, value))
    }
}

/// Restarts the node with these allowed hosts and trusted certificates.
async fn restart(cluster: &mut TestCluster, hosts: &[String], certificates: &str) {
    cluster.kill_node(0).expect("killed");
    cluster.allow_http(hosts).expect("allowed");

    let log = cluster.log_file(0).to_owned();
    let config = log.with_file_name("node.toml").display().to_string();
    let variables = [("SSL_CERT_FILE", certificates)];
    cluster.joined.push(Program::start(&["node", "run", "-f", &config], log, &variables));
    until_async("the node serves again", async || {
        (cluster.try_run("kv put restarted yes").0 == Some(0)).then_some(())
    })
    .await;
}
