//! The output and progress of a running function, on their way to the node.

use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::http::ReportProgress;
use quorate_types::limits::OUTPUT_BYTES_MAX;
use quorate_types::progress::Progress;
use quorate_types::worker::{OutputPart, WorkerCallId};
use quorate_types::worker_stream::WorkRequest;
use quorate_types::{TaskId, Time, Token};

use crate::context::Cx;
use crate::event::{Event, Level};
use crate::failure::Failure;
use crate::net::{Retry, Ticket};
use crate::pacing::Pacer;

/// The largest chunk, bytes, which stays well below the 1 MiB that proxies often allow a request.
pub(super) const CHUNK_BYTES_MAX: usize = 256 << 10;
/// A call's function waits while more than this many bytes are unsent.
const UNSENT_BYTES_MAX: usize = 1 << 20;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// The time for which a task's failure or suspension waits for its output and progress to be sent.
pub(crate) const FLUSH_WAIT: Duration = Duration::from_secs(1);

/// The reader of a feed.
#[derive(Clone, Copy)]
pub(super) enum Sink {
    Task(TaskId, Token),
    Call(WorkerCallId),
    /// Nothing is streamed.
    None,
}

/// The output and the progress of a job.
pub struct Feed {
    sink: Sink,
    /// All output so far, at most `OUTPUT_BYTES_MAX`. A write beyond that fails the job.
    output: Vec<u8>,
    has_overflowed: bool,
    /// The length of the output that the node has accepted.
    sent: usize,
    /// The chunk in flight, and its end.
    chunk: Option<(Ticket, usize)>,
    /// Whether the node has refused a chunk, so that no more are sent.
    is_refused: bool,
    pacer: Pacer,
    reports: Reports,
}

#[derive(Default)]
struct Reports {
    /// The latest report, unless it has been sent.
    latest: Option<Progress>,
    in_flight: Option<(Ticket, Progress)>,
    next_at: Time,
    /// Whether a suspension waits for the latest report.
    is_urgent: bool,
    is_refused: bool,
}

impl Feed {
    pub(super) fn new(sink: Sink) -> Self {
        Self {
            sink,
            output: Vec::new(),
            has_overflowed: false,
            sent: 0,
            chunk: None,
            is_refused: false,
            pacer: Pacer::default(),
            reports: Reports::default(),
        }
    }

    /// Adds to the result or reply, which is everything written and then the function's return value.
    pub fn append(&mut self, data: &[u8]) -> Result<(), Failure> {
        self.has_overflowed |= (self.output.len() + data.len()) as u64 > OUTPUT_BYTES_MAX;
        if self.has_overflowed {
            return Err(too_large());
        }
        self.output.extend_from_slice(data);
        Ok(())
    }

    /// Whether the function may write more. A call goes no faster than the node accepts its output,
    /// and gets `Event::Changed` when it may go on.
    pub const fn has_space(&self) -> bool {
        !matches!(self.sink, Sink::Call(_)) || self.is_flushed(UNSENT_BYTES_MAX)
    }

    /// Replaces a task's progress. A call's reports are ignored.
    pub fn report(&mut self, progress: Progress) {
        if matches!(self.sink, Sink::Task(..)) && !self.reports.is_refused {
            self.reports.latest = Some(progress);
        }
    }

    pub(super) const fn held_bytes(&self) -> usize {
        self.output.len()
    }

    pub(super) const fn is_unused(&self) -> bool {
        self.output.is_empty() && !self.has_overflowed
    }

    /// Whether at most `unsent_max` bytes are unsent, or no more will be sent.
    pub(super) const fn is_flushed(&self, unsent_max: usize) -> bool {
        self.is_refused
            || matches!(self.sink, Sink::None)
            || self.output.len() - self.sent <= unsent_max
    }

    /// Sends the progress without its pause. Returns whether the node has all output and progress.
    pub(crate) const fn hurry(&mut self) -> bool {
        let reports = &mut self.reports;
        reports.is_urgent = reports.latest.is_some();
        reports.latest.is_none() && reports.in_flight.is_none() && self.is_flushed(0)
    }

    /// Returns a task's whole result, which ends with the function's return value.
    pub(super) fn finish(&mut self, last: Bytes) -> Result<Bytes, Failure> {
        if self.is_unused() && last.len() as u64 <= OUTPUT_BYTES_MAX {
            return Ok(last);
        }

        self.append(&last)?;
        self.sent = 0;
        Ok(std::mem::take(&mut self.output).into())
    }

    /// Returns the part of a reply that the node may lack, with its offset if the reply is streamed.
    pub(super) fn take_rest(&mut self) -> (Option<u64>, Bytes) {
        let sent = std::mem::take(&mut self.sent);
        let rest = Bytes::from(std::mem::take(&mut self.output)).slice(sent..);
        (matches!(self.sink, Sink::Call(_)).then_some(sent as u64), rest)
    }

    pub(super) fn poll(&mut self, cx: &mut Cx<'_>) {
        self.receive(cx);
        self.send_output(cx);
        self.send_progress(cx);
    }

    /// Takes the node's answers.
    pub(super) fn receive(&mut self, cx: &mut Cx<'_>) {
        if let Some((ticket, end)) = self.chunk
            && let Poll::Ready(answer) = cx.answer(ticket)
        {
            let had_space = self.has_space();
            self.chunk = None;
            self.pacer.on_sent(cx.now);

            match answer {
                Ok(_accepted) => self.sent = end,
                Err(fault) => {
                    self.is_refused = true;
                    cx.shared.log(
                        Level::Debug,
                        "job",
                        "the rest of the output goes with the result",
                        fault,
                    );
                }
            }
            if !had_space {
                cx.emit(Event::Changed(cx.job));
            }
        }
        self.reports.receive(cx);
    }

    fn send_output(&mut self, cx: &mut Cx<'_>) {
        if self.chunk.is_some() || self.is_flushed(0) {
            return;
        }

        // A stream's small chunks wait to share a write with those of other jobs.
        let unsent = &self.output[self.sent..];
        if unsent.len() < CHUNK_BYTES_MAX && !self.pacer.is_due(cx, Duration::ZERO) {
            return;
        }

        let bytes = Bytes::copy_from_slice(&unsent[..unsent.len().min(CHUNK_BYTES_MAX)]);
        let end = self.sent + bytes.len();
        let part = OutputPart { offset: self.sent as u64, bytes };
        let request = match self.sink {
            Sink::Task(task, token) => WorkRequest::Output(task, token, part),
            Sink::Call(call) => WorkRequest::ReplyPart { call, part, is_last: false },
            Sink::None => unreachable!("a feed without a reader is always flushed"),
        };
        self.chunk = Some((cx.send(request, Retry::ALWAYS), end));
    }

    fn send_progress(&mut self, cx: &mut Cx<'_>) {
        let reports = &mut self.reports;
        let Sink::Task(task, token) = self.sink else { return };
        if reports.in_flight.is_some() || reports.latest.is_none() {
            return;
        }
        if !std::mem::take(&mut reports.is_urgent) && !cx.is_due(reports.next_at) {
            return;
        }

        reports.in_flight = reports.latest.take().map(|progress| {
            let report =
                ReportProgress { token, done_ppm: progress.done_ppm, note: progress.note.clone() };
            // A repeat would hold up a later report.
            (cx.send(WorkRequest::Progress(task, report), Retry::Never), progress)
        });
    }
}

impl Reports {
    fn receive(&mut self, cx: &mut Cx<'_>) {
        let Some(Poll::Ready(answer)) =
            self.in_flight.as_ref().map(|(ticket, _report)| cx.answer(*ticket))
        else {
            return;
        };
        let sent = self.in_flight.take().map(|(_ticket, progress)| progress);
        self.next_at = cx.now + PROGRESS_INTERVAL;

        match answer {
            Ok(_accepted) => {}
            Err(fault) if fault.is_transient() => self.latest = self.latest.take().or(sent),
            Err(fault) => {
                self.is_refused = true;
                self.latest = None;
                cx.shared.log(Level::Debug, "job", "the node takes no progress", fault);
            }
        }
    }
}

fn too_large() -> Failure {
    Failure::needs_repair(format!("the output exceeds the limit of {OUTPUT_BYTES_MAX} bytes"))
}

#[cfg(test)]
mod tests {
    use quorate_types::worker_stream::WorkAnswer;
    use quorate_types::{AgentId, NodeId, RequestError};

    use super::*;
    use crate::context::Shared;
    use crate::event::JobId;
    use crate::functions::Functions;
    use crate::net::{Fault, Requests};

    const TASK: Sink = Sink::Task(TaskId(1), Token(1));

    fn shared() -> Shared {
        Shared::new(Functions::Proxy, Requests::new(Duration::from_secs(1)), 1, 0)
    }

    /// Polls the feed at this second, and gives each of its new requests this answer.
    fn exchange(
        feed: &mut Feed,
        shared: &mut Shared,
        second: u64,
        answer: &Result<WorkAnswer, Fault>,
    ) -> Vec<WorkRequest> {
        let now = Time::from_millis(1000 * second);
        feed.poll(&mut Cx::new(now, JobId(1), shared));
        shared.requests.answer_all(now, answer)
    }

    #[test]
    fn writes_and_reports_between_two_requests_are_merged() {
        let mut feed = Feed::new(TASK);
        let mut shared = shared();
        let mut sent = Vec::new();

        for (second, parts) in [(0, &["a"][..]), (1, &["b", "c"]), (2, &[])] {
            for part in parts {
                feed.append(part.as_bytes()).expect("small");
                feed.report(Progress { done_ppm: 0, note: (*part).to_owned() });
            }
            sent.extend(exchange(&mut feed, &mut shared, second, &Ok(WorkAnswer::Done)));
        }

        let output = |offset, text: &'static str| {
            WorkRequest::Output(TaskId(1), Token(1), OutputPart { offset, bytes: text.into() })
        };
        let progress = |note: &str| {
            let report = ReportProgress { token: Token(1), done_ppm: 0, note: note.to_owned() };
            WorkRequest::Progress(TaskId(1), report)
        };
        assert_eq!(sent, [output(0, "a"), progress("a"), output(1, "bc"), progress("c")]);
        assert_eq!(feed.finish("d".into()).expect("small"), "abcd");
    }

    #[test]
    fn call_is_held_back_until_the_node_refuses() {
        let call = WorkerCallId { node: NodeId(1), agent: AgentId(1), nonce: 2 };
        let mut feed = Feed::new(Sink::Call(call));
        let mut shared = shared();
        let refusal = Fault::Refused(Box::new(RequestError::NotFound("route".to_owned()).into()));

        feed.append(&vec![0; UNSENT_BYTES_MAX]).expect("small");
        assert!(feed.has_space());
        feed.append(b"a").expect("small");
        assert!(!feed.has_space());

        exchange(&mut feed, &mut shared, 0, &Err(refusal));
        assert_eq!(exchange(&mut feed, &mut shared, 1, &Ok(WorkAnswer::Done)), []);
        assert!(feed.has_space());
        assert_eq!(feed.take_rest().1.len(), UNSENT_BYTES_MAX + 1);
    }

    #[test]
    fn overflow_is_permanent_even_if_the_function_ignores_it() {
        let mut feed = Feed::new(TASK);
        let too_much = vec![0; usize::try_from(OUTPUT_BYTES_MAX).expect("small") + 1];

        assert!(!feed.append(&too_much).expect_err("too large").retry);
        assert!(!feed.finish(Bytes::new()).expect_err("too large").retry);
    }
}
