//! One task or call in the core of a worker from source, from its arrival until its end.

use std::convert::Infallible;
use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join;
use parking_lot::Mutex;
use quorate_bridge::Bridge;
use quorate_types::http::CallReport;
use quorate_types::limits::DEFER_MS_MAX;
use quorate_types::view::LeaseGrant;
use quorate_types::worker::{OutputPart, WorkerCall, WorkerCallId};
use quorate_types::worker_stream::{WorkAnswer, WorkRequest};
use quorate_types::{AgentId, NodeId, Payload};
use quorate_worker::{Fault, JobId};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::is_idle;
use crate::agent::env::AgentEnv;
use crate::agent::output::Output;
use crate::agent::state::AgentState;
use crate::agent::work::{AgentFault, Work};
use crate::agent::worker_core::{Answer, Hosted, Node};

/// The time for which a job runs before it is asked to hand over, so that a short one never is.
const DRAIN_CHECK_DELAY: Duration = Duration::from_millis(50);
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The time that the answer to a job's own report gets after the node has seen the lease end.
const REPORT_WAIT: Duration = Duration::from_secs(1);
/// The kernel enforces a call's deadline, by cancelling its work.
const NO_DEADLINE_MS: u64 = DEFER_MS_MAX;

pub(in crate::agent) struct Job {
    id: JobId,
    bridge: Arc<Hosted<Bridge>>,
    env: Arc<dyn AgentEnv>,
    node: Node,
    /// The reply of a call.
    output: Option<Arc<Output>>,
    progress: Arc<Mutex<Progress>>,
}

#[derive(Default)]
struct Progress {
    /// A call's reply, or an empty result once a task's lease has ended.
    outcome: Option<Result<Payload, AgentFault>>,
    /// Whether a request that would end the lease is in flight.
    is_reporting: bool,
    /// The reason why the latest such request has failed.
    refusal: Option<Fault>,
    replied_bytes: u64,
    /// Whether the core gives its workflows back, which it then does for ever.
    is_handing_over: bool,
}

impl Job {
    /// Gives the instance's core a task with its `lease`, or else a call with its `output`.
    pub(in crate::agent) fn accept(
        state: &mut AgentState,
        work: &Work,
        lease: Option<LeaseGrant>,
        output: Option<Arc<Output>>,
    ) -> Result<Self, AgentFault> {
        let bridge = state.bridge().map_err(|error| AgentFault::Failed(error.to_string()))?;
        let bridge = Arc::clone(bridge);
        let task = lease.as_ref().map(|grant| grant.lease.task);

        let nonce = state.rng.next_u64();
        let id = bridge.with(|bridge, now| match lease {
            Some(grant) => bridge.worker().accept_task(now, grant),
            None => bridge.worker().accept_call(now, call_of(work, nonce)),
        });

        let env = Arc::clone(&state.env);
        let node = state.node(task);
        Ok(Self { id, bridge, env, node, output, progress: Arc::default() })
    }

    /// Serves the core beside the guest. `wanted` closes when the work is cancelled.
    pub(in crate::agent) async fn drive(&self, wanted: watch::Receiver<()>) -> Infallible {
        let served = self.bridge.drive(&self.node, |request| self.serve(request));
        let notices = join(self.follow_cancel(wanted), self.follow_drain());
        join(served, notices).await.0
    }

    /// Waits until the job has ended for the cluster, even if its handler runs on.
    pub(in crate::agent) async fn ended(&self) {
        // The question about news lets the core act on its latest input.
        let has_ended = |bridge: &mut Bridge, now| {
            bridge.has_news(now);
            !bridge.worker().is_running(self.id)
        };
        self.bridge.until(|bridge, now| has_ended(bridge, now).then_some(())).await;
    }

    /// Whether the core can take another job.
    pub(in crate::agent) fn leaves_core_usable(&self) -> bool {
        self.bridge.with(is_idle) && !self.progress.lock().is_handing_over
    }

    /// Returns the job's outcome. Without one, the node has to end the attempt.
    pub(in crate::agent) fn take_outcome(&self) -> Result<Payload, AgentFault> {
        let mut progress = self.progress.lock();
        if let Some(outcome) = progress.outcome.take() {
            return outcome;
        }

        Err(AgentFault::Failed(match &progress.refusal {
            Some(refusal) => format!("the attempt's outcome was not recorded: {refusal}"),
            None => "the guest has returned before the end of its job".to_owned(),
        }))
    }

    pub(in crate::agent) fn has_outcome(&self) -> bool {
        self.progress.lock().outcome.is_some()
    }

    async fn follow_cancel(&self, mut wanted: watch::Receiver<()>) {
        wanted.changed().await.ok();

        // A suspension ends the lease too, and its handler must not take that for a cancel.
        let is_answered = || (!self.progress.lock().is_reporting).then_some(());
        timeout(REPORT_WAIT, self.bridge.until(|_bridge, _now| is_answered())).await.ok();

        self.progress.lock().outcome.get_or_insert(Ok(Payload::default()));
        self.bridge.with(|bridge, now| {
            bridge.has_news(now);
            bridge.worker().cancel(now, self.id);
        });
    }

    async fn follow_drain(&self) {
        if self.output.is_some() {
            return pending().await;
        }

        sleep(DRAIN_CHECK_DELAY).await;
        while !self.env.is_draining() {
            sleep(DRAIN_CHECK_INTERVAL).await;
        }

        self.progress.lock().is_handing_over = true;
        self.bridge.with(|bridge, _now| bridge.worker().hand_over());
    }

    /// A call's reply goes to the kernel as the result of its work, and all else to the API.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the node checks every other request")]
    fn serve(&self, request: WorkRequest) -> Answer {
        match request {
            WorkRequest::Reply(report) => self.reply(outcome_of(*report)),
            WorkRequest::DeferCall(_call, deferral) => {
                self.reply(Err(AgentFault::Unavailable(deferral.delay_ms)))
            }
            WorkRequest::ReplyPart { part, is_last, .. } => self.stream(&part, is_last),
            WorkRequest::Finish(_) | WorkRequest::Defer(..) | WorkRequest::Pause(..) => {
                self.report(request)
            }
            WorkRequest::Write(ref write) if write.suspend.is_some() => self.report(request),
            _ => self.node.send(request),
        }
    }

    fn reply(&self, outcome: Result<Payload, AgentFault>) -> Answer {
        self.progress.lock().outcome.get_or_insert(outcome);
        Box::pin(ready(Ok(WorkAnswer::Done)))
    }

    /// Answers once the caller has read enough of the reply.
    fn stream(&self, part: &OutputPart, is_last: bool) -> Answer {
        let Some(output) = self.output.clone() else { unreachable!("only a call has a reply") };

        // The last part repeats one that has not been answered yet.
        let mut progress = self.progress.lock();
        let known = usize::try_from(progress.replied_bytes.saturating_sub(part.offset));
        let new = known.ok().and_then(|known| part.bytes.get(known..)).unwrap_or_default();
        progress.replied_bytes += new.len() as u64;
        drop(progress);

        if let Err(error) = output.push(new) {
            return self.reply(Err(AgentFault::Failed(format!("cannot keep the reply: {error}"))));
        }
        if is_last {
            return self.reply(Ok(Payload::default()));
        }
        Box::pin(async move {
            output.ready().await;
            Ok(WorkAnswer::Done)
        })
    }

    /// Sends a request that may end the task's lease.
    fn report(&self, request: WorkRequest) -> Answer {
        let progress = Arc::clone(&self.progress);
        progress.lock().is_reporting = true;
        let answer = self.node.send(request);

        Box::pin(async move {
            let answer = answer.await;
            let mut progress = progress.lock();
            progress.is_reporting = false;

            match &answer {
                Ok(WorkAnswer::Written(written)) if !written.suspended => {}
                Ok(_ended) => progress.outcome = Some(Ok(Payload::default())),
                Err(refusal) => progress.refusal = Some(refusal.clone()),
            }
            answer
        })
    }
}

fn call_of(work: &Work, nonce: u64) -> WorkerCall {
    // A work item has no field for a broadcast's swarm.
    let (content_type, swarm) = match work.content_type.rsplit_once("; quorate-swarm=") {
        Some((content_type, swarm)) => (content_type, Some(swarm.to_owned())),
        None => (work.content_type.as_str(), None),
    };
    let capability = Some(work.capability.clone()).filter(|name| !name.is_empty());

    WorkerCall {
        // The reply finds its caller without an address.
        id: WorkerCallId { node: NodeId(0), agent: AgentId(0), nonce },
        input: work.input.clone(),
        content_type: content_type.to_owned(),
        capabilities: capability.into_iter().collect(),
        deadline_ms: NO_DEADLINE_MS,
        attempt: work.attempt,
        trace: work.trace,
        traceparent: None,
        reply: true,
        swarm,
    }
}

fn outcome_of(CallReport { result, error, retry, .. }: CallReport) -> Result<Payload, AgentFault> {
    match error {
        None => Ok(result.unwrap_or_default()),
        Some(error) if retry => Err(AgentFault::Failed(error)),
        Some(error) => Err(AgentFault::Invalid(error)),
    }
}
