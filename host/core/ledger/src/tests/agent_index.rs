//! The agent index, the change feeds and the index of named queues, checked against scans.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use imbl::OrdMap;
use quorate_types::agent::{AgentOptions, AgentQuery, LivenessChange, Registration};
use quorate_types::rng::Rng;
use quorate_types::{AgentId, AgentSpec, Incarnation, Index, RequestError, TaskSpec};

use super::fixture::*;
use crate::feature_level::{FEATURE_LEVEL_FAILURE_HANDLING, FEATURE_LEVEL_WORKERS};
use crate::feeds::catch_up;
use crate::{
    Adoptions, Agent, AgentFeed, Command, Ledger, RetireAgent, ShardCommand, SystemCommand, Tag,
};

fn serving(spec: AgentSpec, queues: &[&str]) -> SystemCommand {
    let queues = queues.iter().map(|name| (*name).to_owned()).collect();
    let options = AgentOptions { queues, ..AgentOptions::default() };
    SystemCommand::Register(Registration { options, ..spec.into() })
}

fn has(agent: &Agent, tag: Tag<'_>) -> bool {
    match tag {
        Tag::Registered => true,
        Tag::Active => agent.is_active(),
        Tag::Hosted => agent.spec.hosted,
        Tag::External => !agent.spec.hosted,
        Tag::Callable => agent.takes_calls(),
        Tag::AnyQueue => agent.options.queues.is_empty(),
        Tag::Node(node) => agent.spec.node == node,
        Tag::Namespace(name) => agent.spec.namespace == name,
        Tag::Capability(name) => agent.spec.capabilities.names().iter().any(|one| one == name),
        Tag::Queue(name) => agent.options.queues.contains(name),
        Tag::Version(version) => agent.profile.version.as_deref() == Some(version),
    }
}

fn random_command(rng: &mut Rng, ledger: &Ledger) -> SystemCommand {
    let known = ledger.agent(AgentId(1 + rng.below(300)));
    match (rng.below(10), known.map(|agent| (agent.id, agent.incarnation))) {
        (0, Some((agent, incarnation))) => {
            SystemCommand::RetireAgent(RetireAgent { agent, incarnation, reason: "left".into() })
        }
        (1 | 2, Some((agent, incarnation))) => {
            let silent_ms = (rng.below(2) == 0).then_some(0);
            SystemCommand::SetLiveness(vec![LivenessChange { agent, incarnation, silent_ms }])
        }
        (3, _) if rng.below(10) == 0 => SystemCommand::RemoveAgents { absent_ms: 0 },
        _ => {
            let mut some = |names: &[&str]| -> Vec<String> {
                names.iter().filter(|_| rng.below(2) == 0).map(|name| (*name).to_owned()).collect()
            };
            let (capabilities, queues) = (some(&["a", "b", "c"]), some(&["q", "r"]));
            let spec = AgentSpec {
                namespace: if rng.below(4) == 0 { "other" } else { "default" }.to_owned(),
                capabilities: capabilities.into(),
                hosted: rng.below(2) == 0,
                ..worker(&format!("w{}", rng.below(300)))
            };
            let (calls, queues) = (rng.below(2) == 0, queues.into_iter().collect());
            let options = AgentOptions { calls, queues, ..AgentOptions::default() };
            let standby_for = (rng.below(8) == 0).then(|| format!("w{}", rng.below(300)));
            SystemCommand::Register(Registration { standby_for, options, ..spec.into() })
        }
    }
}

#[test]
fn index_feed_and_adoptions_agree_with_scans_on_a_random_history() {
    let queries: [&[Tag<'_>]; 8] = [
        &[],
        &[Tag::Capability("a")],
        &[Tag::Capability("a"), Tag::Capability("c"), Tag::Namespace("default"), Tag::Active],
        &[Tag::Capability("a"), Tag::Capability("missing")],
        &[Tag::Callable, Tag::External],
        &[Tag::Queue("q"), Tag::Namespace("other")],
        &[Tag::AnyQueue, Tag::Hosted],
        &[Tag::Node(N1), Tag::Registered],
    ];
    let (mut world, mut rng) = (World::with_node(), Rng::new(3));
    let (mut feed, mut adoptions) = (AgentFeed::default(), Adoptions::default());
    let mut copy = BTreeMap::new();
    for step in 0..800 {
        world.apply(random_command(&mut rng, &world.ledger));
        if step % 100 == 99 {
            world.restart();
        }
        if rng.below(3) > 0 {
            continue;
        }
        let records = world.ledger.system.agents().records();
        for tags in queries {
            let scanned = records.values().filter(|agent| agent.retired.is_none());
            let scanned = scanned.filter(|agent| tags.iter().all(|tag| has(agent, *tag)));
            let found = world.ledger.find_agents(tags).map(|agent| agent.id);
            assert!(found.eq(scanned.map(|agent| agent.id)), "{tags:?} at step {step}");
        }
        for change in feed.poll(&world.ledger) {
            assert_ne!(change.before, change.after);
            assert_eq!(change.before, copy.remove(&change.id));
            copy.extend(change.after.map(|after| (change.id, after)));
        }
        assert!(copy.iter().eq(records.iter()), "the feed missed a change at step {step}");
        let pending = adoptions.poll(&world.ledger, &world.ledger);
        assert_eq!(pending, world.pending_adoptions());
        if rng.below(2) == 0 {
            world.adopt();
        }
    }
    assert!(world.ledger.find_agents(&[]).count() > 128, "the history spans several words");
}

#[test]
fn ten_thousand_agents_register_and_are_paged_without_gaps() {
    let mut world = World::with_node();
    let mut feed = AgentFeed::default();
    for number in 0..10_000_u64 {
        let capabilities = [format!("a{}", number % 10), format!("b{}", number / 10 % 10)];
        let capabilities = capabilities.each_ref().map(String::as_str);
        let spec = agent(&format!("w{number}"), N1, Incarnation(1), &capabilities);
        // Bypass the fixture, which recomputes the digest after each entry.
        let entry = Command::from(registration(spec)).encode(world.now);
        world.ledger.apply(Index(100 + number), &entry).expect("a valid entry");
        assert_eq!(feed.poll(&world.ledger).len(), 1);
    }
    let views = world.views();
    for (capabilities, limit, count) in [(&["a3", "b7"][..], 7, 100), (&["a3"], 250, 1000)] {
        let capabilities = capabilities.iter().map(|name| (*name).to_owned()).collect();
        let mut query = AgentQuery { capabilities, limit: Some(limit), ..AgentQuery::default() };
        let mut ids = Vec::new();
        loop {
            let page = views.agent_page(&query);
            assert!(
                page.agents.iter().all(|one| one
                    .agent
                    .spec
                    .capabilities
                    .covers(&query.capabilities))
            );
            assert!((1..=limit as usize).contains(&page.agents.len()));
            ids.extend(page.agents.iter().map(|one| one.agent.id));
            let Some(cursor) = page.cursor else { break };
            query.after = Some(cursor);
        }
        assert!(ids.is_sorted_by(|left, right| left < right));
        assert_eq!(ids.len(), count);
    }
    let beyond = AgentQuery { after: Some(AgentId(u64::MAX)), ..AgentQuery::default() };
    assert_eq!(views.agent_page(&beyond).agents, []);
}

#[test]
fn feed_compares_only_the_neighbours_of_a_change() {
    #[derive(Clone)]
    struct Counted<'a>(u8, &'a Cell<usize>);

    impl PartialEq for Counted<'_> {
        fn eq(&self, other: &Self) -> bool {
            self.1.set(self.1.get() + 1);
            self.0 == other.0
        }
    }

    let comparisons = Cell::new(0);
    let (mut seen, mut table) = (OrdMap::new(), OrdMap::new());
    let changes = (0..10_000).map(|id| (id, 0)).chain([(0, 1), (5_000, 1), (9_999, 1)]);
    for (id, value) in changes {
        table.insert(AgentId(id), Counted(value, &comparisons));
        assert_eq!(catch_up(&mut seen, &table, |id, _before, _after| id), [AgentId(id)]);
        assert!(comparisons.take() <= 64, "for agent {id}");
    }
}

#[test]
fn tasks_are_found_by_queue_through_delays_leases_and_snapshots() {
    let mut world = World::with_node();
    world.apply(serving(worker("named"), &["a", "unused"]));
    world.adopt();
    let queued = |queue: &str| TaskSpec { queue: queue.to_owned(), ..task(&["work"]) };
    let other = world.submit(queued("b"));
    let first = world.submit(queued("a"));
    let not_before = Some(world.now + Duration::from_secs(1));
    let delayed = world.submit(TaskSpec { not_before, ..queued("a") });
    let wanted = queued("a").requirements();
    let ready = |world: &World, queue| -> Vec<_> {
        world.ledger.ready_in(&wanted, queue, world.now).map(|task| task.id).collect()
    };
    assert_eq!((ready(&world, Some("a")), ready(&world, None)), (vec![first], vec![other, first]));
    assert_eq!(world.ledger.named_queues(&wanted, &world.ledger), ["a"]);
    let waits = world.views().explain(other).and_then(|why| why.waits).expect("a reason");
    assert!(waits.contains("serves queue `b`"), "{waits}");

    world.wait(Duration::from_secs(1)).apply(ShardCommand::Sweep);
    world.restart();
    world.assign(first, (AgentId(1), Incarnation(1)));
    let named = world.ledger.agent(AgentId(1)).expect("registered");
    let next: Vec<_> = world.ledger.first_ready_for(named, world.now).map(|task| task.id).collect();
    assert_eq!(next, [delayed]);
    world.apply(ShardCommand::Cancel(delayed));
    assert!(world.ledger.named_queues(&wanted, &world.ledger).is_empty());
    world.apply(ShardCommand::Cancel(other));
    assert!(world.ledger.shard.queues().named().is_empty());
}

#[test]
fn options_need_their_feature_level_and_are_validated() {
    let level = |queues: &[&str]| Command::from(serving(worker("w"), queues)).level();
    assert_eq!(
        (level(&[]), level(&["a"])),
        (FEATURE_LEVEL_FAILURE_HANDLING, FEATURE_LEVEL_WORKERS)
    );
    let many: BTreeSet<String> = (0..65).map(|number| format!("q{number}")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    for queues in [&[""][..], &many[..]] {
        let error = World::with_node().refusal(serving(worker("w"), queues));
        assert!(matches!(&error, RequestError::Invalid(why) if why.contains("queue")), "{error}");
    }
}
