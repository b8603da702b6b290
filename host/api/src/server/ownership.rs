//! Checks a request's namespace against the caller's token, and against the task, agent, call or
//! lease in its path.

use quorate_types::kv::{KvRead, KvReadResult, LeaseId};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::service::Consistency;
use quorate_types::worker::WorkerCallId;
use quorate_types::{AgentId, Reply, Request, RequestError, TaskId};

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
    let id = &input.segment;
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

    #[expect(clippy::wildcard_enum_match_arm, reason = "every other reply is unexpected")]
    async fn read(
        self,
        api: &Api,
        consistency: Consistency,
        deadline_ms: u64,
    ) -> Result<Option<String>, RequestError> {
        let request = match self {
            Self::Task(id) => Request::Task(id, consistency),
            Self::Agent(id) => Request::Agent(id, consistency),
            Self::Lease(id) => Request::KvRead(vec![KvRead::Lease(id)], consistency),
        };
        let unexpected =
            || RequestError::Unavailable("unexpected reply type from the node".to_owned());
        let found = api.request_raw(request, deadline_ms).await.and_then(|reply| match reply {
            Reply::Task(task, _stale) => Ok(task.spec.namespace),
            Reply::Agent(agent) => Ok(agent.agent.spec.namespace),
            Reply::KvRead(mut found, _stale) => match found.pop().ok_or_else(unexpected)?? {
                KvReadResult::Lease(lease) => Ok(lease.namespace),
                _other => Err(unexpected()),
            },
            _other => Err(unexpected()),
        });
        match found {
            Err(RequestError::NotFound(_)) => Ok(None),
            found => found.map(Some),
        }
    }
}
