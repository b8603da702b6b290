//! Keeps a worker registered, polls for work, and owns the running attempts.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{FusedFuture as _, join};
use quorate_types::http::{Exchange, Registered, Registration};
use quorate_types::problem::ProblemKind;
use quorate_types::routing::AgentProfile;
use quorate_types::worker::{EXCHANGE_ITEMS_MAX, WorkerCallId};
use quorate_types::{TaskId, Token};
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use super::attempt::Attempts;
use super::grant::Work;
use super::metrics::{MetricsSource, report_from};
use super::open_poll::OpenPoll;
use super::persist::{RETRY_PAUSE, has_ended, is_transient, persist};
use super::push_window::PushWindow;
use crate::client::Client;
use crate::error::ClientError;

const POLL_WAIT_MS: u64 = 5_000;
/// The wait of a poll that stuck functions have limited. It cannot use a slot that becomes free.
const LIMITED_WAIT_MS: u64 = 250;
/// The wait of a poll for nothing while a poll for work is open. The node follows the one that
/// arrives last, and the two may cross.
pub(crate) const CROSSING_WAIT_MS: u64 = 100;
/// The time for which a drain waits for the last poll for work, which an older node does not end.
const LAST_POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// Broadcasts without replies take no slot at the node. Polling pauses while this many jobs wait
/// for a local slot, so that further messages stay in the node's bounded mailbox.
const BACKLOG_MAX: usize = 256;
/// The time for each step of leaving. The cluster recovers the tasks of a worker that gives up.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(4);
/// The time that cancelled functions get to run their destructors before the worker leaves.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest pause between registrations that end before their first poll is answered.
pub(crate) const REGISTER_PAUSE_MAX: Duration = Duration::from_secs(8);

type LeaseKey = (TaskId, Token);

/// A lease whose job has ended.
struct Ended {
    lease: LeaseKey,
    /// Whether the cluster has ended the lease too.
    is_final: bool,
}

struct RunningCall {
    job: AbortHandle,
    /// Set once the function has ended.
    is_replying: Arc<AtomicBool>,
}

pub(super) struct Poller {
    client: Client,
    registration: Registration,
    profile: AgentProfile,
    metrics: Option<MetricsSource>,
    attempts: Arc<Attempts>,
    agent: Option<Registered>,
    /// Each job returns its lease if it had one.
    jobs: JoinSet<Option<Ended>>,
    leases: BTreeMap<LeaseKey, AbortHandle>,
    calls: BTreeMap<WorkerCallId, RunningCall>,
    /// The latest leases that the cluster has ended, because a node that lags may deliver one again.
    reported: VecDeque<LeaseKey>,
    /// The latest other leases. Such a node may also lack the steps of their first run.
    abandoned: VecDeque<LeaseKey>,
    open_poll: OpenPoll,
    push_window: PushWindow,
    register_pause: Duration,
}

impl Poller {
    pub(super) fn new(
        client: Client,
        registration: Registration,
        profile: AgentProfile,
        metrics: Option<MetricsSource>,
        attempts: Attempts,
    ) -> Self {
        Self {
            client,
            registration,
            profile,
            metrics,
            attempts: Arc::new(attempts),
            agent: None,
            jobs: JoinSet::new(),
            leases: BTreeMap::new(),
            calls: BTreeMap::new(),
            reported: VecDeque::new(),
            abandoned: VecDeque::new(),
            open_poll: OpenPoll::Ended(None),
            push_window: PushWindow::new(),
            register_pause: RETRY_PAUSE,
        }
    }

    /// Takes work until a retry cannot help. The jobs and the poll go on if this future is dropped.
    pub(super) async fn run(&mut self) -> ClientError {
        loop {
            let register = || self.client.register_worker_with(&self.registration, &self.profile);
            let agent = match persist("register", register).await {
                Ok(agent) => agent,
                Err(error) => return error,
            };
            self.agent = Some(agent);

            let reports = report_from(self.client.clone(), agent, self.metrics.clone());
            let error = tokio::select! {
                error = self.poll(agent) => error,
                never = reports => match never {},
            };
            if !has_ended(&error) {
                return error;
            }
            tracing::warn!(%error, "registering again");
            self.agent = None;
            self.jobs.abort_all();
            self.leases.clear();
            self.calls.clear();
            sleep(self.register_pause).await;
            self.register_pause = (self.register_pause * 2).min(REGISTER_PAUSE_MAX);
        }
    }

    async fn poll(&mut self, agent: Registered) -> ClientError {
        let slots = self.registration.slots;
        let mut node_takes_limits = true;
        loop {
            self.reap();
            while self.jobs.len() >= (slots as usize).saturating_mul(2).saturating_add(BACKLOG_MAX)
            {
                let joined = self.jobs.join_next().await;
                self.remember(joined);
            }
            let mut exchange = self.next_exchange(agent);
            exchange.max_leases = self.attempts.task_slots.limit(self.leases.len());
            exchange.max_calls = self.attempts.call_slots.limit(self.calls.len());
            match exchange.max_leases.into_iter().chain(exchange.max_calls).min() {
                None => node_takes_limits = true,
                Some(_lowest) if node_takes_limits => exchange.wait_ms = LIMITED_WAIT_MS,
                // A poll for nothing is a heartbeat, which would renew a lease that has no slot.
                Some(0) => {
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
                Some(lowest) => {
                    (exchange.max_leases, exchange.max_calls) = (None, None);
                    (exchange.max, exchange.wait_ms) = (lowest, LIMITED_WAIT_MS);
                }
            }
            if self.client.0.draining.is_searching() {
                // The registration moves with the first poll at another node.
                exchange.wait_ms = LIMITED_WAIT_MS;
            }
            let has_limits = exchange.max_leases.or(exchange.max_calls).is_some();

            let is_limited = has_limits || !node_takes_limits;
            let window = self.push_window.get(Instant::now()).filter(|_window| !is_limited);
            self.open_poll = OpenPoll::send(self.client.clone(), agent.id, exchange, window);
            match self.accept_all(agent).await {
                Ok(()) => {}
                Err(error) if is_transient(&error) => {
                    tracing::warn!(%error, "cannot poll yet");
                    sleep(RETRY_PAUSE).await;
                }
                Err(error) if has_limits && error.kind() == Some(ProblemKind::Invalid) => {
                    node_takes_limits = false;
                }
                Err(error) => return error,
            }
        }
    }

    /// A poll for all slots, which lists the running jobs.
    fn next_exchange(&self, agent: Registered) -> Exchange {
        let mut exchange = Exchange::new(agent.incarnation, self.registration.slots, POLL_WAIT_MS);
        exchange.holding = Some(self.leases.keys().map(|(_task, token)| *token).collect());
        exchange.running = self.calls.keys().copied().take(EXCHANGE_ITEMS_MAX).collect();
        exchange
    }

    async fn accept_all(&mut self, agent: Registered) -> Result<(), ClientError> {
        while let Some(work) = self.open_poll.next().await? {
            self.accept(agent, work);
        }

        if let OpenPoll::Ended(Some(open_time)) = self.open_poll {
            self.push_window.on_end(Instant::now(), open_time);
        }
        Ok(())
    }

    fn accept(&mut self, agent: Registered, work: Work) {
        self.register_pause = RETRY_PAUSE;
        self.reap();
        for mut leased in work.leases {
            let key = (leased.grant.lease.task, leased.grant.lease.token);
            if self.leases.contains_key(&key) || self.reported.contains(&key) {
                continue;
            }
            if self.abandoned.contains(&key) {
                leased.journal = None;
                leased.is_repeat = true;
            }

            let attempts = Arc::clone(&self.attempts);
            let job = self.jobs.spawn(async move {
                Some(Ended { lease: key, is_final: attempts.task(&leased).await })
            });
            self.leases.insert(key, job);
        }

        for call in work.calls {
            let attempts = Arc::clone(&self.attempts);
            let awaited = call.reply.then_some(call.id);
            let is_replying = Arc::new(AtomicBool::new(false));
            let flag = Arc::clone(&is_replying);
            let job = self.jobs.spawn(async move {
                attempts.call(agent, &call, &flag).await;
                None
            });
            self.calls.extend(awaited.map(|id| (id, RunningCall { job, is_replying })));
        }

        for id in work.cancelled {
            // The list also has answered calls. Dropping a reply's request would close its connection.
            if let Some(call) = self.calls.remove(&id)
                && !call.is_replying.load(Ordering::Relaxed)
            {
                call.job.abort();
            }
        }
    }

    fn reap(&mut self) {
        self.leases.retain(|_key, job| !job.is_finished());
        self.calls.retain(|_id, call| !call.job.is_finished());
        while let joined @ Some(_) = self.jobs.try_join_next() {
            self.remember(joined);
        }
    }

    fn remember(&mut self, joined: Option<Result<Option<Ended>, JoinError>>) {
        if let Some(Ok(Some(Ended { lease, is_final }))) = joined {
            let latest = if is_final { &mut self.reported } else { &mut self.abandoned };
            latest.truncate(EXCHANGE_ITEMS_MAX - 1);
            latest.push_front(lease);
        }
    }

    /// Waits for the running jobs, and for those that the last poll still delivers.
    pub(super) async fn drain(&mut self, length: Duration) {
        let Some(agent) = self.agent else { return };
        self.attempts.link.drain.begin(length);

        let mut paused_poll = pin!(self.paused_poll(agent).fuse());
        let mut poll_timeout = pin!(sleep(LAST_POLL_TIMEOUT).fuse());
        while !self.jobs.is_empty() || (self.open_poll.is_open() && !poll_timeout.is_terminated()) {
            tokio::select! {
                biased;
                polled = self.open_poll.next(), if self.open_poll.is_open() => {
                    if let Ok(Some(work)) = polled {
                        self.accept(agent, work);
                    }
                }
                // After an error, the registration has ended, or an older node rejects the limits.
                Ok(work) = &mut paused_poll => {
                    self.accept(agent, work);
                    paused_poll.set(self.paused_poll(agent).fuse());
                }
                joined = self.jobs.join_next(), if !self.jobs.is_empty() => self.remember(joined),
                () = &mut poll_timeout => {}
            }
        }
    }

    /// Polls for nothing. That tells the cluster to route no calls here, ends the poll for work, and
    /// reveals which running calls are cancelled.
    fn paused_poll(
        &self,
        agent: Registered,
    ) -> impl Future<Output = Result<Work, ClientError>> + use<> {
        let mut exchange = self.next_exchange(agent);
        exchange.max_leases = Some(0);
        exchange.max_calls = Some(0);
        if self.open_poll.is_open() {
            exchange.wait_ms = CROSSING_WAIT_MS;
        }

        let client = self.client.clone();
        async move { persist("poll", || client.exchange_as(agent.id, &exchange)).await }
    }

    /// Cancels the remaining jobs and deregisters, which hands their tasks to other agents at once.
    pub(super) async fn leave(mut self) {
        // Work that the poll took from now on would never run.
        self.open_poll = OpenPoll::Ended(None);

        timeout(LEAVE_TIMEOUT, self.jobs.shutdown()).await.ok();
        let stopped = join(self.attempts.task_slots.stopped(), self.attempts.call_slots.stopped());
        timeout(STOP_TIMEOUT, stopped).await.ok();
        if let Some(agent) = self.agent {
            deregister(&self.client, agent).await;
        }
    }
}

/// Deregisters, or logs why not. The cluster then finds the agent silent.
pub(crate) async fn deregister(client: &Client, agent: Registered) {
    match timeout(LEAVE_TIMEOUT, client.deregister(agent.id, agent.incarnation)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(%error, "cannot deregister"),
        Err(error) => tracing::warn!(%error, "cannot deregister"),
    }
}
