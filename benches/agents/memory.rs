//! The memory of three nodes with deployed agents: before their first call, and idle after one each.
//!
//! Option: `--replicas 1000`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_client::{CallRequest, PolicySource};
use quorate_types::deployment::{DeploymentName, DeploymentSpec, DeploymentState, Replicas};
use quorate_types::rollout::Plan;
use quorate_types::service::Consistency;
use tokio::time::sleep;

use crate::cluster::args::{number, runs_once};
use crate::cluster::table::{Table, note};
use crate::cluster::usage::{Usage, mebibytes};
use crate::cluster::{BenchCluster, TIMEOUT};

/// Time for background work to finish before a sample, and the duration of the sample.
const SETTLE_TIME: Duration = Duration::from_secs(2);

pub(crate) async fn run() {
    let replicas =
        u32::try_from(number("--replicas", if runs_once() { 20 } else { 1_000 })).unwrap();
    let table = Table::start("agent-memory", &["state", "agents", "RSS MiB, all nodes", "CPU %"]);
    let cluster = BenchCluster::start(3, 1, "default").await;
    let client = cluster.client(cluster.leader_first().await);
    let in_turn = PolicySource::Builtin("round-robin".to_owned());
    client.apply_policy("balancer", in_turn, Plan::default()).await.unwrap();
    sample(&cluster, &table, "no agents", 0).await;

    let component = quorate_node::builtin::find("dev-echo").unwrap().bytes;
    let digest = client.put_blob(component.into()).await.unwrap().sha256;
    let (id, started) = (DeploymentName::new("default", "echo"), Instant::now());
    let spec = DeploymentSpec::new(Replicas::Count(replicas));
    let mut view = client.deploy(&id, digest, &spec).await.unwrap();
    while view.state != DeploymentState::Running {
        assert!(started.elapsed() < TIMEOUT, "{:?}", view.reason);
        sleep(Duration::from_millis(20)).await;
        view = client.deployment(&id, Consistency::Linearizable).await.unwrap();
    }
    let took = started.elapsed();
    sample(&cluster, &table, "deployed", replicas).await;

    let (mut called, started) = (BTreeSet::new(), Instant::now());
    while called.len() < view.replicas.len() {
        assert!(started.elapsed() < TIMEOUT, "only {} agents were called", called.len());
        called.insert(client.call(&CallRequest::new("echo", "hello")).await.unwrap().agent);
    }
    sample(&cluster, &table, "idle after a call each", replicas).await;
    note(&format!("\n{replicas} replicas ran {took:.2?} after the request, compilation included."));
    cluster.stop();
}

async fn sample(cluster: &BenchCluster, table: &Table, state: &str, agents: u32) {
    let usage = || (0..cluster.nodes).map(|at| Usage::of(cluster.local.pid(at).unwrap()));
    let cpu = || usage().map(|usage| usage.cpu).sum::<Duration>();
    sleep(SETTLE_TIME).await;
    let before = cpu();
    sleep(SETTLE_TIME).await;
    let percent = 100.0 * (cpu() - before).as_secs_f64() / SETTLE_TIME.as_secs_f64();
    let rss = mebibytes(usage().map(|usage| usage.rss).sum());
    table.row([state.into(), u64::from(agents).into(), rss.into(), percent.into()]);
}
