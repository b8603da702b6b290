//! The gossip workload. One client writes at random nodes, with or without a quorum. Whenever a fault
//! has healed it pauses, and the connected nodes must come to hold the same values.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft_rt::{AsyncRuntime as _, Instant as _};
use quorate_types::gossip::{Clock, GossipEntry, GossipWrite};
use quorate_types::kv::Value;
use quorate_types::rng::Rng;
use quorate_types::service::GossipKeys;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{NodeId, NodeService as _, RequestError};

use super::Api;
use crate::cluster::node::SimHandle;
use crate::invariant::Invariant;
use crate::runtime::{SimInstant, SimRuntime, spawn_at};

const KEYS: u64 = 24;
const PAUSE_US_MAX: u64 = 200_000;
/// Covers reconnecting, repairs on a network that loses frames, and the longest TTL.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(20);
const CONVERGE_STEP: Duration = Duration::from_millis(100);
/// A frozen node runs nothing, and its client gives up.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(100);

type Contents = BTreeMap<String, Vec<Value>>;

/// An acknowledged write.
struct Written {
    node: NodeId,
    incarnation: u64,
    /// The value, if only a write that has read it may remove it.
    value: Option<String>,
    replaced: Vec<String>,
}

/// The client's record of its writes.
#[derive(Default)]
pub(crate) struct GossipHistory {
    writes: Vec<Written>,
    /// The values that any write may have replaced, acknowledged or not.
    read: BTreeSet<String>,
}

fn texts(values: &[Value]) -> impl Iterator<Item = String> {
    values.iter().map(|value| String::from_utf8_lossy(&value.0).into_owned())
}

/// Runs `act` as a task of the node, on its clock. `None` if the node does not serve gossip keys.
async fn at<T: Send + 'static>(
    (node, handle): (NodeId, &SimHandle),
    act: impl FnOnce(&dyn GossipKeys) -> T + Send + 'static,
) -> Option<T> {
    let handle = handle.clone();
    let task = spawn_at(node, async move { handle.gossip().map(|keys| act(keys.as_ref())) });
    SimRuntime::timeout(CLIENT_TIMEOUT, task).await.ok()?.ok()?.ok()
}

pub(crate) async fn run(api: Api, mut rng: Rng) -> GossipHistory {
    let (mut history, mut checked, mut count) = (GossipHistory::default(), None, 0_u64);
    while !api.is_over() {
        SimRuntime::sleep(Duration::from_micros(1 + rng.below(PAUSE_US_MAX))).await;
        count += 1;
        history.write(&api, &mut rng, count).await;
        let stable = api.world().stable_period();
        if let Some(period) = stable.filter(|period| checked.as_ref() != Some(period)) {
            let nodes = period.handles.iter().filter_map(|node| Some((*node, api.handle(*node)?)));
            let lasts = || api.world().stable_period().as_ref() == Some(&period);
            converge(&api, &nodes.collect::<Vec<_>>(), lasts).await;
            checked = Some(period);
        }
    }
    history
}

/// Waits until the nodes hold the same values and returns those, unless `lasts` turns false.
async fn converge(
    api: &Api,
    nodes: &[(NodeId, SimHandle)],
    lasts: impl Fn() -> bool,
) -> Option<Contents> {
    let end = SimInstant::now() + CONVERGE_TIMEOUT;
    loop {
        let mut held: Vec<(NodeId, Contents)> = Vec::new();
        for (node, handle) in nodes {
            let list = |keys: &dyn GossipKeys| keys.list(NAMESPACE_DEFAULT, "", None, usize::MAX);
            if let Some(Ok(page)) = at((*node, handle), list).await {
                held.push((
                    *node,
                    page.entries.into_iter().map(|it| (it.key, it.values)).collect(),
                ));
            }
        }
        if !lasts() {
            return None;
        }
        let (first, expected) = held.first()?;
        let Some((node, found)) = held.iter().find(|(_node, found)| found != expected) else {
            api.world().count(|stats| stats.gossip_converged += 1);
            return Some(expected.clone());
        };
        if SimInstant::now() >= end {
            let mut keys = expected.keys().chain(found.keys());
            let key = keys.find(|key| expected.get(*key) != found.get(*key))?;
            let [one, other] = [expected, found]
                .map(|held| texts(held.get(key).map_or(&[], Vec::as_slice)).collect::<Vec<_>>());
            let message = format!("`{key}` is {one:?} at {first} and {other:?} at {node}");
            api.world().report(Invariant::Gossip, message);
            return None;
        }
        SimRuntime::sleep(CONVERGE_STEP).await;
    }
}

impl GossipHistory {
    async fn write(&mut self, api: &Api, rng: &mut Rng, count: u64) -> Option<()> {
        let (reader, writer) = (api.any(rng)?, api.any(rng)?);
        let (key, value) = (format!("plain/{}", rng.below(KEYS)), format!("v{count}"));
        let wanted = key.clone();
        let get = move |keys: &dyn GossipKeys| keys.get(NAMESPACE_DEFAULT, &wanted);
        let read = at((reader.node, &reader.handle), get).await?.ok()?;
        // Each put passes a clock, so that the history knows which values it replaces.
        let put = GossipWrite::put(&key, value.clone()).replacing(Clock::default());
        let (write, replaced) = match (rng.below(10), read) {
            (0, _) => (put.ttl_ms(1 + rng.below(5_000)), Vec::new()),
            (1, _) => {
                let key = format!("lww/{}", rng.below(4));
                (GossipWrite::put(key, value.clone()).last_writer_wins(), Vec::new())
            }
            (2..5, Some(GossipEntry { values, clock, .. })) => (put.replacing(clock), values),
            (5..8, Some(GossipEntry { values, clock, .. })) => {
                (GossipWrite::delete(key).replacing(clock), values)
            }
            _blind => (put, Vec::new()),
        };
        let replaced: Vec<String> = texts(&replaced).collect();
        self.read.extend(replaced.iter().cloned());
        let value = (!write.delete && !write.lww && write.ttl_ms.is_none()).then_some(value);
        let send = move |keys: &dyn GossipKeys| keys.write_one(NAMESPACE_DEFAULT, write);
        match at((writer.node, &writer.handle), send).await? {
            Ok(_written) => {
                api.world().count(|stats| stats.gossip_writes += 1);
                self.writes.push(Written {
                    node: writer.node,
                    incarnation: writer.incarnation,
                    value,
                    replaced,
                });
            }
            Err(RequestError::Full { .. }) => {}
            Err(error) => {
                let message = format!("{} rejected a write: {error}", writer.node);
                api.world().report(Invariant::Gossip, message);
            }
        }
        Some(())
    }

    /// After all faults: the members agree, and every write whose node still runs is in effect.
    pub(crate) async fn check_final(&self, api: &Api, members: Vec<(NodeId, Option<SimHandle>)>) {
        let nodes = members.into_iter().filter_map(|(node, handle)| Some((node, handle?)));
        let nodes: Vec<_> = nodes.collect();
        let Some(contents) = converge(api, &nodes, || true).await else { return };
        let held: BTreeSet<String> = contents.values().flat_map(|values| texts(values)).collect();
        for Written { node, incarnation, value, replaced } in &self.writes {
            let runs = api.handles.lock().get(node).is_some_and(|(now, _)| now == incarnation);
            if !runs || nodes.iter().all(|(member, _handle)| member != node) {
                continue;
            }
            if let Some(back) = replaced.iter().find(|value| held.contains(*value)) {
                let message = format!("{back} is back, although {node} replaced it");
                return api.world().report(Invariant::Gossip, message);
            }
            if let Some(lost) =
                value.as_ref().filter(|it| !held.contains(*it) && !self.read.contains(*it))
            {
                let message = format!("{lost} is lost, although {node} still runs");
                return api.world().report(Invariant::Gossip, message);
            }
        }
    }
}
