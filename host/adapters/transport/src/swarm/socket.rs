//! TCP socket options that limit buffering and detect dead connections.

use std::io;
use std::time::Duration;

use libp2p::tcp::tokio::TcpStream;
use socket2::SockRef;

/// Maximum unsent bytes in the socket buffer. With the default of 4 MB, a vote behind bulk traffic
/// takes 16 ms on loopback; with this limit it takes 4 to 5 ms at equal throughput. Sent but
/// unacknowledged bytes do not count, so a high-latency path is still filled.
const UNSENT_BYTES_MAX: u32 = 64 << 10;

/// The TCP user timeout. Pings abandon a dead connection earlier, but without this its socket would
/// take a quarter of an hour to close.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(15);

/// Sets the options on a best-effort basis, since they affect only performance.
pub(crate) fn limit(stream: TcpStream) -> TcpStream {
    if let Err(error) = set(&SockRef::from(&stream.0)) {
        tracing::debug!(%error, "cannot set socket options");
    }
    stream
}

#[cfg(target_os = "linux")]
fn set(socket: &SockRef<'_>) -> io::Result<()> {
    socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX))
}

/// Other systems have these options under other names or not at all.
#[cfg(not(target_os = "linux"))]
fn set(_: &SockRef<'_>) -> io::Result<()> {
    Ok(())
}
