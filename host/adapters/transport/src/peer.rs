//! One task per peer: dials, opens all lanes, exchanges frames, classifies a loss and redials.
//!
//! The single task orders the inbox's events: `PeerUp`, frames, `PeerDown`. Before the next
//! `PeerUp`, only one further `PeerDown(Refused)` can follow, if the peer turns out to be dead.

pub(crate) mod backoff;
pub(crate) mod frame;
mod outage;
pub(crate) mod probe;
pub(crate) mod queue;
pub(crate) mod session;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use libp2p::swarm::ConnectionId;
use quorate_types::{DisconnectReason, Inbox, Lane, NetworkEvent, NodeId};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep_until, timeout, timeout_at};

use crate::bulk::Bulk;
use crate::counters::Counters;
use crate::locator::{Candidates, Locator};
use crate::members::Member;
use crate::peer::backoff::Backoff;
use crate::peer::probe::{Probe, probe, settle};
use crate::peer::queue::PeerQueues;
use crate::peer::session::{CloseCause, Connected, LaneExit, Session};
use crate::status::{PeerState, StatusTable};
use crate::swarm::handler::LaneChange;

/// An event from the swarm task to a peer task.
pub(crate) enum PeerEvent {
    Connected(Connected),
    Lane { connection: ConnectionId, change: LaneChange },
    DialFailed(String),
}

/// A command from a peer task to the swarm task.
pub(crate) enum Command {
    Dial(NodeId, Candidates),
    Reopen { node: NodeId, connection: ConnectionId, lane: Lane },
    Close { connection: ConnectionId, cause: CloseCause },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunState {
    Running,
    /// This node is shutting down; queued frames are still sent.
    Leaving,
    Removed,
}

#[derive(Clone, Copy)]
pub(crate) struct Timeouts {
    pub(crate) handshake: Duration,
    pub(crate) probe: Duration,
    /// A connection that lasted this long resets the backoff.
    pub(crate) steady: Duration,
    /// The interval between pings, and so the longest silence of a healthy connection.
    pub(crate) ping: Duration,
}

pub(crate) struct PeerTask<I> {
    pub(crate) member: Member,
    pub(crate) locator: Arc<Locator>,
    pub(crate) events: mpsc::Receiver<PeerEvent>,
    pub(crate) commands: mpsc::Sender<Command>,
    pub(crate) queues: Arc<PeerQueues>,
    pub(crate) bulk: Bulk,
    pub(crate) counters: Arc<Counters>,
    pub(crate) inbox: Arc<I>,
    pub(crate) statuses: StatusTable,
    pub(crate) backoff: Backoff,
    pub(crate) timeouts: Timeouts,
    pub(crate) run_state: watch::Receiver<RunState>,
    /// The peer's last listen address, while its loss may still turn out to be a dead process.
    pub(crate) lost_at: Option<SocketAddr>,
    pub(crate) reported_up: bool,
    pub(crate) session: Option<Session<I>>,
}

impl<I: Inbox> PeerTask<I> {
    pub(crate) async fn run(mut self) {
        let mut run_state = self.run_state.clone();
        tokio::select! {
            biased;
            _left = run_state.wait_for(|run_state| *run_state != RunState::Running) => {}
            () = self.reconnect_loop() => {}
        }
        let removed = *run_state.borrow() == RunState::Removed;
        match self.session.take() {
            Some(session) if removed => session.stop().await,
            Some(session) => session.leave().await,
            None => {}
        }
        self.close_queues();
        if removed && self.reported_up {
            self.report_gone(DisconnectReason::Closed).await;
        }
    }

    async fn reconnect_loop(&mut self) {
        loop {
            let connected = self.connect().await;
            let listener = match connected.dialled {
                true => connected.remote,
                false => self.locator.listener(&self.member, connected.remote.ip()).await,
            };
            let (queues, counters) = (self.queues.clone(), self.counters.clone());
            let last_received = Arc::clone(&connected.last_received);
            let stalled = outage::outlasted(listener, self.timeouts, last_received);
            let inbox = self.inbox.clone();
            let bulk = self.bulk.clone();
            let session = Session::new(connected, self.member.node, queues, counters, inbox, bulk);
            let cause = self.serve(session, stalled).await;
            self.on_disconnect(cause, listener).await;
        }
    }

    /// Dials with backoff until either side has established a connection.
    async fn connect(&mut self) -> Connected {
        loop {
            let pause = Instant::now() + self.backoff.next_wait();
            if let Some(connected) = self.connection_until(pause, false).await {
                return connected;
            }
            // After an inconclusive loss, probe first: a dial into an outage would outlast it.
            let mut silent = None;
            if let Some(address) = self.lost_at {
                let answer =
                    timeout(self.timeouts.handshake, outage::answer(address, self.timeouts));
                let answer = tokio::select! {
                    connected = self.next_connection() => return connected,
                    answer = answer => answer.unwrap_or(Probe::NoAnswer),
                };
                match answer {
                    Probe::Listening => {}
                    Probe::NoAnswer => silent = Some(address),
                    Probe::Refused => {
                        self.lost_at = None;
                        self.report_gone(DisconnectReason::Refused).await;
                        continue;
                    }
                }
            }
            let (locator, member) = (Arc::clone(&self.locator), self.member.clone());
            let mut candidates = tokio::select! {
                connected = self.next_connection() => return connected,
                candidates = locator.candidates(&member) => candidates,
            };
            // The peer may have moved. Its other addresses are dialled while the probes go on.
            if let Some(silent) = silent {
                candidates.named.retain(|address| *address != silent);
                candidates.guessed.retain(|address| *address != silent);
                candidates.problem.get_or_insert_with(|| format!("{silent} does not answer"));
                self.backoff.reset();
            }
            self.send_command(Command::Dial(self.member.node, candidates)).await;
            if silent.is_some() {
                continue;
            }
            // The swarm answers within the handshake timeout; allow one more second for load.
            let answer = Instant::now() + self.timeouts.handshake + Duration::from_secs(1);
            if let Some(connected) = self.connection_until(answer, true).await {
                return connected;
            }
        }
    }

    /// Waits for a connection that the peer or an earlier dial establishes.
    async fn next_connection(&mut self) -> Connected {
        loop {
            let deadline = Instant::now() + self.timeouts.handshake;
            if let Some(connected) = self.connection_until(deadline, false).await {
                return connected;
            }
        }
    }

    /// The next connection; `None` at the deadline or, if `while_dialling`, when the dial fails.
    async fn connection_until(
        &mut self,
        deadline: Instant,
        while_dialling: bool,
    ) -> Option<Connected> {
        loop {
            let event = match timeout_at(deadline.into(), self.events.recv()).await {
                Ok(Some(event)) => event,
                Ok(None) => std::future::pending().await,
                Err(_elapsed) => return None,
            };
            match event {
                PeerEvent::Connected(connected) => return Some(connected),
                PeerEvent::DialFailed(problem) => {
                    self.statuses.change(self.member.node, |peer| peer.problem = Some(problem));
                    if while_dialling {
                        return None;
                    }
                }
                // A stale event from a closed connection.
                PeerEvent::Lane { .. } => {}
            }
        }
    }

    async fn send_command(&self, command: Command) {
        // The swarm task outlives this task.
        self.commands.send(command).await.ok();
    }

    async fn serve(
        &mut self,
        session: Session<I>,
        stalled: impl Future<Output = ()>,
    ) -> CloseCause {
        let mut stalled = std::pin::pin!(stalled);
        let connection = session.connection;
        let opened_by = session.since + self.timeouts.handshake;
        self.session = Some(session);
        loop {
            let Some(session) = self.session.as_mut() else {
                return CloseCause::Broken("the node is shutting down".to_owned());
            };
            let is_up = session.is_up();
            let fault = tokio::select! {
                biased;
                cause = &mut session.closed => {
                    return cause.unwrap_or_else(|_lost| CloseCause::Broken("the swarm stopped".to_owned()));
                }
                event = self.events.recv() => match event {
                    Some(PeerEvent::Lane { connection: of, change }) if of == connection => {
                        on_lane(session, change)
                    }
                    Some(PeerEvent::Lane { .. } | PeerEvent::DialFailed(_)) => None,
                    // Unexpected: the swarm task closes the old one first, which has priority.
                    Some(PeerEvent::Connected(_)) | None => {
                        Some(CloseCause::Unusable("unexpected second connection".to_owned()))
                    }
                },
                Some(end) = session.ended.recv() => match end {
                    LaneExit::Wrote(lane) => {
                        let node = self.member.node;
                        self.send_command(Command::Reopen { node, connection, lane }).await;
                        None
                    }
                    LaneExit::Read => None,
                    LaneExit::CloseMarker => session.on_close_marker().then_some(CloseCause::Left),
                    LaneExit::Malformed(reason) => Some(CloseCause::Malformed(reason)),
                },
                () = &mut stalled => {
                    self.backoff.reset();
                    Some(CloseCause::Replaced)
                }
                () = sleep_until(opened_by.into()), if !is_up => {
                    Some(CloseCause::Unusable("not all lanes opened in time".to_owned()))
                }
            };
            if let Some(cause) = fault {
                self.send_command(Command::Close { connection, cause: cause.clone() }).await;
                return cause;
            }
            self.announce_up().await;
        }
    }

    /// Reports `PeerUp` once all lanes are open. Queues open first, so that the inbox can send at
    /// once; readers start afterwards, so that no frame precedes the event.
    async fn announce_up(&mut self) {
        let Some(session) = self.session.as_ref() else { return };
        if session.is_up() || !session.is_complete() {
            return;
        }
        self.counters.connections.add();
        self.queues.open();
        self.statuses.change(self.member.node, |peer| {
            peer.state = PeerState::Up;
            peer.connection = self.counters.connections.read();
            peer.problem = None;
        });
        tracing::info!(node = %self.member.node, "peer up");
        self.reported_up = true;
        self.inbox.deliver(NetworkEvent::PeerUp(self.member.node)).await;
        if let Some(session) = self.session.as_ref() {
            session.set_up();
        }
    }

    /// Stops the session, classifies the loss and reports it to the inbox.
    async fn on_disconnect(&mut self, cause: CloseCause, listener: SocketAddr) {
        self.close_queues();
        let Some(session) = self.session.take() else { return };
        let (was_up, close_marker) = (session.is_up(), session.is_leaving());
        if session.since.elapsed() >= self.timeouts.steady {
            self.backoff.reset();
        }
        session.stop().await;
        self.count(&cause);
        if !was_up {
            self.statuses.change(self.member.node, |peer| peer.problem = Some(explain(&cause)));
            return;
        }
        let gone = if close_marker {
            DisconnectReason::Closed
        } else {
            self.classify_loss(&cause, listener).await
        };
        self.lost_at = (gone != DisconnectReason::Refused).then_some(listener);
        self.statuses.change(self.member.node, |peer| peer.problem = Some(explain(&cause)));
        self.report_gone(gone).await;
    }

    fn count(&self, cause: &CloseCause) {
        let (node, reason) = (self.member.node, explain(cause));
        match cause {
            CloseCause::Malformed(_) => self.counters.malformed.add(),
            CloseCause::Silent => self.counters.pings_failed.add(),
            CloseCause::Broken(_) | CloseCause::Left | CloseCause::Replaced => {
                tracing::info!(%node, %reason, "connection lost");
                return;
            }
            CloseCause::Unusable(_) => {}
        }
        tracing::warn!(%node, %reason, "connection abandoned");
    }

    async fn classify_loss(&self, cause: &CloseCause, address: SocketAddr) -> DisconnectReason {
        let bound = self.timeouts.probe;
        match cause {
            CloseCause::Broken(_) => match settle(address, bound).await {
                Probe::Refused => DisconnectReason::Refused,
                Probe::NoAnswer => DisconnectReason::Timeout,
                // The process is alive or was replaced immediately.
                Probe::Listening => DisconnectReason::Closed,
            },
            // The operating system still accepts connections for a suspended process.
            CloseCause::Silent => match probe(address, bound).await {
                Probe::Refused => DisconnectReason::Refused,
                Probe::NoAnswer | Probe::Listening => DisconnectReason::Timeout,
            },
            CloseCause::Left
            | CloseCause::Replaced
            | CloseCause::Malformed(_)
            | CloseCause::Unusable(_) => DisconnectReason::Closed,
        }
    }

    async fn report_gone(&mut self, gone: DisconnectReason) {
        self.statuses.change(self.member.node, |peer| {
            peer.state = PeerState::Gone(gone);
            peer.round_trip = None;
        });
        tracing::info!(node = %self.member.node, ?gone, "peer gone");
        self.inbox.deliver(NetworkEvent::PeerDown(self.member.node, gone)).await;
        self.reported_up = false;
    }

    fn close_queues(&self) {
        for lane in Lane::ALL {
            let lost = self.queues.lane(lane).close();
            self.counters.lane(lane).lost(lost);
        }
    }
}

/// Applies a lane change. Returns a cause if the connection must be closed.
fn on_lane<I: Inbox>(session: &mut Session<I>, change: LaneChange) -> Option<CloseCause> {
    match change {
        LaneChange::Opened(lane, stream) => (!session.write(lane, stream))
            .then(|| CloseCause::Unusable(format!("lane {lane:?} does not stay open"))),
        LaneChange::Accepted(lane, stream) => {
            session.read(lane, stream);
            None
        }
        LaneChange::Failed(lane, reason) => {
            Some(CloseCause::Unusable(format!("lane {lane:?} did not open: {reason}")))
        }
        LaneChange::Malformed(reason) => Some(CloseCause::Malformed(reason)),
    }
}

fn explain(cause: &CloseCause) -> String {
    match cause {
        CloseCause::Broken(reason) => format!("the connection broke: {reason}"),
        CloseCause::Silent => "pings went unanswered".to_owned(),
        CloseCause::Left => "the peer shut down".to_owned(),
        CloseCause::Replaced => "replaced by a newer connection".to_owned(),
        CloseCause::Malformed(reason) => format!("protocol violation by the peer: {reason}"),
        CloseCause::Unusable(reason) => format!("unusable connection: {reason}"),
    }
}
