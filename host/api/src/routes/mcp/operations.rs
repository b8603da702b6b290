//! The MCP tools' requests to `/v1`, and their answers of at most `bytes_max` bytes.
//! An answer about one call or task also has a whole form, for programs that set no limit.

use std::time::Duration;

use axum::http::Method;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use quorate_types::Payload;
use quorate_types::http::{HEADER_AGENT, HEADER_ATTEMPTS, HEADER_TRACE};
use quorate_types::limits::{CALL_BYTES_MAX, INLINE_BYTES_MAX};
use serde_json::{Value, json};

use super::arguments::{
    BYTES_MAX, Call, CancelTask, FindAgents, ListTasks, OneTask, Source, SubmitTask, WatchTask,
    content, timeout_ms,
};
use super::gateway::{Gateway, Target, read_bytes};
use super::truncate::{self, NOTE_BYTES, fit, size};
use crate::server::{ApiError, ApiResult};

/// The least to which an item of a listing is shortened. Beyond that, the page gets fewer items.
const ITEM_BYTES_MIN: usize = 2_000;
/// Time to store a long reply. With a call's default timeout, it stays below a host's 60 s.
const STORE_WAIT: Duration = Duration::from_secs(20);
/// Items per page of a tool's listing, which has to fit into a model's context.
const LIMIT_DEFAULT: u32 = 20;

/// A tool's result, as data and as text for hosts that show only text.
pub(super) struct Outcome {
    pub(super) data: Value,
    pub(super) text: String,
    /// The data before it was shortened. A listing has none, because its cursor leads to the rest.
    pub(super) whole: Option<Value>,
}

impl Outcome {
    /// The answer about one record, which `read_more` finds under `source` and `id`.
    fn of_record(mut record: Value, source: Source, id: &str, bytes_max: usize) -> Self {
        let mut whole = record.clone();
        // Without a limit, this only lists the blob references under `truncated`.
        fit(&mut whole, source, id, usize::MAX);
        fit(&mut record, source, id, bytes_max);
        Self { text: record.to_string(), data: record, whole: Some(whole) }
    }
}

impl From<Value> for Outcome {
    fn from(data: Value) -> Self {
        Self { text: data.to_string(), data, whole: None }
    }
}

/// Warnings quote the request's capabilities, so they can be as long as those.
fn shorten_warnings(answer: &mut Value, bytes_max: usize) {
    if let Some(warnings) = answer.get_mut("warnings") {
        truncate::shorten("/warnings", warnings, bytes_max / 4);
    }
}

/// Reads a page whose items are under `key`. If it is too large, its items are shortened. If it
/// is still too large, it is read again with a lower limit, so that its cursor skips nothing.
pub(super) async fn page(
    gateway: &Gateway,
    target: Target,
    key: &str,
    source: Source,
    limit: Option<u32>,
    bytes_max: usize,
) -> ApiResult<Value> {
    let mut limit = limit.unwrap_or(LIMIT_DEFAULT) as usize;
    loop {
        let mut page = gateway.get(target.clone().with("limit", [limit])).await?;
        shorten_warnings(&mut page, bytes_max);
        let mut items = page[key].as_array_mut().map(std::mem::take).unwrap_or_default();
        let budget = bytes_max.saturating_sub(size(&page) + items.len());
        let is_small = size(&items) <= budget;
        let share =
            if is_small { budget } else { (budget / items.len().max(1)).max(ITEM_BYTES_MIN) };
        let (mut used, mut fitting) = (0, 0_usize);
        for item in &mut items {
            let id = &item["id"];
            let id = id.as_str().map_or_else(|| id.to_string(), str::to_owned);
            fit(item, source, &id, share);
            used += size(&*item);
            if used > budget {
                break;
            }
            fitting += 1;
        }
        if fitting == items.len() || limit == 1 {
            page[key] = Value::Array(items);
            return Ok(page);
        }
        limit = fitting.clamp(1, limit - 1);
    }
}

pub(super) async fn find_agents(
    gateway: &Gateway,
    find: FindAgents,
    bytes_max: usize,
) -> ApiResult<Value> {
    let target = Target::new("/v1/agents")
        .with("namespace", find.namespace.or_else(|| gateway.named_namespace.clone()))
        .with("capability", find.capabilities)
        .with("cursor", find.cursor);
    page(gateway, target, "agents", Source::Agent, find.limit, bytes_max).await
}

pub(super) async fn call(gateway: &Gateway, call: Call, bytes_max: usize) -> ApiResult<Outcome> {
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
    let mut data = json!({
        "reply": Payload::Inline(reply.clone()),
        "agent": header(HEADER_AGENT),
        "attempts": header(HEADER_ATTEMPTS).and_then(|text| text.parse::<u32>().ok()),
        "trace": header(HEADER_TRACE),
    });

    let mut whole = None;
    if size(&data) > bytes_max {
        whole = Some(data.clone());
        shorten_reply(gateway, &mut data, reply, bytes_max).await;
    }

    let Some(mut text) = data["reply"]["text"].as_str().map(str::to_owned) else {
        return Ok(Outcome { text: data.to_string(), data, whole });
    };
    if let Some(note) = data.pointer("/truncated/0") {
        text += &format!("\n\n[truncated: {note}]");
    }
    Ok(Outcome { data, text, whole })
}

/// Stores a reply as a blob for `read_more`, because repeating the call may not be safe. The call
/// has succeeded, so a failure to store its reply is only noted.
async fn shorten_reply(gateway: &Gateway, data: &mut Value, reply: Bytes, bytes_max: usize) {
    let length = reply.len();
    if let Ok(Ok(stored)) = tokio::time::timeout(STORE_WAIT, gateway.put_blob(reply)).await {
        return fit(data, Source::Reply, &stored.sha256.to_string(), bytes_max);
    }
    let error = format!(
        "the rest could not be stored; if the call is safe to repeat, set `{BYTES_MAX}` to {}",
        size(&*data) + NOTE_BYTES
    );
    fit(data, Source::Reply, "", bytes_max);
    data["truncated"] = json!([{ "size": length, "error": error }]);
}

pub(super) async fn store_if_large(gateway: &Gateway, bytes: Bytes) -> ApiResult<Payload> {
    if bytes.len() <= INLINE_BYTES_MAX {
        return Ok(Payload::Inline(bytes));
    }
    let stored = gateway.put_blob(bytes).await?;
    Ok(Payload::Blob { digest: stored.sha256, size: stored.size })
}

pub(super) async fn submit_task(
    gateway: &Gateway,
    task: SubmitTask,
    bytes_max: usize,
) -> ApiResult<Value> {
    let (content_type, bytes) = content(task.input, task.input_base64, task.content_type)?;
    let input = store_if_large(gateway, bytes).await?;
    let spec = json!({
        "namespace": gateway.namespace(task.namespace),
        "capabilities": task.capabilities,
        "content_type": content_type,
        "input": input,
        "queue": task.queue,
        "priority": task.priority,
        "fairness_key": task.fairness_key,
        "delay_ms": task.delay_ms,
        "retry": { "attempts_max": task.attempts_max },
        "labels": task.labels,
        "idempotency_key": task.idempotency_key,
    });
    submit(gateway, Target::new("/v1/tasks"), spec, bytes_max).await
}

/// Submits a task without the fields of `spec` that are null.
pub(super) async fn submit(
    gateway: &Gateway,
    target: Target,
    mut spec: Value,
    bytes_max: usize,
) -> ApiResult<Value> {
    if let Some(fields) = spec.as_object_mut() {
        fields.retain(|_name, value| !value.is_null());
    }

    let mut submitted = gateway.post(target, &spec).await?;
    shorten_warnings(&mut submitted, bytes_max);
    Ok(submitted)
}

pub(super) fn of_task(id: &str, suffix: &str) -> Result<Target, ApiError> {
    Target::named("/v1/tasks", "id", id, suffix)
}

pub(super) async fn read_task(gateway: &Gateway, id: &str) -> ApiResult<Value> {
    let mut task = gateway.get(of_task(id, "")?).await?;
    let is_between_steps = task["state"] == "queued" && task["attempts"] != 0;

    // Progress is advisory, so the task is returned without it if it cannot be read.
    if (task["state"] == "leased" || is_between_steps)
        && let Ok(mut report) = gateway.get(of_task(id, "/progress")?).await
    {
        task["progress"] = report["progress"].take();
    }
    Ok(task)
}

pub(super) async fn get_task(
    gateway: &Gateway,
    OneTask { id }: OneTask,
    bytes_max: usize,
) -> ApiResult<Outcome> {
    task_with_warnings(gateway, &id, Vec::new(), bytes_max).await
}

/// Reads a task. A result that is a blob is included if it is no larger than a call's reply.
pub(super) async fn task_with_warnings(
    gateway: &Gateway,
    id: &str,
    warnings: Vec<String>,
    bytes_max: usize,
) -> ApiResult<Outcome> {
    let mut task = read_task(gateway, id).await?;
    let is_small =
        task["result"]["size"].as_u64().is_some_and(|size| size <= CALL_BYTES_MAX as u64);
    if let Some(digest) = task["result"]["blob"].as_str().filter(|_digest| is_small) {
        let result = gateway.get_blob(digest).await?;
        task["result"] = json!(Payload::Inline(result));
    }
    if !warnings.is_empty() {
        task["warnings"] = json!(warnings);
    }

    let id = task["id"].as_str().unwrap_or_default().to_owned();
    Ok(Outcome::of_record(task, Source::Task, &id, bytes_max))
}

pub(super) async fn watch_task(
    gateway: &Gateway,
    watch: WatchTask,
    bytes_max: usize,
) -> ApiResult<Outcome> {
    let timeout = Duration::from_millis(timeout_ms(watch.timeout_ms)?);
    let response = gateway.send(Method::GET, of_task(&watch.id, "/watch")?, None).await?;
    let mut events = response.into_body();
    // The stream ends with the task. If it ends for another reason, the read reports that.
    let ended = async move { while let Some(Ok(_event)) = events.frame().await {} };
    tokio::time::timeout(timeout, ended).await.ok();
    get_task(gateway, OneTask { id: watch.id }, bytes_max).await
}

pub(super) async fn list_tasks(
    gateway: &Gateway,
    list: ListTasks,
    bytes_max: usize,
) -> ApiResult<Value> {
    let labels: Vec<_> =
        list.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let target = Target::new("/v1/tasks")
        .with("namespace", [gateway.namespace(list.namespace)])
        .with("state", list.state)
        .with("queue", list.queue)
        .with("capability", list.capabilities)
        .with("label", labels)
        .with("order", ["newest"])
        .with("cursor", list.cursor);
    page(gateway, target, "tasks", Source::Task, list.limit, bytes_max).await
}

pub(super) async fn why(
    gateway: &Gateway,
    OneTask { id }: OneTask,
    bytes_max: usize,
) -> ApiResult<Outcome> {
    let why = gateway.get(of_task(&id, "/why")?).await?;
    let id = why["task"].as_str().unwrap_or_default().to_owned();
    Ok(Outcome::of_record(why, Source::Why, &id, bytes_max))
}

pub(super) async fn cancel_task(
    gateway: &Gateway,
    CancelTask { id, grace_ms }: CancelTask,
    bytes_max: usize,
) -> ApiResult<Outcome> {
    gateway.send(Method::POST, of_task(&id, "/cancel")?.with("grace_ms", grace_ms), None).await?;
    get_task(gateway, OneTask { id }, bytes_max).await
}
