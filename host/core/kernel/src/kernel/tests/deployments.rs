//! Deployments on one node: starting, upgrading and stopping replicas beside other agents.

use quorate_types::deployment::{
    DeploymentName, DeploymentRequest, DeploymentSpec, DeploymentState, DeploymentView, Replicas,
};
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::plugin::{Publisher, PublisherKey, RegistryChange, Release, Version};

use super::*;
use crate::Hosting;
use crate::io::WorkFailure;

/// The harness names a deployment's plugin and its capability after the deployment.
fn id() -> DeploymentName {
    DeploymentName::new("default", "cry")
}

fn deploy(spec: DeploymentSpec) -> Request {
    Request::Deployment(DeploymentRequest::Deploy(id(), Digest::of(b"first"), Box::new(spec)))
}

fn count(replicas: u32) -> DeploymentSpec {
    DeploymentSpec::new(Replicas::Count(replicas))
}

/// A node with the configured agent `echo`.
fn node() -> Harness {
    let mut env = Harness::with_agents(&["echo"]);
    env.group(&[1], &[]);
    env
}

impl Harness {
    fn change(&mut self, request: Request) {
        self.reply(request);
        self.advance(SECOND);
    }

    fn scale(&mut self, replicas: u32) {
        self.change(Request::Deployment(DeploymentRequest::Scale(id(), Replicas::Count(replicas))));
    }

    fn deployed(&self) -> DeploymentView {
        self.ledger().deployment_view(&id()).expect("a deployment")
    }

    fn live_agents(&self) -> Vec<(String, u64)> {
        self.ledger().agents().map(|it| (it.spec.name.clone(), it.incarnation.0)).collect()
    }
}

fn agents(all: &[(&str, u64)]) -> Vec<(String, u64)> {
    all.iter().map(|(name, incarnation)| ((*name).to_owned(), *incarnation)).collect()
}

#[test]
fn replicas_come_and_go_without_disturbing_other_work() {
    let mut env = node();
    let echoed = env.submit("echo");
    env.change(deploy(count(2)));
    assert_eq!(env.deployed().state, DeploymentState::Running);
    assert_eq!(env.prepared, 2, "one check, and one load for both replicas");
    let cried = [env.submit("cry"), env.submit("cry")];

    env.change(Request::Deployment(DeploymentRequest::Undeploy(id())));
    assert_eq!(env.deployed().state, DeploymentState::Stopping);
    assert_eq!(env.work.len(), 3, "running work goes on");
    let late = env.submit("cry");
    env.finish_all(&Ok(Payload::default()));
    env.advance(SECOND);
    for task in [echoed, cried[0], cried[1]] {
        let view = env.ledger().task(task).expect("a task");
        assert_eq!((view.state, view.attempts), (TaskState::Completed, 1));
    }
    assert_eq!(env.state(late), TaskState::Queued, "a stopping replica gets no work");
    assert!(env.ledger().deployment(&id()).is_none());
    assert_eq!(env.live_agents(), agents(&[("echo-agent", 1)]));
    let [
        Hosting::Add { .. },
        Hosting::Add { .. },
        Hosting::Remove(_),
        Hosting::Remove(_),
        Hosting::Unload(_),
    ] = &env.hosting[..]
    else {
        panic!("{:?}", env.hosting)
    };
    let idle = env.index(GroupId::SYSTEM);
    env.advance(20 * SECOND);
    assert_eq!(env.index(GroupId::SYSTEM), idle);
}

#[test]
fn tcp_and_public_wait_for_level_28_and_then_replace_the_replicas() {
    let changes: [fn(&mut DeploymentSpec); 2] =
        [|spec| spec.tcp = vec!["db:1".to_owned()], |spec| spec.http_public = true];

    for change in changes {
        let mut spec = count(1);
        change(&mut spec);

        let mut old = Harness::with_empty_log(ShardLayout::ONE, &[], &[NODE]);
        old.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_SAFE_RUNS - 1));
        old.lead(true);
        let error = old.error(deploy(spec.clone())).to_string();
        assert!(error.contains("requires a higher feature level, 28"), "{error}");

        let mut env = node();
        env.change(deploy(spec));
        env.hosting.clear();
        env.change(deploy(count(1)));
        assert!(matches!(env.hosting[..], [Hosting::Add { .. }]), "the rule is withdrawn");
    }
}

#[test]
fn running_task_finishes_once_whatever_changes_its_deployment() {
    let with = |change: fn(&mut DeploymentSpec)| {
        let mut spec = count(1);
        change(&mut spec);
        deploy(spec)
    };
    let changes = [
        with(|spec| spec.slots = 3),
        with(|spec| spec.swarms = ["town".to_owned()].into()),
        with(|spec| spec.standby_for = Some("echo-agent".to_owned())),
        Request::Deployment(DeploymentRequest::Scale(id(), Replicas::Count(0))),
        Request::Deployment(DeploymentRequest::Undeploy(id())),
    ];

    for change in changes {
        let mut env = node();
        env.change(deploy(count(1)));
        let task = env.submit("cry");
        let (work, _order) = env.work[0].clone();

        env.change(change.clone());
        env.advance(500 * SECOND);
        assert_eq!(Vec::from_iter(env.work.iter().map(|it| it.0)), [work], "{change:?}");

        env.finish_all(&Ok(Payload::default()));
        env.advance(2 * SECOND);
        let view = env.ledger().task(task).expect("a task");
        assert_eq!((view.state, view.attempts), (TaskState::Completed, 1), "{change:?}");
        let state = env.ledger().deployment_view(&id()).map(|view| view.state);
        assert!(state.is_none_or(|it| it == DeploymentState::Running), "{change:?}: {state:?}");
    }
}

#[test]
fn replica_becomes_a_standby_once_its_call_has_ended() {
    let mut env = node();
    env.change(deploy(count(1)));
    let spec = CallSpec { deadline_ms: 60_000, ..call("cry") };
    env.feed(Input::Call { id: CallId(1), spec: Box::new(spec) });

    let mut standby = count(1);
    standby.standby_for = Some("echo-agent".to_owned());
    env.change(deploy(standby));
    assert_eq!(env.live_agents(), agents(&[("echo-agent", 1), ("cry.1", 1)]));

    env.finish_all(&Ok(Payload::default()));
    env.advance(SECOND);
    assert!(env.ledger().agent_named("default", "cry.1").expect("registered").is_standby());
}

#[test]
fn upgrade_and_new_settings_apply_in_place() {
    let mut env = node();
    env.change(deploy(count(1)));
    env.submit("cry");
    env.extra_capability = Some("shout".to_owned());
    env.change(apply_policy("agent:cry", "second", Plan::default(), false));
    env.feed(Input::Call { id: CallId(1), spec: Box::new(call("shout")) });
    let versions: Vec<Digest> = env.work.iter().map(|(_work, order)| order.version).collect();
    assert_eq!(versions, [Digest::of(b"first"), Digest::of(b"second")]);
    assert_eq!(env.live_agents(), agents(&[("echo-agent", 1), ("cry.1", 1)]));
    env.finish_all(&Ok(Payload::default()));

    let mut spec = count(1);
    (spec.slots, spec.swarms) = (3, ["town".to_owned()].into());
    env.change(deploy(spec));
    let replica = env.ledger().agent_named("default", "cry.1").expect("registered");
    assert_eq!((replica.spec.slots, replica.options.swarms.len()), (3, 1));
    assert_eq!(replica.incarnation, Incarnation(1));
    assert_eq!(env.deployed().state, DeploymentState::Running);
}

#[test]
fn failed_load_backs_off_and_recovers() {
    let mut env = node();
    env.change(deploy(count(0)));
    env.prepare_error = Some(PreparationError::NotReady("it trapped".to_owned()));
    env.scale(2);
    let (prepared, index) = (env.prepared, env.index(GroupId::SYSTEM));
    env.advance(60 * SECOND);
    assert_eq!(env.prepared - prepared, 4, "3, 7, 15 and 31 seconds after the first");
    assert_eq!(env.index(GroupId::SYSTEM), index, "retries write nothing to the log");
    let view = env.deployed();
    assert!(view.reason.is_some_and(|reason| reason.contains("backing off: it trapped")));
    env.prepare_error = None;
    env.advance(5 * SECOND);
    assert_eq!(env.deployed().running, 2);
}

#[test]
fn crashing_replica_pauses_on_its_node_until_it_is_deployed_again() {
    let mut env = node();
    env.change(deploy(count(1)));
    let crash = Err(WorkFailure { crashed: true, ..WorkFailure::retryable("trap".to_owned()) });
    for number in 0..20 {
        let spec = CallSpec { trace: TraceId(number.into()), idempotent: false, ..call("cry") };
        env.feed(Input::Call { id: CallId(number), spec: Box::new(spec) });
        env.finish_all(&crash);
        env.advance(if number % 5 == 4 && number < 19 { 5 * SECOND } else { Duration::ZERO });
    }
    let view = env.deployed();
    assert_eq!(view.state, DeploymentState::Waiting, "{view:?}");
    assert!(view.reason.is_some_and(|reason| reason.contains("comes back in 4 s")));
    env.change(deploy(count(1)));
    assert_eq!(env.deployed().state, DeploymentState::Running);
}

#[test]
fn replica_returns_after_removal_or_fencing() {
    let mut env = node();
    env.change(deploy(count(1)));
    let agent = env.deployed().replicas[0].agent.expect("registered");
    env.change(Request::Deregister(agent, Incarnation(1)));
    assert_eq!(env.live_agents(), agents(&[("echo-agent", 1), ("cry.1", 2)]));
    env.apply(node_down());
    env.advance(3 * SECOND);
    assert_eq!(env.live_agents(), agents(&[("echo-agent", 2), ("cry.1", 3)]));
    assert_eq!(env.deployed().state, DeploymentState::Running);
}

#[test]
fn rejected_deployment_is_not_recorded_and_a_denial_is_audited() {
    let mut env = Harness::with_agents(&[]);
    env.prepare_error = Some(PreparationError::NotReady("no such export".to_owned()));
    assert!(matches!(env.error(deploy(count(1))), RequestError::Invalid(_)));
    env.prepare_error = Some(PreparationError::Denied("unsigned".to_owned()));
    assert_eq!(env.error(deploy(count(1))), RequestError::Denied("unsigned".to_owned()));
    assert_eq!(env.ledger().audit(1)[0].denied.as_deref(), Some("unsigned"));
    assert!(env.ledger().deployment(&id()).is_none());
}

#[test]
fn each_replica_costs_a_constant_number_of_entries() {
    let mut env = node();
    let before = env.index(GroupId::SYSTEM);
    env.change(deploy(count(1_000)));
    assert_eq!(env.deployed().running, 1_000);
    let entries = env.index(GroupId::SYSTEM) - before;
    assert!(entries < 1_050, "{entries} entries");
}

#[test]
fn configured_agent_waits_for_its_release() {
    let mut env = Harness::with_members(&[("default", "echo")], &[NODE]);
    let (key, version) = (PublisherKey::new([7; 32]), Version([1, 2, 0]));
    env.kernel.state.config.agents[0].release = Some(version);
    env.lead(true);
    env.advance(SECOND);
    assert_eq!(env.live_agents(), []);
    let (name, digest) = ("echo".to_owned(), Digest::of(b"release"));
    for change in [
        RegistryChange::Trust(Publisher { key, name: "acme".to_owned(), grants: [].into() }),
        RegistryChange::Add(Release {
            name: name.clone(),
            version,
            publisher: key,
            digest,
            size: 1,
        }),
        RegistryChange::Remove(name, version),
    ] {
        env.apply(SystemCommand::ChangeRegistry(change));
    }
    env.advance(SECOND);
    env.submit("echo");
    assert_eq!(env.work[0].1.version, digest, "the agent outlives the release's record");
    assert_eq!(env.live_agents(), agents(&[("echo-agent", 1)]));
}
