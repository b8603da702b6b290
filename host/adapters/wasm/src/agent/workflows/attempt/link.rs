//! The worker core of one attempt, and the task that drives it.
//!
//! The node records the result of a plugin's work itself. So the core's report of a result or a
//! failure stays here, as the attempt's [`Verdict`].

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_types::attestation::AttemptFailure;
use quorate_types::http::{DeferTask, PauseTask, ResultEffects};
use quorate_types::progress::Progress;
use quorate_types::view::LeaseGrant;
use quorate_types::worker_stream::{Finish, WorkAnswer, WorkRequest};
use quorate_types::{TaskId, Time};
use quorate_worker::{Event, Failure, Fault, Function, Functions, JobId, Log, Run, Worker};
use tokio::task::JoinSet;

use super::footprint::Footprint;
use crate::agent::node::env::{AgentEnv, Level};
use crate::agent::telemetry::console::SharedConsole;
use crate::agent::workflows::worker_core::{Answer, Clock, Core, Hosted, Node};

/// The delay of a task that leaves a stopping node, in which its leader learns of the stop.
const HANDOVER_DELAY_MS: u64 = 1_000;
/// The delay of a run that the cluster refuses to pause, as it does if the task compares results.
const UNPAUSED_DELAY_MS: u64 = 30_000;

/// The state and events of a result, or a failure.
pub(super) type Verdict = Result<Option<ResultEffects>, AttemptFailure>;

/// The core has ended the attempt.
pub(super) struct Ended;

pub(super) struct Link {
    core: Arc<Hosted<Layer>>,
    server: Arc<Server>,
    _driver: JoinSet<Infallible>,
}

/// A worker with one job.
struct Layer {
    worker: Worker,
    job: JobId,
    transfers: VecDeque<Event>,
    has_function_ended: bool,
}

/// Answers the core's requests.
pub(super) struct Server {
    pub(super) env: Arc<dyn AgentEnv>,
    pub(super) node: Arc<Node>,
    pub(super) console: SharedConsole,
    pub(super) memory: Mutex<Footprint>,
    pub(super) verdict: Mutex<Option<Verdict>>,
}

impl Link {
    pub(super) fn start(server: Server, grant: LeaseGrant, is_before_raise: bool) -> Self {
        let capability = grant.spec.capabilities.first().cloned().unwrap_or_default();
        let function = Function { raises_failures: true, ..Function::default() };
        // A version would add notes about events, which only a worker's own code can match.
        let functions =
            Functions::Named { served: BTreeMap::from([(capability, function)]), version: None };

        let clock = Clock::starting_at(server.env.now_ms());
        let now = clock.now();
        let mut worker = Worker::embedded(now, functions, grant.lease.token.0);
        let job = worker.accept_task(now, grant);

        let mut layer =
            Layer { worker, job, transfers: VecDeque::new(), has_function_ended: false };
        let Some(run) = layer.run(now) else {
            unreachable!("a job without an input starts at once")
        };
        run.make_sequential(is_before_raise);

        let core = Arc::new(Hosted::new(clock, layer));
        let server = Arc::new(server);
        let mut driver = JoinSet::new();
        driver.spawn(Arc::clone(&server).drive(Arc::clone(&core)));
        Self { core, server, _driver: driver }
    }

    /// Makes a request that does not block.
    pub(super) fn act<T>(&self, act: impl FnOnce(&mut Run) -> T) -> Result<T, Ended> {
        self.core.with(|layer, now| layer.run(now).map(act).ok_or(Ended))
    }

    /// Waits until `check` finds something. The core begins and delivers nothing meanwhile.
    pub(super) async fn wait<T>(
        &self,
        mut check: impl FnMut(&mut Run) -> Option<T>,
    ) -> Result<T, Ended> {
        let found = |layer: &mut Layer, now| {
            let mut look = || layer.run(now).map(&mut check).ok_or(Ended).transpose();
            // The first look may make a request that the core can answer by itself.
            look().or_else(look)
        };
        self.core.until(found).await
    }

    /// Like [`Self::wait`], but tells the core that the guest is blocked.
    pub(super) async fn block<T>(
        &self,
        mut check: impl FnMut(&mut Run) -> Option<T>,
    ) -> Result<T, Ended> {
        self.core.until(|layer, now| layer.poll_blocked(now, &mut check).transpose()).await
    }

    pub(super) fn report(&self, progress: Progress) {
        self.core.with(|layer, _now| {
            layer.worker.feed(layer.job).into_iter().for_each(|feed| feed.report(progress.clone()));
        });
    }

    pub(super) fn hand_over(&self) {
        self.core.with(|layer, _now| layer.worker.hand_over());
    }

    /// Returns false if the core has ended the attempt first.
    pub(super) fn on_returned(&self, outcome: Result<(), Failure>) -> bool {
        self.core.with(|layer, now| {
            let is_running = layer.run(now).is_some();
            if is_running {
                layer.has_function_ended = true;
                layer.worker.on_returned(now, layer.job, outcome.map(|()| Default::default()));
            }
            is_running
        })
    }

    /// Waits for the end of the attempt. Never returns if the core has ended the lease, because the
    /// node drops the work once it sees that.
    pub(super) async fn verdict(&self) -> Verdict {
        let has_ended = |layer: &mut Layer, now| {
            layer.settle(now);
            (!layer.worker.is_running(layer.job)).then_some(())
        };
        self.core.until(has_ended).await;

        let verdict = self.server.verdict.lock().clone();
        let Some(verdict) = verdict else {
            self.server.console.lock().flush();
            return std::future::pending().await;
        };
        verdict
    }
}

impl Layer {
    fn run(&mut self, now: Time) -> Option<&mut Run> {
        self.settle(now);
        self.worker.run(now, self.job)
    }

    fn poll_blocked<T>(
        &mut self,
        now: Time,
        check: &mut impl FnMut(&mut Run) -> Option<T>,
    ) -> Result<Option<T>, Ended> {
        let mut is_quiet = false;
        loop {
            is_quiet &= !self.settle(now);
            let run = self.worker.run(now, self.job).ok_or(Ended)?;

            if let Some(found) = check(run) {
                run.on_busy();
                return Ok(Some(found));
            }
            if is_quiet {
                return Ok(None);
            }

            run.on_quiet();
            is_quiet = true;
        }
    }

    /// Takes the core's events. Returns whether it has woken the function.
    fn settle(&mut self, now: Time) -> bool {
        let mut has_woken = false;

        while let Some(event) = self.worker.poll_event(now) {
            match event {
                Event::Wake(..) => has_woken = true,
                Event::Stop(job) => {
                    if !std::mem::replace(&mut self.has_function_ended, true) {
                        self.worker.on_stopped(now, job);
                    }
                }
                Event::Fetch(..) | Event::Store(..) => self.transfers.push_back(event),
                Event::Log(log) => log_warning(&log),
                Event::Start(_)
                | Event::Probe(_)
                | Event::Changed(_)
                | Event::CancelTransfer(_)
                | Event::Registered(_)
                | Event::Checked(..)
                | Event::Exited(_) => {}
            }
        }
        has_woken
    }
}

/// The guest's failures are in the agent's log already.
fn log_warning(Log { level, subject, message, reason }: &Log) {
    if *level == quorate_worker::Level::Warning {
        tracing::warn!(subject, reason, "{message}");
    }
}

impl Core for Layer {
    fn worker(&mut self) -> &mut Worker {
        &mut self.worker
    }

    fn poll_transfer(&mut self, now: Time) -> Option<Event> {
        self.settle(now);
        self.transfers.pop_front()
    }

    fn poll_timeout(&self) -> Time {
        self.worker.poll_timeout()
    }

    fn on_timeout(&mut self, now: Time) {
        self.worker.on_timeout(now);
    }
}

impl Server {
    async fn drive(self: Arc<Self>, core: Arc<Hosted<Layer>>) -> Infallible {
        core.drive(&self.node, |_job, request| self.serve(request)).await
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the node checks every other request")]
    fn serve(self: &Arc<Self>, request: WorkRequest) -> Answer {
        match request {
            WorkRequest::Finish(finish) => {
                let Finish { report, effects, .. } = *finish;
                let failure =
                    report.error.map(|error| AttemptFailure { error, retry: report.retry });

                *self.verdict.lock() = Some(failure.map_or(Ok(effects), Err));
                Box::pin(ready(Ok(WorkAnswer::Done)))
            }
            WorkRequest::Pause(task, pause) => Box::pin(Arc::clone(self).pause(task, pause)),
            WorkRequest::Defer(task, mut deferral) => {
                if self.env.journals().is_some_and(|journals| journals.is_stopping()) {
                    deferral.delay_ms = deferral.delay_ms.max(HANDOVER_DELAY_MS);
                }
                self.node.send(WorkRequest::Defer(task, deferral))
            }
            _ => Box::pin(Arc::clone(self).keep_answer(request)),
        }
    }

    async fn keep_answer(self: Arc<Self>, request: WorkRequest) -> Result<WorkAnswer, Fault> {
        let answer = self.node.send(request).await?;
        self.memory.lock().add(&answer).map_err(|_full| {
            Fault::Unusable("the node has no memory for this attempt's journal".to_owned())
        })?;
        Ok(answer)
    }

    /// Defers a run that the cluster refuses to pause. Failing it would lose its work.
    async fn pause(self: Arc<Self>, task: TaskId, pause: PauseTask) -> Result<WorkAnswer, Fault> {
        let reason = pause.reason.clone();
        let deferral =
            DeferTask { token: pause.token, delay_ms: UNPAUSED_DELAY_MS, reason: reason.clone() };
        let is_refused =
            |answer: &Result<_, Fault>| answer.as_ref().is_err_and(|it| !it.is_transient());

        self.console.lock().log(Level::Error, &format!("the run of task {task} pauses: {reason}"));
        let mut answer = self.node.send(WorkRequest::Pause(task, pause)).await;
        if is_refused(&answer) {
            answer = self.node.send(WorkRequest::Defer(task, deferral)).await;
        }

        if is_refused(&answer) {
            *self.verdict.lock() = Some(Err(AttemptFailure { error: reason, retry: false }));
        }
        answer
    }
}
