//! Hosted agents that crash, change their version, or are not trusted.

use std::collections::BTreeSet;

use quorate_ledger::{Activate, FEATURE_LEVEL_CAPABILITIES, FEATURE_LEVEL_LIBRARY, SystemCommand};
use quorate_types::plugin::{LibraryChange, Manifest, Publisher, PublisherKey};
use quorate_types::word::{Progress, Word};

use super::*;
use crate::io::WorkFault;
use crate::supervision::{RestartRule, Supervisor};

fn version(name: &str) -> Digest {
    Digest::of(name.as_bytes())
}

fn activate(name: &str) -> SystemCommand {
    activate_in("agent:echo", name)
}

fn activate_in(slot: &str, name: &str) -> SystemCommand {
    SystemCommand::ActivatePolicy(Activate {
        slot: slot.to_owned(),
        name: name.to_owned(),
        digest: version(name),
        world: "quorate:agent/agent@0.1.0".to_owned(),
        config: Bytes::new(),
    })
}

fn crash() -> Result<Payload, WorkFault> {
    Err(WorkFault { crashed: true, ..WorkFault::passing("unreachable".to_owned()) })
}

impl One {
    /// What the node says of the agent's slot.
    fn stand(&mut self) -> String {
        let Reply::Node(node) = self.reply(Request::NodeStatus) else { panic!("asked how it is") };
        node.policies["agent:echo"].clone()
    }

    /// Every piece of work in hand ends so.
    fn end_all(&mut self, result: &Result<Payload, WorkFault>) {
        for (work, _order) in std::mem::take(&mut self.work) {
            self.give(Input::WorkEnded(work, result.clone()));
        }
    }

    /// What the log says of the agents: their lives, and why they ended.
    fn lives(&self) -> Vec<(u64, Option<String>)> {
        let agents = (1..).map_while(|id| self.ledger().agent(AgentId(id)));
        let life = |agent: &quorate_ledger::Agent| {
            (agent.incarnation.0, agent.retired.as_ref().map(|retired| retired.reason.clone()))
        };
        agents.map(life).collect()
    }
}

#[test]
fn work_ends_with_the_version_that_began_it_and_the_next_begins_with_the_new_one() {
    let mut one = One::with_agents(&["echo"]);
    one.submit("echo");
    one.apply(activate("second"));
    assert_eq!(one.prepared, 1, "it is compiled before any work begins with it");
    one.submit("echo");
    let versions: Vec<Digest> = one.work.iter().map(|(_work, order)| order.version).collect();
    assert_eq!(versions, [Digest::default(), version("second")]);
    assert!(one.lives().iter().all(|(life, ended)| (*life, ended) == (1, &None)));
}

#[test]
fn a_component_that_was_compiled_for_one_agent_is_no_version_of_another() {
    let mut one = One::with_agents(&["echo", "dig"]);
    one.apply(activate_in("agent:dig", "second"));
    one.unprepared = Some(Unfit::NotReady("it calls itself `dig`".to_owned()));
    one.apply(activate("second"));
    one.submit("dig");
    one.submit("echo");
    let versions: Vec<Digest> = one.work.iter().map(|(_work, order)| order.version).collect();
    assert_eq!(versions, [version("second"), Digest::default()]);
}

#[test]
fn a_version_that_cannot_be_had_leaves_the_old_one_at_work_and_is_fetched_again() {
    let mut one = One::with_agents(&["echo"]);
    one.unprepared = Some(Unfit::Absent("no peer has it".to_owned()));
    one.apply(activate("second"));
    one.submit("echo");
    assert_eq!(one.work[0].1.version, Digest::default());
    assert!(one.stand().contains("being fetched"), "{}", one.stand());
    one.pass(Duration::from_secs(5));
    assert!((3..6).contains(&one.prepared), "{} times in five seconds", one.prepared);
    one.unprepared = None;
    one.pass(Duration::from_secs(8));
    one.submit("echo");
    assert_eq!(one.work[1].1.version, version("second"));
    assert_eq!(one.stand(), "ready");
}

#[test]
fn crashes_over_one_task_after_the_other_restart_an_agent_and_its_work_goes_on() {
    let mut one = One::with_agents(&["echo"]);
    let mut last = TaskId(0);
    for _crash in 0..5 {
        assert_eq!(one.lives(), [(1, None)]);
        last = one.submit("echo");
        one.end_all(&crash());
    }
    assert!(one.lives()[0].1.as_ref().is_some_and(|why| why.contains("it comes back in 1 s")));
    one.pass(Duration::from_millis(1_500));
    assert_eq!(one.lives(), [(2, None)]);
    while !one.work.is_empty() {
        assert!(one.work.iter().all(|(_work, order)| order.life == Incarnation(2)));
        one.end_all(&Ok(Payload::default()));
    }
    assert_eq!(one.state(last), TaskState::Completed);
}

#[test]
fn one_task_or_one_caller_takes_an_agent_from_nobody() {
    let mut one = One::with_agents(&["echo"]);
    let retry = quorate_types::Retry { attempts_max: 10, ..quorate_types::Retry::default() };
    let bad = one.submit_spec(TaskSpec { retry, ..task("echo") });
    while one.state(bad) != TaskState::DeadLetter {
        one.end_all(&crash());
        one.pass(Duration::from_millis(100));
    }
    for number in 0..10 {
        one.give(Input::Call { id: CallId(number), spec: Box::new(call("echo")) });
        one.end_all(&crash());
    }
    assert_eq!(one.lives(), [(1, None)]);
}

#[test]
fn good_work_between_crashes_keeps_an_agent_alive() {
    let mut one = One::with_agents(&["echo"]);
    for turn in 0..20 {
        one.submit("echo");
        one.end_all(&if turn % 4 == 3 { Ok(Payload::default()) } else { crash() });
    }
    assert_eq!(one.lives(), [(1, None)]);
}

#[test]
fn agents_of_a_group_begin_one_after_the_other() {
    let mut one = One::made(&[("default", "echo"), ("default", "sing")], &[NODE]);
    let rule = RestartRule::Rest;
    let ordered =
        Supervisor { agents: vec![1, 0], rule, crashes_max: 3, within: Duration::from_secs(10) };
    one.kernel.home.employed.supervision =
        crate::supervision::Supervision::new(2, std::slice::from_ref(&ordered));
    one.lead(true);
    let names: Vec<_> = one.ledger().agents().map(|agent| agent.spec.name.clone()).collect();
    assert_eq!(names, ["sing-agent", "echo-agent"], "by the order in which they came");
}

#[test]
fn a_group_that_is_restarted_too_often_stays_away_for_long_or_until_it_has_another_version() {
    let mut one = One::with_agents(&["echo"]);
    let rule = RestartRule::One;
    let strict =
        Supervisor { agents: vec![0], rule, crashes_max: 1, within: Duration::from_secs(10) };
    one.kernel.home.employed.supervision =
        crate::supervision::Supervision::new(1, std::slice::from_ref(&strict));
    let crash_four_times = |one: &mut One| {
        for _restart in 0..4 {
            one.submit("echo");
            one.end_all(&crash());
            one.pass(Duration::from_secs(5));
        }
    };
    crash_four_times(&mut one);
    let (life, ended) = one.lives().remove(0);
    assert_eq!(life, 4);
    assert!(ended.is_some_and(|why| why.contains("unreachable") && why.contains("in 600 s")));
    let down = quorate_ledger::NodeDown {
        node: NODE,
        incarnation: Incarnation(1),
        reason: "taken for dead".to_owned(),
    };
    one.apply(SystemCommand::NodeDown(down));
    one.pass(Duration::from_secs(590));
    assert_eq!(one.lives()[0].0, 4, "it stays away, whatever becomes of its node");
    one.pass(Duration::from_secs(10));
    assert_eq!(one.lives(), [(5, None)], "others want its work");

    crash_four_times(&mut one);
    assert_eq!(one.lives()[0].0, 8);
    one.apply(activate("mended"));
    assert_eq!(one.lives(), [(9, None)]);
}

#[test]
fn an_agent_that_nobody_signed_begins_no_life_before_or_after_publishers_are_asked_for() {
    let mut one = One::made(&[("default", "echo")], &[NODE]);
    one.kernel.config.agents[0].seal = Seal::Missing;
    one.lead(true);
    one.pass(Duration::from_secs(10));
    assert_eq!(one.lives(), [], "that the cluster has yet to agree on a level opens no door");
    one.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_LIBRARY));
    one.pass(Duration::from_secs(10));
    assert_eq!(one.lives(), []);
    one.kernel.config.agents[0].seal = Seal::Needless;
    one.pass(Duration::from_secs(3));
    assert_eq!(one.lives(), [(1, None)], "until none is asked for");
}

#[test]
fn a_signed_agent_begins_once_the_cluster_trusts_its_publisher() {
    let key = PublisherKey::new([7; 32]);
    let manifest = Manifest {
        name: "echo".to_owned(),
        version: "1.0.0".parse().expect("a version"),
        world: "agent".to_owned(),
        grants: BTreeSet::new(),
        publisher: key,
    };
    let mut one = One::made(&[("default", "echo")], &[NODE]);
    one.kernel.config.agents[0].seal = Seal::Signed(Box::new(manifest));
    one.lead(true);
    one.pass(Duration::from_secs(10));
    assert_eq!(one.lives(), [], "nobody can be asked yet");
    one.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_CAPABILITIES));
    one.pass(Duration::from_secs(10));
    assert_eq!(one.lives(), [], "it is a stranger");
    let audit = one.ledger().audit(10);
    let denied: Vec<_> = audit.iter().filter(|line| line.denied.is_some()).collect();
    assert!(denied.len() == 1 && denied[0].subject.starts_with("echo-agent at node"), "{audit:?}");
    let publisher = Publisher { key, name: "acme".to_owned(), grants: BTreeSet::new() };
    one.apply(SystemCommand::ChangeLibrary(LibraryChange::Trust(publisher)));
    one.pass(Duration::from_secs(3));
    assert_eq!(one.lives(), [(1, None)]);
}

#[test]
fn whoever_waits_is_told_parts_of_a_reply_and_how_far_a_task_is() {
    let mut one = One::with_agents(&["echo"]);
    one.give(Input::Call { id: CallId(1), spec: Box::new(call("echo")) });
    let (work, _order) = one.work.pop().expect("the call began");
    one.give(Input::WorkSaid(work, Word::Part("one, ".into())));
    one.give(Input::WorkEnded(work, Ok(Payload::Inline("two".into()))));
    let parts = one.told.iter().filter_map(|event| match event {
        Ok(CallEvent::Chunk(part)) => Some(part.clone()),
        _ => None,
    });
    assert_eq!(parts.collect::<Vec<_>>().concat(), b"one, two");
    assert!(matches!(one.told.last(), Some(Ok(CallEvent::Done { .. }))), "{:?}", one.told);

    let task = one.submit("echo");
    assert_eq!(one.reply(Request::Progress(task)), Reply::Progress(None));
    let progress = Progress { done_ppm: 250_000, note: "reading".to_owned() };
    let (work, _order) = one.work.pop().expect("the task began");
    one.give(Input::WorkSaid(work, Word::Progress(progress.clone())));
    assert_eq!(one.reply(Request::Progress(task)), Reply::Progress(Some(progress)));
}

#[test]
fn what_a_dead_agent_had_in_hand_says_nothing_of_its_next_life() {
    let mut one = One::with_agents(&["echo"]);
    for number in 0..8 {
        let spec = CallSpec { trace: TraceId(number.into()), ..call("echo") };
        one.give(Input::Call { id: CallId(number), spec: Box::new(spec) });
    }
    assert_eq!(one.work.len(), 8, "calls beyond its slots wait at it");
    one.end_all(&crash());
    assert!(one.lives()[0].1.as_ref().is_some_and(|why| why.contains("it comes back in 1 s")));
    one.pass(Duration::from_millis(1_500));
    assert_eq!(one.lives(), [(2, None)], "eight crashes at once are one restart");
}

#[test]
fn one_that_waited_for_a_version_begins_when_that_is_taken_back() {
    let mut one = One::with_agents(&["echo"]);
    one.apply(activate("second"));
    one.unprepared = Some(Unfit::NotReady("it does not compile here".to_owned()));
    one.apply(activate("third"));
    let down = quorate_ledger::NodeDown {
        node: NODE,
        incarnation: Incarnation(1),
        reason: "taken for dead".to_owned(),
    };
    one.apply(SystemCommand::NodeDown(down));
    one.pass(Duration::from_secs(1));
    assert!(one.lives()[0].1.is_some(), "it does not begin without what the log has");
    one.apply(activate("second"));
    assert_eq!(one.lives(), [(2, None)]);
    one.steps = 0;
    one.pass(Duration::from_secs(200));
    assert!(one.steps < 3_000, "{} steps for what nobody wants any more", one.steps);
}

#[test]
fn who_lives_already_is_not_registered_again_by_an_old_timer() {
    let mut one = One::with_agents(&["echo"]);
    for _crash in 0..5 {
        one.submit("echo");
        one.end_all(&crash());
    }
    one.apply(activate("mended"));
    assert_eq!(one.lives(), [(2, None)], "it does not wait for the end of its pause");
    one.pass(Duration::from_secs(5));
    assert_eq!(one.lives(), [(2, None)]);
}

#[test]
fn an_agent_whose_next_version_can_do_more_is_asked_for_that_too() {
    let mut one = One::with_agents(&["echo"]);
    one.learnt = Some("whisper".to_owned());
    one.apply(activate("second"));
    assert_eq!(one.lives(), [(2, None)], "it begins a life with what it can do now");
    let whispered = one.submit("whisper");
    let echoed = one.submit("echo");
    assert_eq!([whispered, echoed].map(|task| one.state(task)), [TaskState::Leased; 2]);

    one.learnt = None;
    one.apply(activate("third"));
    assert_eq!(one.lives(), [(3, None)]);
    assert_eq!(
        [whispered, echoed].map(|task| one.state(task)),
        [TaskState::Queued, TaskState::Leased]
    );
}

#[test]
fn what_an_agent_has_in_hand_goes_on_while_it_learns_to_do_more() {
    let mut one = One::with_agents(&["echo"]);
    one.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_CAPABILITIES));
    let echoed = one.submit("echo");
    one.learnt = Some("whisper".to_owned());
    one.apply(activate("second"));
    assert_eq!(one.lives(), [(1, None)], "its life goes on");
    let whispered = one.submit("whisper");
    assert_eq!([echoed, whispered].map(|task| one.state(task)), [TaskState::Leased; 2]);
    let versions: Vec<Digest> = one.work.iter().map(|(_work, order)| order.version).collect();
    assert_eq!(versions, [Digest::default(), version("second")], "each ends as it began");

    one.end_all(&Ok(Payload::Inline(Bytes::new())));
    assert_eq!([echoed, whispered].map(|task| one.state(task)), [TaskState::Completed; 2]);

    let whispered = one.submit("whisper");
    one.learnt = None;
    one.apply(activate("third"));
    assert_eq!(one.lives(), [(1, None)], "nor does it end where it can do less");
    assert_eq!(
        [one.submit("whisper"), whispered].map(|task| one.state(task)),
        [TaskState::Queued, TaskState::Leased]
    );
    let by = |capability: &str| one.kernel.version_for(0, Some(&capability.to_owned()));
    assert_eq!([by("whisper"), by("echo")], [version("second"), version("third")]);
    one.apply(activate("fourth"));
    let by = |capability: &str| one.kernel.version_for(0, Some(&capability.to_owned()));
    assert_eq!([by("whisper"), by("echo")], [version("second"), version("fourth")]);
    one.end_all(&Ok(Payload::Inline(Bytes::new())));
    assert_eq!(one.state(whispered), TaskState::Completed);
}

#[test]
fn an_agent_that_its_node_file_limits_does_not_do_more_with_another_version() {
    let mut one = One::with_agents(&["echo"]);
    one.kernel.config.agents[0].limited = true;
    one.learnt = Some("whisper".to_owned());
    one.apply(activate("second"));
    assert_eq!(one.lives(), [(1, None)]);
    let whispered = one.submit("whisper");
    assert_eq!(one.state(whispered), TaskState::Queued);
}

#[test]
fn a_version_from_long_ago_is_prepared_again_before_work_begins_with_it() {
    let mut one = One::with_agents(&["echo"]);
    for name in ["first", "second", "third", "fourth"] {
        one.apply(activate(name));
    }
    one.apply(activate("first"));
    assert_eq!(one.prepared, 5);
    one.submit("echo");
    assert_eq!(one.work[0].1.version, version("first"));
}
