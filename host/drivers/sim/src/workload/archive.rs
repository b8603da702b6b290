//! The archive workload. Clients read, explain, list and resubmit the completed tasks of the other
//! workloads, most of which have moved to disk.

use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_types::queue::{LabelFilter, QueueRequest, TaskQuery};
use quorate_types::rng::Rng;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::service::TaskFilter;
use quorate_types::{NodeId, Request, Submission, TaskId, TaskSpec};

use super::lease_loop::pause;
use super::{Api, TIMEOUT_MS};
use crate::checkers::archive::Completed;
use crate::checkers::sessions::script::Script;
use crate::cluster::node::SimHandle;
use crate::invariant::Invariant;
use crate::runtime::{SimRuntime, spawn_at};
use crate::world::World;

/// The seconds that a server gets to fetch a pack, once the faults have ended.
const FETCH_SECONDS_MAX: u32 = 60;

pub(crate) fn start(api: &Api, rng: &mut Rng) {
    api.world().update(|checkers| checkers.archive.expect());
    for _client in 0..2 {
        drop(SimRuntime::spawn(read(api.clone(), rng.fork())));
    }
}

/// A search by everything that the filter of the task's pack must cover.
fn narrowest_query(task: &TaskSpec, filter: TaskFilter) -> TaskQuery {
    let labels = task.all_labels().into_owned().into_iter();
    TaskQuery {
        filter: TaskFilter { queue: Some(task.queue.clone()), ..filter },
        labels: labels.map(|(name, value)| LabelFilter { name, value: Some(value) }).collect(),
        capabilities: task.capabilities.clone(),
        newest_first: false,
    }
}

fn request_for(Completed { task, graph, .. }: &Completed, rng: &mut Rng) -> Request {
    match rng.below(4) {
        0 if task.spec.idempotency_key.is_some() => graph.clone().unwrap_or_else(|| {
            let mut again = Submission::new(task.spec.clone(), (0, 0, 0));
            // A record shows a delay as a time, which a step of the clock moves.
            if let Some(script) = Script::of(&task.spec.labels) {
                again.spec.not_before = None;
                again.delay_ms = script.delay_ms();
            }
            Request::Submit(vec![again])
        }),
        1 => {
            let cursor = task.id.0.checked_sub(1).map(|id| TaskId(id).to_string());
            let namespace = task.spec.namespace.clone();
            let filter = TaskFilter { namespace, cursor, limit: 20, ..TaskFilter::default() };
            if task.id.0.is_multiple_of(4) {
                return Request::Tasks(filter, Linearizable);
            }
            Request::Queue(QueueRequest::Tasks(narrowest_query(&task.spec, filter), Linearizable))
        }
        2 => Request::Explain(task.id, Linearizable),
        _read => Request::Task(task.id, Linearizable),
    }
}

async fn read(api: Api, mut rng: Rng) {
    while !api.is_over() {
        pause(&mut rng, 400).await;
        let completed = api.world().inspect(|checkers| checkers.archive.draw(&mut rng));
        let (Some(completed), Some(endpoint)) = (completed, api.any(&mut rng)) else { continue };
        let is_archived = endpoint.handle.views().is_archived(completed.task.id);
        let request = request_for(&completed, &mut rng);
        if let Some(answer) = api.request(&endpoint, "read archive", request, TIMEOUT_MS).await {
            api.world()
                .count(|stats| stats.archive_reads += u64::from(is_archived && answer.is_ok()));
            api.world().record(completed.check(&answer));
        }
    }
}

/// Checks that a server gets every pack by itself, and gives the packs to the final checks.
pub(crate) async fn read_packs(world: &World, node: NodeId, handle: Option<SimHandle>) {
    let Some(handle) = handle else { return };
    let packs: Vec<_> = handle.views().shards().flat_map(|shard| shard.packs()).collect();
    for pack in packs {
        let blobs = handle.blobs().clone();
        let own_copy = spawn_at(node, async move {
            for _second in 0..FETCH_SECONDS_MAX {
                if blobs.has(pack).await {
                    return blobs.read(pack).await.ok();
                }
                SimRuntime::sleep(Duration::from_secs(1)).await;
            }
            None
        });
        match own_copy.await {
            Ok(Some(content)) => world.update(|checkers| checkers.archive.add_pack(pack, content)),
            Ok(None) => {
                return world.report(Invariant::Archive, format!("{node} lacks pack {pack}"));
            }
            Err(_stopped) => return,
        }
    }
}
