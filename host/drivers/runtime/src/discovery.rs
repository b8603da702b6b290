//! Member discovery: decides which peers a node connects to.
//!
//! The config file only seeds the list. Once the log has a member list, each change is passed to
//! the network. A node that joins or returns after a long absence has only old lists, which may
//! omit the leader. Members therefore request newer lists from each other, on connection and
//! periodically, and a received list applies until the log passes it. The newest list is persisted,
//! and is served even by a node whose log is not running, which may be the only peer that two
//! others share.
//!
//! All listed members may be gone, so a node without a leader also contacts the peers in its config
//! file. Those may not be members, so they exchange only discovery messages until they are listed.
//!
//! Messages are short frames on the `Control` lane with their own magic prefix. Each list carries
//! its generation. A new generation starts at a far higher index, so its list would otherwise
//! always win and disconnect the old members from each other. These messages are handled before
//! admission has identified foreign peers, so they check the generation themselves.

#[cfg(test)]
mod compat_tests;
mod filter;
mod known_servers;
mod observer;
mod peer_list;
pub(crate) mod saved;
pub(crate) mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant};
use parking_lot::{Mutex, MutexGuard};
use quorate_kernel::Upstream;
use quorate_ledger::{ClusterMember, Ledger, MemberList};
use quorate_storage::{load_members, save_members};
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::member::NodeRole;
use quorate_types::{Disk, Generation, Index, Lane, Network, NodeId, cbor};
use serde::Serialize;

use self::peer_list::PeerList;
use self::workers::{Rights, WorkerRights};
use crate::generation::LocalGeneration;
pub use filter::DiscoveryFilter;
pub use known_servers::{KnownServers, ServerSource};
pub use observer::DiscoveryObserver;

/// Request interval. Messages can be lost, and members can start at any time.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Multiplies the interval once the log has a member list.
const IDLE_FACTOR: u32 = 4;
/// A node without a leader for this long, which exceeds any election, is isolated.
const ISOLATED_AFTER: Duration = Duration::from_secs(4);
/// After this long with a leader, connections to peers that only the config file names have closed.
const RECONNECTED_AFTER: Duration = Duration::from_secs(2);

/// Magic prefix and version.
const MAGIC: [u8; 4] = *b"mem2";
/// Requests a list newer than an index, of the sender's generation (any, for a joining node).
const REQUEST: u8 = b'?';
const LIST: u8 = b'!';
/// Carries the sender's cluster id. Admission, the next filter, handles this kind.
pub(crate) const CLUSTER: u8 = b'#';

pub(crate) const fn frame_prefix(kind: u8) -> [u8; 5] {
    let [one, two, three, four] = MAGIC;
    [one, two, three, four, kind]
}

/// A member's identity and address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    /// The peer id of the member's key.
    pub peer: String,
    /// The listen address, in the network's format.
    pub address: String,
}

/// Replaces the set of peers that the network connects to.
pub type Dial = Box<dyn Fn(BTreeMap<NodeId, Contact>) + Send + Sync>;
type OnMembers = Box<dyn Fn(&MemberList) + Send + Sync>;

/// The status of a node's key in the newest known member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listing {
    /// The key is not listed, or only the config file is known.
    Unknown,
    /// The key is listed under the node's id, and these members are the servers.
    Among(BTreeSet<NodeId>),
    /// The key is listed under this different id.
    As(NodeId),
}

/// This node's view of the member list. Clones share state.
pub struct Discovery<W>(Arc<DiscoveryShared<W>>);

struct DiscoveryShared<W> {
    node: NodeId,
    generation: LocalGeneration,
    /// The members in the config file.
    file: BTreeMap<NodeId, Contact>,
    state: Mutex<DiscoveryState>,
    network: OnceLock<(W, Dial)>,
    on_members: OnceLock<OnMembers>,
    has_unlisted: AtomicBool,
    rights: Arc<WorkerRights>,
}

#[derive(Default)]
struct DiscoveryState {
    /// The list in the locally applied log, as of index `at`.
    seen: Arc<MemberList>,
    at: Index,
    /// The last list received from a member or loaded from disk.
    received: PeerList,
    /// The list in use, if it has not been persisted yet.
    unsaved: Option<PeerList>,
    /// The members of the list in use.
    listed: BTreeMap<NodeId, Contact>,
    /// The workers among them.
    workers: Arc<BTreeSet<NodeId>>,
    /// The last known leader of the system group, or the server that this worker follows.
    leader: Option<NodeId>,
    /// Whether the members in the config file are dialled too.
    is_isolated: bool,
    /// Whether this node has had a leader for `RECONNECTED_AFTER`.
    is_reconnected: bool,
    up: BTreeSet<NodeId>,
    /// Connected peers that are hidden from the rest of the node.
    unlisted: BTreeSet<NodeId>,
    voters: BTreeSet<NodeId>,
}

impl DiscoveryState {
    /// Whether the last known leader is this node or is still connected.
    fn has_leader(&self, own: NodeId) -> bool {
        let is_there = |leader| leader == own || self.up.contains(&leader);
        self.leader.is_some_and(is_there)
    }

    /// The index of the newest known list. A joining node may have received a foreign list before
    /// it learned its generation.
    fn newest(&self, own: &LocalGeneration) -> Index {
        if own.is_foreign(self.received.generation) {
            self.at
        } else {
            self.at.max(self.received.at)
        }
    }

    /// The newest list that is known to belong to this node's generation.
    fn newest_list(&self, own: &LocalGeneration) -> Option<PeerList> {
        let (generation, at) = (own.get(), self.at);
        if generation.is_some() && self.received.generation == generation && self.received.at > at {
            return Some(self.received.clone());
        }
        self.seen.is_seeded().then(|| PeerList::of(generation, at, &self.seen))
    }
}

impl<W> Clone for Discovery<W> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<W> std::fmt::Debug for Discovery<W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Discovery").field("node", &self.0.node).finish_non_exhaustive()
    }
}

impl<W: Network> Discovery<W> {
    /// Starts from the members in the config file.
    pub fn new(node: NodeId, generation: LocalGeneration, file: BTreeMap<NodeId, Contact>) -> Self {
        let state = DiscoveryState { listed: file.clone(), ..DiscoveryState::default() };
        let (state, network, on_members) = (Mutex::new(state), OnceLock::new(), OnceLock::new());
        let (has_unlisted, rights) = (AtomicBool::new(false), Arc::default());
        let shared = DiscoveryShared {
            node,
            generation,
            file,
            state,
            network,
            on_members,
            has_unlisted,
            rights,
        };
        Self(Arc::new(shared))
    }

    /// Attaches the network, applies the list saved on `disk` if there is one, and spawns the
    /// refresh task, which ends with the last clone.
    pub async fn open<RT: AsyncRuntime, D: Disk>(&self, network: W, dial: Dial, disk: D) {
        assert!(self.0.network.set((network, dial)).is_ok(), "the network is attached only once");
        match load_members(&disk).await {
            Ok(Some(saved)) => match cbor::decode::<PeerList>(&saved, saved.len()) {
                Ok(list) => self.0.apply_list(&list),
                Err(error) => tracing::warn!(%error, "cannot decode the saved member list"),
            },
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "cannot read the saved member list"),
        }
        drop(RT::spawn(refresh::<RT, W, D>(Arc::downgrade(&self.0), disk)));
    }

    /// Registers the callback that receives each applied member list.
    pub fn on_members(&self, callback: impl Fn(&MemberList) + Send + Sync + 'static) {
        let seen = Arc::clone(&self.0.state().seen);
        if seen.is_seeded() {
            callback(&seen);
        }
        let is_first = self.0.on_members.set(Box::new(callback)).is_ok();
        assert!(is_first, "the callback is registered only once");
    }

    /// Returns the known servers, which may include this node. Workers have no log to ask about.
    pub fn listed(&self) -> BTreeSet<NodeId> {
        let state = self.0.state();
        state.listed.keys().filter(|node| !state.workers.contains(node)).copied().collect()
    }

    pub(crate) fn rights(&self) -> Arc<WorkerRights> {
        Arc::clone(&self.0.rights)
    }

    /// Returns the known members that are workers.
    pub(crate) fn workers(&self) -> Arc<BTreeSet<NodeId>> {
        Arc::clone(&self.0.state().workers)
    }

    /// Returns a node's role, or `None` if it is not a known member.
    pub(crate) fn role(&self, node: NodeId) -> Option<NodeRole> {
        let state = self.0.state();
        let role = if state.workers.contains(&node) { NodeRole::Worker } else { NodeRole::Server };
        state.listed.contains_key(&node).then_some(role)
    }

    pub(crate) fn listing(&self, peer: &str) -> Listing {
        let PeerList { members, workers, .. } =
            self.0.state().newest_list(&self.0.generation).unwrap_or_default();
        match members.iter().find(|member| member.peer == peer) {
            Some(own) if own.id == self.0.node => Listing::Among(
                members.iter().map(|one| one.id).filter(|id| !workers.contains(id)).collect(),
            ),
            Some(other) => Listing::As(other.id),
            None => Listing::Unknown,
        }
    }

    /// Returns the system group's voters, or an empty set before the log has reported them.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.0.state().voters.clone()
    }

    /// Gives a worker what Raft gives a server.
    pub(crate) fn follow_server(&self, system: &Ledger, Upstream { server, voters }: &Upstream) {
        self.follow(system);
        let mut state = self.0.state();
        (state.leader, state.voters) = (*server, voters.iter().copied().collect());
    }

    fn follow(&self, view: &Ledger) {
        let applied = view.member_list();
        let passed = {
            let mut state = self.0.state();
            if !applied.is_seeded() || Arc::ptr_eq(&state.seen, applied) {
                state.at = state.at.max(view.index());
                return;
            }
            (state.seen, state.at) = (Arc::clone(applied), view.index());
            let passed = state.at >= state.newest(&self.0.generation);
            if passed {
                state.unsaved = state.newest_list(&self.0.generation);
            }
            passed
        };
        if passed {
            self.0.connect(&PeerList::of(None, view.index(), applied), BTreeMap::new());
        }
        if let Some(callback) = self.0.on_members.get() {
            callback(applied);
        }
    }
}

impl<W: Network> DiscoveryShared<W> {
    fn state(&self) -> MutexGuard<'_, DiscoveryState> {
        self.state.lock()
    }

    fn connect(&self, new: &PeerList, mut list: BTreeMap<NodeId, Contact>) {
        let PeerList { members, workers, restrictions, .. } = new;
        let contact = |member: &ClusterMember| Contact {
            peer: member.peer.clone(),
            address: member.address.clone(),
        };
        list.extend(members.iter().map(|member| (member.id, contact(member))));
        self.rights.update(|node| list.contains_key(node), workers, restrictions);
        self.state().workers = Arc::new(workers.clone());
        self.state().listed = list;
        self.dial();
    }

    fn dial(&self) {
        let list = {
            let state = self.state();
            let mut list = if state.is_isolated { self.file.clone() } else { BTreeMap::new() };
            list.extend(state.listed.clone());
            list
        };
        if let Some((_network, dial)) = self.network.get() {
            dial(list);
        }
    }

    fn set_isolated(&self, is_isolated: bool, is_reconnected: bool) {
        let changes_something = {
            let mut state = self.state();
            state.is_reconnected = is_reconnected;
            let others = self.file.keys().any(|id| !state.listed.contains_key(id));
            std::mem::replace(&mut state.is_isolated, is_isolated) != is_isolated && others
        };
        if changes_something {
            if is_isolated {
                tracing::info!(node = %self.node, "no leader reachable; also dialling the configured members");
            }
            self.dial();
        }
    }

    /// Applies a received or saved list, unless it belongs to another generation.
    fn apply_list(&self, list: &PeerList) {
        if self.generation.is_foreign(list.generation) {
            return;
        }
        self.state().received = list.clone();
        // A joining node may see a foreign list first, so it retains the configured members.
        let is_joining = self.generation.get().is_none();
        let retained = if is_joining { self.file.clone() } else { BTreeMap::new() };
        self.connect(list, retained);
    }

    /// Records a connection. Returns whether the peer is an unlisted one, dialled as a fallback.
    fn peer_up(&self, peer: NodeId) -> bool {
        let mut state = self.state();
        state.up.insert(peer);
        let is_unlisted = state.is_isolated && !state.listed.contains_key(&peer);
        if is_unlisted {
            state.unlisted.insert(peer);
            self.has_unlisted.store(true, Ordering::Release);
        }
        is_unlisted
    }

    /// Records a disconnect. Returns whether the peer was unlisted.
    fn peer_down(&self, peer: NodeId) -> bool {
        let mut state = self.state();
        state.up.remove(&peer);
        self.forget_unlisted(&mut state, peer)
    }

    /// Stops hiding a peer that is now listed, or that stayed connected after the isolation ended
    /// (a former member that admission must notify). Returns whether it did.
    fn reveal(&self, peer: NodeId) -> bool {
        if !self.has_unlisted.load(Ordering::Acquire) {
            return false;
        }
        let mut state = self.state();
        (state.listed.contains_key(&peer) || state.is_reconnected)
            && self.forget_unlisted(&mut state, peer)
    }

    fn forget_unlisted(&self, state: &mut DiscoveryState, peer: NodeId) -> bool {
        let was_unlisted = state.unlisted.remove(&peer);
        self.has_unlisted.store(!state.unlisted.is_empty(), Ordering::Release);
        was_unlisted
    }

    /// Called for every frame, so the common case avoids the lock.
    fn is_unlisted(&self, peer: NodeId) -> bool {
        self.has_unlisted.load(Ordering::Acquire) && self.state().unlisted.contains(&peer)
    }

    fn request(&self, peer: NodeId) {
        let newest = self.state().newest(&self.generation);
        self.send(peer, REQUEST, &(self.generation.get(), newest));
    }

    fn handle_message(&self, from: NodeId, kind: u8, body: &[u8]) {
        let received = match kind {
            REQUEST => cbor::decode(body, body.len())
                .map(|(generation, than)| self.respond(from, generation, than)),
            // A list decides who is a server.
            LIST if self.rights.of(from) == Rights::Restricted => return,
            LIST => cbor::decode(body, FRAME_BYTES_MAX).map(|list| self.take(list)),
            _unknown => return,
        };
        if let Err(error) = received {
            tracing::warn!(%from, %error, "cannot decode a discovery message");
        }
    }

    fn respond(&self, from: NodeId, generation: Option<Generation>, than: Index) {
        if self.generation.is_foreign(generation) || self.state().newest(&self.generation) <= than {
            return;
        }
        let Some(list) = self.state().newest_list(&self.generation) else { return };
        self.send(from, LIST, &list);
    }

    /// Adopts a member's list until the log passes it.
    fn take(&self, list: PeerList) {
        if self.generation.is_foreign(list.generation)
            || list.at <= self.state().newest(&self.generation)
        {
            return;
        }
        let before = self.state().newest_list(&self.generation);
        self.apply_list(&list);
        // A node that lags by an entry receives the same members again, which is not worth a sync.
        if before
            .is_none_or(|it| it.members != list.members || it.restrictions != list.restrictions)
        {
            self.state().unsaved = Some(list);
        }
    }

    fn send<T: Serialize>(&self, to: NodeId, kind: u8, body: &T) {
        let frame = [&frame_prefix(kind)[..], &cbor::encode(body)].concat();
        if let Some((network, _dial)) = self.network.get()
            && let Err(error) = network.send(to, Lane::Control, Bytes::from(frame))
        {
            tracing::debug!(%to, %error, "cannot send a discovery message");
        }
    }
}

/// Periodically requests newer lists and persists changes, until the node stops.
async fn refresh<RT: AsyncRuntime, W: Network, D: Disk>(node: Weak<DiscoveryShared<W>>, disk: D) {
    let started = <RT::Instant as Instant>::now();
    let (mut led_at, mut lost_at) = (started, started);
    for round in 0_usize.. {
        let (has_list, unsaved) = {
            let Some(node) = node.upgrade() else { return };
            let (has_list, has_leader, mut up, unsaved) = {
                let mut state = node.state();
                let has_leader = state.has_leader(node.node);
                (state.seen.is_seeded(), has_leader, state.up.clone(), state.unsaved.take())
            };
            let now = <RT::Instant as Instant>::now();
            *(if has_leader { &mut led_at } else { &mut lost_at }) = now;
            node.set_isolated(now - led_at >= ISOLATED_AFTER, now - lost_at >= RECONNECTED_AFTER);
            // The leader's log delivers the list, but it may be stale, so ask one peer per round.
            // Workers get the list from their servers, and are asked only if there is no leader.
            let workers = Arc::clone(&node.state().workers);
            let is_settled = has_list && has_leader;
            up.retain(|peer| {
                !is_settled || !workers.contains(peer) && !workers.contains(&node.node)
            });
            let count = if is_settled { 1 } else { up.len() };
            let in_turn = up.iter().cycle().skip(round % up.len().max(1));
            in_turn.take(count).for_each(|peer| node.request(*peer));
            (has_list, unsaved)
        };
        if let Some(list) = unsaved
            && let Err(error) = save_members(&disk, cbor::encode(&list).into()).await
        {
            tracing::warn!(%error, "cannot save the member list");
            let Some(node) = node.upgrade() else { return };
            node.state().unsaved.get_or_insert(list);
        }
        RT::sleep(if has_list { RETRY_INTERVAL * IDLE_FACTOR } else { RETRY_INTERVAL }).await;
    }
}

#[cfg(test)]
pub(crate) fn list_frame(generation: Generation, log: &Ledger) -> Bytes {
    let list = PeerList::of(Some(generation), log.index(), log.member_list());
    [&frame_prefix(LIST)[..], &cbor::encode(&list)].concat().into()
}
