//! A three-node cluster of `nats-server` on loopback, and a minimal client of its text protocol.

#![allow(dead_code, reason = "each benchmark uses a different part")]

use std::io;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bytes::{Buf as _, BytesMut};
use quorate_cli::ports;
use tempfile::TempDir;

use crate::socket::{Socket, decimal, first_line};

pub(crate) const SERVERS: usize = 3;

/// How the servers store messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Storage {
    None,
    /// JetStream's default, which fsyncs every two minutes.
    Files,
    /// JetStream with `sync_interval: always`, which needs version 2.10.
    SyncedFiles,
}

/// The servers, which end when this value is dropped.
pub(crate) struct Nats {
    servers: Vec<Child>,
    addresses: [String; SERVERS],
    folder: TempDir,
}

impl Nats {
    /// Starts `$NATS_SERVER` or `nats-server`. Returns `None` if that is not installed, or does not
    /// have this kind of storage.
    pub(crate) fn start(storage: Storage) -> Option<Self> {
        let program = std::env::var("NATS_SERVER").unwrap_or_else(|_| "nats-server".to_owned());
        let clients = [(); SERVERS].map(|()| ports::free().unwrap());
        let routes = [(); SERVERS].map(|()| format!("nats://{}", ports::free().unwrap()));
        // Quorate's nodes keep their data on the same disk.
        let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let config = folder.path().join("synced.conf");
        if storage == Storage::SyncedFiles {
            std::fs::write(&config, "jetstream { sync_interval: always }\n").unwrap();
            let checked = Command::new(&program).args(["-t", "--config"]).arg(&config).output();
            checked.ok().filter(|output| output.status.success())?;
        }

        let addresses = clients.map(|address| address.to_string());
        let mut nats = Self { servers: Vec::new(), addresses, folder };
        for (client, route) in clients.iter().zip(&routes) {
            let (mut command, port) = (Command::new(&program), client.port().to_string());
            command.args(["--addr", "127.0.0.1", "--port", &port, "--name", &port]);
            command.args(["--cluster_name", "bench", "--cluster", route]);
            command.args(["--routes", &routes.join(",")]);
            if storage == Storage::SyncedFiles {
                command.arg("--config").arg(&config);
            }
            if storage != Storage::None {
                command.args(["--jetstream", "--store_dir"]).arg(nats.folder.path().join(&port));
            }
            nats.servers.push(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok()?);
        }
        Some(nats)
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.servers.iter().map(Child::id).collect()
    }

    /// Connects to one of the servers, as soon as it listens. Numbers wrap around.
    pub(crate) async fn connect(&self, number: usize) -> Connection {
        let started = Instant::now();
        let mut socket = loop {
            match Socket::connect(&self.addresses[number % SERVERS]).await {
                Ok(socket) => break socket,
                Err(error) => assert!(started.elapsed() < crate::cluster::TIMEOUT, "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        };
        socket.put(&[br#"CONNECT {"verbose":false,"headers":true,"no_responders":true}"#, b"\r\n"]);
        Connection(socket)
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

/// A connection. Its commands are sent when it is flushed or waits for a message.
pub(crate) struct Connection(Socket);

/// `MSG SUBJECT SID [REPLY] BYTES`, or a status: `HMSG SUBJECT SID HEADER_BYTES BYTES`.
pub(crate) struct Message {
    frame: BytesMut,
    line_bytes: usize,
}

impl Message {
    fn field(&self, index: usize) -> &[u8] {
        let fields = self.frame[..self.line_bytes].split(|byte| *byte == b' ');
        fields.filter(|field| !field.is_empty()).nth(index).unwrap_or_default()
    }

    pub(crate) fn is_status(&self) -> bool {
        self.frame.starts_with(b"HMSG")
    }

    pub(crate) fn subscription(&self) -> &[u8] {
        self.field(2)
    }

    /// The reply subject of a message that has one.
    pub(crate) fn reply_to(&self) -> &[u8] {
        self.field(3)
    }

    pub(crate) fn body(&self) -> &[u8] {
        &self.frame[self.line_bytes + 2..self.frame.len() - 2]
    }
}

impl Connection {
    /// `arguments` are `SUBJECT [QUEUE_GROUP] SID`.
    pub(crate) fn subscribe(&mut self, arguments: &str) {
        self.0.put(&[b"SUB ", arguments.as_bytes(), b"\r\n"]);
    }

    /// Publishes `count` copies of a message. `reply_to` may be empty.
    pub(crate) fn publish(&mut self, subject: &[u8], reply_to: &str, body: &[u8], count: usize) {
        let length = body.len().to_string();
        let (reply_to, length) = (reply_to.as_bytes(), length.as_bytes());
        for _copy in 0..count {
            self.0.put(&[b"PUB ", subject, b" ", reply_to, b" ", length, b"\r\n", body, b"\r\n"]);
        }
    }

    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        self.0.flush().await
    }

    /// Waits for a message. Cancelling this loses none.
    pub(crate) async fn receive(&mut self) -> io::Result<Message> {
        loop {
            if let Some(message) = self.buffered() {
                return Ok(message);
            }
            self.0.exchange().await?;
        }
    }

    /// The next message, if it has arrived.
    pub(crate) fn buffered(&mut self) -> Option<Message> {
        loop {
            let input = &mut self.0.input;
            let line = first_line(input)?;
            let line_bytes = line.len();
            if line.starts_with(b"MSG ") || line.starts_with(b"HMSG ") {
                let bytes = line_bytes + 4 + decimal(line.rsplit(|byte| *byte == b' ').next()?)?;
                let frame = (input.len() >= bytes).then(|| input.split_to(bytes))?;
                return Some(Message { frame, line_bytes });
            }
            assert!(!line.starts_with(b"-ERR"), "NATS: {}", String::from_utf8_lossy(line));
            let is_ping = line == b"PING";
            input.advance(line_bytes + 2);
            if is_ping {
                self.0.put(&[b"PONG\r\n"]);
            }
        }
    }
}
