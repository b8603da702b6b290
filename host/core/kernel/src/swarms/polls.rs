//! Notices at once when an external worker that leads a swarm dies.
//!
//! Heartbeats take seconds to show that, but the death of a process closes its connection, which
//! cancels its open poll. Unless another poll follows, the leader steps down. A wrong guess costs
//! only a change of leader.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::deadlines::Deadlines;
use quorate_types::swarm::SwarmChange;
use quorate_types::{AgentId, Incarnation, Request, Time};

use crate::context::{Ctx, INTERNAL_TIMEOUT, poller_of};
use crate::io::ApiRequestId;
use crate::message::{Purpose, Target};

/// Time for a worker that has cancelled its poll on purpose to send the next.
const REPOLL_GRACE: Duration = Duration::from_millis(10);
const PRUNE_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct LeaderPolls {
    /// The latest poll at this node of each worker that is a member of a swarm.
    latest: BTreeMap<AgentId, (ApiRequestId, Incarnation)>,
    by_request: BTreeMap<ApiRequestId, AgentId>,
    /// Workers whose latest poll was cancelled.
    cut_off: Deadlines<AgentId>,
    prune_at: Time,
}

impl LeaderPolls {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.cut_off.earliest()
    }

    pub(super) fn on_request(&mut self, cx: &Ctx<'_>, id: ApiRequestId, request: &Request) {
        let Some((agent, incarnation)) = poller_of(request) else { return };
        // This node may not have applied a registration yet when its first poll arrives.
        let is_new = |known: Incarnation| known < incarnation;
        let record = cx.view.agent(agent);
        if record.is_some_and(|one| one.options.swarms.is_empty() && !is_new(one.incarnation))
            || record.is_none() && self.latest.len() >= super::REQUESTS_MAX
        {
            return;
        }
        if let Some((previous, _incarnation)) = self.latest.insert(agent, (id, incarnation)) {
            self.by_request.remove(&previous);
        }
        self.by_request.insert(id, agent);
        self.cut_off.cancel(agent);
    }

    /// The runtime cancels only a request that has not been answered.
    pub(super) fn on_cancelled(&mut self, cx: &Ctx<'_>, id: ApiRequestId) {
        if let Some(agent) = self.by_request.get(&id) {
            self.cut_off.set(*agent, cx.now.mono + REPOLL_GRACE);
        }
    }

    pub(super) fn tick(&mut self, cx: &mut Ctx<'_>) {
        let (now, view) = (cx.now.mono, cx.view);
        while let Some(id) = self.cut_off.pop_expired(now) {
            let incarnation = self.latest.get(&id).map(|(_poll, incarnation)| *incarnation);
            let Some(agent) = view.agent(id).filter(|agent| !agent.spec.hosted) else { continue };
            let swarms = agent.options.swarms.iter();
            let leaders =
                swarms.filter_map(|swarm| view.system().swarm_leader(&agent.spec.namespace, swarm));
            let held =
                leaders.filter(|one| one.agent == id && Some(one.incarnation) == incarnation);
            if let Some(token) = held.map(|leader| leader.token).max() {
                let request = Request::ChangeSwarm(SwarmChange::StepDown(id, token));
                cx.request(Purpose::SwarmStepDown, Target::SYSTEM, request, INTERNAL_TIMEOUT);
            }
        }
        if self.prune_at <= now {
            self.prune_at = now + PRUNE_INTERVAL;
            let is_live = |id: AgentId| view.agent(id).is_some_and(|one| one.retired.is_none());
            self.latest.retain(|agent, _poll| is_live(*agent));
            self.by_request.retain(|_poll, agent| is_live(*agent));
        }
    }
}
