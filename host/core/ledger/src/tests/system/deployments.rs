//! Deployments: their records, the placement of replicas, and the states that users see.

use std::time::Duration;

use quorate_types::agent::{AgentOptions, Registration};
use quorate_types::deployment::{
    DeploymentName, DeploymentSpec, DeploymentState, DeploymentView, LoadStatus, NodeReport,
    Replicas,
};
use quorate_types::plugin::{PluginOrigin, Publisher, PublisherKey, RegistryChange, Version};
use quorate_types::rollout::Plan;
use quorate_types::{Digest, NodeId, PolicyEpoch, RequestError};

use crate::tests::fixture::{N1, World, agent, member, registration, worker};
use crate::{
    Activate, ClusterCommand, DeploymentCommand, NewDeployment, NodeDown, Offer, Outcome, Revert,
    SystemCommand, UnusedVersions,
};

const KEY: PublisherKey = PublisherKey::new([7; 32]);

fn id() -> DeploymentName {
    DeploymentName::new("default", "crier")
}

fn digest(version: u32) -> Digest {
    Digest::of(&version.to_be_bytes())
}

fn new(spec: DeploymentSpec) -> NewDeployment {
    NewDeployment {
        id: id(),
        plugin: "crier".to_owned(),
        digest: digest(1),
        origin: None,
        spec,
        from_source: false,
    }
}

fn deploy(new: NewDeployment) -> SystemCommand {
    SystemCommand::Deployment(DeploymentCommand::Deploy(Box::new(new)))
}

fn count(replicas: u32) -> DeploymentSpec {
    DeploymentSpec::new(Replicas::Count(replicas))
}

fn scale(replicas: Replicas) -> SystemCommand {
    SystemCommand::Deployment(DeploymentCommand::Scale(id(), replicas))
}

/// Three servers that are up.
fn cluster() -> World {
    let mut world = World::with_node();
    world.apply(SystemCommand::SeedMembers((1..=3).map(member).collect()));
    (2..=3).for_each(|node| _ = world.start(NodeId(node), 1));
    world
}

impl World {
    fn deployed(&self) -> DeploymentView {
        self.ledger.deployment_view(&id()).expect("a deployment")
    }

    /// Applies the leader's plan, after which nothing may be left to plan.
    fn place(&mut self) {
        let placements = self.ledger.placements(self.now, |_agent| true);
        self.apply(SystemCommand::Deployment(DeploymentCommand::Place(placements)));
        assert_eq!(self.ledger.placements(self.now, |_agent| true), []);
    }

    fn report(&mut self, node: NodeId, status: LoadStatus) {
        let revision = self.ledger.deployment(&id()).expect("a deployment").revision;
        let incarnation = self.ledger.node(node).expect("a node").incarnation;
        let report = NodeReport { node, incarnation, revision, status };
        self.apply(SystemCommand::Deployment(DeploymentCommand::Report(id(), report)));
    }

    fn replica_at(&self, name: &str, node: NodeId) -> SystemCommand {
        let mut spec =
            agent(name, node, self.ledger.node(node).expect("a node").incarnation, &["cry"]);
        spec.slots = 1;
        let options = AgentOptions { deployment: Some("crier".into()), ..AgentOptions::default() };
        SystemCommand::Register(Registration { options, ..spec.into() })
    }

    /// Places the replicas, and does what their nodes would do to start them.
    fn converge(&mut self) {
        self.place();
        for replica in self.deployed().replicas {
            self.report(replica.node, LoadStatus::Loaded);
            if replica.agent.is_none() {
                let outcome = self.outcome(self.replica_at(&replica.name, replica.node));
                assert!(matches!(outcome, Outcome::Registered(..)), "{outcome:?}");
            }
        }
    }

    /// The node of each replica by number, negated if the replica is stopping.
    fn replica_nodes(&self) -> Vec<i64> {
        let replicas = self.ledger.deployment(&id()).expect("a deployment").replicas.values();
        let node = |node: NodeId| i64::try_from(node.0).expect("small");
        replicas.map(|it| node(it.node) * if it.stopping.is_some() { -1 } else { 1 }).collect()
    }

    fn fail_node(&mut self, node: u64) {
        let (node, reason) = (NodeId(node), "killed".to_owned());
        let incarnation = self.ledger.node(node).expect("a node").incarnation;
        self.apply(SystemCommand::NodeDown(NodeDown { node, incarnation, reason }));
    }

    #[track_caller]
    fn assert_state(&self, state: DeploymentState, reason: &str) {
        let view = self.deployed();
        assert_eq!(view.state, state, "{view:?}");
        assert!(view.reason.as_deref().unwrap_or_default().contains(reason), "{view:?}");
    }
}

#[test]
fn replicas_are_spread_and_leave_a_failed_node_for_good() {
    let mut world = cluster();
    world.apply(deploy(new(count(4))));
    world.assert_state(DeploymentState::Starting, "being placed");
    world.place();
    assert_eq!(world.replica_nodes(), [1, 2, 3, 1]);
    world.assert_state(DeploymentState::Starting, "compiling");
    world.converge();
    assert_eq!((world.deployed().state, world.deployed().running), (DeploymentState::Running, 4));
    assert!(world.ledger.refers_to(&digest(1)), "the component is kept");

    world.fail_node(2);
    world.restart();
    world.converge();
    assert_eq!(world.replica_nodes(), [1, 3, 3, 1]);
    world.start(NodeId(2), 2);
    let late = world.refusal(world.replica_at("crier.2", NodeId(2)));
    assert!(late.to_string().contains("not placed on node n2"), "{late}");
    let taken = world.refusal(registration(worker("crier.1")));
    assert!(taken.to_string().contains("is a replica of"), "{taken}");
    assert_eq!(world.ledger.placements(world.now, |_agent| true), []);
}

#[test]
fn numbers_skip_live_agents_and_stale_plans_are_ignored() {
    let mut world = cluster();
    world.register(worker("crier.1"));
    world.apply(deploy(new(count(1))));
    let place = DeploymentCommand::Place(world.ledger.placements(world.now, |_agent| true));
    for _twice in 0..2 {
        world.apply(SystemCommand::Deployment(place.clone()));
    }
    let names: Vec<_> = world.deployed().replicas.into_iter().map(|it| it.name).collect();
    assert_eq!(names, ["crier.2"]);
}

#[test]
fn surplus_and_drained_replicas_finish_their_work_first() {
    let mut world = cluster();
    world.apply(deploy(new(count(3))));
    world.converge();
    world.apply(SystemCommand::Cluster(ClusterCommand::Drain(NodeId(2), true)));
    world.converge();
    assert_eq!(world.replica_nodes(), [1, -2, 3, 1]);
    world.apply(scale(Replicas::Count(2)));
    world.place();
    assert_eq!(world.replica_nodes(), [1, -2, 3, -1], "the fullest node loses a replica");
    let stopping = world.ledger.agent_named("default", "crier.4").expect("registered");
    assert!(stopping.retired.is_none() && !stopping.is_active());
    world.assert_state(DeploymentState::Stopping, "left to stop: 2");

    assert_eq!(world.ledger.placements(world.now + Duration::from_secs(599), |_agent| false), []);
    world.wait(Duration::from_secs(600)).place();
    assert_eq!(world.replica_nodes(), [1, -2, 3, -1], "tasks outlast the time that calls get");

    let surplus = world.ledger.agent_named("default", "crier.4").expect("registered").id;
    let idle = world.ledger.placements(world.now, |agent| agent != surplus);
    world.apply(SystemCommand::Deployment(DeploymentCommand::Place(idle)));
    assert_eq!(world.replica_nodes(), [1, -2, 3]);
    assert!(world.ledger.agent_named("default", "crier.4").is_some_and(|it| it.retired.is_some()));

    world.apply(SystemCommand::Deployment(DeploymentCommand::Undeploy(id())));
    assert!(matches!(world.refusal(scale(Replicas::EveryNode)), RequestError::Conflict(_)));
    world.place();
    let last = world.ledger.placements(world.now + Duration::from_secs(600), |_agent| false);
    world.apply(SystemCommand::Deployment(DeploymentCommand::Place(last)));
    assert!(world.ledger.deployments().next().is_none() && world.ledger.agents().next().is_none());
    assert!(!world.ledger.refers_to(&digest(1)));
    assert!(matches!(world.refusal(scale(Replicas::EveryNode)), RequestError::NotFound(_)));
}

#[test]
fn undeployed_primary_hands_over_to_its_standby_and_leaves() {
    let mut world = cluster();
    world.apply(deploy(new(count(1))));
    world.converge();
    let standby_for = Some("crier.1".to_owned());
    world.apply(SystemCommand::Register(Registration { standby_for, ..worker("spare").into() }));
    world.apply(SystemCommand::Deployment(DeploymentCommand::Undeploy(id())));
    while world.ledger.deployment(&id()).is_some() {
        let placements = world.ledger.placements(world.now, |_agent| true);
        assert!(!placements.is_empty(), "a fenced replica has no work to wait for");
        world.apply(SystemCommand::Deployment(DeploymentCommand::Place(placements)));
    }
    let named = |name| world.ledger.agent_named("default", name).expect("a record");
    assert!(named("spare").is_active());
    assert!(!named("crier.1").is_fenced(), "a fenced agent would stay listed");
}

#[test]
fn every_node_follows_labels_and_workers_are_preferred() {
    let mut world = cluster();
    let mut spec = DeploymentSpec::new(Replicas::EveryNode);
    spec.on.insert("zone".to_owned(), "a".to_owned());
    world.apply(deploy(new(spec.clone())));
    world.place();
    world.assert_state(DeploymentState::Waiting, "no node has the label zone=a");
    world.apply(SystemCommand::Cluster(ClusterCommand::AdmitWorker(member(4))));
    for node in [4, 2] {
        world.apply(SystemCommand::Cluster(ClusterCommand::SetLabels(
            NodeId(node),
            spec.on.clone(),
        )));
        if node == 4 {
            world.assert_state(DeploymentState::Waiting, "node n4 is down");
            world.start(NodeId(4), 1);
        }
        world.converge();
    }
    assert_eq!(world.replica_nodes(), [4, 2]);
    world.assert_state(DeploymentState::Running, "");

    world.apply(SystemCommand::RemoveMember(NodeId(4)));
    world.place();
    assert_eq!((world.replica_nodes(), world.deployed().desired), (vec![2], 1));
    world.apply(SystemCommand::Cluster(ClusterCommand::AdmitWorker(member(5))));
    world.start(NodeId(5), 1);
    world.apply(deploy(new(count(2))));
    world.converge();
    assert_eq!(world.replica_nodes(), [5, 2]);
    let mut servers = count(2);
    servers.on.insert("role".to_owned(), "server".to_owned());
    world.apply(deploy(new(servers)));
    world.place();
    assert_eq!(world.replica_nodes(), [5, 2, 1]);
    world.converge();
    world.place();
    assert_eq!(world.replica_nodes(), [-5, 2, 1]);
}

#[test]
fn replicas_serve_on_excluded_nodes_until_their_successors_do() {
    for replicas in [Replicas::Count(1), Replicas::EveryNode] {
        let on = |node| {
            let mut spec = DeploymentSpec::new(replicas);
            spec.on.insert("name".to_owned(), member(node).name);
            deploy(new(spec))
        };
        let mut world = cluster();
        world.apply(on(1));
        world.converge();

        world.apply(on(1));
        world.report(N1, LoadStatus::Refused("unsigned".to_owned()));
        world.place();
        assert_eq!(world.replica_nodes(), [1]);

        world.apply(on(9));
        world.wait(Duration::from_secs(60)).place();
        assert_eq!(world.replica_nodes(), [1]);
        world.assert_state(DeploymentState::Waiting, "no node has the label");
        assert!(!world.ledger.has_moving_replicas());

        world.apply(on(2));
        world.place();
        assert_eq!(world.replica_nodes(), [1, 2]);
        assert!(world.ledger.has_moving_replicas());
        world.converge();
        world.place();
        assert_eq!(world.replica_nodes(), [-1, 2]);

        world.apply(on(9));
        world.apply(SystemCommand::Cluster(ClusterCommand::Drain(NodeId(2), true)));
        world.place();
        assert_eq!(world.replica_nodes(), [-1, 2], "the node's tasks may call the replica");
        let when_idle = world.ledger.placements(world.now, |_agent| false);
        assert_eq!(when_idle[0].stop, [2], "no node can host a successor");
    }
}

#[test]
fn only_replica_stays_on_a_drained_node_until_its_successor_runs() {
    let mut world = cluster();
    world.apply(deploy(new(count(1))));
    world.converge();

    world.apply(SystemCommand::Cluster(ClusterCommand::Drain(N1, true)));
    world.place();
    assert_eq!(world.replica_nodes(), [1, 2]);
    assert_eq!(world.ledger.placements(world.now, |_agent| false), []);

    world.converge();
    world.place();
    assert_eq!(world.replica_nodes(), [-1, 2]);
}

#[test]
fn failed_load_stays_and_each_refusing_node_is_tried_once() {
    let mut world = cluster();
    world.apply(deploy(new(count(1))));
    world.place();
    world.report(N1, LoadStatus::Failed("it trapped".to_owned()));
    world.wait(Duration::from_secs(3_600)).place();
    assert_eq!(world.replica_nodes(), [1]);
    world.assert_state(DeploymentState::Waiting, "`crier.1` on node n1: it trapped");

    for node in 1..=3 {
        assert_eq!(world.replica_nodes(), [node]);
        world.report(NodeId(node.unsigned_abs()), LoadStatus::Refused("unsigned".to_owned()));
        world.place();
    }
    assert!(world.replica_nodes().is_empty());
    world.assert_state(DeploymentState::Waiting, "node n3 refuses it (unsigned)");
    world.start(NodeId(2), 2);
    world.place();
    assert_eq!(world.replica_nodes(), [2], "a restarted node may have another config");
}

#[test]
fn apply_and_rollback_change_the_component_of_deployments() {
    let mut world = cluster();
    let apply = |version| {
        let (slot, name) = ("agent:crier".to_owned(), "crier".to_owned());
        let (digest, world, config) = (digest(version), "agent".to_owned(), Default::default());
        let activate = Activate { slot, name, digest, world, config, rules: Default::default() };
        let plan = Plan { soak_ms: 0, ..Plan::default() };
        SystemCommand::OfferPolicy(Offer { activate, plan, origin: None })
    };
    world.apply(apply(2));
    world.apply(deploy(new(count(1))));
    world.converge();
    assert_eq!(world.deployed().digest, digest(1), "the later command wins");
    world.apply(apply(3));
    assert_eq!((world.deployed().digest, world.deployed().running), (digest(3), 0));
    let (slot, reason) = ("agent:crier".to_owned(), "asked".to_owned());
    let revert = Revert { slot, epoch: PolicyEpoch(2), reason, automatic: false };
    assert_eq!(world.outcome(SystemCommand::RevertPolicy(revert)), Outcome::Done);
    assert_eq!(world.deployed().digest, digest(1));
    world.apply(apply(2));
    assert_eq!(world.deployed().digest, digest(2), "the slot already had this version");
    assert_eq!(world.replica_nodes(), [1]);
}

fn source(version: u32) -> SystemCommand {
    deploy(NewDeployment { digest: digest(version), from_source: true, ..new(count(1)) })
}

fn roll_back(checked: u32) -> SystemCommand {
    SystemCommand::Deployment(DeploymentCommand::RollBack(id(), Some(digest(checked))))
}

#[test]
fn rollback_restores_the_previous_source_once_and_keeps_nothing_of_the_withdrawn_one() {
    let mut world = cluster();
    let record = |world: &World| world.ledger.deployment(&id()).expect("a deployment").clone();
    for version in [1, 2, 3, 3] {
        world.apply(source(version));
    }

    let revision = record(&world).revision;
    let unused = UnusedVersions { id: id(), revision, digests: vec![digest(2)] };
    world.apply(SystemCommand::Deployment(DeploymentCommand::Free(unused)));
    assert!(world.ledger.needs_blob(&digest(2)), "no run needs it, but a rollback does");

    let refusal = world.refusal(roll_back(1)).to_string();
    assert!(refusal.contains("has changed meanwhile"), "{refusal}");
    assert_eq!(world.outcome(roll_back(2)), Outcome::Done);
    assert_eq!(record(&world).digest, digest(2));
    assert_eq!(record(&world).kept, [digest(1)]);
    assert!(!world.ledger.refers_to(&digest(3)));

    let refusal = world.refusal(roll_back(1)).to_string();
    assert!(refusal.contains("has no previous version"), "{refusal}");

    world.apply(deploy(new(count(1))));
    assert_eq!(record(&world).previous, None, "a component has replaced a source");
}

#[test]
fn deploy_records_no_previous_version_at_level_27() {
    let mut world = World::at_level(27);
    world.apply(source(1));
    world.apply(source(2));
    assert_eq!(world.ledger.deployment(&id()).expect("a deployment").previous, None);
}

#[test]
fn tcp_and_public_need_level_28_also_from_source() {
    let changes: [fn(&mut DeploymentSpec); 2] =
        [|spec| spec.tcp = vec!["db:1".into()], |spec| spec.http_public = true];

    for change in changes {
        let mut spec = count(1);
        change(&mut spec);

        for from_source in [false, true] {
            let command = deploy(NewDeployment { from_source, ..new(spec.clone()) });
            assert_eq!(crate::Command::from(command.clone()).level(), 28);

            let mut world = cluster();
            assert_eq!(world.outcome(command), Outcome::Done);
            world.restart();
            assert_eq!(world.deployed().spec, spec);
        }
    }
}

#[test]
fn deployment_from_source_keeps_a_limited_number_of_versions() {
    let mut world = cluster();
    let record = |world: &World| world.ledger.deployment(&id()).expect("a deployment").clone();
    let free = |revision, version| {
        let unused = UnusedVersions { id: id(), revision, digests: vec![digest(version)] };
        SystemCommand::Deployment(DeploymentCommand::Free(unused))
    };

    (1..=17).for_each(|version| _ = world.apply(source(version)));
    assert_eq!(record(&world).kept, Vec::from_iter((1..=16).rev().map(digest)));
    assert!(world.ledger.refers_to(&digest(1)));
    let refusal = world.refusal(source(18)).to_string();
    assert!(refusal.contains("keeps 16 earlier versions"), "{refusal}");

    // A version that was found unused may have been deployed again since.
    let earlier = record(&world).revision;
    world.apply(source(1));
    world.apply(source(17));
    world.apply(free(earlier, 1));
    assert_eq!(record(&world).kept.len(), 16);

    world.apply(free(record(&world).revision, 1));
    assert!(!record(&world).kept.contains(&digest(1)));
    assert!(world.ledger.refers_to(&digest(1)), "a rollback would restore it");
    world.apply(source(18));
    assert!(!world.ledger.refers_to(&digest(1)));

    world.apply(deploy(new(count(1))));
    assert_eq!(record(&world).kept, [], "a component keeps no versions");
}

#[test]
fn untrusted_older_and_invalid_deployments_change_nothing() {
    let mut world = cluster();
    let signed = |major| {
        let origin =
            PluginOrigin { publisher: KEY, name: "crier".into(), version: Version([major, 0, 0]) };
        deploy(NewDeployment { digest: digest(major), origin: Some(origin), ..new(count(1)) })
    };
    let is_denied = |outcome| matches!(outcome, Outcome::Rejected(RequestError::Denied(_)));
    assert!(is_denied(world.outcome(signed(2))) && world.ledger.deployment(&id()).is_none());
    let publisher = Publisher { key: KEY, name: "acme".into(), grants: Default::default() };
    world.apply(SystemCommand::ChangeRegistry(RegistryChange::Trust(publisher)));
    assert_eq!(world.outcome(signed(2)), Outcome::Done);
    assert!(is_denied(world.outcome(signed(1))), "a downgrade");
    assert_eq!(world.deployed().version, Some(Version([2, 0, 0])));
    let audit = world.ledger.audit(10).into_iter().filter(|entry| entry.act == "deploy agent");
    assert_eq!(audit.map(|entry| entry.denied.is_some()).collect::<Vec<_>>(), [true, false, true]);

    let other = world.refusal(deploy(NewDeployment { plugin: "other".into(), ..new(count(1)) }));
    assert!(matches!(other, RequestError::Conflict(_)), "{other}");
    let changes: [fn(&mut DeploymentSpec); 7] = [
        |spec| spec.replicas = Replicas::Count(4_097),
        |spec| spec.slots = 0,
        |spec| spec.weight = u32::MAX,
        |spec| spec.http = vec![String::new()],
        |spec| spec.tcp = vec!["db:1".into(); 65],
        |spec| _ = spec.on.insert("no spaces".into(), "a".into()),
        |spec| spec.standby_for = Some("crier.1".into()),
    ];
    for change in changes {
        let mut spec = count(1);
        change(&mut spec);
        let error = world.refusal(deploy(new(spec)));
        assert!(matches!(error, RequestError::Invalid(_)), "{error}");
    }
    let large = |number: u32| {
        let id = DeploymentName::new("default", &number.to_string());
        deploy(NewDeployment { id, ..new(count(4_096)) })
    };
    (0..7).for_each(|number| assert_eq!(world.outcome(large(number)), Outcome::Done));
    assert!(matches!(world.refusal(large(7)), RequestError::Full { .. }));
}
