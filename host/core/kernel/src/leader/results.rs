//! Proposes the results and failures that a worker reports together, as one entry.

use quorate_ledger::ShardCommand;
use quorate_types::GroupId;
use quorate_types::worker::AttemptEnd;

use super::Leader;
use super::attempts::Ending;
use crate::context::Ctx;
use crate::message::{PendingId, ToRequests};

impl Leader {
    /// Adds the failure policy's plan to each retryable failure. The outcome answers the request.
    pub(super) fn finish_attempts(
        &mut self,
        cx: &mut Ctx<'_>,
        (id, group): (PendingId, GroupId),
        namespace: Option<String>,
        attempts: Vec<AttemptEnd>,
    ) {
        let mut plan = |end: &AttemptEnd| {
            end.result.as_ref().err().filter(|failure| failure.retry && end.signature.is_none())?;
            // The ledger will refuse a task of another namespace, so the policy must not count it.
            let agent = cx.view.agent(cx.view.lease(end.task)?.agent)?;
            if namespace.as_ref().is_some_and(|own| *own != agent.spec.namespace) {
                return None;
            }
            let (led, lease) = (self.groups.get_mut(&group)?, (group, end.task, end.token));
            let (plan, _wait) =
                led.plans.plan(cx, &mut self.placement, lease, Ending::Failed(None))?;
            Some(plan)
        };
        let plans: Vec<_> = attempts.iter().map(&mut plan).collect();
        let attempts = attempts.into_iter().zip(plans).collect();
        let ticket = cx.propose(group, ShardCommand::Finish { namespace, attempts });
        cx.post(ToRequests::Bind(ticket, id));
    }
}
