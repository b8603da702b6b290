//! Probes a lost peer's address with a plain TCP connect to learn whether its process is alive. A
//! dead process's port refuses within one round trip, which fast failover depends on.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// Waits between the probes of [`settle`], milliseconds: 31 in all.
const SETTLE_WAITS_MS: [u64; 5] = [1, 2, 4, 8, 16];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// The connection was accepted, at least by the operating system.
    Listening,
    Refused,
    /// The probe timed out, or the address is unreachable.
    NoAnswer,
}

pub(crate) async fn probe(address: SocketAddr, limit: Duration) -> Probe {
    match timeout(limit, TcpStream::connect(address)).await {
        Ok(Ok(stream)) => from_stream(&stream),
        Ok(Err(error)) => from_error(&error),
        Err(_elapsed) => Probe::NoAnswer,
    }
}

/// Detects a TCP self-connect, where the outgoing socket is given the unused target port.
fn from_stream(stream: &TcpStream) -> Probe {
    match (stream.local_addr(), stream.peer_addr()) {
        (Ok(ours), Ok(theirs)) if ours == theirs => Probe::Refused,
        _ => Probe::Listening,
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "all other kinds mean unreachable")]
fn from_error(error: &io::Error) -> Probe {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => Probe::Refused,
        // A dying listener resets the connections in its backlog.
        io::ErrorKind::ConnectionReset | io::ErrorKind::ConnectionAborted => Probe::Listening,
        _ => Probe::NoAnswer,
    }
}

/// Repeats the probe while it finds a listener. A killed process's sockets close one by one, so its
/// listener may accept briefly after its connection broke.
pub(crate) async fn settle(address: SocketAddr, limit: Duration) -> Probe {
    for wait in SETTLE_WAITS_MS {
        match probe(address, limit).await {
            Probe::Listening => sleep(Duration::from_millis(wait)).await,
            conclusive @ (Probe::Refused | Probe::NoAnswer) => return conclusive,
        }
    }
    probe(address, limit).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    const BOUND: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn distinguishes_listener_from_closed_port() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(probe(address, BOUND).await, Probe::Listening);
        assert_eq!(settle(address, BOUND).await, Probe::Listening);
        drop(listener);
        assert_eq!(settle(address, BOUND).await, Probe::Refused);
    }

    #[tokio::test]
    async fn listener_closing_during_probe_is_refused() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let closing = async move {
            let (_stream, _from) = listener.accept().await.unwrap();
        };
        let (probe, ()) = tokio::join!(settle(address, BOUND), closing);
        assert_eq!(probe, Probe::Refused);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn unanswered_connect_times_out() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(0).unwrap();
        let address = listener.local_addr().unwrap();
        // Linux leaves a connect unanswered while the backlog is full.
        let mut waiting = Vec::new();
        let mut last = Probe::Listening;
        while last == Probe::Listening && waiting.len() < 8 {
            let limit = Duration::from_millis(300);
            last = probe(address, limit).await;
            waiting.push(timeout(limit, TcpStream::connect(address)).await);
        }
        assert_eq!(last, Probe::NoAnswer);
    }

    #[tokio::test]
    async fn self_connect_counts_as_refused() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let own = socket.local_addr().unwrap();
        let stream = socket.connect(own).await.unwrap();
        assert_eq!(from_stream(&stream), Probe::Refused);
    }
}
