//! Single cut links, around which the nodes must route while both ends report them.

use std::time::{Duration, Instant};

use quorate_cli::local::LocalClusterSpec;
use quorate_client::{CallRequest, Client, ClusterEventStream};
use quorate_types::health::ClusterEventKind;
use quorate_types::http::Register;
use quorate_types::service::Consistency;
use quorate_types::{GroupId, NodeId, Payload, TaskId, TaskSpec, TaskState};
use tokio::time::{sleep, timeout};

use crate::harness::{TIMEOUT, agent, checks_timing, client, cluster_spec, until_async, worker};
use crate::switched::SwitchedCluster;

const POLL: Duration = Duration::from_millis(50);
/// The index of the first worker node.
const WORKER: usize = 3;

fn id(index: usize) -> NodeId {
    NodeId(u64::try_from(index).expect("few nodes") + 1)
}

/// One end of a link: its client, and the events that it reports from now on.
struct End {
    index: usize,
    client: Client,
    events: ClusterEventStream,
}

impl End {
    async fn at(switched: &SwitchedCluster, index: usize) -> Self {
        let cluster = &switched.cluster;
        let client = client([cluster.urls().remove(index)], cluster.token());
        let events = client.cluster_events(Some(u64::MAX)).await.expect("the stream opens");
        Self { index, client, events }
    }

    async fn expect(&mut self, what: &str, is_wanted: impl Fn(&ClusterEventKind) -> bool) {
        let what = format!("{} reports {what}", id(self.index));
        until_async(&what, async || {
            let event = self.events.next().await.expect("the stream stays open");
            is_wanted(&event.expect("an event").kind).then_some(())
        })
        .await;
    }

    async fn expect_cut_from(&mut self, other: usize) {
        self.expect("the cut", |event| {
            matches!(event, ClusterEventKind::PartitionDetected { unreachable, quorum: true, .. }
                if *unreachable == [id(other)])
        })
        .await;
    }

    async fn expect_healing(&mut self) {
        self.expect("healing", |event| matches!(event, ClusterEventKind::PartitionHealed { .. }))
            .await;
    }

    async fn await_ready(&self) {
        until_async(&format!("{} is ready", id(self.index)), async || {
            sleep(POLL).await;
            self.client.ready().await.ok()
        })
        .await;
    }

    async fn submit(&self, capability: &str) -> TaskId {
        let spec = TaskSpec { capabilities: vec![capability.to_owned()], ..TaskSpec::default() };
        self.client.submit(spec).await.expect("the node accepts a task").id
    }

    async fn await_completion(&self, task: TaskId) {
        let ended = timeout(TIMEOUT, self.client.wait(task)).await.expect("the task runs");
        assert_eq!(ended.expect("an answer").state, TaskState::Completed);
    }

    /// A call fails while the path changes, as it does when a connection breaks.
    async fn await_echo(&self) {
        let mut call = CallRequest::new("echo", "x");
        call.deadline = Duration::from_secs(5);
        let reply = until_async("a call crosses the link", async || {
            sleep(POLL).await;
            self.client.call(&call).await.ok()
        });
        assert_eq!(reply.await.body, "x");
    }
}

/// Gives each group the leader at this index, and keeps it there.
async fn place_leaders(switched: &SwitchedCluster, leaders: &[usize]) {
    let client = End::at(switched, 0).await.client;
    for (group, leader) in (0..).map(GroupId).zip(leaders) {
        client.move_leader(group, Some(id(*leader))).await.expect("the leader moves");
    }
}

/// Cuts a link in both directions, and waits until both ends have reported that.
async fn cut(switched: &SwitchedCluster, one: usize, other: usize) -> [End; 2] {
    let mut ends = [End::at(switched, one).await, End::at(switched, other).await];
    let started = Instant::now();
    switched.cut(one, other);
    ends[0].expect_cut_from(other).await;
    ends[1].expect_cut_from(one).await;
    assert!(!checks_timing() || started.elapsed() < Duration::from_secs(5));
    ends
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak suite: processes"]
async fn worker_node_cut_from_the_leader_runs_its_work_and_serves() {
    let dir = tempfile::tempdir().expect("a folder");
    let workers = [worker(&[], vec![agent("echo", "dev-echo", 2)])];
    let Some(switched) = SwitchedCluster::start(dir.path(), 1, &workers).await else { return };
    place_leaders(&switched, &[0]).await;
    let started = Instant::now();
    let [mut leader, mut worker] = cut(&switched, 0, WORKER).await;

    leader.await_completion(leader.submit("echo").await).await;
    worker.await_completion(worker.submit("echo").await).await;
    worker.await_ready().await;
    leader.await_echo().await;
    assert!(!checks_timing() || started.elapsed() < Duration::from_secs(30));

    switched.heal();
    leader.expect_healing().await;
    worker.expect_healing().await;
    worker.await_completion(worker.submit("echo").await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak suite: processes"]
async fn worker_nodes_cut_from_each_other_both_report_it_and_exchange_calls() {
    let dir = tempfile::tempdir().expect("a folder");
    let workers = [worker(&[], Vec::new()), worker(&[], vec![agent("echo", "dev-echo", 2)])];
    let Some(switched) = SwitchedCluster::start(dir.path(), 1, &workers).await else { return };
    End::at(&switched, WORKER).await.await_echo().await;
    let [mut caller, mut callee] = cut(&switched, WORKER, WORKER + 1).await;

    caller.await_echo().await;
    switched.heal();
    caller.expect_healing().await;
    callee.expect_healing().await;
    caller.await_echo().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_that_cannot_hear_a_leader_serves_every_shard_also_after_a_restart() {
    let dir = tempfile::tempdir().expect("a folder");
    let agents = vec![Vec::new(), vec![agent("echo", "dev-echo", 2)]];
    let spec = LocalClusterSpec { shards: 2, agents, ..cluster_spec(dir.path(), 3) };
    let Some(mut switched) = SwitchedCluster::start_with(&spec, &[]).await else { return };
    // Each end of the link leads a shard that the other must follow.
    place_leaders(&switched, &[0, 0, 1]).await;
    let (mut leader, mut deaf) = (End::at(&switched, 0).await, End::at(&switched, 1).await);
    switched.cut_one_way(0, 1);
    leader.expect_cut_from(1).await;
    deaf.expect_cut_from(0).await;

    // A listing is linearizable in every group.
    for end in [&deaf, &leader] {
        end.await_ready().await;
        end.client.agents(&[], Consistency::Linearizable).await.expect("a current listing");
        for _spread_over_the_shards in 0..4 {
            end.await_completion(end.submit("echo").await).await;
        }
    }
    let (namespace, name) = ("default".to_owned(), "outside".to_owned());
    let register = Register { namespace, name, capabilities: vec!["dig".to_owned()], slots: 1 };
    let outside = deaf.client.register(&register).await.expect("registered");
    let (task, wait) = (leader.submit("dig").await, Duration::from_secs(1));
    let take = async || deaf.client.take(outside.id, outside.incarnation, &[], 1, wait).await;
    let leased =
        until_async("the external worker gets the task", async || take().await.ok()?.pop());
    let token = leased.await.lease.token;
    deaf.client.complete(task, token, Payload::Inline("dug".into())).await.expect("completed");

    switched.cluster.kill_node(1).expect("a live server");
    switched.cluster.start_node(1).expect("spawned");
    deaf.await_ready().await;
    deaf.await_completion(deaf.submit("echo").await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn worker_that_reaches_only_another_worker_rejects_a_revoked_token() {
    let dir = tempfile::tempdir().expect("a directory");
    let workers = [worker(&[], Vec::new()), worker(&[], Vec::new())];
    let Some(switched) = SwitchedCluster::start(dir.path(), 1, &workers).await else { return };
    let (urls, admin) = (switched.cluster.urls(), switched.cluster.token());
    let server = client([urls[0].clone()], admin);
    let http = crate::harness::http();
    let put = async |token: &str| {
        let request = http.put(format!("{}/v1/gossip/key", urls[WORKER])).bearer_auth(token);
        request.body("value").send().await.expect("an answer").status().is_success()
    };
    let mut tokens = Vec::new();
    for name in ["kept", "revoked"] {
        let issued =
            server.create_token(name, quorate_types::access::Role::Worker, &[], None).await;
        let token = issued.expect("issued").token;
        assert!(put(&token).await);
        tokens.push(token);
    }
    (0..WORKER).for_each(|server| switched.cut(server, WORKER));
    server.revoke_token("revoked").await.expect("revoked");
    until_async("the token is rejected", async || (!put(&tokens[1]).await).then_some(())).await;
    assert!(put(&tokens[0]).await, "gossip keys stay writable");
}
