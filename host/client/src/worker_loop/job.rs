//! The argument of a worker's function.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::Utf8Error;
use std::sync::Arc;

use bytes::Bytes;
use quorate_types::Token;
use quorate_types::limits::NOTE_BYTES_MAX;
use quorate_types::progress::Progress;
use serde::de::DeserializeOwned;

use super::failure::{JobError, Permanence};
use super::feed::Feed;
use super::workflow::Run;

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
    pub(super) feed: Option<Arc<Feed>>,
    /// Present only in a task.
    pub(super) run: Option<Arc<Run>>,
}

pub(super) fn parse_json<T: DeserializeOwned>(data: &[u8]) -> Result<T, serde_json::Error> {
    serde_json::from_slice(without_mark(data))
}

fn without_mark(data: &[u8]) -> &[u8] {
    data.strip_prefix(b"\xef\xbb\xbf").unwrap_or(data)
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
    /// parse would fail every attempt. With [`OnFailure::Pause`](crate::OnFailure::Pause), the error
    /// pauses a run that already has a step or a child.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, JobError> {
        let unfit = |error: &dyn Display| {
            JobError::needs_repair(format!("invalid input: {error}"))
                .with_permanence(Permanence::BadInput)
        };
        let mut reader = serde_json::Deserializer::from_slice(without_mark(&self.data));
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
        if let Some(feed) = &self.feed {
            let note = note[..note.floor_char_boundary(NOTE_BYTES_MAX)].to_owned();
            feed.report(Progress { done_ppm, note });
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
        match &self.feed {
            Some(feed) => feed.write(&data).await,
            None => Ok(()),
        }
    }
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
    fn input_that_does_not_parse_fails_once_and_names_the_field() {
        let parse = |data: &'static str| {
            Job { data: data.into(), ..Job::default() }.parse::<BTreeMap<String, Vec<u8>>>()
        };
        assert_eq!(parse(r#"{"items": [1]}"#).expect("fits")["items"], [1]);
        parse("{} {}").expect_err("two values");

        let error = parse(r#"{"items": [1, "two"]}"#).expect_err("a string");
        assert!(!error.retry && error.reason.starts_with("invalid input: items[1]: "), "{error}");
    }

    #[test]
    fn progress_is_from_zero_to_one() {
        let job = Job { feed: Some(Arc::default()), ..Job::default() };
        for done in [0.0, 0.5, 1.0] {
            job.progress(done, &"€".repeat(100)).expect("in range");
        }
        for done in [-0.1, 1.1, f64::NAN, f64::INFINITY] {
            let error = job.progress(done, "").expect_err("out of range");
            assert_eq!(error.reason, format!("progress must be from 0 to 1, not {done}"));
        }
    }
}
