//! Notices when the layer's thread is stuck, as in a step that blocks its event loop.
//!
//! The core keeps the leases of such a worker, so its steps run once. But further work would only
//! wait there, while other workers may be free.

use std::time::Duration;

use quorate_types::Time;

/// The time between the pings of a layer that has jobs.
const PING_INTERVAL: Duration = Duration::from_millis(250);
/// The time after which a layer that has not seen its ping counts as stuck.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Default)]
pub(crate) enum Watchdog {
    #[default]
    Idle,
    /// The next ping is due at this time.
    Resting(Time),
    /// The layer has until then to see the batch with this number.
    Waiting(u64, Time),
    /// The layer has yet to see the batch with this number.
    Stuck(u64),
}

pub(crate) enum Alarm {
    Ping,
    Stuck,
}

impl Watchdog {
    pub(crate) fn on_job(&mut self, now: Time) {
        if matches!(self, Self::Idle) {
            *self = Self::Resting(now + PING_INTERVAL);
        }
    }

    pub(crate) const fn poll_timeout(self) -> Option<Time> {
        match self {
            Self::Resting(at) | Self::Waiting(_, at) => Some(at),
            Self::Idle | Self::Stuck(_) => None,
        }
    }

    /// `next_batch` is the number of the batch that a ping would be in.
    pub(crate) fn on_timeout(
        &mut self,
        now: Time,
        has_jobs: bool,
        next_batch: u64,
    ) -> Option<Alarm> {
        let (next, alarm) = match *self {
            Self::Resting(at) if at <= now && !has_jobs => (Self::Idle, None),
            Self::Resting(at) if at <= now => {
                (Self::Waiting(next_batch, now + PING_TIMEOUT), Some(Alarm::Ping))
            }
            Self::Waiting(batch, at) if at <= now => (Self::Stuck(batch), Some(Alarm::Stuck)),
            Self::Idle | Self::Resting(_) | Self::Waiting(..) | Self::Stuck(_) => return None,
        };

        *self = next;
        alarm
    }

    /// The layer has seen this many batches. Returns whether that ends its being stuck.
    pub(crate) fn on_seen(&mut self, now: Time, seen: u64) -> bool {
        let (Self::Waiting(batch, _) | Self::Stuck(batch)) = *self else { return false };
        if seen < batch {
            return false;
        }
        matches!(std::mem::replace(self, Self::Resting(now + PING_INTERVAL)), Self::Stuck(_))
    }
}
