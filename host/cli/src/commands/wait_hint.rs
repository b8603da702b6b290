//! Hints for slow commands: the reason for the wait, and alternatives to a missing capability.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use quorate_client::ClientError;
use quorate_types::agent::AgentDetail;
use quorate_types::problem::ProblemKind;
use quorate_types::service::Consistency;
use quorate_types::view::TaskView;
use quorate_types::{TaskSpec, TaskState};

use super::Session;
use crate::exit::{Exit, fatal};
use crate::output::notice;

const HINT_DELAY: Duration = Duration::from_secs(2);

/// Awaits `future`, and runs `hint` once if it takes longer than [`HINT_DELAY`].
pub(super) async fn with_hint<T>(
    future: impl Future<Output = T>,
    hint: impl Future<Output = ()>,
) -> T {
    let mut future = pin!(future);
    if let Ok(output) = tokio::time::timeout(HINT_DELAY, &mut future).await {
        return output;
    }
    tokio::select! {
        output = &mut future => return output,
        () = hint => {}
    }
    future.await
}

impl Session<'_> {
    pub(super) async fn hint_queued(&self, task: Option<&TaskView>) {
        let Some(task) = task.filter(|task| task.state == TaskState::Queued) else { return };
        // The hint is optional, so errors are ignored.
        let why = self.client.why(task.id, Consistency::Stale).await;
        let Some(reason) = why.ok().and_then(|response| response.why.waits) else { return };
        let TaskSpec { namespace, capabilities, .. } = &task.spec;
        let next = self.suggest_capability(namespace, capabilities, |_agent| true).await;
        notice(&format!(
            "note: {reason}{}",
            next.map_or(String::new(), |next| format!("; {next}"))
        ));
    }

    /// Adds the available capabilities to a call's error if no agent could serve the call.
    pub(super) async fn explain_call_error(
        &self,
        required: &[String],
        error: anyhow::Error,
    ) -> anyhow::Error {
        let Some(ClientError::Refused(problem)) = error.downcast_ref() else { return error };
        if !matches!(problem.kind, ProblemKind::Unavailable | ProblemKind::Timeout) {
            return error;
        }
        match self.suggest_callable(required).await {
            Some(next) => fatal(Exit::NoQuorum, error.to_string(), next),
            None => error,
        }
    }

    pub(super) async fn hint_no_agent(&self, required: &[String]) {
        if let Some(next) = self.suggest_callable(required).await {
            notice(&format!("note: no agent can serve this call; {next}"));
        }
    }

    async fn suggest_callable(&self, required: &[String]) -> Option<String> {
        let takes_calls = |one: &AgentDetail| one.agent.spec.hosted || one.options.calls;
        self.suggest_capability(self.global.namespace(), required, takes_calls).await
    }

    /// Suggests alternatives to a capability that no matching agent has, or `None` if all exist.
    async fn suggest_capability(
        &self,
        namespace: &str,
        required: &[String],
        include: impl Fn(&AgentDetail) -> bool,
    ) -> Option<String> {
        let agents = self.client.agent_details(&[], Consistency::Stale).await.ok()?;
        let matching =
            agents.iter().filter(|one| one.agent.spec.namespace == namespace && include(one));
        let known = matching.flat_map(|one| one.agent.spec.capabilities.names());
        let known: BTreeSet<&str> = known.map(String::as_str).collect();
        let absent = required.iter().find(|name| !known.contains(name.as_str()))?;
        let known: Vec<&str> = known.into_iter().collect();
        (!known.is_empty()).then(|| quorate_api::unknown(absent, &known))
    }
}
