//! Keeps a worker registered, and takes it through its drain to its exit.

mod credits;

use std::task::Poll;
use std::time::Duration;

use quorate_types::Time;
use quorate_types::http::{Registered, Registration};
use quorate_types::routing::{AgentProfile, Metrics};
use quorate_types::worker_stream::{WorkAnswer, WorkRequest};

use self::credits::Credits;
use crate::context::Cx;
use crate::drain::HANDOVER_INTERVAL;
use crate::event::{Event, Level};
use crate::jobs::Jobs;
use crate::net::{ChannelId, Fault, RETRY_PAUSE, Retry, Ticket};

/// The longest pause between registrations that end before their first credits do.
const REGISTER_PAUSE_MAX: Duration = Duration::from_secs(8);
/// The time for which a drain waits for the last credits to end, in case their node is silent.
const LAST_CREDITS_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that cancelled functions get to stop before the worker leaves.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for deregistering. The cluster recovers the tasks of a worker that gives up.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(4);
/// The time between the reports of a drain's progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// The running jobs that such a report names.
const NAMES_MAX: usize = 5;

/// The agent that a worker is to the cluster.
#[derive(Clone, Debug)]
pub struct Service {
    /// Its name, capabilities and slots.
    pub registration: Registration,
    /// Its labels and weight.
    pub profile: AgentProfile,
    /// The time that running jobs get to finish after the first stop.
    pub drain_timeout: Duration,
}

#[derive(Clone, Copy)]
enum Phase {
    /// The worker registers at this time.
    Unregistered(Time),
    Registering(Ticket),
    Serving,
    /// The registration has ended. Registering again could replace a newer worker of this name,
    /// which would then do the same.
    FindingReplacement(Ticket),
    Draining {
        since: Time,
        report_at: Time,
    },
    /// The cancelled functions have until then to stop.
    Stopping(Time),
    Deregistering(Ticket, Time),
    Exited,
}

pub(crate) struct Agent {
    service: Service,
    phase: Phase,
    /// The registration, unless it is known to have ended.
    registered: Option<Registered>,
    credits: Credits,
    /// The start of the idempotency keys of registrations, and the number of those so far.
    key: (u128, u64),
    register_pause: Duration,
    stops: u32,
    /// Whether the worker drains although nobody has stopped it.
    gives_way: bool,
    /// The error with which the worker exits.
    failure: Option<Fault>,
    metrics: Option<Ticket>,
    /// The reason why the last report of metrics has failed.
    metrics_fault: Option<Fault>,
}

impl Agent {
    pub(crate) fn new(now: Time, service: Service, unique: u128) -> Self {
        Self {
            credits: Credits::new(service.registration.slots),
            service,
            phase: Phase::Unregistered(now),
            registered: None,
            key: (unique, 0),
            register_pause: RETRY_PAUSE,
            stops: 0,
            gives_way: false,
            failure: None,
            metrics: None,
            metrics_fault: None,
        }
    }

    /// The registration for which work is accepted.
    pub(crate) fn accepting(&self) -> Option<Registered> {
        self.registered
            .filter(|_agent| matches!(self.phase, Phase::Serving | Phase::Draining { .. }))
    }

    pub(crate) const fn has_exited(&self) -> bool {
        matches!(self.phase, Phase::Exited)
    }

    pub(crate) const fn on_stop(&mut self) {
        self.stops = self.stops.saturating_add(1);
    }

    pub(crate) const fn give_way(&mut self) {
        self.gives_way = true;
    }

    const fn is_leaving(&self) -> bool {
        self.stops > 0 || self.gives_way
    }

    pub(crate) const fn set_available(&mut self, is_available: bool) {
        self.credits.is_available = is_available;
    }

    /// Whether a result may ask for the next task.
    pub(crate) const fn takes_refills(&self) -> bool {
        self.credits.is_unlimited()
    }

    /// Whether the end of a job may let the worker go on.
    pub(crate) const fn awaits_jobs(&self) -> bool {
        !matches!(self.phase, Phase::Serving) || !self.credits.is_unlimited()
    }

    /// Skips a report while the previous one has no answer.
    pub(crate) fn report_metrics(&mut self, cx: &mut Cx<'_>, metrics: Metrics) {
        if let Some(agent) = self.accepting().filter(|_agent| self.metrics.is_none()) {
            self.metrics = Some(cx.send(WorkRequest::Metrics(agent, metrics), Retry::Never));
        }
    }

    /// No node will ever accept this worker.
    pub(crate) fn on_fatal(&mut self, cx: &mut Cx<'_>, jobs: &mut Jobs, fault: &Fault) {
        self.registered = None;
        if !self.is_leaving() {
            self.failure.get_or_insert_with(|| fault.clone());
        }

        match self.phase {
            Phase::Stopping(_) | Phase::Exited => {}
            Phase::Deregistering(..) => self.phase = self.exit(cx),
            Phase::Unregistered(_)
            | Phase::Registering(_)
            | Phase::Serving
            | Phase::FindingReplacement(_)
            | Phase::Draining { .. } => self.phase = self.stop(cx, jobs),
        }
    }

    /// `home` names the route to the worker's node.
    pub(crate) fn poll(&mut self, cx: &mut Cx<'_>, jobs: &mut Jobs, home: Option<ChannelId>) {
        self.receive_metrics(cx);
        while let Some(next) = self.next_phase(cx, jobs, home) {
            self.phase = next;
        }
    }

    fn next_phase(
        &mut self,
        cx: &mut Cx<'_>,
        jobs: &mut Jobs,
        home: Option<ChannelId>,
    ) -> Option<Phase> {
        match self.phase {
            Phase::Unregistered(_) | Phase::Registering(_) if self.is_leaving() => {
                Some(self.stop(cx, jobs))
            }
            Phase::Serving | Phase::FindingReplacement(_) if self.is_leaving() => {
                Some(self.begin_drain(cx, jobs))
            }
            Phase::Unregistered(at) => cx.is_due(at).then(|| self.register(cx)),
            Phase::Registering(ticket) => {
                let Poll::Ready(answer) = cx.answer(ticket) else { return None };
                Some(self.on_registered(cx, jobs, answer))
            }
            Phase::Serving => {
                let fault = self.poll_credits(cx, jobs, home).err()?;
                Some(self.on_credits_refused(cx, jobs, fault))
            }
            Phase::FindingReplacement(ticket) => {
                let Poll::Ready(answer) = cx.answer(ticket) else { return None };
                Some(self.on_registration_ended(cx, jobs, answer == Ok(WorkAnswer::Found(true))))
            }
            Phase::Draining { since, report_at } => self.drain(cx, jobs, home, since, report_at),
            Phase::Stopping(deadline) => {
                (jobs.is_empty() || cx.is_due(deadline)).then(|| self.leave(cx))
            }
            Phase::Deregistering(ticket, deadline) => {
                let fault = match cx.answer(ticket) {
                    Poll::Ready(answer) => answer.err(),
                    Poll::Pending if cx.is_due(deadline) => {
                        Some(Fault::Lost("no node has answered".to_owned()))
                    }
                    Poll::Pending => return None,
                };
                if let Some(fault) = fault {
                    cx.shared.log(Level::Warning, "worker", "cannot deregister", fault);
                }
                Some(self.exit(cx))
            }
            Phase::Exited => None,
        }
    }

    fn register(&mut self, cx: &mut Cx<'_>) -> Phase {
        self.key.1 += 1;
        let (unique, count) = self.key;
        let mut profile = self.service.profile.clone();
        cx.shared.functions.describe(&mut profile);

        let request = WorkRequest::Register {
            key: format!("{unique:032x}-{count}"),
            registration: Box::new(self.service.registration.clone()),
            profile: Box::new(profile),
        };
        Phase::Registering(cx.send(request, Retry::ALWAYS))
    }

    fn on_registered(
        &mut self,
        cx: &mut Cx<'_>,
        jobs: &mut Jobs,
        answer: Result<WorkAnswer, Fault>,
    ) -> Phase {
        let Ok(WorkAnswer::Registered(agent)) = answer else {
            self.failure = Some(answer.err().unwrap_or_else(Fault::unexpected));
            return self.stop(cx, jobs);
        };

        self.registered = Some(agent);
        cx.emit(Event::Registered(agent));
        Phase::Serving
    }

    fn poll_credits(
        &mut self,
        cx: &mut Cx<'_>,
        jobs: &Jobs,
        home: Option<ChannelId>,
    ) -> Result<(), Fault> {
        let Some(agent) = self.registered else { return Ok(()) };

        let polled = self.credits.poll(cx, jobs, agent, home);
        if self.credits.take_success() {
            self.register_pause = RETRY_PAUSE;
        }
        polled
    }

    fn on_credits_refused(&mut self, cx: &mut Cx<'_>, jobs: &mut Jobs, fault: Fault) -> Phase {
        self.credits.cancel(cx);
        let Some(agent) = self.registered.take_if(|_agent| fault.has_ended()) else {
            self.failure = Some(fault);
            return self.stop(cx, jobs);
        };

        cx.shared.log(Level::Info, "worker", "the registration has ended", fault);
        let request = WorkRequest::FindReplacement(agent, self.service.registration.name.clone());
        Phase::FindingReplacement(cx.send(request, Retry::ALWAYS))
    }

    fn on_registration_ended(
        &mut self,
        cx: &mut Cx<'_>,
        jobs: &mut Jobs,
        is_replaced: bool,
    ) -> Phase {
        let name = &self.service.registration.name;
        if is_replaced {
            let reason = "another worker has registered with this name; give each its own";
            cx.shared.log(Level::Report, name, "replaced, and stopping", reason);
            return self.begin_drain(cx, jobs);
        }

        cx.shared.log(Level::Warning, name, "registering again", "the registration has ended");
        jobs.end_all(cx);
        // Whatever has ended the registration may do so again at once.
        let pause = self.register_pause;
        self.register_pause = REGISTER_PAUSE_MAX.min(2 * pause);
        Phase::Unregistered(cx.now + pause)
    }

    fn begin_drain(&self, cx: &mut Cx<'_>, jobs: &Jobs) -> Phase {
        cx.shared.drain.begin(cx.now, self.service.drain_timeout);
        if self.gives_way {
            cx.shared.drain.give_way();
        }
        cx.shared.dirty.extend(jobs.ids());
        Phase::Draining { since: cx.now, report_at: cx.now }
    }

    /// Waits for the running jobs, and for those that the last credits still deliver.
    fn drain(
        &mut self,
        cx: &mut Cx<'_>,
        jobs: &mut Jobs,
        home: Option<ChannelId>,
        since: Time,
        report_at: Time,
    ) -> Option<Phase> {
        if self.poll_credits(cx, jobs, home).is_err() {
            self.credits.cancel(cx);
            self.registered = None;
        }
        if let Some(agent) = self.registered {
            cx.shared.drain.look_up_successors(cx.now, &mut cx.shared.requests, agent);
        }

        let may_get_work = self.credits.may_deliver() && !cx.is_due(since + LAST_CREDITS_TIMEOUT);
        let is_drained = jobs.running() == 0 && !may_get_work;
        if is_drained || self.stops > 1 || has_timed_out(cx, jobs) {
            return Some(self.stop(cx, jobs));
        }

        cx.is_due(cx.now + HANDOVER_INTERVAL);
        if jobs.running() == 0 || !cx.is_due(report_at) {
            return None;
        }
        let seconds_left = cx.shared.drain.time_left(cx.now).as_secs();
        let some = jobs.running_names().take(NAMES_MAX).collect::<Vec<_>>().join(", ");
        let left = format!("{} running, for at most {seconds_left} s more: {some}", jobs.running());
        cx.shared.log(Level::Report, "worker", "draining; another signal stops at once", left);
        Some(Phase::Draining { since, report_at: cx.now + PROGRESS_INTERVAL })
    }

    /// Cancels the remaining jobs.
    fn stop(&mut self, cx: &mut Cx<'_>, jobs: &mut Jobs) -> Phase {
        self.credits.cancel(cx);
        jobs.end_all(cx);
        Phase::Stopping(cx.now + STOP_TIMEOUT)
    }

    /// Deregistering hands the worker's tasks to other agents at once.
    fn leave(&mut self, cx: &mut Cx<'_>) -> Phase {
        let Some(agent) = self.registered.take() else { return self.exit(cx) };
        // Each node gets a part of the time.
        let request = WorkRequest::Deregister(agent);
        let ticket = cx.shared.requests.send(
            cx.now,
            cx.job,
            request,
            Retry::ALWAYS,
            Some(LEAVE_TIMEOUT / 2),
        );
        Phase::Deregistering(ticket, cx.now + LEAVE_TIMEOUT)
    }

    fn exit(&mut self, cx: &mut Cx<'_>) -> Phase {
        cx.emit(Event::Exited(self.failure.take().map_or(Ok(()), Err)));
        Phase::Exited
    }

    fn receive_metrics(&mut self, cx: &mut Cx<'_>) {
        let Some(Poll::Ready(answer)) = self.metrics.map(|ticket| cx.answer(ticket)) else {
            return;
        };
        self.metrics = None;

        // A lasting failure is logged once.
        let fault = answer.err();
        if let Some(fault) = fault.as_ref().filter(|_fault| fault != self.metrics_fault) {
            cx.shared.log(Level::Warning, "worker", "cannot report metrics", fault);
        }
        self.metrics_fault = fault;
    }
}

fn has_timed_out(cx: &mut Cx<'_>, jobs: &Jobs) -> bool {
    let drain = &mut cx.shared.drain;
    let was_held = drain.was_held();
    let has_timed_out =
        drain.time_left(cx.now).is_zero() && drain.has_timed_out(cx.now, jobs.has_waiting_result());

    if drain.was_held() && !was_held {
        let reason = "the cluster has no space for the result of a step";
        cx.shared.log(Level::Warning, "worker", "not exiting yet", reason);
    }
    has_timed_out
}
