//! The path to each peer: direct, or through a server.
//!
//! A path is relayed while either end needs that, because only one end may notice a cut. Each end
//! says so in its greetings, which travel through the server that it uses. If both ends name a
//! server, the choice of the lower id holds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorate_types::NodeId;

use crate::queue::Queue;

/// A peer's need for a relay ends after this many rounds without its greeting: two seconds.
pub(super) const SILENT_ROUNDS_MAX: u32 = 8;

#[derive(Debug, Default)]
struct Detour {
    /// The server that this node's failure detector has chosen.
    own: Option<NodeId>,
    /// The server through which the peer last asked for a relay.
    theirs: Option<NodeId>,
    silent_rounds: u32,
    /// The server in use.
    via: Option<NodeId>,
    /// The peer's process, and whether it has changed since the path was last reported.
    boot: Option<u64>,
    has_restarted: bool,
}

#[derive(Debug, Default)]
struct Table {
    /// The peers to which the transport has a connection, whether or not it works.
    connected: BTreeSet<NodeId>,
    /// At most one for each member.
    detours: BTreeMap<NodeId, Detour>,
}

impl Table {
    fn via(&self, peer: NodeId) -> Option<NodeId> {
        self.detours.get(&peer)?.via
    }

    fn choose(&self, node: NodeId, peer: NodeId, detour: &Detour) -> Option<NodeId> {
        let Detour { own, theirs, .. } = *detour;
        let servers = if node < peer { [own, theirs] } else { [theirs, own] };
        let is_direct = |via: &NodeId| self.connected.contains(via) && self.via(*via).is_none();
        servers.into_iter().flatten().find(is_direct)
    }
}

/// A greeting to send.
#[derive(Clone, Copy, Debug)]
pub(super) struct Greeting {
    pub(super) peer: NodeId,
    pub(super) via: NodeId,
    pub(super) is_needed: bool,
}

/// A change of a peer's path, which has taken effect for frames.
#[derive(Clone, Copy, Debug)]
pub(super) struct Switch {
    pub(super) peer: NodeId,
    pub(super) via: Option<NodeId>,
    /// Whether the peer has any path now.
    pub(super) is_up: bool,
    pub(super) greeting: Greeting,
}

/// The paths to all peers. Clones share state.
#[derive(Clone, Debug)]
pub(crate) struct Routes(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    table: Mutex<Table>,
    /// Spares every frame the lock while no link is cut.
    has_detours: AtomicBool,
    changed: Queue<()>,
}

impl Default for Routes {
    fn default() -> Self {
        let (table, has_detours) = (Mutex::default(), AtomicBool::new(false));
        Self(Arc::new(Shared { table, has_detours, changed: Queue::new(1) }))
    }
}

impl Routes {
    /// Records the server through which the failure detector reaches a peer, or that none is needed.
    pub(crate) fn set_relay(&self, peer: NodeId, via: Option<NodeId>) {
        self.change(peer, |detour| detour.own = via);
    }

    pub(super) fn on_greeting(&self, peer: NodeId, via: NodeId, boot: u64, is_needed: bool) {
        self.change(peer, |detour| {
            (detour.theirs, detour.silent_rounds) = (is_needed.then_some(via), 0);
            detour.has_restarted |= detour.boot.replace(boot).is_some_and(|known| known != boot);
        });
    }

    fn change(&self, peer: NodeId, change: impl FnOnce(&mut Detour)) {
        let mut table = self.0.table.lock();
        change(table.detours.entry(peer).or_default());
        self.0.has_detours.store(true, Ordering::Release);
        drop(table);
        // The push fails if a wake-up is already pending.
        self.0.changed.push(()).ok();
    }

    /// Records an event of the transport. A new connection proves that the link works both ways.
    pub(super) fn set_connected(&self, peer: NodeId, is_up: bool) {
        let mut table = self.0.table.lock();
        if is_up {
            table.connected.insert(peer);
            table.detours.entry(peer).and_modify(|it| (it.own, it.theirs) = (None, None));
        } else {
            table.connected.remove(&peer);
        }
    }

    /// The server that carries the frames to and from a peer, if the path is not direct.
    pub(super) fn via(&self, peer: NodeId) -> Option<NodeId> {
        if self.is_idle() { None } else { self.0.table.lock().via(peer) }
    }

    pub(super) fn is_idle(&self) -> bool {
        !self.0.has_detours.load(Ordering::Acquire)
    }

    pub(super) async fn changed(&self) {
        self.0.changed.pop().await;
    }

    /// Ends the needs of silent peers, and returns a greeting for each relayed path.
    pub(super) fn next_round(&self) -> Vec<Greeting> {
        let mut greetings = Vec::new();
        for (&peer, detour) in &mut self.0.table.lock().detours {
            detour.silent_rounds = detour.silent_rounds.saturating_add(1);
            if detour.silent_rounds > SILENT_ROUNDS_MAX {
                detour.theirs = None;
            }
            let is_needed = detour.own.is_some();
            greetings.extend(detour.via.map(|via| Greeting { peer, via, is_needed }));
        }
        greetings
    }

    /// Changes one path that is out of date. `node` is this node.
    pub(super) fn next_switch(&self, node: NodeId) -> Option<Switch> {
        let mut table = self.0.table.lock();
        let due = table.detours.iter().find_map(|(&peer, detour)| {
            let via = table.choose(node, peer, detour);
            // A path that becomes direct says so through the server that it has used.
            let greeted =
                via.or(detour.via).filter(|_| via != detour.via || detour.has_restarted)?;
            Some((via, Greeting { peer, via: greeted, is_needed: via.and(detour.own).is_some() }))
        });
        let Some((via, greeting)) = due else {
            table.detours.retain(|_peer, detour| detour.own.or(detour.theirs).is_some());
            self.0.has_detours.store(!table.detours.is_empty(), Ordering::Release);
            return None;
        };
        let peer = greeting.peer;
        table.detours.entry(peer).and_modify(|it| (it.via, it.has_restarted) = (via, false));
        Some(Switch {
            peer,
            via,
            is_up: via.is_some() || table.connected.contains(&peer),
            greeting,
        })
    }
}
