//! Checks that the task, agent or lease in a path belongs to the namespace in the query.

use quorate_types::kv::{KvRead, KvReadResult};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::service::Consistency;
use quorate_types::{Reply, Request};

use crate::server::route::Scope;
use crate::server::{ApiError, Input, reply};

pub(crate) async fn check(scope: Scope, input: &Input) -> Result<(), ApiError> {
    let Some(named) = input.named_namespace() else { return Ok(()) };
    match namespace_of(scope, input).await? {
        Some(actual) if actual != named => {
            let id = &input.segment;
            let detail = format!("{id} is not in namespace `{named}`, but in `{actual}`");
            let next = format!("pass namespace={actual}, or no namespace");
            Err(Problem::new(ProblemKind::NotFound, detail, next).into())
        }
        // The handler answers for a missing resource: it may have a recorded answer.
        Some(_) | None => Ok(()),
    }
}

/// The namespace of the resource in the path, or `None` if there is no such resource.
pub(crate) async fn namespace_of(scope: Scope, input: &Input) -> Result<Option<String>, ApiError> {
    // A namespace never changes, so the local copy is right if it has the resource at all.
    for consistency in [Consistency::Stale, Consistency::Linearizable] {
        match read(scope, input, consistency).await {
            Err(error) if error.problem().kind == ProblemKind::NotFound => {}
            found => return found,
        }
        if input.params.consistency()? == Consistency::Stale {
            break;
        }
    }
    Ok(None)
}

async fn read(
    scope: Scope,
    input: &Input,
    consistency: Consistency,
) -> Result<Option<String>, ApiError> {
    Ok(Some(match scope {
        Scope::Cluster | Scope::Namespace => return Ok(None),
        Scope::Task => {
            let reply = input.request(Request::Task(input.id()?, consistency)).await?;
            let Reply::Task(task, _stale) = reply else { return Err(ApiError::unexpected("Task")) };
            task.spec.namespace
        }
        Scope::Agent => {
            let agent = reply!(Agent, input.request(Request::Agent(input.id()?, consistency)));
            agent.agent.spec.namespace
        }
        Scope::Lease => match input.read_kv(KvRead::Lease(input.id()?), consistency).await? {
            (KvReadResult::Lease(lease), _stale) => lease.namespace,
            _other => return Err(ApiError::unexpected("Lease")),
        },
    }))
}
