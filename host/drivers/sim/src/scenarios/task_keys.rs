//! Submissions that share an idempotency key race to different shards, while leaders change.

use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_types::member::{MemberRequest, NewLeader};
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{Faults, GroupId, NodeService as _, Request, Submission, TaskSpec};

use crate::cluster::node::CAPABILITY;
use crate::invariant::Invariant;
use crate::runner::Outcome;
use crate::runtime::{SimRuntime, spawn_at};
use crate::scenarios::Fixture;
use crate::scenarios::steps::{NODES, TIMEOUT_MS, handle, run_script};

const ROUNDS: u64 = 20;
const SUBMISSIONS: u64 = 6;
/// By then every replica has applied a round's entries.
const SETTLE: Duration = Duration::from_millis(300);

/// Submits each idempotency key with several fairness keys at once. Needs at least two shards.
pub fn run_key_races(seed: u64, shards: u16, faults: &Faults) -> Outcome {
    assert!(shards > 1, "one shard needs no reservations");
    run_script(seed, shards, faults, Invariant::Idempotency, race_all)
}

async fn race_all(fixture: &Fixture) -> Result<(), String> {
    let layout = fixture.env.knobs.layout;
    let mut created = 0;
    for round in 0..ROUNDS {
        let key = format!("race-{round}");
        race(fixture, round, &key).await?;
        SimRuntime::sleep(SETTLE).await;

        // Unlike the replies, the state also shows a task whose submission has timed out.
        let views = handle(fixture, NODES[0])?.views();
        let is_only_outside = |group| views.key_outside(group, NAMESPACE_DEFAULT, &key).is_some();
        // The system group has no tasks, so every task is outside it.
        if !is_only_outside(GroupId::SYSTEM) {
            continue;
        }

        if layout.shards().filter(|shard| !is_only_outside(*shard)).count() > 1 {
            return Err(format!("key {key} has tasks in several shards"));
        }
        created += 1;
    }

    // Only a change of the leader excuses a round without a task.
    if created < ROUNDS / 2 {
        return Err(format!("only {created} of {ROUNDS} keys have a task"));
    }
    Ok(())
}

async fn race(fixture: &Fixture, round: u64, key: &str) -> Result<(), String> {
    let mut requests = Vec::new();
    for number in 0..SUBMISSIONS {
        let spec = TaskSpec {
            capabilities: vec![CAPABILITY.to_owned()],
            idempotency_key: Some(key.to_owned()),
            fairness_key: Some(format!("owner-{round}-{number}")),
            ..TaskSpec::default()
        };
        requests.push(Request::Submit(vec![Submission::new(spec, (0, round, number))]));
    }

    // Every other round replaces the key's arbiter during the race.
    if round % 2 == 1 {
        let layout = fixture.env.knobs.layout;
        let group = layout.group_of_key(&[NAMESPACE_DEFAULT.as_bytes(), key.as_bytes()]);
        requests.push(Request::Membership(MemberRequest::Lead(NewLeader { group, to: None })));
    }

    let mut replies = Vec::new();
    for (request, node) in requests.into_iter().zip(NODES.into_iter().cycle()) {
        replies.push(spawn_at(node, handle(fixture, node)?.request(request, TIMEOUT_MS)));
    }
    for reply in replies {
        drop(reply.await);
    }
    Ok(())
}
