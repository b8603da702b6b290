//! The agent registry in the ledger: the cost of a registration, and of lookups by id and by
//! capability. Each lookup is timed alone, so every figure includes one reading of the clock.

use std::hint::black_box;
use std::time::Instant;

use quorate_ledger::{Adoptions, AgentFeed, Command, Ledger, NodeUp, SystemCommand, Tag};
use quorate_types::rng::Rng;
use quorate_types::{AgentId, AgentSpec, Faults, Incarnation, Index, NodeId, Time};

use crate::cluster::args::runs_once;
use crate::cluster::percentile::percentile;
use crate::cluster::table::{Table, note};

const NODE: NodeId = NodeId(1);

fn apply(ledger: &mut Ledger, command: impl Into<Command>) {
    let index = Index(ledger.index().0 + 1);
    ledger.apply(index, &command.into().encode(Time(1))).unwrap();
}

/// Registers agents one by one, with the work that a leader does after each entry. Each capability
/// matches a tenth of the agents. Also returns the time of each registration, in nanoseconds.
fn register(agents: u64) -> (Ledger, Vec<u64>) {
    let mut ledger = Ledger::new(&Faults::none());
    let up = NodeUp { node: NODE, name: "one".to_owned(), api: None, shards: 1, boot: 1 };
    apply(&mut ledger, SystemCommand::NodeUp(up));
    let (mut feed, mut adoptions) = (AgentFeed::default(), Adoptions::default());
    let mut number = 0_u64;
    let times = time(agents, || {
        let spec = AgentSpec {
            namespace: "default".to_owned(),
            name: format!("agent-{number}"),
            node: NODE,
            node_incarnation: Incarnation(1),
            capabilities: vec![format!("a{}", number % 10), format!("b{}", number / 10 % 10)]
                .into(),
            slots: 1,
            hosted: true,
        };
        number += 1;
        apply(&mut ledger, SystemCommand::RegisterAgent(spec));
        assert_eq!(feed.poll(&ledger).len(), 1);
        adoptions.poll(&ledger, &ledger).into_iter().for_each(|entry| apply(&mut ledger, entry));
    });
    (ledger, times)
}

/// Returns the time of each of `count` operations in nanoseconds, sorted.
fn time(count: u64, mut operation: impl FnMut()) -> Vec<u64> {
    let timed = |_nth| {
        let started = Instant::now();
        operation();
        u64::try_from(started.elapsed().as_nanos()).unwrap()
    };
    let mut times: Vec<_> = (0..count).map(timed).collect();
    times.sort_unstable();
    times
}

pub(crate) fn run() {
    let (sizes, rounds) =
        if runs_once() { (vec![60], 10) } else { (vec![60, 1_000, 10_000], 20_000) };
    let headers = ["operation", "agents", "p50 µs", "p99 µs", "per second"];
    let table = Table::start("agents-lookup", &headers);
    let names = |prefix: &str| (0..10).map(|nth| format!("{prefix}{nth}")).collect::<Vec<_>>();
    let (first, second) = (names("a"), names("b"));
    for agents in sizes {
        let row = |operation: &str, times: &[u64]| {
            let us = |percent| percentile(times, percent).unwrap() as f64 / 1e3;
            let rate = 1e9 * times.len() as f64 / times.iter().sum::<u64>() as f64;
            table.row([operation.into(), agents.into(), us(50).into(), us(99).into(), rate.into()]);
        };
        let (ledger, registrations) = register(agents);
        row("register and adopt", &registrations);
        let mut rng = Rng::new(7);
        let by_id =
            || _ = black_box(ledger.agent(AgentId(1 + rng.below(agents))).unwrap().spec.slots);
        row("by id", &time(10 * rounds, by_id));
        let mut find = |capabilities: &[&Vec<String>]| {
            time(rounds, || {
                let any =
                    capabilities.iter().map(|names| &names[usize::try_from(rng.below(6)).unwrap()]);
                let tags = any.map(|name| Tag::Capability(name)).chain([Tag::Namespace("default")]);
                let found = ledger.find_agents(&tags.collect::<Vec<_>>());
                let slots: u64 = found.map(|agent| u64::from(agent.spec.slots)).sum();
                let expected =
                    if capabilities.len() == 1 { agents / 10 } else { agents.div_ceil(100) };
                assert_eq!(black_box(slots), expected);
            })
        };
        row("one capability (10 %)", &find(&[&first]));
        row("two capabilities (1 %)", &find(&[&first, &second]));
    }
    note("");
}
