//! The API's views of swarms.

use quorate_ledger::Agent;
use quorate_types::RequestError;
use quorate_types::agent::AgentStatus;
use quorate_types::swarm::{SwarmDetail, SwarmMember, SwarmReply, SwarmSummary};

use crate::cluster::Cluster;
use crate::context::Ctx;

pub(super) fn list(cx: &Ctx<'_>, wanted: Option<&str>) -> SwarmReply {
    let system = cx.view.system();
    let swarms = system.swarms().filter(|(namespace, ..)| wanted.is_none_or(|it| it == *namespace));
    let summary = |(namespace, name, members): (&str, &str, usize)| SwarmSummary {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        members: u64::try_from(members).unwrap_or(u64::MAX),
        leader: system.swarm_leader(namespace, name).cloned(),
    };
    SwarmReply::List(swarms.map(summary).collect())
}

pub(super) fn detail(
    cx: &Ctx<'_>,
    cluster: &Cluster,
    namespace: String,
    name: String,
) -> Result<SwarmReply, RequestError> {
    let system = cx.view.system();
    let member = |agent: &Agent| SwarmMember {
        id: agent.id,
        name: agent.spec.name.clone(),
        node: agent.spec.node,
        hosted: agent.spec.hosted,
        status: status_of(cx, cluster, agent),
    };
    let members = system.swarm_members(&namespace, &name)?.map(member).collect();
    let leader = system.swarm_leader(&namespace, &name).cloned();
    Ok(SwarmReply::Detail(Box::new(SwarmDetail { namespace, name, leader, members })))
}

pub(super) fn leader(
    cx: &Ctx<'_>,
    namespace: &str,
    swarm: &str,
) -> Result<SwarmReply, RequestError> {
    let system = cx.view.system();
    let leader = || SwarmReply::Leader(system.swarm_leader(namespace, swarm).cloned());
    system.swarm_members(namespace, swarm).map(|_members| leader())
}

fn status_of(cx: &Ctx<'_>, cluster: &Cluster, agent: &Agent) -> AgentStatus {
    if agent.retired.is_some() || agent.down.is_some() {
        AgentStatus::Down
    } else if agent.is_standby() {
        AgentStatus::Standby
    } else if cluster.is_reachable(cx, agent.spec.node) {
        AgentStatus::Up
    } else {
        AgentStatus::Suspect
    }
}
