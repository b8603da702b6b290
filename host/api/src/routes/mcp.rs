//! `POST /mcp`: a Model Context Protocol server on the Streamable HTTP transport.
//!
//! The server keeps no MCP sessions, so any node answers any message. It speaks the revisions that
//! start with `initialize`, and the one whose requests each name their revision in `_meta`.
//! `quorate mcp` relays standard input to this route.

mod arguments;
mod events;
mod gateway;
mod names;
mod operations;
mod parts;
mod sessions;
mod tools;
mod truncate;
mod workflows;

use std::convert::Infallible;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{MethodRouter, post};
use axum::{Json, Router};
use serde_json::{Map, Value, json};

use self::gateway::Gateway;
use crate::server::{ApiError, ApiResult, Shared, body, headers};

pub(super) const PATH: &str = "/mcp";

/// The revision without a handshake.
const STATELESS: &str = "2026-07-28";
/// The revisions that `initialize` can select, newest first.
const HANDSHAKE: [&str; 4] = ["2025-11-25", "2025-06-18", "2025-03-26", "2024-11-05"];

const NAME_HEADER: &str = "mcp-name";
const VERSION_HEADER: &str = "mcp-protocol-version";
const VERSION_KEY: &str = "io.modelcontextprotocol/protocolVersion";

const PARSE_ERROR: i32 = -32700;
const INVALID_REQUEST: i32 = -32600;
const METHOD_NOT_FOUND: i32 = -32601;
const INVALID_PARAMS: i32 = -32602;
const INTERNAL_ERROR: i32 = -32603;
const HEADER_MISMATCH: i32 = -32020;
const UNSUPPORTED_VERSION: i32 = -32022;

const INSTRUCTIONS: &str = "Quorate routes work to agents by capability. `find_agents` shows the \
    capabilities that exist. A call returns an agent's reply at once and is not durable. A task is \
    durable and is retried: submit it with `submit_task`, wait for it with `watch_task`, and ask \
    `why` if it waits or fails. A session keeps state between messages: `send_to_session` makes \
    each a task, called a turn. Times are microseconds since 1970. A listing with a `cursor` has \
    more pages. An answer with `truncated` has shortened fields, which `read_more` continues.";

/// An error's message can quote the request, which has up to 4 MiB.
const MESSAGE_BYTES_MAX: usize = 2_000;

/// A JSON-RPC error object.
#[derive(serde::Serialize)]
struct RpcError {
    code: i32,
    message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Value>,
}

impl RpcError {
    fn new(code: i32, message: impl Into<String>) -> Self {
        Self { code, message: truncate::message(message.into(), MESSAGE_BYTES_MAX), data: None }
    }

    fn respond(self, status: StatusCode, id: &Value) -> Response {
        (status, Json(envelope(id, Err(self)))).into_response()
    }
}

impl From<ApiError> for RpcError {
    fn from(error: ApiError) -> Self {
        let problem = error.problem();
        Self { code: INTERNAL_ERROR, message: problem.detail.clone(), data: Some(json!(problem)) }
    }
}

struct RpcRequest {
    id: Value,
    method: String,
    params: Map<String, Value>,
}

/// The route. Its tools send their requests to `rest`, the router of `/v1`.
pub(super) fn endpoint(rest: Router) -> MethodRouter<Shared> {
    post(move |State(api): State<Shared>, request: Request| serve(api, rest.clone(), request))
}

async fn serve(api: Shared, rest: Router, request: Request) -> ApiResult {
    let (parts, content) = request.into_parts();
    let limit = api.options.json_bytes_max;
    let bytes = body::read(&api, &parts.headers, content, "the MCP message", limit).await?;
    headers::check_plain_body(&parts.headers)?;
    let mut gateway = Gateway::new(rest, &parts)?;
    let request = match parse(&bytes) {
        Ok(Some(request)) => request,
        Ok(None) => return Ok(StatusCode::ACCEPTED.into_response()),
        Err(error) => return Ok(error.respond(StatusCode::BAD_REQUEST, &Value::Null)),
    };
    // A relay from standard input sends no version header, and reads errors from a 200.
    let version_header = header(&parts.headers, VERSION_HEADER);
    let is_stateless = match check_version(&request, &parts.headers) {
        Ok(is_stateless) => is_stateless,
        Err(error) => {
            let status = version_header.map_or(StatusCode::OK, |_sent| StatusCode::BAD_REQUEST);
            return Ok(error.respond(status, &request.id));
        }
    };
    let RpcRequest { id, method, params } = request;
    if let Some(meta) = params.get("_meta") {
        gateway.continue_trace(meta);
    }
    let finish = move |result: Value| if is_stateless { stateless(result) } else { result };
    let result = match method.as_str() {
        "initialize" => Ok(initialize(&params)),
        "server/discover" => Ok(stateless(discover())),
        "ping" => Ok(json!({})),
        "tools/list" => tools::list(&gateway, &params).await,
        "tools/call" => {
            // The headers leave at once, so a client can tell a slow tool from a dead node.
            let answer = futures::stream::once(async move {
                let result = tools::run(&gateway, params).await.map(finish);
                Ok::<_, Infallible>(envelope(&id, result).to_string())
            });
            return Ok(
                ([(CONTENT_TYPE, "application/json")], Body::from_stream(answer)).into_response()
            );
        }
        other => {
            let is_404 = version_header == Some(STATELESS);
            let status = if is_404 { StatusCode::NOT_FOUND } else { StatusCode::OK };
            let message = format!("unknown method `{other}`; this server offers only tools");
            return Ok(RpcError::new(METHOD_NOT_FOUND, message).respond(status, &id));
        }
    };
    Ok(Json(envelope(&id, result.map(finish))).into_response())
}

fn envelope(id: &Value, result: Result<Value, RpcError>) -> Value {
    match result {
        Ok(result) => json!({ "jsonrpc": "2.0", "id": id, "result": result }),
        Err(error) => json!({ "jsonrpc": "2.0", "id": id, "error": error }),
    }
}

/// Parses one message. Returns `None` for a notification or a response, which need no answer.
fn parse(bytes: &[u8]) -> Result<Option<RpcRequest>, RpcError> {
    let invalid = |why: &str| RpcError::new(INVALID_REQUEST, format!("invalid request: {why}"));
    let message = serde_json::from_slice::<Value>(bytes)
        .map_err(|error| RpcError::new(PARSE_ERROR, format!("invalid JSON: {error}")))?;
    let Value::Object(mut message) = message else {
        return Err(invalid("send one JSON object; batches are not supported"));
    };
    if message.get("jsonrpc").and_then(Value::as_str) != Some("2.0") {
        return Err(invalid("`jsonrpc` must be \"2.0\""));
    }
    if message.contains_key("result") || message.contains_key("error") {
        return Ok(None);
    }
    let Some(Value::String(method)) = message.remove("method") else {
        return Err(invalid("`method` must be a string"));
    };
    let Some(id) = message.remove("id") else { return Ok(None) };
    if !id.is_string() && !id.is_number() {
        return Err(invalid("`id` must be a string or a number"));
    }
    let params = match message.remove("params") {
        Some(Value::Object(params)) => params,
        None | Some(Value::Null) => Map::new(),
        Some(_other) => return Err(invalid("`params` must be an object")),
    };
    Ok(Some(RpcRequest { id, method, params }))
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// Whether a header has this value, as it is or, for a name, as `=?base64?ENCODED?=`.
fn header_matches(name: &str, sent: &str, value: &str) -> bool {
    let encoded = sent.strip_prefix("=?base64?").and_then(|rest| rest.strip_suffix("?="));
    match encoded.filter(|_encoded| name == NAME_HEADER) {
        Some(encoded) => arguments::from_base64(encoded).is_some_and(|bytes| bytes == value),
        None => sent == value,
    }
}

/// Returns whether the request uses the stateless revision. Fails for an unknown revision, and for
/// a header that contradicts the body, because a proxy may have authorised the request by it.
fn check_version(request: &RpcRequest, headers: &HeaderMap) -> Result<bool, RpcError> {
    let named = request.params.get("_meta").and_then(|meta| meta[VERSION_KEY].as_str());
    let tool = request.params.get("name").and_then(Value::as_str);
    let method = Some(request.method.as_str());
    for (name, in_body) in [(VERSION_HEADER, named), ("mcp-method", method), (NAME_HEADER, tool)] {
        if let Some((sent, in_body)) = header(headers, name).zip(in_body)
            && !header_matches(name, sent, in_body)
        {
            let message = format!("the {name} header does not match the body");
            return Err(RpcError::new(HEADER_MISMATCH, message));
        }
    }
    match named.or_else(|| header(headers, VERSION_HEADER)) {
        _any if request.method == "initialize" => Ok(false),
        Some(STATELESS) => Ok(true),
        Some(version) if !HANDSHAKE.contains(&version) => {
            let version = truncate::message(version.to_owned(), MESSAGE_BYTES_MAX);
            Err(RpcError {
                code: UNSUPPORTED_VERSION,
                message: format!("unsupported protocol version `{version}`"),
                data: Some(json!({ "supported": versions(), "requested": version })),
            })
        }
        Some(_) | None => Ok(false),
    }
}

fn versions() -> Vec<&'static str> {
    std::iter::once(STATELESS).chain(HANDSHAKE).collect()
}

fn server_info() -> Value {
    json!({ "name": "quorate", "version": env!("CARGO_PKG_VERSION") })
}

fn initialize(params: &Map<String, Value>) -> Value {
    let wanted = params.get("protocolVersion").and_then(Value::as_str);
    json!({
        "protocolVersion": wanted.filter(|it| HANDSHAKE.contains(it)).unwrap_or(HANDSHAKE[0]),
        "capabilities": { "tools": {} },
        "serverInfo": server_info(),
        "instructions": INSTRUCTIONS,
    })
}

fn discover() -> Value {
    json!({
        "supportedVersions": versions(),
        "capabilities": { "tools": {} },
        "instructions": INSTRUCTIONS,
    })
}

/// Adds the fields that the stateless revision requires. Listings must not be cached, because
/// the tools follow the agents and the token.
fn stateless(mut result: Value) -> Value {
    result["resultType"] = json!("complete");
    result["_meta"] = json!({ "io.modelcontextprotocol/serverInfo": server_info() });
    if result.get("tools").is_some() || result.get("supportedVersions").is_some() {
        result["ttlMs"] = json!(0);
        result["cacheScope"] = json!("private");
    }
    result
}
