//! Ends of work done here: a task's goes to the log, and is sent until the log has
//! it or will never take it; a call's goes to its caller.

use std::time::Duration;

use quorate_proof::finding;
use quorate_types::finding::{Failure, Found};
use quorate_types::limits::REASON_BYTES_MAX;
use quorate_types::text::clipped;
use quorate_types::{GroupId, Payload, Refusal, Reply, Request, TaskId, Token};

use crate::asks::{Origin, Own, Target};
use crate::frame::{Done, Errand, Setback};
use crate::home::OWN_WITHIN;
use crate::io::{Effect, Now, WorkFault, WorkId};
use crate::kernel::Kernel;
use crate::supervision::Occasion;
use crate::works::Stage;

/// An end that the log could not take is sent again after this span, not at once: a full log
/// refuses at once.
const RECORD_AGAIN: Duration = Duration::from_millis(20);

/// Work is not handed in again sooner, whatever its agent says: it would go round for ever.
pub(crate) const AGAIN_MIN: Duration = Duration::from_millis(20);

/// A task that this node has no room for goes to another after so long.
const PLACE_WITHIN: Duration = Duration::from_secs(10);

impl Kernel {
    pub(crate) fn drop_task_work(&mut self, work: WorkId) {
        let Some(gone) = self.home.works.remove(work) else { return };
        self.home.residents.task_ended(gone.agent);
        if matches!(gone.stage, Stage::InHand) {
            self.effects.push_back(Effect::CancelWork(work));
        }
    }

    /// An agent ended a piece of work: a task's end goes to the log, a call's to its caller.
    pub(crate) fn work_ended(
        &mut self,
        now: Now,
        work: WorkId,
        result: Result<Payload, WorkFault>,
    ) {
        let result = result.map_err(clip);
        let Some(running) = self.home.works.get(work) else {
            self.call_ended(now, work, result);
            return;
        };
        if matches!(running.stage, Stage::Ended(_)) {
            // Its run timeout came first, and the log is told that.
            return;
        }
        let (task, token) = running.lease;
        if let Err(fault) = &result {
            let kept_until = running.given + PLACE_WITHIN;
            let waits = !fault.crowded || now.mono < kept_until;
            if let Some(pause) = fault.again_after.filter(|_pause| waits) {
                let until = now.mono + pause.max(AGAIN_MIN);
                self.home.works.pause(work, fault.clone(), until);
                return;
            }
            if fault.crowded {
                // Its agent is not to blame, and the task has not failed. If it went at once, it might be
                // back at once.
                let request = Request::GiveBack(task, token, fault.message.clone());
                self.home.works.set_ended(work, request);
                self.home.works.set_due(work, kept_until.max(now.mono));
                return;
            }
        }
        let took = now.mono.since(running.given);
        let agent = running.agent;
        self.home.residents.learn(agent, took, result.is_ok());
        self.supervise(now, (agent, Occasion::Task(task)), &result);
        let failed = |fault: WorkFault| Failure { error: fault.message, retry: fault.retry };
        let request = self.ended_with(task, token, result.map_err(failed));
        self.home.works.set_ended(work, request.clone());
        self.record_end(now, work, request);
    }

    /// What the log is told of an end: with this node's signature, where results are compared.
    pub(crate) fn ended_with(&self, task: TaskId, token: Token, found: Found) -> Request {
        if let Some(finding) = self.view.finding(task, token, &found) {
            let signed = finding::sign(&self.config.signer, task, finding, found.is_err());
            return Request::Vouch(task, token, found, signed.signature);
        }
        plain(task, token, found)
    }

    /// The same, where a worker outside says it. Of what is done in here its own agents have the word.
    pub(crate) fn ended_outside(&self, task: TaskId, token: Token, found: Found) -> Request {
        let agent = self.view.lease(task).and_then(|lease| self.view.agent(lease.agent));
        if agent.is_some_and(|agent| agent.spec.hosted) {
            plain(task, token, found)
        } else {
            self.ended_with(task, token, found)
        }
    }

    fn record_end(&mut self, now: Now, work: WorkId, request: Request) {
        let Some(running) = self.home.works.get(work) else { return };
        // A lease is of a task of this cluster.
        let group = self.config.layout.of_task(running.lease.0).unwrap_or(GroupId::SYSTEM);
        let errand = Errand::Door(Box::new(request));
        let leader = Target::Leader(group);
        self.begin(now, Origin::Own(Own::Finish(work)), leader, errand, OWN_WITHIN);
    }

    pub(crate) fn end_recorded(&mut self, now: Now, work: WorkId, result: Result<Done, Setback>) {
        match result {
            Ok(Done::Door(reply)) if *reply == Reply::Done => self.drop_task_work(work),
            Err(Setback::Refused(
                why @ (Refusal::Conflict(_) | Refusal::NotFound(_) | Refusal::Invalid(_)),
            )) => {
                // Fenced: the task was given to another meanwhile, or is no more.
                tracing::info!(%why, "the end of a piece of work was not recorded");
                self.drop_task_work(work);
            }
            Err(Setback::Refused(why @ Refusal::TooLarge { .. })) => {
                self.end_too_large(now, work, &why);
            }
            Ok(_) | Err(Setback::Refused(_) | Setback::NotLeader(_)) => {
                self.home.works.set_due(work, now.mono + RECORD_AGAIN);
                self.say_plainly(work);
            }
        }
    }

    /// A leader of an older program does not know that a task can be given back.
    fn say_plainly(&mut self, work: WorkId) {
        let stage = self.home.works.get(work).map(|running| running.stage.clone());
        if let Some(Stage::Ended(Request::GiveBack(task, token, error))) = stage {
            let failed = self.ended_with(task, token, Err(Failure { error, retry: true }));
            self.home.works.set_end(work, failed);
        }
    }

    /// The log will never take this end. A result that is too large is a failure of its agent; to
    /// let it go unsaid would leave the lease to be renewed with the agent's others.
    fn end_too_large(&mut self, now: Now, work: WorkId, why: &Refusal) {
        let stage = self.home.works.get(work).map(|running| running.stage.clone());
        tracing::error!(%why, "the end of a piece of work is too large to be recorded");
        if let Some(Stage::Ended(
            Request::Complete(task, token, _) | Request::Vouch(task, token, ..),
        )) = stage
        {
            let failure = Failure { error: why.to_string(), retry: false };
            let failed = self.ended_with(task, token, Err(failure));
            self.home.works.set_ended(work, failed.clone());
            self.record_end(now, work, failed);
        } else {
            self.drop_task_work(work);
        }
    }

    /// What ran too long ends, what its agent could not do is handed in again, and an end that could not
    /// be recorded is sent again.
    pub(crate) fn move_works_on(&mut self, now: Now) {
        while let Some(work) = self.home.works.take_due(now.mono) {
            let Some(running) = self.home.works.get(work) else { continue };
            let late = running.ends.is_some_and(|ends| ends <= now.mono);
            match running.stage.clone() {
                Stage::Ended(end) => self.record_end(now, work, end),
                Stage::Paused(why) if late => {
                    self.work_ended(now, work, Err(WorkFault { again_after: None, ..why }));
                }
                Stage::Paused(_why) => self.hand_in_again(work),
                Stage::InHand => {
                    self.effects.push_back(Effect::CancelWork(work));
                    let message = "the attempt ran longer than its run timeout".to_owned();
                    self.work_ended(now, work, Err(WorkFault::passing(message)));
                }
            }
        }
    }
}

/// What the log is told of an end that nobody signs.
fn plain(task: TaskId, token: Token, found: Found) -> Request {
    match found {
        Ok(result) => Request::Complete(task, token, result),
        Err(Failure { error, retry }) => Request::Fail(task, token, error, retry),
    }
}

/// A fault whose message is no longer than is kept: an agent's words may be of any length, and
/// beyond a frame's nobody would hear of the end.
fn clip(fault: WorkFault) -> WorkFault {
    WorkFault { message: clipped(fault.message, REASON_BYTES_MAX), ..fault }
}
