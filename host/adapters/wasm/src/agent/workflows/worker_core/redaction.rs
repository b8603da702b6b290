//! Removes secrets from the errors, notes and events in the core's requests.
//!
//! Results, output, state and the values of steps stay as they are.

use quorate_types::Payload;
use quorate_types::http::EventInput;
use quorate_types::limits::{INLINE_BYTES_MAX, NOTE_BYTES_MAX, REASON_BYTES_MAX};
use quorate_types::worker_stream::{Entry, EntryBody, WorkRequest};
use quorate_types::workflow::note;

use crate::agent::telemetry::redact::Redactor;

pub(super) fn redact(redactor: &Redactor, request: &mut WorkRequest) {
    if redactor.is_empty() {
        return;
    }
    let error = |reason: &mut String| redact_text(redactor, reason, REASON_BYTES_MAX);

    match request {
        WorkRequest::Write(write) => {
            write.entries.iter_mut().for_each(|entry| redact_entry(redactor, entry));
            redact_events(redactor, &mut write.events);
        }
        WorkRequest::Publish(_task, publication) => {
            redact_events(redactor, &mut publication.events);
        }
        WorkRequest::Finish(finish) => {
            finish.report.error.iter_mut().for_each(error);
            if let Some(effects) = &mut finish.effects {
                redact_events(redactor, &mut effects.events);
            }
        }
        WorkRequest::Progress(_task, report) => {
            redact_text(redactor, &mut report.note, NOTE_BYTES_MAX);
        }
        WorkRequest::Defer(_task, deferral) => error(&mut deferral.reason),
        WorkRequest::Pause(_task, pause) => error(&mut pause.reason),
        WorkRequest::Reply(report) => report.error.iter_mut().for_each(error),
        WorkRequest::DeferCall(_call, deferral) => error(&mut deferral.reason),
        WorkRequest::Register { .. }
        | WorkRequest::Deregister(_)
        | WorkRequest::FindReplacement(..)
        | WorkRequest::FindSuccessor(_)
        | WorkRequest::Metrics(..)
        | WorkRequest::Credits(_)
        | WorkRequest::Renew(..)
        | WorkRequest::ReadJournal { .. }
        | WorkRequest::ReadState(..)
        | WorkRequest::Cancelling(_)
        | WorkRequest::RunCode(_)
        | WorkRequest::Output(..)
        | WorkRequest::ReplyPart { .. }
        | WorkRequest::Respond { .. } => {}
    }
}

fn redact_entry(redactor: &Redactor, Entry { name, body, .. }: &mut Entry) {
    match body {
        EntryBody::Error { error, cause, .. } => {
            redact_text(redactor, error, REASON_BYTES_MAX);
            if let Some(redacted) = redactor.cause(cause.as_bytes(), note::VALUE_BYTES_MAX) {
                *cause = String::from_utf8_lossy(&redacted).into_owned();
            }
        }
        EntryBody::Value { value, .. } if name.starts_with(note::FAILED) => {
            replace(value, |data| redactor.text(data, REASON_BYTES_MAX));
        }
        EntryBody::Value { value, .. } if name.starts_with(note::ABORTED) => {
            replace(value, |data| redactor.event(data, INLINE_BYTES_MAX));
        }
        EntryBody::Value { .. }
        | EntryBody::Child { .. }
        | EntryBody::Send(_)
        | EntryBody::Signal(_)
        | EntryBody::Sleep(_)
        | EntryBody::Save { .. } => {}
    }
}

fn redact_events(redactor: &Redactor, events: &mut [EventInput]) {
    for event in events {
        replace(&mut event.data, |data| redactor.event(data, INLINE_BYTES_MAX));
    }
}

fn redact_text(redactor: &Redactor, text: &mut String, bytes_max: usize) {
    if let Some(redacted) = redactor.text(text.as_bytes(), bytes_max) {
        *text = String::from_utf8_lossy(&redacted).into_owned();
    }
}

fn replace(payload: &mut Payload, redact: impl Fn(&[u8]) -> Option<Vec<u8>>) {
    if let Payload::Inline(data) = payload
        && let Some(redacted) = redact(data)
    {
        *data = redacted.into();
    }
}
