//! A log cannot hold a command before it has reached the command's feature level.

use quorate_types::access::{AccessChange, NewInvitation};
use quorate_types::deployment::DeploymentSpec;
use quorate_types::member::Labels;
use quorate_types::policy_rules::PolicyRules;
use quorate_types::policy_slot::OnError;
use quorate_types::{Digest, Faults, Index, Submission, Time};

use crate::tests::fixture::{N1, World, member, task};
use crate::tests::system::{backups, call_tokens, rollouts, secrets};
use crate::{ApplyError, ClusterCommand, Command, Ledger, Outcome, ShardCommand, SystemCommand};

#[track_caller]
fn assert_needs_level(level: u32, command: SystemCommand) {
    let mut world = World::at_level(level - 1);
    let before = world.ledger.digest();

    let early = world.ledger.apply(Index(99), &Command::from(command).encode(world.now));
    assert_eq!(early, Err(ApplyError::Early { level, agreed: level - 1 }));
    assert_eq!(world.ledger.digest(), before);
}

#[test]
fn worker_commands_need_level_13() {
    let invitation = NewInvitation { hash: Digest::default(), uses: 1, ttl_ms: 1 };
    for command in [
        ClusterCommand::AdmitWorker(member(2)),
        ClusterCommand::JoinWorker(member(2)),
        ClusterCommand::SetLabels(N1, Labels::new()),
        ClusterCommand::ChangeAccess(AccessChange::InviteWorkers(invitation)),
    ] {
        assert_needs_level(13, SystemCommand::Cluster(command));
    }
}

#[test]
fn submission_with_a_delay_needs_level_15() {
    let level = |delay_ms| {
        let submission = Submission { delay_ms, ..Submission::new(task(&[]), (1, 1, 1)) };
        Command::from(ShardCommand::SubmitTasksV1(vec![submission])).level()
    };
    assert_eq!([0, 1].map(level), [1, 15]);
}

#[test]
fn secrets_and_settings_need_level_19() {
    assert_eq!(World::at_level(18).outcome(secrets::deploy("a", &[])), Outcome::Done);

    let mut spec = DeploymentSpec::default();
    spec.env.insert("MODEL".to_owned(), "small".to_owned());
    let mut world = World::at_level(19);
    for command in [
        secrets::set("KEY", 1),
        secrets::deploy("a", &["KEY"]),
        secrets::deploy_spec("a", spec),
        SystemCommand::RemoveSecret(secrets::id("KEY")),
    ] {
        assert_needs_level(19, command.clone());
        assert_eq!(world.outcome(command), Outcome::Done);
    }
}

#[test]
fn backup_commands_need_level_26() {
    assert_needs_level(26, backups::create("nightly", true));
    assert_needs_level(26, backups::record(Time(1)));
}

#[test]
fn call_tokens_and_policy_rules_need_level_27() {
    assert_needs_level(27, call_tokens::create(call_tokens::models(1)));

    let rejecting = PolicyRules::new(OnError::Reject, Some(50_000));
    assert_needs_level(27, rollouts::offer_with("model", rejecting));
}

#[test]
fn admitting_a_restricted_worker_needs_level_28() {
    assert_needs_level(28, SystemCommand::Cluster(ClusterCommand::AdmitRestricted(member(2))));
}

#[test]
fn shard_command_stops_a_binary_that_lacks_its_level() {
    let batch = Command::Batch(vec![ShardCommand::SweepV1.into()]);
    let templates = Command::from(ShardCommand::SubmitTasksV2(Vec::new()));

    for (level, command) in [(16, batch), (25, templates)] {
        let older = Faults::none().with(|bugs| bugs.feature_level_known = Some(level - 1));
        let applied = Ledger::new(&older).apply(Index(1), &command.encode(Time(1)));
        assert_eq!(applied, Err(ApplyError::Level { raised: level, known: level - 1 }));
    }
}
