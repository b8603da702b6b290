//! The host interfaces of `quorate:actions`, except `locks`. Validates arguments, and converts
//! between the guest's types and those of the agent's [`ActionsEnv`].

use std::sync::Arc;

use quorate_types::council::{Decided, Proposal, VALUE_BYTES_MAX};
use quorate_types::http::check_addressable;
use quorate_types::kv::Value;
use quorate_types::swarm::{Recipients, check_swarm_name};
use quorate_types::view::TaskView;
use quorate_types::{Payload, RequestError, TaskId, TaskState};

use super::cluster_calls::or_fault;
use super::host_calls::{CALL_MS_MAX, HostResult};
use crate::agent::node::actions::ActionsEnv;
use crate::agent::node::env::{AgentEnv, ClusterEnv};
use crate::agent::node::message::AgentMessage;
use crate::agent::store::arguments::{self, parse, submission};
use crate::agent::store::bindings::quorate::actions::{council, membership, messages, tasks};
use crate::agent::store::bindings::quorate::common::types::Fault;
use crate::agent::store::state::AgentState;

/// Decisions in a page, which then has about the size of the largest reply to a call.
const DECISIONS_MAX: u32 = 100;

/// The conflicts of actions, such as a reused key, are permanent.
fn permanent(error: RequestError) -> RequestError {
    if let RequestError::Conflict(reason) = error { RequestError::Invalid(reason) } else { error }
}

pub(in crate::agent) fn fault(error: RequestError) -> Fault {
    arguments::fault(permanent(error))
}

pub(in crate::agent) fn capped(wait_ms: u32) -> u64 {
    wait_ms.min(CALL_MS_MAX).into()
}

fn actions_of(env: &dyn AgentEnv) -> Result<&dyn ActionsEnv, RequestError> {
    let absent = || RequestError::Invalid("this environment has no cluster".to_owned());
    env.cluster().and_then(ClusterEnv::actions).ok_or_else(absent)
}

impl AgentState {
    pub(in crate::agent) fn actions(&self) -> Result<&dyn ActionsEnv, Fault> {
        actions_of(&*self.env).map_err(fault)
    }

    /// A child whose end the agent has seen or caused needs no further wait.
    fn on_task_ended(&self, task: TaskId) {
        if let Some(attempt) = &self.attempt {
            attempt.on_task_ended(task);
        }
    }

    async fn set_membership(&mut self, swarm: String, is_member: bool) -> Result<(), Fault> {
        check_swarm_name(&swarm).map_err(fault)?;
        if is_member {
            check_addressable("the swarm's name", &swarm).map_err(fault)?;
        }

        self.actions()?.set_membership(swarm, is_member).await.map_err(arguments::fault)
    }
}

fn task(view: TaskView) -> tasks::Task {
    tasks::Task {
        id: view.id.to_string(),
        state: match view.state {
            TaskState::Queued => tasks::State::Queued,
            TaskState::Leased => tasks::State::Leased,
            TaskState::Retrying => tasks::State::Retrying,
            TaskState::Completed => tasks::State::Completed,
            TaskState::DeadLetter => tasks::State::DeadLetter,
            TaskState::Cancelled => tasks::State::Cancelled,
        },
        attempts: view.attempts,
        agent: view.lease.map(|lease| lease.agent.to_string()),
        output: view.result.map(|result| match result {
            Payload::Inline(bytes) => tasks::Content::Inline(bytes.into()),
            Payload::Blob { digest, size } => tasks::Content::Blob((digest.to_string(), size)),
        }),
        error: view.error,
    }
}

impl tasks::Host for AgentState {
    async fn submit(&mut self, spec: tasks::Spec) -> HostResult<String> {
        let submission = or_fault!(submission(spec, self.trace));
        let id = or_fault!(self.actions()).submit(submission).await;
        Ok(id.map(|id| id.to_string()).map_err(fault))
    }

    async fn get(&mut self, id: String) -> HostResult<tasks::Task> {
        tasks::Host::wait(self, id, 0).await
    }

    async fn wait(&mut self, id: String, timeout_ms: u32) -> HostResult<tasks::Task> {
        let id = or_fault!(parse(&id));
        let view = or_fault!(self.actions()).task(id, capped(timeout_ms)).await;
        let view = or_fault!(view.map_err(fault));
        if view.state.is_final() {
            self.on_task_ended(id);
        }
        Ok(Ok(task(view)))
    }

    async fn cancel(&mut self, id: String) -> HostResult<()> {
        let id = or_fault!(parse(&id));
        self.on_task_ended(id);
        Ok(or_fault!(self.actions()).cancel(id).await.map_err(fault))
    }
}

impl membership::Host for AgentState {
    async fn join(&mut self, swarm: String) -> HostResult<()> {
        Ok(self.set_membership(swarm, true).await)
    }

    async fn leave(&mut self, swarm: String) -> HostResult<()> {
        Ok(self.set_membership(swarm, false).await)
    }
}

impl messages::Host for AgentState {
    fn send(&mut self, agent: String, message: messages::Message) -> HostResult<()> {
        let message = AgentMessage {
            to: Recipients::Agent(agent),
            capability: message.capability,
            content_type: message.content_type,
            body: message.body.into(),
            timeout_ms: capped(message.timeout_ms.max(1)),
            trace: self.trace,
        };
        Ok(or_fault!(self.actions()).post(message).map_err(fault))
    }
}

fn decision(Decided { height, motion, .. }: Decided) -> council::Decision {
    council::Decision { height, value: motion.value.0.into(), key: motion.key }
}

impl council::Host for AgentState {
    async fn propose(
        &mut self,
        topic: String,
        value: Vec<u8>,
        key: Option<String>,
        timeout_ms: u32,
    ) -> HostResult<council::Decision> {
        let proposal = Proposal { topic, value: Value(value.into()), key: key.unwrap_or_default() };
        or_fault!(proposal.check().map_err(fault));
        let decided = or_fault!(self.actions()).propose(proposal, capped(timeout_ms.max(1))).await;
        Ok(decided.map(decision).map_err(fault))
    }

    async fn decisions(
        &mut self,
        topic: String,
        after: u64,
        limit: u32,
        wait_ms: u32,
    ) -> HostResult<council::Page> {
        let (env, limit) = (Arc::clone(&self.env), limit.clamp(1, DECISIONS_MAX));
        let page = Box::pin(async move {
            let page = actions_of(&*env)?.decisions(topic, after, limit, capped(wait_ms));
            page.await.map_err(permanent)
        });
        let page = or_fault!(self.held(limit as usize * VALUE_BYTES_MAX, page).await);
        let decisions = page.decisions.into_iter().map(decision).collect();
        Ok(Ok(council::Page { decisions, after: page.after }))
    }
}
