//! The liveness of single nodes. While a quorum is healthy and at most one link is cut, every node
//! must accept a task that only its own agent can run, and run it within a bound.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::AsyncRuntime as _;
use quorate_raft::Profile;
use quorate_types::rng::Rng;
use quorate_types::{
    NodeId, Payload, Reply, Request, Retry, Submission, TaskId, TaskSpec, TaskState,
};

use super::{Api, Endpoint, TIMEOUT_MS};
use crate::cluster::Cluster;
use crate::cluster::fake_agents::result_of;
use crate::cluster::node::{ClusterEnv, SimNode, capability_of};
use crate::invariant::Invariant;
use crate::runtime::{SimRuntime, elapsed};
use crate::world::StablePeriod;

/// A node that starts behind a cut link gets a relay after about 7 s. It then registers, and the
/// task may fail and back off a few times.
pub(crate) const RUNS_WITHIN: Duration = Duration::from_secs(15);
/// In a WAN cluster, the probes and a possible election take longer.
const RUNS_WITHIN_FAR: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone)]
struct Probe {
    api: Api,
    env: ClusterEnv,
    cluster: Cluster,
    rng: Rng,
}

/// In each stable period, probes both ends of the cut link, or else a random node.
pub(crate) async fn run(api: Api, env: ClusterEnv, cluster: Cluster, rng: Rng) {
    let (mut probe, mut probed) = (Probe { api, env, cluster, rng }, Duration::ZERO);
    while !probe.api.is_over() {
        SimRuntime::sleep(POLL_INTERVAL).await;
        let stable = probe.api.world().stable_period().filter(|stable| stable.since > probed);
        let Some(stable) = stable else { continue };
        let Some((mut nodes, is_cut)) = probe.candidates(&stable) else { continue };
        while let Some(via) = probe.api.one_of(&nodes, &mut probe.rng) {
            nodes.retain(|node| is_cut && *node != via.node);
            probed = stable.since;
            let (rng, stable) = (probe.rng.fork(), stable.clone());
            let mut own = Probe { rng, ..probe.clone() };
            drop(SimRuntime::spawn(async move { own.check(&stable, &via, is_cut).await }));
        }
    }
}

impl Probe {
    /// The ends of the only cut link and `true`, or all nodes that must serve and `false`. `None` if
    /// more links are cut, or if no server could relay.
    fn candidates(&self, stable: &StablePeriod) -> Option<(BTreeSet<NodeId>, bool)> {
        let healthy = self.cluster.ids_where(SimNode::is_healthy);
        let pairs =
            healthy.iter().flat_map(|one| healthy.range(..*one).map(move |other| (*one, *other)));
        let cut: Vec<_> = pairs.filter(|link| !self.env.network.is_healthy(*link)).collect();
        let servers = &(&stable.handles & &healthy) - &self.cluster.workers();
        match cut[..] {
            [] => Some((stable.handles.clone(), false)),
            [(one, other)] => {
                let ends = BTreeSet::from([one, other]);
                (!servers.is_subset(&ends)).then_some((ends, true))
            }
            [_, _, ..] => None,
        }
    }

    async fn check(&mut self, stable: &StablePeriod, via: &Endpoint, is_cut: bool) {
        let (node, started) = (via.node, elapsed());
        let is_far = self.env.knobs.profile == Profile::Wan;
        let bound = if is_far { RUNS_WITHIN_FAR } else { RUNS_WITHIN };
        let key = format!("pinned-{node}-{}", started.as_micros());
        let mut task = None;
        while self.is_due(stable, via) {
            if task.is_none() {
                task = self.submit(via, node, &key).await;
            }
            let state = task.and_then(|task| self.state(task));
            if state.is_some_and(TaskState::is_final) {
                return self.api.world().count(|stats| stats.relayed_tasks += u64::from(is_cut));
            }
            if elapsed() >= started + bound && self.is_due(stable, via) {
                let message = format!(
                    "{node} has had a path to every node for {bound:?}, but a task for its agent \
                     is {state:?}"
                );
                return self.api.world().report(Invariant::Liveness, message);
            }
            SimRuntime::sleep(POLL_INTERVAL).await;
        }
        self.withdraw(node, &key).await;
    }

    /// Whether nothing has happened that excuses the node.
    fn is_due(&self, stable: &StablePeriod, via: &Endpoint) -> bool {
        !self.api.is_over()
            && self.api.is_open(via)
            && self.api.world().stable_period().as_ref() == Some(stable)
            && self.candidates(stable).is_some()
    }

    fn state(&self, task: TaskId) -> Option<TaskState> {
        self.api.world().inspect(|checkers| checkers.tasks.state(task))
    }

    async fn submit(&self, via: &Endpoint, node: NodeId, key: &str) -> Option<TaskId> {
        let spec = TaskSpec {
            capabilities: vec![capability_of(node)],
            input: Payload::Inline(Bytes::copy_from_slice(key.as_bytes())),
            retry: Retry { backoff_ms: 50, ..Retry::default() },
            idempotency_key: Some(key.to_owned()),
            ..TaskSpec::default()
        };
        let request = Request::Submit(vec![Submission::new(spec, (0, 0, 0))]);
        let reply = self.api.request(via, "submit", request, TIMEOUT_MS).await?;
        let Ok(Reply::Submitted(each)) = reply else { return None };
        let (task, result) = (each.first()?.as_ref().ok()?.id, result_of(key.as_bytes()));
        self.api.world().check(|checkers| checkers.tasks.acknowledged(key, task, result));
        Some(task)
    }

    /// Cancels the task, whose node may never return. Its submission may have gone unanswered.
    async fn withdraw(&mut self, node: NodeId, key: &str) {
        loop {
            if let Some(via) = self.api.any(&mut self.rng)
                && let Some(task) = self.submit(&via, node, key).await
            {
                drop(self.api.request(&via, "cancel", Request::Cancel(task), TIMEOUT_MS).await);
                if self.state(task).is_some_and(TaskState::is_final) {
                    return;
                }
            }
            SimRuntime::sleep(POLL_INTERVAL).await;
        }
    }
}
