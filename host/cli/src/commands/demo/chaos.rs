//! The demo's faults: kills the leader and swaps the policy while work is in flight.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use quorate_client::PolicySource;
use quorate_types::queue::ScopedName;
use quorate_types::rollout::Plan;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{NodeId, TaskSpec};
use tokio::sync::Mutex;

use super::context::Demo;
use super::feed::{self, Stored};
use crate::local::LocalCluster;

/// The kill waits until the leader's agents hold this many leases.
const LEASES_AT_KILL: usize = 10;
/// The kill and the swap wait until this many calls are in flight.
const CALLS_IN_FLIGHT: u64 = 32;
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const CONDITION_TIMEOUT: Duration = Duration::from_secs(60);
const LEADER_REFRESH: Duration = Duration::from_millis(500);
const DOWNTIME: Duration = Duration::from_secs(2);
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// The faults that were injected, and the load at the time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ChaosReport {
    pub(crate) leader_kills: u64,
    pub(crate) leases_at_kill: u64,
    pub(crate) calls_at_kill: u64,
    pub(crate) policy_swaps: u64,
    pub(crate) calls_at_swap: u64,
}

/// Kills and restarts the leader after a quarter of the work, if `kills` is set, and swaps the
/// policy after half. The feed is throttled so that work remains for each fault.
pub(crate) async fn inject(
    demo: Arc<Demo>,
    cluster: Arc<Mutex<LocalCluster>>,
    total: usize,
    (id, content): (u32, Bytes),
    kills: bool,
) -> anyhow::Result<ChaosReport> {
    let mut report = ChaosReport::default();
    demo.open_gate(total / 4);
    let probe = feed::upload(&demo, id, content).await?;
    demo.wait_completions(total / 5).await?;
    wait_for_calls(&demo).await?;

    let before_swap = total - total / 8;
    let restarting = if kills {
        // If the agents keep up with the uploads, they hold too few leases without a backlog.
        let queue = ScopedName::new(NAMESPACE_DEFAULT, TaskSpec::default().queue);
        demo.client.pause_queue(&queue).await?;
        demo.open_gate(before_swap);
        wait_for_backlog(&demo).await?;

        let resume =
            async { demo.client.resume_queue(&queue).await.context("cannot resume the queue") };
        let (killed, ()) =
            tokio::try_join!(kill_leader(&demo, &cluster, probe, &mut report), resume)?;
        Some(tokio::spawn(restart(Arc::clone(&demo), cluster, killed)))
    } else {
        demo.open_gate(before_swap);
        feed::submit_stored(&demo, &[probe]).await?;
        None
    };
    demo.wait_completions(total / 2).await?;
    swap(&demo, &mut report).await?;
    demo.open_gate(total);
    if let Some(restarting) = restarting {
        restarting.await??;
    }
    Ok(report)
}

async fn kill_leader(
    demo: &Demo,
    cluster: &Mutex<LocalCluster>,
    probe: Stored,
    report: &mut ChaosReport,
) -> anyhow::Result<NodeId> {
    demo.set_status("waiting for enough load to kill the leader");
    let wait_for_load = async {
        loop {
            let leader = leader(demo).await.ok().flatten();
            let Some(leader) = leader else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            let loaded = |demo: &Demo| {
                demo.counters.in_flight() >= CALLS_IN_FLIGHT
                    && demo.record().leases_on(leader) >= LEASES_AT_KILL
            };
            // Look the leader up again periodically, because it may have changed.
            match tokio::time::timeout(LEADER_REFRESH, demo.until(loaded)).await {
                Ok(loaded) => return loaded.map(|()| leader),
                Err(_elapsed) => {}
            }
        }
    };
    // Lock first: the conditions hold only briefly.
    let mut cluster = cluster.lock().await;
    let leader = tokio::time::timeout(CONDITION_TIMEOUT, wait_for_load)
        .await
        .context("the leader never held enough leases with enough calls in flight")??;
    report.leases_at_kill = u64::try_from(demo.record().leases_on(leader))?;
    report.calls_at_kill = demo.counters.in_flight();
    let killed = cluster.kill_node(index_of(leader)?)?;
    report.leader_kills = 1;
    demo.set_status(format!("killed leader {leader} with {} leases", report.leases_at_kill));
    feed::submit_stored(demo, &[probe]).await?;
    demo.record().failover = Some(killed.elapsed());
    Ok(leader)
}

/// Node ids count from 1, and local cluster indexes from 0.
fn index_of(node: NodeId) -> anyhow::Result<usize> {
    Ok(usize::try_from(node.0.saturating_sub(1))?)
}

async fn restart(
    demo: Arc<Demo>,
    cluster: Arc<Mutex<LocalCluster>>,
    node: NodeId,
) -> anyhow::Result<()> {
    let index = index_of(node)?;
    tokio::time::sleep(DOWNTIME).await;
    let mut cluster = cluster.lock().await;
    cluster.start_node(index)?;
    cluster.wait_ready(index, READY_TIMEOUT).await.context("the killed node did not restart")?;
    demo.set_status(format!("{node} restarted"));
    Ok(())
}

/// The leader according to a majority of the responding nodes.
pub(crate) async fn leader(demo: &Demo) -> anyhow::Result<Option<NodeId>> {
    let nodes = demo.client.cluster().await?;
    let leader_of = |view: &quorate_types::view::NodeView| view.groups.first()?.leader;
    let leaders: Vec<NodeId> = nodes.iter().filter_map(leader_of).collect();
    let votes = |node: &NodeId| leaders.iter().filter(|other| *other == node).count();
    Ok(leaders.iter().copied().max_by_key(votes).filter(|node| votes(node) * 2 > leaders.len()))
}

async fn wait_for_backlog(demo: &Demo) -> anyhow::Result<()> {
    let has_backlog = || demo.record().open().len() >= feed::BACKLOG_MIN;
    let enough = async {
        while !has_backlog() {
            tokio::time::sleep(10 * POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(CONDITION_TIMEOUT, enough).await.context("too few tasks were submitted")
}

async fn wait_for_calls(demo: &Demo) -> anyhow::Result<()> {
    let enough = demo.counters.until_in_flight(CALLS_IN_FLIGHT);
    tokio::time::timeout(CONDITION_TIMEOUT, enough).await.context("too few calls were in flight")?
}

async fn swap(demo: &Demo, report: &mut ChaosReport) -> anyhow::Result<()> {
    wait_for_calls(demo).await?;
    report.calls_at_swap = demo.counters.in_flight();
    let policy = apply(demo, "load-aware").await?;
    report.policy_swaps = 1;
    demo.set_status(policy);
    Ok(())
}

pub(crate) async fn apply(demo: &Demo, name: &str) -> anyhow::Result<String> {
    let source = PolicySource::Builtin(name.to_owned());
    let view = demo
        .client
        .apply_policy("balancer", source, Plan::default())
        .await
        .with_context(|| format!("cannot apply policy {name}"))?;
    demo.record().policies.insert(view.epoch, view.name.clone());
    Ok(format!("{} active as epoch {} from log index {}", view.name, view.epoch, view.index))
}
