//! The join protocol: one request and one response, and the only protocol open to unknown peers.
//!
//! It shares the peer port, but never reaches the swarm. The client sends the byte `J`, with which
//! no libp2p connection starts. A Noise XX handshake with the prologue `quorate/join/1` then proves
//! both node keys. Each message is a big-endian `u32` length and that many bytes, which this crate
//! does not interpret. An empty response means that the node is still starting.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use libp2p::core::upgrade::{InboundConnectionUpgrade as _, OutboundConnectionUpgrade as _};
use libp2p::noise;
use libp2p::tcp::tokio::TcpStream;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

use crate::members::keypair_of;

const MAGIC: u8 = b'J';
const PROLOGUE: &[u8] = b"quorate/join/1";
const NOISE: &str = "/noise";

/// A request holds a secret, a name and an address.
const REQUEST_BYTES_MAX: usize = 2 << 10;
/// A response holds the voters and the cluster's settings.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// Concurrent joins: half of the largest cluster. Further connections are closed, and retried.
const JOINS_MAX: usize = 32;
/// Concurrent joins from one IP address, so that one host cannot lock out the others.
const JOINS_PER_HOST_MAX: usize = 8;
/// A join counts against the limits for at least this long, which bounds the rate of key exchanges.
const JOIN_TIME_MIN: Duration = Duration::from_millis(500);
/// The time for the handshake and the request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for a whole join, which includes a commit.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);

/// A request from a peer whose key is proven, but who may be anybody.
pub struct JoinRequest {
    /// The sender's peer id.
    pub peer: String,
    /// The address from which the sender has connected.
    pub host: IpAddr,
    /// The request's bytes, which may contain a secret.
    pub body: Vec<u8>,
    /// Takes the response. Dropping it closes the connection.
    pub response: oneshot::Sender<Vec<u8>>,
}

impl std::fmt::Debug for JoinRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinRequest").field("peer", &self.peer).finish_non_exhaustive()
    }
}

fn noise_config(key: &[u8; 32]) -> io::Result<noise::Config> {
    let config = noise::Config::new(&keypair_of(key)).map_err(io::Error::other)?;
    Ok(config.with_prologue(PROLOGUE.to_vec()))
}

/// The listening side.
pub(crate) struct JoinServer {
    noise: noise::Config,
    requests: OnceLock<mpsc::Sender<JoinRequest>>,
    running: Mutex<BTreeMap<IpAddr, usize>>,
}

impl JoinServer {
    pub(crate) fn new(key: &[u8; 32]) -> io::Result<Arc<Self>> {
        let (requests, running) = (OnceLock::new(), Mutex::default());
        Ok(Arc::new(Self { noise: noise_config(key)?, requests, running }))
    }

    pub(crate) fn open(&self) -> mpsc::Receiver<JoinRequest> {
        let (sender, requests) = mpsc::channel(JOINS_MAX);
        assert!(self.requests.set(sender).is_ok(), "join requests have only one receiver");
        requests
    }

    /// Returns an inbound connection, unless it asks to join: then a task of its own serves it.
    pub(crate) async fn divert(self: Arc<Self>, stream: TcpStream) -> io::Result<TcpStream> {
        let mut first = [0];
        stream.0.peek(&mut first).await?;
        if first != [MAGIC] {
            return Ok(stream);
        }
        let host = stream.0.peer_addr()?.ip();
        if !self.acquire(host) {
            return Err(io::Error::other("too many join requests"));
        }
        drop(tokio::spawn(async move {
            let earliest_end = Instant::now() + JOIN_TIME_MIN;
            let served = timeout(JOIN_TIMEOUT, self.serve(stream, host)).await;
            if let Err(error) = served.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                tracing::debug!(%host, %error, "a join request failed");
            }
            sleep_until(earliest_end).await;
            self.release(host);
        }));
        Err(io::Error::other("the connection is a join request"))
    }

    fn acquire(&self, host: IpAddr) -> bool {
        let mut running = self.running.lock();
        let fits = running.values().sum::<usize>() < JOINS_MAX
            && running.get(&host).is_none_or(|count| *count < JOINS_PER_HOST_MAX);
        if fits {
            *running.entry(host).or_default() += 1;
        }
        fits
    }

    fn release(&self, host: IpAddr) {
        let mut running = self.running.lock();
        running.entry(host).and_modify(|count| *count -= 1);
        running.retain(|_host, count| *count > 0);
    }

    async fn serve(&self, mut stream: TcpStream, host: IpAddr) -> io::Result<()> {
        let request = async {
            stream.read_exact(&mut [0]).await?;
            let handshake = self.noise.clone().upgrade_inbound(stream, NOISE);
            let (peer, mut stream) = handshake.await.map_err(io::Error::other)?;
            let body = read(&mut stream, REQUEST_BYTES_MAX).await?;
            io::Result::Ok((peer.to_string(), body, stream))
        };
        let (peer, body, mut stream) = timeout(REQUEST_TIMEOUT, request).await??;
        let Some(requests) = self.requests.get() else { return write(&mut stream, &[]).await };
        let (response, answer) = oneshot::channel();
        let sent = requests.try_send(JoinRequest { peer, host, body, response });
        sent.map_err(|_full| io::Error::other("the node takes no join requests now"))?;
        write(&mut stream, &answer.await.map_err(io::Error::other)?).await
    }
}

/// An encrypted connection to a node, whose key the caller checks before it sends a secret.
pub struct JoinConnection {
    peer: String,
    stream: noise::Output<TcpStream>,
}

impl JoinConnection {
    /// Connects, and proves the node key with this seed.
    ///
    /// # Errors
    /// Fails if no node of this release answers at `address` within five seconds.
    pub async fn open(key: &[u8; 32], address: SocketAddr) -> io::Result<Self> {
        let open = async {
            let stream = tokio::net::TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            let mut stream = TcpStream(stream);
            stream.write_all(&[MAGIC]).await?;
            let handshake = noise_config(key)?.upgrade_outbound(stream, NOISE).await;
            let (peer, stream) = handshake.map_err(|_closed| {
                io::Error::other("the handshake failed: the node is busy, or this is not the peer port of a current release")
            })?;
            Ok(Self { peer: peer.to_string(), stream })
        };
        timeout(REQUEST_TIMEOUT, open).await?
    }

    /// The peer id of the node that answered.
    pub fn peer_id(&self) -> &str {
        &self.peer
    }

    /// Sends the request. Returns the response, or `None` if the node is still starting.
    ///
    /// # Errors
    /// Fails if the connection breaks or times out. The request may have been executed.
    pub async fn exchange(mut self, request: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let exchange = async {
            write(&mut self.stream, request).await?;
            read(&mut self.stream, RESPONSE_BYTES_MAX).await
        };
        let response = timeout(JOIN_TIMEOUT, exchange).await??;
        Ok(Some(response).filter(|response| !response.is_empty()))
    }
}

impl std::fmt::Debug for JoinConnection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinConnection").field("peer", &self.peer).finish_non_exhaustive()
    }
}

async fn write(stream: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> io::Result<()> {
    let length = u32::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&length.to_be_bytes()).await?;
    stream.write_all(message).await?;
    stream.flush().await
}

async fn read(stream: &mut (impl AsyncRead + Unpin), limit: usize) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).await?;
    let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
    if length > limit {
        return Err(io::Error::other(format!("a message of {length} bytes; the limit is {limit}")));
    }
    let mut message = vec![0; length];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joins_are_bounded_per_host_and_in_total() {
        let server = JoinServer::new(&[1; 32]).unwrap();
        let admitted =
            |host: u8| (0..100).filter(|_| server.acquire([10, 0, 0, host].into())).count();
        assert_eq!([1, 2, 3, 4, 5].map(admitted), [8, 8, 8, 8, 0]);
        server.release([10, 0, 0, 1].into());
        assert_eq!([2, 5].map(admitted), [0, 1]);
    }
}
