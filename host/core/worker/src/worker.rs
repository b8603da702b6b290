//! The inputs and the outputs of the core.

mod embedded;

use std::time::Duration;

use bytes::Bytes;
use quorate_types::routing::Metrics;
use quorate_types::view::LeaseGrant;
use quorate_types::{Digest, Payload, Time};

use crate::agent::{Agent, Service};
use crate::cancel_watch::CancelWatch;
use crate::context::{Cx, Shared};
use crate::event::{Event, JobId, StopCause};
use crate::failure::Failure;
use crate::functions::Functions;
use crate::job::{Check, Feed, Job, Response, StoredEvents};
use crate::jobs::Jobs;
use crate::net::{ChannelId, Fault, Net, Requests, Ticket, Transmit};
use crate::run::Run;

/// The settings of a worker.
#[derive(Clone, Debug)]
pub struct Config {
    /// The nodes. There must be at least one.
    pub urls: Vec<String>,
    /// The handlers.
    pub functions: Functions,
    /// The agent to register. A worker without one only checks replays.
    pub service: Option<Service>,
    /// The time after which a request goes to another node.
    pub timeout: Duration,
    /// A random number that no other worker has.
    pub unique: u128,
}

/// A worker, without its sockets and its handlers.
pub struct Worker {
    shared: Shared,
    /// Absent if a node hosts the worker.
    net: Option<Net>,
    jobs: Jobs,
    agent: Option<Agent>,
    cancel_watch: CancelWatch,
    /// The time at which the agent and the watch are polled next.
    wake_at: Option<Time>,
    /// The route that they have seen last.
    home: Option<ChannelId>,
    has_exited: bool,
}

impl Worker {
    /// Creates a worker, which starts to connect.
    pub fn new(now: Time, config: Config) -> Self {
        let Config { urls, functions, service, timeout, unique } = config;
        let slots = service.as_ref().map_or(u32::MAX, |service| service.registration.slots);
        let seed = u64::try_from(unique >> 64).unwrap_or(0);
        let mut shared = Shared::new(functions, Requests::new(timeout), slots, seed);
        shared.dirty.insert(JobId::NONE);

        // Workers with the same URLs spread over the nodes. Of two, the second is a fallback.
        let first = if urls.len() > 2 { shared.rng.below(urls.len() as u64) } else { 0 };

        Self {
            shared,
            net: Some(Net::new(now, urls, usize::try_from(first).unwrap_or(0))),
            jobs: Jobs::default(),
            agent: service.map(|service| Agent::new(now, service, unique)),
            cancel_watch: CancelWatch::default(),
            wake_at: None,
            home: None,
            has_exited: false,
        }
    }

    /// The next instruction. Call this after every input, until it returns `None`.
    pub fn poll_event(&mut self, now: Time) -> Option<Event> {
        self.settle(now);
        self.shared.requests.events.pop_front().or_else(|| self.shared.events.pop_front())
    }

    /// The next thing to do on the network.
    pub fn poll_transmit(&mut self, now: Time) -> Option<Transmit> {
        self.settle(now);
        self.net.as_mut()?.poll_transmit(now, &mut self.shared)
    }

    /// The time at which to call [`Self::on_timeout`] and [`Self::poll_transmit`]. It lies in the past
    /// if there is something to send.
    pub fn poll_timeout(&self) -> Time {
        let requests = &self.shared.requests;
        let net = self.net.as_ref().map(|net| net.poll_timeout(requests));

        let timers = [self.jobs.poll_timeout(), self.wake_at, requests.poll_timeout(), net];
        timers.into_iter().flatten().fold(Time(u64::MAX), Time::min)
    }

    /// Acts on whatever has become due.
    pub fn on_timeout(&mut self, now: Time) {
        self.shared.requests.on_timeout(now);
        if let Some(net) = &mut self.net {
            net.on_timeout(now, &mut self.shared);
        }
        self.jobs.on_timeout(now, &mut self.shared);
        if self.wake_at.take_if(|at| *at <= now).is_some() {
            self.shared.dirty.insert(JobId::NONE);
        }
    }

    /// Polls everything that can go on.
    fn settle(&mut self, now: Time) {
        if let Some(net) = &self.net
            && (self.home != net.home() || net.fatal().is_some())
        {
            self.home = net.home();
            self.shared.dirty.insert(JobId::NONE);
        }

        loop {
            self.shared.dirty.extend(self.shared.requests.answered.drain(..));
            let Some(id) = self.shared.dirty.pop_first() else { return };
            if id == JobId::NONE {
                self.poll_own_state(now);
                continue;
            }

            let takes_refills = self.agent.as_ref().is_some_and(Agent::takes_refills);
            self.jobs.poll(now, &mut self.shared, id, takes_refills);
            if self.agent.as_ref().is_some_and(Agent::awaits_jobs) {
                self.shared.dirty.insert(JobId::NONE);
            }
        }
    }

    fn poll_own_state(&mut self, now: Time) {
        if self.has_exited {
            return;
        }
        let mut cx = Cx::new(now, JobId::NONE, &mut self.shared);
        self.cancel_watch.poll(&mut cx, &mut self.jobs);

        match (&mut self.agent, self.net.as_ref().and_then(Net::fatal)) {
            (Some(agent), fatal) => {
                fatal.into_iter().for_each(|fault| agent.on_fatal(&mut cx, &mut self.jobs, fault));
                agent.poll(&mut cx, &mut self.jobs, self.home);
                self.has_exited = agent.has_exited();
            }
            (None, Some(fault)) => {
                self.jobs.end_all(&mut cx);
                cx.emit(Event::Exited(Err(fault.clone())));
                self.has_exited = true;
            }
            (None, None) => {}
        }

        self.wake_at = cx.wake_at;
        if self.has_exited {
            self.net.iter_mut().for_each(Net::close_all);
        }
    }
}

/// The network's inputs.
impl Worker {
    /// Takes the next bytes of a stream, or of a POST's response.
    pub fn on_data(&mut self, now: Time, channel: ChannelId, data: &[u8]) {
        let Some(net) = &mut self.net else { return };
        for work in net.on_data(now, &mut self.shared, channel, data) {
            if let Some(agent) = self.agent.as_ref().and_then(Agent::accepting) {
                self.jobs.accept(now, &mut self.shared, agent, work);
                self.shared.dirty.insert(JobId::NONE);
            }
        }
    }

    /// The bytes of the last [`Transmit::Write`] have left.
    pub fn on_written(&mut self, channel: ChannelId) {
        self.net.iter_mut().for_each(|net| net.on_written(channel));
    }

    /// A channel has ended, in order or with a fault.
    pub fn on_closed(&mut self, now: Time, channel: ChannelId, fault: Option<Fault>) {
        let fault = fault.unwrap_or_else(|| Fault::Lost("the connection was closed".to_owned()));
        if let Some(net) = &mut self.net {
            net.on_closed(now, &mut self.shared, channel, &fault);
        }
    }

    /// Takes the outcome of an [`Event::Fetch`].
    pub fn on_fetched(&mut self, now: Time, ticket: Ticket, outcome: Result<Bytes, Fault>) {
        self.shared.requests.on_transferred(now, ticket, outcome.map(Payload::Inline));
    }

    /// Takes the outcome of an [`Event::Store`]: the blob's digest and size.
    pub fn on_stored(&mut self, now: Time, ticket: Ticket, outcome: Result<(Digest, u64), Fault>) {
        let blob = outcome.map(|(digest, size)| Payload::Blob { digest, size });
        self.shared.requests.on_transferred(now, ticket, blob);
    }
}

/// The inputs of the handlers. Each accessor returns `None` once its job has ended.
impl Worker {
    fn job(&mut self, id: JobId) -> Option<&mut Job> {
        self.shared.dirty.insert(id);
        self.jobs.get_mut(id)
    }

    /// The journal, the events and the state of a task.
    pub fn run(&mut self, now: Time, id: JobId) -> Option<&mut Run> {
        let run = self.job(id)?.run()?;
        run.set_time(now);
        Some(run)
    }

    /// The output and the progress of a job.
    pub fn feed(&mut self, id: JobId) -> Option<&mut Feed> {
        self.job(id)?.feed()
    }

    /// The reply of a proxy.
    pub fn response(&mut self, id: JobId) -> Option<&mut Response> {
        self.job(id)?.response()
    }

    /// A handler has returned. The outcome is ignored if the handler was told to stop.
    pub fn on_returned(&mut self, now: Time, id: JobId, outcome: Result<Bytes, Failure>) {
        self.on_function_ended(now, id, Some(outcome));
    }

    /// A handler has returned, but its shared steps may run on. It keeps its slot until
    /// [`Self::on_stopped`].
    pub fn on_outcome(&mut self, now: Time, id: JobId, outcome: Result<Bytes, Failure>) {
        if let Some(job) = self.job(id) {
            job.on_outcome(now, outcome);
        }
    }

    /// The reason of a job's [`Event::Stop`].
    pub fn stop_cause(&self, id: JobId) -> StopCause {
        self.jobs.get(id).map(|job| job.stop_cause.clone()).unwrap_or_default()
    }

    /// An estimate of the memory that a job holds. This visits all of its operations.
    pub fn held_bytes(&self, id: JobId) -> usize {
        self.jobs.get(id).map_or(0, Job::held_bytes) + self.shared.requests.held_bytes(id)
    }

    /// A handler has ended without an outcome, after an [`Event::Stop`] or [`Self::on_outcome`].
    pub fn on_stopped(&mut self, now: Time, id: JobId) {
        self.on_function_ended(now, id, None);
    }

    fn on_function_ended(&mut self, now: Time, id: JobId, outcome: Option<Result<Bytes, Failure>>) {
        self.shared.dirty.insert(id);
        let Some(job) = self.jobs.get_mut(id) else { unreachable!("a job outlasts its function") };
        job.on_function_ended(&mut Cx::new(now, id, &mut self.shared), outcome);
    }
}

/// The inputs of the program.
impl Worker {
    fn agent(&mut self) -> Option<&mut Agent> {
        self.shared.dirty.insert(JobId::NONE);
        self.agent.as_mut()
    }

    /// Whether the worker asks a cluster for work.
    pub const fn is_agent(&self) -> bool {
        self.agent.is_some()
    }

    /// The first call begins the drain, and the second ends it.
    pub fn stop(&mut self) {
        self.agent().into_iter().for_each(Agent::on_stop);
    }

    /// Begins the drain, because other code has taken the worker's place. That counts as no stop.
    pub fn give_way(&mut self) {
        self.agent().into_iter().for_each(Agent::give_way);
    }

    /// While a worker is unavailable, the cluster routes no calls to it.
    pub fn set_available(&mut self, is_available: bool) {
        self.agent().into_iter().for_each(|agent| agent.set_available(is_available));
    }

    /// Replaces the metrics that balancing policies see.
    pub fn report_metrics(&mut self, now: Time, metrics: Metrics) {
        if let Some(agent) = &mut self.agent {
            agent.report_metrics(&mut Cx::new(now, JobId::NONE, &mut self.shared), metrics);
        }
    }

    /// Replays a waiting run, as if it had this lease. [`Event::Checked`] has the verdict. Only a
    /// suspended run has `stored` every event that its replay should emit.
    pub fn check(&mut self, now: Time, grant: LeaseGrant, stored: Option<StoredEvents>) -> JobId {
        self.check_within(now, grant, stored, Check::TIMEOUT)
    }

    /// Like [`Self::check`], with another limit than a minute.
    pub fn check_within(
        &mut self,
        now: Time,
        grant: LeaseGrant,
        stored: Option<StoredEvents>,
        timeout: Duration,
    ) -> JobId {
        let check = Check::new(now, &self.shared.functions, grant, stored, timeout);
        self.jobs.add_check(now, &mut self.shared, check)
    }

    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.jobs.is_empty() && self.shared.requests.count_of_jobs() == 0
    }
}
