//! The instances of one version of a worker from source.
//!
//! Usually one instance serves all attempts. The pool adds another while the busy ones take no work,
//! and one for each attempt that must run alone.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_types::Payload;
use quorate_types::progress::{AgentUpdate, Listener, ReadPosition};
use quorate_types::span;
use quorate_types::view::LeaseGrant;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep};

use super::AgentInstance;
use super::worker::streamed;
use crate::agent::node::env::Level;
use crate::agent::node::work::{AgentFault, Work};
use crate::agent::running::host::AgentComponent;
use crate::agent::source_worker::process::{Line, Process, Queue, Subject, Waiting};

/// The time in which an instance must import the worker's code. A large package takes several seconds
/// on an idle machine.
pub const IMPORT_TIMEOUT_MS: u64 = 90_000;

/// The time for which the busy instances may take no work before an idle one joins them.
const WAKE_AFTER: Duration = Duration::from_millis(50);
/// Before a new instance starts, they get as long as the last start has taken, within these limits.
const START_AFTER_MIN: Duration = Duration::from_millis(250);
const START_AFTER_MAX: Duration = Duration::from_secs(2);

/// The instances that import the code at once. More would only delay the first.
const STARTS_MAX: usize = 4;

/// Work that has been in a lost instance, and has not returned since. That is about four times the
/// slots that a replica can have. The oldest is forgotten, and may then share an instance again.
const SUSPECTS_MAX: usize = 4_096;

/// Runs the attempts of one version on as few instances as possible.
pub struct WorkerPool {
    component: Arc<AgentComponent>,
    create: Box<dyn Fn() -> AgentInstance + Send + Sync>,
    /// Whether each attempt gets a new instance.
    is_fresh: bool,
    queue: Arc<Queue>,
    /// Locked before the queue, if both are.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    idle: Vec<AgentInstance>,
    /// The instances that are about to take their first attempt. Those that are `starting` are included.
    coming: usize,
    starting: usize,
    /// The instances that have attempts. Those that are `sharing` are included.
    busy: usize,
    sharing: usize,
    start_time: Duration,
    /// Whether a timer will call `dispatch`.
    is_watched: bool,
    suspects: VecDeque<Subject>,
}

impl WorkerPool {
    /// `create` returns a new agent of the component, which must import the core.
    pub fn new(
        component: Arc<AgentComponent>,
        create: impl Fn() -> AgentInstance + Send + Sync + 'static,
        is_fresh: bool,
    ) -> Arc<Self> {
        let create = Box::new(create);
        Arc::new(Self {
            component,
            create,
            is_fresh,
            queue: Arc::default(),
            state: Mutex::default(),
        })
    }

    /// Runs a call, or a task with its `lease`. `wanted` closes when the work is cancelled, and the
    /// handler then has some time to return. The result of a task is empty, because its end has been
    /// reported.
    pub async fn run(
        self: &Arc<Self>,
        work: Work,
        lease: Option<LeaseGrant>,
        (listener, position): (Listener, ReadPosition),
        mut wanted: watch::Receiver<()>,
    ) -> Result<Payload, AgentFault> {
        let (taken, mut assignment) = oneshot::channel();
        let context = span::current();
        let waiting = Waiting { work, lease, context, taken, queued_at: Instant::now() };
        let subject = waiting.subject();
        let line = if self.state.lock().suspects.contains(&subject) {
            Line::Suspect
        } else if self.is_fresh {
            Line::Isolated
        } else {
            Line::Shared
        };

        self.queue.push(waiting, line);
        self.dispatch();

        let mut assigned = tokio::select! {
            biased;
            Ok(assigned) = &mut assignment => assigned?,
            _closed = wanted.changed() => {
                drop(assignment);
                self.queue.remove_cancelled();
                return Ok(Payload::default());
            }
        };
        // The notification fails only if the node is stopping.
        listener(AgentUpdate::Started).ok();

        // A task that times out may be an endless loop, and its retry can come before that shows.
        let on_cancel = || self.state.lock().suspect(subject.task().map(Subject::Task).as_slice());
        let output = assigned.output();
        let outcome = assigned.outcome(wanted, on_cancel);
        let result = streamed(outcome, output, (listener, position)).await;

        if assigned.has_returned() {
            self.state.lock().suspects.retain(|suspect| *suspect != subject);
        }
        result
    }

    /// Returns the number of instances that have no attempt.
    pub fn idle_count(&self) -> usize {
        self.state.lock().idle.len()
    }

    /// Drops an instance that has no attempt. Returns whether there was one.
    pub fn evict_idle(&self) -> bool {
        let evicted = self.state.lock().idle.pop();
        evicted.is_some()
    }

    /// Finds instances for the attempts that no busy instance will take.
    fn dispatch(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let stalled_for = self.queue.stalled_for();

        // One crash can make a thousand suspects, whose instances must leave memory to other agents.
        let is_running_one = state.busy > state.sharing;
        let suspects_max =
            if self.component.may_keep_idle() { usize::MAX } else { usize::from(!is_running_one) };
        let alone_count =
            self.queue.count(Line::Isolated) + self.queue.count(Line::Suspect).min(suspects_max);

        loop {
            let stall_max = match (state.sharing, state.idle.is_empty()) {
                (0, _) => Duration::ZERO,
                (_, false) => WAKE_AFTER,
                (_, true) => state.start_time.clamp(START_AFTER_MIN, START_AFTER_MAX),
            };
            let is_stalled = stalled_for.is_some_and(|time| time >= stall_max);
            if state.coming >= alone_count + usize::from(is_stalled) {
                break;
            }

            let idle = state.idle.pop();
            if idle.is_none() && state.starting >= STARTS_MAX {
                break;
            }
            state.starting += usize::from(idle.is_none());
            state.coming += 1;
            drop(tokio::spawn(Arc::clone(self).employ(idle)));
        }

        if stalled_for.is_some() && state.sharing > 0 && !state.is_watched {
            state.is_watched = true;
            drop(tokio::spawn(Arc::clone(self).dispatch_later()));
        }
    }

    async fn dispatch_later(self: Arc<Self>) {
        sleep(WAKE_AFTER).await;
        self.state.lock().is_watched = false;
        self.dispatch();
    }

    /// Runs an idle or a new instance until it has no attempts.
    async fn employ(self: Arc<Self>, idle: Option<AgentInstance>) {
        let started = match idle {
            Some(agent) => Ok(agent),
            None => self.start().await,
        };
        let started = started.and_then(|agent| Ok((agent.process()?, agent)));

        match started {
            Ok((process, agent)) => self.serve(&process, agent).await,
            Err(fault) => self.on_start_failed(&fault),
        }
        self.dispatch();
    }

    async fn start(&self) -> Result<AgentInstance, AgentFault> {
        let began = Instant::now();
        let mut agent = (self.create)();
        let started = agent.ready(IMPORT_TIMEOUT_MS).await;

        let mut state = self.state.lock();
        state.starting -= 1;
        state.start_time = began.elapsed();

        match started {
            Ok(()) => Ok(agent),
            // An import can fail temporarily. Reporting a crash would restart the whole replica.
            Err(AgentFault::Start(reason)) => {
                agent.env.log(Level::Error, &AgentFault::Start(reason.clone()).to_string());
                Err(AgentFault::Failed(reason))
            }
            Err(fault) => Err(fault),
        }
    }

    /// The attempts that another instance may yet take keep waiting, except for the oldest.
    fn on_start_failed(&self, fault: &AgentFault) {
        let mut state = self.state.lock();
        state.coming -= 1;
        let count = if state.busy + state.coming > 0 { 1 } else { usize::MAX };

        for (waiting, _line) in std::iter::from_fn(|| self.queue.take_next(false)).take(count) {
            waiting.taken.send(Err(fault.clone())).ok();
        }
    }

    async fn serve(self: &Arc<Self>, process: &Arc<Process>, mut agent: AgentInstance) {
        self.queue.isolate(&process.isolated);
        let (first, is_shared) = {
            let mut state = self.state.lock();
            state.coming -= 1;
            let Some((first, line)) = self.queue.take_next(state.sharing == 0) else {
                return state.keep(agent);
            };

            let is_shared = line == Line::Shared;
            state.busy += 1;
            state.sharing += usize::from(is_shared);
            (first, is_shared)
        };

        process.begin(first, is_shared.then(|| Arc::clone(&self.queue)));
        self.dispatch();

        let crash = agent.serve(process).await;

        // An attempt's retry must find the pool up to date, so the attempts end last.
        let mut state = self.state.lock();
        state.busy -= 1;
        state.sharing -= usize::from(is_shared);
        if crash.is_some() {
            state.suspect(&process.unfinished());
        } else if !self.is_fresh {
            state.keep(agent);
        }
        drop(state);

        match crash {
            Some(crash) => process.abort(|subject| crash.fault_of(subject)),
            None => process.finish_ended(),
        }
    }
}

impl State {
    fn keep(&mut self, agent: AgentInstance) {
        if agent.is_running() && agent.component().may_keep_idle() {
            self.idle.push(agent);
        }
    }

    fn suspect(&mut self, subjects: &[Subject]) {
        self.suspects.retain(|known| !subjects.contains(known));
        self.suspects.extend(subjects);
        self.suspects.drain(..self.suspects.len().saturating_sub(SUSPECTS_MAX));
    }
}
