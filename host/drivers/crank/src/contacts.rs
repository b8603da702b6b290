//! Whom a node connects to.
//!
//! The node's file only begins it. Once the log has a list of members, that list is
//! handed to the wire each time it changes. But a node that joins, or comes back
//! after long, has not read that list yet, or reads old ones on its way to the newest:
//! whoever leads may be on none of them, and would never get through. So members ask
//! each other for a newer list than their own, when they meet and now and then, and a
//! list that a member gives counts until the log has passed it. The newest is kept on
//! disk, for the next start, and passed on also by a node whose own log does not run:
//! it may be the only one that two others both know.
//!
//! All whom it names may be gone by then. So a node that reaches no leader for a while
//! also asks whom its file names. Those may be anybody, members or not: nothing but
//! words about lists is exchanged with them until a list names them.
//!
//! Words are short frames on the lane `Control` with a head
//! of their own, like those about directories.
//!
//! Each list names its era. One that was begun anew counts its entries from far behind
//! the others', so that its list would always be the newer one, and members of the era
//! before who dialled by it would lose each other. These words pass before admission
//! has told who is elsewhere, so they tell it themselves.

#[cfg(test)]
mod compat_tests;
mod listener;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant};
use quorate_ledger::{Ledger, Roster, RosterMember};
use quorate_storage::{keep_members, kept_members};
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::{Disk, Era, Inbox, Index, Lane, NodeId, Wire, WireEvent, cbor};
use serde::{Deserialize, Serialize};

use crate::era::OwnEra;
pub use listener::Listener;

/// Words may be lost, and members come when they come.
const ASK_EVERY: Duration = Duration::from_millis(250);
/// Who has a list, and is at rest, asks this much more seldom.
const RESTING: u32 = 4;
/// Who reaches no leader for so long is lost: longer than any election.
const LOST_AFTER: Duration = Duration::from_secs(4);
/// Who has one for so long has parted with whom it asked meanwhile.
const FOUND_AFTER: Duration = Duration::from_secs(2);

/// Names frames of this file and their version.
const HEAD: [u8; 4] = *b"mem2";
/// The list of this era, if it is newer than that of this index: from who joins, of any.
const ASK: u8 = b'?';
/// A [`List`].
const LIST: u8 = b'!';
/// Which cluster the sender is of: a word of `admission`, which stands further inside.
pub(crate) const CLUSTER: u8 = b'#';

/// How a frame of this kind begins.
pub(crate) const fn head_of(kind: u8) -> [u8; 5] {
    let [one, two, three, four] = HEAD;
    [one, two, three, four, kind]
}

/// How a member is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    /// The peer id of its key.
    pub peer: String,
    /// Where it listens, as its wire reads it.
    pub address: String,
}

/// Connects to these and to no others.
pub type Dial = Box<dyn Fn(BTreeMap<NodeId, Contact>) + Send + Sync>;
type Copies = Box<dyn Fn(usize) + Send + Sync>;

/// A list, as it is sent and kept: that of the log of this era, as of this index.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct List {
    era: Option<Era>,
    at: Index,
    members: Vec<RosterMember>,
}

/// What the newest list that a node knows says of its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listing {
    /// Nothing, or there is none but its file.
    Unknown,
    /// It is that of one of these members.
    Among(BTreeSet<NodeId>),
    /// It was admitted under this id, which is not the node's.
    As(NodeId),
}

/// The list as this node knows it. Clones share it.
pub struct Contacts<W>(Arc<Inner<W>>);

struct Inner<W> {
    node: NodeId,
    era: OwnEra,
    /// As the node file has them.
    file: BTreeMap<NodeId, Contact>,
    state: Mutex<State>,
    wire: OnceLock<(W, Dial)>,
    /// Told how many members there are.
    count: OnceLock<Copies>,
    /// Whether some are connected of whom no list is known that names them.
    has_strangers: AtomicBool,
}

#[derive(Default)]
struct State {
    /// The list in the log, as far as it is applied here, and its index.
    seen: Arc<Roster>,
    at: Index,
    /// The last list that a member gave, or that was kept.
    heard: List,
    /// The list that is dialled by and not kept yet, where there is one.
    unkept: Option<List>,
    /// Whom it names.
    listed: BTreeMap<NodeId, Contact>,
    /// Who leads the system group, as the last that this node has heard.
    leader: Option<NodeId>,
    /// Whether whom the file names is dialled as well.
    is_lost: bool,
    /// Whether it has not been for a while.
    is_found: bool,
    up: BTreeSet<NodeId>,
    /// Those of them that nothing else here knows of.
    strangers: BTreeSet<NodeId>,
    /// Who votes in the system group.
    voters: BTreeSet<NodeId>,
}

impl State {
    /// Whether a leader is there. One that was heard of may be long gone.
    fn is_led(&self, own: NodeId) -> bool {
        let is_there = |leader| leader == own || self.up.contains(&leader);
        self.leader.is_some_and(is_there)
    }

    /// Of the newest list that this node knows. One that joined may have heard of another era's
    /// before it learned its own.
    fn newest(&self, own: &OwnEra) -> Index {
        if own.is_apart(self.heard.era) { self.at } else { self.at.max(self.heard.at) }
    }

    /// That list, where it is known to be of this node's era.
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
    /// The list of the node's file.
    pub fn new(node: NodeId, era: OwnEra, file: BTreeMap<NodeId, Contact>) -> Self {
        let state = State { listed: file.clone(), ..State::default() };
        let (state, wire, count) = (Mutex::new(state), OnceLock::new(), OnceLock::new());
        let has_strangers = AtomicBool::new(false);
        Self(Arc::new(Inner { node, era, file, state, wire, count, has_strangers }))
    }

    /// The wire is there; it knows the list of the file, or is told the one that was kept on
    /// `disk`. What is begun ends with the last clone.
    pub async fn open<RT: AsyncRuntime, D: Disk>(&self, wire: W, dial: Dial, disk: D) {
        assert!(self.0.wire.set((wire, dial)).is_ok(), "a node has one wire");
        match kept_members(&disk).await {
            Ok(Some(kept)) => match cbor::decode::<List>(&kept, kept.len()) {
                Ok(list) => self.0.dial_by(&list),
                Err(error) => tracing::warn!(%error, "the list of members is of another version"),
            },
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "the list of members was not read"),
        }
        drop(RT::spawn(look_after::<RT, W, D>(Arc::downgrade(&self.0), disk)));
    }

    /// Tells from now on how many members there are.
    pub fn count_for(&self, told: impl Fn(usize) + Send + Sync + 'static) {
        let seen = Arc::clone(&self.0.state().seen);
        if seen.begun() {
            told(seen.members().count());
        }
        assert!(self.0.count.set(Box::new(told)).is_ok(), "one is told");
    }

    /// The members as far as they are known; this node may be among them.
    pub fn listed(&self) -> BTreeSet<NodeId> {
        self.0.state().listed.keys().copied().collect()
    }

    /// How the key of this node, `peer`, is listed.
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

    /// Who votes in the system group, as its log says here; nobody before that is known.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.0.state().voters.clone()
    }

    /// The log has this state.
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

    /// From now on whom the file names is asked as well, or no more.
    fn set_lost(&self, is_lost: bool, is_found: bool) {
        let changes_something = {
            let mut state = self.state();
            state.is_found = is_found;
            let others = self.file.keys().any(|id| !state.listed.contains_key(id));
            std::mem::replace(&mut state.is_lost, is_lost) != is_lost && others
        };
        if changes_something {
            if is_lost {
                tracing::info!(node = %self.node, "reaches no leader; also asks whom only its file names");
            }
            self.dial();
        }
    }

    /// Dials by a list that was given or kept, where it is of this era.
    fn dial_by(&self, list: &List) {
        if self.era.is_apart(list.era) {
            return;
        }
        self.state().heard = list.clone();
        // Who joins may be told of another era first: whom its file names stays known until then.
        let joins = self.era.get().is_none();
        self.connect(list.members.iter(), if joins { self.file.clone() } else { BTreeMap::new() });
    }

    /// A peer is connected; whether it is there only because this node is lost.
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

    /// It is connected no more; whether it was a stranger.
    fn part(&self, peer: NodeId) -> bool {
        let mut state = self.state();
        state.up.remove(&peer);
        self.forget_stranger(&mut state, peer)
    }

    /// Whether a list names now who was a stranger; or it stayed when this node was lost no more, as
    /// it is there for another reason: admission has something to tell it.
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

    /// Asked of each frame, and hardly ever is there one.
    fn is_stranger(&self, peer: NodeId) -> bool {
        self.has_strangers.load(Ordering::Acquire) && self.state().strangers.contains(&peer)
    }

    /// Asks a member for a list that is newer than this node's.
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
            tracing::warn!(%from, %error, "a word about members cannot be read");
        }
    }

    fn answer(&self, from: NodeId, era: Option<Era>, than: Index) {
        if self.era.is_apart(era) || self.state().newest(&self.era) <= than {
            return;
        }
        let Some(list) = self.state().newest_list(&self.era) else { return };
        self.say(from, LIST, &list);
    }

    /// A member gave a list: it counts until the log has passed it.
    fn take(&self, list: List) {
        if self.era.is_apart(list.era) || list.at <= self.state().newest(&self.era) {
            return;
        }
        let before = self.state().newest_list(&self.era);
        self.dial_by(&list);
        // Whoever is an entry behind is given the same members again, which are worth no sync.
        if before.is_none_or(|before| before.members != list.members) {
            self.state().unkept = Some(list);
        }
    }

    fn say<T: Serialize>(&self, to: NodeId, kind: u8, body: &T) {
        let word = [&head_of(kind)[..], &cbor::encode(body)].concat();
        if let Some((wire, _dial)) = self.wire.get()
            && let Err(error) = wire.send(to, Lane::Control, Bytes::from(word))
        {
            tracing::debug!(%to, %error, "a word about members was not taken");
        }
    }
}

/// Asks now and then, and keeps what is new, for as long as there is a node.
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
            // Who is led gets the list by its log, unless that leader is of the past: it asks in turn.
            let asked = if begun && is_led { 1 } else { up.len() };
            let in_turn = up.iter().cycle().skip(round % up.len().max(1));
            in_turn.take(asked).for_each(|peer| node.ask(*peer));
            (begun, unkept)
        };
        if let Some(list) = unkept
            && let Err(error) = keep_members(&disk, cbor::encode(&list).into()).await
        {
            tracing::warn!(%error, "the list of members was not kept");
            let Some(node) = node.upgrade() else { return };
            node.state().unkept.get_or_insert(list);
        }
        RT::sleep(if begun { ASK_EVERY * RESTING } else { ASK_EVERY }).await;
    }
}

/// Takes this file's words out of what arrives, and passes the rest on.
#[derive(Clone, Debug)]
pub struct Usher<I, W> {
    /// Whose words.
    pub contacts: Contacts<W>,
    /// Whatever else comes.
    pub inside: I,
}

impl<I: Inbox, W: Wire> Inbox for Usher<I, W> {
    async fn deliver(&self, event: WireEvent) {
        let contacts = &self.contacts.0;
        match &event {
            WireEvent::Frame { from, lane, frame } => {
                if *lane == Lane::Control
                    && let Some((kind, body)) =
                        frame.strip_prefix(&HEAD).and_then(<[u8]>::split_first)
                    && *kind != CLUSTER
                {
                    contacts.hear(*from, *kind, body);
                    if contacts.is_introduced(*from) {
                        self.inside.deliver(WireEvent::PeerUp(*from)).await;
                    }
                    return;
                }
                if contacts.is_stranger(*from) {
                    return;
                }
            }
            WireEvent::PeerUp(peer) => {
                let is_stranger = contacts.meet(*peer);
                contacts.ask(*peer);
                if is_stranger {
                    return;
                }
            }
            WireEvent::PeerGone(peer, _how) => {
                if contacts.part(*peer) {
                    return;
                }
            }
        }
        self.inside.deliver(event).await;
    }
}

/// The word by which a member of this era gives the list that it has in its log.
#[cfg(test)]
pub(crate) fn list_word(era: Era, log: &Ledger) -> Bytes {
    let members = log.roster().members().cloned().collect();
    let list = List { era: Some(era), at: log.index(), members };
    [&head_of(LIST)[..], &cbor::encode(&list)].concat().into()
}
