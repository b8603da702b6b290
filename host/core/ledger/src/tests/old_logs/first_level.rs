//! Random histories at the first feature level, checked like those of today's.

use proptest::prelude::*;

use quorate_types::attestation::AttemptFailure;
use quorate_types::worker::AttemptEnd;

use crate::feature_level::FEATURE_LEVEL_FIRST;
use crate::tests::histories::{actions, check_history};
use crate::{Command, ShardCommand, SystemCommand, TaskBatch};

#[expect(clippy::wildcard_enum_match_arm, reason = "the histories have no other later command")]
fn at_first_level(command: Command) -> Vec<Command> {
    match command {
        Command::System(SystemCommand::Register(registration)) => {
            vec![SystemCommand::RegisterAgent(registration.spec).into()]
        }
        Command::System(SystemCommand::OfferPolicy(offer)) => {
            vec![SystemCommand::ActivatePolicyV1(offer.activate).into()]
        }
        Command::Shard(ShardCommand::SubmitTasks(batches)) => {
            let submissions = batches.into_iter().flat_map(TaskBatch::into_submissions);
            vec![ShardCommand::SubmitTasksV1(submissions.collect()).into()]
        }
        Command::Shard(ShardCommand::Finish { attempts, .. }) => {
            attempts.into_iter().map(|(end, _plan)| report(end).into()).collect()
        }
        Command::Shard(ShardCommand::Lose(attempts)) => {
            let leases = attempts.iter().map(|lost| (lost.task, lost.token)).collect();
            vec![ShardCommand::Expire { leases, reason: "silence".to_owned() }.into()]
        }
        Command::Shard(ShardCommand::Sweep) => vec![ShardCommand::SweepV1.into()],
        command => {
            assert_eq!(command.level(), FEATURE_LEVEL_FIRST, "{command:?}");
            vec![command]
        }
    }
}

fn report(AttemptEnd { task, token, result, .. }: AttemptEnd) -> ShardCommand {
    match result {
        Ok(result) => ShardCommand::Complete { task, token, result },
        Err(AttemptFailure { error, retry }) => ShardCommand::Fail { task, token, error, retry },
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: crate::tests::sample(25, 1000),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn random_histories_satisfy_invariants(
        choices in proptest::collection::vec(actions(), 1..160),
        held_at in 0..160_usize,
    ) {
        check_history(FEATURE_LEVEL_FIRST, at_first_level, &choices, held_at);
    }
}
