//! Keeps the results of children and dependencies within a budget, and fetches the values of a wait.
//!
//! The cluster limits a handler's own inline values, but not those results, which can add up to more
//! than a sandbox may hold. So a result beyond the budget is left out, and read again when it is due.

use std::task::{Poll, ready};

use bytes::Bytes;
use quorate_types::worker_stream::{WorkAnswer, WorkRequest};
use quorate_types::workflow::JournalEntry;
use quorate_types::{Digest, Payload, TaskId, Token};

use super::reader::refused;
use crate::blobs::{Downloads, OnOutage};
use crate::context::Cx;
use crate::failure::Failure;
use crate::net::{Fault, Retry, Ticket};

/// The results of children and dependencies that an attempt keeps in memory, bytes. With the 64 MiB
/// of a handler's own values, this stays well below a sandbox's limit of 128 MiB.
pub const RESULTS_KEPT_BYTES_MAX: usize = 16 << 20;
/// Stands for a result that was left out. No blob has this digest.
const LEFT_OUT: Payload = Payload::Blob { digest: Digest([0; 32]), size: 0 };

/// A read has a budget for the pages that it collects, and the attempt one for all that it has read.
#[derive(Default)]
pub(super) struct Budget {
    kept_bytes: usize,
}

impl Budget {
    pub(super) fn apply(&mut self, entries: &mut [JournalEntry]) {
        for entry in entries.iter_mut().filter(|it| it.task.is_some() && it.error.is_none()) {
            let Some(Payload::Inline(result)) = &entry.value else { continue };
            if self.kept_bytes + result.len() <= RESULTS_KEPT_BYTES_MAX {
                self.kept_bytes += result.len();
            } else {
                entry.value = Some(LEFT_OUT);
            }
        }
    }
}

/// Turns the values of a wait into bytes.
pub(super) struct Fetch {
    task: TaskId,
    token: Option<Token>,
    /// Each value with the `seq` of its entry.
    values: Vec<(u64, Payload)>,
    /// The request for the page that starts with this `seq`.
    read: Option<(u64, Ticket)>,
    downloads: Option<Downloads>,
}

impl Fetch {
    pub(super) const fn new(
        task: TaskId,
        token: Option<Token>,
        values: Vec<(u64, Payload)>,
    ) -> Self {
        Self { task, token, values, read: None, downloads: None }
    }

    /// `page` keeps the latest page, which often has the results of the next waits too.
    pub(super) fn poll(
        &mut self,
        cx: &mut Cx<'_>,
        page: &mut Vec<JournalEntry>,
    ) -> Poll<Result<Vec<Bytes>, Failure>> {
        ready!(self.poll_left_out(cx, page))?;

        let payloads = self.values.drain(..).map(|(_seq, payload)| payload);
        self.downloads.get_or_insert_with(|| Downloads::new(payloads, OnOutage::Defer)).poll(cx)
    }

    fn poll_left_out(
        &mut self,
        cx: &mut Cx<'_>,
        page: &mut Vec<JournalEntry>,
    ) -> Poll<Result<(), Failure>> {
        loop {
            if let Some((first, ticket)) = self.read {
                let answer = ready!(cx.answer(ticket));
                self.read = None;
                let Ok(WorkAnswer::Journal(read)) = answer else {
                    let fault = answer.err().unwrap_or_else(Fault::unexpected);
                    return Poll::Ready(Err(refused(&fault)));
                };

                *page = read.entries;
                if page.first().is_none_or(|entry| entry.seq != first) {
                    return Poll::Ready(Err(Failure::retryable("a result has left the journal")));
                }
            }

            let Some(first) = self.fill_from(page) else { return Poll::Ready(Ok(())) };
            let request =
                WorkRequest::ReadJournal { task: self.task, after: first - 1, token: self.token };
            self.read = Some((first, cx.send(request, Retry::ALWAYS)));
        }
    }

    /// Returns the lowest `seq` whose result is still missing.
    fn fill_from(&mut self, page: &[JournalEntry]) -> Option<u64> {
        let left_out = self.values.iter_mut().filter(|(_seq, value)| *value == LEFT_OUT);
        let missing = left_out.filter_map(|(seq, value)| {
            let Ok(at) = page.binary_search_by_key(seq, |entry| entry.seq) else {
                return Some(*seq);
            };
            *value = page[at].value.clone().unwrap_or_default();
            None
        });
        missing.min()
    }
}
