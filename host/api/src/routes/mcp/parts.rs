//! The tool `read_more`, which reads a record again and returns the next part of one field.

use quorate_types::Payload;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::arguments::{ReadMore, Source};
use super::events::find_event;
use super::gateway::{Gateway, Target};
use super::operations::{of_task, read_task};
use super::sessions::{OneSession, find_value};
use super::truncate::{self, NOTE_BYTES, size};
use crate::server::params::parsed;
use crate::server::{ApiError, ApiResult, body};

/// Parses the id of a record that takes several names to find.
fn compound<T: DeserializeOwned>(id: &str) -> ApiResult<T> {
    body::json("`id`", id.as_bytes())
}

pub(super) async fn read_more(
    gateway: &Gateway,
    read: ReadMore,
    bytes_max: usize,
) -> ApiResult<Value> {
    let ReadMore { source, id, path, offset } = read;
    let record = match source {
        Source::Task => read_task(gateway, &id).await?,
        Source::Why => gateway.get(of_task(&id, "/why")?).await?,
        Source::Agent => gateway.get(Target::named("/v1/agents", "id", &id, "")?).await?,
        Source::Session => gateway.get(compound::<OneSession>(&id)?.target(gateway, "")?).await?,
        Source::State => find_value(gateway, compound(&id)?).await?,
        Source::Event => find_event(gateway, compound(&id)?).await?,
        // The blob's own length is used, so the size here does not matter.
        Source::Reply => {
            let digest = parsed("`id`", &id)?;
            json!({ "reply": Payload::Blob { digest, size: 0 } })
        }
    };
    let next = "pass the `read_more` of the previous answer unchanged";
    let absent = || ApiError::invalid(format!("`path` names no field: `{path}`"), next);
    let field = record.pointer(&path).ok_or_else(absent)?;
    let (length, rest) = match truncate::content(&path, field) {
        Payload::Inline(whole) => (whole.len(), whole.slice(offset.min(whole.len())..)),
        Payload::Blob { digest, .. } => {
            // This is more than fits, so `prefix` sees whether it would cut a character.
            let range = offset..offset.saturating_add(bytes_max + NOTE_BYTES);
            gateway.get_blob_range(&digest.to_string(), range).await?
        }
    };
    if offset > length {
        return Err(ApiError::invalid(format!("`offset` exceeds the size, {length}"), next));
    }
    let more = |offset| truncate::read_more(source, &id, &path, offset);
    let mut answer = json!({ "offset": offset, "size": length });
    let budget = bytes_max.saturating_sub(size(&more(length)) + NOTE_BYTES).max(NOTE_BYTES);
    let part = truncate::prefix(&rest, budget);
    if offset + part.len() < length {
        answer["read_more"] = more(offset + part.len());
    }
    answer["data"] = json!(Payload::Inline(part));
    Ok(answer)
}
