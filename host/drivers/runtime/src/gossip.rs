//! Runs a node's gossip keys beside the kernel.
//!
//! Clients read and write on their own threads, and one task merges the peers' frames. The thread
//! of the network, the log and the failure detector only queues those frames, which travel on the
//! lane for bulk data. So no amount of gossip delays a heartbeat.

mod inbox;
mod limited;
mod watch;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant};
use parking_lot::Mutex;
use quorate_gossip::Gossip;
pub use quorate_gossip::GossipConfig;
use quorate_types::gossip::{GossipEntry, GossipPage, GossipWrite};
use quorate_types::idempotency::Idempotency;
use quorate_types::metrics::Page;
use quorate_types::service::{GossipKeys, GossipResults, Source};
use quorate_types::{Disk, Faults, GroupId, Lane, Network, NodeId, RequestError, Time};

use self::inbox::{Event, GossipInbox};
use self::limited::LimitedKeys;
use self::watch::GossipWatch;
use crate::groups::Groups;
use crate::handle::Handle;
use crate::inbox::notify::Notifier;
use crate::parts::WallClock;
use crate::queue::yield_now;

/// The longest sleep of the task. Clients do not wake it, so this bounds how late a watch reports
/// an expiry. Reads never return an expired value.
const SLEEP_MAX: Duration = Duration::from_millis(200);

/// The node's access to its gossip keys, which exists before they are started. Clones share state.
#[derive(Clone, Default)]
pub(crate) struct GossipPort {
    pub(crate) inbox: GossipInbox,
    keys: Arc<OnceLock<Arc<Keys>>>,
}

impl std::fmt::Debug for GossipPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GossipPort").finish_non_exhaustive()
    }
}

impl GossipPort {
    /// Returns the keys, as far as this node may use them.
    pub(crate) fn keys<RT: AsyncRuntime, D: Disk>(
        &self,
        groups: &Groups<RT, D>,
    ) -> Result<Arc<dyn GossipKeys>, RequestError> {
        let Some(keys) = self.keys.get().filter(|_keys| !self.inbox.is_closed()) else {
            return Err(RequestError::Unavailable("this node is starting or stopping".to_owned()));
        };
        let (node, keys) = (keys.0.node, Arc::clone(keys) as Arc<dyn GossipKeys>);
        if !groups.is_worker() {
            return Ok(keys);
        }
        let system = groups.view(GroupId::SYSTEM);
        Ok(match system.member_list().restrictions().get(&node).cloned() {
            Some(restriction) => Arc::new(LimitedKeys { keys, node, restriction, system }),
            None => keys,
        })
    }

    /// Ends the task and the watches.
    pub(crate) fn close(&self) {
        self.inbox.close();
        if let Some(Keys(replica)) = self.keys.get().map(Arc::as_ref) {
            replica.changed.close();
        }
    }

    pub(crate) fn write_metrics(&self, page: &mut Page) {
        let Some(Keys(replica)) = self.keys.get().map(Arc::as_ref) else { return };
        let (usage, counts) = replica.read(|gossip, _now| (gossip.usage(), gossip.counts()));
        for (name, help, value) in [
            ("keys", "Gossip keys that have a value.", usage.keys),
            ("tombstones", "Deleted gossip keys that await collection.", usage.tombstones),
            ("bytes", "Memory of the gossip keys.", usage.bytes + usage.receipt_bytes),
        ] {
            page.gauge(&format!("quorate_gossip_{name}"), help, value);
        }
        for (name, help, value) in [
            ("writes", "Gossip writes accepted from clients.", counts.writes),
            ("merged", "Gossip keys received from peers and merged.", counts.merged),
            ("refused", "Gossip keys from peers that did not fit into memory.", counts.refused),
            ("repairs", "Completed anti-entropy repairs of the gossip keys.", counts.repairs),
            (
                "frames_dropped",
                "Frames of gossip keys that were malformed or overflowed the queue.",
                counts.malformed + self.inbox.dropped(),
            ),
        ] {
            page.counter(&format!("quorate_gossip_{name}_total"), help, value);
        }
    }
}

/// The state that the task, the clients and the watches share.
struct Replica {
    node: NodeId,
    gossip: Mutex<Gossip>,
    changed: Notifier,
    now: Box<dyn Fn() -> Time + Send + Sync>,
    wall: WallClock,
    send: Box<dyn Fn(NodeId, bytes::Bytes) + Send + Sync>,
}

impl Replica {
    fn read<T>(&self, read: impl FnOnce(&Gossip, Time) -> T) -> T {
        read(&self.gossip.lock(), (self.now)())
    }

    /// Runs one step, sends its frames and wakes the watches.
    fn step<T>(&self, step: impl FnOnce(&mut Gossip, Time) -> T) -> T {
        let mut gossip = self.gossip.lock();
        let position = gossip.position();
        let result = step(&mut gossip, (self.now)());
        // Sending under the lock keeps this node's pushes in order.
        while let Some((to, frame)) = gossip.poll_send() {
            (self.send)(to, frame);
        }
        let has_changed = gossip.position() != position;
        drop(gossip);
        if has_changed {
            self.changed.wake();
        }
        result
    }
}

struct Keys(Arc<Replica>);

impl GossipKeys for Keys {
    fn write(
        &self,
        namespace: &str,
        writes: Vec<GossipWrite>,
        idempotency: Option<Idempotency>,
    ) -> Result<GossipResults, RequestError> {
        let wall = &self.0.wall;
        self.0.step(|gossip, now| gossip.write((now, wall()), namespace, &writes, idempotency))
    }

    fn get(&self, namespace: &str, key: &str) -> Result<Option<GossipEntry>, RequestError> {
        self.0.read(|gossip, now| gossip.get(now, namespace, key))
    }

    fn list(
        &self,
        namespace: &str,
        prefix: &str,
        cursor: Option<&str>,
        limit: usize,
    ) -> Result<GossipPage, RequestError> {
        self.0.read(|gossip, now| gossip.list(now, (namespace, prefix), cursor, limit))
    }

    fn watch(
        &self,
        namespace: &str,
        prefix: &str,
        initial: bool,
    ) -> Box<dyn Source<Result<GossipEntry, RequestError>>> {
        Box::new(GossipWatch::new(Arc::clone(&self.0), namespace, prefix, initial))
    }
}

/// Starts serving a node's gossip keys; call it once. The returned task exchanges them with the
/// peers until the node stops. It should run on a thread of its own.
pub fn start<RT: AsyncRuntime, D: Disk, W: Network>(
    handle: &Handle<RT, D, W>,
    config: GossipConfig,
    node: NodeId,
    seed: u64,
    faults: &Faults,
) -> impl Future<Output = ()> + Send + use<RT, D, W> {
    let (parts, origin) = (handle.parts(), <RT::Instant as Instant>::now());
    let network = parts.network.clone();
    let replica = Arc::new(Replica {
        node,
        gossip: Mutex::new(Gossip::new(config, node, (parts.wall)(), seed, faults)),
        changed: Notifier::default(),
        now: Box::new(move || Time::ZERO + (<RT::Instant as Instant>::now() - origin)),
        wall: Arc::clone(&parts.wall),
        send: Box::new(move |to, frame| {
            // Anti-entropy repairs the loss.
            network.send(to, Lane::Blob, frame).ok();
        }),
    });
    let port = &parts.mailbox.gossip;
    let is_first = port.keys.set(Arc::new(Keys(Arc::clone(&replica)))).is_ok();
    assert!(is_first, "the gossip keys are started only once");
    let inbox = port.inbox.clone();
    async move { run::<RT>(&replica, &inbox).await }
}

async fn run<RT: AsyncRuntime>(replica: &Replica, inbox: &GossipInbox) {
    let mut event = None;
    while !inbox.is_closed() {
        let pause = replica.step(|gossip, now| {
            match event.take() {
                Some(Event::Frame(from, frame)) => gossip.receive(now, from, &frame),
                Some(Event::Peer(peer, is_up)) => gossip.set_peer(peer, is_up),
                Some(Event::Restrictions(restrictions)) => gossip.set_restrictions(restrictions),
                None => {}
            }
            gossip.tick(now);
            gossip.poll_timeout().since(now).min(SLEEP_MAX)
        });
        yield_now().await;
        event = match inbox.try_pop() {
            Some(event) => Some(event),
            None => RT::timeout(pause, inbox.pop()).await.ok().flatten(),
        };
    }
}
