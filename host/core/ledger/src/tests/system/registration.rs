//! Registration of nodes and agents, and the effect of their retirement on tasks.

use std::time::Duration;

use quorate_types::agent::AgentQuery;
use quorate_types::{
    AgentId, EventKind, Faults, Incarnation, NodeId, PolicyEpoch, RequestError, TaskId, TaskState,
};

use crate::limits::Limits;
use crate::tests::fixture::{
    N1, World, agent, complete, immediate_offer, member, policy, registration, states, task, worker,
};
use crate::{
    Activate, AdoptedStatus, AgentAdoption, AgentMove, ApplyError, Command, Ledger, NodeDown,
    NodeUp, Outcome, RetireAgent, SetCapabilities, ShardCommand, SystemCommand,
};

const N2: NodeId = NodeId(2);

pub(in crate::tests) fn down(node: NodeId, incarnation: Incarnation) -> SystemCommand {
    SystemCommand::NodeDown(NodeDown { node, incarnation, reason: "refused".to_owned() })
}

pub(in crate::tests) fn restart(node: NodeId) -> SystemCommand {
    let name = format!("node-{}", node.0);
    SystemCommand::NodeUp(NodeUp { node, name, api: None, shards: 1, boot: 2 })
}

/// Ends the node of an external worker that holds a lease. Returns the worker and its task too.
pub(in crate::tests) fn end_node_of_worker(
    mut world: World,
    end: SystemCommand,
) -> (World, AgentId, TaskId) {
    world.apply(SystemCommand::SeedMembers(vec![member(1), member(2)]));
    world.start(N1, 1);
    let external = world.register(worker("w"));
    world.adopt();
    let id = world.submit(task(&["work"]));
    world.assign(id, external);

    world.apply(end);
    world.adopt();
    world.restart();
    (world, external.0, id)
}

#[test]
fn restart_increments_incarnation_but_duplicate_does_not() {
    let mut world = World::new();
    assert_eq!(world.start(N1, 70), Incarnation(1));
    assert_eq!(world.start(N1, 70), Incarnation(1), "proposed again");
    assert_eq!(world.start(N1, 71), Incarnation(2), "started again");
    world.apply(down(N1, Incarnation(2)));
    assert_eq!(world.start(N1, 71), Incarnation(3), "declared down");
    assert_eq!(world.start(N2, 1), Incarnation(1));
}

#[test]
fn external_worker_outlives_its_node() {
    for end in [down(N1, Incarnation(1)), restart(N1), SystemCommand::RemoveMember(N1)] {
        let (world, external, id) = end_node_of_worker(World::new(), end.clone());

        let record = world.ledger.agent(external).expect("a record");
        assert!(world.ledger.is_detached(record), "{end:?}");
        assert_eq!(world.state(id), TaskState::Leased, "{end:?}");
    }
}

#[test]
fn only_a_detached_worker_moves_and_only_to_a_node_that_is_up() {
    let mut world = World::with_node();
    world.start(N2, 1);
    let (agent, incarnation) = world.register(worker("w"));
    let moves = |world: &mut World, incarnation, node| {
        let command = SystemCommand::MoveAgents(vec![AgentMove { agent, incarnation, node }]);
        assert_eq!(Command::from(command.clone()).level(), 17);
        !world.apply(command).events.is_empty()
    };
    assert!(!moves(&mut world, incarnation, N2), "its node is up");
    world.apply(down(N1, Incarnation(1)));
    assert!(!moves(&mut world, incarnation, N1), "the node is down");
    assert!(!moves(&mut world, incarnation, NodeId(9)), "the node is unknown");
    assert!(!moves(&mut world, Incarnation(9), N2), "another incarnation");
    assert!(moves(&mut world, incarnation, N2));
    world.apply(restart(N2));
    assert!(moves(&mut world, incarnation, N2), "the node's next incarnation");
    world.restart();
    let record = world.ledger.agent(agent).expect("a record");
    assert_eq!((record.incarnation, record.spec.node), (incarnation, N2));
    assert!(!world.ledger.is_detached(record));
}

#[test]
fn node_down_retires_agents_and_requeues_tasks() {
    let mut world = World::new();
    let (one, two) = (world.start(N1, 1), world.start(N2, 1));
    let dead = world.register(agent("a", N1, one, &[]));
    let also = world.register(agent("b", N1, one, &[]));
    let survivor = world.register(agent("c", N2, two, &[]));
    world.adopt();
    let tasks = [dead, also, survivor].map(|worker| {
        let id = world.submit(task(&[]));
        world.assign(id, worker);
        id
    });
    let applied = world.apply(down(N1, one));
    let down_ids = applied.events.iter().map(|event| match event {
        EventKind::AgentDown { agent, .. } => *agent,
        EventKind::Task { .. } | EventKind::AgentUp { .. } | EventKind::Policy { .. } => {
            panic!("{event:?}")
        }
    });
    assert_eq!(down_ids.collect::<Vec<_>>(), [dead.0, also.0]);
    assert_eq!(world.ledger.agents().map(|agent| agent.id).collect::<Vec<_>>(), [survivor.0]);
    assert_eq!(world.pending_adoptions().len(), 1, "one entry per shard");
    let queued = TaskState::Queued;
    assert_eq!(states(&world.adopt()), [(tasks[0], queued), (tasks[1], queued)]);
    assert_eq!(world.ledger.leases_count(survivor.0), 1);

    let again = world.apply(down(N1, one));
    assert_eq!((again.outcome, again.events), (Outcome::Done, vec![]));
}

#[test]
fn restart_retires_previous_agents() {
    let mut world = World::new();
    let first = world.start(N1, 1);
    let old = world.register(agent("a", N1, first, &[]));
    world.adopt();
    let id = world.submit(task(&[]));
    world.assign(id, old);
    let second = world.start(N1, 2);
    assert!(world.ledger.agent(old.0).is_some_and(|agent| agent.retired.is_some()));
    let late = world.refusal(registration(agent("a", N1, first, &[])));
    assert!(matches!(late, RequestError::Conflict(_)), "{late}");
    let late = world.refusal(down(N1, first));
    assert!(
        matches!(late, RequestError::Conflict(_)),
        "a report about the old incarnation: {late}"
    );
    let new = world.register(agent("a", N1, second, &[]));
    assert_eq!(new, (old.0, Incarnation(2)));
    assert_eq!(states(&world.adopt()), [(id, TaskState::Queued)], "both steps in one adoption");
    world.assign(id, new);
}

#[test]
fn agent_cannot_register_on_down_or_unknown_node() {
    let mut world = World::new();
    let unknown = world.refusal(registration(agent("a", N1, Incarnation(1), &[])));
    assert!(matches!(unknown, RequestError::NotFound(_)), "{unknown}");
    let up = world.start(N1, 1);
    world.apply(down(N1, up));
    let fenced = world.refusal(registration(agent("a", N1, up, &[])));
    assert!(matches!(fenced, RequestError::Conflict(_)), "{fenced}");
    let future = world.refusal(registration(agent("a", N1, Incarnation(9), &[])));
    assert!(matches!(future, RequestError::Conflict(_)), "{future}");
}

#[test]
fn capability_change_keeps_leases() {
    let mut world = World::new();
    let (id, incarnation) = world.with_agent(&["dig"]);
    let task = world.submit(task(&["dig"]));
    let token = world.assign(task, (id, incarnation));
    let can = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    let set = |incarnation, names: &[&str]| {
        let capabilities = can(names);
        SystemCommand::SetCapabilities(SetCapabilities {
            agent: id,
            incarnation,
            capabilities,
            version: None,
        })
    };
    let events = world.apply(set(incarnation, &["fill"])).events;
    assert!(
        matches!(&events[..], [EventKind::AgentUp { agent, .. }] if *agent == id),
        "{events:?}"
    );
    assert_eq!(world.adopt(), [], "the incarnation is unchanged");
    let agent = world.ledger.agent(id).expect("a live agent");
    assert_eq!((agent.incarnation, &agent.spec.capabilities), (incarnation, &can(&["fill"])));
    world.outcome(complete(task, token, "dug"));
    assert_eq!(world.state(task), TaskState::Completed);
    let reason = "done".to_owned();
    world.apply(SystemCommand::RetireAgent(RetireAgent { agent: id, incarnation, reason }));
    let over = world.refusal(set(incarnation, &["dig"]));
    assert!(matches!(over, RequestError::Conflict(_)), "{over}");
}

#[test]
fn longest_retired_agent_is_evicted_at_limit() {
    let mut world = World::with(&Faults::none(), Limits { agents_max: 2, ..Limits::default() });
    let up = world.start(N1, 1);
    let named = |name: &str| agent(name, N1, up, &[]);
    let (a, b) = (world.register(named("a")), world.register(named("b")));
    world.adopt();
    let id = world.submit(task(&[]));
    world.assign(id, b);
    let full = world.refusal(registration(named("c")));
    assert!(matches!(full, RequestError::Busy { .. }), "{full}");
    for (agent, incarnation) in [b, a] {
        world.wait(Duration::from_secs(1));
        let reason = "done".to_owned();
        world.apply(SystemCommand::RetireAgent(RetireAgent { agent, incarnation, reason }));
    }
    let c = world.register(named("c"));
    assert!(world.ledger.agent(b.0).is_none() && world.ledger.agent(a.0).is_some());
    assert!(world.ledger.agent_named("default", "b").is_none());
    assert_eq!(states(&world.adopt()), [(id, TaskState::Queued)], "though never seen retired");
    assert!(!world.ledger.shard.epochs().agents().contains_key(&b.0));
    let again = world.register(named("b"));
    assert!(again.0 > c.0 && again.1 == Incarnation(1), "ids are never reused");
    world.adopt();
    world.assign(id, again);
}

#[test]
fn slot_count_is_limited() {
    let mut world = World::new();
    let offer = |slot: String| immediate_offer(Activate { slot, ..policy("native") });
    let mut number = 0;
    world.repeat(1024, |world| {
        number += 1;
        let activated = world.outcome(offer(format!("slot-{number}")));
        assert!(matches!(activated, Outcome::Activated(PolicyEpoch(1), _)), "{activated:?}");
    });

    let full = world.refusal(offer("one more".to_owned()));
    assert!(matches!(full, RequestError::Invalid(_)), "{full}");
}

#[test]
fn agents_are_matched_on_all_capabilities() {
    let mut world = World::new();
    let up = world.start(N1, 1);
    let both = world.register(agent("a", N1, up, &["rust", "index"]));
    let one = world.register(agent("b", N1, up, &["index"]));
    let find = |world: &World, wanted: &[&str]| -> Vec<_> {
        let capabilities = wanted.iter().map(|name| (*name).to_owned()).collect();
        let filter = AgentQuery { capabilities, ..AgentQuery::default() };
        world.views().agent_page(&filter).agents.into_iter().map(|one| one.agent.id).collect()
    };
    assert_eq!(find(&world, &["index"]), [both.0, one.0]);
    assert_eq!(find(&world, &["index", "rust"]), [both.0]);
    assert_eq!(find(&world, &[]), [both.0, one.0]);
    let elsewhere = AgentQuery { namespace: Some("other".to_owned()), ..AgentQuery::default() };
    assert_eq!(world.views().agent_page(&elsewhere).agents, []);
    assert_eq!(world.ledger.agent_named("default", "b").map(|agent| agent.id), Some(one.0));
    let id = world.submit(task(&["absent"]));
    let waits = world.views().explain(id).and_then(|why| why.waits).expect("a waiting task");
    assert!(waits.contains("absent"), "{waits}");
}

#[test]
fn feature_level_only_rises_and_stops_older_binary() {
    let mut world = World::new();
    let known = world.ledger.feature_level();
    assert_eq!(world.outcome(SystemCommand::RaiseFeatureLevel(known)), Outcome::Done);
    let lower = world.refusal(SystemCommand::RaiseFeatureLevel(known - 1));
    assert!(matches!(lower, RequestError::Conflict(_)), "{lower}");
    let known = world.ledger.supported_level();
    let raise = Command::from(SystemCommand::RaiseFeatureLevel(known + 1)).encode(world.now);
    let (before, index) = (world.ledger.digest(), world.ledger.index());
    let stopped = world.ledger.apply(quorate_types::Index(index.0 + 1), &raise);
    assert_eq!(stopped, Err(ApplyError::Level { raised: known + 1, known }));
    assert_eq!(world.ledger.digest(), before);
}

#[test]
fn stale_adoption_is_ignored() {
    let mut world = World::new();
    let node = world.start(N1, 1);
    let (agent, first) = world.register(agent("worker", N1, node, &["x"]));
    let stale = world.ledger.clone();
    world.register(crate::tests::fixture::agent("worker", N1, node, &["x"]));
    world.adopt();
    let second = Incarnation(first.0 + 1);
    assert_eq!(world.ledger.assignable(agent), Some(second));
    // The leader's view of the system group is older than the shard's last adoption.
    assert_eq!(Ledger::adoptions(&stale, &world.ledger), [], "a stale view adopts nothing");
    let (status, reason) = (AdoptedStatus::Evicted, "not in an older state".to_owned());
    let forget = AgentAdoption { agent, incarnation: second, status, reason, loss: None };
    world.apply(ShardCommand::AdoptAgents { from: stale.index(), agents: vec![forget] });
    assert_eq!(world.ledger.assignable(agent), Some(second), "a stale adoption is ignored");
}

#[test]
fn node_with_different_shard_count_is_rejected() {
    let mut world = World::new();
    world.start(N1, 1);
    let up = NodeUp { node: N2, name: "two".to_owned(), api: None, shards: 2, boot: 1 };
    let error = world.refusal(SystemCommand::NodeUp(up));
    assert!(error.to_string().contains("set `shards = 1`"), "{error}");
}
