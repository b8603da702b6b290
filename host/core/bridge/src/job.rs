//! Checks the commands of one job, and passes them to its run or its feed.

mod answers;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_types::progress::Progress;
use quorate_types::session::check_state_key;
use quorate_types::text::clipped;
use quorate_types::worker_stream::NewTask;
use quorate_types::{Payload, Time};
use quorate_worker::{
    Ask, Failure, JobId, Need, OperationId, Run, StatePart, StepOptions, StepResult, TurnState,
    WaitId, Worker,
};

use self::answers::{Pending, Waiting};
use crate::batch::{Data, Outbox, Span};
use crate::command::{Command, Entry, Outcome, Read, RequestId, TryOutcome};
use crate::failure::Raised;
use crate::tries::TryObserver;

/// The name of a lock is only for a message.
const LOCK_BYTES_MAX: usize = 256;
/// The memory that an operation may take in each wait that lists it.
const LISTED_BYTES: usize = 512;
/// The same for a read of the state, before its answer has come.
const READ_BYTES: usize = 16 << 10;

/// The bridge's state, as one job uses it.
pub(crate) struct Cx<'a> {
    pub(crate) now: Time,
    pub(crate) id: JobId,
    pub(crate) worker: &'a mut Worker,
    pub(crate) outbox: &'a mut Outbox,
    pub(crate) observer: Option<&'a TryObserver>,
    /// The number of the batch that news is put into.
    pub(crate) next_batch: u64,
    /// The number of the last batch that the layer has seen.
    pub(crate) seen: u64,
    pub(crate) bytes_max: usize,
    /// The outbox has the news of all jobs, so it has all their limits.
    pub(crate) outbox_bytes_max: usize,
}

impl Cx<'_> {
    /// After the job's end nothing takes the error, so it only has to describe a call.
    fn run(&mut self) -> Result<&mut Run, Failure> {
        let reason = "only a task has a journal; submit this work as a task, instead of calling it";
        self.worker.run(self.now, self.id).ok_or_else(|| Failure::needs_repair(reason))
    }

    fn state(&mut self) -> Result<&mut TurnState, Failure> {
        let reason = "this job is no turn of a session; send its input to a session";
        self.run()?.state().ok_or_else(|| Failure::needs_repair(reason))
    }
}

#[derive(Default)]
pub(crate) struct Job {
    operations: usize,
    /// The steps that have had a try in this attempt, and whether it is still running.
    tried: BTreeMap<OperationId, bool>,
    waits: BTreeMap<WaitId, Waiting>,
    wait_ids: BTreeMap<RequestId, WaitId>,
    /// The requests that are answered outside the order of outcomes.
    pending: Vec<Pending>,
    /// The batch with the latest answer to a wait.
    answered_in: u64,
    /// The operations of the waits whose answers the layer may not have seen.
    on_their_way: BTreeMap<RequestId, Vec<OperationId>>,
    /// Whether the handler was quiet when the core answered it.
    may_be_overtaken: bool,
    /// Whether the handler has returned or the job has failed. Only its running tries count then.
    is_over: bool,
    /// The memory at its last measurement, and the size of the commands since.
    held_bytes: usize,
}

impl Job {
    pub(crate) fn on_command(
        &mut self,
        cx: &mut Cx<'_>,
        command: Command,
        data: &mut Data<'_>,
        bytes: usize,
    ) {
        if !cx.worker.is_running(cx.id) {
            return;
        }
        if self.answered_in <= cx.seen {
            self.on_their_way.clear();
        }

        self.held_bytes = self.held_bytes.saturating_add(bytes);
        let applied = self.apply(cx, command, data);
        if let Err(failure) = applied.and_then(|()| self.check_memory(cx)) {
            self.fail(cx, failure);
        }
    }

    fn apply(
        &mut self,
        cx: &mut Cx<'_>,
        command: Command,
        data: &mut Data<'_>,
    ) -> Result<(), Failure> {
        match command {
            Command::EndTry { step, outcome } => self.end_try(cx, step, outcome, data)?,
            Command::Emit { origin, data: span } if origin.is_some() || !self.is_over => {
                let event = self.read(span, data)?;
                // A try that the attempt has given up on may emit after its end.
                let refusal = cx.run()?.emit(origin, event).err();
                refusal.filter(|refusal| !refusal.is_retryable()).map_or(Ok(()), Err)?;
            }
            // A step that outlasts its handler may still use these.
            Command::Inspect { request, is_fresh } => {
                cx.run()?.prepare_inspection(is_fresh);
                self.ask_unordered(cx, Pending::Inspection(request));
            }
            Command::Read { request, part, is_ordered } => {
                self.read_state(cx, request, part, is_ordered)?;
            }
            Command::Fail(raised) => return Err(failure_of(cx, *raised)),
            _ if self.is_over => {}

            Command::Ask { name, entry, is_eager, lock } => {
                let ask = self.ask_of(entry, data)?;
                let lock = lock.map(|lock| clipped(lock, LOCK_BYTES_MAX));
                let run = self.go_on(cx)?;
                let operation = run.ask(name, ask, lock.as_deref())?;
                if is_eager {
                    run.make_eager(operation);
                }
                self.operations += 1;
            }
            Command::Wait { request, operations, is_race, keeps_failures, lock } => {
                let lock = lock.map(|lock| clipped(lock, LOCK_BYTES_MAX));
                let need = if is_race { Need::One } else { Need::All };
                let wait = self.wait(cx, request, operations, need, lock.as_deref())?;
                if keeps_failures {
                    cx.run()?.keep_failures_of(wait);
                }
            }
            Command::Abandon(request) => self.take_back(cx, request, true)?,
            Command::Withdraw(request) => self.take_back(cx, request, false)?,
            Command::SetAside(operation) => cx.run()?.set_aside(self.known(operation)?),
            Command::Observe(operation) => cx.run()?.observe(self.known(operation)?),
            Command::Quiet if self.answered_in > cx.seen => {}
            Command::Quiet => cx.run()?.on_quiet(),
            Command::Threads => cx.run()?.on_thread(),

            Command::Set { key, data: span } => {
                check_state_key(&key).map_err(Failure::invalid)?;
                let value = span.map(|span| self.read(span, data)).transpose()?;
                cx.state()?.change(&key, value);
            }
            Command::SetAppended { key, data: span } => {
                check_state_key(&key).map_err(Failure::invalid)?;
                let items = self.read(span, data)?;
                cx.state()?.set_appended(&key, items);
            }
            Command::Save(request) => {
                cx.state()?;
                cx.run()?.save();
                self.add_wait(cx, Waiting::Save(request), &[], Need::All, None)?;
            }

            Command::Output(span) => {
                let part = self.read(span, data)?;
                // This is no fault of a workflow method, so it must not pause a plain task.
                if let Some(Err(too_large)) = cx.worker.feed(cx.id).map(|feed| feed.append(&part)) {
                    self.finish(cx, Err(too_large));
                }
            }
            Command::AwaitSpace(request) => self.ask_unordered(cx, Pending::Space(request)),
            Command::Progress { done_ppm, note } => {
                if let Some(feed) = cx.worker.feed(cx.id) {
                    feed.report(Progress { done_ppm, note });
                }
            }
            Command::Return(outcome) => self.on_returned(cx, outcome, data)?,

            Command::Emit { .. } | Command::End => {
                unreachable!("an earlier arm or the bridge has it")
            }
            Command::Seen
            | Command::Drain
            | Command::GiveWay
            | Command::Metrics(_)
            | Command::Check { .. } => return Err(misuse("a command for the worker names a job")),
        }
        Ok(())
    }

    /// Ends the attempt once its running tries are recorded.
    fn fail(&mut self, cx: &mut Cx<'_>, failure: Failure) {
        self.is_over = true;
        match cx.run() {
            Ok(run) => run.fail(failure),
            Err(_is_call) => cx.worker.on_outcome(cx.now, cx.id, Err(failure)),
        }
    }

    fn on_returned(
        &mut self,
        cx: &mut Cx<'_>,
        outcome: Outcome,
        data: &mut Data<'_>,
    ) -> Result<(), Failure> {
        let outcome = match outcome {
            Outcome::Result(span) => Ok(self.read(span, data)?),
            Outcome::Failure(raised) => Err(failure_of(cx, *raised)),
        };
        self.finish(cx, outcome);
        Ok(())
    }

    fn finish(&mut self, cx: &mut Cx<'_>, outcome: Result<Bytes, Failure>) {
        if let Ok(run) = cx.run() {
            // The handler has not seen these failures, so its return must not record them.
            let unseen = self.on_their_way.values().flatten();
            unseen.for_each(|operation| run.set_aside(*operation));
            run.leave_waits();
        }

        self.is_over = true;
        self.waits.clear();
        self.wait_ids.clear();
        cx.worker.on_outcome(cx.now, cx.id, outcome);
    }

    /// The handler makes a request, so it is not quiet.
    fn go_on<'a>(&mut self, cx: &'a mut Cx<'_>) -> Result<&'a mut Run, Failure> {
        let is_overtaken = self.answered_in > cx.seen && std::mem::take(&mut self.may_be_overtaken);
        let run = cx.run()?;

        if is_overtaken {
            run.on_overtaken(&[]);
        }
        run.on_busy();
        Ok(run)
    }

    fn wait(
        &mut self,
        cx: &mut Cx<'_>,
        request: RequestId,
        operations: Vec<OperationId>,
        need: Need,
        lock: Option<&str>,
    ) -> Result<WaitId, Failure> {
        let mut listed = BTreeSet::new();
        let mut distinct = Vec::new();
        for operation in &operations {
            if listed.insert(self.known(*operation)?) {
                distinct.push(*operation);
            }
        }
        self.held_bytes = self.held_bytes.saturating_add(LISTED_BYTES * distinct.len());
        if need == Need::One && distinct.is_empty() {
            return Err(misuse("a race has no operation"));
        }

        self.add_wait(cx, Waiting::Outcomes { request, operations, need }, &distinct, need, lock)
    }

    fn add_wait(
        &mut self,
        cx: &mut Cx<'_>,
        waiting: Waiting,
        operations: &[OperationId],
        need: Need,
        lock: Option<&str>,
    ) -> Result<WaitId, Failure> {
        if self.wait_ids.contains_key(&waiting.request()) {
            return Err(misuse("two waits have one number"));
        }

        let wait = self.go_on(cx)?.wait(operations, need, lock);
        self.wait_ids.insert(waiting.request(), wait);
        self.waits.insert(wait, waiting);
        Ok(wait)
    }

    fn take_back(
        &mut self,
        cx: &mut Cx<'_>,
        request: RequestId,
        is_abandoned: bool,
    ) -> Result<(), Failure> {
        let is_overtaken = self.answered_in > cx.seen;
        let run = cx.run()?;
        run.on_busy();

        let operations = if let Some(wait) = self.wait_ids.remove(&request) {
            if is_abandoned {
                run.abandon(wait);
            } else {
                run.withdraw(wait);
            }
            self.waits.remove(&wait).map(Waiting::into_operations).unwrap_or_default()
        } else {
            let operations = self.on_their_way.remove(&request).unwrap_or_default();
            operations.iter().for_each(|operation| run.set_aside(*operation));
            operations
        };

        if is_abandoned && is_overtaken && !operations.is_empty() {
            run.on_overtaken(&operations);
        }
        Ok(())
    }

    fn end_try(
        &mut self,
        cx: &mut Cx<'_>,
        step: OperationId,
        outcome: TryOutcome,
        data: &mut Data<'_>,
    ) -> Result<(), Failure> {
        // The try may have crossed with its `abort_try`.
        if self.tried.get(&self.known(step)?) != Some(&true) {
            return Ok(());
        }
        self.tried.insert(step, false);
        cx.on_try_ended(step, &outcome);

        let outcome = match outcome {
            TryOutcome::Result { data: span, types } => {
                self.read(span, data).map(|data| StepResult { data, types })
            }
            TryOutcome::Failure(raised) => Err(failure_of(cx, *raised)),
            TryOutcome::Cancelled => return cx.run().map(|run| run.on_try_cancelled(step)),
        };
        cx.run()?.end_try(step, outcome);
        Ok(())
    }

    fn read_state(
        &mut self,
        cx: &mut Cx<'_>,
        request: RequestId,
        part: Read,
        is_ordered: bool,
    ) -> Result<(), Failure> {
        cx.state()?;
        if let Read::Value(key) | Read::Last(key, _) = &part {
            check_state_key(key).map_err(Failure::invalid)?;
        }
        let part = match part {
            Read::Value(key) => StatePart::Value(key),
            Read::Last(key, count) => StatePart::Last(key, count),
            Read::Keys => StatePart::Keys,
        };

        self.held_bytes = self.held_bytes.saturating_add(READ_BYTES);
        if !is_ordered {
            self.ask_unordered(cx, Pending::Read(request, part));
        } else if !self.is_over {
            cx.run()?.prepare_read(part.clone());
            self.add_wait(cx, Waiting::Read(request, part), &[], Need::All, None)?;
        }
        Ok(())
    }

    fn ask_of(&mut self, entry: Entry, data: &mut Data<'_>) -> Result<Ask, Failure> {
        let mut new_task = |task: serde_json::Value, input| {
            let input = Payload::Inline(self.read(input, data)?);
            Ok(NewTask { options: task.to_string(), input })
        };

        Ok(match entry {
            Entry::Step { retries, backoff_ms, is_interruptible, is_once } => {
                let default = StepOptions::default();
                let backoff = backoff_ms.map_or(default.backoff, Duration::from_millis);
                Ask::SharedStep(StepOptions { retries, backoff, is_interruptible, is_once })
            }
            Entry::Child { task, input, is_detached } => {
                Ask::Child { task: new_task(task, input)?, detached: is_detached }
            }
            Entry::Send { task, input } => Ask::Send(new_task(task, input)?),
            Entry::Signal { timeout_ms } => Ask::Signal(timeout_ms.map(Duration::from_millis)),
            Entry::Sleep(ms) => Ask::Sleep(Duration::from_millis(ms)),
            Entry::Dependency => Ask::Dependency,
            Entry::Patch => Ask::Patch,
            Entry::Code { input } => {
                let code = serde_json::from_slice(&self.read(input, data)?);
                Ask::Code(code.map_err(|defect| misuse(&format!("invalid code: {defect}")))?)
            }
            Entry::NextRound => Ask::NextRound,
        })
    }

    fn known(&self, operation: OperationId) -> Result<OperationId, Failure> {
        let is_known = operation < self.operations;
        is_known.then_some(operation).ok_or_else(|| misuse("it names an unknown operation"))
    }

    fn read(&mut self, span: Span, data: &mut Data<'_>) -> Result<Bytes, Failure> {
        let bytes = data.read(span).ok_or_else(|| misuse("its data lies outside the batch"))?;
        self.held_bytes = self.held_bytes.saturating_add(bytes.len());
        Ok(bytes)
    }

    /// Measuring visits the whole run, so it waits until the estimate has passed the limit by a part.
    fn check_memory(&mut self, cx: &mut Cx<'_>) -> Result<(), Failure> {
        if self.held_bytes > cx.bytes_max.saturating_add(cx.bytes_max / 16) {
            self.held_bytes = cx.worker.held_bytes(cx.id) + self.answers_held_bytes();
            if self.held_bytes > cx.bytes_max {
                return Err(self.on_too_large(cx));
            }
        }
        Ok(())
    }

    /// The outcomes of running tries would add to the memory, so they are not waited for.
    fn on_too_large(&mut self, cx: &mut Cx<'_>) -> Failure {
        self.tried.clear();
        if let Ok(run) = cx.run() {
            run.cancel_tries();
        }
        self.pending.clear();

        let limit = cx.bytes_max >> 20;
        Failure::needs_repair(format!(
            "the job makes its node hold more than {limit} MiB of requests, events and values; \
             await its work in smaller parts, and put large values into blobs"
        ))
    }
}

fn failure_of(cx: &mut Cx<'_>, raised: Raised) -> Failure {
    raised.into_failure(|operation| cx.run().ok()?.failure_of(operation).cloned())
}

fn misuse(defect: &str) -> Failure {
    Failure::needs_repair(format!("the worker core refuses a request of its library: {defect}"))
}
