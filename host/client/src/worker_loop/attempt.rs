//! Runs one attempt at a task or call: fetch the input, run the function, report the outcome.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_types::attestation::AttemptFailure;
use quorate_types::http::{EventInput, Registered, ResultEffects, TraceParent};
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::problem::ProblemKind;
use quorate_types::progress::Progress;
use quorate_types::session::StateChanges;
use quorate_types::text::error_chain;
use quorate_types::view::{LeaseGrant, LeaseView};
use quorate_types::worker::{WorkerCall, WorkerCallId};
use quorate_types::{Payload, TaskId, TraceId};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::Functions;
use super::failure::JobError;
use super::feed::{CHUNK_BYTES_MAX, FLUSH_WAIT, Feed};
use super::grant::Leased;
use super::job::Job;
use super::outcome::Report;
use super::persist::{
    OnOutage, has_ended, is_transient, lacks_space, load, persist, persist_upload,
};
use super::slots::{Slot, Slots};
use super::turns::{Claim, Turns, superseded};
use super::workflow::{Attempt, Link, Live, Mode, OpenRun, Run, TurnState};
use crate::client::Client;
use crate::error::ClientError;
use crate::http::trace::no_parent;

/// The time between heartbeats, and at most between renewals, which also reveal a cancellation.
const BEAT: Duration = Duration::from_secs(1);
/// A task or call that gets no slot within this time goes back to the node.
const SLOT_WAIT: Duration = Duration::from_secs(1);
const NO_SLOT: &str = "the worker has no free slot";

/// The state that a worker's attempts share.
pub(super) struct Attempts {
    client: Client,
    functions: Functions,
    pub(super) link: Arc<Link>,
    pub(super) task_slots: Slots,
    pub(super) call_slots: Slots,
    /// Makes every task renew its lease now.
    renew_now: Notify,
    turns: Turns,
}

/// The whole result of a task's function, and the events that no write has stored.
struct Returned {
    data: Bytes,
    events: Vec<EventInput>,
}

/// Ends a feed when its attempt ends, so that a cancelled function's writes fail.
struct OpenFeed(Arc<Feed>);

impl Drop for OpenFeed {
    fn drop(&mut self) {
        self.0.end();
    }
}

impl Attempts {
    pub(super) fn new(client: Client, functions: Functions, slots: u32) -> Self {
        let (task_slots, call_slots) = (Slots::new(slots), Slots::new(slots));
        Self {
            link: Arc::new(Link::new(client.clone())),
            client,
            functions,
            task_slots,
            call_slots,
            renew_now: Notify::new(),
            turns: Turns::default(),
        }
    }

    /// Runs a task while it renews the lease. Returns whether the lease is known to have ended.
    pub(super) async fn task(&self, leased: &Leased) -> bool {
        let grant = &leased.grant;
        if self.task_slots.is_full() {
            // The node has seen a slot become free, so one of the other leases has ended.
            self.renew_now.notify_waiters();
        }
        let term = Duration::from_millis(grant.lease.term_ms);
        let reported = tokio::select! {
            biased;
            never = report_stalls(grant.lease.task, term) => match never {},
            reported = self.run_and_report(leased) => reported,
            error = self.renew(&grant.lease) => {
                // This attempt's own result may have ended the lease, before its receipt arrived.
                tracing::info!(task = %grant.lease.task, %error, "the lease has ended");
                return error.kind() == Some(ProblemKind::Conflict);
            }
        };
        if let Err(error) = &reported {
            tracing::info!(task = %grant.lease.task, %error, "the outcome was not recorded");
        }
        reported.is_ok()
    }

    async fn run_and_report(&self, leased: &Leased) -> Result<(), ClientError> {
        let client = &self.client;
        let grant = &leased.grant;
        let LeaseView { task, token, .. } = grant.lease;

        let claim = self.turns.claim(leased.session.as_ref(), token).await;
        let Ok(slot) = timeout(SLOT_WAIT, self.task_slots.take()).await else {
            tracing::warn!(%task, "handing a task back: {NO_SLOT}");
            let hand_back = || client.defer(task, token, Duration::ZERO, NO_SLOT);
            return persist("hand a task back", hand_back).await;
        };

        let feed = OpenFeed(Arc::default());
        let reports = &self.link.live;
        let write = |offset: u64, chunk: Bytes| reports.output(&grant.lease, offset, chunk);
        let report = |progress: Progress| reports.progress(&grant.lease, progress);
        let run = self.open_run(leased, claim.as_ref());
        let live = Live { leased, feed: &feed.0 };
        let outcome = tokio::select! {
            biased;
            outcome = self.run_task(slot, grant, &feed.0, &run) => outcome,
            suspended = run.0.write_until_suspended(Some(live)) => match suspended {
                Ok(()) => return Ok(()),
                Err(refused) => Err(refused),
            },
            () = superseded(claim) => return Ok(()),
            never = run.0.follow_drain(grant) => match never {},
            never = run.0.events.publish(reports, task, token) => match never {},
            never = feed.0.send_output(Some(reports.ticks), write) => match never {},
            never = feed.0.send_progress(report) => match never {},
        };
        let run = run.end();

        let stored = match outcome {
            Ok(returned) => self.store(&grant.lease, &run, returned).await,
            Err(error) => Err(error),
        };
        if let Err(failure) = &stored
            && !failure.is_cancelled()
        {
            run.note_failing_steps(&grant.lease).await;
        }
        drop(run);

        let report = Report { client, link: &self.link, leased, pauses: self.pauses(leased) };
        match stored {
            Ok((result, effects)) => report.complete(&result, &effects).await,
            Err(failure) => report.fail(failure).await,
        }
    }

    /// Whether the task's function has [`OnFailure::Pause`](super::OnFailure::Pause).
    fn pauses(&self, leased: &Leased) -> bool {
        let served = self.functions.find(&leased.grant.spec.capabilities);
        served.is_ok_and(|(capability, _served)| self.functions.pauses(capability))
    }

    fn open_run(&self, leased: &Leased, claim: Option<&Claim<'_>>) -> OpenRun {
        let LeaseGrant { lease, spec } = &leased.grant;
        let served = self.functions.find(&spec.capabilities);
        let own_mode = served.map_or(Mode::Lenient, |(_capability, served)| served.mode);
        let pauses = self.pauses(leased);
        let LeaseView { task, token, attempt: number, .. } = *lease;
        let turn = TurnState::of_lease(leased, claim.map(|claim| claim.presence.clone()));

        let attempt = Attempt {
            task,
            spec,
            token,
            is_replay: number > 1 || leased.is_repeat,
            mode: if pauses { Mode::Strict } else { own_mode },
            pauses,
            has_run_features: leased.has_run_features,
            version: self.functions.version.as_deref(),
            turn,
        };
        Run::open(&self.link, attempt)
    }

    async fn run_task(
        &self,
        slot: Slot,
        grant: &LeaseGrant,
        feed: &Arc<Feed>,
        OpenRun(run): &OpenRun,
    ) -> Result<Returned, JobError> {
        let spec = &grant.spec;
        let job = Job {
            id: grant.lease.task.to_string(),
            content_type: spec.content_type.clone(),
            attempt: grant.lease.attempt,
            token: Some(grant.lease.token),
            labels: spec.labels.clone(),
            traceparent: grant.traceparent(),
            feed: Some(Arc::clone(feed)),
            run: Some(Arc::clone(run)),
            ..Job::default()
        };
        // The ledger refuses to defer a task whose results are compared among nodes.
        let on_outage = if spec.liars_max > 0 { OnOutage::Wait } else { OnOutage::Defer };
        let outcome = self.run(slot, &spec.capabilities, &spec.input, on_outage, job).await;
        let outcome = run.finish(outcome).await;
        if outcome.is_err() {
            timeout(FLUSH_WAIT, feed.flush(0)).await.ok();
        }

        let data = feed.finish(outcome?)?.unwrap_or_else(|| feed.end().0);
        Ok(Returned { data, events: run.events.finish().await? })
    }

    /// Renews a lease until it ends, and returns the error that said so.
    async fn renew(&self, lease: &LeaseView) -> ClientError {
        let third = Duration::from_millis(lease.term_ms) / 3;
        let interval = third.min(BEAT);
        let live = &self.link.live;

        // Most tasks end before their first renewal.
        let first_pause = async {
            sleep(interval / 2).await;
            live.ticks.next(interval / 2).await;
        };
        self.unless_woken(first_pause).await;

        loop {
            let started = Instant::now();
            match live.renew(lease, third).await {
                Ok(()) => {}
                Err(error) if has_ended(&error) => return error,
                Err(error) => tracing::warn!(task = %lease.task, %error, "cannot renew the lease"),
            }

            // A renewal that took long is followed by the next at once.
            if started.elapsed() < interval {
                self.unless_woken(live.ticks.next(interval)).await;
            }
        }
    }

    async fn unless_woken(&self, pause: impl Future<Output = ()>) {
        tokio::select! {
            () = pause => {}
            () = self.renew_now.notified() => {}
        }
    }

    /// Answers a call, unless its deadline passes first.
    pub(super) async fn call(
        &self,
        agent: Registered,
        call: &WorkerCall,
        is_replying: &AtomicBool,
    ) {
        let answer =
            timeout(Duration::from_millis(call.deadline_ms), self.answer(call, is_replying));
        let answered = tokio::select! {
            answered = answer => answered,
            never = self.beat(agent) => match never {},
        };
        if let Ok(Err(error)) = answered {
            tracing::info!(call = %call.id, %error, "the reply was not delivered");
        }
    }

    async fn answer(&self, call: &WorkerCall, is_replying: &AtomicBool) -> Result<(), ClientError> {
        let (client, id) = (&self.client, call.id);
        let Some(slot) = self.slot_for(call).await else { return Ok(()) };
        let is_streamed = call.reply && call.swarm.is_none();
        let feed = OpenFeed(Arc::new(if is_streamed { Feed::paced() } else { Feed::default() }));
        let reports = &self.link.live;
        let write = |offset: u64, chunk: Bytes| reports.reply(id, offset, chunk);
        let stream = async {
            if is_streamed {
                feed.0.send_output(Some(reports.ticks), write).await
            } else {
                pending().await
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = self.run_call(slot, call, &feed.0, is_streamed) => outcome,
            never = stream => match never {},
        };

        is_replying.store(true, Ordering::Relaxed);
        let failure = match outcome {
            Ok(reply) if call.reply => return persist("reply", || self.reply(id, &reply)).await,
            Ok(_unwanted) => return Ok(()),
            Err(failure) => failure,
        };
        let reason = failure.summary.as_str();
        if let Some(delay) = failure.delay
            && call.reply
            && self.defer_call(id, delay, reason).await
        {
            return Ok(());
        }
        tracing::warn!(call = %id, reason = failure.reason.as_str(), "call failed");
        if !call.reply {
            return Ok(());
        }
        let failure = AttemptFailure { error: reason.to_owned(), retry: failure.retry };
        persist("reply", || client.reply(id, Err(failure.clone()))).await
    }

    /// Waits for a slot, or hands the call back. A broadcast has no other agent to go to.
    async fn slot_for(&self, call: &WorkerCall) -> Option<Slot> {
        if call.swarm.is_none() {
            if let Ok(slot) = timeout(SLOT_WAIT, self.call_slots.take()).await {
                return Some(slot);
            }
            tracing::warn!(call = %call.id, "handing a call back: {NO_SLOT}");
            if self.defer_call(call.id, Duration::ZERO, NO_SLOT).await {
                return None;
            }
        }
        Some(self.call_slots.take().await)
    }

    /// Returns whether the call has left this worker. An older cluster refuses to take it back.
    async fn defer_call(&self, id: WorkerCallId, delay: Duration, reason: &str) -> bool {
        persist("defer a call", || self.client.defer_call(id, delay, reason)).await.is_ok()
    }

    async fn run_call(
        &self,
        slot: Slot,
        call: &WorkerCall,
        feed: &Arc<Feed>,
        is_streamed: bool,
    ) -> Result<Reply, JobError> {
        let job = Job {
            id: call.id.to_string(),
            content_type: call.content_type.clone(),
            attempt: call.attempt,
            swarm: call.swarm.clone(),
            traceparent: call.traceparent.clone().or_else(|| unrecorded(call.trace)),
            feed: Some(Arc::clone(feed)),
            ..Job::default()
        };
        let outcome = self.run(slot, &call.capabilities, &call.input, OnOutage::Wait, job).await;
        let outcome = outcome.and_then(|last| feed.finish(last));
        if is_streamed {
            // The caller gets the output before an error. A reply can carry the last chunk itself.
            feed.flush(if outcome.is_ok() { CHUNK_BYTES_MAX } else { 0 }).await;
        }
        let (offset, rest) = match outcome? {
            Some(whole) => (None, whole),
            None => {
                let (output, sent) = feed.end();
                (is_streamed.then_some(sent as u64), output.slice(sent..))
            }
        };
        if rest.len() > CALL_BYTES_MAX {
            let size = rest.len();
            let reason = format!("the reply has {size} bytes; the limit is {CALL_BYTES_MAX}");
            return Err(JobError::needs_repair(reason));
        }
        Ok(Reply { offset, rest })
    }

    async fn reply(&self, id: WorkerCallId, reply: &Reply) -> Result<(), ClientError> {
        if let Some(offset) = reply.offset {
            let replied = self.client.reply_from(id, offset, reply.rest.clone()).await;
            // An older cluster takes no offset, and has taken no chunk either.
            if offset > 0 || !replied.as_ref().is_err_and(|error| !is_transient(error)) {
                return replied;
            }
        }
        self.client.reply(id, Ok(Payload::Inline(reply.rest.clone()))).await
    }

    /// Shows that the worker is alive during a long call, even if no poll is open.
    async fn beat(&self, agent: Registered) -> Infallible {
        loop {
            sleep(BEAT).await;
            // The poll handles these errors.
            self.client.heartbeat(agent.id, agent.incarnation, None).await.ok();
        }
    }

    async fn run(
        &self,
        slot: Slot,
        wanted: &[String],
        input: &Payload,
        on_outage: OnOutage,
        mut job: Job,
    ) -> Result<Bytes, JobError> {
        let (capability, served) = self.functions.find(wanted)?;
        job.capability = capability.clone();
        job.data = load(&self.client, input.clone(), on_outage).await?;
        slot.run(Arc::clone(&served.function), job).await
    }

    /// Uploads the blobs of a completion.
    async fn store(
        &self,
        lease: &LeaseView,
        run: &Run,
        Returned { data, events }: Returned,
    ) -> Result<(Payload, ResultEffects), JobError> {
        let stored = persist_upload("store a result", || self.client.payload(data.clone())).await;
        let result = stored.map_err(|error| {
            if lacks_space(&error) && run.is_workflow() {
                JobError::no_space(error_chain(&error))
            } else {
                JobError::retryable(error_chain(&error))
            }
        })?;

        let mut effects = ResultEffects::new(lease.task, lease.token, StateChanges::new(), events);
        if let Some(turn) = &run.turn {
            (effects.state, effects.append) = turn.finish(&self.client).await?;
        }
        Ok((result, effects))
    }
}

/// The part of a call's reply that the node may lack.
struct Reply {
    /// The number of bytes before `rest`, if the function streamed. A chunk beyond it may have
    /// reached the node too.
    offset: Option<u64>,
    rest: Bytes,
}

/// Warns whenever this process has not run its timers for a third of the lease.
async fn report_stalls(task: TaskId, term: Duration) -> Infallible {
    let third = term / 3;
    let tick = (third / 2).min(BEAT);
    loop {
        let started = Instant::now();
        sleep(tick).await;
        let stalled = started.elapsed().saturating_sub(tick);
        if stalled > third {
            tracing::warn!(
                %task,
                "this worker's runtime was blocked or paused for {:.1} s, and could not renew a \
                 lease of {:.1} s; avoid blocking it, or raise the task's heartbeat_timeout",
                stalled.as_secs_f64(),
                term.as_secs_f64(),
            );
        }
    }
}

/// The context of a call whose spans no node records. It keeps the trace id for nested requests.
fn unrecorded(trace: TraceId) -> Option<String> {
    let parent = TraceParent { trace, span: no_parent(trace), flags: 0 };
    (trace != TraceId::default()).then(|| parent.to_string())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};

    use super::*;

    #[tokio::test]
    async fn blocked_runtime_is_logged_with_the_task_and_the_setting() {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        let subscriber = tracing_subscriber::fmt().with_writer(Arc::new(writer)).finish();
        let logging = tracing::subscriber::set_default(subscriber);
        let (task, term) = (TaskId::new(0, 4321), Duration::from_millis(30));
        let mut stalls = std::pin::pin!(report_stalls(task, term));
        assert!(futures::poll!(&mut stalls).is_pending());
        std::thread::sleep(term);
        timeout(term, stalls).await.expect_err("it never ends");
        drop(logging);
        let mut line = String::new();
        BufReader::new(reader).read_line(&mut line).expect("the log");
        assert!(line.contains(&task.to_string()) && line.contains("heartbeat_timeout"), "{line}");
    }
}
