//! Final checks, after the load has stopped and all faults are healed. Every acknowledged task must
//! be completed under exactly one lease, its blobs must be readable, all nodes must hold the same
//! state, and their data directories must be valid.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use quorate_types::history::{Completion, History, Invocation};
use quorate_types::service::{Consistency, TaskFilter};
use quorate_types::{Digest, Index, Payload, TaskId, TaskState, Time};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::cluster::ChaosCluster;
use crate::harness::{client, quorate};
use crate::history::caller::Caller;
use crate::workload::{Record, TaskLog, large};

const TIMEOUT: Duration = Duration::from_secs(120);
const PAGE: u32 = 1_000;
/// Concurrent clients for the final read of all keys.
const READERS: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tasks {
    pub(crate) acknowledged: usize,
    pub(crate) completions: usize,
    /// Acknowledged and not completed.
    pub(crate) lost: Vec<String>,
    /// Completed more than once, or under another lease than the ledger has.
    pub(crate) twice: Vec<String>,
    /// Completions missing from the event stream.
    pub(crate) missing_events: Vec<String>,
    /// The inputs and results that are blobs.
    pub(crate) blobs: Vec<Digest>,
}

/// A task as the ledger stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredTask {
    pub(crate) state: TaskState,
    pub(crate) input: Payload,
    pub(crate) result: Option<Payload>,
}

/// Waits for all tasks to complete, and checks them.
pub(crate) async fn tasks(chaos: &ChaosCluster, task_log: &TaskLog) -> Result<Tasks, String> {
    let until = Instant::now() + TIMEOUT;
    loop {
        let stored = all_tasks(chaos).await?;
        let done = stored.values().all(|task| task.state == TaskState::Completed) && {
            let record = task_log.record();
            record.broken.is_some()
                || record.acked.iter().all(|task| record.streamed.contains_key(task))
        };
        if done || Instant::now() >= until {
            return Ok(compare(&task_log.record(), &stored));
        }
        sleep(Duration::from_millis(500)).await;
    }
}

async fn all_tasks(chaos: &ChaosCluster) -> Result<BTreeMap<TaskId, StoredTask>, String> {
    let mut stored = BTreeMap::new();
    let namespace = "default".to_owned();
    let mut filter = TaskFilter { namespace, limit: PAGE, ..TaskFilter::default() };
    loop {
        let page = chaos.client.tasks(&filter, Consistency::Linearizable).await;
        let page = page.map_err(|error| format!("tasks cannot be listed: {error}"))?;
        for task in page.tasks {
            let input = task.spec.input;
            stored.insert(task.id, StoredTask { state: task.state, input, result: task.result });
        }
        filter.cursor = page.cursor;
        if filter.cursor.is_none() {
            return Ok(stored);
        }
    }
}

/// Compares the clients' record with the ledger.
pub(crate) fn compare(record: &Record, stored: &BTreeMap<TaskId, StoredTask>) -> Tasks {
    let mut tasks = Tasks {
        acknowledged: record.acked.len(),
        completions: record.completed.len(),
        blobs: stored.values().flat_map(blobs_of).collect(),
        ..Tasks::default()
    };
    for task in &record.acked {
        match stored.get(task) {
            Some(StoredTask { state: TaskState::Completed, .. }) => {}
            Some(stored) => tasks.lost.push(format!("{task} is {}", stored.state)),
            None => tasks.lost.push(format!("{task} is missing")),
        }
    }
    for (task, tokens) in record.streamed.iter().filter(|(_task, tokens)| tokens.len() > 1) {
        tasks.twice.push(format!("{task}: the event stream reported {tokens:?}"));
    }
    match &record.broken {
        Some(why) => tasks.missing_events.push(format!("the event stream ended: {why}")),
        None => {
            let missing_events =
                record.acked.iter().filter(|task| !record.streamed.contains_key(task));
            tasks
                .missing_events
                .extend(missing_events.map(|task| format!("{task}: no event of its completion")));
        }
    }
    for (task, tokens) in &record.completed {
        let result = stored.get(task).and_then(|stored| stored.result.as_ref());
        let streamed = tokens.iter().map(ToString::to_string).collect::<Vec<_>>();
        if streamed.len() != 1 || !result.is_some_and(|result| names(result, &streamed[0])) {
            tasks
                .twice
                .push(format!("{task}: {streamed:?} were acknowledged, {result:?} is stored"));
        }
    }
    tasks
}

fn blobs_of(task: &StoredTask) -> impl Iterator<Item = Digest> {
    [&task.input].into_iter().chain(&task.result).filter_map(|payload| match payload {
        Payload::Inline(_) => None,
        Payload::Blob { digest, .. } => Some(*digest),
    })
}

/// Whether a result is the one that a worker produces under this token.
fn names(result: &Payload, token: &str) -> bool {
    match result {
        Payload::Inline(bytes) => bytes == token,
        Payload::Blob { digest, .. } => *digest == Digest::of(&large(token)),
    }
}

/// Reads the blobs from the nodes in turn, and returns the errors. The client verifies each digest.
pub(crate) async fn blobs(chaos: &ChaosCluster, digests: &[Digest]) -> Vec<String> {
    let token = chaos.cluster.token();
    let nodes: Vec<_> = chaos.cluster.urls().into_iter().map(|url| client([url], token)).collect();

    let mut errors = Vec::new();
    for (digest, node) in digests.iter().zip(nodes.iter().cycle()) {
        if let Err(error) = node.get_blob(*digest).await {
            errors.push(format!("cannot read blob {digest}: {error}"));
        }
    }
    errors
}

/// Reads every key in the history, and appends the reads to it.
pub(crate) async fn read_all(chaos: &ChaosCluster, started_at: Instant, history: &mut History) {
    let keys: Vec<String> = history.by_key().into_keys().map(str::to_owned).collect();
    let mut running = JoinSet::new();
    for (reader, part) in keys.chunks(keys.len().div_ceil(READERS).max(1)).enumerate() {
        let part = part.to_vec();
        let timeout = Duration::from_secs(10);
        let urls = chaos.cluster.urls();
        let mut caller = Caller::new(&urls, chaos.cluster.token(), reader, timeout);
        running.spawn(async move {
            let mut read = Vec::new();
            for key in part {
                let called = Time::ZERO + started_at.elapsed();
                let end = caller.send(&key, &Invocation::Get).await;
                assert_ne!(
                    end,
                    Completion::Failed,
                    "cannot read {key} after all faults were healed"
                );
                read.push((key, called, end, Time::ZERO + started_at.elapsed()));
            }
            read
        });
    }
    while let Some(read) = running.join_next().await {
        for (key, called, end, returned) in read.expect("no panic") {
            let index = history.invoke(u32::MAX, &key, Invocation::Get, called);
            history.complete(index, end, returned);
        }
    }
}

/// Errors from `quorate storage verify` on the stopped nodes' directories.
pub(crate) fn directories(chaos: &ChaosCluster) -> Vec<String> {
    let verify = |directory: &PathBuf| {
        let (code, output) = quorate(&format!("storage verify {}", directory.display()), &[], "");
        (code != Some(0)).then(|| format!("{}: {output}", directory.display()))
    };
    chaos.directories().iter().filter_map(verify).collect()
}

/// Panics in the nodes' logs.
pub(crate) fn panics(chaos: &ChaosCluster) -> Vec<String> {
    let mut found = Vec::new();
    for at in 0..chaos.nodes {
        let text = std::fs::read_to_string(chaos.cluster.log_file(at)).unwrap_or_default();
        let mut lines = text.lines();
        while let Some(line) = lines.by_ref().find(|line| line.contains("panicked at")) {
            let reason = lines.next().unwrap_or_default();
            found.push(format!("the node at index {at}: {line} {reason}"));
        }
    }
    found
}

/// Waits until all nodes have applied the same index, and returns their common state digest.
pub(crate) async fn common_state(chaos: &ChaosCluster) -> Result<(Index, Digest), String> {
    let until = Instant::now() + TIMEOUT;
    loop {
        let views = chaos.all().await.unwrap_or_default();
        let mut states = BTreeMap::<Index, Vec<Digest>>::new();
        for group in views.iter().flat_map(|view| &view.groups) {
            states.entry(group.applied_index).or_default().push(group.state_digest);
        }
        for (index, digests) in &states {
            if digests.iter().any(|digest| *digest != digests[0]) {
                return Err(format!("nodes hold different states at {index}: {digests:?}"));
            }
        }
        if let [(index, digests)] = &states.iter().collect::<Vec<_>>()[..]
            && digests.len() == chaos.nodes
        {
            return Ok((**index, digests[0]));
        }
        if Instant::now() >= until {
            return Err(format!("nodes did not reach the same index: {states:?}"));
        }
        sleep(Duration::from_millis(200)).await;
    }
}
