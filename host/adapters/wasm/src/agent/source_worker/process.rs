//! The core of an instance that serves many attempts, as the process of an external worker does.
//!
//! The instance takes its attempts from a [`Queue`] whenever its guest asks for news. So an instance
//! that is blocked gets none.

mod job;
mod queue;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_bridge::{Bridge, TryEvent};
use quorate_types::Time;
use quorate_types::rng::Rng;
use quorate_types::worker_stream::WorkRequest;
use quorate_worker::{Event, Fault, JobId, Worker};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep};

use self::job::Job;
pub(in crate::agent) use self::job::Outcome;
pub(in crate::agent) use self::queue::{Line, Queue, Subject, Waiting};
use crate::agent::node::work::AgentFault;
use crate::agent::running::output::Output;
use crate::agent::workflows::worker_core::{Answer, Core, Hosted, Node};

/// The time in which the handler of cancelled work must return, or lose its instance.
pub(in crate::agent) const CANCEL_GRACE: Duration = Duration::from_secs(5);

/// The time for which jobs run before they are asked to hand over, so that a short one never is.
const FIRST_CHECK_DELAY: Duration = Duration::from_millis(50);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The time that the answer to a job's own report gets after the node has seen the lease end.
const REPORT_WAIT: Duration = Duration::from_secs(1);
/// The attempts that one batch of news starts. If one of them blocks, the rest can go elsewhere.
const TAKEN_MAX: usize = 16;

impl Core for Bridge {
    fn worker(&mut self) -> &mut Worker {
        self.worker()
    }

    fn poll_transfer(&mut self, now: Time) -> Option<Event> {
        self.poll_transfer(now)
    }

    fn poll_timeout(&self) -> Time {
        self.poll_timeout()
    }

    fn on_timeout(&mut self, now: Time) {
        self.on_timeout(now);
    }
}

pub(in crate::agent) struct Process {
    pub(in crate::agent) core: Hosted<Bridge>,
    /// The capabilities whose attempts need an instance each.
    pub(in crate::agent) isolated: BTreeSet<String>,
    node: Node,
    /// Locked after the core, if both are.
    state: Mutex<State>,
}

struct State {
    /// The jobs of the core.
    jobs: BTreeMap<JobId, Entry>,
    /// The source of further attempts, for as long as the instance takes any.
    intake: Option<Arc<Queue>>,
    /// Whether the instance takes no more attempts, and goes once it has none.
    is_retired: bool,
    /// The attempts that the instance has taken since it was idle.
    taken: usize,
    nonces: Rng,
}

struct Entry {
    job: Arc<Job>,
    /// Taken once the attempt has its outcome, which it gets even if its handler never returns.
    outcome: Option<oneshot::Sender<Outcome>>,
    /// The time at which the job was first seen to have ended for the cluster.
    ended_at: Option<Instant>,
}

impl Entry {
    fn finish(&mut self, otherwise: impl FnOnce() -> AgentFault) {
        if let Some(sender) = self.outcome.take() {
            // The attempt may have been dropped.
            sender.send(self.job.finish().unwrap_or_else(|| Err(otherwise()))).ok();
        }
    }
}

/// An attempt that an instance has taken. Dropping it cancels the job.
pub(in crate::agent) struct Assigned {
    process: Arc<Process>,
    id: JobId,
    job: Arc<Job>,
    outcome: oneshot::Receiver<Outcome>,
}

impl Assigned {
    /// The reply of a call.
    pub(in crate::agent) fn output(&self) -> Option<Arc<Output>> {
        self.job.output.clone()
    }

    /// Whether nothing of the job runs any more, and its instance has survived it.
    pub(in crate::agent) fn has_returned(&self) -> bool {
        self.process.core.look(|bridge, _now| !bridge.worker().has_job(self.id))
    }

    /// Waits for the end of the job. If `wanted` closes first, calls `on_cancel` and cancels the job.
    pub(in crate::agent) async fn outcome(
        &mut self,
        mut wanted: watch::Receiver<()>,
        on_cancel: impl FnOnce(),
    ) -> Outcome {
        let cancel = async {
            wanted.changed().await.ok();

            // A suspension ends the lease too, and its handler must not take that for a cancel.
            if self.job.may_have_reported() {
                sleep(REPORT_WAIT).await;
            }
            on_cancel();
            self.process.cancel(self.id, &self.job);
            std::future::pending::<Infallible>().await
        };

        let stopping = |_closed| Err(AgentFault::Failed("the node is stopping".to_owned()));
        tokio::select! {
            biased;
            outcome = &mut self.outcome => outcome.unwrap_or_else(stopping),
            never = cancel => match never {},
        }
    }
}

impl Drop for Assigned {
    fn drop(&mut self) {
        if !self.job.is_finished() {
            self.process.cancel(self.id, &self.job);
        }
    }
}

impl Process {
    pub(in crate::agent) fn new(
        core: Hosted<Bridge>,
        isolated: BTreeSet<String>,
        node: Node,
        seed: u64,
    ) -> Self {
        let traces = Arc::clone(&node.traces);
        let observer = move |job, event: TryEvent<'_>| match event {
            TryEvent::Began { step, id, name } => traces.begin_try(job, step, id, name),
            TryEvent::Ended { step, error } => traces.end_try(job, step, error),
        };
        core.look(|bridge, _now| bridge.observe_tries(Box::new(observer)));

        let nonces = Rng::new(seed);
        let state =
            State { jobs: BTreeMap::new(), intake: None, is_retired: false, taken: 0, nonces };
        Self { core, isolated, node, state: Mutex::new(state) }
    }

    /// The jobs whose handlers may be running.
    pub(in crate::agent) fn job_count(&self) -> usize {
        self.state.lock().jobs.len()
    }

    /// Whether the instance must go once its jobs have ended.
    pub(in crate::agent) fn is_retired(&self) -> bool {
        self.state.lock().is_retired
    }

    /// Lets the running attempts finish, and takes no others.
    pub(in crate::agent) fn retire(&self) {
        let mut state = self.state.lock();
        state.is_retired = true;
        state.intake = None;
    }

    /// Whether the guest's memory and its last words may be those of more than one attempt.
    pub(in crate::agent) fn was_shared(&self) -> bool {
        self.state.lock().taken > 1
    }

    /// Gives an idle instance its first attempt. With an `intake`, the guest takes further ones from
    /// there until it finds the core idle.
    pub(in crate::agent) fn begin(self: &Arc<Self>, first: Waiting, intake: Option<Arc<Queue>>) {
        {
            let mut state = self.state.lock();
            state.taken = 0;
            state.intake = intake;
        }
        self.accept(first);
    }

    /// Takes the attempts that may share this instance.
    pub(in crate::agent) fn take_waiting(self: &Arc<Self>) {
        let Some(queue) = self.state.lock().intake.clone() else { return };
        for waiting in queue.take_shared(TAKEN_MAX) {
            self.accept(waiting);
        }
    }

    fn accept(self: &Arc<Self>, waiting: Waiting) {
        let subject = waiting.subject();
        let Waiting { work, lease, context, taken, .. } = waiting;
        let trace = work.trace;
        let job = Arc::new(Job::new(&self.node, subject));
        let (sender, outcome) = oneshot::channel();

        let id = self.core.with(|bridge, now| {
            let mut state = self.state.lock();
            let id = match lease {
                Some(grant) => bridge.worker().accept_task(now, grant),
                None => {
                    let span = context.and_then(|context| context.span);
                    let call = job::call_of(work, span, state.nonces.next_u64());
                    bridge.worker().accept_call(now, call)
                }
            };
            self.node.traces.begin_job(id, trace, context);

            let entry = Entry { job: Arc::clone(&job), outcome: Some(sender), ended_at: None };
            state.jobs.insert(id, entry);
            state.taken += 1;
            id
        });

        // If the attempt has just been cancelled, this drops it.
        taken.send(Ok(Assigned { process: Arc::clone(self), id, job, outcome })).ok();
    }

    fn cancel(&self, id: JobId, job: &Job) {
        job.on_cancelled();
        self.core.with(|bridge, now| {
            bridge.has_news(now);
            bridge.worker().cancel(now, id);
        });
    }

    /// Whether the core has neither a job nor news. The guest then returns, so it gets no more work.
    pub(in crate::agent) fn is_idle(&self) -> bool {
        let is_idle = self.core.with(is_idle);
        if is_idle {
            self.state.lock().intake = None;
        }
        is_idle
    }

    /// Waits until the guest has something to do.
    pub(in crate::agent) async fn ready(&self, takes_jobs: bool) {
        let is_ready = |bridge: &mut Bridge, now| bridge.has_news(now) || is_idle(bridge, now);
        let news = self.core.until(|bridge, now| is_ready(bridge, now).then_some(()));

        let intake = self.state.lock().intake.clone();
        let Some(queue) = intake.filter(|_queue| takes_jobs) else { return news.await };
        tokio::select! {
            biased;
            () = news => {}
            () = queue.has_shared() => {}
        }
    }

    /// Serves the core beside the guest. Returns once all that is left are handlers that have ignored
    /// the end of their work.
    pub(in crate::agent) async fn drive(&self) {
        let mut served = pin!(self.core.drive(&self.node, |job, request| self.serve(job, request)));
        let mut check = pin!(sleep(FIRST_CHECK_DELAY));

        loop {
            // The question about news lets the core act on its latest input.
            let has_lost_a_job = self.core.until(|bridge, now| {
                bridge.has_news(now);
                (bridge.worker().job_count() < self.job_count()).then_some(())
            });

            tokio::select! {
                biased;
                never = &mut served => match never {},
                () = has_lost_a_job => self.finish_ended(),
                () = &mut check => {
                    check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
                    if self.core.with(|bridge, _now| self.check_jobs(bridge.worker())) {
                        return;
                    }
                }
            }
        }
    }

    fn serve(&self, job: JobId, request: WorkRequest) -> Answer {
        // The core asks this for all its tasks at once.
        if matches!(request, WorkRequest::Cancelling(_)) {
            let answer = self.node.env.serve(request);
            return Box::pin(async { answer.await.map_err(Fault::Refused) });
        }

        let job = self.state.lock().jobs.get(&job).map(|entry| Arc::clone(&entry.job));
        match job {
            Some(job) => job.serve(request),
            None => Box::pin(ready(Err(Fault::Unusable("the job has ended".to_owned())))),
        }
    }

    /// Gives the outcome to each attempt whose job has left the core.
    pub(in crate::agent) fn finish_ended(&self) {
        self.core.with(|bridge, now| {
            bridge.has_news(now);
            let worker = bridge.worker();

            let mut state = self.state.lock();
            for (id, mut entry) in state.jobs.extract_if(.., |id, _entry| !worker.has_job(*id)) {
                self.node.traces.end_job(id);

                let job = Arc::clone(&entry.job);
                entry.finish(|| job.missing_outcome());
            }
        });
    }

    /// Retires the instance for a drain, or for a handler that outlasts its work. Returns whether only
    /// such handlers are left.
    fn check_jobs(&self, worker: &mut Worker) -> bool {
        let now = Instant::now();
        let is_draining = self.node.env.is_draining();
        let mut state = self.state.lock();

        let mut must_retire = false;
        for (id, entry) in &mut state.jobs {
            if worker.is_running(*id) {
                must_retire |= is_draining && entry.job.is_task();
                continue;
            }

            let is_stuck = now >= *entry.ended_at.get_or_insert(now) + CANCEL_GRACE;
            if is_stuck && entry.outcome.is_some() {
                self.node.log_error(entry.job.subject.task(), &stuck().to_string());
                entry.finish(stuck);
                must_retire = true;
            }
        }

        if must_retire {
            state.is_retired = true;
            state.intake = None;
            worker.hand_over();
        }
        !state.jobs.is_empty() && state.jobs.values().all(|entry| entry.outcome.is_none())
    }

    /// The attempts that have no outcome yet.
    pub(in crate::agent) fn unfinished(&self) -> Vec<Subject> {
        let state = self.state.lock();
        let unfinished = state.jobs.values().filter(|entry| entry.outcome.is_some());
        unfinished.map(|entry| entry.job.subject).collect()
    }

    /// Ends every attempt, because the instance is gone. A job's own outcome stands.
    pub(in crate::agent) fn abort(&self, fault_of: impl Fn(Subject) -> AgentFault) {
        let jobs = std::mem::take(&mut self.state.lock().jobs);
        for (id, mut entry) in jobs {
            self.node.traces.end_job(id);

            let subject = entry.job.subject;
            entry.finish(|| fault_of(subject));
        }
    }
}

fn is_idle(bridge: &mut Bridge, now: Time) -> bool {
    !bridge.has_news(now) && bridge.worker().job_count() == 0
}

pub(in crate::agent) fn stuck() -> AgentFault {
    AgentFault::Failed(format!(
        "the handler still ran {} s after its work had ended, so its instance is replaced",
        CANCEL_GRACE.as_secs()
    ))
}
