//! Turns whose workers set no option. One pays, and then meets an outage, two versions that cannot
//! run it, and a stop. Another is cancelled while it pays.

use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_types::recovery::TaskSelector;
use quorate_types::run::{Pause, TENTATIVE_CANCEL_MS};
use quorate_types::service::{Consistency, StateQuery, op};
use quorate_types::session::SessionId;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::view::TaskView;
use quorate_types::worker::WorkerRequest;
use quorate_types::workflow::{EntryContent, JournalWrite, NewEntry};
use quorate_types::{
    Faults, GroupId, NodeId, Payload, Request, Submission, TaskId, TaskSpec, TaskState, Token,
};

use crate::invariant::Invariant;
use crate::runner::Outcome;
use crate::runtime::SimRuntime;
use crate::scenarios::Fixture;
use crate::scenarios::scripted_worker::{CAPABILITY, Worker};
use crate::scenarios::steps::{NODES, run_script, send, submit};

const SESSION: &str = "customer";
/// More than a task has by default.
const FAILURES: usize = 4;
/// These rounds of polls together outlast the longest backoff of those failures.
const ROUNDS: usize = 10;

/// Follows one turn that pauses on failure. The seed chooses the nodes of its workers and its client.
pub fn run_paused_turn(seed: u64, shards: u16, faults: &Faults) -> Outcome {
    run_script(seed, shards, faults, Invariant::NeverAbandoned, async |fixture| {
        let node = |nth: u64| NODES[usize::try_from((seed + nth) % 3).unwrap_or(0)];
        let old = Worker::register(fixture, node(0), "v1").await?;
        let turn = Turn::send(fixture, node(1), 1).await?;

        let mut token = turn.lease(&[old], old).await?;
        turn.pay(token).await?;

        // The failing turn tries the new version once. That worker polls first each time.
        let new = Worker::register(fixture, node(2), "v2").await?;
        let both = [new, old];
        turn.await_replicas().await?;
        turn.fail(token).await?;
        token = turn.lease(&[old, new], new).await?;
        turn.pause(token).await?;
        token = turn.lease(&both, old).await?;
        // Those two attempts count as failures.
        for _failure in 2..FAILURES {
            turn.fail(token).await?;
            token = turn.lease(&both, old).await?;
        }

        // A worker that came up during the outage tries a paused run too.
        turn.pause(token).await?;
        let token = turn.lease(&[old, new], new).await?;
        turn.pause(token).await?;
        turn.expect_to_stay_paused(&both).await?;

        let next = Turn::send(fixture, node(1), 2).await?;
        let token = turn.lease(&[new], new).await?;
        turn.pause(token).await?;

        turn.stop().await?;
        let token = turn.lease(&[new], new).await?;
        turn.pause(token).await?;
        turn.expect_to_be_cancelled_with_its_save().await?;
        next.lease(&[new], new).await.map(drop)
    })
}

/// Cancels a turn before its first step is recorded, and lets its compensation fail for a while.
pub fn run_cancelled_turn(seed: u64, shards: u16, faults: &Faults) -> Outcome {
    run_script(seed, shards, faults, Invariant::NeverAbandoned, async |fixture| {
        let node = |nth: u64| NODES[usize::try_from((seed + nth) % 3).unwrap_or(0)];
        let worker = Worker::register(fixture, node(0), "v1").await?;
        let turn = Turn::send(fixture, node(1), 1).await?;

        let mut token = turn.lease(&[worker], worker).await?;
        turn.cancel().await?;
        turn.pay(token).await?;
        SimRuntime::sleep(Duration::from_millis(TENTATIVE_CANCEL_MS + 1_000)).await;
        if turn.read().await?.state == TaskState::Cancelled {
            return Err(format!("{} has paid, and ended without its compensation", turn.task));
        }

        for _failure in 0..FAILURES {
            turn.fail(token).await?;
            token = turn.lease(&[worker], worker).await?;
        }
        turn.give_up(token).await?;
        turn.expect_to_be_cancelled_with_its_save().await
    })
}

struct Turn<'a> {
    fixture: &'a Fixture,
    /// The node that takes all requests other than polls.
    node: NodeId,
    task: TaskId,
}

fn session() -> SessionId {
    SessionId::new(NAMESPACE_DEFAULT, CAPABILITY, SESSION)
}

impl<'a> Turn<'a> {
    async fn send(fixture: &'a Fixture, node: NodeId, number: u64) -> Result<Self, String> {
        let capabilities = vec![CAPABILITY.to_owned()];
        let spec = TaskSpec { capabilities, ..TaskSpec::default() }.in_session(SESSION);
        let task = submit(fixture, node, Submission::new(spec, (0, 0, number))).await?;
        Ok(Self { fixture, node, task })
    }

    async fn read(&self) -> Result<TaskView, String> {
        Ok(send(self.fixture, self.node, op::task(self.task, Consistency::Linearizable)).await?.0)
    }

    async fn next_lease(
        &self,
        workers: &[Worker],
    ) -> Result<Option<(Worker, TaskId, Token)>, String> {
        for worker in workers.iter().cycle().take(ROUNDS * workers.len()) {
            if let Some((task, token)) = worker.poll(self.fixture).await? {
                return Ok(Some((*worker, task, token)));
            }
        }
        Ok(None)
    }

    /// Lets the workers poll in turn, until the expected one gets this turn.
    async fn lease(&self, workers: &[Worker], expected: Worker) -> Result<Token, String> {
        match self.next_lease(workers).await? {
            Some((worker, task, token)) if worker == expected && task == self.task => Ok(token),
            Some((worker, task, _token)) => Err(format!(
                "{} got {task}, but {} should get {}",
                worker.version, expected.version, self.task
            )),
            None => {
                Err(format!("no worker got {}, which is {}", self.task, self.read().await?.state))
            }
        }
    }

    async fn pay(&self, token: Token) -> Result<(), String> {
        let step = EntryContent::Step { result: Ok(Payload::default()), took_ms: 0 };
        let save =
            EntryContent::Save([("paid".to_owned(), Some(Payload::default()))].into(), [].into());
        let write = JournalWrite {
            task: self.task,
            token,
            after: 0,
            entries: vec![
                NewEntry::new("pay".into(), step),
                NewEntry::new("$save/1/1".into(), save),
            ],
            handled: Vec::new(),
            suspend: None,
            events: Vec::new(),
        };
        send(self.fixture, self.node, op::write_journal(write)).await.map(drop)
    }

    async fn fail(&self, token: Token) -> Result<(), String> {
        let failure = Request::Fail(self.task, token, "the model is down".to_owned(), true);
        send(self.fixture, self.node, failure).await
    }

    async fn give_up(&self, token: Token) -> Result<(), String> {
        let failure = Request::Fail(self.task, token, "cancelled".to_owned(), false);
        send(self.fixture, self.node, failure).await
    }

    async fn cancel(&self) -> Result<(), String> {
        let cancel = op::cancel_and_compensate(TaskSelector::Id(self.task));
        send(self.fixture, self.node, cancel).await.map(drop)
    }

    /// Waits until any shard's leader knows of all registered workers.
    async fn await_replicas(&self) -> Result<(), String> {
        for node in NODES {
            send(self.fixture, node, Request::ReadBarrier(vec![GroupId::SYSTEM])).await?;
        }
        Ok(())
    }

    async fn pause(&self, token: Token) -> Result<(), String> {
        let pause = Pause {
            task: self.task,
            token,
            reason: "the replay diverged".to_owned(),
            until_retry: false,
        };
        send(self.fixture, self.node, Request::Worker(WorkerRequest::PauseTask(pause))).await
    }

    async fn stop(&self) -> Result<(), String> {
        send(self.fixture, self.node, op::stop_turn(session(), self.task, false)).await.map(drop)
    }

    async fn expect_to_stay_paused(&self, workers: &[Worker]) -> Result<(), String> {
        if let Some((worker, task, _token)) = self.next_lease(workers).await? {
            return Err(format!("{} got {task}, which both versions have paused", worker.version));
        }

        let info = self.read().await?;
        if info.run.is_none_or(|run| run.paused.is_none()) {
            return Err(format!("{} is {}, and not paused", self.task, info.state));
        }
        Ok(())
    }

    async fn expect_to_be_cancelled_with_its_save(&self) -> Result<(), String> {
        let state = self.read().await?.state;
        if state != TaskState::Cancelled {
            return Err(format!("{} is {state} after its stop", self.task));
        }

        let read =
            op::session_state(session(), StateQuery::Key("paid".into()), Consistency::Linearizable);
        if send(self.fixture, self.node, read).await?.values.is_empty() {
            return Err(format!("{} lost its save", self.task));
        }
        Ok(())
    }
}
