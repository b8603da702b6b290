//! The node's services for one work item, within the agent's grants.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::service::ReplyFuture;
use quorate_types::worker_stream::{StateSource, WorkAnswer, WorkRequest};
use quorate_types::{Digest, RequestError, TaskId};
use quorate_worker::Fault;

use crate::agent::node::env::{AgentEnv, Level};
use crate::agent::node::grants::{Grant, Grants};
use crate::agent::telemetry::redact::Redactor;
use crate::agent::telemetry::traces::Traces;
use crate::memory::buffer::{Buffer, BufferError, Buffers};

pub(in crate::agent) type Answer = ReplyFuture<Result<WorkAnswer, Fault>>;

#[derive(Clone)]
pub(in crate::agent) struct Node {
    pub(in crate::agent) env: Arc<dyn AgentEnv>,
    pub(in crate::agent) grants: Grants,
    pub(in crate::agent) redactor: Arc<Redactor>,
    pub(in crate::agent) buffers: Buffers,
    pub(in crate::agent) traces: Arc<Traces>,
    /// The only task that the core may use.
    pub(in crate::agent) task: Option<TaskId>,
}

impl Node {
    /// Sends a request about the task to the node's API.
    pub(in crate::agent) fn send(&self, request: WorkRequest) -> Answer {
        if let Err(refusal) = self.check(&request) {
            return Box::pin(ready(Err(refusal)));
        }

        let answer = self.env.serve(request);
        Box::pin(async { answer.await.map_err(Fault::Refused) })
    }

    pub(in crate::agent) fn log_error(&self, task: Option<TaskId>, text: &str) {
        match task {
            Some(task) => self.env.log_for_task(task, Level::Error, text),
            None => self.env.log(Level::Error, text),
        }
    }

    /// The blob counts against the instance's memory for as long as the core holds it.
    pub(super) fn fetch(&self, digest: Digest) -> ReplyFuture<Result<Bytes, Fault>> {
        let is_granted = self.require(Grant::Blobs, "a large value");
        let env = Arc::clone(&self.env);
        let mut reservation = self.buffers.create(0);

        Box::pin(async move {
            is_granted?;
            let size = env.blob_bytes(digest).await.map_err(refused)?;
            reservation.reserve(usize::try_from(size).unwrap_or(usize::MAX)).map_err(no_memory)?;

            let content = env.read_blob(digest).await.map_err(refused)?;
            Ok(Bytes::from_owner(Reserved { content, _reservation: reservation }))
        })
    }

    pub(super) fn store(&self, content: Bytes) -> ReplyFuture<Result<(Digest, u64), Fault>> {
        let size = content.len() as u64;
        let write =
            self.require(Grant::Blobs, "a large value").map(|()| self.env.write_blob(content));
        Box::pin(async move { Ok((write?.await.map_err(refused)?, size)) })
    }

    /// The API does not check whose task a request of the core is about.
    fn check(&self, request: &WorkRequest) -> Result<(), Fault> {
        let (task, uses_journal) = match request {
            WorkRequest::Write(write) => (Some(write.task), true),
            WorkRequest::RunCode(call) => (Some(call.task), true),
            WorkRequest::ReadJournal { task, .. } | WorkRequest::Publish(task, _) => {
                (Some(*task), true)
            }
            WorkRequest::ReadState(source, _read) => match **source {
                StateSource::Lease(task, _token) => (Some(task), true),
                StateSource::Session(_) => (None, true),
            },
            WorkRequest::Cancelling(tasks) => {
                (tasks.first().copied().filter(|_task| tasks.len() == 1), false)
            }
            WorkRequest::Finish(finish) => (Some(finish.report.task), false),
            WorkRequest::Output(task, ..)
            | WorkRequest::Progress(task, _)
            | WorkRequest::Defer(task, _)
            | WorkRequest::Pause(task, _) => (Some(*task), false),
            WorkRequest::Register { .. }
            | WorkRequest::Deregister(_)
            | WorkRequest::FindReplacement(..)
            | WorkRequest::FindSuccessor(_)
            | WorkRequest::Metrics(..)
            | WorkRequest::Credits(_)
            | WorkRequest::Renew(..)
            | WorkRequest::Reply(_)
            | WorkRequest::ReplyPart { .. }
            | WorkRequest::Respond { .. }
            | WorkRequest::DeferCall(..) => (None, false),
        };

        if task.is_none() || task != self.task {
            return Err(Fault::Unusable("a hosted worker may use only its own task".to_owned()));
        }
        if uses_journal { self.require(Grant::Journal, "a workflow or a session") } else { Ok(()) }
    }

    fn require(&self, grant: Grant, subject: &str) -> Result<(), Fault> {
        if self.grants.has(grant) {
            return Ok(());
        }

        let detail = format!("{subject} needs the grant `{}`", grant.name());
        let next = "add the grant to the deployment, and to the signature if there is one";
        Err(Fault::Refused(Box::new(Problem::new(ProblemKind::Forbidden, detail, next))))
    }
}

struct Reserved {
    content: Bytes,
    _reservation: Buffer,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.content
    }
}

fn no_memory(error: BufferError) -> Fault {
    match error {
        BufferError::NodeFull => refused(RequestError::Unavailable(error.to_string())),
        BufferError::InstanceFull | BufferError::TooLarge(_) => Fault::Unusable(
            "the values exceed the memory that the node holds for one instance".to_owned(),
        ),
    }
}

fn refused(error: RequestError) -> Fault {
    Fault::Refused(Box::new(error.into()))
}
