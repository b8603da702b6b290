//! Notifies the service manager, by the protocol of `sd_notify(3)`.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Sends lines of `NAME=VALUE` to the socket in `NOTIFY_SOCKET`, if that is set.
pub(super) fn notify(message: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else {
        return;
    };
    let send = || UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address(&socket)?);
    if let Err(error) = send() {
        tracing::warn!(%error, socket = %socket.display(), "cannot notify the service manager");
    }
}

/// Parses a path, or `@NAME` for a socket in Linux's abstract namespace.
fn address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}
