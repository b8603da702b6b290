//! Connects each `run_code` to its run. The core itself runs the steps that call the runner, and shows
//! the [`CodeRun`] the outcomes that the handler gets.

use std::collections::{BTreeMap, BTreeSet};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::worker_stream::{RunnerCall, WorkAnswer, WorkRequest};
use quorate_types::workflow::EntryKind;
use quorate_types::{TaskSpec, TraceId};

use super::operation::Request;
use super::{Delivery, OperationId, Order, Run, StepOptions, StepResult};
use crate::code::{Code, CodeRun, Inputs, Verdict};
use crate::context::Cx;
use crate::failure::{Failure, retry_command};
use crate::net::{Fault, Retry, Ticket};

/// The retries take 16 s, which outlasts the restart of a runner. The attempt fails after them.
const VERDICT_STEP: StepOptions = StepOptions {
    retries: 6,
    backoff: Duration::from_millis(250),
    is_interruptible: false,
    is_once: false,
};

/// A call of the runner that has no answer yet.
struct Asking {
    ticket: Ticket,
    inputs: Inputs,
}

pub(super) struct CodeSteps {
    namespace: String,
    trace: TraceId,
    /// The code that has begun and not ended, by the step of its latest verdict.
    runs: BTreeMap<OperationId, CodeRun>,
    /// The steps whose verdicts the code has yet to get.
    undelivered: BTreeSet<OperationId>,
    asking: BTreeMap<OperationId, Asking>,
}

impl CodeSteps {
    pub(super) fn new(spec: &TaskSpec) -> Self {
        Self {
            namespace: spec.namespace.clone(),
            trace: spec.trace,
            runs: BTreeMap::new(),
            undelivered: BTreeSet::new(),
            asking: BTreeMap::new(),
        }
    }

    pub(super) fn held_bytes(&self) -> usize {
        // A request in flight has a copy.
        self.runs.values().map(|run| 2 * run.held_bytes()).sum()
    }

    fn with_call(&mut self, entry: &str) -> Option<&mut CodeRun> {
        self.runs.values_mut().find_map(|run| run.has_entry(entry).then_some(run))
    }

    /// Any number of waits may deliver a verdict, and only the first counts.
    fn on_verdict(&mut self, step: OperationId, recorded: &[u8]) -> Result<(), Failure> {
        if self.undelivered.remove(&step)
            && let Some(mut run) = self.runs.remove(&step)
            && run.on_verdict(recorded)?
        {
            self.runs.insert(step, run);
        }
        Ok(())
    }
}

/// The handler's side.
impl Run {
    pub(super) fn ask_code(
        &mut self,
        name: String,
        code: Code,
        lock: Option<&str>,
    ) -> Result<OperationId, Failure> {
        let code_run = CodeRun::new(&name, code)?;
        self.ask_verdict(name, code_run, lock)
    }

    pub(super) fn ask_next_round(
        &mut self,
        name: String,
        lock: Option<&str>,
    ) -> Result<OperationId, Failure> {
        let CodeSteps { runs, undelivered, .. } = &mut self.code;
        let is_due = |step: &OperationId, run: &mut CodeRun| {
            !undelivered.contains(step) && run.is_next(&name) && run.is_round_over()
        };

        let Some((_earlier, code_run)) = runs.extract_if(.., is_due).next() else {
            return Err(Failure::needs_repair(format!("`{name}` follows no finished round")));
        };
        self.ask_verdict(name, code_run, lock)
    }

    fn ask_verdict(
        &mut self,
        name: String,
        code_run: CodeRun,
        lock: Option<&str>,
    ) -> Result<OperationId, Failure> {
        let step = self.scheduler.ask(name, Request::SharedStep(VERDICT_STEP), lock)?;
        self.scheduler.shared.own.insert(step);
        self.scheduler.deliver_from_journal(step);

        self.code.runs.insert(step, code_run);
        self.code.undelivered.insert(step);
        Ok(step)
    }

    /// No layer can run a tool whose call lacks its approval.
    pub(super) fn check_approval(&mut self, step: &str) -> Result<(), Failure> {
        if self.code.with_call(step).is_some_and(|run| !run.is_approved(step)) {
            return Err(Failure::needs_repair(format!("the call `{step}` is not approved")));
        }

        let outdated = self.code.runs.iter().find(|(_verdict, run)| run.predates_approval(step));
        let Some((verdict, _run)) = outdated.filter(|_run| self.entry(step).is_none()) else {
            return Ok(());
        };
        let command = retry_command(self.task, self.scheduler.name_of(*verdict));
        Err(Failure::needs_repair(format!(
            "the call `{step}` was recorded before its tool needed an approval; {command} asks \
             for one, and repeats the other calls of its round"
        )))
    }

    /// Fails a tool's step if the code could not get its result. After a check, asks for the approval.
    pub(super) fn admit_result(
        &mut self,
        step: OperationId,
        result: StepResult,
    ) -> Result<StepResult, Failure> {
        let name = self.scheduler.name_of(step);
        let Some(code_run) = self.code.with_call(name) else { return Ok(result) };

        if let Some(event) = code_run.approval_event(name) {
            // As an event of the try, it is stored once, together with the step.
            let origin = self.scheduler.current_try(step);
            origin.map_or(Ok(()), |id| self.emit(Some(id), event))?;
        } else {
            code_run.admit_result(name, &result.data)?;
        }

        self.scheduler.deliver_from_journal(step);
        Ok(result)
    }

    /// Shows the code the outcomes of a wait that has just ended.
    pub(super) fn on_delivered(&mut self, deliveries: &mut [Delivery]) {
        if self.code.runs.is_empty() {
            return;
        }

        for (operation, delivery) in self.scheduler.last_met.clone().into_iter().zip(deliveries) {
            let name = self.scheduler.name_of(operation);

            if self.scheduler.shared.own.contains(&operation) {
                if let Ok(Some(verdict)) = delivery
                    && let Err(defect) = self.code.on_verdict(operation, &verdict.data)
                {
                    *delivery = Err(defect);
                }
                continue;
            }

            let Some(code_run) = self.code.with_call(name) else { continue };
            let is_signal = self.scheduler.kind_of(operation) == Some(EntryKind::Signal);
            match delivery {
                Ok(Some(answer)) if is_signal => {
                    let is_approved = code_run.on_signal(name, &answer.data);
                    answer.data = Bytes::from(is_approved.to_string());
                }
                Ok(Some(result)) => code_run.on_step(name, Ok(&result.data)),
                Ok(None) => {}
                Err(failure) => {
                    code_run.on_step(name, Err(failure));
                    // The failure is now the code's, although its branch ends without a request.
                    self.scheduler.on_reaction();
                }
            }
        }
    }
}

/// The runner's side.
impl Run {
    pub(super) fn poll_runners(&mut self, cx: &mut Cx<'_>) {
        for order in std::mem::take(&mut self.scheduler.shared.own_orders) {
            let (Order::Try(step, _) | Order::Abort(step) | Order::Cancel(step)) = order;
            if let Some(earlier) = self.code.asking.remove(&step) {
                cx.cancel(earlier.ticket);
            }

            // A lease that is delivered twice lets another handler record the verdict first.
            match order {
                Order::Try(step, _id) if !self.code.undelivered.contains(&step) => {}
                Order::Try(step, _id) => self.call_runner(cx, step),
                Order::Abort(step) | Order::Cancel(step) => self.scheduler.on_try_cancelled(step),
            }
        }

        let steps: Vec<_> = self.code.asking.keys().copied().collect();
        for step in steps {
            if let Poll::Ready(answer) = cx.answer(self.code.asking[&step].ticket)
                && let Some(asking) = self.code.asking.remove(&step)
                && self.code.undelivered.contains(&step)
            {
                let verdict = self.verdict_on(cx, step, &asking.inputs, answer);
                self.record(step, verdict);
            }
        }
    }

    fn code_run_of(&self, step: OperationId) -> &CodeRun {
        let code_run = self.code.runs.get(&step);
        code_run.unwrap_or_else(|| unreachable!("code ends only with its recorded verdict"))
    }

    fn call_runner(&mut self, cx: &mut Cx<'_>, step: OperationId) {
        let code_run = self.code_run_of(step);
        let inputs = code_run.choose_inputs(cx.now, &mut cx.shared.rng);
        let request = match code_run.request(&inputs) {
            Ok(request) => request,
            Err(verdict) => return self.record(step, Ok(*verdict)),
        };

        let call = RunnerCall {
            task: self.task,
            token: self.token,
            namespace: self.code.namespace.clone(),
            trace: self.code.trace,
            language: code_run.language(),
            request,
        };
        let ticket = cx.send(WorkRequest::RunCode(Box::new(call)), Retry::ALWAYS);
        self.code.asking.insert(step, Asking { ticket, inputs });
    }

    fn verdict_on(
        &self,
        cx: &mut Cx<'_>,
        step: OperationId,
        inputs: &Inputs,
        answer: Result<WorkAnswer, Fault>,
    ) -> Result<Verdict, Failure> {
        let Ok(WorkAnswer::RunnerReply(reply)) = answer else {
            let fault = answer.err().unwrap_or_else(Fault::unexpected);
            return Err(fault.failure("cannot call the runner"));
        };

        let code_run = self.code_run_of(step);
        let reply = reply.as_deref().map_err(Box::as_ref);
        code_run.verdict_on(inputs, reply, &mut cx.shared.rng).map_err(|failure| {
            if failure.retry {
                return failure;
            }
            let command = retry_command(self.task, code_run.name());
            failure.with_advice(&format!("{command} starts the code over, and repeats its calls"))
        })
    }

    fn record(&mut self, step: OperationId, verdict: Result<Verdict, Failure>) {
        let outcome = verdict.map(|verdict| StepResult { data: verdict.encode(), types: None });
        self.end_try(step, outcome);
    }
}
