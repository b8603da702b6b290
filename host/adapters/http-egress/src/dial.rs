//! Name lookups and connections as separate steps, so that the addresses can be checked in between.

use std::convert::Infallible;
use std::error::Error;
use std::future::{Ready, ready};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{io, vec};

use hyper::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use rustix::process::{Resource, getrlimit};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tower_service::Service;

// A lookup holds a thread, and cannot be cancelled. Further ones wait, so that these take at most
// half of tokio's 512 blocking threads. Each kind has its own bound, because the owner of a public
// host can make its lookup slow.
pub(crate) static PUBLIC_LOOKUPS: Semaphore = Semaphore::const_new(128);
pub(crate) static TCP_LOOKUPS: Semaphore = Semaphore::const_new(64);
pub(crate) static MEMBER_LOOKUPS: Semaphore = Semaphore::const_new(64);

/// HTTP requests get one in this many of the process's descriptors, and so do TCP connections.
const DESCRIPTOR_SHARE: u64 = 4;

/// Probes find a vanished peer within a minute, and keep the entry in a NAT's table.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// Creates one permit per descriptor of a share. Call it after the node has raised its limit.
pub(crate) fn descriptor_share() -> Semaphore {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let share = u32::try_from(limit / DESCRIPTOR_SHARE).unwrap_or(u32::MAX);
    Semaphore::new(share as usize)
}

/// Parses a host that is an IP address, with or without brackets.
pub(crate) fn ip_literal(host: &str) -> Option<IpAddr> {
    let bracketed = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    bracketed.unwrap_or(host).parse().ok()
}

/// Looks up a host with the system's resolver, which also reads forms such as `0x7f.1`.
pub(crate) async fn resolve(
    lookups: &'static Semaphore,
    host: &str,
    port: u16,
) -> io::Result<Vec<SocketAddr>> {
    if let Some(address) = ip_literal(host) {
        return Ok(vec![SocketAddr::new(address, port)]);
    }

    let permit = lookups.acquire().await.map_err(io::Error::other)?;
    let target = (host.to_owned(), port);
    let lookup = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        target.to_socket_addrs()
    });
    Ok(lookup.await??.collect())
}

/// Connects to the first of `addresses` that answers. They share `timeout`, and IPv4 and IPv6 race
/// as in RFC 6555.
pub(crate) async fn connect(
    addresses: Vec<SocketAddr>,
    timeout: Duration,
) -> io::Result<TcpStream> {
    let mut connector = HttpConnector::new_with_resolver(Known(addresses));
    connector.set_connect_timeout(Some(timeout));
    connector.set_nodelay(true);
    connector.set_keepalive(Some(KEEPALIVE_IDLE));
    connector.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
    connector.set_keepalive_retries(Some(KEEPALIVE_PROBES));

    // The URL has no port, so the connector keeps those of the addresses.
    match connector.call(Uri::from_static("http://known.invalid")).await {
        Ok(stream) => Ok(stream.into_inner()),
        Err(error) => match error.source().and_then(|cause| cause.downcast_ref::<io::Error>()) {
            Some(cause) => Err(io::Error::new(cause.kind(), cause.to_string())),
            None => Err(io::Error::other(error)),
        },
    }
}

/// A resolver that gives these addresses for every name.
#[derive(Clone)]
struct Known(Vec<SocketAddr>);

impl Service<Name> for Known {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _name: Name) -> Self::Future {
        ready(Ok(self.0.clone().into_iter()))
    }
}
