//! Allocates loopback ports that stay usable while a local node restarts.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use quorate_types::Digest;

/// Below the ephemeral range, so that an outgoing connection cannot take a stopped node's port.
const RANGE: Range<u16> = 20_000..32_000;
const BLOCK_PORTS: u16 = 16;
const BLOCK_COUNT: u16 = (RANGE.end - RANGE.start) / BLOCK_PORTS;

/// Ports already handed out. A stopped node still owns its port.
static RESERVED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
/// The blocks that this process holds until it exits. Only the last one has unused ports.
static BLOCKS: Mutex<Vec<Block>> = Mutex::new(Vec::new());

/// Consecutive TCP ports that no other Quorate process hands out.
///
/// A port is unbound from its allocation until its node starts, and again while the node restarts.
/// A UDP socket on the block's first port number acts as a lock between processes for that time.
struct Block {
    unused: Range<u16>,
    _lock: UdpSocket,
}

impl Block {
    fn lock(index: u16) -> Option<Self> {
        let first = RANGE.start + index * BLOCK_PORTS;
        let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok()?;
        Some(Self { unused: first..first + BLOCK_PORTS, _lock: lock })
    }

    /// Starts at a random block, to avoid the ports of a stopped cluster that may be resumed.
    fn lock_any() -> Option<Self> {
        let seed = Digest::of(quorate_node::new_key().as_bytes());
        let start = seed.0.first_chunk().copied().map_or(0, u16::from_le_bytes) % BLOCK_COUNT;
        (start..BLOCK_COUNT).chain(0..start).find_map(Self::lock)
    }
}

/// Returns an unused loopback address. Each port is returned at most once per process, and to no
/// other process while this one runs.
///
/// # Errors
/// Fails if every port in the range is taken.
pub fn free() -> anyhow::Result<SocketAddr> {
    let mut blocks = BLOCKS.lock();
    loop {
        let block = blocks.last_mut();
        if let Some(address) = block.and_then(|b| b.unused.find_map(|port| exactly(port).ok())) {
            return Ok(address);
        }
        let exhausted = || format!("no free port between {} and {}", RANGE.start, RANGE.end);
        blocks.push(Block::lock_any().with_context(exhausted)?);
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_of_allocated_ports_stay_locked() {
        let ports: BTreeSet<u16> = (0..40).map(|_| free().expect("a port").port()).collect();
        assert_eq!(ports.len(), 40);
        for port in ports {
            assert!(Block::lock((port - RANGE.start) / BLOCK_PORTS).is_none(), "port {port}");
        }
    }
}
