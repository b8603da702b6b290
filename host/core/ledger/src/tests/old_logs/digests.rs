//! A seeded log that mixes the superseded commands with today's has the digests that release 0.1.0
//! computed. Every command has an idempotency key, so the digests cover the outcomes too.
//!
//! Never change `STATES` to make the test pass: while `ENTRIES` matches, a difference means that
//! stored logs would replay differently.

use std::time::Duration;

use quorate_types::attestation::AttemptFailure;
use quorate_types::idempotency::Idempotency;
use quorate_types::queue::ScopedName;
use quorate_types::quota::{Quota, QuotaChange};
use quorate_types::recovery::TaskSelector;
use quorate_types::rng::Rng;
use quorate_types::worker::AttemptEnd;
use quorate_types::workflow::{
    ENTRY_INTERRUPTED, EntryContent, GraphTask, JournalWrite, NewEntry, Wait,
};
use quorate_types::{
    AgentId, Digest, Faults, Incarnation, Payload, PolicyEpoch, Submission, TaskId, TaskSpec, Token,
};

use crate::limits::Limits;
use crate::tests::fixture::{World, assignment, task, text};
use crate::tests::shard::workflows::sessions::turn;
use crate::tests::shard::workflows::{Lease, adds, child, expect, signal, sleep, spawn, step};
use crate::{Command, ShardCommand, SystemCommand, TaskBatch};

/// The digest of all generated entries.
const ENTRIES: &str = "71050407f3dd4e49a635c334277fc557fda39034c683bea43f4d0c8ce715f475";
/// The digest of the ledger's digests after each of them.
const STATES: &str = "fc1a06b5948fe238d70bd031954e44bcb221601bc0db4413737051eb02855c89";

/// Small limits, so that short logs reach them.
const LIMITS: Limits = Limits {
    agents_max: 1,
    open_max: 30,
    open_bytes_max: 6000,
    finished_max: 4,
    finished_bytes_max: 4000,
    kept_max: u64::MAX,
};

struct Log {
    world: World,
    worker: (AgentId, Incarnation),
    rng: Rng,
    nonce: u64,
}

impl Log {
    fn new(seed: u64) -> Self {
        let mut world = World::empty(&Faults::none(), LIMITS);
        world.apply(SystemCommand::RaiseFeatureLevel(27));
        let worker = world.with_agent(&["work"]);

        let mut quota = Quota::default();
        quota.stored.blob_bytes = Some(10);
        let id = ScopedName::new("default", "quota");
        let change = QuotaChange { id, quota: Some(quota), is_confined: false };
        world.apply(ShardCommand::ChangeQuota(Box::new(change), 1));

        Self { world, worker, rng: Rng::new(seed), nonce: 0 }
    }

    fn choose<T: Clone>(&mut self, all: &[T]) -> Option<T> {
        let nth = self.rng.below(all.len().max(1) as u64);
        all.get(usize::try_from(nth).expect("small")).cloned()
    }

    fn name(&mut self) -> String {
        format!("n{}", self.rng.below(6))
    }

    fn task(&mut self) -> TaskId {
        let all: Vec<_> = self.world.ledger.task_ids().collect();
        self.choose(&all).unwrap_or(TaskId(0))
    }

    fn lease(&mut self) -> Lease {
        let all: Vec<_> = self.world.ledger.leases().map(|it| (it.task, it.token)).collect();
        self.choose(&all).unwrap_or((TaskId(0), Token(0)))
    }

    fn value(&mut self) -> Payload {
        match self.rng.below(8) {
            size @ 5.. => Payload::Blob { digest: Digest::of(&size.to_be_bytes()), size },
            0 => text(&"x".repeat(5000)),
            _ => text("small"),
        }
    }

    fn submission(&mut self) -> Submission {
        let spec = match self.rng.below(6) {
            0 => turn("chat"),
            1 => TaskSpec { namespace: "other".to_owned(), ..task(&["work"]) },
            2 => TaskSpec { idempotency_key: Some(self.name()), ..task(&["work"]) },
            _ => task(&["work"]),
        };
        self.nonce += 1;
        let delay_ms = if self.rng.below(4) == 0 { 2000 } else { 0 };
        Submission { delay_ms, ..Submission::new(spec, (1, 1, self.nonce)) }
    }

    fn submit(&mut self) -> ShardCommand {
        let submissions = vec![self.submission(), self.submission()];
        match self.rng.below(4) {
            0 => ShardCommand::SubmitTasksV1(submissions),
            1 => ShardCommand::SubmitTasksV2(TaskBatch::group(submissions)),
            2 => ShardCommand::SubmitTasks(TaskBatch::group(submissions)),
            _ => {
                let spec = TaskSpec { idempotency_key: Some(self.name()), ..task(&["work"]) };
                let submission = Submission::new(spec, (1, 1, self.nonce));
                let only = GraphTask { name: "only".to_owned(), after: Vec::new(), submission };
                ShardCommand::SubmitGraph(vec![only])
            }
        }
    }

    fn entry(&mut self) -> NewEntry {
        let name = self.name();
        match self.rng.below(14) {
            0..=2 => child(&name),
            3 => spawn(&name, task(&["work"]), true),
            4 => expect(&name, Some(3000)),
            5 => sleep(&name, 1000),
            6 => step(&format!("$running/{name}"), "true"),
            7 => step(&format!("$failed/1/{name}"), "503"),
            8 => step(ENTRY_INTERRUPTED, &name),
            9 => {
                let submission = Submission::new(turn("chat"), (0, 0, 0));
                NewEntry::new(name, EntryContent::Send(Box::new(submission)))
            }
            _ => NewEntry::new(name, EntryContent::Step { result: Ok(self.value()), took_ms: 1 }),
        }
    }

    fn write(&mut self) -> ShardCommand {
        let lease = self.lease();
        let entries: Vec<_> = (0..=self.rng.below(2)).map(|_| self.entry()).collect();
        let wait = Wait { on: vec![entries[0].name.clone()], need: None };
        let write = JournalWrite {
            after: self.rng.below(2) * 100,
            suspend: (self.rng.below(4) == 0).then_some(wait),
            ..adds(lease, entries)
        };

        match self.rng.below(4) {
            0 => ShardCommand::WriteJournalV1(write),
            1 => ShardCommand::WriteJournalV2(write),
            2 => ShardCommand::WriteJournal(write),
            _ => ShardCommand::WriteWhileLeaving(write),
        }
    }

    fn finish(&mut self) -> ShardCommand {
        let (task, token) = self.lease();
        let result = self.value();
        let failure = AttemptFailure { error: "it broke".to_owned(), retry: true };
        let ended = if self.rng.below(3) == 0 { Err(failure) } else { Ok(result.clone()) };
        let attempts = vec![(AttemptEnd::new(task, token, ended), None)];

        match self.rng.below(6) {
            0 | 1 => ShardCommand::FinishV1 { namespace: None, attempts },
            2 | 3 => ShardCommand::Finish { namespace: None, attempts },
            4 => ShardCommand::Complete { task, token, result },
            _ => ShardCommand::CompleteOrDefer(task, token, result),
        }
    }

    fn control(&mut self) -> ShardCommand {
        let id = self.task();
        let ms = self.rng.below(3) * 2000;
        match self.rng.below(8) {
            0 => ShardCommand::Cancel(id),
            1 => ShardCommand::CancelTasksV1(TaskSelector::Id(id), ms),
            2 => ShardCommand::CancelTasks(TaskSelector::Id(id), ms),
            3 => ShardCommand::SkipTimeV1("default".to_owned(), ms),
            4 => ShardCommand::SkipTime("default".to_owned(), ms),
            5 => ShardCommand::SweepV1,
            6 => ShardCommand::Sweep,
            _ => ShardCommand::RetryTasks(TaskSelector::Id(id)),
        }
    }

    fn command(&mut self) -> Command {
        match self.rng.below(40) {
            0..=2 => self.submit().into(),
            3..=9 => {
                let each = (0..3).map(|_| assignment(self.task(), self.worker, PolicyEpoch(0)));
                ShardCommand::Assign(each.collect()).into()
            }
            10..=23 => self.write().into(),
            24..=26 => {
                let (id, _token) = self.lease();
                signal(id, &self.name(), "outside").into()
            }
            27..=31 => self.finish().into(),
            32..=38 => self.control().into(),
            _ => {
                let civil = self.world.now + Duration::from_secs(60 * self.rng.below(4));
                let is_superseded = self.rng.below(2) == 0;
                if is_superseded { Command::SetClockV1(civil) } else { Command::SetClock(civil) }
            }
        }
    }
}

#[test]
fn seeded_logs_keep_their_digests() {
    let mut entries = Vec::new();
    let mut states = Vec::new();
    for seed in 0..40 {
        let mut log = Log::new(seed);
        for number in 0..250 {
            let key = Idempotency::new("default", &number.to_string(), Digest::default());
            let command = log.command().keyed(Some(key));
            log.world.wait(Duration::from_micros(250 * log.rng.below(1000)));

            entries.extend(command.encode(log.world.now));
            log.world.apply(command);
            states.extend(log.world.ledger.digest().0);
        }
    }

    assert_eq!(Digest::of(&entries).to_string(), ENTRIES, "the generator has changed");
    assert_eq!(Digest::of(&states).to_string(), STATES);
}
