//! An agent's tasks, swarm memberships, one-way messages and council decisions. Every request names
//! the agent's own namespace, or is checked against it.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quorate_types::council::{
    CouncilReply, CouncilRequest, Decided, Decisions, Proposal, TOPIC_BYTES_MAX,
};
use quorate_types::error::check_size;
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::recovery::TaskSelector;
use quorate_types::service::Consistency;
use quorate_types::service::op::{self, unexpected_reply};
use quorate_types::swarm::{Recipients, SwarmChange};
use quorate_types::view::TaskView;
use quorate_types::{EventKind, Payload, Request, RequestError, Submission, TaskId};
use quorate_wasm::agent::Redactor;
use quorate_wasm::agent::actions::{Action, ActionsEnv, HeldLock};
use quorate_wasm::{AgentMessage, Level};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

use super::{AgentEnvironment, in_doubt, locks};
use crate::secrets::entropy;

/// Timeout of one request, which outlasts an election.
pub(super) const REQUEST_TIMEOUT_MS: u64 = 10_000;
/// The pause before a wait subscribes again to the events that it has lost.
const RESUBSCRIBE_PAUSE: Duration = Duration::from_millis(250);
/// Unfinished messages of one agent: a quarter of a mailbox. Further ones get `Busy`.
const MESSAGES_MAX: usize = 256;
/// A message counts once for each of this many bytes, which makes 8 MiB in total.
const MESSAGE_UNIT_BYTES: usize = 32 << 10;
/// Locks of one agent, whose keepalives then come to 128 a second. Further ones get `Busy`.
const LOCKS_MAX: usize = 256;

/// The limits on an agent's actions, which all of its instances share.
#[derive(Clone)]
pub(crate) struct ActionLimits {
    /// False for an agent that has the grant `council` only by default. The council serves the
    /// whole cluster, so the API lets only a token for all namespaces name that grant.
    pub(crate) may_use_council: bool,
    messages: Arc<Semaphore>,
    locks: Arc<Semaphore>,
}

impl Default for ActionLimits {
    fn default() -> Self {
        let [messages, locks] = [MESSAGES_MAX, LOCKS_MAX].map(Semaphore::new).map(Arc::new);
        Self { may_use_council: true, messages, locks }
    }
}

fn busy(what: &str) -> RequestError {
    RequestError::Busy { what: what.to_owned(), retry_after_ms: 50 }
}

/// Returns the council's name for an agent's topic. Namespaces may contain `/`, so it is escaped.
fn scoped_topic(namespace: &str, topic: &str) -> String {
    format!("agent.{}/{topic}", namespace.replace('%', "%25").replace('/', "%2F"))
}

impl AgentEnvironment {
    /// Reads a task. One of another namespace gives the same error as one that does not exist.
    pub(super) async fn own_task(&self, id: TaskId) -> Result<TaskView, RequestError> {
        let request = op::task(id, Consistency::Linearizable);
        match self.shared_env.service()?.send(request, REQUEST_TIMEOUT_MS).await {
            Ok((task, _stale)) if task.spec.namespace == self.namespace => Ok(task),
            Ok(_) | Err(RequestError::NotFound(_)) => {
                Err(RequestError::NotFound(format!("task {id} in namespace `{}`", self.namespace)))
            }
            Err(error) => Err(error),
        }
    }

    /// Waits until a task has finished. Subscribes before each read, so that no change is missed.
    async fn finished_task(&self, id: TaskId) -> Result<TaskView, RequestError> {
        loop {
            let mut events = self.shared_env.service()?.task_events(&[id].into());
            events.opened().await;
            let task = self.own_task(id).await?;
            if task.state.is_final() {
                return Ok(task);
            }
            loop {
                let Some(Ok(event)) = events.next().await else {
                    sleep(RESUBSCRIBE_PAUSE).await;
                    break;
                };
                if let EventKind::Task { task, state, .. } = event.kind
                    && task == id
                    && state.is_final()
                {
                    break;
                }
            }
        }
    }

    pub(super) async fn commit(&self, request: Request) -> Result<(), RequestError> {
        self.shared_env.service()?.send(request.into(), REQUEST_TIMEOUT_MS).await
    }

    async fn council(
        &self,
        request: CouncilRequest,
        timeout_ms: u64,
    ) -> Result<CouncilReply, RequestError> {
        if !self.action_limits.may_use_council {
            let reason = "an agent must name the grant `council` to use it; deploy it with `--grant \
                          council` beside its other grants, or list it in its config's `grants`";
            return Err(RequestError::Denied(reason.to_owned()));
        }
        self.shared_env.service()?.council(request, timeout_ms).await
    }
}

impl ActionsEnv for AgentEnvironment {
    fn submit(&self, mut submission: Submission) -> Action<'_, TaskId> {
        submission.spec.namespace.clone_from(&self.namespace);
        submission.nonce = (u64::from_le_bytes(entropy()), u64::from_le_bytes(entropy()), 1);
        Box::pin(async move {
            // The ledger checks this too, but only after an oversized spec has entered the log.
            quorate_ledger::check_task(&submission.spec)?;
            self.screen(vec![submission.spec.input.clone()]).await?;

            let service = self.shared_env.service()?;
            if let Payload::Blob { digest, size } = submission.spec.input {
                let got = service.retain_blob(digest, REQUEST_TIMEOUT_MS).await?;
                if got != size {
                    return Err(RequestError::Invalid(format!(
                        "the input refers to blob {digest}, which has {got} bytes, not {size}"
                    )));
                }
            }

            let has_key = submission.spec.idempotency_key.is_some();
            let sent = service.send(op::submit(vec![submission]), REQUEST_TIMEOUT_MS).await;
            let submitted = sent.and_then(|mut each| each.pop().ok_or_else(unexpected_reply)?);
            Ok(submitted.map_err(|error| if has_key { error } else { in_doubt(error) })?.id)
        })
    }

    fn task(&self, id: TaskId, wait_ms: u64) -> Action<'_, TaskView> {
        Box::pin(async move {
            let until = Instant::now() + Duration::from_millis(wait_ms);
            if wait_ms > 0
                && let Ok(finished) = timeout_at(until, self.finished_task(id)).await
            {
                return finished;
            }
            self.own_task(id).await
        })
    }

    fn cancel(&self, id: TaskId) -> Action<'_, ()> {
        Box::pin(async move {
            self.own_task(id).await?;
            let service = self.shared_env.service()?;
            if service.feature_level() < FEATURE_LEVEL_SAFE_RUNS {
                return self.commit(Request::Cancel(id)).await;
            }

            let cancel = op::cancel_and_compensate(TaskSelector::Id(id));
            service.send(cancel, REQUEST_TIMEOUT_MS).await.map(drop)
        })
    }

    fn lock(&self, name: String, wait_ms: u64) -> Action<'_, Option<Box<dyn HeldLock>>> {
        Box::pin(async move {
            let permit = Arc::clone(&self.action_limits.locks).try_acquire_owned();
            let permit = permit.map_err(|_none| busy("the agent's table of locks"))?;
            locks::acquire(self, &name, Duration::from_millis(wait_ms), permit).await
        })
    }

    fn set_membership(&self, swarm: String, is_member: bool) -> Action<'_, ()> {
        let (namespace, agents) = (self.namespace.clone(), vec![format!("name:{}", self.name)]);
        let change = match is_member {
            true => SwarmChange::Join { namespace, swarm, agents },
            false => SwarmChange::Leave { namespace, swarm, agents },
        };
        Box::pin(async move {
            match self.commit(Request::ChangeSwarm(change)).await {
                // The swarm ended when its last member left, and retried work leaves it again.
                Err(RequestError::NotFound(_)) if !is_member => Ok(()),
                result => result,
            }
        })
    }

    fn post(&self, message: AgentMessage) -> Result<(), RequestError> {
        let (timeout_ms, envelope) = (message.timeout_ms, self.envelope(message));
        envelope.check()?;
        let (Recipients::Agent(to) | Recipients::Leader(to) | Recipients::Swarm(to, _)) =
            &envelope.to;
        let to = to.clone();
        let units = (to.len() + envelope.body.len()).div_ceil(MESSAGE_UNIT_BYTES).max(1);
        let permit = Arc::clone(&self.action_limits.messages)
            .try_acquire_many_owned(u32::try_from(units).unwrap_or(u32::MAX))
            .map_err(|_none| busy("the agent's table of unfinished messages"))?;
        let request = op::send(envelope, Consistency::Linearizable);
        let (reply, log) = (self.shared_env.service()?.send(request, timeout_ms), self.log.clone());
        let variables = Arc::clone(&self.variables);
        let mut delivery = Box::pin(async move {
            if let Err(error) = reply.await {
                let text = format!("a message to `{to}` failed: {error}");
                let redactor = Redactor::new(&variables.secret_values());
                log.keep(Level::Warn, &redactor.apply(&text, usize::MAX));
            }
            drop(permit);
        });
        // The first poll queues the request. Spawned tasks would do so in any order.
        if delivery.as_mut().poll(&mut Context::from_waker(Waker::noop())) == Poll::Pending {
            tokio::spawn(delivery);
        }
        Ok(())
    }

    fn propose(&self, mut proposal: Proposal, timeout_ms: u64) -> Action<'_, Decided> {
        proposal.topic = scoped_topic(&self.namespace, &proposal.topic);
        let has_key = !proposal.key.is_empty();
        if !has_key {
            proposal.key = format!("{:032x}", u128::from_le_bytes(entropy()));
        }
        Box::pin(async move {
            let reply = self.council(CouncilRequest::Decide(proposal), timeout_ms).await;
            let reply = reply.map_err(|error| if has_key { error } else { in_doubt(error) })?;
            let CouncilReply::Decided(decided) = reply else { return Err(unexpected_reply()) };
            Ok(*decided)
        })
    }

    fn decisions(
        &self,
        topic: String,
        after: u64,
        limit: u32,
        wait_ms: u64,
    ) -> Action<'_, Decisions> {
        Box::pin(async move {
            let topic = scoped_topic(&self.namespace, &topic);
            check_size("the topic", topic.len(), TOPIC_BYTES_MAX)?;
            let request = CouncilRequest::Decisions { after, topic: Some(topic), limit, wait_ms };
            let reply = self.council(request, wait_ms + REQUEST_TIMEOUT_MS).await?;
            let CouncilReply::Decisions(page) = reply else { return Err(unexpected_reply()) };
            Ok(page)
        })
    }
}
