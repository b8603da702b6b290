//! The MCP tools: a fixed set, and one for each capability that can be called.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use quorate_types::problem::{Problem, ProblemKind};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::arguments::{
    self, BYTES_MAX, Call, CancelTask, FindAgents, ListTasks, OneTask, ReadMore, SubmitTask,
    WatchTask, schema,
};
use super::events::{self, SessionEvents, TaskEvents};
use super::gateway::{Gateway, Target};
use super::names::{HASHED_PREFIX, LITERAL_PREFIX, tool_name};
use super::operations::{self, Outcome};
use super::sessions::{
    self, GetState, ListSessions, OneSession, RemoveSession, SendMessage, SignalTurn,
};
use super::truncate::{self, BYTES_DEFAULT, size};
use super::workflows::{self, SignalTask};
use super::{INVALID_PARAMS, RpcError, parts};
use crate::server::params::unknown;
use crate::server::route::Method::{Delete, Get, Post, Put};
use crate::server::{ApiError, ApiResult, body, route};

const CALL_ROUTE: (route::Method, &str) = (Post, "/v1/call/{capability}");
/// Capabilities per page of `tools/list`. A cursor leads to the rest.
const CAPABILITIES_PER_PAGE: usize = 100;
/// Bytes per page of `tools/list`. English and JSON Schema take over three bytes per token.
const LIST_BYTES_MAX: usize = 70_000;
/// Time after which `tools/list` uses this node's own state, because calls need no quorum.
const QUORUM_WAIT: Duration = Duration::from_secs(2);

struct Tool {
    name: &'static str,
    description: &'static str,
    /// The row of the route table whose role the tool needs. A `GET` makes the tool read-only.
    route: (route::Method, &'static str),
    schema: fn() -> Value,
    /// Takes the arguments and the answer's size limit.
    run: for<'a> fn(&'a Gateway, Value, usize) -> BoxFuture<'a, ApiResult<Outcome>>,
}

macro_rules! tool {
    ($module:ident::$run:ident($arguments:ty), $route:expr, $description:expr) => {
        Tool {
            name: stringify!($run),
            description: $description,
            route: $route,
            schema: schema::<$arguments>,
            run: |gateway, arguments, bytes_max| {
                Box::pin(async move {
                    let arguments: $arguments = parse(&arguments)?;
                    $module::$run(gateway, arguments, bytes_max).await.map(Into::<Outcome>::into)
                })
            },
        }
    };
}

#[rustfmt::skip]
static TOOLS: [Tool; 19] = [
    tool!(operations::find_agents(FindAgents), (Get, "/v1/agents"),
        "List agents with their capabilities, status and load."),
    tool!(operations::call(Call), CALL_ROUTE,
        "Send input to an agent that has the given capabilities, and return its reply."),
    tool!(operations::submit_task(SubmitTask), (Post, "/v1/tasks"),
        "Queue a durable task, which is retried if it fails. Returns its id for `watch_task`."),
    tool!(operations::get_task(OneTask), (Get, "/v1/tasks/{id}"),
        "Get a task's state, with its progress, result or error."),
    tool!(operations::watch_task(WatchTask), (Get, "/v1/tasks/{id}/watch"),
        "Wait until a task is completed, dead-letter or cancelled, and return it with its result. \
         At the timeout, return the current state; the task continues and can be watched again. \
         A workflow that keeps failing does not end: see `run.failing` and `run.paused`."),
    tool!(operations::list_tasks(ListTasks), (Get, "/v1/tasks"),
        "List tasks, newest first, with their counts by state."),
    tool!(operations::why(OneTask), (Get, "/v1/tasks/{id}/why"),
        "Explain a task: why it still waits, which agent each attempt was routed to by which \
         policy, and what followed each failure."),
    tool!(operations::cancel_task(CancelTask), (Post, "/v1/tasks/{id}/cancel"),
        "Cancel a task that has not finished. A workflow first compensates for its steps, so it may \
         be returned unfinished; `watch_task` waits for its end."),
    tool!(workflows::signal_task(SignalTask), (Put, "/v1/tasks/{id}/signals/{name}"),
        "Send a named value, such as an approval, to a task that waits for it or will."),
    tool!(workflows::task_tree(OneTask), (Get, "/v1/tasks/{id}/tree"),
        "List a task and its child tasks, depth first, with their states and what they wait for."),
    tool!(events::read_task_events(TaskEvents), (Get, "/v1/tasks/{id}/events"),
        "Read the events that a task has emitted, such as a model's tokens, and then its `end`. \
         A `drop` withdraws earlier events, whose offsets are in its ranges."),
    tool!(sessions::list_sessions(ListSessions), (Get, "/v1/sessions"),
        "List sessions. Each has a capability, a name, some state and an ordered line of turns."),
    tool!(sessions::get_session(OneSession), (Get, "/v1/sessions/{capability}/{name}"),
        "Get a session with its recent turns, the `current` one, and the signals that it `awaits`."),
    tool!(sessions::send_to_session(SendMessage), (Post, "/v1/sessions/{capability}/{name}/turns"),
        "Send a message to a session, which exists from its first message. The message is a task \
         that runs after the earlier ones. Returns its id, for which `watch_task` gives the reply."),
    tool!(sessions::signal_session(SignalTurn), (Post, "/v1/sessions/{capability}/{name}/signal"),
        "Send a named value, such as an approval, to a session's current turn, which must await it."),
    tool!(sessions::get_session_state(GetState), (Get, "/v1/sessions/{capability}/{name}/state"),
        "Read the keys and values that a session's completed turns have stored."),
    tool!(events::read_session_events(SessionEvents), (Get, "/v1/sessions/{capability}/{name}/events"),
        "Read the events that a session's turns have emitted, and the `end` of each turn. \
         A `drop` withdraws earlier events, whose offsets are in its ranges."),
    tool!(sessions::remove_session(RemoveSession), (Delete, "/v1/sessions/{capability}/{name}"),
        "Delete a session with its state, its events, its turns and their children."),
    tool!(parts::read_more(ReadMore), (Get, "/v1/tasks/{id}"),
        "Continue a field that another answer lists under `truncated`: pass its `read_more` as the \
         arguments. Returns the next part, with a new `read_more` unless the part is the last."),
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
        Some(Value::String(name)) if is_capability_tool(name) => Some(name.as_str()),
        Some(_other) => return Err(RpcError::new(INVALID_PARAMS, "invalid `cursor`")),
    };
    let mut names = BTreeMap::new();
    if gateway.may_use(CALL_ROUTE) {
        let found = capabilities(gateway, &gateway.namespace(None)).await?;
        names.extend(found.into_iter().map(|capability| (tool_name(&capability), capability)));
    }
    names.retain(|name, _capability| after.is_none_or(|after| name.as_str() > after));
    let fixed = TOOLS.iter().filter(|tool| after.is_none() && gateway.may_use(tool.route));
    let mut tools: Vec<Value> = fixed.map(describe).collect();
    let (mut bytes, mut cursor) = (size(&tools), None);
    for (listed, (name, capability)) in (1..).zip(&names) {
        let tool = describe_capability(name, capability);
        bytes += size(&tool) + 1;
        tools.push(tool);
        if listed == CAPABILITIES_PER_PAGE || bytes >= LIST_BYTES_MAX {
            cursor = (listed < names.len()).then_some(name);
            break;
        }
    }
    let mut result = json!({ "tools": tools });
    if let Some(cursor) = cursor {
        result["nextCursor"] = json!(cursor);
    }
    Ok(result)
}

fn is_capability_tool(name: &str) -> bool {
    name.starts_with(LITERAL_PREFIX) || name.starts_with(HASHED_PREFIX)
}

fn describe(tool: &Tool) -> Value {
    json!({
        "name": tool.name,
        "description": tool.description,
        "inputSchema": (tool.schema)(),
        "annotations": { "readOnlyHint": tool.route.0 == Get },
    })
}

fn describe_capability(name: &str, capability: &str) -> Value {
    let call = schema::<Call>();
    let properties = ["input", "timeout_ms", BYTES_MAX]
        .map(|argument| (argument.to_owned(), call["properties"][argument].clone()));
    json!({
        "name": name,
        "description": format!("Call an agent with the capability `{capability}`, and return its reply."),
        "inputSchema": { "type": "object", "properties": Map::from_iter(properties) },
    })
}

/// The capabilities that can be called in a namespace.
async fn capabilities(gateway: &Gateway, namespace: &str) -> ApiResult<BTreeSet<String>> {
    let agents = |consistency: &str| {
        let target = Target::new("/v1/agents").with("namespace", [namespace]);
        target.with("callable", [true]).with("consistency", [consistency])
    };
    let found = match tokio::time::timeout(QUORUM_WAIT, gateway.get(agents("linearizable"))).await {
        Ok(Ok(found)) => found,
        Ok(Err(_)) | Err(_) => gateway.get(agents("stale")).await?,
    };
    let agents = found["agents"].as_array().into_iter().flatten();
    let names = agents.filter_map(|agent| agent["spec"]["capabilities"].as_array()).flatten();
    Ok(names.filter_map(Value::as_str).map(str::to_owned).collect())
}

/// The capability that the tool `name` calls in the namespace of its arguments.
async fn capability_of(gateway: &Gateway, name: &str, arguments: &Value) -> ApiResult<String> {
    if let Some(capability) = name.strip_prefix(LITERAL_PREFIX) {
        return Ok(capability.to_owned());
    }
    let namespace = gateway.namespace(arguments["namespace"].as_str().map(str::to_owned));
    let mut found = capabilities(gateway, &namespace).await?;
    found.retain(|capability| tool_name(capability) == name);
    let (kind, cause) = match (found.pop_first(), found.is_empty()) {
        (Some(capability), true) => return Ok(capability),
        (Some(_), false) => (ProblemKind::Conflict, "several capabilities have"),
        (None, _) => (ProblemKind::NotFound, "no registered agent has a capability with"),
    };
    let next = "list the tools again, or give the capability to the `call` tool";
    Err(Problem::new(kind, format!("{cause} the tool name `{name}`"), next).into())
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
    let is_call = is_capability_tool(&name);
    if is_call && arguments.contains_key("capabilities") {
        let message = format!("`{name}` takes no `capabilities`; use the `call` tool");
        return Err(RpcError::new(INVALID_PARAMS, message));
    }
    let wanted = if is_call { "call" } else { name.as_str() };
    let Some(tool) = TOOLS.iter().find(|tool| tool.name == wanted) else {
        let next = unknown(&name, &TOOLS.each_ref().map(|tool| tool.name));
        return Err(RpcError::new(INVALID_PARAMS, format!("unknown tool `{name}`; {next}")));
    };
    let has_limit = arguments.get(BYTES_MAX).is_some_and(|given| !given.is_null());
    let bytes_max = arguments::bytes_max(arguments.remove(BYTES_MAX));
    let error_bytes_max = bytes_max.as_ref().map_or(BYTES_DEFAULT, |bytes| *bytes);
    let outcome: ApiResult<Outcome> = async {
        let (bytes_max, mut arguments) = (bytes_max?, Value::Object(arguments));
        if is_call {
            let capability = capability_of(gateway, &name, &arguments).await?;
            arguments["capabilities"] = json!([capability]);
        }
        (tool.run)(gateway, arguments, bytes_max).await
    }
    .await;

    let is_error = outcome.is_err();
    let Outcome { data, text, whole } =
        outcome.unwrap_or_else(|error| failure(&error, error_bytes_max));
    // The default limit protects a model's context. A program reads the data, and needs all of it.
    let data = whole.filter(|_whole| !has_limit).unwrap_or(data);
    Ok(json!({
        "content": [{ "type": "text", "text": text }],
        "structuredContent": data,
        "isError": is_error,
    }))
}

fn failure(error: &ApiError, bytes_max: usize) -> Outcome {
    let mut problem = error.problem().clone();
    problem.detail = truncate::message(problem.detail, bytes_max / 2);
    problem.next = truncate::message(problem.next, bytes_max / 4);
    let next = if problem.next.is_empty() { "" } else { "\nnext: " };
    let text = format!("{}{next}{}", problem.detail, problem.next);
    Outcome { data: json!(problem), text, whole: None }
}
