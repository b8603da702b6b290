//! A run that pays in a step which may run only once. Its attempts end at random points, and an
//! operator tries every command on it, while a worker of release 0.1.0 competes for it.

use quorate_types::recovery::TaskSelector;
use quorate_types::rng::Rng;
use quorate_types::run::Pause;
use quorate_types::service::{Consistency, op};
use quorate_types::worker::WorkerRequest;
use quorate_types::workflow::{EntryContent, JournalWrite, NewEntry};
use quorate_types::{
    Faults, NodeId, Payload, Request, Submission, TaskId, TaskSpec, TaskState, Token,
};

use crate::invariant::Invariant;
use crate::runner::Outcome;
use crate::scenarios::Fixture;
use crate::scenarios::scripted_worker::{CAPABILITY, Worker};
use crate::scenarios::steps::{NODES, run_script, send, submit};

const START: &str = "$once/pay";
/// The rounds with faults. The run then has to complete.
const ROUGH_ROUNDS: u32 = 30;
const ROUNDS_MAX: u32 = 100;

/// Checks that the run completes, and has paid exactly once.
pub fn run_payment(seed: u64, shards: u16, faults: &Faults) -> Outcome {
    run_script(seed, shards, faults, Invariant::StartsOnce, async |fixture| {
        let node = |nth: u64| NODES[usize::try_from((seed + nth) % 3).unwrap_or(0)];
        let current = Worker::register(fixture, node(0), "v2").await?;
        let spec = TaskSpec { capabilities: vec![CAPABILITY.to_owned()], ..TaskSpec::default() };
        let task = submit(fixture, node(1), Submission::new(spec, (0, 0, 1))).await?;

        let rng = Rng::new(seed);
        let mut run = Payment { fixture, node: node(1), task, rng, is_rough: true, payments: 0 };
        let mut released = None;

        for round in 0..ROUNDS_MAX {
            run.is_rough = round < ROUGH_ROUNDS;
            if released.is_none() && run.has_entry(START).await? {
                released = Some(Worker::register_with(fixture, node(2), "v1", false).await?);
            }
            if let Some(released) = released
                && released.poll(fixture).await?.is_some()
            {
                return Err(format!("a worker that would repeat its payment got {task}"));
            }

            if let Some((_task, token)) = current.poll(fixture).await? {
                run.attempt(token).await?;
            }
            if run.payments > 1 {
                return Err(format!("{task} has paid twice"));
            }
            if run.operate().await? == TaskState::Completed {
                let has_paid = run.payments == 1;
                return has_paid.then_some(()).ok_or(format!("{task} has completed unpaid"));
            }
        }
        Err(format!("{task} has not completed"))
    })
}

struct Payment<'a> {
    fixture: &'a Fixture,
    node: NodeId,
    task: TaskId,
    rng: Rng,
    is_rough: bool,
    /// The bank's count.
    payments: u32,
}

impl Payment<'_> {
    fn goes_wrong(&mut self) -> bool {
        self.is_rough && self.rng.below(3) == 0
    }

    async fn has_entry(&self, name: &str) -> Result<bool, String> {
        let read = op::journal(self.task, 0, Consistency::Linearizable);
        let page = send(self.fixture, self.node, read).await?;
        Ok(page.entries.iter().any(|entry| entry.name == name))
    }

    async fn record(&self, token: Token, name: &str) -> Result<(), String> {
        let step = EntryContent::Step { result: Ok(Payload::Inline("1".into())), took_ms: 0 };
        let write = JournalWrite {
            task: self.task,
            token,
            after: 0,
            entries: vec![NewEntry::new(name.into(), step)],
            handled: Vec::new(),
            suspend: None,
            events: Vec::new(),
        };
        send(self.fixture, self.node, op::write_journal(write)).await.map(drop)
    }

    async fn attempt(&mut self, token: Token) -> Result<(), String> {
        self.record(token, "quote").await?;
        let has_result = self.has_entry("pay").await? || self.pay(token).await?;

        // While faults last, the run pauses after its payment, so that the operator has work.
        let report = if has_result && !self.is_rough {
            Request::Complete(self.task, token, Payload::default())
        } else {
            let reason = "the attempt has failed".to_owned();
            let pause = Pause { task: self.task, token, reason, until_retry: false };
            Request::Worker(WorkerRequest::PauseTask(pause))
        };
        send(self.fixture, self.node, report).await
    }

    /// Follows the workers' protocol. Returns whether the step has got a result.
    async fn pay(&mut self, token: Token) -> Result<bool, String> {
        if self.has_entry(START).await? {
            self.record(token, "$failed/1/pay").await?;
            return Ok(false);
        }

        self.record(token, START).await?;
        if self.goes_wrong() {
            return Ok(false);
        }
        self.payments += 1;
        if self.goes_wrong() {
            return Ok(false);
        }
        self.record(token, "pay").await.map(|()| true)
    }

    /// Asks the bank before it names the step, and is careless with all other commands.
    async fn operate(&mut self) -> Result<TaskState, String> {
        let Self { fixture, node, task, .. } = *self;
        let (view, _stale) = send(fixture, node, op::task(task, Consistency::Linearizable)).await?;
        if view.state != TaskState::Retrying {
            return Ok(view.state);
        }

        let is_in_doubt = view.run.is_some_and(|run| !run.in_doubt.is_empty());
        let command = if self.goes_wrong() {
            op::retry_from(task, "quote".to_owned())
        } else if !is_in_doubt {
            op::retry_tasks(TaskSelector::Id(task))
        } else if self.payments == 0 {
            op::retry_from(task, "pay".to_owned())
        } else {
            op::supply_result(task, "pay".to_owned(), "1".into())
        };
        send(fixture, node, command).await.map(|_changed| view.state)
    }
}
