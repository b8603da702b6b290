//! The MCP tools: a fixed set, and `call_NAME` for each capability that can be called.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::http::Method;
use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::BodyExt as _;
use quorate_types::Payload;
use quorate_types::http::{HEADER_AGENT, HEADER_ATTEMPTS, HEADER_TRACE, Stored};
use quorate_types::limits::{CALL_BYTES_MAX, INLINE_BYTES_MAX};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::arguments::{
    Call, FindAgents, ListTasks, OneTask, SubmitTask, WatchTask, content, schema, timeout_ms,
};
use super::gateway::{Gateway, Target, read_bytes, read_json};
use super::{INVALID_PARAMS, RpcError};
use crate::server::params::unknown;
use crate::server::route::Method::{Get, Post};
use crate::server::{ApiError, ApiResult, body, route};

const CALL_PREFIX: &str = "call_";
const CALL_ROUTE: (route::Method, &str) = (Post, "/v1/call/{capability}");
/// The longest tool name that common models accept.
const NAME_BYTES_MAX: usize = 64;
/// Capabilities per page of `tools/list`. A cursor leads to the rest.
const CAPABILITIES_PER_PAGE: usize = 100;
/// Items per page of a tool's listing, which has to fit into a model's context.
const LIMIT_DEFAULT: u32 = 20;
/// Time after which `tools/list` uses this node's own state, because calls need no quorum.
const QUORUM_WAIT: Duration = Duration::from_secs(2);

/// A tool's result, as data and as text for hosts that show only text.
struct Outcome {
    data: Value,
    text: String,
}

impl From<Value> for Outcome {
    fn from(data: Value) -> Self {
        Self { text: data.to_string(), data }
    }
}

struct Tool {
    name: &'static str,
    description: &'static str,
    /// The row of the route table whose role the tool needs. A `GET` makes the tool read-only.
    route: (route::Method, &'static str),
    schema: fn() -> Value,
    run: for<'a> fn(&'a Gateway, Value) -> BoxFuture<'a, ApiResult<Outcome>>,
}

macro_rules! tool {
    ($run:ident($arguments:ty), $route:expr, $description:expr) => {
        Tool {
            name: stringify!($run),
            description: $description,
            route: $route,
            schema: schema::<$arguments>,
            run: |gateway, arguments| {
                Box::pin(async move {
                    let arguments: $arguments = parse(&arguments)?;
                    $run(gateway, arguments).await.map(Into::<Outcome>::into)
                })
            },
        }
    };
}

#[rustfmt::skip]
static TOOLS: [Tool; 8] = [
    tool!(find_agents(FindAgents), (Get, "/v1/agents"),
        "List agents with their capabilities, status and load."),
    tool!(call(Call), CALL_ROUTE,
        "Send input to an agent that has the given capabilities, and return its reply."),
    tool!(submit_task(SubmitTask), (Post, "/v1/tasks"),
        "Queue a durable task, which is retried if it fails. Returns its id for `watch_task`."),
    tool!(get_task(OneTask), (Get, "/v1/tasks/{id}"),
        "Get a task's state, with its progress, result or error."),
    tool!(watch_task(WatchTask), (Get, "/v1/tasks/{id}/watch"),
        "Wait until a task is completed, dead-letter or cancelled, and return it with its result. \
         At the timeout, return the current state; the task continues and can be watched again."),
    tool!(list_tasks(ListTasks), (Get, "/v1/tasks"),
        "List tasks, newest first, with their counts by state."),
    tool!(why(OneTask), (Get, "/v1/tasks/{id}/why"),
        "Explain a task: why it still waits, which agent each attempt was routed to by which \
         policy, and what followed each failure."),
    tool!(cancel_task(OneTask), (Post, "/v1/tasks/{id}/cancel"),
        "Cancel a task that has not finished."),
];

fn parse<T: DeserializeOwned>(arguments: &Value) -> ApiResult<T> {
    body::json("arguments", arguments.to_string().as_bytes())
}

/// `tools/list`: the tools that the caller's role admits.
pub(super) async fn list(
    gateway: &Gateway,
    params: &Map<String, Value>,
) -> Result<Value, RpcError> {
    let after = match params.get("cursor") {
        None | Some(Value::Null) => None,
        Some(Value::String(name)) if name.starts_with(CALL_PREFIX) => Some(name.as_str()),
        Some(_other) => return Err(RpcError::new(INVALID_PARAMS, "invalid `cursor`")),
    };
    let mut names = BTreeSet::new();
    if gateway.may_use(CALL_ROUTE) {
        names = capability_tools(gateway).await?;
    }
    names.retain(|name| after.is_none_or(|after| name.as_str() > after));
    let fixed = TOOLS.iter().filter(|tool| after.is_none() && gateway.may_use(tool.route));
    let mut tools: Vec<Value> = fixed.map(describe).collect();
    tools.extend(names.iter().take(CAPABILITIES_PER_PAGE).map(|name| describe_capability(name)));
    let mut result = json!({ "tools": tools });
    if names.len() > CAPABILITIES_PER_PAGE {
        result["nextCursor"] = json!(names.iter().nth(CAPABILITIES_PER_PAGE - 1));
    }
    Ok(result)
}

fn describe(tool: &Tool) -> Value {
    json!({
        "name": tool.name,
        "description": tool.description,
        "inputSchema": (tool.schema)(),
        "annotations": { "readOnlyHint": tool.route.0 == Get },
    })
}

fn describe_capability(name: &str) -> Value {
    let capability = name.strip_prefix(CALL_PREFIX).unwrap_or(name);
    let call = schema::<Call>();
    let (input, timeout) = (&call["properties"]["input"], &call["properties"]["timeout_ms"]);
    json!({
        "name": name,
        "description": format!("Call an agent with the capability `{capability}`, and return its reply."),
        "inputSchema": { "type": "object", "properties": { "input": input, "timeout_ms": timeout } },
    })
}

/// The tool names of the capabilities that can be called in the caller's namespace. A capability
/// that makes no valid tool name is left to the `call` tool.
async fn capability_tools(gateway: &Gateway) -> ApiResult<BTreeSet<String>> {
    let agents = |consistency: &str| {
        let target = Target::new("/v1/agents").with("namespace", [gateway.namespace(None)]);
        target.with("callable", [true]).with("consistency", [consistency])
    };
    let found = match tokio::time::timeout(QUORUM_WAIT, gateway.get(agents("linearizable"))).await {
        Ok(Ok(found)) => found,
        Ok(Err(_)) | Err(_) => gateway.get(agents("stale")).await?,
    };
    let is_valid = |name: &String| {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
        name.len() <= NAME_BYTES_MAX && name.chars().all(is_plain)
    };
    let agents = found["agents"].as_array().into_iter().flatten();
    let names = agents.filter_map(|agent| agent["spec"]["capabilities"].as_array()).flatten();
    let names = names.filter_map(Value::as_str).map(|name| format!("{CALL_PREFIX}{name}"));
    Ok(names.filter(is_valid).collect())
}

/// `tools/call`. A tool's failure is a result, so that the model reads the cause and the remedy.
pub(super) async fn run(
    gateway: &Gateway,
    mut params: Map<String, Value>,
) -> Result<Value, RpcError> {
    let Some(Value::String(name)) = params.remove("name") else {
        return Err(RpcError::new(INVALID_PARAMS, "`name` must be a string"));
    };
    let mut arguments = match params.remove("arguments") {
        Some(Value::Object(arguments)) => arguments,
        None | Some(Value::Null) => Map::new(),
        Some(_other) => return Err(RpcError::new(INVALID_PARAMS, "`arguments` must be an object")),
    };
    let capability = name.strip_prefix(CALL_PREFIX);
    if let Some(capability) = capability
        && arguments.insert("capabilities".to_owned(), json!([capability])).is_some()
    {
        let message = format!("`{name}` takes no `capabilities`; use the `call` tool");
        return Err(RpcError::new(INVALID_PARAMS, message));
    }
    let wanted = if capability.is_some() { "call" } else { name.as_str() };
    let Some(tool) = TOOLS.iter().find(|tool| tool.name == wanted) else {
        let next = unknown(&name, &TOOLS.each_ref().map(|tool| tool.name));
        return Err(RpcError::new(INVALID_PARAMS, format!("unknown tool `{name}`; {next}")));
    };
    let outcome = (tool.run)(gateway, Value::Object(arguments)).await;
    let is_error = outcome.is_err();
    let Outcome { data, text } = outcome.unwrap_or_else(|error| {
        let problem = error.problem();
        let next = if problem.next.is_empty() { "" } else { "\nnext: " };
        Outcome { data: json!(problem), text: format!("{}{next}{}", problem.detail, problem.next) }
    });
    Ok(json!({
        "content": [{ "type": "text", "text": text }],
        "structuredContent": data,
        "isError": is_error,
    }))
}

async fn find_agents(gateway: &Gateway, find: FindAgents) -> ApiResult<Value> {
    let target = Target::new("/v1/agents")
        .with("namespace", find.namespace.or_else(|| gateway.named_namespace.clone()))
        .with("capability", find.capabilities)
        .with("limit", [find.limit.unwrap_or(LIMIT_DEFAULT)])
        .with("cursor", find.cursor);
    gateway.get(target).await
}

async fn call(gateway: &Gateway, call: Call) -> ApiResult<Outcome> {
    let first = call.capabilities.first().map_or("", String::as_str);
    let target = Target::named("/v1/call", "capabilities", first, "")?
        .with("capability", call.capabilities.iter().skip(1))
        .with("namespace", [gateway.namespace(call.namespace)])
        .with("deadline_ms", [timeout_ms(call.timeout_ms)?])
        .with("idempotent", call.idempotent)
        .with("wait", [false]);
    let input = content(call.input, call.input_base64, call.content_type)?;
    let mut response = gateway.send(Method::POST, target, Some(input)).await?;
    let headers = std::mem::take(response.headers_mut());
    let reply = read_bytes(response).await?;
    let header = |name: &str| super::header(&headers, name).map(str::to_owned);
    let data = json!({
        "reply": Payload::Inline(reply.clone()),
        "agent": header(HEADER_AGENT),
        "attempts": header(HEADER_ATTEMPTS).and_then(|text| text.parse::<u32>().ok()),
        "trace": header(HEADER_TRACE),
    });
    Ok(match str::from_utf8(&reply) {
        Ok(text) => Outcome { data, text: text.to_owned() },
        Err(_binary) => Outcome::from(data),
    })
}

async fn submit_task(gateway: &Gateway, task: SubmitTask) -> ApiResult<Value> {
    let (content_type, bytes) = content(task.input, task.input_base64, task.content_type)?;
    let input = if bytes.len() <= INLINE_BYTES_MAX {
        Payload::Inline(bytes)
    } else {
        let blob = Some(("application/octet-stream".to_owned(), bytes));
        let response = gateway.send(Method::PUT, Target::new("/v1/blobs"), blob).await?;
        let stored: Stored = read_json(response).await?;
        Payload::Blob { digest: stored.sha256, size: stored.size }
    };
    let mut spec = json!({
        "namespace": gateway.namespace(task.namespace),
        "capabilities": task.capabilities,
        "content_type": content_type,
        "input": input,
        "queue": task.queue,
        "priority": task.priority,
        "delay_ms": task.delay_ms,
        "retry": { "attempts_max": task.attempts_max },
        "labels": task.labels,
        "idempotency_key": task.idempotency_key,
    });
    if let Some(fields) = spec.as_object_mut() {
        fields.retain(|_name, value| !value.is_null());
    }
    let spec = Some(("application/json".to_owned(), Bytes::from(spec.to_string())));
    read_json(gateway.send(Method::POST, Target::new("/v1/tasks"), spec).await?).await
}

fn of_task(id: &str, suffix: &str) -> Result<Target, ApiError> {
    Target::named("/v1/tasks", "id", id, suffix)
}

/// Reads a task. A result that is a blob is included if it is no larger than a call's reply.
async fn get_task(gateway: &Gateway, OneTask { id }: OneTask) -> ApiResult<Value> {
    let mut task = gateway.get(of_task(&id, "")?).await?;
    // Progress is advisory, so the task is returned without it if it cannot be read.
    if task["state"] == "leased"
        && let Ok(mut report) = gateway.get(of_task(&id, "/progress")?).await
    {
        task["progress"] = report["progress"].take();
    }
    let is_small =
        task["result"]["size"].as_u64().is_some_and(|size| size <= CALL_BYTES_MAX as u64);
    if let Some(digest) = task["result"]["blob"].as_str().filter(|_digest| is_small) {
        let target = Target::named("/v1/blobs", "blob", digest, "")?;
        let result = read_bytes(gateway.send(Method::GET, target, None).await?).await?;
        task["result"] = json!(Payload::Inline(result));
    }
    Ok(task)
}

async fn watch_task(gateway: &Gateway, watch: WatchTask) -> ApiResult<Value> {
    let timeout = Duration::from_millis(timeout_ms(watch.timeout_ms)?);
    let response = gateway.send(Method::GET, of_task(&watch.id, "/watch")?, None).await?;
    let mut events = response.into_body();
    // The stream ends with the task. If it ends for another reason, the read reports that.
    let ended = async move { while let Some(Ok(_event)) = events.frame().await {} };
    tokio::time::timeout(timeout, ended).await.ok();
    get_task(gateway, OneTask { id: watch.id }).await
}

async fn list_tasks(gateway: &Gateway, list: ListTasks) -> ApiResult<Value> {
    let labels: Vec<_> =
        list.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let target = Target::new("/v1/tasks")
        .with("namespace", [gateway.namespace(list.namespace)])
        .with("state", list.state)
        .with("queue", list.queue)
        .with("capability", list.capabilities)
        .with("label", labels)
        .with("order", ["newest"])
        .with("limit", [list.limit.unwrap_or(LIMIT_DEFAULT)])
        .with("cursor", list.cursor);
    gateway.get(target).await
}

async fn why(gateway: &Gateway, OneTask { id }: OneTask) -> ApiResult<Value> {
    gateway.get(of_task(&id, "/why")?).await
}

async fn cancel_task(gateway: &Gateway, task: OneTask) -> ApiResult<Value> {
    gateway.send(Method::POST, of_task(&task.id, "/cancel")?, None).await?;
    get_task(gateway, task).await
}
