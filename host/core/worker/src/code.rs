//! The logic of `run_code`, which runs a model's code in a runner, and its tool calls as steps.
//!
//! A runner is a pure function: the source and the earlier results go in, and the code's end or its
//! next calls come out. The core checks that answer, and records it as a [`Verdict`]. So a replay needs
//! no runner. A layer only follows the verdicts:
//!
//! 1. It asks for `Ask::Code`, and waits for the verdict. One without `next` is the result.
//! 2. For all the verdict's calls at once, it runs the tool as a step, and ignores the step's result or
//!    failure. A call that needs approval first has a step that fails if the arguments do not fit the
//!    tool, and then a signal. The call ends at that failure, or if the signal is `false`.
//! 3. It asks for `Ask::NextRound` under the name in `next`, and goes on as in 1.
//!
//! The core sees the signals and the steps' outcomes when it delivers them. With the name `plan`, the
//! journal has these entries:
//!
//! | Name | Entry |
//! |---|---|
//! | `plan` | The first verdict |
//! | `plan/3/check-refund` | The step that checks the arguments of call 3. The core adds the event that asks for the approval. |
//! | `plan/3/approve-refund-9f2c1e7a` | The signal that approves call 3 |
//! | `plan/3/refund` | The step of call 3 |
//! | `plan/round/1` | The verdict after the first round of calls |
//!
//! The end of a signal's name is random. A retry from an earlier step keeps the signals that have an
//! answer, and a session passes a signal to whichever turn is running, so a name that could be foreseen
//! might approve other arguments than were shown.

mod json;
mod runner;
mod spec;
#[cfg(test)]
mod tests;
mod verdict;

use bytes::Bytes;
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::problem::{INPUT_REFUSED, Problem, ProblemKind};
use quorate_types::rng::Rng;
use quorate_types::text::clipped;
use quorate_types::worker_stream::Language;
use quorate_types::{ErrorCode, Time};

pub use self::json::Json;
use self::runner::{Answer, Request, Requested, Round};
pub use self::spec::Code;
pub use self::verdict::{CodeError, ToolCall, Verdict};
use crate::failure::{Failure, WorkflowFailure};

const SOURCE_BYTES_MAX: usize = 256 << 10;
const CALLS_MAX: usize = 256;
const PRINTED_BYTES_MAX: usize = 64 << 10;
/// The source, the arguments and the results together, since each request to the runner has them all.
/// That also bounds what one `run_code` adds to its journal.
const HISTORY_BYTES_MAX: usize = CALL_BYTES_MAX;
/// A call's share of that apart from its values. It leaves space for the error of a large result.
const CALL_OVERHEAD_BYTES: usize = 384;
/// An approval is an event, which may have 64 KiB.
const APPROVAL_BYTES_MAX: usize = 48 << 10;
/// The text with which a tool or an approver tells the code of a failure. A longer one is cut.
const TOOL_ERROR_BYTES_MAX: usize = 2 << 10;

const HISTORY_LIMIT: &str = "the source, the arguments and the results may have 1 MiB in all";

/// A call of the current round, or of an earlier one.
struct Call {
    asked: ToolCall,
    is_approved: bool,
    /// The part of the history that the call's outcome takes, from the end of its function.
    outcome_bytes: usize,
    outcome: Option<Result<Json, String>>,
}

/// One `run_code` in one attempt.
pub(crate) struct CodeRun {
    name: String,
    code: Code,
    /// The step of the next verdict.
    next: String,
    /// The clock at the code's start, and then at the end of each round.
    clocks_ms: Vec<u64>,
    seed: String,
    /// The digest of the runner that gave the latest verdict.
    runner: Option<String>,
    /// The calls of each round. The last is the current one.
    rounds: Vec<Vec<Call>>,
    history_bytes: usize,
}

/// The clock and the seed of one try at a verdict.
pub(crate) struct Inputs {
    clock_ms: u64,
    seed: String,
}

impl CodeRun {
    pub(crate) fn new(name: &str, code: Code) -> Result<Self, Failure> {
        code.check(name).map_err(|defect| {
            let name = clipped(name.to_owned(), spec::NAME_BYTES_MAX);
            Failure::needs_repair(format!("the code `{name}` is invalid: {defect}"))
        })?;

        Ok(Self {
            name: name.to_owned(),
            next: name.to_owned(),
            clocks_ms: Vec::new(),
            seed: String::new(),
            runner: None,
            rounds: Vec::new(),
            history_bytes: code.request_bytes(),
            code,
        })
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) const fn language(&self) -> Language {
        self.code.language
    }

    pub(crate) const fn held_bytes(&self) -> usize {
        self.history_bytes
    }

    /// Whether this step records the next verdict.
    pub(crate) fn is_next(&self, step: &str) -> bool {
        self.next == step
    }

    fn current_calls(&self) -> &[Call] {
        self.rounds.last().map_or(&[], Vec::as_slice)
    }

    /// The call of the current round that has a step or a signal of this name.
    fn call_of(&mut self, entry: &str) -> Option<&mut Call> {
        if !entry.starts_with(&self.name) {
            return None;
        }

        let has_entry = |call: &ToolCall| {
            call.step == entry || call.is_check(entry) || call.signal.as_deref() == Some(entry)
        };
        self.rounds.last_mut()?.iter_mut().find(|call| has_entry(&call.asked))
    }

    /// Whether this is a step or the signal of a call in the current round.
    pub(crate) fn has_entry(&mut self, entry: &str) -> bool {
        self.call_of(entry).is_some()
    }
}

/// The tool calls.
impl CodeRun {
    /// Whether a call's step may begin.
    pub(crate) fn is_approved(&mut self, step: &str) -> bool {
        self.call_of(step).is_some_and(|call| call.is_approved || call.asked.is_check(step))
    }

    /// The event that asks for a call's approval, if this step has checked the call's arguments.
    pub(crate) fn approval_event(&mut self, step: &str) -> Option<Bytes> {
        self.call_of(step).filter(|call| call.asked.is_check(step))?.asked.approval_event()
    }

    /// Whether a call was recorded without a signal, by code in which its tool needed no approval.
    pub(crate) fn predates_approval(&self, step: &str) -> bool {
        let mut calls = self.current_calls().iter().map(|call| &call.asked);
        calls.any(|it| {
            it.step == step && it.signal.is_none() && self.code.approve.contains(&it.tool)
        })
    }

    pub(crate) fn is_round_over(&self) -> bool {
        self.current_calls().iter().all(|call| call.outcome.is_some())
    }

    /// Takes the value of a call's signal. Returns whether it approves the call.
    pub(crate) fn on_signal(&mut self, signal: &str, answer: &[u8]) -> bool {
        let reason = match serde_json::from_slice(answer) {
            Ok(serde_json::Value::Bool(true)) => {
                self.call_of(signal).into_iter().for_each(|call| call.is_approved = true);
                return true;
            }
            Ok(serde_json::Value::String(reason)) => reason,
            Ok(_is_no_text) => String::new(),
            Err(_is_plain_text) => String::from_utf8_lossy(answer).into_owned(),
        };

        let separator = if reason.is_empty() { "" } else { ": " };
        self.settle(signal, Err(format!("the call was not approved{separator}{reason}")));
        false
    }

    /// Checks a tool's result before it is recorded, and reserves its space.
    pub(crate) fn admit_result(&mut self, step: &str, result: &[u8]) -> Result<(), Failure> {
        let bytes = result.len();
        let defect = if self.history_bytes + bytes > HISTORY_BYTES_MAX {
            format!("has {bytes} bytes; {HISTORY_LIMIT}")
        } else if let Err(defect) = Json::parse(result) {
            format!("is not valid JSON: {defect}")
        } else {
            self.reserve(step, bytes);
            return Ok(());
        };

        Err(Failure::permanent(format!("the tool has run, but its result {defect}")))
    }

    /// Takes the outcome of a call's step, which is the same in every attempt.
    pub(crate) fn on_step(&mut self, step: &str, outcome: Result<&[u8], &Failure>) {
        let Some(call) = self.call_of(step) else { return };
        let tool = &call.asked.tool;

        let outcome = match outcome {
            Ok(_) if call.asked.is_check(step) => return,
            // An operator may have supplied the result.
            Ok(result) => Json::parse(result)
                .map_err(|defect| format!("the tool's result is not valid JSON: {defect}")),
            Err(failure) => {
                let Some(WorkflowFailure::Step { message, .. }) = failure.workflow_failure() else {
                    return;
                };
                // Any other error may quote a password, or another customer's data.
                Err(if failure.is_permanent() {
                    message.strip_prefix("PermanentError: ").unwrap_or(message).to_owned()
                } else {
                    format!("the tool `{tool}` failed")
                })
            }
        };
        self.settle(step, outcome);
    }

    fn settle(&mut self, entry: &str, outcome: Result<Json, String>) {
        let outcome = outcome.map_err(|error| clipped(error, TOOL_ERROR_BYTES_MAX));
        self.reserve(entry, outcome.as_ref().map_or_else(String::len, Json::len));

        if let Some(call) = self.call_of(entry) {
            call.outcome = Some(outcome);
        }
    }

    fn reserve(&mut self, entry: &str, bytes: usize) {
        let Some(call) = self.call_of(entry) else { return };
        let earlier = std::mem::replace(&mut call.outcome_bytes, bytes);
        self.history_bytes = self.history_bytes - earlier + bytes;
    }
}

/// The verdicts.
impl CodeRun {
    pub(crate) fn choose_inputs(&self, now: Time, rng: &mut Rng) -> Inputs {
        let Some(latest_ms) = self.clocks_ms.last() else {
            return Inputs { clock_ms: now.as_millis(), seed: format!("{:016x}", rng.next_u64()) };
        };

        // The earlier rounds may have run on a machine whose clock is ahead.
        Inputs { clock_ms: now.as_millis().max(*latest_ms), seed: self.seed.clone() }
    }

    /// The request for the runner, or the verdict if a limit rules that out.
    pub(crate) fn request(&self, inputs: &Inputs) -> Result<Bytes, Box<Verdict>> {
        assert!(self.is_round_over(), "the runner gets the outcomes of all calls");
        let limit = |message| Box::new(Verdict::of_error(inputs, CodeError::limit(message)));

        let source = &self.code.source;
        if source.len() > SOURCE_BYTES_MAX {
            let bytes = source.len();
            return Err(limit(format!("the source has {bytes} bytes; the limit is 256 KiB")));
        }

        let mut clocks_ms = self.clocks_ms.iter().copied().chain([inputs.clock_ms]);
        let clock_ms = clocks_ms.next().unwrap_or(inputs.clock_ms);
        let rounds = clocks_ms.zip(&self.rounds).map(|(at_ms, calls)| Round::of(at_ms, calls));

        let tools = &self.code.tools;
        let request =
            Request { source, tools, clock_ms, seed: &inputs.seed, rounds: rounds.collect() };
        let request = json::encode(&request);
        if request.len() > HISTORY_BYTES_MAX {
            return Err(limit(HISTORY_LIMIT.to_owned()));
        }
        Ok(request)
    }

    /// Turns the outcome of the runner's call into the verdict to record, or into the step's failure.
    pub(crate) fn verdict_on(
        &self,
        inputs: &Inputs,
        reply: Result<&[u8], &Problem>,
        rng: &mut Rng,
    ) -> Result<Verdict, Failure> {
        let reply = match reply {
            Ok(reply) => reply,
            Err(problem) => return Ok(Verdict::of_error(inputs, self.limit_in(problem)?)),
        };

        // The code can tamper with its runner, and must not be able to stop the run that way.
        let mut answer = match Answer::parse(reply) {
            Ok(answer) => answer,
            Err(defect) => return Ok(Verdict::of_error(inputs, CodeError::invalid(&defect))),
        };
        if let Some(reason) = answer.mismatch.as_ref().filter(|_reason| !self.rounds.is_empty()) {
            return Err(self.mismatch(reason, &answer.runner));
        }

        let mut verdict = Verdict::new(inputs);
        verdict.runner = Some(std::mem::take(&mut answer.runner));
        verdict.printed = std::mem::take(&mut answer.printed);

        let filled = if verdict.printed.len() > PRINTED_BYTES_MAX {
            verdict.printed = clipped(verdict.printed, PRINTED_BYTES_MAX);
            Err(CodeError::limit("the code has printed more than the limit of 64 KiB".to_owned()))
        } else {
            self.fill(&mut verdict, answer, rng)
        };
        verdict.error = filled.err();
        Ok(verdict)
    }

    /// The node blames the input only for a trap or an exhausted limit. All else may pass.
    fn limit_in(&self, problem: &Problem) -> Result<CodeError, Failure> {
        let detail = &problem.detail;
        let language = self.code.language.name();

        if problem.code() == ErrorCode::InputRefused {
            let limit = detail.split_once(INPUT_REFUSED).map_or(&**detail, |(_start, rest)| rest);
            Ok(CodeError::limit(limit.to_owned()))
        } else if problem.kind == ProblemKind::NotFound {
            Err(Failure::retryable(format!(
                "the namespace has no runner for {language}; install it with `quorate agent \
                 install-runner {language}`"
            )))
        } else {
            Err(Failure::retryable(format!("the runner for {language} has not answered: {detail}")))
        }
    }

    fn mismatch(&self, reason: &str, runner: &str) -> Failure {
        let reason = clipped(reason.to_owned(), TOOL_ERROR_BYTES_MAX);
        let cause = match self.runner.as_deref().filter(|earlier| *earlier != runner) {
            Some(earlier) => format!("the runner has changed from {earlier} to {runner}"),
            None => "its source has changed, or it is not deterministic".to_owned(),
        };
        Failure::needs_repair(format!(
            "the code no longer makes its recorded calls: {reason}; {cause}"
        ))
    }

    fn fill(&self, verdict: &mut Verdict, answer: Answer, rng: &mut Rng) -> Result<(), CodeError> {
        match (answer.value, answer.error, answer.calls, answer.mismatch) {
            (Some(value), None, None, None) => verdict.value = Some(value),
            (None, Some(error), None, None) => return Err(error.into()),
            (None, None, Some(calls), None) if !calls.is_empty() => {
                verdict.calls = self.admit_calls(calls, rng)?;
                verdict.next = Some(format!("{}/round/{}", self.name, self.rounds.len() + 1));
                // The last verdict has all of it.
                verdict.printed.clear();
            }
            _ => return Err(CodeError::invalid("it must have one of a value, an error and calls")),
        }
        Ok(())
    }

    /// No call of a round is made unless all may be.
    fn admit_calls(
        &self,
        requested: Vec<Requested>,
        rng: &mut Rng,
    ) -> Result<Vec<ToolCall>, CodeError> {
        if self.rounds.iter().map(Vec::len).sum::<usize>() + requested.len() > CALLS_MAX {
            let message = format!("the code has exceeded the limit of {CALLS_MAX} tool calls");
            return Err(CodeError::limit(message));
        }

        let mut latest = self.current_calls().last().map(|call| call.asked.call);
        let mut calls = Vec::new();
        for call in requested {
            if latest.replace(call.call).is_some_and(|earlier| earlier >= call.call) {
                return Err(CodeError::invalid("the numbers of its calls do not increase"));
            }
            calls.push(self.admit_call(call, rng)?);
        }

        if self.history_bytes + calls.iter().map(call_bytes).sum::<usize>() > HISTORY_BYTES_MAX {
            return Err(CodeError::limit(HISTORY_LIMIT.to_owned()));
        }
        Ok(calls)
    }

    fn admit_call(&self, requested: Requested, rng: &mut Rng) -> Result<ToolCall, CodeError> {
        let Requested { call, tool, arguments, keywords } = requested;
        if !self.code.tools.contains(&tool) {
            let tool = clipped(tool, spec::TOOL_BYTES_MAX);
            return Err(CodeError::invalid(&format!("`{tool}` is not one of the code's tools")));
        }
        if !arguments.is_array() || !keywords.is_object() {
            return Err(CodeError::invalid(
                "`arguments` must be an array, and `keywords` an object",
            ));
        }

        let name = &self.name;
        let needs_approval = self.code.approve.contains(&tool);

        // An approver must be able to see all that the approval covers.
        if needs_approval && arguments.len() + keywords.len() > APPROVAL_BYTES_MAX {
            let limit = "the arguments of a call that needs approval may have 48 KiB";
            return Err(CodeError::limit(limit.to_owned()));
        }

        let check = needs_approval.then(|| format!("{name}/{call}/check-{tool}"));
        let signal = needs_approval
            .then(|| format!("{name}/{call}/approve-{tool}-{:08x}", rng.next_u64() >> 32));

        let step = format!("{name}/{call}/{tool}");
        let once = self.code.once.contains(&tool);
        Ok(ToolCall { tool, arguments, keywords, call, check, signal, step, once })
    }

    /// Takes a recorded verdict. Returns whether another follows.
    pub(crate) fn on_verdict(&mut self, recorded: &[u8]) -> Result<bool, Failure> {
        let verdict: Verdict = serde_json::from_slice(recorded).map_err(|defect| {
            let step = &self.next;
            Failure::needs_repair(format!(
                "the step `{step}` is no verdict of `run_code`: {defect}"
            ))
        })?;
        let Some(next) = verdict.next else { return Ok(false) };

        self.next = next;
        self.clocks_ms.push(verdict.clock_ms);
        self.seed = verdict.seed;
        self.runner = verdict.runner;
        self.history_bytes += verdict.calls.iter().map(call_bytes).sum::<usize>();

        let open = |asked: ToolCall| {
            let is_approved = asked.signal.is_none();
            Call { asked, is_approved, outcome_bytes: 0, outcome: None }
        };
        self.rounds.push(verdict.calls.into_iter().map(open).collect());
        Ok(true)
    }
}

fn call_bytes(call: &ToolCall) -> usize {
    CALL_OVERHEAD_BYTES + call.argument_bytes()
}
