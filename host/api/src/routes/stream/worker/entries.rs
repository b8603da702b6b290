//! Turns a write of a worker's stream into the body of its HTTP route, whose checks then apply.

use quorate_types::http::{EntryInput, TaskInput, WriteJournal};
use quorate_types::worker_stream::{Entry, EntryBody, NewTask, Write};
use serde_json::{Map, Value, json};

use crate::server::{ApiResult, body};

pub(super) fn body_of(write: Write) -> ApiResult<WriteJournal> {
    let Write { task, token, after, entries, handled, suspend, events } = write;
    let entries = entries.into_iter().map(input_of).collect::<ApiResult<_>>()?;
    Ok(WriteJournal { task: Some(task), token, after, entries, handled, suspend, events })
}

fn input_of(Entry { name, began_after, body }: Entry) -> ApiResult<EntryInput> {
    let empty = EntryInput {
        name,
        value: None,
        error: None,
        took_ms: None,
        began_after,
        cause: None,
        types: None,
        child: None,
        detached: false,
        send: None,
        signal: false,
        timeout_ms: None,
        sleep_ms: None,
        state: None,
        append: Default::default(),
        extends: None,
    };

    Ok(match body {
        EntryBody::Value { value, types, took_ms } => {
            EntryInput { value: Some(value), types, took_ms: Some(took_ms), ..empty }
        }
        EntryBody::Error { error, cause, took_ms } => {
            EntryInput { error: Some(error), cause: Some(cause), took_ms: Some(took_ms), ..empty }
        }
        EntryBody::Child { task, detached } => {
            EntryInput { child: Some(task_of(task)?), detached, ..empty }
        }
        EntryBody::Send(turn) => EntryInput { send: Some(task_of(turn)?), ..empty },
        EntryBody::Signal(timeout_ms) => EntryInput { signal: true, timeout_ms, ..empty },
        EntryBody::Sleep(sleep_ms) => EntryInput { sleep_ms: Some(sleep_ms), ..empty },
        EntryBody::Save { state, append, extends } => {
            EntryInput { state: Some(state), append, extends, ..empty }
        }
    })
}

fn task_of(NewTask { options, input }: NewTask) -> ApiResult<TaskInput> {
    let mut fields: Map<String, Value> =
        body::json_reporting("task", options.as_bytes(), &mut |_unknown| {})?;
    fields.insert("input".to_owned(), json!(input));
    body::json_part("task", fields.into(), &mut |_unknown| {})
}
