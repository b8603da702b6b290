//! The MCP tools for sessions. Doc comments on fields become the descriptions that a model reads.

use std::collections::BTreeMap;

use axum::http::Method;
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::session::StatePage;
use quorate_types::{Digest, Payload};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::arguments::{Source, content};
use super::gateway::{Gateway, Target, read_json};
use super::operations::{page, store_if_large, submit};
use super::truncate::{NOTE_BYTES, fit_named, size};
use crate::server::ApiResult;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ListSessions {
    /// Only sessions of this capability.
    capability: Option<String>,
    /// The sessions' namespace.
    namespace: Option<String>,
    /// Sessions per page, 20 by default.
    limit: Option<u32>,
    /// The `cursor` of the previous page.
    cursor: Option<String>,
}

// The other arguments repeat these fields, because serde cannot deny unknown fields beside `flatten`.
#[derive(Clone, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OneSession {
    /// The capability of the agents that run the session's turns.
    pub(super) capability: String,
    /// The session's name.
    pub(super) session: String,
    /// The session's namespace.
    pub(super) namespace: Option<String>,
}

impl OneSession {
    /// The session's route, followed by `suffix`.
    pub(super) fn target(&self, gateway: &Gateway, suffix: &str) -> ApiResult<Target> {
        let parent = Target::named("/v1/sessions", "capability", &self.capability, "")?;
        let target = Target::named(parent.path(), "session", &self.session, suffix)?;
        Ok(target.with("namespace", [gateway.namespace(self.namespace.clone())]))
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SendMessage {
    /// The capability of the agents that run the session's turns.
    capability: String,
    /// The session's name.
    session: String,
    /// The session's namespace.
    namespace: Option<String>,
    /// The message. A string is sent as it is, and any other value as JSON.
    input: Option<Value>,
    /// A binary message in base64, instead of `input`.
    input_base64: Option<String>,
    /// The message's media type. By default it follows from the input.
    content_type: Option<String>,
    /// A key, such as a tenant's name. Keys share the slots.
    fairness_key: Option<String>,
    /// Time before the turn takes its place in the line.
    delay_ms: Option<u64>,
    /// Free-form labels, by which `list_tasks` can filter.
    labels: Option<BTreeMap<String, String>>,
    /// A key that makes a repeated message return the first turn instead of a new one.
    idempotency_key: Option<String>,
    /// Sets the time without a turn after which the session is deleted; 0 for never.
    idle_ms: Option<u64>,
    /// Sets the time for which the session keeps its events.
    events_ms: Option<u64>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SignalTurn {
    /// The capability of the agents that run the session's turns.
    capability: String,
    /// The session's name.
    session: String,
    /// The session's namespace.
    namespace: Option<String>,
    /// The signal's name, which `get_session` lists under `awaits`.
    name: String,
    /// The signal's value. A string is sent as it is, and any other value as JSON.
    value: Option<Value>,
    /// The id of the turn that the signal is meant for. With it, a repeat cannot reach the next turn.
    turn: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct GetState {
    /// The capability of the agents that run the session's turns.
    capability: String,
    /// The session's name.
    session: String,
    /// The session's namespace.
    namespace: Option<String>,
    /// Only this key.
    key: Option<String>,
    /// The `cursor` of the previous page.
    cursor: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RemoveSession {
    /// The capability of the agents that run the session's turns.
    capability: String,
    /// The session's name.
    session: String,
    /// The session's namespace.
    namespace: Option<String>,
    /// Whether to cancel unfinished turns and their children. Otherwise they make the removal fail.
    force: Option<bool>,
}

pub(super) async fn list_sessions(
    gateway: &Gateway,
    list: ListSessions,
    bytes_max: usize,
) -> ApiResult<Value> {
    let target = Target::new("/v1/sessions")
        .with("namespace", [gateway.namespace(list.namespace)])
        .with("capability", list.capability)
        .with("cursor", list.cursor);
    page(gateway, target, "sessions", Source::Session, list.limit, bytes_max).await
}

pub(super) async fn get_session(
    gateway: &Gateway,
    session: OneSession,
    bytes_max: usize,
) -> ApiResult<Value> {
    let mut view = gateway.get(session.target(gateway, "")?).await?;
    fit_named(&mut view, Source::Session, &json!(session).to_string(), bytes_max);
    Ok(view)
}

pub(super) async fn send_to_session(
    gateway: &Gateway,
    message: SendMessage,
    bytes_max: usize,
) -> ApiResult<Value> {
    let SendMessage { capability, session, namespace, .. } = message;
    let target = OneSession { capability, session, namespace }.target(gateway, "/turns")?;

    let (content_type, bytes) = content(message.input, message.input_base64, message.content_type)?;
    let input = store_if_large(gateway, bytes).await?;
    let spec = json!({
        "content_type": content_type,
        "input": input,
        "fairness_key": message.fairness_key,
        "delay_ms": message.delay_ms,
        "labels": message.labels,
        "idempotency_key": message.idempotency_key,
        "session_settings": { "idle_ms": message.idle_ms, "events_ms": message.events_ms },
    });
    submit(gateway, target, spec, bytes_max).await
}

pub(super) async fn signal_session(
    gateway: &Gateway,
    SignalTurn { capability, session, namespace, name, value, turn }: SignalTurn,
    _bytes_max: usize,
) -> ApiResult<Value> {
    let target = OneSession { capability, session, namespace }.target(gateway, "/signal")?;

    let (_content_type, bytes) = content(value, None, None)?;
    let value = store_if_large(gateway, bytes).await?;
    gateway.post(target, &json!({ "name": name, "value": value, "turn": turn })).await
}

pub(super) async fn remove_session(
    gateway: &Gateway,
    RemoveSession { capability, session, namespace, force }: RemoveSession,
    _bytes_max: usize,
) -> ApiResult<Value> {
    let target = OneSession { capability, session, namespace }.target(gateway, "")?;
    gateway.send(Method::DELETE, target.with("force", force), None).await?;
    Ok(json!({ "removed": true }))
}

/// The id under which `read_more` finds a value of the state.
#[derive(Deserialize, Serialize)]
pub(super) struct ValueId {
    of: OneSession,
    key: String,
    /// Keeps a reader from joining parts of two values.
    hash: String,
}

fn hash(value: &Payload) -> String {
    match value {
        Payload::Inline(bytes) => Digest::of(bytes).short(),
        Payload::Blob { digest, .. } => digest.short(),
    }
}

async fn state_page(gateway: &Gateway, target: Target) -> ApiResult<StatePage> {
    read_json(gateway.send(Method::GET, target, None).await?).await
}

/// Returns as many keys as fit. Only a value that needs more than a page is shortened.
pub(super) async fn get_session_state(
    gateway: &Gateway,
    GetState { capability, session, namespace, key, cursor }: GetState,
    bytes_max: usize,
) -> ApiResult<Value> {
    let session = OneSession { capability, session, namespace };
    let target = session.target(gateway, "/state")?.with("key", key).with("cursor", cursor);
    let page = state_page(gateway, target).await?;

    let mut cursor = page.cursor.map(Value::String);
    let mut entries: Vec<Value> = Vec::new();
    let mut used = 0;
    // The client libraries keep the types of each value under a key of their own.
    for (key, value) in page.values.into_iter().filter(|(key, _)| !key.starts_with("$types/")) {
        // The last key is also the cursor.
        let budget = bytes_max.saturating_sub(NOTE_BYTES + size(&key));
        let mut entry = json!({ "key": key, "value": value });
        let id = ValueId { of: session.clone(), key, hash: hash(&value) };
        fit_named(&mut entry, Source::State, &json!(id).to_string(), budget);

        used += size(&entry) + 1;
        if used > budget
            && let Some(last) = entries.last()
        {
            cursor = Some(last["key"].clone());
            break;
        }
        entries.push(entry);
    }

    let mut answer = json!({ "entries": entries, "offset": page.offset });
    if let Some(cursor) = cursor {
        answer["cursor"] = cursor;
    }
    Ok(answer)
}

/// Reads an entry of the state again, unless a turn has changed it.
pub(super) async fn find_value(gateway: &Gateway, id: ValueId) -> ApiResult<Value> {
    let target = id.of.target(gateway, "/state")?.with("key", [&id.key]);
    let value = state_page(gateway, target).await?.values.remove(&id.key);

    let Some(value) = value.filter(|value| hash(value) == id.hash) else {
        let detail = format!("the value of `{}` has changed since its first part", id.key);
        let next = "read it again with `get_session_state`";
        return Err(Problem::new(ProblemKind::Conflict, detail, next).into());
    };
    Ok(json!({ "key": id.key, "value": value }))
}
