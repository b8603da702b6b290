//! Learns of graceful cancels while interruptible steps run, with one request for all of them.

use std::task::Poll;
use std::time::Duration;

use quorate_types::Time;
use quorate_types::worker::EXCHANGE_ITEMS_MAX;
use quorate_types::worker_stream::{WorkAnswer, WorkRequest};

use crate::context::Cx;
use crate::jobs::Jobs;
use crate::net::{Retry, Ticket};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A node that is silent must not hold up the next poll for long.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct CancelWatch {
    tickets: Vec<Ticket>,
    poll_at: Option<Time>,
}

impl CancelWatch {
    pub(crate) fn poll(&mut self, cx: &mut Cx<'_>, jobs: &mut Jobs) {
        self.tickets.retain(|ticket| {
            let answer = cx.answer(*ticket);
            if let Poll::Ready(Ok(WorkAnswer::Cancelling(tasks))) = &answer {
                jobs.on_cancelling(cx.shared, tasks);
            }
            answer.is_pending()
        });

        if !self.tickets.is_empty() || !jobs.has_interruptible() {
            self.poll_at = None;
            return;
        }
        if !cx.is_due(*self.poll_at.get_or_insert(cx.now + POLL_INTERVAL)) {
            return;
        }

        for tasks in jobs.interruptible_tasks().chunks(EXCHANGE_ITEMS_MAX) {
            let request = WorkRequest::Cancelling(tasks.to_vec());
            self.tickets.push(cx.shared.requests.send(
                cx.now,
                cx.job,
                request,
                Retry::Never,
                Some(POLL_TIMEOUT),
            ));
        }
    }
}
