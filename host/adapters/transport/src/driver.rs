//! The swarm task: routes swarm events to the peer tasks and executes their commands.
//!
//! The driver never waits for a peer task, so a slow one loses only its own connection.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::num::NonZeroU8;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{ConnectionError, ConnectionId, DialError, ListenError, Swarm, SwarmEvent};
use libp2p::{Multiaddr, PeerId, mdns, ping};
use quorate_types::NodeId;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::counters::Counters;
use crate::locator::{Candidates, Locator, multiaddr, socket_addr};
use crate::members::Members;
use crate::options::{PingLimits, TransportOptions};
use crate::peer::session::{CloseCause, Connected, LastReceived};
use crate::peer::{Command, PeerEvent};
use crate::status::StatusTable;
use crate::swarm::behaviour::{Denial, LaneEvent};
use crate::swarm::handler::LaneChange;
use crate::swarm::{Behaviour, BehaviourEvent};

const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);

/// The addresses of one member that are dialled at once. Further ones wait for those to fail.
const ADDRESSES_MAX: NonZeroU8 = NonZeroU8::new(16).unwrap();

/// A dial in flight.
struct Dial {
    node: NodeId,
    candidates: Candidates,
    started: Instant,
}

/// A connection that is neither closed nor abandoned.
struct OpenConnection {
    node: NodeId,
    peer: PeerId,
    remote: SocketAddr,
    /// Notifies the peer task of the close; `None` until this connection is chosen.
    closed: Option<oneshot::Sender<CloseCause>>,
    last_received: Arc<LastReceived>,
    pings_failed: u32,
    dialled: bool,
}

pub(crate) struct Driver {
    pub(crate) swarm: Swarm<Behaviour>,
    pub(crate) members: Arc<Members>,
    pub(crate) tasks: BTreeMap<NodeId, mpsc::Sender<PeerEvent>>,
    pub(crate) commands: mpsc::Receiver<Command>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) statuses: StatusTable,
    pub(crate) ping: PingLimits,
    locator: Arc<Locator>,
    handshake: Duration,
    open: BTreeMap<ConnectionId, OpenConnection>,
    dials: BTreeMap<ConnectionId, Dial>,
}

impl Driver {
    pub(crate) fn new(
        swarm: Swarm<Behaviour>,
        (members, locator): (Arc<Members>, Arc<Locator>),
        commands: mpsc::Receiver<Command>,
        counters: Arc<Counters>,
        statuses: StatusTable,
        options: &TransportOptions,
    ) -> Self {
        let (tasks, open, dials) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let (ping, handshake) = (options.ping, options.handshake_timeout);
        Self {
            swarm,
            members,
            tasks,
            commands,
            counters,
            statuses,
            ping,
            locator,
            handshake,
            open,
            dials,
        }
    }

    /// Runs the swarm until dropped.
    pub(crate) async fn drive(&mut self) {
        loop {
            tokio::select! {
                event = self.swarm.select_next_some() => self.on_event(event),
                Some(command) = self.commands.recv() => self.on_command(command),
            }
        }
    }

    pub(crate) async fn close(mut self) {
        let peers: Vec<PeerId> = self.swarm.connected_peers().copied().collect();
        for peer in peers {
            // An error means that the peer is already disconnected.
            self.swarm.disconnect_peer_id(peer).ok();
        }
        let closed = async {
            while self.swarm.network_info().num_peers() > 0 {
                self.swarm.select_next_some().await;
            }
        };
        if timeout(CLOSE_TIMEOUT, closed).await.is_err() {
            tracing::debug!("timed out closing connections");
        }
    }

    /// Closes all connections to a node that was removed or whose address or key changed.
    pub(crate) fn remove(&mut self, node: NodeId) {
        self.tasks.remove(&node);
        self.dials.retain(|_connection, dial| dial.node != node);
        let theirs = self.open.iter().filter(|(_, open)| open.node == node);
        let theirs: Vec<ConnectionId> = theirs.map(|(id, _)| *id).collect();
        for connection in theirs {
            self.abandon(connection, CloseCause::Left);
        }
    }

    fn on_command(&mut self, command: Command) {
        match command {
            Command::Dial(node, candidates) => self.dial(node, candidates),
            Command::Reopen { node, connection, lane } => {
                if let Some(member) = self.members.get(node) {
                    let peer = member.peer;
                    self.swarm.behaviour_mut().lanes.reopen(peer, connection, lane);
                }
            }
            Command::Close { connection, cause } => self.abandon(connection, cause),
        }
    }

    /// Dials the candidates, and the addresses that mDNS reports for the member.
    fn dial(&mut self, node: NodeId, candidates: Candidates) {
        let Some(member) = self.members.get(node) else { return };
        if self.open.values().any(|open| open.node == node && open.closed.is_some()) {
            // The peer's dial won, and its connection is already queued for the peer task.
            return;
        }
        self.drop_unchosen(node);
        // Use a new local port: reusing the listener's could collide with a closing connection.
        let options = DialOpts::peer_id(member.peer)
            .condition(PeerCondition::Always)
            .addresses(
                candidates
                    .named
                    .iter()
                    .chain(&candidates.guessed)
                    .copied()
                    .map(multiaddr)
                    .collect(),
            )
            .extend_addresses_through_behaviour()
            .override_dial_concurrency_factor(ADDRESSES_MAX)
            .allocate_new_port()
            .build();
        self.dials
            .insert(options.connection_id(), Dial { node, candidates, started: Instant::now() });
        let connection = options.connection_id();
        if let Err(error) = self.swarm.dial(options) {
            self.on_dial_failed(connection, &error);
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other swarm events are irrelevant here"
    )]
    fn on_event(&mut self, event: SwarmEvent<BehaviourEvent>) {
        match event {
            SwarmEvent::Behaviour(BehaviourEvent::Lanes(event)) => self.on_lane(event),
            SwarmEvent::Behaviour(BehaviourEvent::Ping(event)) => self.on_ping(event),
            SwarmEvent::Behaviour(BehaviourEvent::Mdns(mdns::Event::Discovered(found))) => {
                let nodes = found.iter().filter_map(|(peer, _address)| self.members.node_of(peer));
                for node in nodes.collect::<BTreeSet<_>>() {
                    self.dial(node, Candidates::default());
                }
            }
            SwarmEvent::ConnectionEstablished { peer_id, connection_id, endpoint, .. } => {
                self.dials.remove(&connection_id);
                if let Some(remote) = socket_addr(endpoint.get_remote_address()) {
                    self.on_established(peer_id, connection_id, remote, endpoint.is_dialer());
                }
            }
            SwarmEvent::ConnectionClosed { connection_id, cause, .. } => {
                self.on_closed(connection_id, CloseCause::Broken(reason_of(cause.as_ref())));
            }
            SwarmEvent::OutgoingConnectionError { connection_id, error, .. } => {
                self.on_dial_failed(connection_id, &error);
            }
            SwarmEvent::IncomingConnectionError { error, peer_id, send_back_addr, .. } => {
                self.on_incoming_error(&error, peer_id, &send_back_addr);
            }
            SwarmEvent::ListenerClosed { reason, .. } => {
                tracing::error!(?reason, "the listener closed; peers can no longer dial this node");
            }
            SwarmEvent::ListenerError { error, .. } => {
                tracing::warn!(%error, "the listener could not accept; check the limit on open files");
            }
            _ => {}
        }
    }

    fn on_established(
        &mut self,
        peer: PeerId,
        connection: ConnectionId,
        remote: SocketAddr,
        dialled: bool,
    ) {
        let Some(node) = self.members.node_of(&peer) else { return };
        let last_received = LastReceived::new();
        let open = OpenConnection {
            node,
            peer,
            remote,
            closed: None,
            last_received,
            pings_failed: 0,
            dialled,
        };
        self.open.insert(connection, open);
        if self.members.decides(node) {
            self.choose(connection);
        }
    }

    /// Hands a connection to its peer task and abandons any older one.
    fn choose(&mut self, connection: ConnectionId) {
        let Some(mut open) = self.open.remove(&connection) else { return };
        let node = open.node;
        let is_older = |other: &OpenConnection| other.node == node && other.closed.is_some();
        let older: Vec<ConnectionId> =
            self.open.iter().filter(|(_, other)| is_older(other)).map(|(id, _)| *id).collect();
        for id in older {
            self.abandon(id, CloseCause::Replaced);
        }
        let (closed, on_closed) = oneshot::channel();
        let connected = Connected {
            connection,
            remote: open.remote,
            dialled: open.dialled,
            closed: on_closed,
            last_received: open.last_received.clone(),
        };
        open.closed = Some(closed);
        self.open.insert(connection, open);
        self.notify(node, connection, PeerEvent::Connected(connected));
    }

    fn on_closed(&mut self, connection: ConnectionId, cause: CloseCause) {
        let Some(open) = self.open.remove(&connection) else { return };
        match open.closed {
            // The peer task may have dropped its receiver.
            Some(closed) => {
                closed.send(cause).ok();
            }
            None if open.dialled => {
                self.report_dial_failed(open.node, "the peer kept another connection".to_owned());
            }
            None => {}
        }
    }

    fn on_lane(&mut self, event: LaneEvent) {
        let LaneEvent { node, connection, change } = event;
        let Some(open) = self.open.get(&connection) else { return };
        if open.closed.is_none() {
            self.choose(connection);
        }
        if let LaneChange::Malformed(reason) = change {
            self.abandon(connection, CloseCause::Malformed(reason));
        } else {
            self.notify(node, connection, PeerEvent::Lane { connection, change });
        }
    }

    /// Sends an event to a peer task. The queue fits all events of a well-behaved connection; it
    /// overflows only if a peer floods a task that is blocked on its inbox, which closes the
    /// connection.
    fn notify(&mut self, node: NodeId, connection: ConnectionId, event: PeerEvent) {
        let sent = self.tasks.get(&node).is_some_and(|task| task.try_send(event).is_ok());
        if !sent {
            self.abandon(connection, CloseCause::Unusable("event queue overflow".to_owned()));
        }
    }

    /// Drops connections that the peer did not choose within the handshake timeout.
    fn drop_unchosen(&mut self, node: NodeId) {
        let unchosen = |open: &OpenConnection| {
            open.node == node
                && open.closed.is_none()
                && open.last_received.silence() > self.handshake
        };
        let old: Vec<ConnectionId> =
            self.open.iter().filter(|(_, open)| unchosen(open)).map(|(id, _)| *id).collect();
        for id in old {
            self.abandon(id, CloseCause::Replaced);
        }
    }

    /// Closes a connection without waiting, since closing one to a dead host may take minutes.
    fn abandon(&mut self, connection: ConnectionId, cause: CloseCause) {
        let Some(open) = self.open.remove(&connection) else { return };
        if let Some(closed) = open.closed {
            // The peer task may have dropped its receiver.
            closed.send(cause).ok();
        }
        self.swarm.behaviour_mut().lanes.forget(connection);
        self.swarm.close_connection(connection);
    }

    /// Counts a failed ping only if no frame arrived either: pings queue behind bulk traffic.
    fn on_ping(&mut self, event: ping::Event) {
        let Some(open) = self.open.get_mut(&event.connection) else { return };
        match event.result {
            Ok(round_trip) => {
                open.pings_failed = 0;
                self.statuses.change(open.node, |peer| peer.round_trip = Some(round_trip));
            }
            Err(_) if open.last_received.silence() < self.ping.timeout => open.pings_failed = 0,
            Err(failure) => {
                // libp2p does not report the first failure, so the first report is the second.
                open.pings_failed = open.pings_failed.max(1) + 1;
                tracing::debug!(node = %open.node, peer = %open.peer, %failure, "ping failed");
                if open.pings_failed >= self.ping.failures_max {
                    self.abandon(event.connection, CloseCause::Silent);
                }
            }
        }
    }

    fn on_dial_failed(&mut self, connection: ConnectionId, error: &DialError) {
        let Some(Dial { node, candidates, started }) = self.dials.remove(&connection) else {
            return;
        };
        if is_duplicate(error) {
            // Not a failure: the peer's own dial won, and the peer task has that connection.
            return;
        }
        self.counters.dials_failed.add();
        let wanted = self.members.get(node).map(|member| member.peer);
        let wrong = candidates.named.iter().find_map(|address| {
            let owner = self.locator.owner(*address, started.elapsed())?;
            (Some(owner) != wanted).then_some((address, owner))
        });
        let problem = match wrong {
            Some((address, obtained)) => {
                self.counters.wrong_identity.add();
                tracing::warn!(%node, %obtained, %address, "peer id mismatch at a member's address");
                let cause = match obtained == *self.swarm.local_peer_id() {
                    true => "is this node's own address".to_owned(),
                    false => format!("has another peer id, {obtained}"),
                };
                format!("{address} {cause}; correct its name or its entry in the list of members")
            }
            None => candidates.problem.unwrap_or_else(|| explain(error)),
        };
        self.report_dial_failed(node, problem);
    }

    fn report_dial_failed(&self, node: NodeId, problem: String) {
        if let Some(task) = self.tasks.get(&node) {
            // If the queue is full, the peer task's own deadline ends the dial.
            task.try_send(PeerEvent::DialFailed(problem)).ok();
        }
    }

    fn on_incoming_error(&self, error: &ListenError, peer: Option<PeerId>, from: &Multiaddr) {
        let denial = match error {
            ListenError::Denied { cause } => cause.downcast_ref::<Denial>(),
            ListenError::Aborted
            | ListenError::WrongPeerId { .. }
            | ListenError::LocalPeerId { .. }
            | ListenError::Transport(_) => None,
        };
        if denial == Some(&Denial::UnknownPeer) {
            self.counters.unknown_peers_refused.add();
            // A removed node dials for a few seconds more, until it learns of its removal.
            if peer.is_some_and(|peer| self.members.was_listed(&peer)) {
                return tracing::debug!(?peer, %from, "refused a removed member");
            }
            tracing::warn!(
                ?peer, %from,
                "refused an unknown peer; to admit it: quorate cluster member add ID@ADDR --peer PEER"
            );
        } else {
            tracing::debug!(?peer, %from, %error, "incoming connection failed");
        }
    }
}

fn reason_of(cause: Option<&ConnectionError>) -> String {
    cause.map_or_else(|| "it was closed".to_owned(), ToString::to_string)
}

fn is_duplicate(error: &DialError) -> bool {
    matches!(error, DialError::Denied { cause }
        if cause.downcast_ref::<Denial>() == Some(&Denial::Duplicate))
}

fn explain(error: &DialError) -> String {
    match error {
        DialError::Transport(attempts) => attempts
            .iter()
            .map(|(address, error)| match socket_addr(address) {
                Some(address) => format!("{address}: {}", root_cause(error)),
                None => root_cause(error),
            })
            .collect::<Vec<_>>()
            .join("; "),
        DialError::NoAddresses
        | DialError::WrongPeerId { .. }
        | DialError::LocalPeerId { .. }
        | DialError::DialPeerConditionFalse(_)
        | DialError::Aborted
        | DialError::Denied { .. } => error.to_string(),
    }
}

/// The innermost error, since the outer layers add no detail.
fn root_cause(error: &dyn std::error::Error) -> String {
    let mut inner = error;
    while let Some(source) = inner.source() {
        inner = source;
    }
    inner.to_string()
}
