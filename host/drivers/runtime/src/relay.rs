//! Routes around a cut link, through a server that both of its ends reach.
//!
//! This layer lies directly on the transport, so Raft, the kernel and the runtime's protocols see
//! a relayed peer as connected. Only the `Gossip` lane is never relayed: the failure detector must
//! keep probing the link itself. That detector also names the server, and `routes` makes both
//! ends agree on one.
//!
//! A change of path is reported as a disconnection and a new connection, and frames from any other
//! path are dropped. So the frames of one connection stay in order.
//!
//! A relayed frame keeps its lane, and gets a header: `via1`, a kind, and a big-endian `u64`.
//!
//! | Kind | Number | Rest |
//! |---|---|---|
//! | `>`, to the server | The recipient | The frame |
//! | `<`, from the server | The sender | The frame |
//! | `!`, a greeting, itself relayed | The sender's boot id | 1 if the sender needs the relay, or 0 |

mod frame;
mod routes;

use std::marker::PhantomData;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant};
use quorate_kernel::io::Input;
use quorate_types::member::NodeRole;
use quorate_types::{DisconnectReason, Inbox, Lane, Network, NetworkEvent, NodeId, SendError};

use self::frame::Frame;
pub(crate) use self::routes::Routes;
use self::routes::{Greeting, Switch};
use crate::inbox::Mailbox;

/// The interval between the greetings on a relayed path.
const GREETING_INTERVAL: Duration = Duration::from_millis(250);
/// A server holds a call frame for this many milliseconds while the recipient's lane is full, which
/// slows the sender down: a reply must have no gaps. Other lanes drop the frame, as senders do.
const FULL_WAIT_MS: u32 = 250;

/// The network with detours around cut links. Clones share state.
#[derive(Clone, Debug)]
pub struct Relay<W> {
    direct: W,
    routes: Routes,
}

impl<W> Relay<W> {
    /// The transport below.
    pub const fn direct(&self) -> &W {
        &self.direct
    }
}

impl<W: Network> Network for Relay<W> {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) -> Result<(), SendError> {
        match self.routes.via(to).filter(|_via| lane != Lane::Gossip) {
            Some(via) => self.direct.send(via, lane, Frame::To(to, frame).encode()),
            None => self.direct.send(to, lane, frame),
        }
    }
}

/// Returns a node's role, or `None` if it is not a member.
pub(crate) type Roles = Box<dyn Fn(NodeId) -> Option<NodeRole> + Send + Sync>;

/// The outermost inbound filter, which forwards and unwraps relayed frames. Clones share state.
pub(crate) struct RelayFilter<RT, W, I>(Arc<FilterState<RT, W, I>>);

struct FilterState<RT, W, I> {
    node: NodeId,
    boot: u64,
    roles: Roles,
    mailbox: Mailbox,
    direct: OnceLock<W>,
    inner: I,
    runtime: PhantomData<fn() -> RT>,
}

impl<RT, W, I> Clone for RelayFilter<RT, W, I> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<RT: AsyncRuntime, W: Network, I: Inbox> RelayFilter<RT, W, I> {
    /// `boot` is the random id of this process.
    pub(crate) fn new(node: NodeId, boot: u64, roles: Roles, mailbox: Mailbox, inner: I) -> Self {
        let (direct, runtime) = (OnceLock::new(), PhantomData);
        Self(Arc::new(FilterState { node, boot, roles, mailbox, direct, inner, runtime }))
    }

    /// Attaches the transport that delivers to this filter, and spawns the task that follows the
    /// kernel's choice of relays.
    pub(crate) fn open(self, direct: W) -> Relay<W> {
        assert!(self.0.direct.set(direct.clone()).is_ok(), "the network is attached only once");
        let routes = self.0.mailbox.routes.clone();
        drop(RT::spawn(maintain(Arc::downgrade(&self.0), routes.clone())));
        Relay { direct, routes }
    }
}

impl<RT: AsyncRuntime, W: Network, I: Inbox> Inbox for RelayFilter<RT, W, I> {
    async fn deliver(&self, event: NetworkEvent) {
        let (state, routes) = (&self.0, &self.0.mailbox.routes);
        let (peer, is_up) = match &event {
            NetworkEvent::Frame { lane: Lane::Gossip, .. } => {
                return state.inner.deliver(event).await;
            }
            NetworkEvent::Frame { from, .. } if routes.via(*from).is_some() => return,
            NetworkEvent::Frame { from, lane, frame } => {
                return match Frame::decode(frame) {
                    // Boxed so that the future of every direct frame stays small.
                    Some(frame) => Box::pin(state.on_relay_frame(*from, *lane, frame)).await,
                    None => state.inner.deliver(event).await,
                };
            }
            NetworkEvent::PeerUp(peer) => (*peer, true),
            NetworkEvent::PeerDown(peer, _how) => (*peer, false),
        };
        routes.set_connected(peer, is_up);
        if routes.via(peer).is_none() {
            state.inner.deliver(event).await;
        }
        Box::pin(state.reroute()).await;
    }
}

impl<RT: AsyncRuntime, W: Network, I: Inbox> FilterState<RT, W, I> {
    /// Only a server may speak for another node, and only for a member.
    fn may_relay(&self, server: NodeId, sender: NodeId) -> bool {
        (self.roles)(server).is_some_and(|role| role.is_server()) && (self.roles)(sender).is_some()
    }

    async fn on_relay_frame(&self, from: NodeId, lane: Lane, frame: Frame) {
        match frame {
            Frame::To(to, frame) if self.may_relay(self.node, from) => {
                self.forward(to, lane, Frame::From(from, frame).encode()).await;
            }
            Frame::From(sender, frame) if sender != self.node && self.may_relay(from, sender) => {
                if let Some(Frame::Greeting { boot, is_needed }) = Frame::decode(&frame) {
                    self.mailbox.routes.on_greeting(sender, from, boot, is_needed);
                    self.reroute().await;
                } else if self.mailbox.routes.via(sender) == Some(from) {
                    self.inner.deliver(NetworkEvent::Frame { from: sender, lane, frame }).await;
                }
            }
            Frame::To(..) | Frame::From(..) | Frame::Greeting { .. } => {
                tracing::debug!(%from, ?lane, "dropping a frame that may not be relayed");
            }
        }
    }

    async fn forward(&self, to: NodeId, lane: Lane, frame: Bytes) {
        let Some(direct) = self.direct.get() else { return };
        let mut waits = if lane == Lane::Call { FULL_WAIT_MS } else { 0 };
        while let Err(error) = direct.send(to, lane, frame.clone()) {
            if error != SendError::Full || waits == 0 {
                return tracing::debug!(%to, ?lane, %error, "cannot relay a frame");
            }
            waits -= 1;
            RT::sleep(Duration::from_millis(1)).await;
        }
    }

    fn greet(&self, Greeting { peer, via, is_needed }: Greeting) {
        let greeting = Frame::Greeting { boot: self.boot, is_needed }.encode();
        if let Some(direct) = self.direct.get()
            && let Err(error) = direct.send(via, Lane::Control, Frame::To(peer, greeting).encode())
        {
            tracing::debug!(%peer, %via, %error, "cannot greet a peer through a relay");
        }
    }

    /// Moves every peer whose path has changed.
    async fn reroute(&self) {
        while let Some(switch) = self.mailbox.routes.next_switch(self.node) {
            let Switch { peer, via, is_up, greeting } = switch;
            match via {
                Some(via) => tracing::info!(%peer, %via, "relaying frames around a cut link"),
                None => tracing::info!(%peer, "no longer relaying frames"),
            }
            // The peer must have switched before the new connection's first frame arrives.
            self.greet(greeting);
            let how = if is_up { DisconnectReason::Closed } else { DisconnectReason::Timeout };
            self.inner.deliver(NetworkEvent::PeerDown(peer, how)).await;
            self.mailbox.inputs.push_always(Input::Relayed(peer, via.is_some()));
            if is_up {
                self.inner.deliver(NetworkEvent::PeerUp(peer)).await;
            }
        }
    }
}

/// Applies the kernel's choices and sends the greetings. Sleeps while no link is cut.
async fn maintain<RT: AsyncRuntime, W: Network, I: Inbox>(
    filter: Weak<FilterState<RT, W, I>>,
    routes: Routes,
) {
    let mut round_at = RT::Instant::now();
    loop {
        if routes.is_idle() {
            routes.changed().await;
        } else {
            RT::select2(routes.changed(), RT::sleep_until(round_at)).await;
        }
        let Some(filter) = filter.upgrade() else { return };
        let now = RT::Instant::now();
        if now >= round_at {
            round_at = now + GREETING_INTERVAL;
            routes.next_round().into_iter().for_each(|greeting| filter.greet(greeting));
        }
        filter.reroute().await;
    }
}

#[cfg(test)]
mod tests;
