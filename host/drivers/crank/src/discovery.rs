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
//! file. Those may not be members, and only discovery messages are exchanged until a list names
//! them.
//!
//! Messages are short frames on the `Control` lane with their own magic prefix. Each list carries
//! its generation. A new generation starts at a far higher index, so its list would otherwise
//! always win and disconnect the old members from each other. These messages are handled before
//! admission has identified foreign peers, so they check the generation themselves.

#[cfg(test)]
mod compat_tests;
mod filter;
mod observer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant};
use quorate_ledger::{Ledger, Roster, RosterMember};
use quorate_storage::{keep_members, kept_members};
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::{Disk, Era, Index, Lane, NodeId, Wire, cbor};
use serde::{Deserialize, Serialize};

use crate::generation::OwnEra;
pub use filter::Usher;
pub use observer::Listener;

/// Request interval. Messages can be lost, and members can start at any time.
const ASK_EVERY: Duration = Duration::from_millis(250);
/// Multiplies the interval once the log has a member list.
const RESTING: u32 = 4;
/// A node without a leader for this long, which exceeds any election, is isolated.
const LOST_AFTER: Duration = Duration::from_secs(4);
/// After this long with a leader, connections to peers that only the config file names have closed.
const FOUND_AFTER: Duration = Duration::from_secs(2);

/// Magic prefix and version.
const HEAD: [u8; 4] = *b"mem2";
/// Requests a list newer than an index, of the sender's generation (any, for a joining node).
const ASK: u8 = b'?';
/// Carries a [`List`].
const LIST: u8 = b'!';
/// Carries the sender's cluster id. Admission, the next filter, handles this kind.
pub(crate) const CLUSTER: u8 = b'#';

/// Returns the prefix of a frame of this kind.
pub(crate) const fn head_of(kind: u8) -> [u8; 5] {
    let [one, two, three, four] = HEAD;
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
type Copies = Box<dyn Fn(usize) + Send + Sync>;

/// A member list as sent and persisted, with the generation and log index that it reflects.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct List {
    era: Option<Era>,
    at: Index,
    members: Vec<RosterMember>,
}

/// The status of a node's key in the newest known member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listing {
    /// The key is not listed, or only the config file is known.
    Unknown,
    /// The key is listed under the node's id, among these members.
    Among(BTreeSet<NodeId>),
    /// The key is listed under this different id.
    As(NodeId),
}

/// This node's view of the member list. Clones share state.
pub struct Contacts<W>(Arc<Inner<W>>);

struct Inner<W> {
    node: NodeId,
    era: OwnEra,
    /// The members in the config file.
    file: BTreeMap<NodeId, Contact>,
    state: Mutex<State>,
    wire: OnceLock<(W, Dial)>,
    /// Receives the member count when it changes.
    count: OnceLock<Copies>,
    /// Whether any connected peer is unlisted.
    has_strangers: AtomicBool,
}

#[derive(Default)]
struct State {
    /// The list in the locally applied log, as of index `at`.
    seen: Arc<Roster>,
    at: Index,
    /// The last list received from a member or loaded from disk.
    heard: List,
    /// The list in use, if it has not been persisted yet.
    unkept: Option<List>,
    /// The members of the list in use.
    listed: BTreeMap<NodeId, Contact>,
    /// The last known leader of the system group.
    leader: Option<NodeId>,
    /// Whether the members in the config file are dialled too.
    is_lost: bool,
    /// Whether this node has had a leader for `FOUND_AFTER`.
    is_found: bool,
    up: BTreeSet<NodeId>,
    /// Connected peers that are hidden from the rest of the node.
    strangers: BTreeSet<NodeId>,
    /// The system group's voters.
    voters: BTreeSet<NodeId>,
}

impl State {
    /// Whether the last known leader is this node or is still connected.
    fn is_led(&self, own: NodeId) -> bool {
        let is_there = |leader| leader == own || self.up.contains(&leader);
        self.leader.is_some_and(is_there)
    }

    /// The index of the newest known list. A joining node may have received a foreign list before
    /// it learned its generation.
    fn newest(&self, own: &OwnEra) -> Index {
        if own.is_apart(self.heard.era) { self.at } else { self.at.max(self.heard.at) }
    }

    /// The newest list that is known to belong to this node's generation.
    fn newest_list(&self, own: &OwnEra) -> Option<List> {
        let (era, at) = (own.get(), self.at);
        if era.is_some() && self.heard.era == era && self.heard.at > at {
            return Some(self.heard.clone());
        }
        self.seen.begun().then(|| List { era, at, members: self.seen.members().cloned().collect() })
    }
}

impl<W> Clone for Contacts<W> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<W> std::fmt::Debug for Contacts<W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Contacts").field("node", &self.0.node).finish_non_exhaustive()
    }
}

impl<W: Wire> Contacts<W> {
    /// Starts from the members in the config file.
    pub fn new(node: NodeId, era: OwnEra, file: BTreeMap<NodeId, Contact>) -> Self {
        let state = State { listed: file.clone(), ..State::default() };
        let (state, wire, count) = (Mutex::new(state), OnceLock::new(), OnceLock::new());
        let has_strangers = AtomicBool::new(false);
        Self(Arc::new(Inner { node, era, file, state, wire, count, has_strangers }))
    }

    /// Attaches the network, applies the list saved on `disk` if there is one, and spawns the
    /// refresh task, which ends with the last clone.
    pub async fn open<RT: AsyncRuntime, D: Disk>(&self, wire: W, dial: Dial, disk: D) {
        assert!(self.0.wire.set((wire, dial)).is_ok(), "the network is attached only once");
        match kept_members(&disk).await {
            Ok(Some(kept)) => match cbor::decode::<List>(&kept, kept.len()) {
                Ok(list) => self.0.dial_by(&list),
                Err(error) => tracing::warn!(%error, "cannot decode the saved member list"),
            },
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "cannot read the saved member list"),
        }
        drop(RT::spawn(look_after::<RT, W, D>(Arc::downgrade(&self.0), disk)));
    }

    /// Registers the callback that receives the member count.
    pub fn count_for(&self, told: impl Fn(usize) + Send + Sync + 'static) {
        let seen = Arc::clone(&self.0.state().seen);
        if seen.begun() {
            told(seen.members().count());
        }
        assert!(self.0.count.set(Box::new(told)).is_ok(), "the callback is registered only once");
    }

    /// Returns the known members, which may include this node.
    pub fn listed(&self) -> BTreeSet<NodeId> {
        self.0.state().listed.keys().copied().collect()
    }

    /// Looks up this node's key, `peer`, in the newest list.
    pub(crate) fn listing(&self, peer: &str) -> Listing {
        let List { members, .. } = self.0.state().newest_list(&self.0.era).unwrap_or_default();
        match members.iter().find(|member| member.peer == peer) {
            Some(own) if own.id == self.0.node => {
                Listing::Among(members.iter().map(|one| one.id).collect())
            }
            Some(other) => Listing::As(other.id),
            None => Listing::Unknown,
        }
    }

    /// Returns the system group's voters, or an empty set before the log has reported them.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.0.state().voters.clone()
    }

    /// Updates the list from a newly applied state.
    fn follow(&self, view: &Ledger) {
        let roster = view.roster();
        let passed = {
            let mut state = self.0.state();
            if !roster.begun() || Arc::ptr_eq(&state.seen, roster) {
                state.at = state.at.max(view.index());
                return;
            }
            (state.seen, state.at) = (Arc::clone(roster), view.index());
            let passed = state.at >= state.newest(&self.0.era);
            if passed {
                state.unkept = state.newest_list(&self.0.era);
            }
            passed
        };
        if passed {
            self.0.connect(roster.members(), BTreeMap::new());
        }
        if let Some(count) = self.0.count.get() {
            count(roster.members().count());
        }
    }
}

impl<W: Wire> Inner<W> {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn connect<'m>(
        &self,
        members: impl Iterator<Item = &'m RosterMember>,
        mut list: BTreeMap<NodeId, Contact>,
    ) {
        let contact = |member: &RosterMember| Contact {
            peer: member.peer.clone(),
            address: member.address.clone(),
        };
        list.extend(members.map(|member| (member.id, contact(member))));
        self.state().listed = list;
        self.dial();
    }

    fn dial(&self) {
        let list = {
            let state = self.state();
            let mut list = if state.is_lost { self.file.clone() } else { BTreeMap::new() };
            list.extend(state.listed.clone());
            list
        };
        if let Some((_wire, dial)) = self.wire.get() {
            dial(list);
        }
    }

    /// Starts or stops dialling the members in the config file.
    fn set_lost(&self, is_lost: bool, is_found: bool) {
        let changes_something = {
            let mut state = self.state();
            state.is_found = is_found;
            let others = self.file.keys().any(|id| !state.listed.contains_key(id));
            std::mem::replace(&mut state.is_lost, is_lost) != is_lost && others
        };
        if changes_something {
            if is_lost {
                tracing::info!(node = %self.node, "no leader reachable; also dialling the configured members");
            }
            self.dial();
        }
    }

    /// Applies a received or saved list, unless it belongs to another generation.
    fn dial_by(&self, list: &List) {
        if self.era.is_apart(list.era) {
            return;
        }
        self.state().heard = list.clone();
        // A joining node may see a foreign list first, so it retains the configured members.
        let joins = self.era.get().is_none();
        self.connect(list.members.iter(), if joins { self.file.clone() } else { BTreeMap::new() });
    }

    /// Records a connection. Returns whether the peer is unlisted and was dialled only as a
    /// fallback.
    fn meet(&self, peer: NodeId) -> bool {
        let mut state = self.state();
        state.up.insert(peer);
        let is_stranger = state.is_lost && !state.listed.contains_key(&peer);
        if is_stranger {
            state.strangers.insert(peer);
            self.has_strangers.store(true, Ordering::Release);
        }
        is_stranger
    }

    /// Records a disconnect. Returns whether the peer was unlisted.
    fn part(&self, peer: NodeId) -> bool {
        let mut state = self.state();
        state.up.remove(&peer);
        self.forget_stranger(&mut state, peer)
    }

    /// Stops hiding a peer that is now listed, or that stayed connected after the isolation ended
    /// (a former member that admission must notify). Returns whether it did.
    fn is_introduced(&self, peer: NodeId) -> bool {
        if !self.has_strangers.load(Ordering::Acquire) {
            return false;
        }
        let mut state = self.state();
        (state.listed.contains_key(&peer) || state.is_found)
            && self.forget_stranger(&mut state, peer)
    }

    fn forget_stranger(&self, state: &mut State, peer: NodeId) -> bool {
        let was_stranger = state.strangers.remove(&peer);
        self.has_strangers.store(!state.strangers.is_empty(), Ordering::Release);
        was_stranger
    }

    /// Called for every frame, so the common case avoids the lock.
    fn is_stranger(&self, peer: NodeId) -> bool {
        self.has_strangers.load(Ordering::Acquire) && self.state().strangers.contains(&peer)
    }

    /// Requests a list that is newer than this node's.
    fn ask(&self, peer: NodeId) {
        let newest = self.state().newest(&self.era);
        self.say(peer, ASK, &(self.era.get(), newest));
    }

    fn hear(&self, from: NodeId, kind: u8, body: &[u8]) {
        let heard = match kind {
            ASK => cbor::decode(body, body.len()).map(|(era, than)| self.answer(from, era, than)),
            LIST => cbor::decode(body, FRAME_BYTES_MAX).map(|list| self.take(list)),
            _unknown => return,
        };
        if let Err(error) = heard {
            tracing::warn!(%from, %error, "cannot decode a discovery message");
        }
    }

    fn answer(&self, from: NodeId, era: Option<Era>, than: Index) {
        if self.era.is_apart(era) || self.state().newest(&self.era) <= than {
            return;
        }
        let Some(list) = self.state().newest_list(&self.era) else { return };
        self.say(from, LIST, &list);
    }

    /// Adopts a member's list until the log passes it.
    fn take(&self, list: List) {
        if self.era.is_apart(list.era) || list.at <= self.state().newest(&self.era) {
            return;
        }
        let before = self.state().newest_list(&self.era);
        self.dial_by(&list);
        // A node that lags by an entry receives the same members again, which is not worth a sync.
        if before.is_none_or(|before| before.members != list.members) {
            self.state().unkept = Some(list);
        }
    }

    fn say<T: Serialize>(&self, to: NodeId, kind: u8, body: &T) {
        let word = [&head_of(kind)[..], &cbor::encode(body)].concat();
        if let Some((wire, _dial)) = self.wire.get()
            && let Err(error) = wire.send(to, Lane::Control, Bytes::from(word))
        {
            tracing::debug!(%to, %error, "cannot send a discovery message");
        }
    }
}

/// Periodically requests newer lists and persists changes, until the node stops.
async fn look_after<RT: AsyncRuntime, W: Wire, D: Disk>(node: Weak<Inner<W>>, disk: D) {
    let began = <RT::Instant as Instant>::now();
    let (mut led_at, mut lost_at) = (began, began);
    for round in 0_usize.. {
        let (begun, unkept) = {
            let Some(node) = node.upgrade() else { return };
            let (begun, is_led, up, unkept) = {
                let mut state = node.state();
                let is_led = state.is_led(node.node);
                (state.seen.begun(), is_led, state.up.clone(), state.unkept.take())
            };
            let now = <RT::Instant as Instant>::now();
            *(if is_led { &mut led_at } else { &mut lost_at }) = now;
            node.set_lost(now - led_at >= LOST_AFTER, now - lost_at >= FOUND_AFTER);
            // With a leader, the log delivers the list. That leader may be stale, so ask one peer
            // per round.
            let asked = if begun && is_led { 1 } else { up.len() };
            let in_turn = up.iter().cycle().skip(round % up.len().max(1));
            in_turn.take(asked).for_each(|peer| node.ask(*peer));
            (begun, unkept)
        };
        if let Some(list) = unkept
            && let Err(error) = keep_members(&disk, cbor::encode(&list).into()).await
        {
            tracing::warn!(%error, "cannot save the member list");
            let Some(node) = node.upgrade() else { return };
            node.state().unkept.get_or_insert(list);
        }
        RT::sleep(if begun { ASK_EVERY * RESTING } else { ASK_EVERY }).await;
    }
}

/// Encodes the frame in which a member sends the list in its log.
#[cfg(test)]
pub(crate) fn list_word(era: Era, log: &Ledger) -> Bytes {
    let members = log.roster().members().cloned().collect();
    let list = List { era: Some(era), at: log.index(), members };
    [&head_of(LIST)[..], &cbor::encode(&list)].concat().into()
}
