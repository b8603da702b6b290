//! Removes secrets from the errors, notes and events that a worker from source reports itself.
//!
//! Results and the values of steps stay as they are, as they do for a component.

use bytes::Bytes;
use quorate_types::workflow::note;
use serde_json::Value;

use crate::agent::redact::Redactor;

/// Returns the body of a report with this `action` without secrets, if it had any.
pub(super) fn redacted(redactor: &Redactor, action: &str, body: &[u8]) -> Option<Bytes> {
    let may_have_text = ["fail", "pause", "defer", "progress", "journal", "events", "complete"];
    if redactor.lookahead() == 0 || !may_have_text.contains(&action) {
        return None;
    }
    let mut report: Value = serde_json::from_slice(body).ok()?;

    let mut has_changed = false;
    let mut redact = |value: Option<&mut Value>| {
        if let Some(Value::String(text)) = value {
            let redacted = redactor.apply(text, usize::MAX / 2);
            has_changed |= redacted != *text;
            *text = redacted;
        }
    };

    redact(report.get_mut("reason"));
    redact(report.get_mut("note"));
    for event in items(&mut report, "events") {
        redact(event.get_mut("data"));
    }
    for entry in items(&mut report, "entries") {
        redact(entry.get_mut("error"));
        if entry["name"].as_str().is_some_and(|name| name.starts_with(note::FAILED)) {
            redact(entry.get_mut("value"));
            redact(entry.pointer_mut("/value/text"));
        }
    }

    has_changed.then(|| report.to_string().into())
}

fn items<'a>(report: &'a mut Value, field: &str) -> impl Iterator<Item = &'a mut Value> {
    report.get_mut(field).and_then(Value::as_array_mut).into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn apply(action: &str, report: &Value) -> Option<Value> {
        let redactor = Redactor::new(&["sk-é\"1".to_owned()]);
        let body = redacted(&redactor, action, report.to_string().as_bytes())?;
        Some(serde_json::from_slice(&body).unwrap())
    }

    #[test]
    fn errors_and_events_lose_secrets_and_values_keep_them() {
        let write = |text: &str| {
            json!({
                "token": u64::MAX,
                "entries": [
                    {"name": "kept", "value": {"text": "sk-é\"1"}},
                    {"name": "failed", "error": text},
                    {"name": "$failed/1/pay", "value": {"text": text}},
                ],
                "events": [{"seq": 1, "data": json!(text).to_string()}],
            })
        };

        assert_eq!(apply("journal", &write("bad sk-é\"1")), Some(write("bad [redacted]")));
        assert_eq!(apply("journal", &write("harmless")), None);
        assert_eq!(
            apply("fail", &json!({"reason": "sk-é\"1"})),
            Some(json!({"reason": "[redacted]"}))
        );
    }
}
