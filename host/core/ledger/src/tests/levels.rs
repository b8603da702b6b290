//! Feature levels: binaries of two levels compute the same state while the cluster is at the lower
//! one. After a raise, the older binary stops rather than diverge.

use quorate_types::{Faults, Index, NodeId, Time};

use super::fixture::{member, policy, task};
use super::system::members::reserve;
use crate::feature_level::FEATURE_LEVEL_SUPPORTED;
use crate::{ApplyError, Command, Ledger, RestoreError, ShardCommand, SystemCommand};

fn program(known: u32) -> Faults {
    Faults::none().with(|bugs| bugs.feature_level_known = Some(known))
}

/// Commands that a leader of either binary could log at level 1.
fn history() -> Vec<Command> {
    let submit = |number| {
        let nonce = (1, 1, number);
        let submission = quorate_types::Submission::new(task(&["echo"]), nonce);
        ShardCommand::SubmitTasksV1(vec![submission]).into()
    };
    vec![
        SystemCommand::SeedMembers([1, 2, 3].map(member).into()).into(),
        submit(1),
        SystemCommand::ActivatePolicyV1(policy("load-aware")).into(),
        SystemCommand::AdmitMember(member(4)).into(),
        submit(2),
        SystemCommand::RemoveMember(NodeId(4)).into(),
        ShardCommand::SweepV1.into(),
        SystemCommand::RaiseFeatureLevel(1).into(),
    ]
}

fn apply(ledger: &mut Ledger, commands: &[Command]) -> Vec<quorate_types::Digest> {
    let each = commands.iter().map(|command| {
        let index = Index(ledger.index().0 + 1);
        ledger.apply(index, &command.encode(Time(7_000_000))).expect("a supported command");
        assert_eq!(ledger.digest(), ledger.recompute_digest());
        ledger.digest()
    });
    each.collect()
}

fn at(known: u32) -> Ledger {
    Ledger::new(&program(known))
}

fn raise(level: u32) -> Command {
    SystemCommand::RaiseFeatureLevel(level).into()
}

#[test]
fn old_and_new_binaries_agree_until_level_is_raised() {
    let (mut older, mut newer) = (at(1), at(2));
    let before = apply(&mut older, &history());
    assert_eq!(before, apply(&mut newer, &history()));
    assert_eq!(older.snapshot(), newer.snapshot(), "the snapshots are identical");
    // The older binary reads the newer one's snapshot at the agreed level.
    let taken_over = Ledger::restore(at(1), &newer.snapshot()).expect("a level 1 snapshot");
    assert_eq!(taken_over.digest(), newer.digest());

    let stopped = older.digest();
    let index = Index(older.index().0 + 1);
    let rejected = older.apply(index, &raise(2).encode(Time(8_000_000)));
    assert_eq!(rejected, Err(ApplyError::Level { raised: 2, known: 1 }));
    assert_eq!(older.digest(), stopped, "an unsupported entry changes nothing");

    // An upgraded node continues exactly like one that always ran the newer binary.
    let mut updated = Ledger::restore(at(2), &older.snapshot()).expect("a valid snapshot");
    let after = [raise(2), reserve(1, &[1, 2]).into(), history()[1].clone()];
    assert_eq!(apply(&mut updated, &after), apply(&mut newer, &after));
    assert_eq!(updated.snapshot(), newer.snapshot());
    let old = Ledger::restore(at(1), &newer.snapshot());
    assert_eq!(old.err(), Some(RestoreError::Level { agreed: 2, known: 1 }));
}

#[test]
fn command_above_agreed_level_is_an_error() {
    let mut newer = at(2);
    apply(&mut newer, &history());
    let index = Index(newer.index().0 + 1);
    let early = newer.apply(index, &Command::from(reserve(1, &[1])).encode(Time(8_000_000)));
    assert_eq!(early, Err(ApplyError::Early { level: 2, agreed: 1 }));
    let known = Ledger::new(&Faults::none());
    assert_eq!((known.feature_level(), known.supported_level()), (1, FEATURE_LEVEL_SUPPORTED));
}
