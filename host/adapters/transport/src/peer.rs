//! One task per peer: dials, opens all lanes, exchanges frames, classifies a loss and redials.
//!
//! The single task orders the inbox's events: `PeerUp`, frames, `PeerGone`. Before the next
//! `PeerUp`, only one further `PeerGone(Refused)` can follow, if the peer turns out to be dead.

pub(crate) mod backoff;
pub(crate) mod frame;
pub(crate) mod probe;
pub(crate) mod queue;
pub(crate) mod session;

use std::sync::Arc;
use std::time::{Duration, Instant};

use libp2p::swarm::ConnectionId;
use quorate_types::{Gone, Inbox, Lane, NodeId, WireEvent};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep_until, timeout_at};

use crate::counters::Counters;
use crate::members::Member;
use crate::peer::backoff::Backoff;
use crate::peer::probe::{Probe, probe, settle};
use crate::peer::queue::PeerQueues;
use crate::peer::session::{Cause, Connected, End, Session};
use crate::status::{Board, PeerState};
use crate::swarm::handler::LaneChange;

/// An event from the swarm task to a peer task.
pub(crate) enum LinkEvent {
    Connected(Connected),
    Lane { connection: ConnectionId, change: LaneChange },
    DialFailed(String),
}

/// A command from a peer task to the swarm task.
pub(crate) enum Command {
    Dial(NodeId),
    Reopen { node: NodeId, connection: ConnectionId, lane: Lane },
    Close { connection: ConnectionId, cause: Cause },
}

/// Whether a peer task should keep running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stay {
    On,
    /// This node is shutting down; queued frames are still sent.
    Leaving,
    /// The peer was removed from the member list.
    Removed,
}

#[derive(Clone, Copy)]
pub(crate) struct Patience {
    pub(crate) handshake: Duration,
    pub(crate) probe: Duration,
    /// A connection that lasted this long resets the backoff.
    pub(crate) steady: Duration,
}

pub(crate) struct Link<I> {
    pub(crate) member: Member,
    pub(crate) events: mpsc::Receiver<LinkEvent>,
    pub(crate) commands: mpsc::Sender<Command>,
    pub(crate) queues: Arc<PeerQueues>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) inbox: Arc<I>,
    pub(crate) board: Board,
    pub(crate) backoff: Backoff,
    pub(crate) patience: Patience,
    pub(crate) stay: watch::Receiver<Stay>,
    /// The reported loss may still turn out to be a dead process.
    pub(crate) unsettled: bool,
    /// The last event sent to the inbox was `PeerUp`.
    pub(crate) told_up: bool,
    pub(crate) session: Option<Session<I>>,
}

impl<I: Inbox> Link<I> {
    /// Runs until this node shuts down or the peer is removed.
    pub(crate) async fn run(mut self) {
        let mut stay = self.stay.clone();
        tokio::select! {
            biased;
            _left = stay.wait_for(|stay| *stay != Stay::On) => {}
            () = self.live() => {}
        }
        let removed = *stay.borrow() == Stay::Removed;
        match self.session.take() {
            Some(session) if removed => session.stop().await,
            Some(session) => session.leave().await,
            None => {}
        }
        self.close_queues();
        if removed && self.told_up {
            self.tell_gone(Gone::Closed).await;
        }
    }

    async fn live(&mut self) {
        loop {
            let connected = self.connect().await;
            let session = Session::new(
                connected,
                self.member.node,
                self.queues.clone(),
                self.counters.clone(),
                self.inbox.clone(),
            );
            let cause = self.attend(session).await;
            self.lose(cause).await;
        }
    }

    /// Dials with backoff until either side has established a connection.
    async fn connect(&mut self) -> Connected {
        loop {
            let pause = Instant::now() + self.backoff.next_wait();
            if let Some(connected) = self.connection_until(pause, false).await {
                return connected;
            }
            if self.unsettled && self.is_dead().await {
                continue;
            }
            self.ask(Command::Dial(self.member.node)).await;
            // The swarm answers within the handshake timeout; allow one more second for load.
            let answer = Instant::now() + self.patience.handshake + Duration::from_secs(1);
            if let Some(connected) = self.connection_until(answer, true).await {
                return connected;
            }
        }
    }

    /// Probes a peer whose loss was inconclusive, and reports to the inbox if it is dead.
    async fn is_dead(&mut self) -> bool {
        let dead = probe(self.member.address, self.patience.probe).await == Probe::Refused;
        if dead {
            self.unsettled = false;
            self.tell_gone(Gone::Refused).await;
        }
        dead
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
                LinkEvent::Connected(connected) => return Some(connected),
                LinkEvent::DialFailed(problem) => {
                    self.board.change(self.member.node, |peer| peer.problem = Some(problem));
                    if while_dialling {
                        return None;
                    }
                }
                // A stale event from a closed connection.
                LinkEvent::Lane { .. } => {}
            }
        }
    }

    async fn ask(&self, command: Command) {
        // The swarm task outlives this task.
        self.commands.send(command).await.ok();
    }

    /// Serves the connection until it ends, and returns why it did.
    async fn attend(&mut self, session: Session<I>) -> Cause {
        let connection = session.connection;
        let opened_by = session.since + self.patience.handshake;
        self.session = Some(session);
        loop {
            let Some(session) = self.session.as_mut() else {
                return Cause::Broken("the node is shutting down".to_owned());
            };
            let is_up = session.is_up();
            let fault = tokio::select! {
                biased;
                cause = &mut session.closed => {
                    return cause.unwrap_or_else(|_lost| Cause::Broken("the swarm stopped".to_owned()));
                }
                event = self.events.recv() => match event {
                    Some(LinkEvent::Lane { connection: of, change }) if of == connection => {
                        on_lane(session, change)
                    }
                    Some(LinkEvent::Lane { .. } | LinkEvent::DialFailed(_)) => None,
                    // Unexpected: the swarm task closes the old one first, and that branch has
                    // priority.
                    Some(LinkEvent::Connected(_)) | None => {
                        Some(Cause::Unusable("unexpected second connection".to_owned()))
                    }
                },
                Some(end) = session.ended.recv() => match end {
                    End::Wrote(lane) => {
                        let node = self.member.node;
                        self.ask(Command::Reopen { node, connection, lane }).await;
                        None
                    }
                    End::Read => None,
                    End::Farewell => session.on_farewell().then_some(Cause::Left),
                    End::Malformed(reason) => Some(Cause::Malformed(reason)),
                },
                () = sleep_until(opened_by.into()), if !is_up => {
                    Some(Cause::Unusable("not all lanes opened in time".to_owned()))
                }
            };
            if let Some(cause) = fault {
                self.ask(Command::Close { connection, cause: cause.clone() }).await;
                return cause;
            }
            self.rise().await;
        }
    }

    /// Reports `PeerUp` once all lanes are open. Queues open first, so that the inbox can send at
    /// once; readers start afterwards, so that no frame precedes the event.
    async fn rise(&mut self) {
        let Some(session) = self.session.as_ref() else { return };
        if session.is_up() || !session.is_complete() {
            return;
        }
        self.counters.connections.add();
        self.queues.open();
        self.board.change(self.member.node, |peer| {
            peer.state = PeerState::Up;
            peer.problem = None;
        });
        tracing::info!(node = %self.member.node, "peer up");
        self.told_up = true;
        self.inbox.deliver(WireEvent::PeerUp(self.member.node)).await;
        if let Some(session) = self.session.as_ref() {
            session.set_up();
        }
    }

    /// Stops the session, classifies the loss and reports it to the inbox.
    async fn lose(&mut self, cause: Cause) {
        self.close_queues();
        let Some(session) = self.session.take() else { return };
        let (was_up, farewell) = (session.is_up(), session.is_leaving());
        if session.since.elapsed() >= self.patience.steady {
            self.backoff.reset();
        }
        session.stop().await;
        self.count(&cause);
        if !was_up {
            self.board.change(self.member.node, |peer| peer.problem = Some(explain(&cause)));
            return;
        }
        let gone = if farewell { Gone::Closed } else { self.judge(&cause).await };
        self.unsettled = gone != Gone::Refused;
        self.board.change(self.member.node, |peer| peer.problem = Some(explain(&cause)));
        self.tell_gone(gone).await;
    }

    fn count(&self, cause: &Cause) {
        let (node, reason) = (self.member.node, explain(cause));
        match cause {
            Cause::Malformed(_) => self.counters.malformed.add(),
            Cause::Silent => self.counters.pings_failed.add(),
            Cause::Broken(_) | Cause::Left | Cause::Replaced => {
                tracing::info!(%node, %reason, "connection lost");
                return;
            }
            Cause::Unusable(_) => {}
        }
        tracing::warn!(%node, %reason, "connection abandoned");
    }

    async fn judge(&self, cause: &Cause) -> Gone {
        let (address, bound) = (self.member.address, self.patience.probe);
        match cause {
            Cause::Broken(_) => match settle(address, bound).await {
                Probe::Refused => Gone::Refused,
                Probe::Silent => Gone::Timeout,
                // The process is alive or was replaced immediately.
                Probe::Answers => Gone::Closed,
            },
            // The operating system still accepts connections for a suspended process.
            Cause::Silent => match probe(address, bound).await {
                Probe::Refused => Gone::Refused,
                Probe::Silent | Probe::Answers => Gone::Timeout,
            },
            Cause::Left | Cause::Replaced | Cause::Malformed(_) | Cause::Unusable(_) => {
                Gone::Closed
            }
        }
    }

    async fn tell_gone(&mut self, gone: Gone) {
        self.board.change(self.member.node, |peer| {
            peer.state = PeerState::Gone(gone);
            peer.round_trip = None;
        });
        tracing::info!(node = %self.member.node, ?gone, "peer gone");
        self.inbox.deliver(WireEvent::PeerGone(self.member.node, gone)).await;
        self.told_up = false;
    }

    fn close_queues(&self) {
        for lane in Lane::ALL {
            let lost = self.queues.lane(lane).close();
            self.counters.lane(lane).lost(lost);
        }
    }
}

/// Applies a lane change. Returns a cause if the connection must be closed.
fn on_lane<I: Inbox>(session: &mut Session<I>, change: LaneChange) -> Option<Cause> {
    match change {
        LaneChange::Opened(lane, stream) => (!session.write(lane, stream))
            .then(|| Cause::Unusable(format!("lane {lane:?} does not stay open"))),
        LaneChange::Accepted(lane, stream) => {
            session.read(lane, stream);
            None
        }
        LaneChange::Failed(lane, reason) => {
            Some(Cause::Unusable(format!("lane {lane:?} did not open: {reason}")))
        }
        LaneChange::Malformed(reason) => Some(Cause::Malformed(reason)),
    }
}

fn explain(cause: &Cause) -> String {
    match cause {
        Cause::Broken(reason) => format!("the connection broke: {reason}"),
        Cause::Silent => "pings went unanswered".to_owned(),
        Cause::Left => "the peer shut down".to_owned(),
        Cause::Replaced => "replaced by a newer connection".to_owned(),
        Cause::Malformed(reason) => format!("protocol violation by the peer: {reason}"),
        Cause::Unusable(reason) => format!("unusable connection: {reason}"),
    }
}
