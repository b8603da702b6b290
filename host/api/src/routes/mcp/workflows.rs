//! The MCP tools for workflows. Doc comments on fields become the descriptions that a model reads.

use axum::http::Method;
use bytes::Bytes;
use quorate_types::http::{HEADER_WARNING, SendSignal};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use super::arguments::{OneTask, content};
use super::gateway::{Gateway, Target};
use super::operations::{Outcome, of_task, store_if_large, task_with_warnings};
use super::truncate::size;
use crate::server::ApiResult;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SignalTask {
    /// The task's id.
    id: String,
    /// The signal's name. A task that waits for it lists it under `waiting`.
    name: String,
    /// The signal's value. A string is sent as it is, and any other value as JSON.
    value: Option<Value>,
}

pub(super) async fn signal_task(
    gateway: &Gateway,
    SignalTask { id, name, value }: SignalTask,
    bytes_max: usize,
) -> ApiResult<Outcome> {
    let target = Target::named(of_task(&id, "/signals")?.path(), "name", &name, "")?;
    let (_content_type, bytes) = content(value, None, None)?;
    let value = store_if_large(gateway, bytes).await?;
    let body = Bytes::from(json!(SendSignal { value }).to_string());
    let sent =
        gateway.send(Method::PUT, target, Some(("application/json".to_owned(), body))).await?;

    let warnings: Vec<String> = sent
        .headers()
        .get_all(HEADER_WARNING)
        .iter()
        .filter_map(|warning| warning.to_str().ok().map(str::to_owned))
        .collect();
    task_with_warnings(gateway, &id, warnings, bytes_max).await
}

/// Leaves out the last tasks if the answer would be too large.
pub(super) async fn task_tree(
    gateway: &Gateway,
    OneTask { id }: OneTask,
    bytes_max: usize,
) -> ApiResult<Value> {
    let mut tree = gateway.get(of_task(&id, "/tree")?).await?;
    let mut tasks = tree["tasks"].as_array_mut().map(std::mem::take).unwrap_or_default();
    let mut used = size(&tree);
    let fitting = tasks.iter().take_while(|task| {
        used += size(task) + 1;
        used <= bytes_max
    });
    let fitting = fitting.count();
    if fitting < tasks.len() {
        tasks.truncate(fitting);
        tree["truncated"] = Value::Bool(true);
    }
    tree["tasks"] = Value::Array(tasks);
    Ok(tree)
}
