//! `/v1/decisions` and `/v1/council`: proposals, decisions and status of the BFT council.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use axum::response::sse::Event as Sent;
use quorate_proof::members::{Amendment, Change, Genesis};
use quorate_types::council::{
    Amend, CouncilReply, CouncilRequest, Decided, FEATURE_LEVEL, Heed, Motion,
};
use quorate_types::kv::Value;
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::{Refusal, Request, cbor};
use serde::Deserialize;

use crate::events::{problem_event, sse};
use crate::failure::{Answer, Failure};
use crate::feed::last_event_id;
use crate::params::{Named, Params};
use crate::state::{Api, Asked, Closing, DEADLINE_MS_DEFAULT, Shared, answered};
use crate::tasks::json_body;

const LIMIT_DEFAULT: u32 = 100;
/// Long-poll interval of a watch, short enough that a waiting request does not look stuck.
const WATCH_MS: u64 = 5_000;

/// A proposal as JSON. The value is a string or `{"base64": …}`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Moved {
    topic: String,
    value: Written,
    #[serde(default)]
    key: Option<String>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Written {
    Text(String),
    Value(Value),
}

macro_rules! decided {
    ($kind:ident, $api:expr, $request:expr, $deadline_ms:expr) => {
        match $api.door.council($request, $deadline_ms).await? {
            CouncilReply::$kind(answer) => answer,
            _another => return Err(Failure::unexpected(stringify!($kind))),
        }
    };
}

/// `POST /v1/decisions`
pub(crate) async fn decide(
    State(api): State<Shared>,
    asked: Asked,
    headers: HeaderMap,
    body: Body,
) -> Answer {
    let Moved { topic, value, key } = json_body(&api, &headers, body).await?;
    let value = match value {
        Written::Text(text) => Value(text.into()),
        Written::Value(value) => value,
    };
    let header = headers.get("idempotency-key").and_then(|value| value.to_str().ok());
    // Without an idempotency key, the trace id makes the proposal unique.
    let key = key.or(header.map(str::to_owned)).unwrap_or_else(|| asked.trace.to_string());
    let motion = Motion { topic, value, key };
    let deadline_ms = asked.deadline_or(DEADLINE_MS_DEFAULT);
    let decided = decided!(Decided, api, CouncilRequest::Decide(motion), deadline_ms);
    Ok(Json(decided).into_response())
}

/// `GET /v1/decisions`
pub(crate) async fn list(State(api): State<Shared>, asked: Asked, params: Params) -> Answer {
    let params = params.only(&["after", "topic", "limit", "wait_ms"])?;
    let request = CouncilRequest::Decisions {
        after: params.one("after")?.unwrap_or(0),
        topic: params.one("topic")?,
        limit: params.one("limit")?.unwrap_or(LIMIT_DEFAULT),
        wait_ms: params.one("wait_ms")?.unwrap_or(0),
    };
    let deadline_ms = asked.deadline_or(DEADLINE_MS_DEFAULT);
    Ok(Json(decided!(Decisions, api, request, deadline_ms)).into_response())
}

/// `GET /v1/decisions/{height}`
pub(crate) async fn proof(
    State(api): State<Shared>,
    Named(height): Named<u64>,
    asked: Asked,
) -> Answer {
    let deadline_ms = asked.deadline_or(DEADLINE_MS_DEFAULT);
    let proof = decided!(Proof, api, CouncilRequest::Proof(height), deadline_ms);
    Ok(([(CONTENT_TYPE, "application/cbor")], proof).into_response())
}

/// `GET /v1/council`
pub(crate) async fn standing(State(api): State<Shared>, asked: Asked) -> Answer {
    let deadline_ms = asked.deadline_or(DEADLINE_MS_DEFAULT);
    let standing = decided!(Standing, api, CouncilRequest::Standing, deadline_ms);
    Ok(Json(standing).into_response())
}

/// `POST /v1/council/members`
pub(crate) async fn amend(
    State(api): State<Shared>,
    asked: Asked,
    headers: HeaderMap,
    body: Body,
) -> Answer {
    let amend: Amend = json_body(&api, &headers, body).await?;
    let change = cbor::decode::<Amendment>(&amend.amendment.0, FRAME_BYTES_MAX);
    let is_new = change.is_ok_and(|amendment| matches!(amendment.change, Change::Mandate(_)));
    if is_new && answered!(Node, api, asked, Request::NodeStatus).feature_level < FEATURE_LEVEL {
        let why = "feature level too low: older members could not follow this decision; upgrade all \
         nodes, then run: quorate cluster feature-level raise";
        return Err(Refusal::Conflict(why.to_owned()).into());
    }
    let request = CouncilRequest::Amend(amend);
    let deadline_ms = asked.deadline_or(DEADLINE_MS_DEFAULT);
    Ok(Json(decided!(Standing, api, request, deadline_ms)).into_response())
}

/// `GET /v1/council/chain`
pub(crate) async fn chain(State(api): State<Shared>, asked: Asked) -> Answer {
    let deadline_ms = asked.deadline_or(DEADLINE_MS_DEFAULT);
    let chain = decided!(Chain, api, CouncilRequest::Chain, deadline_ms);
    Ok(([(CONTENT_TYPE, "application/cbor-seq")], chain.concat()).into_response())
}

/// Rejects a decision of a foreign council, since a cluster follows the first council it is shown.
pub(crate) async fn check_own(api: &Api, asked: Asked, heed: &Heed) -> Result<(), Failure> {
    let deadline_ms = asked.deadline_or(DEADLINE_MS_DEFAULT);
    let own = decided!(Standing, api, CouncilRequest::Standing, deadline_ms).council;
    let shown = cbor::decode::<Genesis>(&heed.genesis.0, FRAME_BYTES_MAX);
    match shown.map(|genesis| genesis.id()) {
        Ok(shown) if shown != own => Err(Refusal::Denied(format!(
            "council mismatch: this node belongs to council {}, not {}",
            own.short(),
            shown.short()
        ))
        .into()),
        Ok(_) | Err(_) => Ok(()),
    }
}

struct Watching {
    api: Shared,
    topic: Option<String>,
    after: u64,
    found: std::vec::IntoIter<Decided>,
    closing: Closing,
    _permit: tokio::sync::OwnedSemaphorePermit,
}

/// `GET /v1/decisions:watch`
pub(crate) async fn watch(State(api): State<Shared>, headers: HeaderMap, params: Params) -> Answer {
    let params = params.only(&["after", "topic"])?;
    let last = last_event_id(&headers).and_then(|id| id.parse().ok());
    let after = match last.or(params.one("after")?) {
        Some(after) => after,
        // Start at the current height.
        None => {
            let request = CouncilRequest::Standing;
            decided!(Standing, api, request, DEADLINE_MS_DEFAULT).height
        }
    };
    let watching = Watching {
        topic: params.one("topic")?,
        after,
        found: Vec::new().into_iter(),
        closing: api.closing(),
        _permit: api.stream_permit()?,
        api,
    };
    Ok(sse(futures::stream::unfold(Some(watching), step)))
}

type Step = Option<(Result<Sent, axum::Error>, Option<Watching>)>;

async fn step(watching: Option<Watching>) -> Step {
    let mut watching = watching?;
    loop {
        if let Some(decided) = watching.found.next() {
            // The id advances only on a height's last event, so a resume repeats a partial height.
            let whole = watching.found.as_slice().iter().all(|next| next.height > decided.height);
            let id = if whole { decided.height } else { decided.height - 1 };
            let sent = Sent::default().id(id.to_string()).event("decided").json_data(&decided);
            return Some((sent, Some(watching)));
        }
        let request = CouncilRequest::Decisions {
            after: watching.after,
            topic: watching.topic.clone(),
            limit: LIMIT_DEFAULT,
            wait_ms: WATCH_MS,
        };
        let answer = tokio::select! {
            answer = watching.api.door.council(request, 2 * WATCH_MS) => answer,
            () = watching.closing.wait() => return None,
        };
        match answer {
            Ok(CouncilReply::Decisions(page)) => {
                (watching.after, watching.found) = (page.after, page.decisions.into_iter());
            }
            Ok(_another) => return None,
            Err(refusal) => return Some((problem_event(&refusal.into()), None)),
        }
    }
}
