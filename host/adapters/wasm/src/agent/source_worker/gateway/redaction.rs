//! Finds the errors, notes and events in the HTTP reports of release 0.1.0's library, and redacts them.
//!
//! Results and the values of steps stay as they are, as they do for a component.

use bytes::Bytes;
use quorate_types::Payload;
use quorate_types::limits::{INLINE_BYTES_MAX, NOTE_BYTES_MAX, REASON_BYTES_MAX};
use quorate_types::workflow::note;
use serde::Deserialize as _;
use serde_json::Value;

use crate::agent::telemetry::redact::Redactor;

/// Returns the body of a report with this `action` without secrets, if it had any.
pub(super) fn redacted(redactor: &Redactor, action: &str, body: &[u8]) -> Option<Bytes> {
    let may_have_text = ["fail", "pause", "defer", "progress", "journal", "events", "complete"];
    if redactor.is_empty() || !may_have_text.contains(&action) {
        return None;
    }
    let mut report: Value = serde_json::from_slice(body).ok()?;

    let error = |data: &[u8]| redactor.text(data, REASON_BYTES_MAX);
    let event = |data: &[u8]| redactor.event(data, INLINE_BYTES_MAX);
    let cause = |data: &[u8]| redactor.cause(data, note::VALUE_BYTES_MAX);

    let mut has_changed = replace(&mut report, "reason", error);
    has_changed |= replace(&mut report, "note", |data| redactor.text(data, NOTE_BYTES_MAX));
    for item in items(&mut report, "events") {
        has_changed |= replace(item, "data", event);
    }
    for entry in items(&mut report, "entries") {
        has_changed |= replace(entry, "error", error);
        has_changed |= replace(entry, "cause", cause);

        let name = entry["name"].as_str().unwrap_or_default();
        if name.starts_with(note::FAILED) {
            has_changed |= replace(entry, "value", error);
        } else if name.starts_with(note::ABORTED) {
            has_changed |= replace(entry, "value", event);
        }
    }

    has_changed.then(|| report.to_string().into())
}

/// Redacts the content of a field, which is a string or a payload in any of the API's encodings.
/// Returns whether the field has changed.
fn replace(record: &mut Value, field: &str, redact: impl Fn(&[u8]) -> Option<Vec<u8>>) -> bool {
    let Some(value) = record.get_mut(field) else { return false };
    let Ok(Payload::Inline(data)) = Payload::deserialize(&*value) else { return false };
    let Some(redacted) = redact(&data) else { return false };

    *value = if value.is_string() {
        String::from_utf8_lossy(&redacted).into()
    } else {
        serde_json::json!(Payload::Inline(redacted.into()))
    };
    true
}

fn items<'a>(report: &'a mut Value, field: &str) -> impl Iterator<Item = &'a mut Value> {
    report.get_mut(field).and_then(Value::as_array_mut).into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn apply(action: &str, report: &Value) -> Option<Value> {
        let redactor = Redactor::new(&["sk-é\"1".to_owned(), "5432".to_owned()]);
        let body = redacted(&redactor, action, report.to_string().as_bytes())?;
        Some(serde_json::from_slice(&body).unwrap())
    }

    #[test]
    fn typescript_errors_and_events_lose_secrets_and_values_keep_them() {
        let write = |text: &str| {
            let cause = json!({"message": text}).to_string();
            json!({
                "token": u64::MAX,
                "entries": [
                    {"name": "kept", "value": {"text": "sk-é\"1"}},
                    {"name": "failed", "error": text, "cause": cause},
                    {"name": "$failed/1/pay", "value": {"text": text}},
                    {"name": "$aborted/ask", "value": {"text": json!([text]).to_string()}},
                ],
                "events": [
                    {"seq": 1, "data": json!(text).to_string()},
                    {"seq": 2, "data": r#"{"order":154321}"#},
                ],
            })
        };

        assert_eq!(apply("journal", &write("bad sk-é\"1")), Some(write("bad [redacted]")));
        assert_eq!(apply("journal", &write("harmless")), None);
        assert_eq!(
            apply("fail", &json!({"reason": "sk-é\"1"})),
            Some(json!({"reason": "[redacted]"}))
        );
    }

    #[test]
    fn python_payloads_are_decoded_first() {
        // These are `port 5432` and `"port 5432"`.
        let (error, event) = (json!({"base64": "cG9ydCA1NDMy"}), "InBvcnQgNTQzMiI=");
        let write = |error_note: &Value, data: Value, cause: &str| {
            json!({
                "entries": [
                    {"name": "kept", "value": error},
                    {"name": "$failed/1/pay", "value": error_note},
                    {"name": "pay", "cause": cause},
                ],
                "events": [{"seq": 1, "data": data, "in_step": false}],
            })
        };

        let sent = write(&error, json!({"base64": event}), r#"{"message":"sk-\u00e9\"1"}"#);
        let expected = write(
            &json!({"text": "port [redacted]"}),
            json!({"text": r#""port [redacted]""#}),
            r#"{"message":"[redacted]"}"#,
        );
        assert_eq!(apply("journal", &sent), Some(expected));
    }

    #[test]
    fn redacted_note_stays_within_its_limit() {
        let report = apply("progress", &json!({"note": "5432 ".repeat(50)})).unwrap();
        assert_eq!(report["note"].as_str().unwrap().len(), NOTE_BYTES_MAX);
    }
}
