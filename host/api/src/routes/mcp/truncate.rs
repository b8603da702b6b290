//! Fits an answer into a model's context. Every size is that of the compact JSON, in bytes.
//!
//! The largest fields are shortened to an equal share, and keep their types. The answer's
//! `truncated` lists them, each with the arguments of the `read_more` call that continues it.

use bytes::Bytes;
use quorate_types::Payload;
use serde::{Deserialize as _, Serialize};
use serde_json::{Value, json};

use super::arguments::Source;

/// A token is at least one byte, so this is below 25,000 tokens for any text and any tokenizer.
pub(super) const BYTES_DEFAULT: usize = 24_000;
/// Leaves space for a task's small fields and for every entry of `truncated`.
pub(super) const BYTES_MIN: usize = 4_000;
/// Space for one entry of `truncated`. Shortening a field by less than this would gain nothing.
pub(super) const NOTE_BYTES: usize = 200;
/// The least that is left of a shortened field.
const SHARE_MIN: usize = 64;
/// The fields that hold a [`Payload`]. Labels can have the same keys, so the shape does not tell.
const PAYLOADS: [&str; 5] = ["/result", "/spec/input", "/reply", "/value", "/data"];

pub(super) fn size(value: &impl Serialize) -> usize {
    serde_json::to_vec(value).map_or(0, |json| json.len())
}

/// The content of the field at `path` as `read_more` returns it: a payload, a string's text, or
/// the JSON of any other value.
pub(super) fn content(path: &str, value: &Value) -> Payload {
    let payload = PAYLOADS.contains(&path).then(|| Payload::deserialize(value).ok()).flatten();
    payload.unwrap_or_else(|| {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        Payload::Inline(Bytes::from(text))
    })
}

/// A start of `bytes` that fits `budget` as a payload. Text is cut between characters.
pub(super) fn prefix(bytes: &Bytes, budget: usize) -> Bytes {
    let mut length = bytes.len().min(budget);
    loop {
        let mut part = bytes.slice(..length);
        if let Err(error) = str::from_utf8(&part)
            && error.error_len().is_none()
            && length < bytes.len()
        {
            part.truncate(error.valid_up_to());
        }
        let needed = size(&Payload::Inline(part.clone()));
        if needed <= budget || part.is_empty() {
            return part;
        }
        length = part.len() * budget / needed;
    }
}

/// Shortens a message that nobody stores, such as an error that quotes a huge argument.
pub(super) fn message(text: String, budget: usize) -> String {
    if size(&text) <= budget {
        return text;
    }
    let bytes = Bytes::from(text);
    let kept = prefix(&bytes, budget);
    format!("{}… ({} more bytes)", String::from_utf8_lossy(&kept), bytes.len() - kept.len())
}

/// Shortens a field to `budget`. Returns the offset at which its [`content`] continues. An array
/// keeps its last items, which are a history's newest, so it is read again from the start.
pub(super) fn shorten(path: &str, value: &mut Value, budget: usize) -> usize {
    let mut used = 2;
    let mut fits = |bytes: usize| {
        used += bytes + 1;
        used <= budget
    };
    if (value.is_string() || PAYLOADS.contains(&path))
        && let Payload::Inline(bytes) = content(path, value)
    {
        let kept = prefix(&bytes, budget);
        let offset = kept.len();
        *value = if value.is_string() {
            json!(String::from_utf8_lossy(&kept))
        } else {
            json!(Payload::Inline(kept))
        };
        return offset;
    }
    if let Some(items) = value.as_array_mut() {
        let kept = items.iter().rev().take_while(|item| fits(size(item))).count();
        items.drain(..items.len() - kept);
    } else if let Some(fields) = value.as_object_mut() {
        fields.retain(|name, field| fits(size(name) + 1 + size(&*field)));
    }
    0
}

/// The arguments of a `read_more` call.
pub(super) fn read_more(source: Source, id: &str, path: &str, offset: usize) -> Value {
    json!({ "source": source, "id": id, "path": path, "offset": offset })
}

/// Like [`fit`], for an id that has names in it, and so does not fit into [`NOTE_BYTES`]. It leaves
/// space for two entries of `truncated`, because no such record has more long fields.
pub(super) fn fit_named(answer: &mut Value, source: Source, id: &str, bytes_max: usize) {
    fit(answer, source, id, bytes_max.saturating_sub(2 * size(&id)));
}

/// Shortens the fields of `answer`, and of its `spec`, until it fits `bytes_max`. `read_more` finds
/// the whole fields under `source` and `id`. A payload that is a blob reference is listed too.
pub(super) fn fit(answer: &mut Value, source: Source, id: &str, bytes_max: usize) {
    let mut fields = Vec::new();
    for parent in ["", "/spec"] {
        let children = answer.pointer(parent).and_then(Value::as_object).into_iter().flatten();
        let children = children.filter(|(name, _value)| *name != "spec");
        fields.extend(children.map(|(name, value)| (format!("{parent}/{name}"), size(value))));
    }
    let is_blob = |path: &str| answer.pointer(&format!("{path}/blob")).is_some();
    let blobs: Vec<&str> = PAYLOADS.into_iter().filter(|path| is_blob(path)).collect();
    let whole = size(&*answer) + blobs.len() * NOTE_BYTES;
    let gain = |bytes: usize, share: usize| bytes.saturating_sub(share.saturating_add(NOTE_BYTES));
    let gains = |share| fields.iter().map(|(_path, bytes)| gain(*bytes, share)).sum::<usize>();
    let mut share = bytes_max;
    while whole - gains(share) > bytes_max && share > SHARE_MIN {
        share -= share / 32;
    }
    let mut notes = Vec::new();
    for (path, bytes) in &fields {
        let is_cut = gain(*bytes, share) > 0;
        if (is_cut || blobs.contains(&path.as_str()))
            && let Some(value) = answer.pointer_mut(path)
        {
            let length = match content(path, value) {
                Payload::Inline(bytes) => bytes.len() as u64,
                Payload::Blob { size: length, .. } => length,
            };
            let offset = if is_cut { shorten(path, value, share) } else { 0 };
            notes.push(json!({ "size": length, "read_more": read_more(source, id, path, offset) }));
        }
    }
    if !notes.is_empty() {
        answer["truncated"] = json!(notes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_fit_and_join_to_the_whole_whatever_the_bytes() {
        let texts = ["x", "\0", "\"", "é", "a😀"].map(|unit| unit.repeat(3_000).into_bytes());
        let late_binary = [vec![0; 3_000], vec![0xff, 0xf0]].concat();
        for whole in texts.into_iter().chain([vec![0xf0; 3_000], late_binary]).map(Bytes::from) {
            let mut offset = 0;
            while offset < whole.len() {
                let part = prefix(&whole.slice(offset..), 101);
                assert!(!part.is_empty() && size(&Payload::Inline(part.clone())) <= 101);
                assert!(str::from_utf8(&whole).is_err() || str::from_utf8(&part).is_ok());
                assert_eq!(part, whole.slice(offset..offset + part.len()));
                offset += part.len();
            }
        }
    }

    #[test]
    fn task_with_every_field_at_its_limit_fits_and_keeps_its_types() {
        let long = "\u{1}".repeat(256);
        let labels: serde_json::Map<_, _> = (0..32).map(|n| (n.to_string(), json!(long))).collect();
        let task = json!({
            "id": "t1",
            "state": "completed",
            "error": long.repeat(16),
            "result": { "base64": "////".repeat(50_000) },
            "spec": {
                "capabilities": vec![&long; 64],
                "content_type": long,
                "input": { "text": "é".repeat(30_000) },
                "labels": labels,
            },
        });
        for bytes_max in [BYTES_MIN, BYTES_DEFAULT] {
            let mut cut = task.clone();
            fit(&mut cut, Source::Task, "t1", bytes_max);
            assert!((bytes_max / 2..=bytes_max).contains(&size(&cut)), "{}", size(&cut));
            assert_eq!(cut["state"], "completed");
            assert!(cut["error"].is_string() && cut["result"]["base64"].is_string());
            assert!(cut["spec"]["capabilities"].is_array() && cut["spec"]["labels"].is_object());
            let offset = cut["spec"]["input"]["text"].as_str().expect("text").len();
            let rest = read_more(Source::Task, "t1", "/spec/input", offset);
            let note = json!({ "size": 60_000, "read_more": rest });
            assert!(cut["truncated"].as_array().expect("notes").contains(&note));
        }
        let mut whole = task.clone();
        fit(&mut whole, Source::Task, "t1", size(&task));
        assert_eq!(whole, task);
    }

    #[test]
    fn history_keeps_its_newest_items() {
        let mut history = json!([1000, 2000, 3000]);
        assert_eq!(shorten("/decisions", &mut history, 12), 0);
        assert_eq!(history, json!([2000, 3000]));
    }
}
