//! The plans of registrations and heartbeats.

use quorate_ledger::{Agent, Command, SystemCommand};
use quorate_types::{AgentId, AgentSpec, GroupId, Incarnation, LoadSample, Reply, RequestError};

use super::Requests;
use super::plan::{Action, Plan};
use crate::context::{Ctx, registration_ended};
use crate::frame::{ControlFrame, reject, reply};
use crate::message::{Message, PendingId, Target, ToCluster, ToLeader};

pub(super) fn register(spec: AgentSpec, command: SystemCommand) -> Plan {
    let plan = Plan::run(|requests, cx, id| {
        let command = Command::from(command).keyed(requests.key_of(id));
        cx.post(ToLeader::Register(id, Box::new((spec, command))));
    });
    plan.at(Target::SYSTEM)
}

/// The receiving node validates a heartbeat and passes it to all shard leaders, which record it.
pub(super) fn heartbeat(
    agent: AgentId,
    incarnation: Incarnation,
    load: Option<LoadSample>,
) -> Plan {
    Plan::run(move |requests, cx, id| {
        if requests.pending.get(id).is_some_and(|pending| pending.target.group().is_some()) {
            cx.post(Message::Control(ControlFrame::Alive(vec![(agent, incarnation)])));
            requests.finish(cx, id, reply(Reply::Done));
        } else {
            requests.heartbeat(cx, id, (agent, incarnation), load, false);
        }
    })
}

impl Requests {
    fn heartbeat(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        (agent, incarnation): (AgentId, Incarnation),
        load: Option<LoadSample>,
        after_barrier: bool,
    ) {
        let has_ended = |record: &Agent| {
            record.incarnation > incarnation
                || record.incarnation == incarnation && record.retired.is_some()
        };
        match cx.view.agent(agent) {
            Some(record) if record.incarnation == incarnation && !has_ended(record) => {
                if let Some(load) = load {
                    cx.post(ToCluster::PublishLoad(agent, load));
                }
                self.fan_out_heartbeat(cx, id, agent, incarnation);
            }
            // This node may not have applied the registration yet.
            record if !after_barrier && !record.is_some_and(has_ended) => {
                let again = Action::Run(Box::new(move |requests, cx, id| {
                    requests.heartbeat(cx, id, (agent, incarnation), load, true);
                }));
                self.reads.enqueue(id, [GroupId::SYSTEM], again);
            }
            None => self.finish(cx, id, reject(RequestError::NotFound(format!("agent {agent}")))),
            Some(_) => self.finish(cx, id, reject(registration_ended(agent, incarnation))),
        }
    }
}
