//! Task leases. A lease is granted under the adopted epochs and ends exactly once: by completion,
//! failure, loss or cancellation.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::attestation::{AttemptFailure, Attester};
use quorate_types::recovery::RecoveryPlan;
use quorate_types::rng::Rng;
use quorate_types::view::Decision;
use quorate_types::{AgentId, Payload, PolicyEpoch, RequestError, Retry, TaskId, TaskState, Token};

use super::fairness::Claims;
use super::task::{Phase, Task, TaskLease};
use super::{EpochCount, Shard};
use crate::clock::ApplyAt;
use crate::command::{Assignment, SLOT_BALANCER};
use crate::limits::{EPOCHS_MAX, LOST_MAX, check_payload, clip};
use crate::outcome::{AssignError, Events, Outcome, StepResult};

impl Shard {
    pub(super) fn assign(
        &mut self,
        at: ApplyAt,
        assignments: Vec<Assignment>,
        events: &mut Events,
    ) -> Outcome {
        // Each change of a counter costs two hashes, so the counters change once per command.
        let mut by_agent = BTreeMap::<AgentId, u64>::new();
        let mut by_epoch = BTreeMap::<PolicyEpoch, u64>::new();
        events.reserve(assignments.len());
        let responses = assignments.into_iter().map(|one| {
            let Assignment { agent, policy_epoch, .. } = one;
            let token = self.assign_one(at, one, events)?;
            *by_agent.entry(agent).or_default() += 1;
            *by_epoch.entry(policy_epoch).or_default() += 1;
            Ok(token)
        });
        let responses = responses.collect();
        by_agent.into_iter().for_each(|(agent, leases)| self.count_grants(agent, leases));
        by_epoch.into_iter().for_each(|(epoch, leases)| self.count_decisions(epoch, leases));
        Outcome::Assigned(responses)
    }

    fn assign_one(
        &mut self,
        at: ApplyAt,
        assignment: Assignment,
        events: &mut Events,
    ) -> Result<Token, AssignError> {
        let task = self.task(assignment.task).ok_or(AssignError::NoTask)?;
        let from = task.ready_from(self.clock.offset());
        let from = from.ok_or_else(|| AssignError::NotWaiting(task.state()))?;
        if from > at.now {
            return Err(AssignError::TooEarly(from));
        }
        if self.indexes.by_queue.is_paused(&task.spec) {
            return Err(AssignError::Paused);
        }
        if self.hold(task, &Claims::default(), at.now).is_some() {
            return Err(AssignError::Quota);
        }
        let recorded = self.assignable(assignment.agent);
        if recorded != Some(assignment.incarnation) {
            return Err(AssignError::Agent { recorded });
        }
        if !self.assigns_under(assignment.policy_epoch) {
            let recorded = self.adopted_epoch(SLOT_BALANCER);
            return Err(AssignError::Policy { recorded });
        }
        if assignment.term_ms == 0 {
            return Err(AssignError::Term);
        }
        let attester = assignment.attester.filter(|_node| task.spec.liars_max > 0);
        let is_new = |one: &Attester| !task.wanted().excluded_nodes.contains(&one.node);
        if task.spec.liars_max > 0 && !attester.as_ref().is_some_and(is_new) {
            return Err(AssignError::Attester);
        }
        let mut task = Task::clone(task);
        let step =
            u64::from(!self.faults.injected().token_reused || self.counters.token == Token(0));
        let token = Token(self.counters.token.0 + step);
        self.counters.token = token;
        self.charge_rates(&task, at.now);
        let Assignment { agent, incarnation, policy_epoch, term_ms, .. } = assignment;
        let attester = attester.map(Box::new);
        let lease = TaskLease { agent, incarnation, token, policy_epoch, term_ms, attester };
        task.progress_mut().attempts = task.progress().attempts.saturating_add(1);
        task.progress_mut().stage = Phase::Leased(lease.clone());
        if let Some(recovery) = &mut task.recovery {
            recovery.shared = false;
        }
        let last = task.progress().decisions.last();
        let resumes = last.is_some_and(|last| task.was_suspended(last.token));
        task.decided(Decision {
            agent: assignment.agent,
            policy_epoch: assignment.policy_epoch,
            policy: assignment.policy,
            fallback: assignment.fallback,
            candidates: assignment.candidates,
            reading: assignment.load,
            token,
            at: at.now,
            ended: None,
        });
        events.push(task.event(Some(&lease), resumes.then(|| "resumed".to_owned())));
        self.store(task);
        Ok(token)
    }

    fn count_decisions(&mut self, epoch: PolicyEpoch, leases: u64) {
        let count = self.decided.get(&epoch).map_or(0, |decided| decided.count);
        self.store_epoch_count(EpochCount { epoch, count: count + leases });
        if self.decided.len() > EPOCHS_MAX {
            self.evict_epoch_count();
        }
    }

    pub(super) fn complete(
        &mut self,
        at: ApplyAt,
        id: TaskId,
        token: Token,
        result: Payload,
        events: &mut Events,
    ) -> StepResult {
        let task = self.find(id)?;
        if matches!(task.progress().stage, Phase::Completed { token: ended, .. } if ended == token)
        {
            return Ok(Outcome::Done);
        }
        check_payload("the result", &result)?;
        let lease = self.check_token(&task, token)?.clone();
        reject_unsigned(&lease, id)?;
        self.completed(at, Task::clone(&task), &lease, (token, result, None), events);
        Ok(Outcome::Done)
    }

    pub(super) fn completed(
        &mut self,
        at: ApplyAt,
        mut task: Task,
        lease: &TaskLease,
        (token, result, reason): (Token, Payload, Option<String>),
        events: &mut Events,
    ) {
        self.counters.completions += 1;
        let nth = Some(self.counters.completions);
        let forgotten = nth == self.faults.injected().completion_dropped;
        let result = if forgotten { Payload::default() } else { result };
        task.progress_mut().stage = Phase::Completed { at: at.now, token, result };
        task.attempt_ended(token, "completed".to_owned());
        let event = task.event(Some(lease), reason);
        self.store(task);
        if nth == self.faults.injected().completion_doubled {
            events.push(event.clone());
        }
        events.push(event);
    }

    pub(super) fn fail(
        &mut self,
        at: ApplyAt,
        id: TaskId,
        (token, failure): (Token, AttemptFailure),
        plan: Option<RecoveryPlan>,
        events: &mut Events,
    ) -> StepResult {
        let task = self.find(id)?;
        if task.progress().failed == Some(token) {
            return Ok(Outcome::Done);
        }
        let lease = self.check_token(&task, token)?.clone();
        reject_unsigned(&lease, id)?;
        self.failed(at, Task::clone(&task), &lease, (token, failure), plan, events);
        Ok(Outcome::Done)
    }

    /// Records a failed attempt, then schedules a retry or dead-letters the task.
    pub(super) fn failed(
        &mut self,
        at: ApplyAt,
        mut task: Task,
        lease: &TaskLease,
        (token, AttemptFailure { error, retry }): (Token, AttemptFailure),
        plan: Option<RecoveryPlan>,
        events: &mut Events,
    ) {
        let error = clip(error);
        task.progress_mut().failures = task.progress().failures.saturating_add(1);
        task.progress_mut().failed = Some(token);
        task.attempt_ended(token, format!("failed: {error}"));
        task.progress_mut().error = Some(error.clone());
        let again = if lease.attester.is_some() {
            task.count_failure(lease, !retry)
        } else {
            retry && task.spent() < task.spec.retry.attempts_max
        };
        if let Some(recovery) = &mut task.recovery {
            // The worker survived the task.
            recovery.suspected = false;
        }
        let delay = task.planned_delay(plan.as_ref()).filter(|_delay| again);
        task.record_plan(lease, plan, delay);
        let stage = delay.map_or(Phase::DeadLetter { at: at.now }, |delay| Phase::Retrying {
            at: at.now + delay,
        });
        self.release(task, lease, (stage, error), events);
    }

    /// Ends a lease without a result. If results are compared, updates the excluded nodes.
    pub(super) fn release(
        &mut self,
        mut task: Task,
        lease: &TaskLease,
        (stage, reason): (Phase, String),
        events: &mut Events,
    ) {
        task.progress_mut().stage = match stage {
            Phase::DeadLetter { at } if self.workflows.is_cancelling(task.id) => {
                Phase::Cancelled { at }
            }
            Phase::DeadLetter { .. }
            | Phase::Queued
            | Phase::Suspended
            | Phase::Retrying { .. }
            | Phase::Leased(_)
            | Phase::Completed { .. }
            | Phase::Cancelled { .. } => stage,
        };
        if lease.attester.is_some() {
            task.exclude_nodes();
        }
        events.push(task.event(Some(lease), Some(reason)));
        self.store(task);
    }

    pub(super) fn expire(
        &mut self,
        at: ApplyAt,
        leases: Vec<(TaskId, Token)>,
        reason: String,
        events: &mut Events,
    ) -> Outcome {
        let reason = clip(reason);
        let (mut requeued, mut dead) = (0, 0);
        for (id, token) in leases {
            match self.lose(at, id, token, &reason, events) {
                Some(true) => requeued += 1,
                Some(false) => dead += 1,
                None => {}
            }
        }
        Outcome::Requeued { requeued, dead }
    }

    /// Revokes a lease whose attempt is lost for an unknown cause. Returns whether the task was
    /// requeued, or `None` if the lease had already ended.
    pub(crate) fn lose(
        &mut self,
        at: ApplyAt,
        id: TaskId,
        token: Token,
        reason: &str,
        events: &mut Events,
    ) -> Option<bool> {
        let task = self.task(id)?;
        if self.faults.injected().requeue_lost {
            return Some(true);
        }
        let lease = task.lease().filter(|lease| lease.token == token)?.clone();
        let mut task = Task::clone(task);
        task.progress_mut().lost = task.progress().lost.saturating_add(1);
        task.attempt_ended(token, format!("lost: {reason}"));
        let again = task.count_failure(&lease, false) && task.progress().lost < LOST_MAX;
        let end = if again {
            (Phase::Queued, reason.to_owned())
        } else {
            let reason = format!(
                "{} attempts were lost with their agents; last: {reason}",
                task.progress().lost
            );
            task.progress_mut().error = Some(reason.clone());
            (Phase::DeadLetter { at: at.now }, reason)
        };
        self.release(task, &lease, end, events);
        Some(again)
    }

    pub(super) fn check_token<'a>(
        &self,
        task: &'a Task,
        token: Token,
    ) -> Result<&'a TaskLease, RequestError> {
        match task.lease() {
            Some(lease) if self.faults.injected().fence_ignored => Ok(lease),
            Some(_) | None => check_token(task, token, self.counters.token),
        }
    }

    pub(super) fn cancel(&mut self, at: ApplyAt, id: TaskId, events: &mut Events) -> StepResult {
        let task = self.find(id)?;
        match task.state() {
            TaskState::Queued | TaskState::Leased | TaskState::Retrying
                if self.faults.injected().cancel_forgotten =>
            {
                return Ok(Outcome::Done);
            }
            TaskState::Queued | TaskState::Leased | TaskState::Retrying => {}
            TaskState::Cancelled => return Ok(Outcome::Done),
            TaskState::Completed | TaskState::DeadLetter => {
                let reason = format!("task {id} has already ended: {}", task.state());
                return Err(RequestError::Conflict(reason));
            }
        }
        self.cancel_within(at, id, 0, events);
        Ok(Outcome::Done)
    }

    /// Finishes a task without its agent, ending its lease if it has one.
    pub(super) fn end(
        &mut self,
        at: ApplyAt,
        task: &Task,
        stage: Phase,
        reason: &str,
        events: &mut Events,
    ) {
        assert!(task.finished().is_none(), "{} ended again at index {}", task.id, at.index);
        let lease = task.lease().cloned();
        let mut task = task.clone();
        task.progress_mut().stage = stage;
        if let Some(lease) = &lease {
            task.attempt_ended(lease.token, format!("ended: {reason}"));
        }
        if task.state() == TaskState::DeadLetter {
            task.progress_mut().error = Some(reason.to_owned());
        }
        events.push(task.event(lease.as_ref(), Some(reason.to_owned())));
        self.store(task);
    }
}

/// Rejects an unsigned completion or failure of a task whose results are compared.
fn reject_unsigned(lease: &TaskLease, id: TaskId) -> Result<(), RequestError> {
    let Some(attester) = &lease.attester else { return Ok(()) };
    Err(RequestError::Conflict(format!(
        "task {id} compares results, so this report must be signed by {}, the agent's node",
        attester.node
    )))
}

/// Returns the task's lease if `token` matches, or an error that explains the mismatch.
fn check_token(task: &Task, token: Token, newest: Token) -> Result<&TaskLease, RequestError> {
    let now = match &task.progress().stage {
        Phase::Leased(lease) if lease.token == token => return Ok(lease),
        Phase::Leased(lease) => format!("the task is leased under token {}", lease.token),
        Phase::Completed { token, .. } => format!("the task was completed under token {token}"),
        Phase::Queued
        | Phase::Suspended
        | Phase::Retrying { .. }
        | Phase::DeadLetter { .. }
        | Phase::Cancelled { .. } => {
            format!("its lease has ended and the task is {}", task.state())
        }
    };
    if token > newest {
        return Err(RequestError::Conflict(format!("token {token} was never issued; {now}")));
    }
    Err(RequestError::Conflict(format!("token {token} is stale for task {}: {now}", task.id)))
}

/// Capped exponential backoff, minus jitter that is seeded by the task id so that replicas agree.
pub(super) fn backoff(retry: &Retry, id: TaskId, failures: u32) -> Duration {
    let doublings = failures.saturating_sub(1).min(63);
    let wait_ms = retry.backoff_ms.saturating_mul(1 << doublings).min(retry.backoff_max_ms);
    let wait_us = wait_ms.saturating_mul(1000);
    let share = u128::from(wait_us) * u128::from(retry.jitter_ppm) / 1_000_000;
    let share = u64::try_from(share).unwrap_or(u64::MAX).min(wait_us);
    let mut rng = Rng::new(id.0);
    let mut rng = Rng::new(rng.next_u64() ^ u64::from(failures));
    let jitter = rng.below(share.saturating_add(1));
    Duration::from_micros(wait_us - jitter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_and_jitter_differs_per_task() {
        let exact =
            Retry { backoff_ms: 100, backoff_max_ms: 1_000, jitter_ppm: 0, ..Retry::default() };
        let wait = |retry: &Retry, id, failures| backoff(retry, TaskId(id), failures).as_micros();
        let waits = [1, 2, 3, 4, 5, 99].map(|failures| wait(&exact, 7, failures) / 1_000);
        assert_eq!(waits, [100, 200, 400, 800, 1_000, 1_000]);
        let half = Retry { jitter_ppm: 500_000, ..exact };
        let jitter: Vec<u128> = (0..1_000).map(|id| wait(&half, id, 1)).collect();
        let (least, most) = (jitter.iter().min().copied(), jitter.iter().max().copied());
        assert!(least.is_some_and(|least| (50_000..55_000).contains(&least)), "{least:?}");
        assert!(most.is_some_and(|most| (95_000..=100_000).contains(&most)), "{most:?}");
        let again = (0..100).filter(|id| wait(&half, *id, 8) == wait(&half, *id, 9)).count();
        assert_eq!(again, 0, "each failure gets new jitter");
    }
}
