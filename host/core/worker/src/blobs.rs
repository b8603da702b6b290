//! The downloads and uploads of values that are too large for a frame.

use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::{Digest, Payload};

use crate::context::Cx;
use crate::failure::Failure;
use crate::net::{Fault, Retry, Ticket};

/// The transfers of one list that run at a time.
const RUNNING_MAX: usize = 8;
/// The delay of a task whose blob is unavailable: about the time that a server takes to restart.
const OUTAGE_DELAY: Duration = Duration::from_secs(5);

/// The response of an attempt to a blob that no reachable server has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnOutage {
    /// Ends with an error that defers the task.
    Defer,
    /// Waits in its slot, because the work cannot be deferred.
    Wait,
}

enum Download {
    Queued(Digest),
    Running(Ticket),
    Done(Bytes),
}

/// Turns payloads into bytes.
pub(crate) struct Downloads {
    items: Vec<Download>,
    on_outage: OnOutage,
}

impl Downloads {
    pub(crate) fn new(payloads: impl IntoIterator<Item = Payload>, on_outage: OnOutage) -> Self {
        let download = |payload| match payload {
            Payload::Inline(data) => Download::Done(data),
            Payload::Blob { digest, .. } => Download::Queued(digest),
        };
        Self { items: payloads.into_iter().map(download).collect(), on_outage }
    }

    pub(crate) fn poll(&mut self, cx: &mut Cx<'_>) -> Poll<Result<Vec<Bytes>, Failure>> {
        let retry =
            if self.on_outage == OnOutage::Defer { Retry::UntilOutage } else { Retry::ALWAYS };
        let mut running = 0;

        for item in &mut self.items {
            if let Download::Running(ticket) = *item {
                match cx.shared.requests.take_blob(ticket) {
                    Poll::Ready(Ok(data)) => *item = Download::Done(data),
                    Poll::Ready(Err(fault)) => return Poll::Ready(Err(self.fail(cx, &fault))),
                    Poll::Pending => running += 1,
                }
            } else if let Download::Queued(digest) = *item {
                *item = Download::Running(cx.shared.requests.fetch(cx.job, digest, retry));
                running += 1;
            }
            if running == RUNNING_MAX {
                break;
            }
        }
        if running > 0 {
            return Poll::Pending;
        }

        let data = |item| if let Download::Done(data) = item { Some(data) } else { None };
        Poll::Ready(Ok(self.items.drain(..).filter_map(data).collect()))
    }

    fn fail(&mut self, cx: &mut Cx<'_>, fault: &Fault) -> Failure {
        for item in self.items.drain(..) {
            if let Download::Running(ticket) = item {
                cx.cancel(ticket);
            }
        }

        if fault.is_outage() {
            return Failure::deferred(format!("waiting for a blob: {fault}"), OUTAGE_DELAY);
        }
        Failure::retryable(fault.to_string())
    }
}

struct Upload<K> {
    place: K,
    data: Bytes,
    ticket: Option<Ticket>,
}

/// The blobs that a request needs before it can be sent. `K` names the place of each in that request.
pub(crate) struct Uploads<K>(Vec<Upload<K>>);

impl<K> Uploads<K> {
    pub(crate) const fn new() -> Self {
        Self(Vec::new())
    }

    /// Returns the payload for a value, which is a placeholder if the value has to become a blob.
    pub(crate) fn add_if_large(&mut self, data: Bytes, place: impl FnOnce() -> K) -> Payload {
        if data.len() <= INLINE_BYTES_MAX {
            return Payload::Inline(data);
        }
        self.add(data, place())
    }

    /// Returns a placeholder for the blob.
    pub(crate) fn add(&mut self, data: Bytes, place: K) -> Payload {
        let size = data.len() as u64;
        self.0.push(Upload { place, data, ticket: None });
        Payload::Blob { digest: Digest([0; 32]), size }
    }

    /// Forgets uploads. None may be running.
    pub(crate) fn retain(&mut self, keep: impl Fn(&K) -> bool) {
        assert!(self.0.iter().all(|upload| upload.ticket.is_none()));
        self.0.retain(|upload| keep(&upload.place));
    }

    /// Passes each stored blob to `fill`. After an error, the next poll starts the others again.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Cx<'_>,
        retry: Retry,
        mut fill: impl FnMut(K, Payload),
    ) -> Poll<Result<(), (&K, Fault)>> {
        let mut index = 0;

        while index < self.0.len().min(RUNNING_MAX) {
            let upload = &mut self.0[index];
            let requests = &mut cx.shared.requests;
            let start = || requests.store(cx.now, cx.job, upload.data.clone(), retry);
            let ticket = *upload.ticket.get_or_insert_with(start);

            match requests.take_stored(ticket) {
                Poll::Pending => index += 1,
                Poll::Ready(Ok(blob)) => fill(self.0.remove(index).place, blob),
                Poll::Ready(Err(fault)) => {
                    let running = self.0.iter_mut().filter_map(|upload| upload.ticket.take());
                    running.for_each(|ticket| requests.cancel(ticket));
                    return Poll::Ready(Err((&self.0[index].place, fault)));
                }
            }
        }

        if self.0.is_empty() { Poll::Ready(Ok(())) } else { Poll::Pending }
    }
}
