//! Replays a waiting run against its handler, without any step or write.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::Time;
use quorate_types::session::SessionId;
use quorate_types::view::LeaseGrant;
use quorate_types::worker_stream::StateSource;

use super::feed::{Feed, Sink};
use crate::context::Cx;
use crate::event::{Event, Mismatch};
use crate::failure::Failure;
use crate::functions::{Functions, Mode};
use crate::run::{Attempt, End, Run, TurnState};

/// The events that a suspended run has stored outside its steps.
#[derive(Clone, Debug)]
pub struct StoredEvents {
    /// Their number.
    pub count: u64,
    /// The version of the run's latest attempt.
    pub version: Option<String>,
}

pub(crate) struct Check {
    pub(crate) grant: Arc<LeaseGrant>,
    pub(super) run: Run,
    pub(super) feed: Feed,
    stored: Option<StoredEvents>,
    timeout: Duration,
    deadline: Time,
}

impl Check {
    /// The default time in which a replay has to reach the end of its journal.
    pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

    pub(crate) fn new(
        now: Time,
        functions: &Functions,
        grant: LeaseGrant,
        stored: Option<StoredEvents>,
        timeout: Duration,
    ) -> Self {
        let function = functions.find(&grant.spec.capabilities).map(|(_name, function)| function);
        let function = function.unwrap_or_default();
        let attempt = Attempt {
            grant: &grant,
            is_replay: grant.lease.attempt > 1,
            mode: Mode::Check,
            raises_failures: function.raises_failures,
            on_failure: function.on_failure,
            version: functions.version(),
        };
        // The state cannot change while the turn waits.
        let turn = SessionId::of(&grant.spec)
            .map(|session| TurnState::new(StateSource::Session(session), None));

        Self {
            run: Run::new(now, &attempt, None, turn),
            feed: Feed::new(Sink::None),
            stored,
            timeout,
            deadline: now + timeout,
            grant: Arc::new(grant),
        }
    }

    pub(super) fn on_returned(&mut self, now: Time, outcome: Result<Bytes, Failure>) {
        self.run.set_time(now);
        self.run.on_returned(outcome);
    }

    pub(super) fn poll(&mut self, cx: &mut Cx<'_>) -> Poll<()> {
        let verdict = match self.run.poll(cx, &mut self.feed) {
            Poll::Ready(End::Suspended | End::Returned(..)) => self.compare_events(),
            Poll::Ready(End::Failed(error)) => Err(Mismatch::Path(error.to_string())),
            Poll::Pending if cx.is_due(self.deadline) => Err(Mismatch::Path(format!(
                "the replay did not reach the end of the journal within {:?}",
                self.timeout
            ))),
            Poll::Pending => return Poll::Pending,
        };

        cx.emit(Event::Checked(cx.job, verdict));
        Poll::Ready(())
    }

    fn compare_events(&self) -> Result<(), Mismatch> {
        let compare = |stored: &StoredEvents| {
            self.run.event_mismatch(stored.count, stored.version.as_deref())
        };
        self.stored
            .as_ref()
            .and_then(compare)
            .map_or(Ok(()), |reason| Err(Mismatch::Events(reason)))
    }
}
