//! Checks a request's namespace against the caller's token, and against the task, agent, call or
//! lease in its path.

use quorate_types::kv::{KvRead, KvReadResult, LeaseId};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::service::{Consistency, op};
use quorate_types::worker::WorkerCallId;
use quorate_types::{AgentId, RequestError, TaskId};

use crate::server::route::Scope;
use crate::server::{Api, ApiError, Input};

/// Something with an id that does not show its namespace.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Resource {
    Task(TaskId),
    Agent(AgentId),
    Lease(LeaseId),
}

pub(crate) async fn check(scope: Scope, input: &Input) -> Result<(), ApiError> {
    let (access, named) = (&input.access, input.named_namespace());
    if named.is_none() && !access.is_limited() {
        return Ok(());
    }
    if scope == Scope::Namespace || (named.is_some() && scope != Scope::Cluster) {
        access.check_namespace(&input.namespace())?;
    }
    let (kind, resource) = match scope {
        Scope::Cluster | Scope::Namespace | Scope::Body | Scope::Filter => return Ok(()),
        Scope::Task => ("task", Resource::Task(input.id()?)),
        Scope::Agent => ("agent", Resource::Agent(input.id()?)),
        Scope::Call => ("call", Resource::Agent(input.id::<WorkerCallId>()?.agent)),
        Scope::Lease => ("lease", Resource::Lease(input.id()?)),
    };
    check_resource(input, kind, resource, &input.segment).await
}

/// Checks a resource against the caller's token, and against the namespace in the query.
pub(crate) async fn check_resource(
    input: &Input,
    kind: &str,
    resource: Resource,
    id: &str,
) -> Result<(), ApiError> {
    let (access, named) = (&input.access, input.named_namespace());
    if named.is_none() && !access.is_limited() {
        return Ok(());
    }
    let found = resource.namespace(&input.api, input.params.consistency()?, input.deadline());
    match (found.await?, named) {
        (Some(actual), _) if !access.allows(&actual) => {
            Err(access.outside_namespaces(&format!("{kind} {id} is in another")).into())
        }
        (Some(actual), Some(named)) if actual != named => {
            let detail = format!("{id} is not in namespace `{named}`, but in `{actual}`");
            let next = format!("pass namespace={actual}, or no namespace");
            Err(Problem::new(ProblemKind::NotFound, detail, next).into())
        }
        // Ids are consecutive, so another namespace could get this one before the handler runs.
        (None, _) if access.is_limited() => {
            Err(RequestError::NotFound(format!("{kind} {id}")).into())
        }
        // The handler answers for a missing resource: it may have a recorded answer.
        (Some(_) | None, _) => Ok(()),
    }
}

impl Resource {
    /// The resource's namespace, or `None` if it does not exist at this consistency.
    pub(crate) async fn namespace(
        self,
        api: &Api,
        consistency: Consistency,
        deadline_ms: u64,
    ) -> Result<Option<String>, RequestError> {
        // A namespace never changes, so the local copy is right if it has the resource at all.
        match self.read(api, Consistency::Stale, deadline_ms).await? {
            None if consistency != Consistency::Stale => {
                self.read(api, consistency, deadline_ms).await
            }
            found => Ok(found),
        }
    }

    async fn read(
        self,
        api: &Api,
        consistency: Consistency,
        deadline_ms: u64,
    ) -> Result<Option<String>, RequestError> {
        let found = match self {
            Self::Task(id) => {
                let task = api.request_raw(op::task(id, consistency), deadline_ms).await;
                task.map(|(task, _stale)| task.spec.namespace)
            }
            Self::Agent(id) => {
                let agent = api.request_raw(op::agent(id, consistency), deadline_ms).await;
                agent.map(|agent| agent.agent.spec.namespace)
            }
            Self::Lease(id) => {
                let read = op::kv_read(vec![KvRead::Lease(id)], consistency);
                api.request_raw(read, deadline_ms).await.and_then(|(mut found, _stale)| match found
                    .pop()
                    .transpose()?
                {
                    Some(KvReadResult::Lease(lease)) => Ok(lease.namespace),
                    Some(_) | None => Err(op::unexpected_reply()),
                })
            }
        };
        match found {
            Err(RequestError::NotFound(_)) => Ok(None),
            found => found.map(Some),
        }
    }
}
