//! A three-node cluster of `nats-server` on loopback, and a minimal client of its text protocol.

use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

const SUBJECT: &str = "swarm";

/// The servers, which end when this value is dropped.
pub(crate) struct Nats {
    servers: Vec<Child>,
    ports: Vec<u16>,
}

impl Nats {
    /// Starts `$NATS_SERVER` or `nats-server`. Returns `None` if that is not installed.
    pub(crate) fn start() -> Option<Self> {
        let program = std::env::var("NATS_SERVER").unwrap_or_else(|_| "nats-server".to_owned());
        let listeners = [(); 6].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let ports = listeners.map(|listener| listener.local_addr().unwrap().port());
        let (clients, routes) = ports.split_at(3);
        let route = |port: &u16| format!("nats://127.0.0.1:{port}");
        let all_routes = routes.iter().map(route).collect::<Vec<_>>().join(",");
        let mut nats = Self { servers: Vec::new(), ports: clients.to_vec() };
        for (client, own) in clients.iter().zip(routes) {
            let mut command = Command::new(&program);
            command.args(["--addr", "127.0.0.1", "--port", &client.to_string()]);
            command.args(["--cluster_name", "bench", "--cluster", &route(own)]);
            command.args(["--routes", &all_routes]).stdout(Stdio::null()).stderr(Stdio::null());
            nats.servers.push(command.spawn().ok()?);
        }
        Some(nats)
    }

    /// Connects to one of the three servers, as soon as it listens.
    pub(crate) async fn connect(&self, number: usize) -> Connection {
        let address = ("127.0.0.1", self.ports[number % self.ports.len()]);
        let connecting = async {
            loop {
                match TcpStream::connect(address).await {
                    Ok(stream) => return stream,
                    Err(_starting) => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
        };
        let mut stream = tokio::time::timeout(crate::cluster::TIMEOUT, connecting).await.unwrap();
        stream.set_nodelay(true).unwrap();
        stream.write_all(b"CONNECT {\"verbose\":false}\r\n").await.unwrap();
        Connection { stream: BufReader::with_capacity(64 << 10, stream), buffer: Vec::new() }
    }
}

impl Drop for Nats {
    fn drop(&mut self) {
        for server in &mut self.servers {
            // Both calls fail only if the process has already exited.
            server.kill().ok();
            server.wait().ok();
        }
    }
}

pub(crate) struct Connection {
    stream: BufReader<TcpStream>,
    buffer: Vec<u8>,
}

impl Connection {
    pub(crate) async fn subscribe(&mut self) {
        self.stream.write_all(format!("SUB {SUBJECT} 1\r\n").as_bytes()).await.unwrap();
    }

    /// Publishes `count` copies of a message with one write.
    pub(crate) async fn publish(&mut self, body: &[u8], count: usize) {
        let head = format!("PUB {SUBJECT} {}\r\n", body.len());
        let frames = [head.as_bytes(), body, b"\r\n"].concat().repeat(count);
        self.stream.write_all(&frames).await.unwrap();
    }

    /// Waits for a message, and returns how many have arrived. Their bodies have `bytes` bytes.
    pub(crate) async fn receive(&mut self, bytes: usize) -> u64 {
        let mut count = 0;
        while count == 0 || !self.stream.buffer().is_empty() {
            self.buffer.clear();
            assert_ne!(self.stream.read_until(b'\n', &mut self.buffer).await.unwrap(), 0);
            if self.buffer.starts_with(b"MSG ") {
                self.buffer.resize(bytes + 2, 0);
                self.stream.read_exact(&mut self.buffer).await.unwrap();
                count += 1;
            } else if self.buffer.starts_with(b"PING") {
                self.stream.write_all(b"PONG\r\n").await.unwrap();
            }
        }
        count
    }
}
