//! The replies of external workers to calls, and the exchange: results and replies in, work out.
//!
//! An exchange sends its results as one request per shard, and its replies as one request per node.
//! Both free slots, so the poll follows their answers. The usual exchange is faster: if it has only
//! results and the cluster has one shard, it polls at once, and one commit ends the old leases and
//! grants the new ones. With several shards, a slow one would hold up leases that are running out.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;

use futures::future::{join, join_all, join3};
use quorate_types::attestation::{AttemptFailure, AttemptResult};
use quorate_types::error::check_size;
use quorate_types::http::{
    CallAnswer, CallReport, DEADLINE_MS_MAX, Exchange, Exchanged, Receipt, ResultEffects,
    TaskReport,
};
use quorate_types::limits::{CALL_BYTES_MAX, REASON_BYTES_MAX};
use quorate_types::problem::Problem;
use quorate_types::service::{Consistency, NodePhase, op};
use quorate_types::task::LABEL_SESSION;
use quorate_types::text::clipped;
use quorate_types::view::LeaseGrant;
use quorate_types::worker::{
    AttemptEnd, EXCHANGE_ITEMS_MAX, Work, WorkPoll, WorkerCallId, WorkerRequest,
};
use quorate_types::{AgentId, Payload, Request, RequestError, ShardLayout, TaskId, Token, cbor};

use super::poll::{hand_back, take_work};
use crate::routes::blobs::check_payload_within;
use crate::routes::tasks::effects::LeasedTask;
use crate::routes::tasks::journal::write_exchanged;
use crate::server::access::Access;
use crate::server::answer::{Json, NoContent};
use crate::server::ownership::Resource;
use crate::server::wire::{ExchangedBody, WorkBody};
use crate::server::{Api, ApiResult, Input, only};

/// The content of one request to the node: half a log command, which leaves space for the rest.
const BATCH_BYTES: usize = 1 << 20;

pub(crate) async fn reply(input: &Input, body: CallAnswer) -> ApiResult<NoContent> {
    let id = input.id()?;
    let CallAnswer { result, error, retry } = body;
    if let (Some(offset), Some(rest), None) = (input.params.one("offset")?, &result, &error) {
        let rest = quorate_types::http::CallOutput { offset, chunk: rest.clone() };
        return super::attempts::write_call_output(input, id, rest, true).await;
    }
    let replies = vec![checked_reply(CallReport { id, result, error, retry })?];
    let request = op::report(WorkerRequest::Reply(replies));
    only(input.request(request).await?)??;
    Ok(NoContent)
}

pub(crate) async fn exchange(input: &Input, exchange: Exchange) -> ApiResult<Json<ExchangedBody>> {
    let agent = input.id()?;
    if !exchange.writes.is_empty() {
        // The request's body may have taken long to arrive.
        input.access.check_valid(&input.api)?;
        let reported = Box::pin(report_with_writes(input, agent, exchange));
        let body = input.access.while_valid(&input.api, reported).await??;
        return Ok(Json(body));
    }

    let outcome = run(&input.api, &input.access, agent, exchange, input.deadline()).await;
    let has_work =
        outcome.as_ref().is_ok_and(|it| !it.work.leases.is_empty() || !it.work.calls.is_empty());
    if !has_work {
        input.access.check_valid(&input.api)?;
    }

    Ok(Json(outcome?.into_body(input)))
}

/// Sends writes to journals and the other reports at once, so that they can share a commit.
async fn report_with_writes(
    input: &Input,
    agent: AgentId,
    mut exchange: Exchange,
) -> ApiResult<ExchangedBody> {
    check_limits(&exchange)?;
    if exchange.max > 0 {
        let reason = "`writes` needs `\"max\": 0`, because a poll would delay their outcomes";
        return Err(RequestError::Invalid(reason.to_owned()).into());
    }

    let writes = write_exchanged(input, std::mem::take(&mut exchange.writes));
    let has_only_writes = exchange.results.is_empty()
        && exchange.effects.is_empty()
        && exchange.replies.is_empty()
        && exchange.holding.as_ref().is_none_or(Vec::is_empty);
    let reports = async {
        // The empty rest would count as a heartbeat, and renew leases that the worker has given up.
        if has_only_writes {
            return Ok(Outcome::default());
        }
        run(&input.api, &input.access, agent, exchange, input.deadline()).await
    };

    let (writes, outcome) = join(writes, reports).await;
    let mut body = outcome?.into_body(input);
    body.writes = writes;
    Ok(body)
}

/// The receipts of an exchange, and the work that it has taken.
#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) results: Vec<Receipt>,
    pub(crate) replies: Vec<Receipt>,
    pub(crate) work: Work,
}

impl Outcome {
    fn into_body(self, input: &Input) -> ExchangedBody {
        let work = WorkBody::new(self.work, &input.api);
        ExchangedBody::new(self.results, self.replies, work)
    }
}

impl TryFrom<Outcome> for Exchanged {
    type Error = RequestError;

    fn try_from(Outcome { results, replies, work }: Outcome) -> Result<Self, RequestError> {
        if !work.heads.is_empty() {
            let reason = "an exchange on the native stream cannot carry an HTTP request; a worker \
                          that registers with `passthrough` must poll over HTTP";
            return Err(RequestError::Invalid(reason.to_owned()));
        }
        let leases = work.leases.into_iter().map(stream_lease).collect();
        Ok(Self { results, replies, leases, calls: work.calls, cancelled: work.cancelled })
    }
}

/// A lease on the native stream has no state or journal, and names its session only in a label.
fn stream_lease(LeaseGrant { lease, mut spec, .. }: LeaseGrant) -> LeaseGrant {
    if let Some(session) = spec.session.take() {
        spec.labels.insert(LABEL_SESSION.to_owned(), session.name);
    }
    LeaseGrant { lease, spec, state: None, journal: None }
}

/// Runs an exchange. The reports and the poll each get `deadline_ms`, the poll after its wait.
pub(crate) async fn run(
    api: &Api,
    access: &Access,
    agent: AgentId,
    exchange: Exchange,
    deadline_ms: u64,
) -> Result<Outcome, RequestError> {
    check_limits(&exchange)?;
    if !exchange.writes.is_empty() {
        let reason = "the native stream cannot carry `writes`; send them over HTTP";
        return Err(RequestError::Invalid(reason.to_owned()));
    }

    let Exchange { max_leases, max_calls, effects, .. } = exchange;
    let Exchange { incarnation, results, replies, max, wait_ms, holding, running, .. } = exchange;
    let namespace = namespace_limit(api, access, agent, deadline_ms).await?;
    let reported: Vec<_> = results.iter().map(|report| (report.task, report.token)).collect();
    let has_reports = !results.is_empty() || !replies.is_empty();
    let is_empty = max == 0 && !has_reports;
    // A stopping node refuses polls, and the worker would not get its receipts.
    let max = if has_reports && api.node.phase() == NodePhase::Stopping { 0 } else { max };
    let is_heartbeat = is_empty || holding.as_ref().is_some_and(|tokens| !tokens.is_empty());
    let effects = effects_by_lease(effects, &results)?;
    let results = pin!(check_results(api, access, results, effects, deadline_ms));
    let results = while_valid(api, access, results).await?;
    let overlaps =
        replies.is_empty() && results.is_one_request() && api.node.layout() == ShardLayout::ONE;
    let finish = |attempts| WorkerRequest::Finish { namespace: namespace.clone(), attempts };
    let heartbeat = async {
        if is_heartbeat {
            api.request_raw(Request::Heartbeat(agent, incarnation, None), deadline_ms).await?;
        }
        Ok::<(), RequestError>(())
    };
    let reports = join3(
        results.send(api, finish, deadline_ms),
        report_replies(api, agent, replies, deadline_ms),
        heartbeat,
    );
    let mut poll = WorkPoll {
        holding,
        running,
        max_leases,
        max_calls,
        ..WorkPoll::new(agent, incarnation, max, wait_ms)
    };
    // A worker learns of a refusal at once, since it may have to repeat the report.
    let is_refused = |receipts: &[Receipt]| receipts.iter().any(|receipt| !receipt.accepted);
    let (results, replies, mut work) = if overlaps && max > 0 {
        poll.reported.clone_from(&reported);
        let reports = async {
            let (results, replies, heartbeat) = reports.await;
            if is_refused(&results) || heartbeat.is_err() {
                // The poll must reach the node first. If this request fails, the poll only waits.
                tokio::task::yield_now().await;
                let end_wait = Request::Worker(WorkerRequest::EndWait(agent));
                drop(api.request_raw(end_wait, deadline_ms).await);
            }
            (results, replies, heartbeat)
        };
        let reports = pin!(reports);
        let reports = while_valid(api, access, reports);
        let (receipts, work) = join(reports, take_work(api, access, poll, deadline_ms)).await;
        let work = work?;
        let (results, replies, heartbeat) = receipts.inspect_err(|_ended| hand_back(api, &work))?;

        // An error would lose the work that the poll has taken.
        if work == Work::default() {
            heartbeat?;
        }
        (results, replies, work)
    } else {
        let (results, replies, heartbeat) = while_valid(api, access, pin!(reports)).await?;
        heartbeat?;
        if is_refused(&results) || is_refused(&replies) {
            poll.wait_ms = 0;
        }
        let work = if max > 0 {
            take_work(api, access, poll, deadline_ms).await?
        } else {
            Work::default()
        };
        (results, replies, work)
    };

    // This node may not have applied the results yet, and would deliver their leases again.
    work.leases.retain(|grant| {
        let lease = (grant.lease.task, grant.lease.token);
        !reported.iter().zip(&results).any(|(ended, receipt)| *ended == lease && receipt.accepted)
    });
    Ok(Outcome { results, replies, work })
}

/// Abandons `work` when the token ends, so that it cannot commit later.
async fn while_valid<T>(
    api: &Api,
    access: &Access,
    work: impl Future<Output = T>,
) -> Result<T, RequestError> {
    let done = access.while_valid(api, work).await;
    done.map_err(|ended| RequestError::Denied(ended.problem().detail.clone()))
}

fn check_limits(exchange: &Exchange) -> Result<(), RequestError> {
    let lists = [
        ("results", exchange.results.len()),
        ("replies", exchange.replies.len()),
        ("writes", exchange.writes.len()),
        ("running", exchange.running.len()),
    ];
    if let Some((name, count)) = lists.iter().find(|(_name, count)| *count > EXCHANGE_ITEMS_MAX) {
        let reason = format!("`{name}` has {count} items; the limit is {EXCHANGE_ITEMS_MAX}");
        return Err(RequestError::Invalid(reason));
    }
    if exchange.wait_ms > DEADLINE_MS_MAX {
        let reason = format!("`wait_ms` is {}; the limit is {DEADLINE_MS_MAX}", exchange.wait_ms);
        return Err(RequestError::Invalid(reason));
    }
    Ok(())
}

/// Checks a token that is limited to namespaces against the worker, and returns the worker's.
pub(crate) async fn namespace_limit(
    api: &Api,
    access: &Access,
    agent: AgentId,
    deadline_ms: u64,
) -> Result<Option<String>, RequestError> {
    if !access.is_limited() {
        return Ok(None);
    }
    match Resource::Agent(agent).namespace(api, Consistency::Linearizable, deadline_ms).await? {
        Some(namespace) if access.allows(&namespace) => Ok(Some(namespace)),
        Some(_) => Err(access.outside_namespaces(&format!("agent {agent} is in another"))),
        None => Err(RequestError::NotFound(format!("agent {agent}"))),
    }
}

fn outcome(
    result: Option<Payload>,
    error: Option<String>,
    retry: bool,
) -> Result<AttemptResult, RequestError> {
    match (result, error) {
        (result, None) => Ok(Ok(result.unwrap_or_default())),
        (None, Some(error)) => {
            Ok(Err(AttemptFailure { error: clipped(error, REASON_BYTES_MAX), retry }))
        }
        (Some(_), Some(_)) => {
            Err(RequestError::Invalid("a report cannot have both `result` and `error`".to_owned()))
        }
    }
}

fn checked_reply(report: CallReport) -> Result<(WorkerCallId, AttemptResult), RequestError> {
    let CallReport { id, result, error, retry } = report;
    let invalid = |reason: &str| Err(RequestError::Invalid(reason.to_owned()));
    match (&result, &error) {
        (None, None) => return invalid("a reply needs either `result` or `error`"),
        (Some(Payload::Blob { .. }), _) => {
            return invalid("a reply cannot be a blob; send `text` or `base64`");
        }
        (Some(Payload::Inline(body)), _) => check_size("the reply", body.len(), CALL_BYTES_MAX)?,
        (None, Some(_)) => {}
    }
    Ok((id, outcome(result, error, retry)?))
}

fn content_bytes(result: &AttemptResult) -> usize {
    match result {
        Ok(Payload::Inline(bytes)) => bytes.len(),
        Ok(Payload::Blob { .. }) => 0,
        Err(failure) => failure.error.len(),
    }
}

type EffectsByLease = BTreeMap<(TaskId, Token), ResultEffects>;

/// Fails unless each item has a result of its own, because that result would commit without it.
fn effects_by_lease(
    effects: Vec<ResultEffects>,
    reports: &[TaskReport],
) -> Result<EffectsByLease, RequestError> {
    let count = effects.len();
    let by_lease: EffectsByLease =
        effects.into_iter().map(|it| ((it.task, it.token), it)).collect();

    let results = reports.iter().filter(|report| report.error.is_none());
    let leases = results.map(|report| (report.task, report.token));
    let matched: Vec<_> = leases.filter(|lease| by_lease.contains_key(lease)).collect();
    if matched.len() == count && BTreeSet::from_iter(matched).len() == count {
        return Ok(by_lease);
    }
    let reason = "each item of `effects` needs exactly one result with its `task` and `token`";
    Err(RequestError::Invalid(reason.to_owned()))
}

async fn check_results(
    api: &Api,
    access: &Access,
    reports: Vec<TaskReport>,
    mut effects: EffectsByLease,
    deadline_ms: u64,
) -> Batches<AttemptEnd> {
    let mut batches = Batches::default();
    for TaskReport { task, token, result, error, retry } in reports {
        let checked = async {
            let group = api.node.layout().group_of_task(task);
            let group = group.ok_or_else(|| RequestError::NotFound(format!("task {task}")))?;
            let result = outcome(result, error, retry)?;
            if let Ok(payload) = &result {
                let checked = check_payload_within(api, access, deadline_ms, "the result", payload);
                checked.await.map_err(|error| error.problem().clone())?;
            }

            let mut end = AttemptEnd::new(task, token, result);
            if end.result.is_ok()
                && let Some(ResultEffects { state, append, events, .. }) =
                    effects.remove(&(task, token))
            {
                let leased = LeasedTask { api, access, task, token, deadline_ms };
                let checked = leased.checked_effects(state, append, events).await;
                end.effects = checked.map_err(|error| error.problem().clone())?;
            }
            Ok::<_, Problem>((group, end))
        };
        match checked.await {
            Ok((group, end)) => {
                let bytes =
                    content_bytes(&end.result) + end.effects.as_ref().map_or(0, cbor::length);
                batches.push(group.0.into(), bytes, end);
            }
            Err(problem) => batches.refuse(problem),
        }
    }
    batches
}

async fn report_replies(
    api: &Api,
    agent: AgentId,
    reports: Vec<CallReport>,
    deadline_ms: u64,
) -> Vec<Receipt> {
    let mut batches = Batches::default();
    for report in reports {
        match checked_reply(report) {
            Ok((id, result)) if id.agent == agent => {
                batches.push(id.node.0, content_bytes(&result), (id, result));
            }
            Ok((id, _result)) => {
                let reason = format!("call {id} was not handed to agent {agent}");
                batches.refuse(RequestError::Conflict(reason).into());
            }
            Err(error) => batches.refuse(error.into()),
        }
    }
    batches.send(api, WorkerRequest::Reply, deadline_ms).await
}

/// Reports, split by recipient and size, with a receipt for each in the order of arrival.
struct Batches<T> {
    receipts: Vec<Receipt>,
    /// The reports of each batch, with the indexes of their receipts.
    batches: Vec<(Vec<usize>, Vec<T>)>,
    /// The index and size of each recipient's latest batch.
    open: BTreeMap<u64, (usize, usize)>,
}

impl<T> Default for Batches<T> {
    fn default() -> Self {
        Self { receipts: Vec::new(), batches: Vec::new(), open: BTreeMap::new() }
    }
}

impl<T> Batches<T> {
    /// Whether there are reports, and one request carries all of them.
    fn is_one_request(&self) -> bool {
        matches!(&self.batches[..], [(indexes, _reports)] if indexes.len() == self.receipts.len())
    }

    fn refuse(&mut self, problem: Problem) {
        self.receipts.push(Err(problem).into());
    }

    fn push(&mut self, recipient: u64, bytes: usize, report: T) {
        let open = self.open.get(&recipient).filter(|(_at, held)| held + bytes <= BATCH_BYTES);
        let (at, held) = open.copied().unwrap_or_else(|| {
            self.batches.push((Vec::new(), Vec::new()));
            (self.batches.len() - 1, 0)
        });
        self.open.insert(recipient, (at, held + bytes));
        self.batches[at].0.push(self.receipts.len());
        self.batches[at].1.push(report);
        self.receipts.push(Receipt { accepted: false, problem: None });
    }

    async fn send(
        self,
        api: &Api,
        request: impl Fn(Vec<T>) -> WorkerRequest,
        deadline_ms: u64,
    ) -> Vec<Receipt> {
        let Self { mut receipts, batches, .. } = self;
        let (mut indexes, mut requests) = (Vec::new(), Vec::new());
        for (at, reports) in batches {
            indexes.push(at);
            requests.push(api.request_raw(op::report(request(reports)), deadline_ms));
        }
        for (indexes, answer) in indexes.into_iter().zip(join_all(requests).await) {
            let each = match answer {
                Ok(each) if each.len() == indexes.len() => each,
                other => vec![Err(other.err().unwrap_or_else(op::unexpected_reply)); indexes.len()],
            };
            for (at, result) in indexes.into_iter().zip(each) {
                receipts[at] = result.map_err(Problem::from).into();
            }
        }
        receipts
    }
}
