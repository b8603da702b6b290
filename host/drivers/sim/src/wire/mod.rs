//! A wire between all nodes: ordered lanes with delay, loss and, on the raft
//! lanes, repeats; cuts both ways or one way; connections that are noticed to
//! break, by each end for itself. What a life has sent arrives until its end is
//! noticed, be it that the node lives again by then; what is sent to a life is lost
//! with it. So it is with the transport: a lane is a stream and keeps its order, no
//! two connections of a pair are read at a time, and the old one is read until it is
//! known to be over.
//!
//! A lane is carried by a task of the node that it leads to: it ends with that
//! node's life, and stands still while the node is held. What connections do is
//! told in order, and before any frame that comes after it.

mod air;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime as _, Mpsc as _, MpscReceiver as _};
use quorate_types::door::Borrowed;
use quorate_types::{Gone, Inbox, Lane, NodeId, SendError, Wire, WireEvent};

use self::air::{Air, End, Letter, Track, Way};
use crate::knobs::Knobs;
use crate::runtime::{self, MpscReceiver, SimMpsc, SimRuntime, WORLD};
use crate::world::{World, locked};

/// Where a node's frames go.
type SimPost = Arc<dyn AnyInbox>;

/// An inbox without its type: a node has another while it is repaired.
trait AnyInbox: Send + Sync {
    fn take(&self, event: WireEvent) -> Borrowed<'_, ()>;
}

impl<I: Inbox> AnyInbox for I {
    fn take(&self, event: WireEvent) -> Borrowed<'_, ()> {
        Box::pin(self.deliver(event))
    }
}

/// A lane takes this many frames, like the transport's.
const QUEUE_MAX: usize = 256;
/// The shortest way from node to node.
const WIRE_US_MIN: u64 = 200;
/// A process that is gone is noticed so soon: its machine refuses.
const REFUSED_AFTER: Duration = Duration::from_millis(2);
/// A cut is noticed so late: pings fail.
const TIMEOUT_AFTER: Duration = Duration::from_secs(2);

/// How late the planted fault dials.
const REDIALLED_LATE: Duration = Duration::from_secs(15);

/// All lanes between all nodes. Clones share it.
#[derive(Clone)]
pub(crate) struct Mesh {
    world: World,
    air: Arc<Mutex<Air>>,
}

impl Mesh {
    pub(crate) fn new(world: World, seed: u64, knobs: &Knobs) -> Self {
        Self { world, air: Arc::new(Mutex::new(Air::new(seed, knobs))) }
    }

    /// A wire for a new life of `node`.
    pub(crate) fn wire(&self, node: NodeId) -> SimWire {
        let mut air = locked(&self.air);
        let port = air.ports.entry(node).or_default();
        port.life += 1;
        SimWire { mesh: self.clone(), node, life: port.life }
    }

    /// From now on `node` is there: it connects to whom it can reach.
    pub(crate) fn attach(&self, node: NodeId, inbox: impl Inbox) {
        let told = {
            let mut air = locked(&self.air);
            if let Some(port) = air.ports.get_mut(&node) {
                port.post = Some(Arc::new(inbox));
            }
            // Whoever has not noticed yet that its earlier life is over connects when it has.
            air.connect()
        };
        self.bring_news(told);
    }

    /// The node's life ends here and now; others notice soon.
    pub(crate) fn detach(&self, node: NodeId) {
        let (post, links, ends) = {
            let mut air = locked(&self.air);
            let Some(port) = air.ports.get_mut(&node) else { return };
            port.life += 1;
            port.news.clear();
            let post = port.post.take();
            let is_its = |(from, to, _): &Track| *from == node || *to == node;
            let links: Vec<_> = air.links.extract_if(.., |track, _| is_its(track)).collect();
            air.drop_ends(node);
            (post, links, air.ends_at_peers(node))
        };
        drop((post, links)); // Outside the lock: a post holds a wire of this mesh.
        for end in ends {
            self.notice(end, Gone::Refused);
        }
    }

    /// One end of a connection hears soon that it is over: behind what was sent before, and not
    /// while its node stands still.
    fn notice(&self, End { way, over, late }: End, how: Gone) {
        let mesh = self.clone();
        drop(runtime::spawn_at(way.0, async move {
            // In two steps: whoever stood still reads first what had come by then.
            SimRuntime::sleep(REFUSED_AFTER / 2).await;
            SimRuntime::sleep(REFUSED_AFTER / 2 + late).await;
            let told = {
                let mut air = locked(&mesh.air);
                let mut told = air.break_end(way, over, how);
                told.append(&mut air.connect());
                told
            };
            mesh.bring_news(told);
        }));
    }

    /// From now on `node` lets these connect and no others.
    pub(crate) fn set_peers(&self, node: NodeId, peers: BTreeSet<NodeId>) {
        let told = locked(&self.air).set_peers(node, peers);
        self.bring_news(told);
    }

    /// Frames on these ways vanish, and no end ever notices.
    pub(crate) fn cut_unnoticed(&self, ways: &[Way]) {
        locked(&self.air).cuts.extend(ways);
    }

    /// The ends of these ways speak different versions of the wire format from now on.
    pub(crate) fn make_foreign(&self, ways: &[Way]) {
        locked(&self.air).foreign.extend(ways);
    }

    /// Frames on these ways vanish; after a while both ends notice.
    pub(crate) fn cut(&self, ways: &[Way]) {
        let weather = {
            let mut air = locked(&self.air);
            air.cuts.extend(ways);
            air.weather += 1;
            air.weather
        };
        let (mesh, ways) = (self.clone(), ways.to_vec());
        drop(runtime::spawn_at(WORLD, async move {
            SimRuntime::sleep(TIMEOUT_AFTER).await;
            let mut told = BTreeSet::new();
            {
                let mut air = locked(&mesh.air);
                for way in ways {
                    if air.weather >= weather && air.cuts.contains(&way) {
                        told.append(&mut air.part(way, Gone::Timeout));
                    }
                }
            }
            mesh.bring_news(told);
        }));
    }

    pub(crate) fn heal(&self) {
        let told = {
            let mut air = locked(&self.air);
            air.cuts.clear();
            air.weather += 1;
            air.connect()
        };
        self.bring_news(told);
    }

    /// A planted fault: the ways are open again, and whoever lost another dials it much later.
    pub(crate) fn heal_late(&self) {
        {
            let mut air = locked(&self.air);
            air.cuts.clear();
            air.weather += 1;
        }
        let mesh = self.clone();
        drop(runtime::spawn_at(WORLD, async move {
            SimRuntime::sleep(REDIALLED_LATE).await;
            let told = locked(&mesh.air).connect();
            mesh.bring_news(told);
        }));
    }

    /// Whether frames go between these two both ways, and no slower than the weather has them.
    pub(crate) fn is_whole(&self, way: Way) -> bool {
        locked(&self.air).is_whole(way)
    }

    /// These ways take so much longer.
    pub(crate) fn slow(&self, ways: &[Way], by: Duration) {
        let by_us = u64::try_from(by.as_micros()).unwrap_or(u64::MAX);
        locked(&self.air).slow.extend(ways.iter().map(|way| (*way, by_us)));
    }

    /// All ways are as short as they were.
    pub(crate) fn bring_near(&self) {
        locked(&self.air).slow.clear();
    }

    /// The node stands still: after a while it has answered no ping.
    pub(crate) fn hold(&self, node: NodeId) {
        let weather = {
            let mut air = locked(&self.air);
            air.held.insert(node);
            air.weather += 1;
            air.weather
        };
        let mesh = self.clone();
        drop(runtime::spawn_at(WORLD, async move {
            SimRuntime::sleep(TIMEOUT_AFTER).await;
            let (told, ends) = {
                let mut air = locked(&mesh.air);
                if air.weather < weather || !air.held.contains(&node) {
                    return;
                }
                (air.give_up(node, Gone::Timeout), air.ends_of(node))
            };
            mesh.bring_news(told);
            // It reads first what had come before it was given up.
            for end in ends {
                mesh.notice(end, Gone::Timeout);
            }
        }));
    }

    /// The node goes on.
    pub(crate) fn release(&self, node: NodeId) {
        let told = {
            let mut air = locked(&self.air);
            if !air.held.remove(&node) {
                return;
            }
            air.connect()
        };
        self.bring_news(told);
    }

    /// No more loss and repeats.
    pub(crate) fn clear_up(&self) {
        let mut air = locked(&self.air);
        (air.loss_ppm, air.repeat_ppm) = (0, 0);
        air.slow.clear();
    }

    /// Each of these is told what its connections have done, by a task of its own.
    fn bring_news(&self, told: BTreeSet<NodeId>) {
        for node in told {
            let mesh = self.clone();
            drop(runtime::spawn_at(node, async move { mesh.tell_news(node).await }));
        }
    }

    async fn tell_news(&self, node: NodeId) {
        loop {
            let (event, post) = {
                let mut air = locked(&self.air);
                let Some(port) = air.ports.get_mut(&node) else { return };
                let Some(post) = port.post.clone() else { return };
                let Some(event) = port.news.pop_front() else { return };
                (event, post)
            };
            let kind = match &event {
                WireEvent::PeerUp(_) => "peer-up",
                WireEvent::PeerGone(..) => "peer-gone",
                WireEvent::Frame { .. } => "frame",
            };
            self.world.note(node, kind, (0, 0));
            post.take(event).await;
            self.world.look(node);
        }
    }

    fn post(&self, from: &SimWire, to: NodeId, lane: Lane, frame: Bytes) -> Result<(), SendError> {
        let track = (from.node, to, lane);
        let mut air = locked(&self.air);
        let Some((at, over, copies)) = air.send(track, from.life)? else { return Ok(()) };
        let frame = air.as_seen((from.node, to), frame);
        let link = air.links.entry(track).or_insert_with(|| {
            let (link, letters) = SimMpsc::channel(QUEUE_MAX);
            drop(runtime::spawn_at(to, self.clone().carry(track, letters)));
            link
        });
        for frame in std::iter::repeat_n(frame, copies) {
            let letter = Letter { at, over, frame };
            link.try_send(letter, at).map_err(|_full| SendError::Full)?;
        }
        Ok(())
    }

    /// Carries one lane's frames in order, until one of its ends has gone.
    async fn carry(self, track: Track, mut letters: MpscReceiver<Letter>) {
        let (from, to, lane) = track;
        while let Some(letter) = letters.recv().await {
            runtime::sleep_until(letter.at).await;
            self.tell_news(to).await;
            let arrived = locked(&self.air).arrive(track, &letter);
            let Some(post) = arrived else { continue };
            let size = u64::try_from(letter.frame.len()).unwrap_or(u64::MAX);
            let way = from.0 * 16 + u64::from(lane.number());
            self.world.note(to, "frame", (way, size));
            post.take(WireEvent::Frame { from, lane, frame: letter.frame }).await;
        }
    }

    /// Ends everything, so that nothing holds anything.
    pub(crate) fn end(&self) {
        let (posts, links) = {
            let mut air = locked(&self.air);
            let posts: Vec<_> = air.ports.values_mut().map(|port| port.post.take()).collect();
            (posts, std::mem::take(&mut air.links))
        };
        drop((posts, links));
    }
}

/// One life's end of the mesh.
#[derive(Clone)]
pub(crate) struct SimWire {
    mesh: Mesh,
    node: NodeId,
    life: u64,
}

impl Wire for SimWire {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) -> Result<(), SendError> {
        self.mesh.post(self, to, lane, frame)?;
        // An entry is seen before it leaves its node's memory: here, or on its way to the disk.
        if lane == Lane::Append {
            self.mesh.world.look(self.node);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_crank::repair::Ear;
    use quorate_raft::Profile;

    use super::*;
    use crate::knobs::Plan;
    use crate::run::conduct;

    const N1: NodeId = NodeId(1);
    const N2: NodeId = NodeId(2);
    const A_WHILE: Duration = Duration::from_millis(50);

    /// A life of a node with nobody in it.
    fn begin(mesh: &Mesh, node: NodeId) -> SimWire {
        let wire = mesh.wire(node);
        mesh.attach(node, Ear::default());
        wire
    }

    /// What comes to the second node, which stands still for so long while the first one sends,
    /// loses power and is back.
    fn heard(still: Duration) -> Vec<String> {
        let play = |world: World| async move {
            let mesh = Mesh::new(world, 1, &Knobs::calm(Profile::Default));
            let (former, _other) = (begin(&mesh, N1), begin(&mesh, N2));
            SimRuntime::sleep(A_WHILE).await;
            runtime::freeze(N2);
            mesh.hold(N2);
            let frame = Bytes::from_static(b"of a life that is over");
            former.send(N2, Lane::Gossip, frame.clone()).expect("they are connected");
            mesh.detach(N1);
            let present = begin(&mesh, N1);
            SimRuntime::sleep(still).await;
            let early = present.send(N2, Lane::Gossip, frame.clone());
            assert_eq!(early, Err(SendError::Unconnected), "it does not know this life yet");
            runtime::thaw(N2);
            mesh.release(N2);
            SimRuntime::sleep(A_WHILE).await;
            present.send(N2, Lane::Gossip, frame).expect("they are connected again");
            SimRuntime::sleep(A_WHILE).await;
            mesh.end();
        };
        let plan = Plan { nodes: Some(2), ..Plan::default() };
        let (outcome, lines) = conduct(1, &plan, true, play);
        assert_eq!(outcome.complaints, []);
        let kinds = ["peer-up", "peer-gone", "frame"];
        let of_n2 = lines.iter().filter(|line| line.contains(" n2 "));
        let kinds = of_n2.filter_map(|line| kinds.iter().find(|kind| line.contains(**kind)));
        kinds.map(|kind| (*kind).to_owned()).collect()
    }

    #[test]
    fn who_stood_still_reads_what_a_life_sent_that_is_over_and_then_hears_of_the_next() {
        let order = ["peer-up", "frame", "peer-gone", "peer-up", "frame"];
        assert_eq!(heard(A_WHILE), order);
        assert_eq!(heard(2 * TIMEOUT_AFTER), order, "also where it was given up");
    }
}
