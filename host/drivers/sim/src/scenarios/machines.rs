//! Faults of single machines that last: wrong wall clocks, and a full or hung disk.

use std::time::Duration;

use bytes::Bytes;
use openraft_rt::AsyncRuntime as _;
use quorate_ledger::ClockOffset;
use quorate_raft::Profile;
use quorate_types::rng::Rng;
use quorate_types::service::Consistency;
use quorate_types::view::TaskView;
use quorate_types::{
    GroupId, NodeId, NodeService as _, Payload, Reply, Request, RequestError, ShardLayout,
    Submission, TaskId, TaskSpec, TaskState, Time,
};

use crate::cluster::node::CAPABILITY;
use crate::config::{Knobs, Plan};
use crate::disk::{DiskFault, HANG};
use crate::invariant::{CheckError, Invariant, Verdict};
use crate::runner::{Outcome, simulate};
use crate::runtime::{self, SimRuntime, elapsed, spawn_at};
use crate::scenarios::Fixture;
use crate::world::World;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// The node whose clock is virtual time itself.
const TRUTH: NodeId = NodeId(0);
const TIMEOUT_MS: u64 = 5_000;
/// The cluster follows a majority of its clocks within this time.
const FOLLOW_MAX: Duration = Duration::from_secs(6);
/// Longer than the default retention of finished tasks.
const JUMP: Duration = Duration::from_secs(2 * 86_400);
const ERROR_MAX: Duration = Duration::from_secs(1);
/// Writes resume, and a task finishes, within this time after a disk has filled.
const RESUME_MAX: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(20);

fn run(seed: u64, shards: u16, script: impl AsyncFnOnce(&Fixture) -> Verdict) -> Outcome {
    let plan = Plan { nodes: Some(3), ..Plan::default() };
    let layout = ShardLayout::new(shards).unwrap_or_default();
    let run = |world: World| async move {
        let knobs = Knobs { layout, ..Knobs::calm(Profile::Default) };
        let mut fixture =
            Fixture::start(world.clone(), &mut Rng::new(seed), &[None; 3], knobs).await;
        world.record(script(&fixture).await);
        fixture.end();
    };
    simulate(seed, &plan, false, run).0
}

/// Sets the clocks of every subset of three nodes two days ahead or behind, and back.
pub fn run_wrong_clocks(seed: u64, shards: u16) -> Outcome {
    run(seed, shards, async |fixture| {
        let finished = submit(fixture, NODES[0], spec(CAPABILITY, 8)).await.map_err(failed)?;
        let jump = ClockOffset::between(Time::ZERO, Time::ZERO + JUMP).0;
        for (subset, by_us) in (1..8_u8).flat_map(|subset| [(subset, jump), (subset, -jump)]) {
            let wrong = NODES.into_iter().filter(|node| subset >> (node.0 - 1) & 1 == 1);
            let error = if subset.count_ones() >= 2 { by_us } else { 0 };
            for (by_us, error) in [(by_us, error), (-by_us, 0)] {
                wrong.clone().for_each(|node| runtime::jump(node, by_us));
                // A minority must move nothing, not even in the first moment.
                if subset.count_ones() == 1 {
                    expect_time(fixture, ClockOffset(0)).await?;
                }
                SimRuntime::sleep(FOLLOW_MAX).await;
                expect_time(fixture, ClockOffset(error)).await?;
            }
        }
        match read(fixture, NODES[0], finished).await {
            Ok(task) if task.state == TaskState::Completed => Ok(()),
            other => Invariant::Clock.violated(format!("a jump has left {finished} as {other:?}")),
        }
    })
}

/// Checks at every node that a new task has the true time plus `error`, and may have a deadline.
async fn expect_time(fixture: &Fixture, error: ClockOffset) -> Verdict {
    for node in NODES {
        let now = error.apply(runtime::wall(TRUTH));
        let spec = TaskSpec { deadline: Some(now + Duration::from_secs(60)), ..spec("none", 8) };
        let task = async { read(fixture, node, submit(fixture, node, spec).await?).await };
        let created = task.await.map_err(failed)?.created;
        if created.since(now).max(now.since(created)) > ERROR_MAX {
            return Invariant::Clock.violated(format!("at {now}, a task was created at {created}"));
        }
    }
    Ok(())
}

/// Fills the disk of the node that leads the first shard, and later frees it.
pub fn run_full_disk(seed: u64, shards: u16) -> Outcome {
    run_disk_fault(seed, shards, DiskFault::Full)
}

/// Like [`run_full_disk`], with a disk that completes no write.
pub fn run_hung_disk(seed: u64, shards: u16) -> Outcome {
    run_disk_fault(seed, shards, DiskFault::Hang)
}

fn run_disk_fault(seed: u64, shards: u16, fault: DiskFault) -> Outcome {
    run(seed, shards, async |fixture| {
        let group = fixture.env.knobs.layout.shards().next().unwrap_or(GroupId::SYSTEM);
        let leaders = fixture.cluster.ids_where(|node| node.leads(group));
        let Some(faulty) = leaders.first().copied() else {
            return Invariant::Liveness.violated(format!("group {group} has no leader"));
        };
        let other = NodeId(faulty.0 % 3 + 1);
        // A hung node may lose its readiness earlier, for lack of a leader.
        let has_noticed = || {
            let handle = fixture.cluster.on(faulty, |node| node.handle()).flatten();
            handle.is_some_and(|handle| handle.ready().is_err_and(|why| why.contains("disk")))
        };
        fixture.cluster.on(faulty, |node| node.disk().fail(fault));
        // The log notices a full disk only when it needs its next segment.
        for _write in 0..1_000 {
            if has_noticed() {
                break;
            }
            drop(submit(fixture, other, spec("none", 60_000)).await);
            SimRuntime::sleep(RETRY_DELAY).await;
        }
        // The balancing of leaders must not give a group back either.
        for _round in 0..40 {
            if !has_noticed() {
                return Invariant::Liveness.violated(format!("{faulty} does not report {fault:?}"));
            }
            expect_completion(fixture, other).await?;
            SimRuntime::sleep(Duration::from_millis(500)).await;
        }
        fixture.cluster.on(faulty, |node| node.disk().repair());
        SimRuntime::sleep(HANG).await;
        expect_completion(fixture, faulty).await
    })
}

async fn expect_completion(fixture: &Fixture, node: NodeId) -> Verdict {
    let (end, mut id, mut last) = (elapsed() + RESUME_MAX, None, String::new());
    while elapsed() < end {
        let step = match id {
            None => submit(fixture, node, spec(CAPABILITY, 8)).await.map(|new| id = Some(new)),
            Some(id) => match read(fixture, node, id).await {
                Ok(task) if task.state == TaskState::Completed => return Ok(()),
                other => other.map(|task| last = format!("{id} is {}", task.state)),
            },
        };
        step.unwrap_or_else(|error| last = error.to_string());
        SimRuntime::sleep(RETRY_DELAY).await;
    }
    Invariant::Liveness.violated(format!("no task finished at {node} in {RESUME_MAX:?}: {last}"))
}

fn spec(capability: &str, bytes: usize) -> TaskSpec {
    let input = Payload::Inline(Bytes::from(vec![b'.'; bytes]));
    TaskSpec { capabilities: vec![capability.to_owned()], input, ..TaskSpec::default() }
}

fn failed(error: RequestError) -> CheckError {
    CheckError { invariant: Invariant::Clock, message: format!("a request failed: {error}") }
}

async fn request(fixture: &Fixture, node: NodeId, request: Request) -> Result<Reply, RequestError> {
    let stopped = || RequestError::Unavailable(format!("{node} has stopped"));
    let handle = fixture.cluster.on(node, |node| node.handle()).flatten().ok_or_else(stopped)?;
    spawn_at(node, handle.request(request, TIMEOUT_MS))
        .await
        .unwrap_or_else(|_ended| Err(stopped()))
}

async fn submit(fixture: &Fixture, node: NodeId, spec: TaskSpec) -> Result<TaskId, RequestError> {
    let nonce = (node.0, 0, runtime::wall(TRUTH).0);
    let submissions = Request::Submit(vec![Submission::new(spec, nonce)]);
    let reply = request(fixture, node, submissions).await?;
    let Reply::Submitted(mut each) = reply else { unreachable!("{reply:?} answers a submission") };
    Ok(each.remove(0)?.id)
}

async fn read(fixture: &Fixture, node: NodeId, id: TaskId) -> Result<TaskView, RequestError> {
    let reply = request(fixture, node, Request::Task(id, Consistency::Linearizable)).await?;
    let Reply::Task(task, _stale) = reply else { unreachable!("{reply:?} answers a read") };
    Ok(*task)
}
