//! Routes network events to Raft, the blob exchange or the kernel, and Raft's notifications to the
//! kernel and the watchers.

pub(crate) mod cluster_events;
mod early;
pub mod events;
pub(crate) mod key_watchers;
pub(crate) mod notify;
mod protocol_version;
mod task_watchers;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant as _};
use parking_lot::{Mutex, MutexGuard};
use quorate_kernel::io::Input;
use quorate_ledger::Ledger;
use quorate_raft::Observer;
use quorate_types::restriction::Restrictions;
use quorate_types::{
    Disk, EventKind, GroupId, Inbox, Index, Lane, Network, NetworkEvent, NodeId, Term,
};

use crate::blobs::BlobExchange;
use crate::gossip::GossipPort;
use crate::groups::Groups;
use crate::queue::Queue;
use crate::relay::Routes;
use crate::tunnel::Tunnel;
use cluster_events::ClusterEventLog;
use early::EarlyPeers;
use events::EventLog;
use key_watchers::KeyWatchers;
use protocol_version::VersionFilter;

/// Limit on queued kernel inputs: 64 MiB at 1 KiB each, and larger frames are bounded by their
/// lane. Further frames are dropped, which senders must tolerate on any network.
const INPUTS_MAX: usize = 65_536;

/// The kernel's input queue, and the event and key-change feeds for watchers.
#[derive(Clone, Debug)]
pub struct Mailbox {
    pub(crate) inputs: Queue<Input>,
    pub(crate) events: EventLog,
    pub(crate) cluster_events: ClusterEventLog,
    pub(crate) changed: KeyWatchers,
    pub(crate) tunnel: Tunnel,
    pub(crate) gossip: GossipPort,
    pub(crate) routes: Routes,
    failed: Arc<OnceLock<String>>,
}

impl Default for Mailbox {
    fn default() -> Self {
        Self {
            inputs: Queue::new(INPUTS_MAX),
            events: EventLog::default(),
            cluster_events: ClusterEventLog::default(),
            changed: KeyWatchers::default(),
            tunnel: Tunnel::default(),
            gossip: GossipPort::default(),
            routes: Routes::default(),
            failed: Arc::new(OnceLock::new()),
        }
    }
}

impl Mailbox {
    /// Returns the fatal error that stopped the log or the kernel, if any.
    pub fn failure(&self) -> Option<&str> {
        self.failed.get().map(String::as_str)
    }

    /// Passes the members' restrictions to everything that receives their frames.
    pub(crate) fn set_restrictions(&self, restrictions: Arc<Restrictions>) {
        self.tunnel.set_restrictions(Arc::clone(&restrictions));
        self.gossip.inbox.set_restrictions(Arc::clone(&restrictions));
        self.inputs.push_always(Input::Restrictions(restrictions));
    }

    /// Records a fatal error and stops the event loop.
    pub(crate) fn fail(&self, reason: String) {
        tracing::error!(reason, "stopping after a fatal error");
        if self.failed.set(reason).is_ok() {
            self.inputs.close();
            self.changed.close();
        }
    }
}

impl Observer for Mailbox {
    fn applied(&self, group: GroupId, index: Index, events: &Arc<[EventKind]>, view: &Arc<Ledger>) {
        self.events.append(group, index, events);
        self.changed.notify(group, view);
        if tracing::enabled!(tracing::Level::DEBUG) {
            log_applied(group, index, events, view);
        }
        // This input must not be lost, and Raft bounds the entries in flight.
        let (events, view) = (Arc::clone(events), Arc::clone(view));
        self.inputs.push_always(Input::Applied { group, index, events, view });
    }

    fn restored(&self, group: GroupId, index: Index, view: &Arc<Ledger>) {
        self.events.skip_to(group, index);
        self.changed.notify(group, view);
        let view = Arc::clone(view);
        self.inputs.push_always(Input::Applied { group, index, events: Arc::default(), view });
    }

    fn leadership(&self, group: GroupId, leader: Option<NodeId>, term: Term) {
        self.inputs.push_always(Input::Leadership { group, leader, term });
    }

    fn membership(&self, group: GroupId, voters: &[NodeId], learners: &[NodeId]) {
        let (voters, learners) = (voters.to_vec(), learners.to_vec());
        self.inputs.push_always(Input::GroupMembers { group, voters, learners });
    }

    fn failed(&self, group: GroupId, reason: String) {
        self.fail(format!("the log of group {group} has stopped: {reason}"));
    }
}

fn log_applied(group: GroupId, index: Index, events: &[EventKind], view: &Ledger) {
    for event in events {
        let EventKind::Task { task, state, .. } = event else { continue };
        let trace = view.trace_of(*task).unwrap_or_default();
        tracing::debug!(%group, %index, %trace, %task, %state, "applied");
    }
}

/// Routes network events by lane. It is created before the network; the Raft groups and the blob
/// exchange need the network and are attached later. Clones share state.
pub struct Router<RT: AsyncRuntime, D: Disk, W: Network>(Arc<RouterState<RT, D, W>>);

struct RouterState<RT: AsyncRuntime, D: Disk, W: Network> {
    mailbox: Mailbox,
    groups: OnceLock<Groups<RT, D>>,
    blobs: OnceLock<BlobExchange<RT, D, W>>,
    /// Peers that connected before `open`.
    early: Mutex<EarlyPeers<RT::Instant>>,
    version_filter: VersionFilter,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Clone for Router<RT, D, W> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> std::fmt::Debug for Router<RT, D, W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Router").field("mailbox", &self.0.mailbox).finish_non_exhaustive()
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Router<RT, D, W> {
    /// Creates a router that delivers only to the mailbox until `open` is called.
    pub fn new(mailbox: Mailbox) -> Self {
        Self(Arc::new(RouterState {
            mailbox,
            groups: OnceLock::new(),
            blobs: OnceLock::new(),
            early: Mutex::new(EarlyPeers::new()),
            version_filter: VersionFilter::default(),
        }))
    }

    /// Attaches the Raft groups and the blob exchange.
    pub fn open(&self, groups: Groups<RT, D>, blobs: BlobExchange<RT, D, W>) {
        let mut early = self.early();
        for peer in early.take_peers() {
            groups.peer_up(peer);
            blobs.peer_up(peer);
        }
        for (peer, frames) in early.take_frames(RT::Instant::now()) {
            frames.iter().for_each(|(_arrived, frame)| blobs.deliver(peer, frame));
        }

        let fresh = self.0.groups.set(groups).is_ok() && self.0.blobs.set(blobs).is_ok();
        assert!(fresh, "the router is opened only once");
    }

    fn early(&self) -> MutexGuard<'_, EarlyPeers<RT::Instant>> {
        self.0.early.lock()
    }

    /// Reports a peer's reachability to the blob exchange, or records it until that is attached.
    fn peer(&self, peer: NodeId, up: bool) {
        let mut early = self.early();
        match self.0.blobs.get() {
            Some(blobs) if up => blobs.peer_up(peer),
            Some(blobs) => blobs.peer_gone(peer),
            None if up => early.connect(peer),
            None => early.disconnect(peer),
        }
    }

    fn deliver_blob_frame(&self, from: NodeId, frame: Bytes) {
        let mut early = self.early();
        let Some(blobs) = self.0.blobs.get() else {
            return early.keep(RT::Instant::now(), from, frame);
        };
        drop(early);
        blobs.deliver(from, &frame);
    }
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Inbox for Router<RT, D, W> {
    async fn deliver(&self, event: NetworkEvent) {
        let state = &self.0;
        if state.mailbox.gossip.inbox.intercept(&event) {
            return;
        }
        if let NetworkEvent::Frame { from, lane, frame } = &event
            && let Err((error, is_new)) = state.version_filter.check(*from, *lane, frame)
        {
            if is_new {
                tracing::error!(peer = %from, %error, "dropping frames from an incompatible peer");
            }
            return;
        }
        match event {
            NetworkEvent::Frame { from, lane, frame } => match lane {
                Lane::Append | Lane::Vote | Lane::Snapshot => {
                    if let Some(groups) = state.groups.get() {
                        groups.deliver(from, lane, frame).await;
                    }
                }
                Lane::Blob if state.mailbox.tunnel.deliver(from, &frame) => {}
                Lane::Blob => self.deliver_blob_frame(from, frame),
                Lane::Gossip | Lane::Call | Lane::Control => {
                    let event = NetworkEvent::Frame { from, lane, frame };
                    let inputs = &state.mailbox.inputs;
                    // A node that is stopping has closed its mailbox.
                    if inputs.push(Input::Network(event)).is_err() && !inputs.is_closed() {
                        tracing::warn!(%from, ?lane, "dropped a frame: the kernel's mailbox is full");
                    }
                }
            },
            NetworkEvent::PeerUp(peer) => {
                self.peer(peer, true);
                if let Some(groups) = state.groups.get() {
                    groups.peer_up(peer);
                }
                state.mailbox.inputs.push_always(Input::Network(NetworkEvent::PeerUp(peer)));
            }
            NetworkEvent::PeerDown(peer, how) => {
                state.version_filter.forget(peer);
                state.mailbox.tunnel.peer_gone(peer);
                self.peer(peer, false);
                if let Some(groups) = state.groups.get() {
                    groups.peer_gone(peer, how);
                }
                state.mailbox.inputs.push_always(Input::Network(NetworkEvent::PeerDown(peer, how)));
            }
        }
    }
}
