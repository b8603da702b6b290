//! Crashes, upgrades and trust checks of hosted agents.

use std::collections::BTreeSet;

use quorate_ledger::{Activate, Offer, SystemCommand};
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::plugin::{Manifest, Publisher, PublisherKey, RegistryChange};
use quorate_types::progress::{AgentUpdate, Progress};
use quorate_types::rollout::Plan;

use super::*;
use crate::io::{RestartRule, Supervisor, WorkFailure};

fn version(name: &str) -> Digest {
    Digest::of(name.as_bytes())
}

fn activate(name: &str) -> SystemCommand {
    activate_in("agent:echo", name)
}

fn activate_in(slot: &str, name: &str) -> SystemCommand {
    let activate = Activate {
        slot: slot.to_owned(),
        name: name.to_owned(),
        digest: version(name),
        world: "quorate:agent/agent@0.1.0".to_owned(),
        config: Bytes::new(),
        rules: Default::default(),
    };
    let plan = Plan { soak_ms: 0, ..Plan::default() };
    SystemCommand::OfferPolicy(Offer { activate, plan, origin: None })
}

fn crash() -> Result<Payload, WorkFailure> {
    Err(WorkFailure { crashed: true, ..WorkFailure::retryable("unreachable".to_owned()) })
}

impl Harness {
    fn slot_status(&mut self) -> String {
        let node = self.ask(op::node_status());
        node.policies["agent:echo"].clone()
    }

    fn version_for(&self, capability: &str) -> Digest {
        let versions = self.kernel.subsystems.agents.hosted.versions();
        versions.for_capability(&self.kernel.state.config, 0, Some(&capability.to_owned()))
    }

    /// Each agent's incarnation and retirement reason in the ledger.
    fn incarnations(&self) -> Vec<(u64, Option<String>)> {
        let agents = (1..).map_while(|id| self.ledger().agent(AgentId(id)));
        let incarnation = |agent: &quorate_ledger::Agent| {
            (agent.incarnation.0, agent.retired.as_ref().map(|retired| retired.reason.clone()))
        };
        agents.map(incarnation).collect()
    }
}

#[test]
fn running_work_keeps_its_version_after_upgrade() {
    let mut env = Harness::with_agents(&["echo"]);
    env.submit("echo");
    env.apply(activate("second"));
    assert_eq!(env.prepared, 1, "the version is compiled before it gets work");
    env.submit("echo");
    let versions: Vec<Digest> = env.work.iter().map(|(_work, order)| order.version).collect();
    assert_eq!(versions, [Digest::default(), version("second")]);
    assert!(
        env.incarnations().iter().all(|(incarnation, ended)| (*incarnation, ended) == (1, &None))
    );
}

#[test]
fn version_of_a_plugin_is_reported_only_from_its_feature_level() {
    let mut env = Harness::with_empty_log(ShardLayout::ONE, &[("default", "echo")], &[NODE]);
    env.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_SAFE_RUNS - 1));
    env.lead(true);
    let profile = |env: &Harness| env.ledger().agent(AgentId(1)).unwrap().profile.clone();

    env.apply(activate("second"));
    env.advance(2 * SECOND);
    assert_eq!(profile(&env), AgentProfile::default());

    env.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_SAFE_RUNS));
    env.advance(2 * SECOND);
    assert_eq!(profile(&env).version, Some(version("second").short()));
    assert_eq!(profile(&env).failing, Some(BTreeSet::new()));

    env.apply(activate("third"));
    assert_eq!(profile(&env).version, Some(version("third").short()));
    assert_eq!(env.incarnations(), [(1, None)]);
}

#[test]
fn prepared_component_applies_only_to_its_slot() {
    let mut env = Harness::with_agents(&["echo", "dig"]);
    env.apply(activate_in("agent:dig", "second"));
    env.prepare_error = Some(PreparationError::NotReady("it calls itself `dig`".to_owned()));
    env.apply(activate("second"));
    env.submit("dig");
    env.submit("echo");
    let versions: Vec<Digest> = env.work.iter().map(|(_work, order)| order.version).collect();
    assert_eq!(versions, [version("second"), Digest::default()]);
}

#[test]
fn missing_version_is_refetched_while_old_one_runs() {
    let mut env = Harness::with_agents(&["echo"]);
    env.prepare_error = Some(PreparationError::Absent("no peer has it".to_owned()));
    env.apply(activate("second"));
    env.submit("echo");
    assert_eq!(env.work[0].1.version, Digest::default());
    assert!(env.slot_status().contains("being fetched"), "{}", env.slot_status());
    env.advance(Duration::from_secs(5));
    assert!((3..6).contains(&env.prepared), "{} times in five seconds", env.prepared);
    env.prepare_error = None;
    env.advance(Duration::from_secs(8));
    env.submit("echo");
    assert_eq!(env.work[1].1.version, version("second"));
    assert_eq!(env.slot_status(), "ready");
}

#[test]
fn consecutive_crashes_restart_agent() {
    let mut env = Harness::with_agents(&["echo"]);
    let mut last = TaskId(0);
    for _crash in 0..5 {
        assert_eq!(env.incarnations(), [(1, None)]);
        last = env.submit("echo");
        env.finish_all(&crash());
    }
    assert!(
        env.incarnations()[0].1.as_ref().is_some_and(|why| why.contains("it comes back in 1 s"))
    );
    env.advance(Duration::from_millis(1_500));
    assert_eq!(env.incarnations(), [(2, None)]);
    while !env.work.is_empty() {
        assert!(env.work.iter().all(|(_work, order)| order.incarnation == Incarnation(2)));
        env.finish_all(&Ok(Payload::default()));
    }
    assert_eq!(env.state(last), TaskState::Completed);
}

#[test]
fn one_task_or_caller_cannot_restart_agent() {
    let mut env = Harness::with_agents(&["echo"]);
    let retry = quorate_types::Retry { attempts_max: 10, ..quorate_types::Retry::default() };
    let bad = env.submit_spec(TaskSpec { retry, ..task("echo") });
    while env.state(bad) != TaskState::DeadLetter {
        env.finish_all(&crash());
        env.advance(Duration::from_millis(100));
    }
    for number in 0..10 {
        env.feed(Input::Call { id: CallId(number), spec: Box::new(call("echo")) });
        env.finish_all(&crash());
    }
    assert_eq!(env.incarnations(), [(1, None)]);
}

#[test]
fn success_resets_crash_count() {
    let mut env = Harness::with_agents(&["echo"]);
    for round in 0..20 {
        env.submit("echo");
        env.finish_all(&if round % 4 == 3 { Ok(Payload::default()) } else { crash() });
    }
    assert_eq!(env.incarnations(), [(1, None)]);
}

#[test]
fn grouped_agents_register_in_order() {
    let mut env = Harness::with_members(&[("default", "echo"), ("default", "sing")], &[NODE]);
    let rule = RestartRule::Rest;
    let ordered =
        Supervisor { agents: vec![1, 0], rule, crashes_max: 3, window: Duration::from_secs(10) };
    env.kernel.subsystems.agents.hosted.set_supervisor(2, ordered);
    env.lead(true);
    let names: Vec<_> = env.ledger().agents().map(|agent| agent.spec.name.clone()).collect();
    assert_eq!(names, ["sing-agent", "echo-agent"], "in registration order");
}

#[test]
fn agent_returns_within_seconds_of_a_long_series_of_crashes() {
    let mut env = Harness::with_agents(&["echo"]);
    let rule = RestartRule::One;
    let strict =
        Supervisor { agents: vec![0], rule, crashes_max: 1, window: Duration::from_secs(10) };
    env.kernel.subsystems.agents.hosted.set_supervisor(1, strict);
    let crash_once = |env: &mut Harness| {
        env.submit("echo");
        env.finish_all(&crash());
    };

    for restarts in 1..=6 {
        crash_once(&mut env);
        env.advance(Duration::from_secs(5));
        assert_eq!(env.incarnations(), [(restarts + 1, None)]);
    }

    crash_once(&mut env);
    let (_incarnation, ended) = env.incarnations().remove(0);
    assert!(ended.is_some_and(|why| why.contains("unreachable") && why.contains("in 4 s")));
    env.apply(activate("fixed"));
    assert_eq!(env.incarnations(), [(8, None)], "a new version ends the pause");
}

#[test]
fn unsigned_agent_never_registers() {
    let mut env = Harness::with_members(&[("default", "echo")], &[NODE]);
    env.kernel.state.config.agents[0].signature = SignatureStatus::Missing;
    env.lead(true);
    env.advance(Duration::from_secs(10));
    assert_eq!(env.incarnations(), []);
    env.kernel.state.config.agents[0].signature = SignatureStatus::NotRequired;
    env.advance(Duration::from_secs(3));
    assert_eq!(env.incarnations(), [(1, None)], "it starts once no signature is required");
}

#[test]
fn signed_agent_registers_once_publisher_is_trusted() {
    let key = PublisherKey::new([7; 32]);
    let manifest = Manifest {
        name: "echo".to_owned(),
        version: "1.0.0".parse().expect("a version"),
        world: "agent".to_owned(),
        grants: BTreeSet::new(),
        publisher: key,
    };
    let mut env = Harness::with_members(&[("default", "echo")], &[NODE]);
    env.kernel.state.config.agents[0].signature = SignatureStatus::Signed(Box::new(manifest));
    env.lead(true);
    env.advance(Duration::from_secs(10));
    assert_eq!(env.incarnations(), [], "the publisher is unknown");
    let audit = env.ledger().audit(10);
    let denied: Vec<_> = audit.iter().filter(|line| line.denied.is_some()).collect();
    assert!(denied.len() == 1 && denied[0].subject.starts_with("echo-agent at node"), "{audit:?}");
    let publisher = Publisher { key, name: "acme".to_owned(), grants: BTreeSet::new() };
    env.apply(SystemCommand::ChangeRegistry(RegistryChange::Trust(publisher)));
    env.advance(Duration::from_secs(3));
    assert_eq!(env.incarnations(), [(1, None)]);
}

#[test]
fn reply_chunks_and_task_progress_are_reported() {
    let mut env = Harness::with_agents(&["echo"]);
    env.feed(Input::Call { id: CallId(1), spec: Box::new(call("echo")) });
    let (work, _order) = env.work.pop().expect("the call began");
    env.feed(Input::WorkUpdate(work, AgentUpdate::Chunk("one, ".into())));
    env.feed(Input::WorkEnded(work, Ok(Payload::Inline("two".into()))));
    let parts = env.events.iter().filter_map(|event| match event {
        Ok(CallEvent::Chunk(part)) => Some(part.clone()),
        _ => None,
    });
    assert_eq!(parts.collect::<Vec<_>>().concat(), b"one, two");
    assert!(matches!(env.events.last(), Some(Ok(CallEvent::Done { .. }))), "{:?}", env.events);

    let task = env.submit("echo");
    assert_eq!(env.reply(Request::Progress(task)), Reply::Progress(None));
    let progress = Progress { done_ppm: 250_000, note: "reading".to_owned() };
    let (work, _order) = env.work.pop().expect("the task began");
    env.feed(Input::WorkUpdate(work, AgentUpdate::Progress(progress.clone())));
    assert_eq!(env.reply(Request::Progress(task)), Reply::Progress(Some(progress)));
}

#[test]
fn crashes_of_retired_incarnation_are_ignored() {
    let mut env = Harness::with_agents(&["echo"]);
    for number in 0..8 {
        let spec = CallSpec { trace: TraceId(number.into()), ..call("echo") };
        env.feed(Input::Call { id: CallId(number), spec: Box::new(spec) });
    }
    assert_eq!(env.work.len(), 8, "calls beyond the slots are queued");
    env.finish_all(&crash());
    assert!(
        env.incarnations()[0].1.as_ref().is_some_and(|why| why.contains("it comes back in 1 s"))
    );
    env.advance(Duration::from_millis(1_500));
    assert_eq!(env.incarnations(), [(2, None)], "eight crashes at once are one restart");
}

#[test]
fn agent_awaiting_version_registers_after_rollback() {
    let mut env = Harness::with_agents(&["echo"]);
    env.apply(activate("second"));
    env.prepare_error = Some(PreparationError::NotReady("it does not compile here".to_owned()));
    env.apply(activate("third"));
    env.apply(node_down());
    env.advance(Duration::from_secs(1));
    assert!(env.incarnations()[0].1.is_some(), "the agent waits for the logged version");
    env.apply(activate("second"));
    assert_eq!(env.incarnations(), [(2, None)]);
    env.steps = 0;
    env.advance(Duration::from_secs(200));
    assert!(env.steps < 3_000, "{} steps for an obsolete fetch", env.steps);
}

#[test]
fn stale_timer_does_not_register_agent_twice() {
    let mut env = Harness::with_agents(&["echo"]);
    for _crash in 0..5 {
        env.submit("echo");
        env.finish_all(&crash());
    }
    env.apply(activate("fixed"));
    assert_eq!(env.incarnations(), [(2, None)], "a new version ends the pause");
    env.advance(Duration::from_secs(5));
    assert_eq!(env.incarnations(), [(2, None)]);
}

#[test]
fn capability_change_keeps_incarnation_and_running_work() {
    let mut env = Harness::with_agents(&["echo"]);
    let echoed = env.submit("echo");
    env.extra_capability = Some("whisper".to_owned());
    env.apply(activate("second"));
    assert_eq!(env.incarnations(), [(1, None)], "the incarnation is unchanged");
    let whispered = env.submit("whisper");
    assert_eq!([echoed, whispered].map(|task| env.state(task)), [TaskState::Leased; 2]);
    let versions: Vec<Digest> = env.work.iter().map(|(_work, order)| order.version).collect();
    assert_eq!(versions, [Digest::default(), version("second")], "running work keeps its version");

    env.finish_all(&Ok(Payload::Inline(Bytes::new())));
    assert_eq!([echoed, whispered].map(|task| env.state(task)), [TaskState::Completed; 2]);

    let whispered = env.submit("whisper");
    env.extra_capability = None;
    env.apply(activate("third"));
    assert_eq!(env.incarnations(), [(1, None)], "losing a capability keeps the incarnation too");
    assert_eq!(
        [env.submit("whisper"), whispered].map(|task| env.state(task)),
        [TaskState::Queued, TaskState::Leased]
    );
    let by = |capability: &str| env.version_for(capability);
    assert_eq!([by("whisper"), by("echo")], [version("second"), version("third")]);
    env.apply(activate("fourth"));
    let by = |capability: &str| env.version_for(capability);
    assert_eq!([by("whisper"), by("echo")], [version("second"), version("fourth")]);
    env.finish_all(&Ok(Payload::Inline(Bytes::new())));
    assert_eq!(env.state(whispered), TaskState::Completed);
}

#[test]
fn fixed_capabilities_survive_upgrade() {
    let mut env = Harness::with_agents(&["echo"]);
    env.kernel.state.config.agents[0].fixed_capabilities = true;
    env.extra_capability = Some("whisper".to_owned());
    env.apply(activate("second"));
    assert_eq!(env.incarnations(), [(1, None)]);
    let whispered = env.submit("whisper");
    assert_eq!(env.state(whispered), TaskState::Queued);
}

#[test]
fn evicted_version_is_prepared_again() {
    let mut env = Harness::with_agents(&["echo"]);
    for name in ["first", "second", "third", "fourth"] {
        env.apply(activate(name));
    }
    env.apply(activate("first"));
    assert_eq!(env.prepared, 5);
    env.submit("echo");
    assert_eq!(env.work[0].1.version, version("first"));
}
