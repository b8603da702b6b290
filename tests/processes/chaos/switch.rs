//! The network between nodes: an in-process Ethernet switch with a TAP device in each node's
//! namespace. Each directed link can be cut, lossy or delayed.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_node::NodeConfig;
use quorate_types::rng::Rng;
use rustix::ioctl::{Opcode, Setter, ioctl};

use super::netns::Netns;

/// Large frames spare the switch most of its work.
const MTU: usize = 9_000;
const FRAME_BYTES_MAX: usize = MTU + 64;
/// The prefix of every MAC address; the last byte is the node's number.
const MAC: [u8; 5] = [0x02, 0x51, 0, 0, 0];
/// As `TUNSETIFF` in `linux/if_tun.h`.
const TUNSETIFF: Opcode = 0x4004_54ca;
/// `IFF_TAP | IFF_NO_PI`: raw frames without a packet header.
const TAP_PLAIN: u16 = 0x1002;

/// The state of a directed link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkState {
    Clear,
    Cut,
    /// Drops this many frames per thousand.
    Lossy(u16),
    /// Delays each frame by this many milliseconds.
    Late(u16),
}

/// A delayed frame, ordered by earliest delivery time.
type Due = Reverse<(Instant, u64, usize, Vec<u8>)>;

struct Switch {
    taps: Vec<File>,
    /// Loss per thousand and delay in milliseconds, packed, by sender and receiver.
    link_states: Vec<AtomicU32>,
}

impl Switch {
    fn link_state(&self, from: usize, to: usize) -> &AtomicU32 {
        &self.link_states[from * self.taps.len() + to]
    }

    fn deliver(&self, to: usize, frame: &[u8]) {
        // Like a real network, the switch drops frames when a buffer is full.
        (&self.taps[to]).write_all(frame).ok();
    }
}

/// The network of one run.
pub(crate) struct Network {
    switch: Arc<Switch>,
    namespaces: Vec<Netns>,
    threads: Vec<JoinHandle<()>>,
}

/// The IP address of the node at this zero-based index.
pub(crate) fn address(node: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 66, 0, number(node))
}

/// Moves each peer address from loopback to the node's own IP. Returns the API addresses.
pub(crate) fn assign_addresses(files: &[PathBuf]) -> Vec<SocketAddr> {
    let configs: Vec<NodeConfig> =
        files.iter().map(|file| NodeConfig::read(file).expect("a config")).collect();
    for file in files {
        let mut text = std::fs::read_to_string(file).expect("a config");
        for (node, config) in configs.iter().enumerate() {
            let old = config.node.listen;
            let new = SocketAddr::new(address(node).into(), old.port());
            text = text.replace(&format!("\"{old}\""), &format!("\"{new}\""));
        }
        std::fs::write(file, text).expect("writable");
    }
    configs.iter().map(|config| config.api.listen).collect()
}

fn number(node: usize) -> u8 {
    u8::try_from(node + 1).expect("few nodes")
}

impl Network {
    /// Creates one namespace per node, joined by healthy links.
    pub(crate) fn new(nodes: usize, seed: u64) -> Result<Self, String> {
        Self::labelled("", nodes, seed)
    }

    /// Like `new`, for a process with several networks. The label precedes each node's number in
    /// the name of its namespace.
    pub(crate) fn labelled(label: &str, nodes: usize, seed: u64) -> Result<Self, String> {
        Netns::sweep();
        let namespaces = (1..=nodes).map(|number| Netns::new(&format!("{label}{number}")));
        let namespaces = namespaces.collect::<Result<Vec<_>, _>>()?;
        let mut taps = Vec::new();
        for (node, netns) in namespaces.iter().enumerate() {
            let tap = netns.inside(open_tap).join().expect("no panic");
            taps.push(tap.map_err(|error| format!("a TAP device: {error}"))?);
            let [a, b, c, d, e] = MAC;
            let number = number(node);
            let mac = format!("{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{number:02x}");
            netns.ip(&format!("link set net0 address {mac} mtu {MTU}"))?;
            netns.ip(&format!("addr add {}/24 dev net0", address(node)))?;
            netns.ip("link set net0 up")?;
        }
        let link_states = (0..nodes * nodes).map(|_| AtomicU32::new(0)).collect();
        let switch = Arc::new(Switch { taps, link_states });
        let (late, due) = mpsc::channel();
        let mut rng = Rng::new(seed);
        let mut threads: Vec<_> = (0..nodes)
            .map(|node| {
                let (switch, late, rng) = (Arc::clone(&switch), late.clone(), rng.fork());
                std::thread::spawn(move || read(&switch, node, &late, rng))
            })
            .collect();
        let delayed = Arc::clone(&switch);
        threads.push(std::thread::spawn(move || delay(&delayed, &due)));
        Ok(Self { switch, namespaces, threads })
    }

    pub(crate) fn namespaces(&self) -> &[Netns] {
        &self.namespaces
    }

    pub(crate) fn set(&self, from: usize, to: usize, link_state: LinkState) {
        let (lost, late) = match link_state {
            LinkState::Clear => (0, 0),
            LinkState::Cut => (1_000, 0),
            LinkState::Lossy(lost) => (lost, 0),
            LinkState::Late(late) => (0, late),
        };
        let packed = u32::from(lost) << 16 | u32::from(late);
        self.switch.link_state(from, to).store(packed, Ordering::Relaxed);
    }

    pub(crate) fn links(&self) -> Vec<(usize, usize)> {
        let nodes = self.namespaces.len();
        let pairs = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
        pairs.filter(|(from, to)| from != to).collect()
    }

    pub(crate) fn clear(&self) {
        for (from, to) in self.links() {
            self.set(from, to, LinkState::Clear);
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // Deleting a device ends the thread that reads it.
        for netns in &self.namespaces {
            netns.ip("link del net0").ok();
        }
        for thread in self.threads.drain(..) {
            thread.join().ok();
        }
    }
}

/// The fields of `struct ifreq` that `TUNSETIFF` reads.
#[repr(C)]
#[derive(Debug)]
struct IfReq {
    name: [u8; 16],
    flags: u16,
    rest: [u8; 22],
}

fn open_tap() -> std::io::Result<File> {
    let file = File::options().read(true).write(true).open("/dev/net/tun")?;
    let mut request = IfReq { name: [0; 16], flags: TAP_PLAIN, rest: [0; 22] };
    request.name[..4].copy_from_slice(b"net0");
    #[expect(unsafe_code, reason = "there is no other way to a TAP device")]
    // SAFETY: the call reads a `struct ifreq`, whose size and layout `IfReq` matches.
    unsafe {
        ioctl(&file, Setter::<TUNSETIFF, IfReq>::new(request))?;
    }
    Ok(file)
}

/// Forwards one node's frames until its device is deleted.
fn read(switch: &Switch, node: usize, late: &mpsc::Sender<Due>, mut rng: Rng) {
    let mut frame = vec![0; FRAME_BYTES_MAX];
    let mut sent = 0;
    while let Ok(length @ 14..) = (&switch.taps[node]).read(&mut frame) {
        let frame = &frame[..length];
        let receiver = (frame[..5] == MAC).then(|| usize::from(frame[5]).wrapping_sub(1));
        for to in 0..switch.taps.len() {
            // Frames to other MAC addresses are broadcast.
            if to == node || receiver.is_some_and(|one| one != to) {
                continue;
            }
            let link_state = switch.link_state(node, to).load(Ordering::Relaxed);
            let (lost, wait) = (u64::from(link_state >> 16), u64::from(link_state & 0xffff));
            if lost > 0 && rng.below(1_000) < lost {
                continue;
            }
            if wait == 0 {
                switch.deliver(to, frame);
                continue;
            }
            sent += 1;
            let due = Instant::now() + Duration::from_millis(wait);
            if late.send(Reverse((due, sent, to, frame.to_vec()))).is_err() {
                return;
            }
        }
    }
}

/// Delivers delayed frames when they are due, until all senders are gone.
fn delay(switch: &Switch, frames: &mpsc::Receiver<Due>) {
    let mut waiting = BinaryHeap::<Due>::new();
    loop {
        let now = Instant::now();
        while let Some(Reverse((due, ..))) = waiting.peek()
            && *due <= now
        {
            let Some(Reverse((_due, _sent, to, frame))) = waiting.pop() else { break };
            switch.deliver(to, &frame);
        }
        let next = waiting.peek().map(|Reverse((due, ..))| due.saturating_duration_since(now));
        match frames.recv_timeout(next.unwrap_or(Duration::from_secs(1))) {
            Ok(frame) => waiting.push(frame),
            Err(mpsc::RecvTimeoutError::Timeout) => {}
            Err(mpsc::RecvTimeoutError::Disconnected) => return,
        }
    }
}
