//! The argument of a worker's function.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::Utf8Error;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use quorate_types::http::TraceParent;
use quorate_types::limits::NOTE_BYTES_MAX;
use quorate_types::progress::Progress;
use quorate_types::{Token, TraceId, parse};
use quorate_worker::{Failure, Source, Start};
use serde::de::DeserializeOwned;

use super::core::Port;
use super::failure::JobError;
use super::workflow::Run;
use crate::http::trace::no_parent;

/// The input of a task, call or broadcast, and facts about the attempt.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Job {
    /// The input. A blob is already fetched.
    pub data: Bytes,
    /// The id of the task or call.
    pub id: String,
    /// The capability whose function runs.
    pub capability: String,
    /// The media type of the input.
    pub content_type: String,
    /// The attempt number, from 1.
    pub attempt: u32,
    /// A task's fencing token. A call has none.
    pub token: Option<Token>,
    /// A task's labels.
    pub labels: BTreeMap<String, String>,
    /// The swarm, if the job is a broadcast.
    pub swarm: Option<String>,
    /// The attempt's W3C trace context, which the function's own requests continue.
    pub traceparent: Option<String>,
    /// Absent from a job that no worker has made, as in a test.
    pub(super) port: Option<Arc<Port>>,
    /// Present only in a task.
    pub(super) run: Option<Arc<Run>>,
}

pub(super) fn parse_json<T: DeserializeOwned>(data: &[u8]) -> Result<T, serde_json::Error> {
    serde_json::from_str(&parse::text(data).map_err(serde::de::Error::custom)?)
}

impl Job {
    /// The input, decoded as UTF-8.
    pub fn text(&self) -> Result<&str, Utf8Error> {
        std::str::from_utf8(&self.data)
    }

    /// The input, parsed as JSON. A leading byte order mark is ignored.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        parse_json(&self.data)
    }

    /// Like [`Self::json`], with a permanent error that names the field, since input that does not
    /// parse would fail every attempt. The error pauses a run
    /// that already has a step or a child.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, JobError> {
        let unfit =
            |error: &dyn Display| JobError(Failure::bad_input(format!("invalid input: {error}")));
        let text = parse::text(&self.data).map_err(|error| unfit(&error))?;

        let mut reader = serde_json::Deserializer::from_str(&text);
        let value = serde_path_to_error::deserialize(&mut reader).map_err(|error| unfit(&error))?;
        reader.end().map_err(|error| unfit(&error))?;
        Ok(value)
    }

    /// Reports a task's progress, and fails only if `done` is not from 0 to 1. The worker sends the
    /// latest report in the background, at most five times a second. A call's reports are ignored.
    pub fn progress(&self, done: f64, note: &str) -> Result<(), JobError> {
        if !(0.0..=1.0).contains(&done) {
            return Err(JobError::retryable(format!("progress must be from 0 to 1, not {done}")));
        }
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "in range")]
        let done_ppm = (done * 1e6).round() as u32;
        if let Some(port) = &self.port {
            let note = note[..note.floor_char_boundary(NOTE_BYTES_MAX)].to_owned();
            port.with(|worker, job| {
                worker.feed(job).map(|feed| feed.report(Progress { done_ppm, note }))
            });
        }
        Ok(())
    }

    /// Streams a part of the result or reply, which is everything written and then the function's
    /// return value. A call waits here while over 1 MiB is unsent. A broadcast is not streamed.
    ///
    /// Fails if the job has ended or was cancelled, and permanently if the output exceeds 64 MiB.
    ///
    /// ```no_run
    /// # fn add(worker: quorate_client::Worker) -> quorate_client::Worker {
    /// worker.task("count", |job: quorate_client::Job| async move {
    ///     for n in 1..=10 {
    ///         job.write(format!("{n}\n")).await?;
    ///         job.progress(f64::from(n) / 10.0, "counting")?;
    ///     }
    ///     Ok("done")
    /// })
    /// # }
    /// ```
    pub async fn write(&self, data: impl Into<Bytes>) -> Result<(), JobError> {
        let data: Bytes = data.into();
        let Some(port) = &self.port else { return Ok(()) };
        let ended = || JobError::retryable("the job has ended, or was cancelled");

        let append = |worker: &mut quorate_worker::Worker, job| {
            let feed = worker.feed(job)?;
            Some(feed.append(&data).map(|()| feed.has_space()))
        };
        if !port.with(append).ok_or_else(ended)?.map_err(JobError)? {
            let has_space =
                |port: &Port| port.with(|worker, job| Some(worker.feed(job)?.has_space()));
            port.until(|port| Some(if has_space(port)? { Poll::Ready(()) } else { Poll::Pending }))
                .await;
        }
        Ok(())
    }

    pub(super) fn of(Start { capability, input, source, .. }: Start, port: Arc<Port>) -> Self {
        let job =
            Self { data: input, capability, port: Some(Arc::clone(&port)), ..Self::default() };

        match source {
            Source::Task(grant) => Self {
                id: grant.lease.task.to_string(),
                content_type: grant.spec.content_type.clone(),
                attempt: grant.lease.attempt,
                token: Some(grant.lease.token),
                labels: grant.spec.visible_labels(),
                traceparent: grant.traceparent(),
                run: Some(Arc::new(Run::new(port, grant))),
                ..job
            },
            Source::Call(call, _head) => Self {
                id: call.id.to_string(),
                content_type: call.content_type.clone(),
                attempt: call.attempt,
                swarm: call.swarm.clone(),
                traceparent: call.traceparent.clone().or_else(|| unrecorded(call.trace)),
                ..job
            },
        }
    }
}

/// The context of a call whose spans no node records. It keeps the trace id for nested requests.
fn unrecorded(trace: TraceId) -> Option<String> {
    let parent = TraceParent { trace, span: no_parent(trace), flags: 0 };
    (trace != TraceId::default()).then(|| parent.to_string())
}

#[cfg(test)]
mod tests {
    use std::panic::{RefUnwindSafe, UnwindSafe};

    use super::*;

    const _: fn(Job, JobError) = |job, error| {
        fn is_shareable(_value: impl Send + Sync + Unpin + UnwindSafe + RefUnwindSafe) {}
        is_shareable((job, error));
    };

    #[test]
    fn json_ignores_a_byte_order_mark() {
        let job = Job { data: "\u{feff}[1]".into(), ..Job::default() };
        assert_eq!(job.json::<Vec<u8>>().expect("JSON"), [1]);
    }

    #[test]
    fn input_that_does_not_parse_names_the_field() {
        let parse = |data: &'static str| {
            Job { data: data.into(), ..Job::default() }.parse::<BTreeMap<String, Vec<u8>>>()
        };
        assert_eq!(parse(r#"{"items": [1]}"#).expect("fits")["items"], [1]);
        parse("{} {}").expect_err("two values");

        let error = parse(r#"{"items": [1, "two"]}"#).expect_err("a string");
        assert!(error.to_string().starts_with("invalid input: items[1]: "), "{error}");
    }

    #[test]
    fn progress_is_from_zero_to_one() {
        let job = Job::default();
        for done in [0.0, 0.5, 1.0] {
            job.progress(done, &"€".repeat(100)).expect("in range");
        }
        for done in [-0.1, 1.1, f64::NAN, f64::INFINITY] {
            let error = job.progress(done, "").expect_err("out of range");
            assert_eq!(error.to_string(), format!("progress must be from 0 to 1, not {done}"));
        }
    }
}
