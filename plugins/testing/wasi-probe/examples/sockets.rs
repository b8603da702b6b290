//! An agent that connects, through the standard library and through `quorate:worker/tcp`.
//!
//! Its input is commands that are separated by `;`, and its result is their answers. Connections stay
//! open between work items, and a command uses the latest one.

#![allow(missing_docs, reason = "the bindings are generated")]

use std::error::Error;
use std::io::{Read as _, Write as _};
use std::mem::ManuallyDrop;
use std::net::{TcpListener, TcpStream, UdpSocket};

use quorate::worker::tcp::{Connection, Peer, TlsOptions};
use quorate_sdk::Fault;
use quorate_sdk::agent::{Agent, Payload, Work};
use wasip2::sockets::network::{IpAddressFamily, IpSocketAddress, Ipv4SocketAddress, Network};
use wasip2::sockets::{ip_name_lookup, tcp_create_socket};

wit_bindgen::generate!({
    inline: "package test:probe; world sockets { import quorate:worker/tcp@0.1.0; }",
    world: "test:probe/sockets",
    path: ["../../runtime/http.wit", "../../../wit/worker"],
    generate_all,
});

type Answer<T = String> = Result<T, Box<dyn Error>>;

#[derive(Default)]
struct Probe {
    streams: Vec<TcpStream>,
    connections: Vec<Connection>,
}

impl Agent for Probe {
    const NAME: &'static str = "sockets";
    const CAPABILITIES: &'static [&'static str] = &["sockets"];

    fn start() -> Self {
        Self::default()
    }

    fn handle(&mut self, work: Work) -> Result<Payload, Fault> {
        let Payload::Inline(input) = work.input else { return Ok(work.input) };

        let answer = |command: &str| {
            let (verb, rest) = command.split_once(' ').unwrap_or((command, ""));
            self.answer(verb, rest).unwrap_or_else(|error| format!("{error:?}"))
        };
        let answers: Vec<String> = String::from_utf8_lossy(&input).split(';').map(answer).collect();
        Ok(Payload::Inline(answers.join(";").into()))
    }
}

impl Probe {
    fn answer(&mut self, verb: &str, rest: &str) -> Answer {
        match verb {
            "dial" => self.streams.push(TcpStream::connect(rest)?),
            "echo" => return echo(self.streams.last().ok_or("no stream")?, rest),
            "hang-up" => drop(self.streams.pop()),
            "listen" => drop(TcpListener::bind(rest)?),
            "udp" => drop(UdpSocket::bind(rest)?),
            "stale" => use_stale_network(rest)?,
            "start" => {
                let (host, port) = rest.rsplit_once(':').ok_or("no port")?;
                self.connections.push(Connection::new(host, port.parse()?));
            }
            "close" => {
                let connection = self.connections.pop().ok_or("no connection")?;
                let pollables = [connection.subscribe_read(), connection.subscribe_write()];

                drop(connection);
                pollables.iter().for_each(|pollable| pollable.block());
            }
            _ => return operate(self.connections.last().ok_or("no connection")?, verb, rest),
        }
        Ok("ok".to_owned())
    }
}

fn echo(mut stream: &TcpStream, text: &str) -> Answer {
    stream.write_all(text.as_bytes())?;

    let mut reply = vec![0; text.len()];
    stream.read_exact(&mut reply)?;
    Ok(String::from_utf8(reply)?)
}

/// Looks up a name, binds, and connects to a loopback port with a handle that the node never gave out.
fn use_stale_network(target: &str) -> Answer<()> {
    let (name, port) = target.rsplit_once(':').ok_or("no port")?;
    let address = |address, port| IpSocketAddress::Ipv4(Ipv4SocketAddress { address, port });

    // SAFETY: the handle is never dropped, and the node checks every use of it.
    let network = ManuallyDrop::new(unsafe { Network::from_handle(9_999) });
    ip_name_lookup::resolve_addresses(&network, name)?.subscribe().block();

    let socket = tcp_create_socket::create_tcp_socket(IpAddressFamily::Ipv4)?;
    socket.start_bind(&network, address((0, 0, 0, 0), 0))?;
    socket.finish_bind()?;

    socket.start_connect(&network, address((127, 0, 0, 1), port.parse()?))?;
    socket.subscribe().block();
    socket.finish_connect()?;
    Ok(())
}

fn operate(connection: &Connection, verb: &str, rest: &str) -> Answer {
    Ok(match verb {
        "established" => {
            connection.subscribe_write().block();
            let Peer { address, port, tls, .. } = connection.established()?.ok_or("not ready")?;
            format!("{address}:{port} {:?}", tls.map(|session| session.version))
        }
        "tls" => {
            let (name, roots_bytes) = rest.split_once(' ').unwrap_or((rest, "0"));
            connection.start_tls(&TlsOptions {
                server_name: name.to_owned(),
                verifies_chain: true,
                verifies_name: true,
                trusts_node_roots: true,
                roots: "x".repeat(roots_bytes.parse()?),
                identity: None,
                alpn: Vec::new(),
            })?;
            "ok".to_owned()
        }
        "write" => connection.write(rest.as_bytes())?.to_string(),
        "fill" => connection.write(&vec![b'x'; rest.parse()?])?.to_string(),
        "writable" => {
            connection.subscribe_write().block();
            "ok".to_owned()
        }
        "peek" => format!("{:?}", connection.read(rest.parse()?)?),
        "read" => {
            connection.subscribe_read().block();
            String::from_utf8(connection.read(rest.parse()?)?.ok_or("not ready")?)?
        }
        "shutdown" => {
            connection.shutdown();
            "ok".to_owned()
        }
        _ => return Err(format!("unknown command {verb}").into()),
    })
}

quorate_sdk::export_agent!(Probe);
