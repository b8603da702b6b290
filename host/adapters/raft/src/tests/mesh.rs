//! An in-memory network: ordered lanes with delay, loss and one-way partitions. Frames in flight to
//! or from a dead incarnation are dropped.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, Instant, Watch, WatchReceiver, WatchSender};
use parking_lot::Mutex;
use quorate_types::rng::Rng;
use quorate_types::{Lane, Network, NodeId, SendError};

use super::slow_disk::SlowDisk;
use crate::raft::Raft;

type Notifier<RT> = <<RT as AsyncRuntime>::Watch as Watch>::Sender<u64>;
type Listener<RT> = <<RT as AsyncRuntime>::Watch as Watch>::Receiver<u64>;

const QUEUE_MAX: usize = 256;

#[derive(Clone, Copy, Debug)]
pub(super) struct Conditions {
    pub(super) loss_ppm: u32,
    pub(super) delay_us: (u64, u64),
}

impl Conditions {
    pub(super) const HEALTHY: Self = Self { loss_ppm: 0, delay_us: (100, 300) };
}

struct Packet<RT: AsyncRuntime> {
    at: RT::Instant,
    incarnations: (u64, u64),
    frame: Bytes,
}

struct Link<RT: AsyncRuntime> {
    queue: VecDeque<Packet<RT>>,
    notifier: Notifier<RT>,
}

struct Port<RT: AsyncRuntime> {
    incarnation: u64,
    raft: Option<Raft<RT, SlowDisk<RT>>>,
}

struct MeshState<RT: AsyncRuntime> {
    rng: Rng,
    conditions: Conditions,
    ports: BTreeMap<NodeId, Port<RT>>,
    cuts: BTreeSet<(NodeId, NodeId)>,
    links: BTreeMap<(NodeId, NodeId, Lane), Link<RT>>,
    carried: BTreeMap<(NodeId, Lane), (usize, usize)>,
}

pub(super) struct Mesh<RT: AsyncRuntime>(Arc<Mutex<MeshState<RT>>>);

impl<RT: AsyncRuntime> Clone for Mesh<RT> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<RT: AsyncRuntime> Mesh<RT> {
    pub(super) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(MeshState {
            rng: Rng::new(seed),
            conditions: Conditions::HEALTHY,
            ports: BTreeMap::new(),
            cuts: BTreeSet::new(),
            links: BTreeMap::new(),
            carried: BTreeMap::new(),
        })))
    }

    pub(super) fn set_conditions(&self, conditions: Conditions) {
        self.0.lock().conditions = conditions;
    }

    /// An endpoint for a new incarnation of `node`. Frames of earlier incarnations are lost.
    pub(super) fn wire(&self, node: NodeId) -> MeshNetwork<RT> {
        let mut state = self.0.lock();
        let port = state.ports.entry(node).or_insert(Port { incarnation: 0, raft: None });
        port.incarnation += 1;
        MeshNetwork { mesh: self.clone(), node, incarnation: port.incarnation }
    }

    pub(super) fn attach(&self, node: NodeId, raft: Raft<RT, SlowDisk<RT>>) {
        if let Some(port) = self.0.lock().ports.get_mut(&node) {
            port.raft = Some(raft);
        }
    }

    pub(super) fn detach(&self, node: NodeId) {
        let raft = {
            let mut state = self.0.lock();
            let port = state.ports.get_mut(&node);
            port.and_then(|port| {
                port.incarnation += 1;
                port.raft.take()
            })
        };
        drop(raft); // Outside the lock: it holds a wire of this mesh.
    }

    pub(super) fn cut(&self, from: NodeId, to: NodeId) {
        self.0.lock().cuts.insert((from, to));
    }

    pub(super) fn heal(&self) {
        self.0.lock().cuts.clear();
    }

    pub(super) fn carried(&self, to: NodeId, lane: Lane) -> (usize, usize) {
        self.0.lock().carried.get(&(to, lane)).copied().unwrap_or_default()
    }

    fn post(
        &self,
        from: &MeshNetwork<RT>,
        to: NodeId,
        lane: Lane,
        frame: Bytes,
    ) -> Result<(), SendError> {
        let mut state = self.0.lock();
        let incarnation_of = |node| {
            state.ports.get(&node).filter(|port| port.raft.is_some()).map(|port| port.incarnation)
        };
        let sender = state.ports.get(&from.node).map(|port| port.incarnation);
        let (Some(to_incarnation), true) = (incarnation_of(to), sender == Some(from.incarnation))
        else {
            return Err(SendError::Unconnected);
        };
        let Conditions { loss_ppm, delay_us: (least, most) } = state.conditions;
        if state.cuts.contains(&(from.node, to)) || state.rng.bernoulli(loss_ppm) {
            return Ok(());
        }
        let delay = least + state.rng.below(most - least + 1);
        let at = RT::Instant::now() + Duration::from_micros(delay);
        let key = (from.node, to, lane);
        let link = state.links.entry(key).or_insert_with(|| {
            let (notifier, listener) = RT::Watch::channel(0);
            drop(RT::spawn(self.clone().carry(key, listener)));
            Link { queue: VecDeque::new(), notifier }
        });
        if link.queue.len() >= QUEUE_MAX {
            return Err(SendError::Full);
        }
        let incarnations = (from.incarnation, to_incarnation);
        link.queue.push_back(Packet { at, incarnations, frame });
        let notifier = link.notifier.clone();
        drop(state);
        notifier.send_if_modified(|version| {
            *version += 1;
            true
        });
        Ok(())
    }

    async fn carry(self, key: (NodeId, NodeId, Lane), mut listener: Listener<RT>) {
        let (from, to, lane) = key;
        loop {
            let next = self.0.lock().links.get_mut(&key).and_then(|link| link.queue.pop_front());
            let Some(packet) = next else {
                if listener.changed().await.is_err() {
                    return;
                }
                continue;
            };
            RT::sleep_until(packet.at).await;
            let raft = {
                let state = self.0.lock();
                let incarnation =
                    |node| state.ports.get(&node).map_or(0, |port: &Port<RT>| port.incarnation);
                let current = packet.incarnations == (incarnation(from), incarnation(to));
                let open = current && !state.cuts.contains(&(from, to));
                state.ports.get(&to).and_then(|port| port.raft.clone()).filter(|_| open)
            };
            if let Some(raft) = raft {
                {
                    let mut state = self.0.lock();
                    let (frames, bytes) = state.carried.entry((to, lane)).or_default();
                    (*frames, *bytes) = (*frames + 1, *bytes + packet.frame.len());
                }
                raft.deliver(from, lane, packet.frame).await;
            }
        }
    }
}

pub(super) struct MeshNetwork<RT: AsyncRuntime> {
    mesh: Mesh<RT>,
    node: NodeId,
    incarnation: u64,
}

impl<RT: AsyncRuntime> Clone for MeshNetwork<RT> {
    fn clone(&self) -> Self {
        Self { mesh: self.mesh.clone(), node: self.node, incarnation: self.incarnation }
    }
}

impl<RT: AsyncRuntime> Network for MeshNetwork<RT> {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) -> Result<(), SendError> {
        self.mesh.post(self, to, lane, frame)
    }
}
