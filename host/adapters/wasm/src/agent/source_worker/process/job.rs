//! One task or call in the core of a worker from source, from its arrival until its end.

use std::future::ready;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_types::http::{CallReport, traceparent};
use quorate_types::limits::DEFER_MS_MAX;
use quorate_types::span::SpanId;
use quorate_types::worker::{OutputPart, WorkerCall, WorkerCallId};
use quorate_types::worker_stream::{WorkAnswer, WorkRequest};
use quorate_types::{AgentId, NodeId, Payload};
use quorate_worker::Fault;
use tokio::sync::SetOnce;

use super::Subject;
use crate::agent::node::work::{AgentFault, Work};
use crate::agent::running::output::Output;
use crate::agent::workflows::worker_core::{Answer, Node};

/// The kernel enforces a call's deadline, by cancelling its work.
const NO_DEADLINE_MS: u64 = DEFER_MS_MAX;

/// A call's reply, or an empty result once a task's lease has ended.
pub(in crate::agent) type Outcome = Result<Payload, AgentFault>;

pub(super) struct Job {
    pub(super) subject: Subject,
    /// The reply of a call.
    pub(super) output: Option<Arc<Output>>,
    node: Node,
    progress: Mutex<Progress>,
    /// Set once the attempt has its outcome.
    finished: SetOnce<()>,
}

#[derive(Default)]
struct Progress {
    outcome: Option<Outcome>,
    /// Whether a request that would end the lease is in flight, or has done so.
    may_have_reported: bool,
    /// The reason why the latest such request has failed.
    refusal: Option<Fault>,
    replied_bytes: u64,
}

impl Job {
    /// `node` has the services of the whole instance.
    pub(super) fn new(node: &Node, subject: Subject) -> Self {
        let task = subject.task();
        Self {
            subject,
            output: task.is_none().then(|| Output::of_reply(&node.buffers)),
            node: Node { task, ..node.clone() },
            progress: Mutex::default(),
            finished: SetOnce::new(),
        }
    }

    pub(super) const fn is_task(&self) -> bool {
        self.subject.task().is_some()
    }

    pub(super) fn may_have_reported(&self) -> bool {
        self.progress.lock().may_have_reported
    }

    pub(super) fn on_cancelled(&self) {
        self.progress.lock().outcome.get_or_insert(Ok(Payload::default()));
    }

    pub(super) fn is_finished(&self) -> bool {
        self.finished.initialized()
    }

    /// Returns the job's outcome. Without one, the node has to end the attempt.
    pub(super) fn finish(&self) -> Option<Outcome> {
        assert!(self.finished.set(()).is_ok(), "an attempt has one outcome");
        self.progress.lock().outcome.take()
    }

    /// The fault of a job that has left the core without an outcome.
    pub(super) fn missing_outcome(&self) -> AgentFault {
        AgentFault::Failed(match &self.progress.lock().refusal {
            Some(refusal) => format!("the attempt's outcome was not recorded: {refusal}"),
            None => "the guest has ended its job without an outcome".to_owned(),
        })
    }

    /// A call's reply goes to the kernel as the result of its work, and all else to the API.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the node checks every other request")]
    pub(super) fn serve(self: Arc<Self>, request: WorkRequest) -> Answer {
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

    fn reply(&self, outcome: Outcome) -> Answer {
        self.progress.lock().outcome.get_or_insert(outcome);
        Box::pin(ready(Ok(WorkAnswer::Done)))
    }

    /// Answers once the caller has read enough of the reply.
    fn stream(self: Arc<Self>, part: &OutputPart, is_last: bool) -> Answer {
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
            // Nobody reads the reply of a call that has ended.
            tokio::select! {
                () = output.ready() => {}
                () = self.finished.wait() => {}
            }
            Ok(WorkAnswer::Done)
        })
    }

    /// Sends a request that may end the task's lease.
    fn report(self: Arc<Self>, request: WorkRequest) -> Answer {
        self.progress.lock().may_have_reported = true;
        let answer = self.node.send(request);

        Box::pin(async move {
            let answer = answer.await;
            let mut progress = self.progress.lock();

            match &answer {
                Ok(WorkAnswer::Written(written)) if !written.suspended => {
                    progress.may_have_reported = false;
                }
                Ok(_ended) => progress.outcome = Some(Ok(Payload::default())),
                Err(refusal) => {
                    progress.may_have_reported = false;
                    progress.refusal = Some(refusal.clone());
                }
            }
            answer
        })
    }
}

/// `span` is that of the work, if it is recorded.
pub(super) fn call_of(work: Work, span: Option<SpanId>, nonce: u64) -> WorkerCall {
    // A work item has no field for a broadcast's swarm.
    let (content_type, swarm) = match work.content_type.rsplit_once("; quorate-swarm=") {
        Some((content_type, swarm)) => (content_type, Some(swarm.to_owned())),
        None => (work.content_type.as_str(), None),
    };
    let capability = Some(work.capability.clone()).filter(|name| !name.is_empty());

    WorkerCall {
        // The reply finds its caller without an address.
        id: WorkerCallId { node: NodeId(0), agent: AgentId(0), nonce },
        input: work.input,
        content_type: content_type.to_owned(),
        capabilities: capability.into_iter().collect(),
        deadline_ms: NO_DEADLINE_MS,
        attempt: work.attempt,
        trace: work.trace,
        traceparent: span.map(|SpanId(span)| traceparent(work.trace, span)),
        reply: true,
        swarm,
    }
}

fn outcome_of(CallReport { result, error, retry, .. }: CallReport) -> Outcome {
    match error {
        None => Ok(result.unwrap_or_default()),
        Some(error) if retry => Err(AgentFault::Failed(error)),
        Some(error) => Err(AgentFault::Invalid(error)),
    }
}
