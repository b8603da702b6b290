//! `/v1/decisions` and `/v1/council`: proposals, decisions and status of the BFT council.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use axum::response::sse::Event as SseEvent;
use quorate_signing::members::{Change, Genesis, Reconfiguration};
use quorate_types::council::{
    ApplyDecision, CouncilReply, CouncilRequest, Decided, FEATURE_LEVEL, Proposal,
    ReconfigureRequest,
};
use quorate_types::kv::Value;
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::{Request, RequestError, cbor};
use serde::Deserialize;

use crate::server::sse::{last_event_id, problem_event, sse};
use crate::server::{
    Api, ApiError, ApiResult, Closing, Context, DEADLINE_MS_DEFAULT, Params, Segment, Shared,
    fetch, json_body,
};

const LIMIT_DEFAULT: u32 = 100;
/// Long-poll interval of a watch, short enough that a waiting request does not look stuck.
const WATCH_MS: u64 = 5_000;

/// A proposal as JSON. The value is a string or `{"base64": …}`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ProposalBody {
    topic: String,
    value: ValueBody,
    #[serde(default)]
    key: Option<String>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum ValueBody {
    Text(String),
    Value(Value),
}

macro_rules! decided {
    ($kind:ident, $api:expr, $request:expr, $deadline_ms:expr) => {
        match $api.node.council($request, $deadline_ms).await? {
            CouncilReply::$kind(answer) => answer,
            _another => return Err(ApiError::unexpected(stringify!($kind))),
        }
    };
}

pub(crate) async fn decide(
    State(api): State<Shared>,
    ctx: Context,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let ProposalBody { topic, value, key } = json_body(&api, &headers, body).await?;
    let value = match value {
        ValueBody::Text(text) => Value(text.into()),
        ValueBody::Value(value) => value,
    };
    let header = headers.get("idempotency-key").and_then(|value| value.to_str().ok());
    // Without an idempotency key, the trace id makes the proposal unique.
    let key = key.or(header.map(str::to_owned)).unwrap_or_else(|| ctx.trace.to_string());
    let motion = Proposal { topic, value, key };
    let deadline_ms = ctx.deadline_or(DEADLINE_MS_DEFAULT);
    let decided = decided!(Decided, api, CouncilRequest::Decide(motion), deadline_ms);
    Ok(Json(decided).into_response())
}

pub(crate) async fn list(State(api): State<Shared>, ctx: Context, params: Params) -> ApiResult {
    let params = params.only(&["after", "topic", "limit", "wait_ms"])?;
    let request = CouncilRequest::Decisions {
        after: params.one("after")?.unwrap_or(0),
        topic: params.one("topic")?,
        limit: params.one("limit")?.unwrap_or(LIMIT_DEFAULT),
        wait_ms: params.one("wait_ms")?.unwrap_or(0),
    };
    let deadline_ms = ctx.deadline_or(DEADLINE_MS_DEFAULT);
    Ok(Json(decided!(Decisions, api, request, deadline_ms)).into_response())
}

pub(crate) async fn proof(
    State(api): State<Shared>,
    Segment(height): Segment<u64>,
    ctx: Context,
) -> ApiResult {
    let deadline_ms = ctx.deadline_or(DEADLINE_MS_DEFAULT);
    let proof = decided!(Proof, api, CouncilRequest::Proof(height), deadline_ms);
    Ok(([(CONTENT_TYPE, "application/cbor")], proof).into_response())
}

pub(crate) async fn status(State(api): State<Shared>, ctx: Context) -> ApiResult {
    let deadline_ms = ctx.deadline_or(DEADLINE_MS_DEFAULT);
    let standing = decided!(Status, api, CouncilRequest::Status, deadline_ms);
    Ok(Json(standing).into_response())
}

pub(crate) async fn reconfigure(
    State(api): State<Shared>,
    ctx: Context,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let amend: ReconfigureRequest = json_body(&api, &headers, body).await?;
    let change = cbor::decode::<Reconfiguration>(&amend.amendment.0, FRAME_BYTES_MAX);
    let is_new = change.is_ok_and(|decoded| matches!(decoded.change, Change::Pin(_)));
    if is_new && fetch!(Node, api, ctx, Request::NodeStatus).feature_level < FEATURE_LEVEL {
        let why = "feature level too low: older members could not follow this decision; upgrade all \
         nodes, then run: quorate cluster feature-level raise";
        return Err(RequestError::Conflict(why.to_owned()).into());
    }
    let request = CouncilRequest::Reconfigure(amend);
    let deadline_ms = ctx.deadline_or(DEADLINE_MS_DEFAULT);
    Ok(Json(decided!(Status, api, request, deadline_ms)).into_response())
}

pub(crate) async fn chain(State(api): State<Shared>, ctx: Context) -> ApiResult {
    let deadline_ms = ctx.deadline_or(DEADLINE_MS_DEFAULT);
    let chain = decided!(Chain, api, CouncilRequest::Chain, deadline_ms);
    Ok(([(CONTENT_TYPE, "application/cbor-seq")], chain.concat()).into_response())
}

/// Rejects a decision of a foreign council, since a cluster follows the first council it is shown.
pub(crate) async fn check_own(
    api: &Api,
    ctx: Context,
    decision: &ApplyDecision,
) -> Result<(), ApiError> {
    let deadline_ms = ctx.deadline_or(DEADLINE_MS_DEFAULT);
    let own = decided!(Status, api, CouncilRequest::Status, deadline_ms).council;
    let shown = cbor::decode::<Genesis>(&decision.genesis.0, FRAME_BYTES_MAX);
    match shown.map(|genesis| genesis.id()) {
        Ok(shown) if shown != own => Err(RequestError::Denied(format!(
            "council mismatch: this node belongs to council {}, not {}",
            own.short(),
            shown.short()
        ))
        .into()),
        Ok(_) | Err(_) => Ok(()),
    }
}

struct Watcher {
    api: Shared,
    topic: Option<String>,
    after: u64,
    found: std::vec::IntoIter<Decided>,
    closing: Closing,
    _permit: tokio::sync::OwnedSemaphorePermit,
}

pub(crate) async fn watch(
    State(api): State<Shared>,
    headers: HeaderMap,
    params: Params,
) -> ApiResult {
    let params = params.only(&["after", "topic"])?;
    let last = last_event_id(&headers).and_then(|id| id.parse().ok());
    let after = match last.or(params.one("after")?) {
        Some(after) => after,
        None => {
            let request = CouncilRequest::Status;
            decided!(Status, api, request, DEADLINE_MS_DEFAULT).height
        }
    };
    let watcher = Watcher {
        topic: params.one("topic")?,
        after,
        found: Vec::new().into_iter(),
        closing: api.closing(),
        _permit: api.stream_permit()?,
        api,
    };
    Ok(sse(futures::stream::unfold(Some(watcher), step)))
}

type Step = Option<(Result<SseEvent, axum::Error>, Option<Watcher>)>;

async fn step(watcher: Option<Watcher>) -> Step {
    let mut watcher = watcher?;
    loop {
        if let Some(decided) = watcher.found.next() {
            // The id advances only on a height's last event, so a resume repeats a partial height.
            let whole = watcher.found.as_slice().iter().all(|next| next.height > decided.height);
            let id = if whole { decided.height } else { decided.height - 1 };
            let sent = SseEvent::default().id(id.to_string()).event("decided").json_data(&decided);
            return Some((sent, Some(watcher)));
        }
        let (after, topic) = (watcher.after, watcher.topic.clone());
        let request =
            CouncilRequest::Decisions { after, topic, limit: LIMIT_DEFAULT, wait_ms: WATCH_MS };
        let answer = tokio::select! {
            answer = watcher.api.node.council(request, 2 * WATCH_MS) => answer,
            () = watcher.closing.wait() => return None,
        };
        match answer {
            Ok(CouncilReply::Decisions(page)) => {
                (watcher.after, watcher.found) = (page.after, page.decisions.into_iter());
            }
            Ok(_another) => return None,
            Err(error) => return Some((problem_event(&error.into()), None)),
        }
    }
}
