//! The swarm workload. Clients read the leader of the deployed replicas, call it, and broadcast.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::AsyncRuntime as _;
use quorate_types::rng::Rng;
use quorate_types::service::Consistency;
use quorate_types::swarm::{
    AgentAnswer, BroadcastReport, Envelope, Gather, Recipients, SwarmReply, SwarmRequest,
};
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{Payload, Reply, Request, TraceId};

use super::Api;
use crate::checkers::{BROADCAST, ONCE};
use crate::cluster::fake_agents::output_of;
use crate::invariant::{Invariant, Verdict};
use crate::runtime::SimRuntime;

pub(super) const SWARM: &str = "team";

pub(super) async fn run(api: Api, mut rng: Rng) {
    for count in 1.. {
        SimRuntime::sleep(Duration::from_millis(rng.below(1_500))).await;
        if api.is_over() {
            return;
        }
        drop(SimRuntime::spawn(request(api.clone(), rng.fork(), count)));
    }
}

async fn request(api: Api, mut rng: Rng, count: u64) {
    let (namespace, swarm) = (NAMESPACE_DEFAULT.to_owned(), SWARM.to_owned());
    let (to, prefix) = match rng.below(6) {
        0 => (Some(Recipients::Swarm(swarm, Gather::Nothing)), BROADCAST),
        1 => (Some(Recipients::Swarm(swarm, Gather::First(1))), BROADCAST),
        2 => (Some(Recipients::Swarm(swarm, Gather::All)), BROADCAST),
        3 => (Some(Recipients::Leader(swarm)), ONCE),
        _read => (None, ""),
    };
    let body = Bytes::from(format!("{prefix}swarm-{count}"));
    let request = match to {
        Some(to) => SwarmRequest::Send(Box::new(Envelope {
            namespace,
            to,
            capability: None,
            content_type: "text/plain".to_owned(),
            body: body.clone(),
            trace: TraceId::default(),
            parent: None,
        })),
        None => SwarmRequest::Leader(namespace, SWARM.to_owned()),
    };
    let world = api.world();
    let newest = world.inspect(|checkers| checkers.swarms.newest());
    let request = Request::Swarm(request, Consistency::Linearizable);
    // Any error is possible, because the swarm exists only while it has a member.
    let Some(Ok(reply)) = api.request_any(&mut rng, "swarm", request).await else { return };
    let Reply::Swarm(reply) = reply else {
        return world.report(Invariant::Swarm, format!("unexpected reply {reply:?}"));
    };
    let (agent, token) = match reply {
        SwarmReply::Leader(None) => return,
        SwarmReply::Leader(Some(leader)) => (leader.agent, leader.token),
        SwarmReply::Answer(AgentAnswer { agent, token: Some(token), body: reply }) => {
            world.check(|checkers| checkers.calls.answered(&body, &reply, &output_of(&body)));
            (agent, token)
        }
        SwarmReply::Broadcast(report) => {
            let replies = report.replies.iter().flatten().filter(|reply| reply.result.is_some());
            let replies = u64::try_from(replies.count()).unwrap_or(0);
            world.count(|stats| stats.broadcast_replies += replies);
            return world.record(check_report(&body, &report));
        }
        SwarmReply::Answer(_) | SwarmReply::List(_) | SwarmReply::Detail(_) => {
            return world.report(Invariant::Swarm, format!("unexpected reply {reply:?}"));
        }
    };
    world.count(|stats| stats.swarm_leaders += 1);
    world.check(|checkers| checkers.swarms.led_by(newest, agent, token));
}

/// Checks that a report lists each member once, and that every reply matches the message.
fn check_report(body: &Bytes, report: &BroadcastReport) -> Verdict {
    let replies = || report.replies.iter().flatten();
    let reached =
        || replies().map(|it| it.agent).chain(report.unanswered.iter().map(|it| it.agent));
    let mut listed = BTreeSet::new();
    let expected = Payload::Inline(output_of(body));
    let is_valid = reached()
        .chain(report.missing.iter().map(|it| it.agent))
        .all(|it| listed.insert(it))
        && u64::try_from(reached().count()).is_ok_and(|count| count <= report.delivered)
        && replies().filter_map(|reply| reply.result.as_ref()).all(|result| *result == expected);
    if is_valid {
        return Ok(());
    }
    Invariant::Swarm.violated(format!("broadcast {body:?} has the report {report:?}"))
}
