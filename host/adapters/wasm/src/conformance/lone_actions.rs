//! The actions of an agent that runs without a cluster. Tasks, locks and decisions are kept in
//! memory. No task runs, no message arrives, and every swarm stays empty.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_types::council::{Decided, Decisions, Proposal};
use quorate_types::view::TaskView;
use quorate_types::{RequestError, Submission, TaskId, TaskState, Time, Token};

use crate::agent::AgentMessage;
use crate::agent::actions::{Action, ActionsEnv, HeldLock};

/// Tasks, and decisions, that are kept: 64 MiB of the largest. Further ones are refused.
const RECORDS_MAX: usize = 1_024;

#[derive(Default)]
pub(super) struct LoneActions {
    tasks: Mutex<Vec<TaskView>>,
    locks: Arc<Mutex<Locks>>,
    decisions: Mutex<Vec<Decided>>,
}

#[derive(Default)]
struct Locks {
    last_token: u64,
    names: BTreeMap<Token, String>,
}

struct LoneLock {
    locks: Arc<Mutex<Locks>>,
    token: Token,
}

impl HeldLock for LoneLock {
    fn token(&self) -> Token {
        self.token
    }

    fn is_held(&self) -> Action<'_, bool> {
        Box::pin(async { Ok(self.locks.lock().names.contains_key(&self.token)) })
    }

    fn release(&self) -> Action<'_, ()> {
        self.locks.lock().names.remove(&self.token);
        Box::pin(async { Ok(()) })
    }
}

impl Drop for LoneLock {
    fn drop(&mut self) {
        self.locks.lock().names.remove(&self.token);
    }
}

/// Returns the number of the next record, from 1.
fn next_number<T>(records: &[T]) -> Result<u64, RequestError> {
    if records.len() >= RECORDS_MAX {
        let reason = format!("this environment keeps at most {RECORDS_MAX} tasks or decisions");
        return Err(RequestError::Invalid(reason));
    }
    Ok(records.len() as u64 + 1)
}

fn find(tasks: &mut [TaskView], id: TaskId) -> Result<&mut TaskView, RequestError> {
    let found = tasks.iter_mut().find(|task| task.id == id);
    found.ok_or_else(|| RequestError::NotFound(format!("task {id}")))
}

fn reused_key() -> RequestError {
    RequestError::Conflict("the key was already used with other content".to_owned())
}

impl ActionsEnv for LoneActions {
    fn submit(&self, Submission { spec, .. }: Submission) -> Action<'_, TaskId> {
        Box::pin(async move {
            let (mut tasks, key) = (self.tasks.lock(), &spec.idempotency_key);
            let prior = tasks.iter().find(|it| key.is_some() && it.spec.idempotency_key == *key);
            if let Some(prior) = prior {
                return if prior.spec == spec { Ok(prior.id) } else { Err(reused_key()) };
            }
            let id = TaskId::new(Default::default(), next_number(&tasks)?);
            tasks.push(TaskView {
                id,
                spec,
                state: TaskState::Queued,
                attempts: 0,
                failures: 0,
                lease: None,
                result: None,
                error: None,
                created: Time::ZERO,
                finished: None,
                found: Vec::new(),
                workflow: None,
                run: None,
            });
            Ok(id)
        })
    }

    fn task(&self, id: TaskId, wait_ms: u64) -> Action<'_, TaskView> {
        Box::pin(async move {
            let task = find(&mut self.tasks.lock(), id)?.clone();
            if wait_ms > 0 && !task.state.is_final() {
                let reason = "waiting for a task is not available in this environment";
                return Err(RequestError::Invalid(reason.to_owned()));
            }
            Ok(task)
        })
    }

    fn cancel(&self, id: TaskId) -> Action<'_, ()> {
        Box::pin(async move {
            find(&mut self.tasks.lock(), id).map(|task| task.state = TaskState::Cancelled)
        })
    }

    fn lock(&self, name: String, _wait_ms: u64) -> Action<'_, Option<Box<dyn HeldLock>>> {
        Box::pin(async move {
            let mut locks = self.locks.lock();
            if locks.names.values().any(|held| *held == name) {
                return Ok(None);
            }
            locks.last_token += 1;
            let token = Token(locks.last_token);
            locks.names.insert(token, name);
            let lock = LoneLock { locks: Arc::clone(&self.locks), token };
            Ok(Some(Box::new(lock) as Box<dyn HeldLock>))
        })
    }

    fn set_membership(&self, _swarm: String, _is_member: bool) -> Action<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn post(&self, _message: AgentMessage) -> Result<(), RequestError> {
        Ok(())
    }

    fn propose(&self, motion: Proposal, _timeout_ms: u64) -> Action<'_, Decided> {
        Box::pin(async move {
            let mut decisions = self.decisions.lock();
            let mut of_topic = decisions.iter().filter(|it| it.motion.topic == motion.topic);
            let prior = of_topic.find(|it| !motion.key.is_empty() && it.motion.key == motion.key);
            if let Some(prior) = prior {
                return if prior.motion == motion { Ok(prior.clone()) } else { Err(reused_key()) };
            }
            let decided = Decided { height: next_number(&decisions)?, place: 0, motion };
            decisions.push(decided.clone());
            Ok(decided)
        })
    }

    fn decisions(
        &self,
        topic: String,
        after: u64,
        limit: u32,
        _wait_ms: u64,
    ) -> Action<'_, Decisions> {
        Box::pin(async move {
            let all = self.decisions.lock();
            let found = all.iter().filter(|it| it.height > after && it.motion.topic == topic);
            let decisions: Vec<Decided> = found.take(limit as usize).cloned().collect();
            Ok(Decisions { after: decisions.last().map_or(after, |last| last.height), decisions })
        })
    }
}
