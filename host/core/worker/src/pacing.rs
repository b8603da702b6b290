//! Lets a worker's jobs send their reports at the same moments, so that they share a write.

use std::time::Duration;

use quorate_types::Time;
use quorate_types::time::micros;

use crate::context::Cx;

/// The time between the requests of a stream. A reader does not notice this delay.
const STREAM_PERIOD: Duration = Duration::from_millis(50);
/// The silence after which a stream's next part goes at once, like its first.
const STREAM_IDLE: Duration = Duration::from_secs(1);

/// The next multiple of `period`.
pub(crate) fn tick_after(now: Time, period: Duration) -> Time {
    let period = micros(period).max(1);
    Time((now.0 / period + 1).saturating_mul(period))
}

/// Delays the parts of one stream of events or output.
#[derive(Default)]
pub(crate) struct Pacer {
    sent_at: Option<Time>,
    due: Option<Time>,
}

impl Pacer {
    /// Whether a waiting part may go. The first after a silence waits for `first_delay`.
    pub(crate) fn is_due(&mut self, cx: &mut Cx<'_>, first_delay: Duration) -> bool {
        let is_streaming = self.sent_at.is_some_and(|at| cx.now.since(at) < STREAM_IDLE);
        let next =
            if is_streaming { tick_after(cx.now, STREAM_PERIOD) } else { cx.now + first_delay };

        let is_due = cx.is_due(*self.due.get_or_insert(next));
        if is_due {
            self.due = None;
        }
        is_due
    }

    pub(crate) const fn on_sent(&mut self, now: Time) {
        self.sent_at = Some(now);
        self.due = None;
    }

    /// The waiting part has gone another way.
    pub(crate) const fn on_idle(&mut self) {
        self.due = None;
    }
}
