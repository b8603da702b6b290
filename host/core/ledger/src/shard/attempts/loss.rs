//! Attempts that end without a report: their lease expired, or their agent was fenced.

use quorate_types::recovery::{Loss, NextAttempt};
use quorate_types::{AgentId, Index, TaskId};

use super::release::{End, give_up};
use crate::command::{AgentAdoption, Revocation};
use crate::outcome::Outcome;
use crate::shard::context::Ctx;
use crate::shard::epochs::Epochs;
use crate::shard::journals::Journals;
use crate::shard::task::{Phase, Task};

/// The effect of a revocation on its task.
#[derive(Clone, Copy, Debug)]
pub(in crate::shard) enum Revoked {
    Requeued,
    Dead,
}

#[derive(Default)]
struct Tally {
    requeued: u32,
    dead: u32,
}

impl Tally {
    const fn count(&mut self, revoked: Revoked) {
        match revoked {
            Revoked::Requeued => self.requeued += 1,
            Revoked::Dead => self.dead += 1,
        }
    }

    const fn outcome(&self) -> Outcome {
        Outcome::Requeued { requeued: self.requeued, dead: self.dead }
    }
}

/// Revokes leases, skipping those that have already ended.
pub(in crate::shard) fn revoke_all(
    cx: &mut Ctx<'_>,
    journals: &Journals,
    revocations: Vec<Revocation>,
) -> Outcome {
    let mut tally = Tally::default();
    for revocation in revocations {
        if let Some(revoked) = revoke(cx, journals, revocation) {
            tally.count(revoked);
        }
    }
    tally.outcome()
}

/// Adopts agent incarnations that were read at the system group's index `from`, and revokes the
/// leases that they fence.
pub(in crate::shard) fn adopt_agents(
    cx: &mut Ctx<'_>,
    epochs: &mut Epochs,
    journals: &Journals,
    from: Index,
    adoptions: Vec<AgentAdoption>,
) -> Outcome {
    let mut tally = Tally::default();
    if !epochs.advance_to(from) {
        return tally.outcome();
    }

    for adoption in adoptions {
        if !epochs.adopt_agent(&adoption) {
            continue;
        }
        for (id, token) in cx.store.leases().fenced_by(&adoption, cx.tasks()) {
            let Some(revoked) = revoke(cx, journals, adoption.revocation(id, token)) else {
                unreachable!("the indexed lease of {id} is missing")
            };
            tally.count(revoked);
        }
    }
    tally.outcome()
}

/// Revokes the lease of a lost attempt. Returns `None` if the lease had already ended.
pub(in crate::shard) fn revoke(
    cx: &mut Ctx<'_>,
    journals: &Journals,
    revocation: Revocation,
) -> Option<Revoked> {
    let Revocation { task: id, token, cause, reason, shared, spares_suspect, plan } = revocation;
    let task = cx.task(id)?;
    if cx.faults.injected().requeue_lost {
        return Some(Revoked::Requeued);
    }
    let lease = task.lease().filter(|lease| lease.token == token)?.clone();
    let mut task = Task::clone(task);

    // An unknown cause counts as a lost attempt, but brings neither a backoff nor a suspicion.
    let loss = cause.unwrap_or(Loss::Released);
    let is_shared = loss == Loss::Worker
        && (task.recovery().shared || mark_shared(cx, lease.agent, id) || shared);
    let is_spared = is_shared && task.is_spared(spares_suspect);

    task.attempt_ended(token, format!("lost: {reason}"));
    let delay = task.count_loss(loss, plan.as_ref()).or_else(|| is_spared.then(|| task.backoff(0)));
    let has_node = task.count_failure(&lease, false);
    let delay = delay.filter(|_delay| has_node);
    let gave_up = plan.as_ref().is_some_and(|plan| plan.next == NextAttempt::GiveUp);
    task.record_plan(&lease, plan, delay);

    let Some(delay) = delay else {
        // The text is stored, and that of an unknown cause has always left out the other losses.
        let losses = if cause.is_some() { task.recovery().losses } else { 0 };
        let lost = task.progress().lost.max(losses);
        let reason = if gave_up && lost <= 1 {
            format!("its attempt was lost and is not retried: {reason}")
        } else {
            format!("{lost} attempts were lost with their agents; last: {reason}")
        };
        task.progress_mut().error = Some(reason.clone());

        let end = End::of_exhausted(&task);
        let is_paused = end == End::Paused && journals.may_pause(&task);
        give_up(cx, journals, task, &lease, reason, end);
        return Some(if is_paused { Revoked::Requeued } else { Revoked::Dead });
    };

    let stage = match loss {
        Loss::Node | Loss::Released => Phase::Queued,
        Loss::Worker | Loss::Timeout => Phase::Retrying { at: cx.at.now + delay },
    };
    cx.release(task, &lease, stage, reason);
    Some(Revoked::Requeued)
}

/// Marks the agent's other attempts, so that the last one to be lost does not seem to have run
/// alone. Returns whether there are any.
fn mark_shared(cx: &mut Ctx<'_>, agent: AgentId, lost: TaskId) -> bool {
    let held = cx.store.leases().held_by(agent).filter(|id| *id != lost);
    let others: Vec<_> = held.filter_map(|id| cx.task(id)).cloned().collect();

    for other in others.iter().filter(|other| !other.recovery().shared) {
        let mut other = Task::clone(other);
        other.recovery_mut().shared = true;
        cx.store.replace(other);
    }
    !others.is_empty()
}
