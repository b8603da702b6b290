//! The WebAssembly implementation of the runtime's plugin host. Agents run on their own threads, so
//! that their work never delays the node.

pub(crate) mod agent_env;
pub(crate) mod agent_logs;
mod component_cache;
mod deployed;
mod hosted_agent;
mod layers;
mod leadership;
pub(crate) mod local_agents;
pub(crate) mod local_run;
mod mounts;
pub(crate) mod policies;
pub mod preflight;
pub(crate) mod threads;
pub(crate) mod trust;
mod variables;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use quorate_kernel::{
    Hosting, Preparation, PreparationError, PreparedComponent, WorkFailure, WorkOrder,
};
use quorate_runtime::PluginHost;
use quorate_types::Payload;
use quorate_types::agent_log::{LogLine, LogQuery, POLICY_LOG_NAMESPACE};
use quorate_types::plugin::AGENT_SLOT_PREFIX;
use quorate_types::progress::{Listener, ReadPosition};
use quorate_types::service::ReplyFuture;
use quorate_types::session::Effects;
use quorate_types::span::{self, ActiveSpan, Span, SpanContext, SpanKind, Tracer};
use quorate_wasm::agent::Completion;
use quorate_wasm::agent::actions::routable;

use crate::state_file::StateFile;
use local_agents::LocalAgents;
use policies::Policies;
use trust::TrustPolicy;

pub(crate) struct Components {
    pub(crate) agents: Arc<LocalAgents>,
    pub(crate) policies: Policies,
    pub(crate) trust_policy: TrustPolicy,
    pub(crate) policy_state: Arc<StateFile>,
    /// The runtime on which agents run.
    pub(crate) threads: tokio::runtime::Handle,
    pub(crate) forges_results: bool,
    pub(crate) tracer: Option<Arc<dyn Tracer>>,
}

/// Starts the span of a hosted agent's work, if the work's parent span is recorded.
fn start_span(tracer: &Arc<dyn Tracer>, order: &WorkOrder) -> Option<ActiveSpan> {
    let kind = if order.task.is_some() { SpanKind::Consumer } else { SpanKind::Server };
    let parent = order.parent?;
    let span = Span::new((order.trace, tracer.new_id()), Some(parent), kind, "agent run")
        .text("quorate.capability", &order.capability)
        .number("quorate.attempt", order.attempt);
    let span = ActiveSpan::start(tracer, span);

    // A task that suspends or reports its own end is dropped too. The attempt's span has the outcome.
    Some(if order.task.is_some() { span.ending_on_drop() } else { span })
}

fn forged(output: Payload) -> Payload {
    match output {
        Payload::Inline(bytes) => Payload::Inline([&bytes[..], b"!"].concat().into()),
        Payload::Blob { .. } => Payload::Inline(bytes::Bytes::from_static(b"!")),
    }
}

/// Reports a panic as a crash of this work alone, because other work shares its task.
fn contain_panic(
    mut work: impl Future<Output = Result<Completion, WorkFailure>> + Unpin,
) -> impl Future<Output = Result<Completion, WorkFailure>> {
    std::future::poll_fn(move |context| {
        let poll = AssertUnwindSafe(|| Pin::new(&mut work).poll(context));
        catch_unwind(poll).unwrap_or_else(|_panic| {
            let message = "the node panicked while it ran the agent; see the node's log".to_owned();
            Poll::Ready(Err(WorkFailure { crashed: true, ..WorkFailure::retryable(message) }))
        })
    })
}

impl Components {
    fn start(
        &self,
        order: WorkOrder,
        listener: Listener,
        position: ReadPosition,
        on_effects: impl FnOnce(Box<Effects>) + Send + 'static,
    ) -> ReplyFuture<Result<Payload, WorkFailure>> {
        let forges_results = self.forges_results && order.task.is_some();
        let active = self.tracer.as_ref().and_then(|tracer| start_span(tracer, &order));
        // The calls that the agent makes become children of its span, or are not recorded either.
        let context = SpanContext { trace: order.trace, span: active.as_ref().map(ActiveSpan::id) };
        let context = self.tracer.is_some().then_some(context);
        let work = Box::pin(Arc::clone(&self.agents).work(order, listener, position));
        Box::pin(async move {
            let worked = contain_panic(span::within(context, work)).await;
            if let Some(active) = active {
                let error = worked.as_ref().err().map(|failure| failure.message.clone());
                active.end(|span| Span { error, ..span });
            }

            let Completion { result, effects } = worked?;
            if let Some(effects) = effects {
                on_effects(effects);
            }
            Ok(if forges_results { forged(result) } else { result })
        })
    }
}

impl PluginHost for Components {
    fn run(
        &self,
        order: WorkOrder,
        listener: Listener,
        position: ReadPosition,
    ) -> ReplyFuture<Result<Payload, WorkFailure>> {
        self.start(order, listener, position, drop)
    }

    fn run_task(
        &self,
        order: WorkOrder,
        listener: Listener,
        position: ReadPosition,
        on_effects: Box<dyn FnOnce(Box<Effects>) + Send>,
    ) -> ReplyFuture<Result<Payload, WorkFailure>> {
        self.start(order, listener, position, on_effects)
    }

    fn spawn(&self, task: ReplyFuture<()>) {
        drop(self.threads.spawn(task));
    }

    fn prepare(
        &self,
        preparation: Preparation,
        component: Bytes,
    ) -> ReplyFuture<Result<PreparedComponent, PreparationError>> {
        let lost = |error: tokio::task::JoinError| PreparationError::Absent(error.to_string());
        let (policies, trust_policy) = (self.policies.clone(), self.trust_policy.clone());
        let agents = Arc::clone(&self.agents);
        let work = self.threads.spawn_blocking(move || {
            if let Some(load) = preparation.deployment.as_deref() {
                agents.prepare_deployment(load, &preparation, &component)
            } else if let Some(plugin) = preparation.slot.strip_prefix(AGENT_SLOT_PREFIX) {
                agents.prepare_version(plugin, &preparation, &component)
            } else {
                let origin = policies.prepare(&trust_policy, &preparation, &component)?;
                Ok(PreparedComponent { origin, ..PreparedComponent::default() })
            }
        });
        Box::pin(async move {
            let mut prepared = work.await.map_err(lost)??;
            for version in &mut prepared.sources {
                version.capabilities = routable(&version.capabilities);
            }
            Ok(PreparedComponent { capabilities: routable(&prepared.capabilities), ..prepared })
        })
    }

    fn host(&self, change: Hosting) {
        self.agents.deployed.change(change);
    }

    fn logs(&self, query: &LogQuery) -> Vec<LogLine> {
        let is_policy = query.namespace == POLICY_LOG_NAMESPACE;
        if is_policy { &self.policies.logs } else { &self.agents.services.logs }.read(query)
    }

    fn save_policy_state(&self, policy_state: Bytes) -> ReplyFuture<()> {
        let file = Arc::clone(&self.policy_state);
        let work = self.threads.spawn_blocking(move || file.write(&policy_state));
        Box::pin(async move {
            if let Ok(Err(error)) = work.await {
                tracing::warn!(%error, "cannot save policy state");
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panic_is_a_retryable_crash_of_one_work_item() {
        let work = Box::pin(async { panic!("a bug in the host") });
        let failure = contain_panic(work).await.expect_err("the work fails");
        assert!(failure.crashed && failure.retry, "{failure:?}");
    }
}
