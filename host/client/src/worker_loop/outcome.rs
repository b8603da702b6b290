//! Reports the end of an attempt at a task: as a result, a failure, a deferral or a pause.

use std::time::Duration;

use quorate_types::http::ResultEffects;
use quorate_types::problem::ProblemKind;
use quorate_types::view::LeaseView;
use quorate_types::{ErrorCode, Payload};

use super::failure::{JobError, Permanence};
use super::grant::Leased;
use super::persist::{persist, persist_upload, space_delay};
use super::workflow::{Link, failure};
use crate::client::Client;
use crate::error::ClientError;

/// The delay of a run that has skipped a signal, in a cluster that cannot pause it.
const SKIPPED_SIGNAL_DELAY: Duration = Duration::from_secs(30);

pub(super) struct Report<'a> {
    pub(super) client: &'a Client,
    pub(super) link: &'a Link,
    pub(super) leased: &'a Leased,
    /// Whether the task's function pauses on failure.
    pub(super) pauses: bool,
}

impl Report<'_> {
    /// Fails the task if the cluster refuses its effects.
    pub(super) async fn complete(
        &self,
        result: &Payload,
        effects: &ResultEffects,
    ) -> Result<(), ClientError> {
        let reports = &self.link.reports;
        let lease = &self.leased.grant.lease;
        if effects.state.is_empty() && effects.append.is_empty() && effects.events.is_empty() {
            return persist("complete a task", || reports.complete(lease, result, None)).await;
        }

        let complete = || reports.complete(lease, result, Some(effects));
        let Err(error) = persist_upload("complete a task", complete).await else { return Ok(()) };
        if error.kind() == Some(ProblemKind::Conflict)
            && error.code() != Some(ErrorCode::NeedsUpgrade)
        {
            return Err(error);
        }
        self.fail(failure("cannot commit the state and the events", &error)).await
    }

    pub(super) async fn fail(&self, failure: JobError) -> Result<(), ClientError> {
        let client = self.client;
        let LeaseView { task, token, .. } = self.leased.grant.lease;
        let reason = failure.reason.as_str();

        if self.leased.has_run_features && failure.pauses(self.pauses) {
            tracing::warn!(%task, reason, "pausing a run");
            return persist("pause a run", || client.pause_run(task, token, reason)).await;
        }

        if let Some(delay) = self.delay_after(&failure) {
            let deferred = persist("defer a task", || client.defer(task, token, delay, reason));
            if deferred.await.is_ok() {
                return Ok(());
            }
        }
        tracing::warn!(%task, reason, "task failed");
        persist("fail a task", || client.fail(task, token, reason, failure.retry)).await
    }

    /// Returns `None` unless the failure defers the task.
    fn delay_after(&self, failure: &JobError) -> Option<Duration> {
        if failure.needs_space {
            Some(space_delay(self.leased.grant.lease.attempt))
        } else if failure.permanence == Permanence::SkippedSignal {
            Some(failure.delay.unwrap_or(SKIPPED_SIGNAL_DELAY))
        } else {
            failure.delay
        }
    }
}
