//! The simulated network: ordered lanes with delay and loss, duplicates on the Raft lanes, and
//! one-way or two-way partitions. Each end notices a broken connection separately.
//!
//! Frames from a stopped incarnation keep arriving until the receiver notices the stop, even if the
//! sender has restarted. Frames sent to it are lost. The real transport behaves the same way: a
//! lane is an ordered stream, and a pair's old connection is read until it is known to be closed,
//! never together with the new one.
//!
//! Each lane is driven by a task of the receiving node, so it stops and pauses with that node.
//! Connection events are delivered in order, and before any later frame.

mod links;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime as _, Mpsc as _, MpscReceiver as _};
use parking_lot::Mutex;
use quorate_types::service::BorrowedFuture;
use quorate_types::{DisconnectReason, Inbox, Lane, Network, NetworkEvent, NodeId, SendError};

use self::links::{ConnectionEnd, LaneId, Link, Links, Packet};
use crate::config::Knobs;
use crate::runtime::{self, MpscReceiver, SimMpsc, SimRuntime, WORLD};
use crate::world::World;

type SharedInbox = Arc<dyn AnyInbox>;

/// A type-erased inbox, because a node uses a different inbox type during repair.
trait AnyInbox: Send + Sync {
    fn take(&self, event: NetworkEvent) -> BorrowedFuture<'_, ()>;
}

impl<I: Inbox> AnyInbox for I {
    fn take(&self, event: NetworkEvent) -> BorrowedFuture<'_, ()> {
        Box::pin(self.deliver(event))
    }
}

/// The capacity of a lane in frames, as in the real transport. A full lane fails the send.
const QUEUE_MAX: usize = 256;
const DELAY_US_MIN: u64 = 200;
/// The time to notice a dead process, whose machine refuses connections.
const REFUSED_AFTER: Duration = Duration::from_millis(2);
/// The time to notice a partition through failed pings.
const TIMEOUT_AFTER: Duration = Duration::from_secs(2);

/// The redial delay of the `late-redial` bug.
const REDIALLED_LATE: Duration = Duration::from_secs(15);

/// The network between all nodes. Clones share it.
#[derive(Clone)]
pub(crate) struct SimNetwork {
    world: World,
    state: Arc<Mutex<Links>>,
    /// Every frame that was sent, once a scenario has asked for them.
    recording: Arc<Mutex<Option<Vec<SentFrame>>>>,
}

#[derive(Clone)]
pub(crate) struct SentFrame {
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) lane: Lane,
    pub(crate) frame: Bytes,
}

impl SimNetwork {
    pub(crate) fn new(world: World, seed: u64, knobs: &Knobs) -> Self {
        Self {
            world,
            state: Arc::new(Mutex::new(Links::new(seed, knobs))),
            recording: Arc::default(),
        }
    }

    pub(crate) fn start_recording(&self) {
        *self.recording.lock() = Some(Vec::new());
    }

    pub(crate) fn recorded(&self) -> Vec<SentFrame> {
        self.recording.lock().clone().unwrap_or_default()
    }

    /// Returns a second transport of a running node, as an intruder on its machine would have.
    pub(crate) fn impersonate(&self, node: NodeId) -> SimTransport {
        let incarnation = self.state.lock().ports.entry(node).or_default().incarnation;
        SimTransport { network: self.clone(), node, incarnation }
    }

    /// Creates the transport for a new incarnation of `node`.
    pub(crate) fn transport(&self, node: NodeId) -> SimTransport {
        let mut state = self.state.lock();
        let port = state.ports.entry(node).or_default();
        port.incarnation += 1;
        SimTransport { network: self.clone(), node, incarnation: port.incarnation }
    }

    /// Attaches `node`, and connects it to every reachable peer.
    pub(crate) fn attach(&self, node: NodeId, inbox: impl Inbox) {
        let notified = {
            let mut state = self.state.lock();
            if let Some(port) = state.ports.get_mut(&node) {
                port.inbox = Some(Arc::new(inbox));
            }
            // A peer connects only after it has noticed the end of the previous incarnation.
            state.connect()
        };
        self.notify(notified);
    }

    /// Detaches `node` immediately. Its peers notice shortly afterwards.
    pub(crate) fn detach(&self, node: NodeId) {
        let (inbox, lanes, ends) = {
            let mut state = self.state.lock();
            let Some(port) = state.ports.get_mut(&node) else { return };
            port.incarnation += 1;
            port.events.clear();
            let inbox = port.inbox.take();
            let is_affected = |(from, to, _): &LaneId| *from == node || *to == node;
            let lanes: Vec<_> =
                state.lanes.extract_if(.., |lane_id, _| is_affected(lane_id)).collect();
            state.drop_ends(node);
            (inbox, lanes, state.ends_at_peers(node))
        };
        drop((inbox, lanes)); // Outside the lock: an inbox holds a transport of this network.
        for end in ends {
            self.close_later(end, DisconnectReason::Refused);
        }
    }

    /// Closes one end of a connection after the frames in flight, unless its node is paused.
    fn close_later(&self, end: ConnectionEnd, how: DisconnectReason) {
        let ConnectionEnd { link, connection, latency } = end;
        let network = self.clone();
        drop(runtime::spawn_at(link.0, async move {
            // Two sleeps, so that a resumed node first reads the frames that arrived meanwhile.
            SimRuntime::sleep(REFUSED_AFTER / 2).await;
            SimRuntime::sleep(REFUSED_AFTER / 2 + latency).await;
            let notified = {
                let mut state = network.state.lock();
                let mut notified = state.break_end(link, connection, how);
                notified.append(&mut state.connect());
                notified
            };
            network.notify(notified);
        }));
    }

    pub(crate) fn set_peers(&self, node: NodeId, peers: BTreeSet<NodeId>) {
        let notified = self.state.lock().set_peers(node, peers);
        self.notify(notified);
    }

    /// Drops all frames on these links, without either end ever noticing.
    pub(crate) fn cut_silently(&self, links: &[Link]) {
        self.state.lock().cuts.extend(links);
    }

    pub(crate) fn make_incompatible(&self, links: &[Link]) {
        self.state.lock().incompatible.extend(links);
    }

    /// Drops all frames on these links. Both ends time out later.
    pub(crate) fn cut(&self, links: &[Link]) {
        let generation = {
            let mut state = self.state.lock();
            state.cuts.extend(links);
            state.generation += 1;
            state.generation
        };
        let (network, links) = (self.clone(), links.to_vec());
        drop(runtime::spawn_at(WORLD, async move {
            SimRuntime::sleep(TIMEOUT_AFTER).await;
            let mut notified = BTreeSet::new();
            {
                let mut state = network.state.lock();
                for link in links {
                    if state.generation >= generation && state.cuts.contains(&link) {
                        notified.append(&mut state.disconnect(link, DisconnectReason::Timeout));
                    }
                }
            }
            network.notify(notified);
        }));
    }

    pub(crate) fn heal(&self) {
        let notified = {
            let mut state = self.state.lock();
            state.cuts.clear();
            state.generation += 1;
            state.connect()
        };
        self.notify(notified);
    }

    /// Heals all partitions with the `late-redial` bug: peers reconnect only much later.
    pub(crate) fn heal_late(&self) {
        {
            let mut state = self.state.lock();
            state.cuts.clear();
            state.generation += 1;
        }
        let network = self.clone();
        drop(runtime::spawn_at(WORLD, async move {
            SimRuntime::sleep(REDIALLED_LATE).await;
            let notified = network.state.lock().connect();
            network.notify(notified);
        }));
    }

    /// Whether frames flow both ways between two nodes, at normal latency.
    pub(crate) fn is_healthy(&self, link: Link) -> bool {
        self.state.lock().is_healthy(link)
    }

    pub(crate) fn slow(&self, links: &[Link], by: Duration) {
        let by_us = u64::try_from(by.as_micros()).unwrap_or(u64::MAX);
        self.state.lock().slow.extend(links.iter().map(|link| (*link, by_us)));
    }

    pub(crate) fn restore_latency(&self) {
        self.state.lock().slow.clear();
    }

    /// Marks a node as paused. Its peers time out later, because it answers no pings.
    pub(crate) fn hold(&self, node: NodeId) {
        let generation = {
            let mut state = self.state.lock();
            state.paused.insert(node);
            state.generation += 1;
            state.generation
        };
        let network = self.clone();
        drop(runtime::spawn_at(WORLD, async move {
            SimRuntime::sleep(TIMEOUT_AFTER).await;
            let (notified, ends) = {
                let mut state = network.state.lock();
                if state.generation < generation || !state.paused.contains(&node) {
                    return;
                }
                (state.close_at_peers(node, DisconnectReason::Timeout), state.ends_of(node))
            };
            network.notify(notified);
            // The node first reads the frames that arrived before the timeout.
            for end in ends {
                network.close_later(end, DisconnectReason::Timeout);
            }
        }));
    }

    pub(crate) fn release(&self, node: NodeId) {
        let notified = {
            let mut state = self.state.lock();
            if !state.paused.remove(&node) {
                return;
            }
            state.connect()
        };
        self.notify(notified);
    }

    /// Stops loss, duplication and extra latency.
    pub(crate) fn stop_faults(&self) {
        let mut state = self.state.lock();
        (state.loss_ppm, state.repeat_ppm) = (0, 0);
        state.slow.clear();
    }

    /// Spawns a task on each of these nodes to deliver its connection events.
    fn notify(&self, notified: BTreeSet<NodeId>) {
        for node in notified {
            let network = self.clone();
            drop(runtime::spawn_at(node, async move { network.deliver_events(node).await }));
        }
    }

    async fn deliver_events(&self, node: NodeId) {
        loop {
            let (event, inbox) = {
                let mut state = self.state.lock();
                let Some(port) = state.ports.get_mut(&node) else { return };
                let Some(inbox) = port.inbox.clone() else { return };
                let Some(event) = port.events.pop_front() else { return };
                (event, inbox)
            };
            let kind = match &event {
                NetworkEvent::PeerUp(_) => "peer-up",
                NetworkEvent::PeerDown(..) => "peer-gone",
                NetworkEvent::Frame { .. } => "frame",
            };
            self.world.note(node, kind, (0, 0));
            inbox.take(event).await;
            self.world.check_log(node);
        }
    }

    fn send(
        &self,
        from: &SimTransport,
        to: NodeId,
        lane: Lane,
        frame: Bytes,
    ) -> Result<(), SendError> {
        if let Some(recording) = &mut *self.recording.lock() {
            recording.push(SentFrame { from: from.node, to, lane, frame: frame.clone() });
        }
        let lane_id = (from.node, to, lane);
        let mut state = self.state.lock();
        let Some((at, connection, copies)) = state.send(lane_id, from.incarnation)? else {
            return Ok(());
        };
        let frame = state.as_received((from.node, to), frame);
        let sender = state.lanes.entry(lane_id).or_insert_with(|| {
            let (sender, packets) = SimMpsc::channel(QUEUE_MAX);
            drop(runtime::spawn_at(to, self.clone().drive_lane(lane_id, packets)));
            sender
        });
        for frame in std::iter::repeat_n(frame, copies) {
            let packet = Packet { at, connection, frame };
            sender.try_send(packet, at).map_err(|_full| SendError::Full)?;
        }
        Ok(())
    }

    /// Delivers one lane's frames in order, until either end stops.
    async fn drive_lane(self, lane_id: LaneId, mut packets: MpscReceiver<Packet>) {
        let (from, to, lane) = lane_id;
        while let Some(packet) = packets.recv().await {
            runtime::sleep_until(packet.at).await;
            self.deliver_events(to).await;
            let arrived = self.state.lock().arrive(lane_id, &packet);
            let Some(inbox) = arrived else { continue };
            let size = u64::try_from(packet.frame.len()).unwrap_or(u64::MAX);
            let link = from.0 * 16 + u64::from(lane.number());
            self.world.note(to, "frame", (link, size));
            inbox.take(NetworkEvent::Frame { from, lane, frame: packet.frame }).await;
        }
    }

    /// Drops all inboxes and lanes, to break reference cycles.
    pub(crate) fn end(&self) {
        let (inboxes, lanes) = {
            let mut state = self.state.lock();
            let inboxes: Vec<_> = state.ports.values_mut().map(|port| port.inbox.take()).collect();
            (inboxes, std::mem::take(&mut state.lanes))
        };
        drop((inboxes, lanes));
    }
}

/// One incarnation's connection to the network.
#[derive(Clone)]
pub(crate) struct SimTransport {
    network: SimNetwork,
    node: NodeId,
    incarnation: u64,
}

/// The network as a started node uses it.
pub(crate) type SimRelay = quorate_runtime::Relay<SimTransport>;

impl Network for SimTransport {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) -> Result<(), SendError> {
        self.network.send(self, to, lane, frame)?;
        // Check each entry before it leaves the node's memory: here, or on its way to the disk.
        if lane == Lane::Append {
            self.network.world.check_log(self.node);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::Profile;
    use quorate_runtime::repair::RepairInbox;

    use super::*;
    use crate::config::Plan;
    use crate::runner::simulate;

    const N1: NodeId = NodeId(1);
    const N2: NodeId = NodeId(2);
    const A_WHILE: Duration = Duration::from_millis(50);

    /// Attaches an incarnation that runs no node.
    fn attach(network: &SimNetwork, node: NodeId) -> SimTransport {
        let transport = network.transport(node);
        network.attach(node, RepairInbox::default());
        transport
    }

    /// The events at node 2, which is paused for `pause` while node 1 sends a frame and restarts.
    fn received(pause: Duration) -> Vec<String> {
        let play = |world: World| async move {
            let network = SimNetwork::new(world, 1, &Knobs::calm(Profile::Default));
            let (former, _other) = (attach(&network, N1), attach(&network, N2));
            SimRuntime::sleep(A_WHILE).await;
            runtime::freeze(N2);
            network.hold(N2);
            let frame = Bytes::from_static(b"from an old incarnation");
            former.send(N2, Lane::Gossip, frame.clone()).expect("the nodes are connected");
            network.detach(N1);
            let present = attach(&network, N1);
            SimRuntime::sleep(pause).await;
            let early = present.send(N2, Lane::Gossip, frame.clone());
            let unconnected = Err(SendError::Unconnected);
            assert_eq!(early, unconnected, "the new incarnation is not connected yet");
            runtime::thaw(N2);
            network.release(N2);
            SimRuntime::sleep(A_WHILE).await;
            present.send(N2, Lane::Gossip, frame).expect("the nodes reconnected");
            SimRuntime::sleep(A_WHILE).await;
            network.end();
        };
        let plan = Plan { nodes: Some(2), ..Plan::default() };
        let (outcome, lines) = simulate(1, &plan, true, play);
        assert_eq!(outcome.violations, []);
        let kinds = ["peer-up", "peer-gone", "frame"];
        let of_n2 = lines.iter().filter(|line| line.contains(" n2 "));
        let kinds = of_n2.filter_map(|line| kinds.iter().find(|kind| line.contains(**kind)));
        kinds.map(|kind| (*kind).to_owned()).collect()
    }

    #[test]
    fn paused_node_reads_old_frames_before_reconnecting() {
        let order = ["peer-up", "frame", "peer-gone", "peer-up", "frame"];
        assert_eq!(received(A_WHILE), order);
        assert_eq!(received(2 * TIMEOUT_AFTER), order, "also after a timeout");
    }
}
