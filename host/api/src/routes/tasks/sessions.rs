//! `/v1/sessions`: sessions, their state, and signals and stops for their turns.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::access::Role;
use quorate_types::http::{SessionSignalled, SignalSession, StopTurn};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::service::{
    Consistency, SessionRequest, StateQuery, StateReader, Topic, WorkflowRequest, op,
};
use quorate_types::session::{SessionId, SessionPage, SessionSettings, SessionView, StatePage};
use quorate_types::worker_stream::StateSource;
use quorate_types::workflow::Signal;
use quorate_types::{Digest, Payload, Request, RequestError, TaskId, Token};
use tokio::time::{Instant, timeout_at};

use super::effects::LeasedTask;
use super::queues::listing;
use crate::routes::blobs::check_payload;
use crate::server::access::ticket;
use crate::server::answer::{Json, LargeJson, NoContent};
use crate::server::response_body::inline_bytes;
use crate::server::subscription::Subscription;
use crate::server::{ApiError, ApiResult, Input};

/// The time that a signal gives its turn to begin the wait. A reader can see the event that asks
/// for the signal just before that.
const SIGNAL_WAIT_MS: u64 = 2_000;

/// The session in the path.
pub(super) fn named(input: &Input) -> ApiResult<SessionId> {
    let id = SessionId::new(&input.namespace(), &input.segment, &input.subresource);
    id.check()?;
    Ok(id)
}

pub(crate) async fn list(input: &Input) -> ApiResult<Json<SessionPage>> {
    let capability = input.params.one("capability")?;
    let consistency = input.params.consistency()?;
    let request = match input.params.text("search").filter(|text| !text.is_empty()) {
        Some(text) => {
            op::search_sessions(listing(input)?, capability, text.to_owned(), consistency)
        }
        None => op::sessions(listing(input)?, capability, consistency),
    };
    input.request(request).await.map(Json)
}

pub(crate) async fn one(input: &Input) -> ApiResult<Json<SessionView>> {
    input.request(op::session(named(input)?, input.params.consistency()?)).await.map(Json)
}

pub(crate) async fn configure(input: &Input, settings: SessionSettings) -> ApiResult<NoContent> {
    input.commit(Request::Session(SessionRequest::Configure(named(input)?, settings))).await
}

/// The query, and the number of items that are wanted from the end of a list.
fn state_query(input: &Input) -> ApiResult<(StateQuery, Option<usize>)> {
    let last = input.params.one::<u64>("last")?;
    let last = last.map(|count| usize::try_from(count).unwrap_or(usize::MAX));

    match (input.params.one("key")?, input.params.one::<String>("cursor")?) {
        (Some(_), Some(_)) => Err(ApiError::invalid("`key` excludes `cursor`", "pass only one")),
        (Some(key), None) => Ok((StateQuery::Key(key), last)),
        (None, _) if last.is_some() => Err(ApiError::invalid("`last` needs `key`", "name a list")),
        (None, cursor) => Ok((StateQuery::After(cursor.unwrap_or_default()), None)),
    }
}

/// Charges the parts of a state to the node's budget for responses.
struct ListBudget<'a> {
    input: &'a Input,
}

impl<'a> ListBudget<'a> {
    /// A list is in memory as its parts, as one value, and as JSON.
    const COPIES: usize = 3;

    const fn new(input: &'a Input) -> Self {
        Self { input }
    }

    async fn page(
        &self,
        read: impl Future<Output = Result<StatePage, RequestError>>,
    ) -> Result<StatePage, RequestError> {
        let page = read.await?;
        self.input.read_memory.add(content_bytes(&page) * Self::COPIES)?;
        Ok(page)
    }

    async fn read(&self, digest: Digest, size: u64) -> Result<Bytes, RequestError> {
        let bytes = usize::try_from(size).unwrap_or(usize::MAX);
        self.input.read_memory.add(bytes.saturating_mul(Self::COPIES))?;
        self.input.api.node.get_blob(digest).await
    }
}

fn content_bytes(page: &StatePage) -> usize {
    page.values.values().map(inline_bytes).sum()
}

fn answer(page: StatePage) -> LargeJson<StatePage> {
    LargeJson { content_bytes: content_bytes(&page), body: page }
}

pub(crate) async fn state(input: &Input) -> ApiResult<LargeJson<StatePage>> {
    let (query, last) = state_query(input)?;
    read_state(input, &StateSource::Session(named(input)?), &query, last).await.map(answer)
}

pub(crate) async fn turn_state(input: &Input) -> ApiResult<LargeJson<StatePage>> {
    let task = input.id()?;
    let token = Token(input.params.required("token", "pass the lease's token")?);
    let (query, last) = state_query(input)?;
    read_state(input, &StateSource::Lease(task, token), &query, last).await.map(answer)
}

pub(crate) async fn read_state(
    input: &Input,
    source: &StateSource,
    query: &StateQuery,
    last: Option<usize>,
) -> ApiResult<StatePage> {
    let consistency = input.params.consistency()?;
    let deadline_ms = input.deadline();
    let page = |query| async move {
        match *source {
            StateSource::Lease(task, token) => {
                let leased =
                    LeasedTask { api: &input.api, access: &input.access, task, token, deadline_ms };
                leased.stored_state(query).await
            }
            StateSource::Session(ref id) => {
                let read = op::session_state(id.clone(), query, consistency);
                input.api.request_raw(read, deadline_ms).await
            }
        }
    };

    let budget = ListBudget::new(input);
    let page = |query| budget.page(page(query));
    let reader = StateReader { page, blob: |digest, size| budget.read(digest, size) };
    Ok(reader.read(query, last).await?)
}

pub(crate) async fn signal(
    input: &Input,
    body: SignalSession,
) -> ApiResult<Json<SessionSignalled>> {
    let id = named(input)?;
    if let Some(claims) = input.access.ticket() {
        if !claims.signals.contains(&body.name) {
            return Err(ticket::refuses(&format!("the signal `{}`", body.name)).into());
        }
        if !matches!(body.value, Payload::Inline(_)) {
            return Err(ticket::refuses("a value that is a blob").into());
        }
    }
    check_payload(input, "the signal's value", &body.value).await?;

    // The key records the choice of the turn, so that a repeat cannot reach the next one.
    let identity = input.identity(&input.key_scope(), &(&id, &body));
    let turn = input.once(identity, awaiting_turn(input, &id, &body)).await?;

    let signal = Signal { task: turn, name: body.name, value: body.value };
    input.request(Request::Workflow(WorkflowRequest::Signal(signal))).await?;
    Ok(Json(SessionSignalled { turn }))
}

pub(crate) async fn stop(input: &Input, body: StopTurn) -> ApiResult<Json<StopTurn>> {
    let id = named(input)?;
    let chosen = async {
        if body.turn.is_some() {
            return Ok(body.turn);
        }
        Ok(current(input, &id).await?.current)
    };

    // The key records the choice of the turn, so that a repeat cannot reach the next one.
    let identity = input.identity(&input.key_scope(), &("stop", &id, &body));
    let Some(turn) = input.once(identity, chosen).await? else {
        return Ok(Json(StopTurn::default()));
    };

    // A restricted worker node may not speak for an operator, so that is the second try.
    let stop = |is_operator| {
        let request = op::stop_turn(id.clone(), turn, is_operator);
        input.write_as(identity.map(|key| key.step(1)), request, input.deadline())
    };
    let stopped = match stop(false).await {
        Err(error) if error.problem().kind == ProblemKind::Denied => {
            let what = "stopping a turn whose handler does not pause on failure";
            if !input.access.ticket().is_some_and(|claims| claims.stops_any_turn) {
                input.access.check_role(Role::Operator, what)?;
            }
            stop(true).await?
        }
        stopped => stopped?,
    };
    Ok(Json(StopTurn::new(stopped.tasks.first().copied())))
}

/// Reads a session without its old turns, so that a lost pack holds up neither a stop nor a signal.
async fn current(input: &Input, id: &SessionId) -> ApiResult<SessionView> {
    input.request(op::current_turn(id.clone(), Consistency::Linearizable)).await
}

/// The turn that a signal is meant for, if that turn awaits it.
async fn awaiting_turn(input: &Input, id: &SessionId, signal: &SignalSession) -> ApiResult<TaskId> {
    let until = Instant::now() + Duration::from_millis(SIGNAL_WAIT_MS.min(input.deadline() / 2));

    let mut session = current(input, id).await?;
    let meant = signal.turn.or(session.current);
    // Any other signal may repeat one for an earlier turn, so it must not wait for this turn.
    let may_wait = signal.turn.is_some() || session.ended_turns == 0;
    while let Some(turn) = session.current.filter(|turn| Some(*turn) == meant) {
        if session.awaits.contains(&signal.name) {
            return Ok(turn);
        }
        if !may_wait || Instant::now() >= until {
            break;
        }

        let topic = Topic::Signal { session: id.clone(), turn, name: signal.name.clone() };
        let mut moment = Subscription::new(Arc::clone(&input.api), topic, input.deadline());
        if let Ok(Err(error)) = timeout_at(until, moment.next()).await {
            return Err(error.into());
        }
        session = current(input, id).await?;
    }

    let name = &signal.name;
    let detail = match meant {
        None => format!("session `{id}` has no current turn to take the signal `{name}`"),
        Some(turn) if session.current != meant => {
            format!("task {turn} is not the current turn of session `{id}`")
        }
        Some(turn) => format!("turn {turn} of session `{id}` does not await the signal `{name}`"),
    };
    let next = format!("see what it awaits: quorate session get {} {}", id.capability(), id.name());
    Err(Problem::new(ProblemKind::Conflict, detail, next).into())
}
