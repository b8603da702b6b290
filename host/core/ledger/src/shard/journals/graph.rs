//! Graphs: tasks that are submitted together, some of which start suspended until others complete.
//!
//! The tasks get consecutive ids. So the record of the first one, which has the idempotency key or
//! the nonce, is enough to answer a repeated submission.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::workflow::{
    EntryKind, GraphSubmitted, GraphTask, WAIT_NAMES_MAX, WRITE_ENTRIES_MAX,
};
use quorate_types::{Digest, RequestError, Submission, TaskId, TaskSpec, TraceId};

use super::records::Entry;
use super::table::Journals;
use super::write_checks::check_entry_name;
use crate::limits::{check_task, clip};
use crate::outcome::{Outcome, StepResult};
use crate::set_hash::digest_of;
use crate::shard::archive::Fingerprint;
use crate::shard::context::Ctx;
use crate::shard::spec::body_digest;
use crate::shard::task::{Phase, Task};

/// Validates a graph, and returns its first task.
fn check_graph(tasks: &[GraphTask]) -> Result<&GraphTask, RequestError> {
    let invalid = |reason: String| Err(RequestError::Invalid(clip(reason)));
    let Some(first) = tasks.first().filter(|_first| tasks.len() <= WRITE_ENTRIES_MAX) else {
        let count = tasks.len();
        return invalid(format!(
            "the graph has {count} tasks; it must have 1 to {WRITE_ENTRIES_MAX}"
        ));
    };
    let edges: usize = tasks.iter().map(|task| task.after.len()).sum();
    if edges > WAIT_NAMES_MAX {
        return invalid(format!(
            "the graph has {edges} dependencies; the limit is {WAIT_NAMES_MAX}"
        ));
    }
    let mut by_name = BTreeMap::new();
    for task in tasks {
        let (name, spec) = (&task.name, &task.submission.spec);
        check_entry_name(name)?;
        check_task(spec)?;
        if by_name.insert(name.as_str(), task).is_some() {
            return invalid(format!("two tasks of the graph are named `{name}`"));
        }
        if spec.namespace != first.submission.spec.namespace {
            return invalid(format!("`{name}` and `{}` are in different namespaces", first.name));
        }
        if spec.idempotency_key.is_some() && *name != first.name {
            return invalid(format!("`{name}` has an idempotency key; give the graph one instead"));
        }
    }
    for task in tasks {
        if let Some(unknown) = task.after.iter().find(|name| !by_name.contains_key(name.as_str())) {
            return invalid(format!(
                "`{}` runs after `{unknown}`, which is not in the graph",
                task.name
            ));
        }
    }
    match find_cycle(&by_name) {
        Some(cycle) => invalid(format!("`after` has a cycle: {}", cycle.join(" after "))),
        None => check_order(tasks).map(|()| first),
    }
}

/// An ordered key runs its tasks by id, so one that waits for a later task could wait for ever. So
/// could one that waits for a task without a key, whose children may join its line behind it.
fn check_order(tasks: &[GraphTask]) -> Result<(), RequestError> {
    if tasks.iter().all(|task| task.submission.spec.fairness_key.is_none()) {
        return Ok(());
    }
    let mut earlier = BTreeMap::new();
    for GraphTask { name, after, submission } in tasks {
        let has_key = submission.spec.fairness_key.is_some();
        for other in after {
            let rule = match earlier.get(other) {
                None => "a graph with fairness keys must list it later",
                Some(false) if has_key => "both need a fairness key if the later one has one",
                Some(_) => continue,
            };
            let reason = format!("`{name}` runs after `{other}`, so {rule}");
            return Err(RequestError::Invalid(clip(reason)));
        }
        earlier.insert(name, has_key);
    }
    Ok(())
}

/// Searches depth first, and returns a cycle with its first name repeated at the end.
fn find_cycle<'a>(tasks: &BTreeMap<&'a str, &'a GraphTask>) -> Option<Vec<&'a str>> {
    let mut cleared = BTreeSet::new();
    for (start, task) in tasks {
        let mut path = vec![(*start, task.after.iter())];
        while let Some((name, earlier)) = path.last_mut() {
            let Some(next) = earlier.map(String::as_str).find(|next| !cleared.contains(next))
            else {
                cleared.insert(*name);
                path.pop();
                continue;
            };
            if let Some(at) = path.iter().position(|(name, _earlier)| *name == next) {
                return Some(
                    path[at..].iter().map(|(name, _earlier)| *name).chain([next]).collect(),
                );
            }
            path.push((next, tasks.get(next)?.after.iter()));
        }
    }
    None
}

/// Covers everything but the trace ids and nonces, which differ for every request.
fn graph_digest(tasks: &[GraphTask]) -> Digest {
    let part = |GraphTask { name, after, submission }: &GraphTask| {
        let spec = TaskSpec { trace: TraceId::default(), ..submission.spec.clone() };
        (name.clone(), after.clone(), (body_digest(&spec), submission.delay_ms))
    };
    digest_of("task-graph", &tasks.iter().map(part).collect::<Vec<_>>())
}

fn ids(tasks: &[GraphTask], first: TaskId) -> BTreeMap<String, TaskId> {
    tasks.iter().zip(first.0..).map(|(task, id)| (task.name.clone(), TaskId(id))).collect()
}

impl Journals {
    pub(in crate::shard) fn submit_graph(
        &mut self,
        cx: &mut Ctx<'_>,
        graph: Vec<GraphTask>,
    ) -> StepResult {
        let identity = &check_graph(&graph)?.submission;
        let digest = graph_digest(&graph);
        if let Some(first) = self.prior_graph(cx, identity, digest)? {
            let tasks = ids(&graph, first);
            let existed = identity.spec.idempotency_key.is_some();
            if existed {
                graph.iter().for_each(|task| cx.note_repeated_input(&task.submission.spec.input));
            }
            return Ok(Outcome::GraphSubmitted(GraphSubmitted { tasks, existed }));
        }
        self.check_dead_letters(cx, &identity.spec.namespace)?;
        graph.iter().try_for_each(|task| cx.admit(&task.submission.spec, self.open_bytes()))?;
        let inputs = graph.iter().map(|task| &task.submission.spec.input);
        cx.check_blob_cap(&identity.spec.namespace, inputs, [])?;

        let first = cx.tasks().next_id();
        let tasks = ids(&graph, first);
        let mut nonce = Some(identity.nonce);
        for GraphTask { name: _, after, submission } in graph {
            let suspend = |task: &mut Task| {
                if !after.is_empty() {
                    task.progress_mut().stage = Phase::Suspended;
                }
            };
            cx.note_input(&submission.spec.input);
            let id = cx.create(submission, nonce.take(), suspend);
            let after: BTreeSet<String> = after.into_iter().collect();
            for name in &after {
                let mut entry = Entry::new(id, name.clone(), EntryKind::Dependency, cx.at.now);
                entry.content.task = tasks.get(name).copied();
                self.append_entry(entry, &mut cx.store.journal_blobs());
            }
            if let Ok(missing @ 1..) = u32::try_from(after.len()) {
                self.start_wait(id, after, missing, None);
            }
        }

        self.update(first, |workflow| workflow.graph = Some(digest));
        Ok(Outcome::GraphSubmitted(GraphSubmitted { tasks, existed: false }))
    }

    /// The first task of the graph that this one repeats, if any.
    fn prior_graph(
        &self,
        cx: &Ctx<'_>,
        identity: &Submission,
        digest: Digest,
    ) -> Result<Option<TaskId>, RequestError> {
        let Submission { spec, nonce, .. } = identity;
        let in_memory = match spec.idempotency_key {
            Some(_) => cx.tasks().by_key(spec),
            None => cx.tasks().by_nonce(*nonce),
        };
        let graph_of = |first| self.get(first).and_then(|workflow| workflow.graph);
        let prior = in_memory.map(|first| (first, graph_of(first) == Some(digest))).or_else(|| {
            let (first, body) = cx.archive.find(cx.tasks().shard(), spec, *nonce)?;
            Some((first, body == Fingerprint::of_graph(digest)))
        });

        match prior {
            Some((first, false)) => Err(RequestError::Conflict(format!(
                "the idempotency key already belongs to task {first} with another body; use \
                 another key, or resend the original request"
            ))),
            Some((first, true)) => Ok(Some(first)),
            None => Ok(None),
        }
    }
}
