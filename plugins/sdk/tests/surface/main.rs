//! The released public surface of the plugin SDK, as code that must keep compiling.
//!
//! `tests/fixtures/surface/README.md` in the repository root describes how to extend it.

#![allow(unused_macros, reason = "the macros are shared with the client's record")]

#[macro_use]
#[path = "../../../../tests/fixtures/surface/macros.rs"]
mod macros;

mod decisions;
mod routing;
mod sessions;

use std::error::Error;
use std::fmt::Debug;

use quorate_sdk::agent::{
    self, Agent, calls, clock, gossip, http, keys, log, output, random, registry, swarms,
};
use quorate_sdk::agent::{council, locks, membership, messages, tasks};
use quorate_sdk::balancer::{self, Balancer, Columns};
use quorate_sdk::leadership;
use quorate_sdk::workflow::{self, journal};
use quorate_sdk::{
    Choices, Config, Fault, Outcome, Slot, Snapshot, SplitMix64, Tournament, choices, config,
    failure_handling, reward, splitmix, tournament,
};

fields! {
    Snapshot { schema: u32, applied: u64, body: Vec<u8> }
    SplitMix64 { state: u64 }
    agent::Work {
        kind: agent::Kind, id: String, attempt: u32, capability: String, content_type: String,
        input: agent::Payload, trace: String
    }
    agent::contract::Descriptor { name: String, capabilities: Vec<String> }
    balancer::contract::Descriptor { features: Vec<String>, max_batch: u32 }
    calls::Request {
        capability: String, content_type: String, body: Vec<u8>, within_ms: u32, idempotent: bool
    }
    http::Request {
        method: String, url: String, headers: Vec<(String, String)>, body: Vec<u8>, within_ms: u32
    }
    http::Response { status: u16, headers: Vec<(String, String)>, body: Vec<u8> }
    keys::Entry { value: Vec<u8>, revision: String }
}

variants! {
    Fault {
        Invalid { 0: String }, UnsupportedSchema { 0: u32 }, OverBudget {}, Unavailable { 0: u64 },
        Internal { 0: String }
    }
    Outcome { Ok {}, Error {}, Timeout {}, Refused {}, Unused {} }
    agent::Kind { Task {}, Call {} }
    agent::Payload { Inline { 0: Vec<u8> }, Blob { 0: (String, u64) } }
    keys::Expected { Anything {}, Absent {}, Unchanged { 0: String } }
    log::Level { Debug {}, Info {}, Warn {}, Error {} }
}

structs! {
    council::Decision { height: u64, value: Vec<u8>, key: String }
    council::Page { decisions: Vec<council::Decision>, after: u64 }
    leadership::Change { is_leader: bool, swarm: String, token: u64 }
    messages::Message {
        capability: Option<String>, content_type: String, body: Vec<u8>, timeout_ms: u32
    }
    tasks::Spec {
        capabilities: Vec<String>, input: tasks::Content, content_type: Option<String>,
        queue: Option<String>, priority: Option<u8>, delay_ms: Option<u64>,
        attempts_max: Option<u32>, run_timeout_ms: Option<u64>, heartbeat_timeout_ms: Option<u64>,
        idempotency_key: Option<String>, labels: Vec<(String, String)>
    }
    tasks::Task {
        id: String, state: tasks::State, attempts: u32, agent: Option<String>,
        output: Option<tasks::Content>, error: Option<String>
    }
}

enums! {
    tasks::Content { Inline { 0: Vec<u8> }, Blob { 0: (String, u64) } }
    tasks::State { Queued {}, Leased {}, Retrying {}, Completed {}, DeadLetter {}, Cancelled {} }
}

functions! {
    fn council::decisions(&str, u64, u32, u32) -> Result<council::Page, Fault>;
    fn council::propose(&str, &[u8], Option<&str>, u32) -> Result<council::Decision, Fault>;
    fn leadership::Change::of(&agent::Work) -> Option<leadership::Change>;
    fn locks::Lock::is_held(&locks::Lock) -> Result<bool, Fault>;
    fn locks::Lock::release(&locks::Lock) -> Result<(), Fault>;
    fn locks::Lock::token(&locks::Lock) -> u64;
    fn locks::acquire(&str, u32) -> Result<Option<locks::Lock>, Fault>;
    fn membership::join(&str) -> Result<(), Fault>;
    fn membership::leave(&str) -> Result<(), Fault>;
    fn messages::send(&str, &messages::Message) -> Result<(), Fault>;
    fn agent::Payload::from(tasks::Content) -> agent::Payload;
    fn tasks::Content::from(agent::Payload) -> tasks::Content;
    fn tasks::Spec::new(&str, Vec<u8>) -> tasks::Spec;
    fn tasks::cancel(&str) -> Result<(), Fault>;
    fn tasks::get(&str) -> Result<tasks::Task, Fault>;
    fn tasks::submit(&tasks::Spec) -> Result<String, Fault>;
    fn tasks::wait(&str, u32) -> Result<tasks::Task, Fault>;
}

structs! {
    journal::ChildOptions {
        content_type: Option<String>, queue: Option<String>, priority: Option<u8>,
        delay_ms: Option<u64>, attempts_max: Option<u32>, run_timeout_ms: Option<u64>,
        labels: Vec<(String, String)>, detached: bool
    }
    journal::Ended { name: String, outcome: journal::Outcome }
}

enums! {
    journal::Outcome { Succeeded { 0: Vec<u8> }, Failed { 0: String } }
}

type StepFunction = fn() -> Result<Vec<u8>, Fault>;

functions! {
    fn journal::ChildOptions::default() -> journal::ChildOptions;
    fn journal::Outcome::into_result(journal::Outcome) -> Result<Vec<u8>, Fault>;
    fn journal::all(&[String]) -> Result<Vec<journal::Outcome>, Fault>;
    fn journal::begin_step(&str) -> Result<Option<journal::Outcome>, Fault>;
    fn journal::end_step(&str, &journal::Outcome) -> Result<(), Fault>;
    fn journal::first(&[String]) -> Result<journal::Ended, Fault>;
    fn journal::is_cancelling() -> bool;
    fn journal::key(&str) -> Result<String, Fault>;
    fn journal::send_signal(&str, &str, &[u8]) -> Result<(), Fault>;
    fn journal::signal(&str, Option<u64>) -> Result<Option<Vec<u8>>, Fault>;
    fn journal::sleep(&str, u64) -> Result<(), Fault>;
    fn journal::spawn(&str, &str, &[u8], Option<&journal::ChildOptions>) -> Result<(), Fault>;
    fn journal::task_id(&str) -> Result<String, Fault>;
    fn workflow::step(&str, StepFunction) -> Result<Vec<u8>, Fault>;
}

const _: [&str; 2] = [leadership::STARTED, leadership::STOPPED];

structs! {
    failure_handling::Ejection { duration_ms: u32, probes: u32, successes: u32 }
    failure_handling::Failure {
        now_ms: u64, agent: u64, node: u64, work: failure_handling::Work,
        cause: failure_handling::Cause, attempt: u32, attempts_max: u32, left_ms: u32,
        repeatable: bool, probe: bool
    }
    failure_handling::HeartbeatStats {
        peer: failure_handling::Peer, silent_ms: u32, mean_ms: u32, deviation_ms: u32
    }
    failure_handling::Retry { after_ms: u32, elsewhere: bool }
    failure_handling::Successes { agent: u64, count: u32, probes: u32 }
    failure_handling::contract::Descriptor {
        name: String, state_schema: u32, reads_schemas: Vec<u32>
    }
    gossip::Entry { key: String, values: Vec<Vec<u8>>, clock: String }
    gossip::Page { entries: Vec<gossip::Entry>, cursor: Option<String> }
    registry::Entry {
        id: String, name: String, node: String, capabilities: Vec<String>, swarms: Vec<String>,
        hosted: bool, status: registry::Status
    }
    swarms::Failure { member: swarms::Member, reason: String }
    swarms::Leader { member: swarms::Member, token: u64, is_caller: bool }
    swarms::Member { id: String, name: String }
    swarms::Message {
        capability: Option<String>, content_type: String, body: Vec<u8>, timeout_ms: u32
    }
    swarms::Reply { member: swarms::Member, body: Vec<u8> }
    swarms::Report {
        delivered: u32, missing: Vec<swarms::Failure>, replies: Vec<swarms::Reply>,
        unanswered: Vec<swarms::Failure>
    }
}

enums! {
    failure_handling::Action {
        Retry { 0: failure_handling::Retry }, Requeue {}, Eject { 0: failure_handling::Ejection },
        Promote {}, Isolate { 0: u32 }, Wait { 0: u32 }, GiveUp {}
    }
    failure_handling::Cause { Error {}, Timeout {}, Refused {}, Crashed {}, Lost {} }
    failure_handling::Peer { Node {}, Agent {} }
    failure_handling::Work { Call {}, Task {} }
    gossip::Replace { Nothing {}, Seen { 0: String }, Everything {} }
    registry::Status { Up {}, Suspect {}, Down {}, Ejected {}, Standby {} }
}

traits! {
    [Clone + Debug]
        gossip::Entry, gossip::Page, gossip::Replace, registry::Entry, swarms::Failure,
        swarms::Leader, swarms::Member, swarms::Message, swarms::Reply, swarms::Report;
    [Copy + Debug + Eq]
        failure_handling::Action, failure_handling::Ejection, failure_handling::Failure,
        failure_handling::HeartbeatStats, failure_handling::Retry, failure_handling::Successes;
    [Copy + Debug + Ord]
        failure_handling::Cause, failure_handling::Peer, failure_handling::Work, registry::Status;
}

functions! {
    fn balancer::index_of(&[Slot], Slot) -> Option<usize>;
    fn failure_handling::backoff(u32, u32, u32) -> u32;
    fn failure_handling::is_over(&failure_handling::Failure) -> bool;
    fn failure_handling::phi(&failure_handling::HeartbeatStats, u32) -> u32;
    fn gossip::delete(&str, Option<&str>) -> Result<(), Fault>;
    fn gossip::find(&str, Option<&str>, u32) -> Result<gossip::Page, Fault>;
    fn gossip::get(&str) -> Result<Option<gossip::Entry>, Fault>;
    fn gossip::put(&str, &[u8], &gossip::Replace, Option<u64>) -> Result<Option<String>, Fault>;
    fn registry::find(&[String], Option<&str>, u32) -> Result<Vec<registry::Entry>, Fault>;
    fn registry::own_name() -> String;
    fn swarms::broadcast(&str, &swarms::Message) -> Result<swarms::Report, Fault>;
    fn swarms::call_agent(&str, &swarms::Message) -> Result<Vec<u8>, Fault>;
    fn swarms::call_leader(&str, &swarms::Message) -> Result<Vec<u8>, Fault>;
    fn swarms::gather(&str, &swarms::Message, Option<u32>) -> Result<swarms::Report, Fault>;
    fn swarms::get_leader(&str) -> Result<Option<swarms::Leader>, Fault>;
    fn swarms::members(&str) -> Result<Vec<swarms::Member>, Fault>;
}

traits! {
    [Clone + Debug]
        Choices, SplitMix64, agent::Payload, agent::Work, calls::Request, http::Request,
        http::Response, keys::Entry, keys::Expected;
    [Clone + Debug + Default] Tournament;
    [Clone + Debug + Eq] Snapshot;
    [Clone + Eq + Error] Fault;
    [Copy + Debug] Columns<'static>;
    [Copy + Debug + Ord] Outcome, agent::Kind, log::Level;
    [Debug + Default] Config;
}

functions! {
    fn Choices::open(&Config, u64, u64, Option<&Snapshot>) -> Result<Choices, Fault>;
    fn Choices::draw(&mut Choices, usize) -> &[usize];
    fn Choices::save(&Choices) -> Vec<u8>;
    fn Columns::column(Columns<'_>, usize) -> &[i64];
    fn Config::parse(&[u8], &[&str]) -> Result<Config, Fault>;
    fn Config::number(&Config, &str, u64, u64) -> Result<u64, Fault>;
    fn Config::small(&Config, &str, u32, u32) -> Result<u32, Fault>;
    fn SplitMix64::draw(&mut SplitMix64) -> u64;
    fn SplitMix64::below(&mut SplitMix64, u32) -> u32;
    fn Tournament::new(Vec<i64>) -> Tournament;
    fn Tournament::key(&Tournament, usize) -> i64;
    fn Tournament::set(&mut Tournament, usize, i64) -> ();
    fn Tournament::lowest(&Tournament) -> usize;
    fn agent::load(agent::Payload, usize) -> Result<Vec<u8>, Fault>;
    fn agent::load_blob(&str, usize) -> Result<Vec<u8>, Fault>;
    fn agent::read_blob(&str, &mut dyn FnMut(&[u8])) -> Result<(), Fault>;
    fn agent::reply(Vec<u8>) -> Result<agent::Payload, Fault>;
    fn calls::call(&calls::Request) -> Result<Vec<u8>, Fault>;
    fn clock::now_ms() -> u64;
    fn clock::sleep_ms(u64) -> ();
    fn http::send(&http::Request) -> Result<http::Response, Fault>;
    fn keys::get(&str) -> Result<Option<keys::Entry>, Fault>;
    fn keys::put(&str, &[u8], &keys::Expected) -> Result<Option<String>, Fault>;
    fn keys::delete(&str, &keys::Expected) -> Result<bool, Fault>;
    fn keys::find(&str, Option<&str>, u32) -> Result<Vec<String>, Fault>;
    fn log::write(log::Level, &str) -> ();
    fn output::write(&[u8]) -> Result<(), Fault>;
    fn output::progress(u32, &str) -> ();
    fn quorate_sdk::invalid(&str) -> Fault;
    fn random::draw() -> u64;
    fn reward::reward(u64, Outcome) -> Option<i32>;
    fn reward::learned(i32, i64) -> i32;
}

functions! {
    const fn SplitMix64::new(u64) -> SplitMix64;
}

aliases! {
    Slot = u32;
    agent::contract::Work = agent::Work;
    choices::Choices = Choices;
    config::Config = Config;
    splitmix::SplitMix64 = SplitMix64;
    tournament::Tournament = Tournament;
}

const _: usize = agent::INLINE_BYTES_MAX;
const _: u32 = balancer::BATCH_MAX;
const _: usize = balancer::SNAPSHOT_BYTES_MAX;
const _: usize = choices::CHOICES_MAX;
const _: u32 = failure_handling::CERTAIN_PPM;
const _: u32 = failure_handling::DURATION_MS_MAX;

/// Implements only the required items of each trait, so a new required item fails to compile.
struct Plugin;

impl Agent for Plugin {
    const NAME: &'static str = "agent";
    const CAPABILITIES: &'static [&'static str] = &["echo"];

    fn start() -> Self {
        Self
    }

    fn handle(&mut self, work: agent::Work) -> Result<agent::Payload, Fault> {
        Ok(work.input)
    }
}

impl Balancer for Plugin {
    const NAME: &'static str = "balancer";
    const STATE_SCHEMA: u32 = 3;
    const FEATURES: &'static [&'static str] = &[];

    fn open(_config: &Config, _seed: u64, _prior: Option<&Snapshot>) -> Result<Self, Fault> {
        Ok(Self)
    }

    fn slots(&self) -> &[Slot] {
        &[]
    }

    fn replace(&mut self, _slots: Vec<Slot>, _columns: Columns<'_>) {}

    fn patch(&mut self, _feature: usize, _index: usize, _value: i64) {}

    fn pick(&mut self, key: u64, _cost: u32) -> Option<Slot> {
        key.try_into().ok()
    }

    fn ended(&mut self, _index: usize, _latency_us: u64, _outcome: Outcome) {}

    fn save(&self) -> Vec<u8> {
        Vec::new()
    }
}

impl failure_handling::FailurePolicy for Plugin {
    const NAME: &'static str = "failure-handling";
    const STATE_SCHEMA: u32 = 5;
    const CONFIG_KEYS: &'static [&'static str] = &[];

    fn open(_config: &Config, _seed: u64, _prior: Option<&Snapshot>) -> Result<Self, Fault> {
        Ok(Self)
    }

    fn assess(&mut self, stats: &failure_handling::HeartbeatStats) -> u32 {
        stats.silent_ms
    }

    fn plan(&mut self, _failure: &failure_handling::Failure) -> Vec<failure_handling::Action> {
        vec![failure_handling::Action::GiveUp]
    }
}

// A scope for each export, because the macros define items with the same names.
// `export_balancer!` defines the same symbols as `export_routing!`, so the built-ins cover it.
const _: () = {
    quorate_sdk::export_agent!(Plugin);
};
const _: () = {
    quorate_sdk::export_failure_handler!(Plugin);
};

#[test]
fn provided_failure_policy_items_keep_their_defaults() {
    use failure_handling::{FailurePolicy, HeartbeatStats, Peer};
    let stats = HeartbeatStats { peer: Peer::Node, silent_ms: 7, mean_ms: 1, deviation_ms: 2 };
    assert_eq!(FailurePolicy::assess_all(&mut Plugin, &[stats]), [7]);
    FailurePolicy::succeeded(&mut Plugin, 0, &[]);
    assert_eq!(FailurePolicy::save(&Plugin), [0; 0]);
}

#[test]
fn provided_balancer_items_keep_their_defaults() {
    assert_eq!(<Plugin as Balancer>::READS_SCHEMAS, [3]);
    assert_eq!(<Plugin as Balancer>::PICKS_MAX, balancer::BATCH_MAX);
    assert_eq!(<Plugin as Balancer>::CONFIG_KEYS, [""; 0]);
    let mut picked = Vec::new();
    Plugin.pick_batch(7, 3, &mut picked);
    assert_eq!(picked, [7, 8, 9]);
}
