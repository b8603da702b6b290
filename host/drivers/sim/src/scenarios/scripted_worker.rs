//! An external worker with one slot, which polls only when a script tells it to.

use quorate_types::agent::Registration;
use quorate_types::service::op;
use quorate_types::{
    AgentId, Incarnation, NodeId, NodeService as _, Reply, Request, TaskId, Token,
};

use crate::scenarios::Fixture;
use crate::scenarios::steps::{handle, send};
use crate::workload::workers::external_spec;

pub(super) const CAPABILITY: &str = "chat";
const POLL_MS: u64 = 300;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Worker {
    pub(super) version: &'static str,
    node: NodeId,
    agent: AgentId,
    incarnation: Incarnation,
}

impl Worker {
    pub(super) async fn register(
        fixture: &Fixture,
        node: NodeId,
        version: &'static str,
    ) -> Result<Self, String> {
        Self::register_with(fixture, node, version, true).await
    }

    /// A worker that does not check its replays stands for the library of release 0.1.0.
    pub(super) async fn register_with(
        fixture: &Fixture,
        node: NodeId,
        version: &'static str,
        checks_replay: bool,
    ) -> Result<Self, String> {
        let mut registration = Registration::from(external_spec(version, node, &[CAPABILITY], 1));
        registration.profile.version = Some(version.to_owned());
        registration.profile.failing = checks_replay.then(|| [].into());

        let (agent, incarnation) =
            send(fixture, node, op::register_with_options(registration)).await?;
        Ok(Self { version, node, agent, incarnation })
    }

    pub(super) async fn poll(self, fixture: &Fixture) -> Result<Option<(TaskId, Token)>, String> {
        let Self { node, agent, incarnation, .. } = self;
        // A node that is behind would otherwise deliver a lease that has ended.
        send(
            fixture,
            node,
            Request::ReadBarrier(handle(fixture, node)?.layout().shards().collect()),
        )
        .await?;

        let take = Request::Take { agent, incarnation, max: 1, wait_ms: POLL_MS, holding: None };
        let Reply::Leases(grants) = send(fixture, node, op::untyped(take)).await? else {
            return Err("a poll got no list of leases".to_owned());
        };
        Ok(grants.first().map(|grant| (grant.lease.task, grant.lease.token)))
    }
}
