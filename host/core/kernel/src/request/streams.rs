//! The plan of a request that subscribes to a topic at its shard's leader.

use quorate_types::service::{Consistency, Topic};

use super::plan::{Plan, Planned};
use crate::context::Ctx;
use crate::message::{Target, ToStreams};

pub(super) fn subscribe(cx: &Ctx<'_>, number: u64, topic: Topic) -> Planned {
    let group = cx.group_of_topic(&topic)?;
    let consistency = consistency_of(&topic);

    let plan = Plan::run(move |requests, cx, id| {
        let subscription = (requests.sender_of(cx, id), number);
        cx.post(ToStreams::Subscribe(id, subscription, group, Box::new(topic)));
    });
    Ok(plan.at(Target::Leader(group)).after(consistency, [group]))
}

const fn consistency_of(topic: &Topic) -> Consistency {
    match topic {
        Topic::Events(query) => query.consistency,
        Topic::Output(..) => Consistency::Stale,
        // A leader that is behind would find that the turn is not the current one.
        Topic::Signal { .. } | Topic::Queued { .. } => Consistency::Linearizable,
    }
}
