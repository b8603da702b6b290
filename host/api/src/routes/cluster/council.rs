//! `/v1/decisions` and `/v1/council`: proposals, decisions and status of the BFT council.

use std::sync::Arc;

use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use quorate_signing::members::Genesis;
use quorate_types::council::{
    ApplyDecision, CouncilReply, CouncilRequest, CouncilStatus, Decided, Decisions, Proposal,
    ReconfigureRequest,
};
use quorate_types::kv::Value;
use quorate_types::limits::{DEADLINE_MS_MAX, FRAME_BYTES_MAX};
use quorate_types::{RequestError, cbor};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::server::answer::{Json, raw_answer};
use crate::server::idempotency::agreed_key;
use crate::server::sse::{EventData, Events, Item, sse};
use crate::server::{ApiError, ApiResult, Closing, DEADLINE_MS_DEFAULT, Input, Shared};

const LIMIT_DEFAULT: u32 = 100;
/// Long-poll interval of a watch, short enough that a waiting request does not look stuck.
const WATCH_MS: u64 = 5_000;

const CBOR: &str = "application/cbor";
const CBOR_SEQUENCE: &str = "application/cbor-seq";

/// A proposal as JSON. The value is a string or `{"base64": …}`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProposalBody {
    #[schemars(length(min = 1))]
    topic: String,
    value: Value,
    #[serde(default)]
    key: Option<String>,
}

macro_rules! decided {
    ($kind:ident, $api:expr, $request:expr, $deadline_ms:expr) => {
        match $api.node.council($request, $deadline_ms).await? {
            CouncilReply::$kind(answer) => answer,
            _another => return Err(ApiError::unexpected(stringify!($kind))),
        }
    };
}

pub(crate) async fn decide(input: &Input, body: ProposalBody) -> ApiResult<Json<Decided>> {
    let ProposalBody { topic, value, key } = body;
    input.audit("topic", &topic);

    // The Rust client's field is not optional, so an empty one means that there is no key.
    let key = agreed_key(input.key.as_deref(), "key", key.filter(|key| !key.is_empty()))?;
    let proposal = Proposal { topic, value, key: key.unwrap_or_else(|| input.api.ids.key()) };
    let decided = decided!(Decided, input.api, CouncilRequest::Decide(proposal), input.deadline());
    Ok(Json(*decided))
}

pub(crate) async fn list(input: &Input) -> ApiResult<Json<Decisions>> {
    let params = &input.params;
    let wait_ms: u64 = params.one("wait_ms")?.unwrap_or(0);
    let limit = params.one("limit")?.unwrap_or(LIMIT_DEFAULT);
    if limit == 0 {
        return Err(ApiError::invalid("invalid page size 0", "set limit to at least 1"));
    }
    let request = CouncilRequest::Decisions {
        after: params.one("after")?.unwrap_or(0),
        topic: params.one("topic")?,
        limit,
        wait_ms,
    };
    let deadline_ms = input.deadline_or(wait_ms.min(DEADLINE_MS_MAX) + DEADLINE_MS_DEFAULT);
    Ok(Json(decided!(Decisions, input.api, request, deadline_ms)))
}

raw_answer! {
    /// A decision in the form that its certificate signs.
    Proof, |operation| operation.bytes(200, CBOR, "The decision and its certificate.")
}

pub(crate) async fn proof(input: &Input) -> ApiResult<Proof> {
    let proof = decided!(Proof, input.api, CouncilRequest::Proof(input.id()?), input.deadline());
    Ok(Proof(([(CONTENT_TYPE, CBOR)], proof).into_response()))
}

pub(crate) async fn status(input: &Input) -> ApiResult<Json<CouncilStatus>> {
    Ok(Json(*decided!(Status, input.api, CouncilRequest::Status, input.deadline())))
}

pub(crate) async fn reconfigure(
    input: &Input,
    amend: ReconfigureRequest,
) -> ApiResult<Json<CouncilStatus>> {
    let identity = input.identity(&input.key_scope(), &amend);
    let request = CouncilRequest::Reconfigure(amend);
    let decide = async { Ok(*decided!(Status, input.api, request, input.deadline())) };
    Ok(Json(input.once(identity, decide).await?))
}

raw_answer! {
    /// The proofs of all reconfigurations.
    Chain, |operation| operation.bytes(200, CBOR_SEQUENCE, "The decisions and their certificates.")
}

pub(crate) async fn chain(input: &Input) -> ApiResult<Chain> {
    let chain = decided!(Chain, input.api, CouncilRequest::Chain, input.deadline());
    Ok(Chain(([(CONTENT_TYPE, CBOR_SEQUENCE)], chain.concat()).into_response()))
}

/// Rejects a decision of a foreign council, since a cluster follows the first council it is shown.
pub(crate) async fn check_own(input: &Input, decision: &ApplyDecision) -> Result<(), ApiError> {
    let own = decided!(Status, input.api, CouncilRequest::Status, input.deadline()).council;
    let shown = cbor::decode_input::<Genesis>(&decision.genesis.0, FRAME_BYTES_MAX);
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

pub(crate) async fn watch(input: &Input) -> ApiResult<Events<Decided>> {
    let api = Arc::clone(&input.api);
    let after = match input.after()? {
        Some(after) => after,
        None => decided!(Status, api, CouncilRequest::Status, input.deadline()).height,
    };
    let watcher = Watcher {
        topic: input.params.one("topic")?,
        after,
        found: Vec::new().into_iter(),
        closing: api.closing(),
        _permit: api.stream_permit()?,
        api,
    };
    Ok(sse(futures::stream::unfold(Some(watcher), step)))
}

impl EventData for Decided {
    const NAMES: &'static [&'static str] = &["decided"];
}

type Step = Option<(Item<Decided>, Option<Watcher>)>;

async fn step(watcher: Option<Watcher>) -> Step {
    let mut watcher = watcher?;
    loop {
        if let Some(decided) = watcher.found.next() {
            // The id advances only on a height's last event, so a resume repeats a partial height.
            let whole = watcher.found.as_slice().iter().all(|next| next.height > decided.height);
            let id = if whole { decided.height } else { decided.height - 1 };
            return Some((Ok((Some(id.to_string()), decided)), Some(watcher)));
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
            Err(error) => return Some((Err(error.into()), None)),
        }
    }
}
