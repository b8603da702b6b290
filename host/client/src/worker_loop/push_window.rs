//! Chooses how long a node may push work, and falls back to polling behind a buffering proxy.

use std::time::Duration;

use tokio::time::Instant;

use crate::worker::push::OpenTime;

/// The window until events are known to arrive one by one. A buffering proxy delays work by this.
const TRIAL: Duration = Duration::from_millis(100);
/// The usual window. The node learns this much later that the worker hangs or has stuck slots.
const FULL: Duration = Duration::from_millis(500);
/// A shorter response says nothing about buffering.
const EVIDENCE_MIN: Duration = Duration::from_millis(50);
/// A stall of this process looks like buffering too, so the first pause is short.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(600);

pub(super) struct PushWindow {
    window: Duration,
    polls_until: Option<Instant>,
    next_pause: Duration,
}

impl PushWindow {
    pub(super) const fn new() -> Self {
        Self { window: TRIAL, polls_until: None, next_pause: PAUSE_MIN }
    }

    /// The window of the next exchange, or `None` for a plain poll.
    pub(super) fn get(&self, now: Instant) -> Option<Duration> {
        self.polls_until.is_none_or(|until| until <= now).then_some(self.window)
    }

    pub(super) fn on_end(&mut self, now: Instant, open: OpenTime) {
        if open.at_node < EVIDENCE_MIN {
            return;
        }

        if open.at_worker >= open.at_node / 4 {
            self.window = FULL;
            self.next_pause = PAUSE_MIN;
        } else {
            tracing::debug!(pause = ?self.next_pause, "pushed work was buffered; polling instead");
            self.window = TRIAL;
            self.polls_until = Some(now + self.next_pause);
            self.next_pause = (self.next_pause * 4).min(PAUSE_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trials_become_rare_behind_a_buffer_until_one_succeeds() {
        let mut window = PushWindow::new();
        let mut now = Instant::now();
        for pause in [1, 4, 16, 64, 256, 600, 600].map(Duration::from_secs) {
            assert_eq!(window.get(now), Some(TRIAL));
            window.on_end(now, OpenTime { at_node: TRIAL, at_worker: Duration::ZERO });
            now += pause;
            assert_eq!(window.get(now - TRIAL), None);
        }

        window.on_end(now, OpenTime { at_node: TRIAL, at_worker: TRIAL });
        window.on_end(now, OpenTime { at_node: EVIDENCE_MIN / 2, at_worker: Duration::ZERO });
        assert_eq!(window.get(now), Some(FULL));
    }
}
