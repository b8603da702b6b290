//! Agents that are down, standbys and promotion.

use std::time::Duration;

use quorate_types::agent::AgentQuery;
use quorate_types::agent::{
    AGENT_RETENTION_MS, AgentStatus, LivenessChange, Promote, Registration,
};
use quorate_types::kv::{KvOperation, KvRequest, Op};
use quorate_types::{
    AgentId, AgentSpec, Incarnation, NodeId, PolicyEpoch, RequestError, TaskState,
};

use crate::tests::fixture::{N1, World, agent, assignment, complete, task, worker};
use crate::{AssignError, NodeDown, Outcome, ShardCommand, SystemCommand};

use AgentStatus::{Down, Standby, Up};

type Id = (AgentId, Incarnation);

fn standby(spec: AgentSpec, primary: &str) -> SystemCommand {
    SystemCommand::Register(Registration { standby_for: Some(primary.to_owned()), ..spec.into() })
}

fn registered(world: &mut World, command: SystemCommand) -> Id {
    let outcome = world.outcome(command);
    let Outcome::Registered(agent, incarnation) = outcome else { panic!("{outcome:?}") };
    (agent, incarnation)
}

fn liveness((agent, incarnation): Id, silent_ms: Option<u64>) -> SystemCommand {
    SystemCommand::SetLiveness(vec![LivenessChange { agent, incarnation, silent_ms }])
}

fn promote((agent, _incarnation): Id) -> SystemCommand {
    SystemCommand::Promote(Promote::Standby(agent), "by an operator".to_owned())
}

fn statuses<const N: usize>(world: &mut World, agents: [Id; N]) -> [AgentStatus; N] {
    world.restart();
    agents.map(|(agent, _incarnation)| world.views().agent_detail(agent).expect("a record").status)
}

fn write(world: &mut World, (agent, incarnation): Id) -> Result<(), RequestError> {
    let put = Op::Put { key: "agent.a/k".into(), value: "v".into(), lease: None, expect: None };
    let request = KvRequest {
        namespace: "default".into(),
        request_id: None,
        operations: vec![KvOperation::Op(put)],
    };
    let outcome = world.outcome(ShardCommand::AgentKv { agent, incarnation, request });
    if let Outcome::Rejected(error) = outcome { Err(error) } else { Ok(()) }
}

#[test]
fn silent_worker_is_down_until_revived_and_removed_after_a_day() {
    let mut world = World::with_node();
    let silent = world.wait(Duration::from_secs(60)).register(worker("w"));
    world.adopt();
    let id = world.submit(task(&["work"]));
    world.apply(liveness((silent.0, Incarnation(9)), Some(15_000)));
    assert_eq!(statuses(&mut world, [silent]), [Up], "another incarnation was silent");
    world.apply(liveness(silent, Some(15_000)));
    assert_eq!(statuses(&mut world, [silent]), [Down]);
    assert_eq!(world.ledger.oldest_absence(), Some(world.now - Duration::from_secs(15)));
    let waits = world.views().explain(id).and_then(|why| why.waits).expect("a reason");
    assert!(waits.starts_with("no live agent") && waits.ends_with("down: 1"), "{waits}");
    world.apply(liveness(silent, None));
    assert_eq!(statuses(&mut world, [silent]), [Up]);
    world.assign(id, silent);

    world.apply(liveness(silent, Some(0)));
    let remove = || SystemCommand::RemoveAgents { absent_ms: AGENT_RETENTION_MS };
    world.wait(Duration::from_millis(AGENT_RETENTION_MS - 1)).apply(remove());
    assert!(world.ledger.agent(silent.0).is_some());
    world.wait(Duration::from_millis(1)).apply(remove());
    world.adopt();
    assert_eq!((world.ledger.agent(silent.0), world.ledger.oldest_absence()), (None, None));
    assert_eq!(world.state(id), TaskState::Queued);
}

#[test]
fn promotion_moves_role_work_and_keys_and_fences_the_primary() {
    let mut world = World::with_node();
    let hosted = |name, capability, plugin: &str, primary: Option<&str>| {
        let spec = agent(name, N1, Incarnation(1), &[capability]);
        SystemCommand::Register(Registration {
            standby_for: primary.map(str::to_owned),
            plugin: Some(plugin.to_owned()),
            ..Registration::from(spec)
        })
    };
    // The primary has been running since before plugin names were recorded.
    let old = world.register(agent("a", N1, Incarnation(1), &["work"]));
    let new = registered(&mut world, hosted("b", "spare", "second", Some("a")));
    assert_eq!(registered(&mut world, hosted("a", "work", "first", None)), old);
    world.adopt();
    let id = world.submit(task(&["work"]));
    assert_eq!(
        world.try_assign(assignment(id, new, PolicyEpoch(0))),
        Err(AssignError::Agent { recorded: None })
    );
    let token = world.assign(id, old);
    assert!(write(&mut world, old).is_ok() && write(&mut world, new).is_err());
    assert!(world.refusal(promote(old)).to_string().contains("promote its standby `b`"));

    let promoted = world.outcome(promote(new));
    assert!(
        matches!(&promoted, Outcome::Promoted(one) if one.previous == Some(old.0)),
        "{promoted:?}"
    );
    assert_eq!(world.outcome(promote(new)), promoted, "a repetition changes nothing");
    assert!(matches!(write(&mut world, new), Err(RequestError::Busy { .. })), "not adopted yet");
    world.adopt();
    assert!(matches!(write(&mut world, old), Err(RequestError::Conflict(_))));
    assert!(matches!(world.refusal(complete(id, token, "late")), RequestError::Conflict(_)));
    assert_eq!(write(&mut world, new), Ok(()));
    world.assign(id, new);

    // Both restart with their original configuration, and keep their new places.
    let old = registered(&mut world, hosted("a", "work", "first", None));
    let new = registered(&mut world, hosted("b", "spare", "second", Some("a")));
    assert_eq!(statuses(&mut world, [old, new]), [Standby, Up]);
    let wanted = task(&["work"]).requirements();
    let serving: Vec<_> =
        world.ledger.agents_for(&wanted).map(|one| (one.id, one.key_owner())).collect();
    assert_eq!(serving, [(new.0, "first")]);
    assert_eq!(world.views().agent_detail(old.0).and_then(|one| one.standby_for), Some("b".into()));

    let replace = SystemCommand::Promote(Promote::Replace(new.0, new.1), "failing".to_owned());
    assert!(matches!(world.outcome(replace.clone()), Outcome::Promoted(one) if one.agent == old.0));
    assert!(matches!(world.refusal(replace), RequestError::Conflict(_)), "a late duplicate");
}

#[test]
fn entry_that_loses_the_primary_promotes_a_standby() {
    let mut world = World::with_node();
    let node_incarnation = world.start(NodeId(2), 1);
    let first = world.register(agent("a", NodeId(2), node_incarnation, &["work"]));
    let second = registered(&mut world, standby(worker("b"), "a"));
    let third = registered(&mut world, standby(worker("c"), "b"));
    let all = [first, second, third];
    world.apply(SystemCommand::NodeDown(NodeDown {
        node: NodeId(2),
        incarnation: node_incarnation,
        reason: "killed".into(),
    }));
    assert_eq!(statuses(&mut world, all), [Down, Up, Standby]);
    world.apply(liveness(third, Some(15_000)));
    assert!(world.refusal(promote(third)).to_string().contains("is down"));
    world.apply(liveness(second, Some(15_000)));
    world.apply(liveness(third, None));
    world.apply(liveness(second, None));
    assert_eq!(statuses(&mut world, all), [Down, Down, Up], "a fenced primary is not revived");
    let listed = |world: &World| {
        let details = world.views().agent_page(&AgentQuery::default()).agents;
        details.into_iter().map(|one| (one.agent.id, one.status)).collect::<Vec<_>>()
    };
    assert_eq!(listed(&world), [(second.0, Down), (third.0, Up)]);
    let (agent, incarnation) = second;
    world.apply(SystemCommand::RetireAgent(crate::RetireAgent {
        agent,
        incarnation,
        reason: "deregistered".into(),
    }));
    assert_eq!(listed(&world), [(third.0, Up)]);

    // The first primary returns as a standby even after its record was removed.
    world.apply(SystemCommand::RemoveAgents { absent_ms: 0 });
    let third = registered(&mut world, standby(worker("c"), "b"));
    let first = world.register(worker("a"));
    assert_eq!(statuses(&mut world, [first, third]), [Standby, Up]);
    let first = registered(&mut world, standby(worker("a"), "c"));
    assert_eq!(statuses(&mut world, [first, third]), [Standby, Up]);
}

#[test]
fn cycles_and_unknown_primaries_are_refused_by_name() {
    let mut world = World::with_node();
    for name in ["a", "x"] {
        world.register(worker(name));
    }
    registered(&mut world, standby(worker("b"), "a"));
    registered(&mut world, standby(worker("c"), "b"));
    let foreign = AgentSpec { namespace: "other".into(), ..worker("d") };
    for (command, expected) in [
        (
            standby(worker("d"), "nobody"),
            "primary `nobody` of standby `d` in namespace `default` does not exist",
        ),
        (standby(foreign, "a"), "primary `a` of standby `d` in namespace `other` does not exist"),
        (standby(worker("d"), "d"), "standby cycle: `d` -> `d`;"),
        (standby(worker("a"), "a"), "standby cycle: `a` -> `a`;"),
        (standby(worker("a"), "b"), "standby cycle: `a` -> `b` -> `a`;"),
        (standby(worker("a"), "c"), "standby cycle: `a` -> `c` -> `b` -> `a`;"),
        (standby(worker("b"), "c"), "standby cycle: `b` -> `c` -> `b`;"),
        (standby(worker("a"), "x"), "shares a role with `b`"),
    ] {
        let refusal = world.refusal(command).to_string();
        assert!(refusal.contains(expected), "{refusal}");
    }
    let left = world.register(worker("c"));
    assert_eq!(statuses(&mut world, [left]), [Up], "a standby that was never promoted may leave");
}
