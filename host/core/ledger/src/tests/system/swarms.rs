//! Swarm membership, leadership and limits.

use std::collections::BTreeMap;

use quorate_types::agent::{AgentOptions, LivenessChange, Registration};
use quorate_types::rng::Rng;
use quorate_types::swarm::{SWARMS_MAX, SWARMS_PER_AGENT_MAX, SwarmChange};
use quorate_types::{AgentId, AgentSpec, Incarnation, NodeId, RequestError, Token};

use crate::feature_level::FEATURE_LEVEL_SUPPORTED;
use crate::tests::fixture::{N1, World, agent, member, worker};
use crate::{ClusterCommand, GenerationReset, NodeDown, Outcome, RetireAgent, SystemCommand};

type Id = (AgentId, Incarnation);

const N2: NodeId = NodeId(2);

fn registration(spec: AgentSpec, swarms: &[impl ToString]) -> SystemCommand {
    let swarms = swarms.iter().map(ToString::to_string).collect();
    let options = AgentOptions { swarms, ..AgentOptions::default() };
    SystemCommand::Register(Registration { options, ..spec.into() })
}

fn register(world: &mut World, spec: AgentSpec, swarms: &[&str]) -> Id {
    let outcome = world.outcome(registration(spec, swarms));
    let Outcome::Registered(agent, incarnation) = outcome else { panic!("{outcome:?}") };
    (agent, incarnation)
}

fn change(joins: bool, swarm: &str, agents: &[&str]) -> SystemCommand {
    let (namespace, swarm) = ("default".to_owned(), swarm.to_owned());
    let agents = agents.iter().map(ToString::to_string).collect();
    SystemCommand::Swarm(match joins {
        true => SwarmChange::Join { namespace, swarm, agents },
        false => SwarmChange::Leave { namespace, swarm, agents },
    })
}

fn retire((agent, incarnation): Id, reason: &str) -> SystemCommand {
    SystemCommand::RetireAgent(RetireAgent { agent, incarnation, reason: reason.to_owned() })
}

fn liveness((agent, incarnation): Id, silent_ms: Option<u64>) -> SystemCommand {
    SystemCommand::SetLiveness(vec![LivenessChange { agent, incarnation, silent_ms }])
}

/// The names of the members, after a snapshot has been restored.
fn members(world: &mut World, swarm: &str) -> Vec<String> {
    world.restart();
    let members = world.ledger.swarm_members("default", swarm).into_iter().flatten();
    members.map(|agent| agent.spec.name.clone()).collect()
}

fn leader(world: &World) -> Option<(String, Token)> {
    world.ledger.swarm_leader("default", "s").map(|leader| (leader.name.clone(), leader.token))
}

#[test]
fn joined_swarms_outlive_a_registration_and_declared_ones_do_not() {
    let mut world = World::with_node();
    register(&mut world, worker("w"), &["declared"]);
    assert_eq!(world.outcome(change(true, "joined", &["w", "a1", "1"])), Outcome::Done);
    let id = register(&mut world, worker("w"), &[]);
    assert_eq!(members(&mut world, "joined"), ["w"]);
    assert!(members(&mut world, "declared").is_empty());
    assert!(world.ledger.takes_messages(world.ledger.agent(id.0).expect("a record")));

    world.apply(retire(id, "deregistered"));
    register(&mut world, worker("w"), &[]);
    assert_eq!(world.ledger.swarms().count(), 0, "deregistration ends every membership");
    assert!(world.ledger.swarm_leader("default", "joined").is_none());
}

#[test]
fn invalid_change_has_no_effect() {
    let mut world = World::with_node();
    register(&mut world, worker("a2"), &[]);
    register(&mut world, worker("other"), &[]);
    let foreign = AgentSpec { namespace: "theirs".to_owned(), ..worker("foreign") };
    register(&mut world, foreign, &["s"]);
    for unknown in ["nobody", "foreign", "a3"] {
        let error = world.refusal(change(true, "s", &["other", unknown]));
        assert!(matches!(error, RequestError::NotFound(_)), "{error}");
    }
    assert!(world.refusal(change(true, "s", &["a2"])).to_string().contains("`name:a2`"));
    assert!(matches!(world.refusal(change(true, "a,b", &["other"])), RequestError::Invalid(_)));
    assert!(matches!(world.refusal(change(false, "s", &["other"])), RequestError::NotFound(_)));
    world.apply(change(true, "s", &["name:a2"]));
    assert_eq!(members(&mut world, "s"), ["a2"]);
    world.apply(change(true, "s", &["id:a2"]));
    world.apply(change(false, "s", &["a1"]));
    assert_eq!(members(&mut world, "s"), ["other"]);
}

#[test]
fn swarms_are_limited_per_cluster_and_per_agent() {
    let mut world = World::with_node();
    for number in 0..SWARMS_MAX / SWARMS_PER_AGENT_MAX {
        let names: Vec<_> = (0..SWARMS_PER_AGENT_MAX).map(|n| format!("{number}-{n}")).collect();
        let outcome = world.outcome(registration(worker(&format!("w{number}")), &names));
        assert!(matches!(outcome, Outcome::Registered(..)), "{outcome:?}");
    }
    let refused = world.refusal(registration(worker("late"), &["0-0", "new"]));
    assert!(matches!(refused, RequestError::Full { .. }), "{refused}");
    register(&mut world, worker("late"), &["0-0"]);
    assert!(matches!(world.refusal(change(true, "new", &["late"])), RequestError::Full { .. }));
    assert!(matches!(world.refusal(change(true, "1-0", &["w0"])), RequestError::Invalid(_)));
    world.apply(change(false, "0-1", &["w0"]));
    assert_eq!(world.outcome(change(true, "new", &["late"])), Outcome::Done);
}

#[test]
fn entry_that_ends_a_leader_elects_the_next() {
    let mut world = World::with_node();
    let node = world.start(N2, 1);
    register(&mut world, agent("hosted", N2, node, &["work"]), &["s"]);
    let [one, two] = ["one", "two"].map(|name| register(&mut world, worker(name), &["s"]));
    let mut last = Token(0);
    let mut expect = |world: &mut World, name: &str| {
        world.restart();
        let (leader, token) = leader(world).expect("a leader");
        assert!(leader == name && token > last, "{leader} with {token} after {last}");
        last = token;
        token
    };
    expect(&mut world, "hosted");
    let reason = "refused".to_owned();
    world.apply(SystemCommand::NodeDown(NodeDown { node: N2, incarnation: node, reason }));
    let token = expect(&mut world, "one");
    assert_eq!(members(&mut world, "s").len(), 3, "an agent returns with its node");

    world.apply(SystemCommand::Swarm(SwarmChange::StepDown(one.0, token)));
    expect(&mut world, "two");
    world.apply(liveness(two, Some(15_000)));
    let current = expect(&mut world, "one");
    world.apply(liveness(two, None));
    world.apply(SystemCommand::Swarm(SwarmChange::StepDown(one.0, token)));
    assert_eq!(leader(&world), Some(("one".to_owned(), current)), "a late step-down is fenced");

    world.apply(change(false, "s", &["one"]));
    expect(&mut world, "two");
    let two = register(&mut world, worker("two"), &["s"]);
    expect(&mut world, "two");
    world.apply(retire(two, "deregistered"));
    assert_eq!(leader(&world), None);
    let node = world.start(N2, 2);
    register(&mut world, agent("hosted", N2, node, &["work"]), &["s"]);
    expect(&mut world, "hosted");

    let reset = GenerationReset {
        members: vec![member(1)],
        max_node_id: N2,
        reason: "restored".to_owned(),
        feature_level: FEATURE_LEVEL_SUPPORTED,
    };
    let restored = world.ledger.clone().reset_generation(world.ledger.index(), &reset);
    assert!(restored.swarm_leader("default", "s").is_none());
}

#[test]
fn drained_node_leads_only_if_no_other_can() {
    let mut world = World::with_node();
    world.apply(SystemCommand::SeedMembers(vec![member(1), member(2)]));
    let node = world.start(N2, 1);
    register(&mut world, agent("drained", N2, node, &["work"]), &["s"]);
    let before = leader(&world);
    assert_eq!(
        world.outcome(SystemCommand::Cluster(ClusterCommand::Drain(N2, true))),
        Outcome::Done
    );
    assert_eq!(leader(&world), before);
    register(&mut world, agent("other", N1, Incarnation(1), &["work"]), &["s"]);
    assert_eq!(leader(&world).expect("a leader").0, "other");
}

#[test]
fn random_changes_keep_one_live_leader_with_growing_tokens() {
    let (mut world, mut rng) = (World::with_node(), Rng::new(7));
    let (mut ids, mut last) = (BTreeMap::new(), None::<(Id, Token)>);
    for _step in 0..3_000 {
        let name = format!("w{}", rng.below(100));
        let id = ids.get(&name).copied().unwrap_or_default();
        let command = match rng.below(8) {
            0 | 1 => registration(worker(&name), &["s"][..usize::from(rng.below(20) == 0)]),
            2 => change(rng.below(20) == 0, "s", &[&name]),
            3 => change(false, "s", &[&name]),
            4 => retire(id, ["deregistered", "crashed"][usize::from(rng.below(2) == 0)]),
            5 => SystemCommand::Swarm(SwarmChange::StepDown(id.0, Token(u64::MAX))),
            _ => liveness(id, (rng.below(2) == 0).then_some(1)),
        };
        if let Outcome::Registered(agent, incarnation) = world.outcome(command) {
            ids.insert(name, (agent, incarnation));
        }
        let ledger = &world.ledger;
        let up = ledger.agents().filter(|one| one.is_active() && one.options.swarms.contains("s"));
        let up: Vec<Id> = up.map(|one| (one.id, one.incarnation)).collect();
        let Some(leader) = ledger.swarm_leader("default", "s") else {
            assert_eq!(up, [], "a swarm with a live member has a leader");
            continue;
        };
        let now = ((leader.agent, leader.incarnation), leader.token);
        assert!(up.contains(&now.0) && last.is_none_or(|last| last == now || last.1 < now.1));
        last = Some(now);
    }
    assert!(last.is_some());
    world.restart();
    assert_eq!(world.ledger.digest(), world.ledger.recompute_digest());
}
