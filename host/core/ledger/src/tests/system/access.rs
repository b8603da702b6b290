//! Tokens, invitations, actors and drained nodes.

use std::time::Duration;

use quorate_types::access::{AccessChange, Joiner, NewInvitation, NewToken, Role, hash_secret};
use quorate_types::agent::Registration;
use quorate_types::{Digest, GroupId, Incarnation, NodeId, RequestError, Time};

use crate::feature_level::FEATURE_LEVEL_SUPPORTED;
use crate::tests::fixture::{N1, World, agent, joiner, member, registration, task, worker};
use crate::{ClusterCommand, Command, GenerationReset, Outcome, Reservation, SystemCommand};

fn world() -> World {
    let mut world = World::with_node();
    world.apply(SystemCommand::SeedMembers(vec![member(1)]));
    world
}

fn cluster(command: ClusterCommand) -> SystemCommand {
    SystemCommand::Cluster(command)
}

fn access(change: AccessChange) -> SystemCommand {
    cluster(ClusterCommand::ChangeAccess(change))
}

fn hash(secret: &str) -> Digest {
    hash_secret(secret.as_bytes())
}

fn create(name: &str, secret: &str, ttl_ms: Option<u64>) -> SystemCommand {
    let (name, namespaces) = (name.to_owned(), ["team".to_owned()].into());
    access(AccessChange::CreateToken(NewToken {
        name,
        role: Role::Worker,
        namespaces,
        ttl_ms,
        hash: hash(secret),
    }))
}

fn invite(secret: &str, uses: u32) -> SystemCommand {
    access(AccessChange::Invite(NewInvitation { hash: hash(secret), uses, ttl_ms: 60_000 }))
}

/// Joins as a leader does: checks the request, and applies the resulting command.
fn join(world: &mut World, secret: &str, joiner: Joiner) -> Result<Outcome, String> {
    let command = world.ledger.join(world.now, Some(hash(secret)), joiner);
    Ok(world.outcome(cluster(command.map_err(|error| error.to_string())?)))
}

#[test]
fn token_is_found_by_its_secret_until_revoked_and_its_name_is_unique() {
    let mut world = world();
    let created = world.outcome(create("ci", "one", Some(1000)));
    assert_eq!(world.outcome(create("ci", "one", Some(1000))), created);
    world.restart();
    let token = world.ledger.token(&hash("one")).expect("a token");
    assert!(token.allows("team") && !token.allows("default") && !token.is_expired(world.now));
    assert_eq!(world.ledger.token(&hash("two")), None);
    for (command, expected) in [
        (create("ci", "two", None), "already exists"),
        (create("other", "one", None), "same secret"),
        (create("Admin", "two", None), "belongs to the token in the nodes' config"),
        (create("a\nb", "two", None), "control characters"),
        (create("", "two", None), "must not be empty"),
        (create("zero", "two", Some(0)), "must not be zero"),
        (access(AccessChange::RevokeToken("nobody".into())), "does not exist"),
    ] {
        let refusal = world.refusal(command).to_string();
        assert!(refusal.contains(expected), "{refusal}");
    }
    world.wait(Duration::from_secs(1)).apply(create("ci", "two", None));
    assert_eq!(world.ledger.token(&hash("one")), None, "an expired token gives up its name");
    world.apply(access(AccessChange::RevokeToken("ci".into())));
    assert_eq!(world.ledger.access_list().tokens, []);
}

#[test]
fn invitation_admits_its_uses_once_each_under_new_ids() {
    let mut world = world();
    world.apply(invite("two", 2));
    let rival = world.ledger.join(world.now, Some(hash("two")), joiner(8)).expect("a command");
    assert!(Command::admits(&Command::from(cluster(rival.clone())).encode(Time(1)), NodeId(2)));
    assert_eq!(join(&mut world, "two", joiner(7)), Ok(Outcome::Joined(NodeId(2))));
    assert!(matches!(world.refusal(cluster(rival)), RequestError::Busy { .. }), "its id is taken");
    let same_address = Joiner { peer: "other".into(), ..joiner(7) };
    assert!(
        join(&mut world, "two", same_address).is_err_and(|why| why.contains("member remove 2"))
    );
    world.apply(SystemCommand::RemoveMember(NodeId(2)));
    assert_eq!(join(&mut world, "two", joiner(8)), Ok(Outcome::Joined(NodeId(3))));

    for secret in ["late", "revoked"] {
        world.apply(invite(secret, 1));
    }
    world.apply(access(AccessChange::RevokeInvitation(hash("revoked").short())));
    world.wait(Duration::from_secs(60)).restart();
    assert_eq!(join(&mut world, "two", joiner(8)), Ok(Outcome::Joined(NodeId(3))), "a repetition");
    for (secret, expected) in [
        ("two", "is used up"),
        ("late", "has expired"),
        ("revoked", "was revoked"),
        ("foreign", "no such invitation"),
    ] {
        let refusal = join(&mut world, secret, joiner(9)).expect_err(secret);
        assert!(refusal.contains(expected), "{refusal}");
    }
    assert_eq!(world.ledger.access_list().invitations[0].joined, [2, 3].map(NodeId));
}

#[test]
fn ended_invitations_make_way_and_none_survives_a_restore() {
    let mut world = world();
    world.apply(create("ci", "one", None));
    for number in 0..256 {
        world.apply(invite(&number.to_string(), 1));
    }
    assert!(matches!(world.refusal(invite("more", 1)), RequestError::Full { .. }));
    let more = world.wait(Duration::from_secs(60)).outcome(invite("more", 1));
    assert!(matches!(more, Outcome::Invitation(_)), "{more:?}");
    let reset = GenerationReset {
        members: vec![member(1)],
        max_node_id: N1,
        reason: "restored".into(),
        feature_level: FEATURE_LEVEL_SUPPORTED,
    };
    let left = world.ledger.clone().reset_generation(world.ledger.index(), &reset).access_list();
    assert_eq!((left.tokens.len(), left.invitations.len()), (1, 0));
}

#[test]
fn audit_entry_names_its_actor() {
    let mut world = world();
    let by = |command: SystemCommand| Command::from(command).by(Some("deploy".into()));
    let key = quorate_types::idempotency::Idempotency::new("", "k", Digest::default());
    world.apply(by(create("ci", "one", None)).keyed(Some(key)));
    world.apply(by(registration(worker("not audited"))));
    world.apply(cluster(ClusterCommand::SetAddress(N1, "moved:7401".into())));
    world.restart();
    let records = world.ledger.audit_records(2);
    let seen: Vec<_> = records.iter().map(|one| (&*one.entry.act, one.actor.as_deref())).collect();
    assert_eq!(seen, [("change address", None), ("create token", Some("deploy"))]);
    assert_eq!(world.ledger.member_list().get(N1).map(|one| &*one.address), Some("moved:7401"));
}

#[test]
fn drained_node_gives_up_hosted_work_and_its_primaries() {
    let mut world = world();
    world.apply(SystemCommand::AdmitMember(member(2)));
    let second = world.start(NodeId(2), 1);
    let serving = |world: &World| {
        let wanted = task(&["work"]).requirements();
        world.ledger.agents_for(&wanted).map(|one| one.spec.name.clone()).collect::<Vec<_>>()
    };
    for name in ["primary", "plain"] {
        world.register(agent(name, N1, Incarnation(1), &["work"]));
    }
    world.register(worker("external"));
    let spare = agent("spare", NodeId(2), second, &["work"]);
    world.apply(SystemCommand::Register(Registration {
        standby_for: Some("primary".into()),
        ..spare.into()
    }));
    world.apply(cluster(ClusterCommand::Drain(N1, true)));
    world.restart();
    assert_eq!(serving(&world), ["external", "spare"]);
    world.apply(cluster(ClusterCommand::Drain(N1, false)));
    assert_eq!(serving(&world), ["plain", "external", "spare"]);
    assert!(matches!(
        world.refusal(cluster(ClusterCommand::Drain(NodeId(9), true))),
        RequestError::NotFound(_)
    ));
}

#[test]
fn members_that_an_operator_passed_over_are_not_promoted() {
    let mut world = world();
    let group = GroupId::SYSTEM;
    world.apply(SystemCommand::AdmitMember(member(2)));
    assert!(world.ledger.may_promote(group, NodeId(2)));
    world.apply(cluster(ClusterCommand::ReserveChosen(Reservation { group, voters: [N1].into() })));
    world.apply(SystemCommand::AdmitMember(member(3)));
    assert_eq!([2, 3].map(|id| world.ledger.may_promote(group, NodeId(id))), [false, true]);
}

#[test]
fn only_a_write_to_a_small_table_counts_as_a_change_of_plugins() {
    let mut world = world();
    world.apply(create("first", "one", None));
    let before = world.ledger.clone();

    world.register(worker("w"));
    world.refusal(create("first", "another", None));
    assert!(world.ledger.has_plugins_of(&before));

    world.apply(create("second", "two", None));
    assert!(!world.ledger.has_plugins_of(&before));
}
