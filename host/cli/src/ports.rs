//! Allocates loopback ports that stay usable while a local node restarts.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use quorate_types::Digest;
use quorate_types::rng::Rng;

/// Below the ephemeral range, so that an outgoing connection cannot take a stopped node's port.
const RANGE: std::ops::Range<u16> = 20_000..32_000;

/// Ports already handed out. A stopped node still owns its port.
static RESERVED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// Returns an unused loopback address. Each port is returned at most once per process.
///
/// # Errors
/// Fails if 1,000 random ports are all taken.
pub fn free() -> anyhow::Result<SocketAddr> {
    // A random seed makes concurrent processes try different ports.
    let seed = Digest::of(quorate_node::new_key().as_bytes());
    let mut rng = Rng::new(seed.0.first_chunk().copied().map_or(0, u64::from_le_bytes));
    for _ in 0..1000 {
        let width = u64::from(RANGE.end - RANGE.start);
        let port = RANGE.start + u16::try_from(rng.below(width)).unwrap_or(0);
        if let Ok(address) = exactly(port) {
            return Ok(address);
        }
    }
    anyhow::bail!("no free port between {} and {}", RANGE.start, RANGE.end)
}

/// Reserves `port`, unless it is in use or was handed out before.
pub(crate) fn exactly(port: u16) -> anyhow::Result<SocketAddr> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let is_new = RESERVED.lock().insert(port);
    ensure!(is_new, "port {port} was requested twice");
    TcpListener::bind(address).with_context(|| {
        format!("port {port} is in use; choose another with --port, or omit the flag")
    })?;
    Ok(address)
}
