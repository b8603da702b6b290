//! One attempt of a workflow: replays its program from the top, as a client library does.
//!
//! While faults are injected, attempts also crash, fail, stall past their lease, repeat writes, skip
//! reading the journal, and write under an earlier token.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::AsyncRuntime as _;
use quorate_types::rng::Rng;
use quorate_types::service::{Consistency, op};
use quorate_types::view::LeaseGrant;
use quorate_types::workflow::{
    ENTRY_CANCEL, EntryContent, EntryKind, JournalEntry, JournalWrite, NewEntry, Wait,
};
use quorate_types::{Digest, Payload, Reply, Request, RequestError, TaskId, Token};

use super::{LEASE_TTL_MS, pause, submission};
use crate::checkers::program::{
    NO_VALUE, Op, Program, mix, number_of, number_value, step_number, step_value,
};
use crate::invariant::Invariant;
use crate::runtime::SimRuntime;
use crate::workload::Api;

const TRIES: usize = 5;
const LARGE_STEP_ONE_IN: u64 = 8;
/// Some grace periods are shorter than this.
const COMPENSATION_MS: u64 = 400;

/// The reason why an attempt has no result.
enum Stop {
    /// The attempt suspended, crashed or lost its lease, and reports nothing.
    Silent,
    Failed {
        retry: bool,
    },
    /// The journal has a graceful cancel.
    Cancelled,
}

struct Attempt {
    api: Api,
    rng: Rng,
    task: TaskId,
    token: Token,
    journal: BTreeMap<String, JournalEntry>,
    /// The highest `seq` that this attempt has read.
    after: u64,
}

pub(super) async fn perform(api: Api, rng: Rng, LeaseGrant { lease, spec, .. }: LeaseGrant) {
    let Some(program) = Program::of(&spec.labels) else { return };
    let (task, token) = (lease.task, lease.token);
    let mut attempt = Attempt { api, rng, task, token, journal: BTreeMap::new(), after: 0 };
    let fail = |retry| Request::Fail(task, token, "drawn to fail".to_owned(), retry);
    let report = match attempt.run(program).await {
        Ok(result) => Request::Complete(task, token, number_value(result)),
        Err(Stop::Failed { retry }) => fail(retry),
        Err(Stop::Cancelled) => match attempt.compensate().await {
            Ok(()) => fail(false),
            Err(_stop) => return,
        },
        Err(Stop::Silent) => return,
    };
    // If the report is lost, the lease expires.
    drop(attempt.send("report", report).await);
}

fn step(name: String, number: u64, token: Token) -> NewEntry {
    let content = EntryContent::Step { result: Ok(step_value(number, token)), took_ms: 0 };
    NewEntry::new(name, content)
}

fn child(name: String, program: Program, detached: bool) -> NewEntry {
    let content = EntryContent::Child { submission: Box::new(submission(program)), detached };
    NewEntry::new(name, content)
}

fn attached(children: Vec<(String, Program)>) -> Vec<NewEntry> {
    children.into_iter().map(|(name, program)| child(name, program, false)).collect()
}

fn mix_entry(state: u64, entry: &JournalEntry) -> u64 {
    mix(state, entry.value.as_ref().and_then(number_of).unwrap_or(NO_VALUE))
}

impl Attempt {
    async fn run(&mut self, program: Program) -> Result<u64, Stop> {
        // Otherwise the first write repeats an entry, and its reply brings the journal.
        if self.rng.bernoulli(700_000) {
            self.read().await?;
            self.check_cancel()?;
        }
        if program.seed.is_multiple_of(LARGE_STEP_ONE_IN) {
            self.add_large_step().await?;
        }

        let mut state = program.seed;
        for (name, op) in program.ops() {
            self.misbehave().await?;
            let is_race = matches!(op, Op::First(_));
            let is_awaited = !matches!(op, Op::Spawn { .. });
            let entries = match op {
                Op::Step => vec![step(name, step_number(state), self.token)],
                Op::Sleep { sleep_ms } => {
                    vec![NewEntry::new(name, EntryContent::Sleep { sleep_ms })]
                }
                Op::Signal { timeout_ms } => {
                    let content = EntryContent::Signal { timeout_ms: Some(timeout_ms) };
                    vec![NewEntry::new(name, content)]
                }
                Op::All(children) | Op::First(children) => attached(children),
                Op::Spawn { child: program, detached } => vec![child(name, program, detached)],
                Op::Fail => return Err(Stop::Failed { retry: false }),
            };
            let names = entries.iter().map(|entry| entry.name.clone()).collect();
            let wait = Wait { on: names, need: is_race.then_some(1) };
            self.add(entries, is_awaited.then_some(&wait)).await?;
            self.check_cancel()?;
            if is_race {
                let first = self.settled(&wait).min_by_key(|entry| entry.seq);
                state = first.into_iter().fold(state, mix_entry);
            } else if is_awaited {
                state = self.settled(&wait).fold(state, mix_entry);
            }
        }
        let entries = self.journal.values();
        Ok(entries.filter(|entry| entry.kind == EntryKind::Dependency).fold(state, mix_entry))
    }

    /// Records a step whose value is a blob, which the servers must then keep.
    async fn add_large_step(&mut self) -> Result<(), Stop> {
        let name = "large".to_owned();
        if self.journal.contains_key(&name) {
            return Ok(());
        }

        let value = Bytes::from(format!("the large value of {}", self.task));
        if !self.api.put_blob(&mut self.rng, &value).await {
            return Err(Stop::Failed { retry: true });
        }
        let size = u64::try_from(value.len()).unwrap_or(u64::MAX);
        let result = Ok(Payload::Blob { digest: Digest::of(&value), size });
        let content = EntryContent::Step { result, took_ms: 0 };
        self.add(vec![NewEntry::new(name, content)], None).await?;
        self.check_cancel()
    }

    fn check_cancel(&self) -> Result<(), Stop> {
        if self.journal.contains_key(ENTRY_CANCEL) { Err(Stop::Cancelled) } else { Ok(()) }
    }

    async fn compensate(&mut self) -> Result<(), Stop> {
        let content = EntryContent::Sleep { sleep_ms: COMPENSATION_MS };
        let sleep = NewEntry::new("undo-sleep".to_owned(), content);
        let wait = Wait { on: vec![sleep.name.clone()], need: None };
        self.add(vec![step("undo".to_owned(), NO_VALUE, self.token), sleep], Some(&wait)).await
    }

    fn draws(&mut self, ppm: u32) -> bool {
        !self.api.is_over() && self.rng.bernoulli(ppm)
    }

    async fn misbehave(&mut self) -> Result<(), Stop> {
        pause(&mut self.rng, 20).await;
        if self.draws(10_000) {
            return Err(Stop::Silent);
        }
        if self.draws(20_000) {
            return Err(Stop::Failed { retry: true });
        }
        if self.draws(10_000) {
            SimRuntime::sleep(Duration::from_millis(LEASE_TTL_MS + self.rng.below(1_000))).await;
        }
        if self.draws(30_000) {
            let token = Token(self.token.0 - 1);
            let write = self.write_of(vec![step("stale".to_owned(), NO_VALUE, token)], None);
            let request = op::write_journal(JournalWrite { token, ..write }).request;
            let reply = self.api.request_any(&mut self.rng, "stale write", request).await;
            let is_refused = matches!(reply, Some(Err(RequestError::Conflict(_))));
            self.api.world().count(|stats| stats.stale_writes += u64::from(is_refused));
        }
        Ok(())
    }

    /// The settled entries of a wait, in the order of its names.
    fn settled<'a>(&'a self, wait: &'a Wait) -> impl Iterator<Item = &'a JournalEntry> {
        let entries = wait.on.iter().filter_map(|name| self.journal.get(name));
        entries.filter(|entry| entry.settled.is_some())
    }

    fn meets(&self, wait: &Wait) -> bool {
        let need = wait.need.and_then(|need| usize::try_from(need).ok());
        self.settled(wait).count() >= need.unwrap_or(wait.on.len())
    }

    /// Writes the entries that the journal lacks, and suspends unless the wait is met.
    async fn add(&mut self, mut entries: Vec<NewEntry>, wait: Option<&Wait>) -> Result<(), Stop> {
        entries.retain(|entry| !self.journal.contains_key(&entry.name));
        let wait = wait.filter(|wait| !self.meets(wait));
        if entries.is_empty() && wait.is_none() {
            return Ok(());
        }
        let write = self.write_of(entries, wait.cloned());
        self.api.world().update(|checkers| checkers.workflows.writing(&write));
        let request = op::write_journal(write).request;
        if self.draws(150_000) {
            self.send("write", request.clone()).await?;
        }
        let Reply::JournalWritten(written) = self.send("write", request).await? else {
            return Err(Stop::Silent);
        };
        self.merge(written.entries);
        if written.suspended {
            return Err(Stop::Silent);
        }
        if wait.is_some_and(|wait| !self.meets(wait)) && self.check_cancel().is_ok() {
            let message = format!("{} did not suspend, but {wait:?} is not met", self.task);
            self.api.world().report(Invariant::Wakeup, message);
        }
        Ok(())
    }

    fn write_of(&self, entries: Vec<NewEntry>, suspend: Option<Wait>) -> JournalWrite {
        let Self { task, token, after, .. } = *self;
        JournalWrite {
            task,
            token,
            after,
            entries,
            handled: Vec::new(),
            events: Vec::new(),
            suspend,
        }
    }

    async fn read(&mut self) -> Result<(), Stop> {
        let request = op::journal(self.task, self.after, Consistency::Linearizable).request;
        let Reply::Journal(page) = self.send("read journal", request).await? else {
            return Err(Stop::Silent);
        };
        self.merge(page.entries);
        Ok(())
    }

    /// Adds a page. These journals are far too short to have a second one.
    fn merge(&mut self, page: Vec<JournalEntry>) {
        self.api.world().check(|checkers| checkers.workflows.read(self.task, self.after, &page));
        for entry in page {
            self.after = entry.seq;
            self.journal.insert(entry.name.clone(), entry);
        }
    }

    /// Sends a request to one node after another. A conflict means that the lease is lost.
    async fn send(&mut self, label: &str, request: Request) -> Result<Reply, Stop> {
        for _ in 0..TRIES {
            match self.api.request_any(&mut self.rng, label, request.clone()).await {
                Some(Ok(reply)) => return Ok(reply),
                Some(Err(RequestError::Conflict(_))) => break,
                Some(Err(_)) | None => pause(&mut self.rng, 200).await,
            }
        }
        Err(Stop::Silent)
    }
}
