//! Serves one frame of a worker with the code of its HTTP route.

use std::sync::Arc;

use quorate_types::access::Role;
use quorate_types::error::check_size;
use quorate_types::http::{CallOutput, ResponsePart, TaskIds, TaskOutput};
use quorate_types::limits::KEY_BYTES_MAX;
use quorate_types::problem::Problem;
use quorate_types::routing::check_metrics;
use quorate_types::service::{Consistency, StateQuery, op};
use quorate_types::worker::WorkerRequest;
use quorate_types::worker_stream::{StateRead, StateSource, WorkAnswer, WorkRequest};
use quorate_types::{AgentId, Payload, Request, TaskId, Token};
use tokio::sync::OwnedSemaphorePermit;

use super::{WorkerStream, entries, problem};
use crate::routes::agents::registration::{self, RegistrationBody};
use crate::routes::agents::{agent_search, attempts, calls};
use crate::routes::stream::stream_socket::Peer;
use crate::routes::tasks::{self, journal, sessions, task_events};
use crate::server::audit::AuditLine;
use crate::server::outbox::Urgency;
use crate::server::ownership::{Resource, check_resource};
use crate::server::route::Audited;
use crate::server::{ApiResult, Input};

/// A part of at most this size is a few tokens, whose sender is in no hurry for the answer.
const TOKENS_BYTES_MAX: usize = 4 << 10;

/// The requests that share a limit, so that those which wait for long hold up no others.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Table {
    /// While this table is full, the stream is not read. The others refuse requests as busy.
    Prompt,
    Credits,
    /// Their answers may be large.
    Reads,
    /// Parts of replies, which may wait for a reader.
    Tokens,
    LargeParts,
    /// Calls of a runner, which may wait for a slot. Their answers may be large too.
    Runner,
}

/// The facts about a kind of request that decide how it is admitted.
#[derive(Clone, Copy)]
pub(super) struct Traits {
    /// The least role that may send it.
    pub(super) role: Role,
    pub(super) table: Table,
    /// Whether it changes the log, which a token that was revoked while this node was away must not.
    commits: bool,
}

impl Traits {
    pub(super) fn of(request: &WorkRequest) -> Self {
        let plain = Self { role: Role::Worker, table: Table::Prompt, commits: false };

        match request {
            // A read that confirms a lease also renews it.
            WorkRequest::ReadJournal { token: Some(_), .. } => {
                Self { table: Table::Reads, ..plain }
            }
            WorkRequest::ReadJournal { token: None, .. } | WorkRequest::ReadState(..) => {
                Self { role: Role::Viewer, table: Table::Reads, ..plain }
            }
            WorkRequest::Register { .. }
            | WorkRequest::Deregister(_)
            | WorkRequest::Write(_)
            | WorkRequest::Finish(_)
            | WorkRequest::Defer(..)
            | WorkRequest::Pause(..) => Self { commits: true, ..plain },
            WorkRequest::ReplyPart { part, .. } | WorkRequest::Respond { part, .. } => {
                let is_small = part.bytes.len() <= TOKENS_BYTES_MAX;
                Self { table: if is_small { Table::Tokens } else { Table::LargeParts }, ..plain }
            }
            WorkRequest::Credits(_) => Self { table: Table::Credits, ..plain },
            WorkRequest::RunCode(_) => Self { table: Table::Runner, ..plain },
            WorkRequest::FindReplacement(..)
            | WorkRequest::FindSuccessor(_)
            | WorkRequest::Metrics(..)
            | WorkRequest::Renew(..)
            | WorkRequest::Cancelling(_)
            | WorkRequest::Publish(..)
            | WorkRequest::Output(..)
            | WorkRequest::Progress(..)
            | WorkRequest::Reply(_)
            | WorkRequest::DeferCall(..) => plain,
        }
    }
}

/// The thing whose namespace the caller's token must cover.
enum Subject<'a> {
    Task(TaskId),
    Agent(AgentId),
    Namespace(&'a str),
    /// The route checks its body itself.
    Body,
}

impl<'a> Subject<'a> {
    fn of(request: &'a WorkRequest) -> Self {
        match request {
            WorkRequest::Register { .. }
            | WorkRequest::FindSuccessor(_)
            | WorkRequest::Cancelling(_)
            | WorkRequest::RunCode(_) => Self::Body,
            WorkRequest::Deregister(agent)
            | WorkRequest::FindReplacement(agent, _)
            | WorkRequest::Metrics(agent, _) => Self::Agent(agent.id),
            WorkRequest::Credits(credits) => Self::Agent(credits.agent.id),
            WorkRequest::Finish(finish) => Self::Agent(finish.agent.id),
            WorkRequest::Reply(reply) => Self::Agent(reply.id.agent),
            WorkRequest::ReplyPart { call, .. }
            | WorkRequest::Respond { call, .. }
            | WorkRequest::DeferCall(call, _) => Self::Agent(call.agent),
            WorkRequest::Write(write) => Self::Task(write.task),
            WorkRequest::Renew(task, _)
            | WorkRequest::ReadJournal { task, .. }
            | WorkRequest::Publish(task, _)
            | WorkRequest::Output(task, ..)
            | WorkRequest::Progress(task, _)
            | WorkRequest::Defer(task, _)
            | WorkRequest::Pause(task, _) => Self::Task(*task),
            WorkRequest::ReadState(source, _read) => match &**source {
                StateSource::Lease(task, _token) => Self::Task(*task),
                StateSource::Session(session) => Self::Namespace(session.namespace()),
            },
        }
    }
}

pub(super) async fn serve(
    stream: Arc<WorkerStream>,
    (id, timeout_ms): (u64, u64),
    mut request: WorkRequest,
    _permit: OwnedSemaphorePermit,
) {
    let urgency = urgency_of(&request);
    let mut input = stream.input(timeout_ms);
    if let WorkRequest::Register { key, .. } = &mut request {
        input.key = Some(std::mem::take(key));
    }

    let line = audit_line(&stream.peer, &request);
    let answer = async {
        check(&stream, &input, &request).await?;
        line.iter().for_each(AuditLine::write_intent);
        run(&input, request).await
    };

    let answer = answer.await.map_err(problem);
    match (line, &answer) {
        (Some(line), Ok(_answer)) => line.succeed(),
        (Some(line), Err(problem)) => line.fail(*problem.clone()),
        (None, _) => {}
    }
    stream.answer(id, answer, urgency).await;
}

/// Serves a request of a core that this node runs. Its results do not wait for an exchange.
pub(crate) async fn serve_hosted(
    input: &Input,
    request: WorkRequest,
) -> Result<WorkAnswer, Box<Problem>> {
    let WorkRequest::Finish(finish) = request else {
        return run(input, request).await.map_err(problem);
    };

    let finished = Box::pin(tasks::finish(input, finish.report, finish.effects)).await;
    finished.map(|_no_content| WorkAnswer::Done).map_err(problem)
}

/// Like every `DELETE`, the end of a registration has a line in the audit log.
pub(super) fn audit_line(peer: &Peer, request: &WorkRequest) -> Option<AuditLine> {
    let WorkRequest::Deregister(agent) = request else { return None };
    let operation = "deregister".to_owned();

    let line = AuditLine::new(&peer.api, Audited::Always, peer.origin, peer.trace, operation);
    line.set_caller(&peer.access);
    line.note("id", agent.id);
    Some(line)
}

fn urgency_of(request: &WorkRequest) -> Urgency {
    let is_tokens = matches!(
        request,
        WorkRequest::Respond { head: None, part, is_last: false, .. } if part.bytes.len() <= TOKENS_BYTES_MAX
    );
    if is_tokens { Urgency::Soon } else { Urgency::Now }
}

async fn check(stream: &WorkerStream, input: &Input, request: &WorkRequest) -> ApiResult<()> {
    if let WorkRequest::ReadState(source, _read) = request
        && let StateSource::Session(session) = &**source
    {
        session.check()?;
    }
    if Traits::of(request).commits {
        input.access.await_revocations(&input.api, input.deadline()).await?;
        input.access.check_valid(&input.api)?;
    }
    if !input.access.is_limited() {
        return Ok(());
    }

    match Subject::of(request) {
        Subject::Task(task) => {
            Box::pin(check_resource(input, "task", Resource::Task(task), &task.to_string())).await
        }
        Subject::Agent(agent) => Ok(stream.check_agent(agent, input.deadline()).await?),
        Subject::Namespace(namespace) => Ok(input.access.check_namespace(namespace)?),
        Subject::Body => Ok(()),
    }
}

/// The large futures are boxed, so that a streamed token does not pay for their size.
async fn run(input: &Input, request: WorkRequest) -> ApiResult<WorkAnswer> {
    let done = |_no_content| WorkAnswer::Done;

    match request {
        WorkRequest::Register { registration, profile, .. } => {
            check_size(
                "the idempotency key",
                input.key.as_ref().map_or(0, String::len),
                KEY_BYTES_MAX,
            )?;
            let body = RegistrationBody::new(*registration, *profile);
            Box::pin(registration::commit(input, body)).await.map(WorkAnswer::Registered)
        }
        WorkRequest::Deregister(agent) => {
            Box::pin(input.commit(Request::Deregister(agent.id, agent.incarnation))).await.map(done)
        }
        WorkRequest::FindReplacement(agent, name) => {
            Box::pin(agent_search::is_replaced(input, agent, &name)).await.map(WorkAnswer::Found)
        }
        WorkRequest::FindSuccessor(query) => {
            Box::pin(agent_search::has_successor(input, *query)).await.map(WorkAnswer::Found)
        }
        WorkRequest::Metrics(agent, metrics) => {
            check_metrics(&metrics)?;
            let report = WorkerRequest::Metrics(agent.id, agent.incarnation, metrics);
            input.request(Request::Worker(report)).await.map(|()| WorkAnswer::Done)
        }

        WorkRequest::Renew(task, token) => {
            input.request(op::renew(task, token)).await.map(|_term_ms| WorkAnswer::Done)
        }
        WorkRequest::Write(write) => {
            let task = write.task;
            Box::pin(journal::write_streamed(input, task, entries::body_of(*write)?))
                .await
                .map(WorkAnswer::Written)
        }
        WorkRequest::ReadJournal { task, after, token } => {
            Box::pin(read_journal(input, task, after, token)).await
        }
        WorkRequest::ReadState(source, read) => Box::pin(read_state(input, &source, read)).await,
        WorkRequest::Cancelling(tasks) => {
            let cancelling = Box::pin(attempts::cancelling(input, TaskIds::new(tasks))).await?;
            Ok(WorkAnswer::Cancelling(cancelling.0.ids))
        }
        WorkRequest::Publish(task, events) => {
            task_events::publish_for(input, task, events).await.map(WorkAnswer::Published)
        }
        WorkRequest::Output(task, token, part) => {
            let body =
                TaskOutput { token, offset: part.offset, chunk: Payload::Inline(part.bytes) };
            attempts::write_task_output(input, task, body).await.map(done)
        }
        WorkRequest::Progress(task, progress) => {
            attempts::report_progress(input, task, progress).await.map(done)
        }
        WorkRequest::Defer(task, deferral) => {
            Box::pin(attempts::defer_leased(input, task, deferral)).await.map(done)
        }
        WorkRequest::Pause(task, pause) => {
            Box::pin(attempts::pause_leased(input, task, pause)).await.map(done)
        }
        WorkRequest::RunCode(call) => {
            input.access.check_namespace(&call.namespace)?;
            let reply = Box::pin(calls::call_runner(input, *call)).await;
            Ok(WorkAnswer::RunnerReply(reply.map_err(problem)))
        }

        WorkRequest::ReplyPart { call, part, is_last } => {
            let body = CallOutput { offset: part.offset, chunk: Payload::Inline(part.bytes) };
            attempts::write_call_output(input, call, body, is_last).await.map(done)
        }
        WorkRequest::Respond { call, head, part, is_last } => {
            let mut body = ResponsePart::default();
            body.head = head.map(|head| *head);
            body.offset = part.offset;
            body.chunk = Payload::Inline(part.bytes);
            body.end = is_last;
            attempts::respond(input, call, body).await.map(done)
        }
        WorkRequest::DeferCall(call, deferral) => {
            attempts::hand_back_call(input, call, deferral).await.map(done)
        }

        WorkRequest::Credits(_) | WorkRequest::Finish(_) | WorkRequest::Reply(_) => {
            unreachable!("the stream serves these itself")
        }
    }
}

async fn read_journal(
    input: &Input,
    task: TaskId,
    after: u64,
    token: Option<Token>,
) -> ApiResult<WorkAnswer> {
    let page = input.request(op::journal(task, after, Consistency::Linearizable)).await?;
    if let Some(token) = token.filter(|_token| !page.entries.is_empty()) {
        input.request(op::renew(task, token)).await?;
    }
    Ok(WorkAnswer::Journal(page))
}

async fn read_state(input: &Input, source: &StateSource, read: StateRead) -> ApiResult<WorkAnswer> {
    let (query, last) = match read {
        StateRead::Key(key, last) => (StateQuery::Key(key), last),
        StateRead::Page(cursor) => (StateQuery::After(cursor), None),
    };
    let last = last.map(|count| usize::try_from(count).unwrap_or(usize::MAX));

    let page = sessions::read_state(input, source, &query, last).await?;
    Ok(WorkAnswer::State(Box::new(page)))
}
