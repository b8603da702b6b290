//! Grants the leases that a leader has decided on.

use std::collections::BTreeMap;

use quorate_types::attestation::Attester;
use quorate_types::view::Decision;
use quorate_types::{AgentId, PolicyEpoch, Token};

use crate::command::Assignment;
use crate::outcome::{AssignError, Outcome};
use crate::shard::context::Ctx;
use crate::shard::epochs::Epochs;
use crate::shard::fairness::Claims;
use crate::shard::journals::Journals;
use crate::shard::task::{Task, TaskLease};

pub(in crate::shard) fn assign(
    cx: &mut Ctx<'_>,
    epochs: &mut Epochs,
    journals: &mut Journals,
    assignments: Vec<Assignment>,
) -> Outcome {
    // Each change of a counter costs two hashes, so the counters change once per command.
    let mut by_agent = BTreeMap::<AgentId, u64>::new();
    let mut by_epoch = BTreeMap::<PolicyEpoch, u64>::new();
    cx.events.reserve(assignments.len());
    let responses = assignments.into_iter().map(|one| {
        let Assignment { agent, policy_epoch, .. } = one;
        let token = assign_one(cx, epochs, journals, one)?;
        *by_agent.entry(agent).or_default() += 1;
        *by_epoch.entry(policy_epoch).or_default() += 1;
        Ok(token)
    });
    let responses = responses.collect();

    by_agent.into_iter().for_each(|(agent, leases)| epochs.count_grants(agent, leases));
    by_epoch.into_iter().for_each(|(epoch, leases)| epochs.count_decisions(epoch, leases));
    Outcome::Assigned(responses)
}

fn assign_one(
    cx: &mut Ctx<'_>,
    epochs: &Epochs,
    journals: &mut Journals,
    assignment: Assignment,
) -> Result<Token, AssignError> {
    let task = cx.task(assignment.task).ok_or(AssignError::NoTask)?;
    check_ready(cx, task)?;
    check_epochs(cx, epochs, task, &assignment)?;
    if assignment.term_ms == 0 {
        return Err(AssignError::Term);
    }
    let attester = assignment.attester.filter(|_node| task.spec.liars_max > 0);
    let is_new = |one: &Attester| !task.wanted().excluded_nodes.contains(&one.node);
    if task.spec.liars_max > 0 && !attester.as_ref().is_some_and(is_new) {
        return Err(AssignError::Attester);
    }
    if task.run().has_once && !assignment.checks_replay {
        return Err(AssignError::Unchecked);
    }

    let mut task = Task::clone(task);
    let token = cx.store.grant(&task, cx.at.now);
    let Assignment { agent, incarnation, policy_epoch, term_ms, .. } = assignment;
    let is_compared = attester.is_some();
    let attester = attester.map(Box::new);
    let lease = TaskLease { agent, incarnation, token, policy_epoch, term_ms, attester };
    let decision = Decision {
        agent,
        policy_epoch,
        policy: assignment.policy,
        fallback: assignment.fallback,
        candidates: assignment.candidates,
        reading: assignment.load,
        token,
        at: cx.at.now,
        ended: None,
    };
    let resumes = task.start_attempt(lease, decision);
    if assignment.checks_replay && !task.run().checks_replay {
        journals.note_upgrade(cx, &task);
    }

    let pauses = assignment.pauses
        || assignment.pauses_once_begun
            && (task.spec.session().is_some() || journals.has_begun(&task));
    task.update_run(|run| {
        run.version = assignment.version;
        // A run whose results are compared has no journal to keep. Other runs go on pausing, also
        // if a rollout gives an attempt to a worker that would not.
        run.pauses |= pauses && !is_compared;
        run.pauses_once_begun = assignment.pauses_once_begun;
        run.checks_replay = assignment.checks_replay;
        run.until_retry = false;
    });
    journals.on_attempt_started(cx, &mut task, resumes);

    cx.events.push(task.event(task.lease(), resumes.then(|| "resumed".to_owned())));
    cx.store.put(task);
    Ok(token)
}

/// Checks that a task waits for an agent, and that nothing holds it back.
fn check_ready(cx: &Ctx<'_>, task: &Task) -> Result<(), AssignError> {
    let from = task.ready_from(cx.clock.offset());
    let from = from.ok_or_else(|| AssignError::NotWaiting(task.state()))?;
    if from > cx.at.now {
        return Err(AssignError::TooEarly(from));
    }
    if cx.store.queues().totals().is_paused(&task.spec) {
        return Err(AssignError::Paused);
    }
    if cx.store.limiter().hold(task, &Claims::default(), cx.at.now).is_some() {
        return Err(AssignError::Quota);
    }
    Ok(())
}

/// Checks that the leader decided under the incarnation and the epoch that the shard has adopted.
fn check_epochs(
    cx: &Ctx<'_>,
    epochs: &Epochs,
    task: &Task,
    assignment: &Assignment,
) -> Result<(), AssignError> {
    let recorded = epochs.assignable(assignment.agent);
    if recorded != Some(assignment.incarnation) {
        return Err(AssignError::Agent { recorded });
    }

    let recorded = epochs.epoch_for(task.wanted());
    if recorded != assignment.policy_epoch && !cx.faults.injected().epoch_ignored {
        return Err(AssignError::Policy { recorded });
    }
    Ok(())
}
