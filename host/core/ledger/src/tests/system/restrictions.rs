//! Restricted worker nodes: how a member gets its restriction, and what follows from it.

use quorate_types::access::{AccessChange, NewInvitation};
use quorate_types::deployment::{DeploymentName, DeploymentSpec};
use quorate_types::restriction::Restriction;
use quorate_types::{AgentSpec, Digest, Faults, NodeId, RequestError};

use crate::tests::fixture::{N1, World, joiner, member, registration, worker};
use crate::{
    ClusterCommand, ClusterMember, DeploymentCommand, Ledger, NewDeployment, Outcome, SystemCommand,
};

const N2: NodeId = NodeId(2);

fn with_worker() -> World {
    let mut world = World::with_node();
    world.apply(SystemCommand::SeedMembers(vec![member(1)]));
    world.apply(SystemCommand::Cluster(ClusterCommand::AdmitWorker(member(2))));
    world
}

fn restrict(node: NodeId, namespaces: &[&str]) -> SystemCommand {
    SystemCommand::Cluster(ClusterCommand::Restrict(node, Restriction::new(namespaces.to_vec())))
}

fn deploy(namespace: &str, value: &str) -> SystemCommand {
    let mut spec = DeploymentSpec::default();
    spec.env.insert("URL".to_owned(), value.to_owned());
    spec.args.push(value.to_owned());
    let mount = quorate_types::deployment::Mount::new(Digest::of(namespace.as_bytes()), false);
    spec.mounts.insert("/data".to_owned(), mount);
    let (id, digest) = (DeploymentName::new(namespace, "app"), Digest::of(b"component"));
    let new = NewDeployment {
        id,
        plugin: "app".to_owned(),
        digest,
        origin: None,
        spec,
        from_source: false,
    };
    SystemCommand::Deployment(DeploymentCommand::Deploy(Box::new(new)))
}

#[test]
fn invitation_fixes_the_restriction_and_the_labels_of_a_new_member() {
    let mut world = with_worker();
    let mut restriction = Restriction::new(["team"]);
    restriction.labels.insert("zone".to_owned(), "a".to_owned());
    let [narrow, wide] = [b"n", b"w"].map(|secret| NewInvitation {
        hash: Digest::of(secret),
        uses: 9,
        ttl_ms: 60_000,
    });
    for change in [
        AccessChange::InviteRestricted(narrow, restriction.clone()),
        AccessChange::InviteWorkers(wide),
    ] {
        world.apply(SystemCommand::Cluster(ClusterCommand::ChangeAccess(change)));
    }
    world.restart();
    for invitation in [narrow, wide] {
        let join = world.ledger.join(world.now, Some(invitation.hash), joiner(3)).expect("invited");
        assert_eq!(world.outcome(SystemCommand::Cluster(join)), Outcome::Joined(NodeId(3)));
    }
    world.restart();
    let list = world.ledger.member_list();
    assert_eq!(list.restrictions(), &[(NodeId(3), restriction.clone().into())].into());
    assert_eq!(list.labels(NodeId(3)), &restriction.labels);
    let relabel = SystemCommand::Cluster(ClusterCommand::SetLabels(NodeId(3), [].into()));
    assert!(matches!(world.refusal(relabel), RequestError::Conflict(_)));
    world.apply(SystemCommand::RemoveMember(NodeId(3)));
    assert!(world.ledger.member_list().restrictions().is_empty());
}

#[test]
fn admission_restricts_a_new_worker_and_keeps_the_rights_of_a_member() {
    let admit = |member| SystemCommand::Cluster(ClusterCommand::AdmitRestricted(member));
    let mut world = with_worker();

    for id in [3, 4] {
        assert_eq!(world.outcome(admit(member(id))), Outcome::Done);
    }
    assert_eq!(world.outcome(restrict(NodeId(4), &["team"])), Outcome::Done);

    for id in [2, 3, 4] {
        let moved = ClusterMember { address: format!("moved-{id}:7401"), ..member(id) };
        assert_eq!(world.outcome(admit(moved.clone())), Outcome::Done);
        assert_eq!(world.ledger.member_list().get(NodeId(id)), Some(&moved));
    }
    world.apply(SystemCommand::Cluster(ClusterCommand::AdmitWorker(member(3))));

    let audit = world.ledger.audit(20);
    let admissions = audit.iter().filter(|it| it.subject.ends_with("as a restricted worker"));
    assert_eq!(admissions.count(), 2, "{audit:?}");

    assert!(matches!(world.refusal(admit(member(1))), RequestError::Conflict(_)));
    world.restart();
    let expected = [
        (NodeId(3), Restriction::default().into()),
        (NodeId(4), Restriction::new(["team"]).into()),
    ];
    assert_eq!(world.ledger.member_list().restrictions(), &expected.into());
}

#[test]
fn restriction_only_narrows_and_retires_the_agents_that_it_excludes() {
    let mut world = with_worker();
    let node_incarnation = world.start(N2, 1);
    let spec = |namespace: &str| AgentSpec {
        namespace: namespace.to_owned(),
        node: N2,
        node_incarnation,
        ..worker("w")
    };
    let agents = ["a", "b"].map(|namespace| world.register(spec(namespace)).0);
    for namespaces in [&[][..], &["a", "b"], &["a"]] {
        assert_eq!(world.outcome(restrict(N2, namespaces)), Outcome::Done);
    }
    let is_retired =
        agents.map(|agent| world.views().agent(agent).expect("listed").retired.is_some());
    assert_eq!(is_retired, [false, true]);
    assert!(matches!(world.refusal(registration(spec("b"))), RequestError::Denied(_)));
    for wider in [restrict(N2, &[]), restrict(N2, &["a", "c"]), restrict(N1, &["a"])] {
        assert!(matches!(world.refusal(wider), RequestError::Conflict(_)));
    }
    assert!(matches!(world.refusal(restrict(N2, &[""])), RequestError::Invalid(_)));
    assert!(matches!(world.refusal(restrict(NodeId(9), &[])), RequestError::NotFound(_)));

    world.apply(deploy("b", ""));
    let placements = world.ledger.placements(world.now, |_agent| false);
    assert!(placements.iter().all(|placement| !placement.add.contains(&N2)), "{placements:?}");
}

#[test]
fn restricted_copy_lacks_the_values_of_foreign_variables() {
    let (mut world, restriction) = (with_worker(), Restriction::new(["own"]));
    let mut copy = Ledger::new(&Faults::none());
    let values =
        |copy: &Ledger| Vec::from_iter(copy.deployments().map(|it| it.spec.env["URL"].clone()));
    for namespace in ["foreign", "own"] {
        assert_eq!(world.outcome(deploy(namespace, "first")), Outcome::Done);
    }
    let snapshot = world.ledger.restricted_snapshot(&restriction);
    copy.mirror_snapshot(copy.clone(), &snapshot).expect("a valid snapshot");
    assert_eq!(values(&copy), ["", "first"]);
    assert_eq!(Vec::from_iter(copy.deployments().map(|it| it.spec.args.concat())), ["", "first"]);
    assert!(copy.needs_blob(&Digest::of(b"own")) && !copy.needs_blob(&Digest::of(b"foreign")));

    for namespace in ["foreign", "own"] {
        world.apply(crate::Command::from(deploy(namespace, "second")).by(Some("ci".into())));
    }
    let entries = world.ledger.restricted_entries_after(copy.index(), &restriction);
    for (index, entry) in entries.expect("retained") {
        copy.mirror_entry(index, &entry).expect("a known command");
    }
    assert_eq!(values(&copy), ["", "second"]);
    let mut fresh = Ledger::new(&Faults::none());
    fresh
        .mirror_snapshot(fresh.clone(), &world.ledger.restricted_snapshot(&restriction))
        .expect("valid");
    assert_eq!(copy.system_digest(), fresh.system_digest());
}
