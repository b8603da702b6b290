//! Interprets the random workflows of `host/clients/replay` with the combinators of `futures`.

use std::hint::black_box;
use std::io::Write as _;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, join_all, select_all, try_join_all};
use futures::{FutureExt as _, TryFutureExt as _};
use quorate_client::{
    Client, ClientOptions, Job, JobError, OnFailure, StepOptions, Worker, WorkflowFailure,
};
use serde::Deserialize;
use serde_json::json;

/// `releases.py` edits this in a copy of the binary.
static RELEASE: &str = "release-a";

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Op {
    Step,
    Stream,
    Signal,
    Sleep,
    Child,
    Spawn,
    Patched,
    Emit,
    Save,
    Bug,
    Sequence,
    Loop,
    Parallel,
    Race,
    All,
    First,
    Try,
    Finally,
    Compensate,
    Catch,
}

#[derive(Deserialize)]
struct Node {
    op: Op,
    id: u32,
    /// The name of the entry or the event. If it is empty, a counter gives the name.
    #[serde(default)]
    name: String,
    /// The milliseconds of a step or a sleep, or the turns of a loop.
    amount: u64,
    /// Whether a step or a child fails, or a combinator takes its second form.
    flag: bool,
    parts: Vec<Node>,
}

struct Interpreter {
    job: Job,
    entries: AtomicU32,
    signals: AtomicU32,
    events: AtomicU32,
    saves: AtomicU32,
}

type Ended = Result<(), JobError>;

impl Node {
    const fn input(&self) -> &'static str {
        if self.flag { "fail" } else { "pass" }
    }

    fn name(&self, prefix: &str, counter: &AtomicU32) -> String {
        if self.name.is_empty() {
            format!("{prefix}{}", counter.fetch_add(1, Ordering::Relaxed))
        } else {
            self.name.clone()
        }
    }
}

impl Interpreter {
    fn new(job: Job) -> Self {
        let [entries, signals, events, saves] = Default::default();
        Self { job, entries, signals, events, saves }
    }

    fn log(&self, kind: &str, name: &str, what: &str) {
        let event = json!([self.job.id, self.job.attempt, kind, name, what]);
        writeln!(std::io::stdout(), "{event}").ok();
    }

    fn ask(&self, node: &Node, is_undoing: bool) -> String {
        let name = if matches!(node.op, Op::Signal) {
            node.name("g", &self.signals)
        } else {
            node.name("n", &self.entries)
        };
        self.log(if is_undoing { "undo" } else { "ask" }, &name, "");
        name
    }

    async fn leaf(&self, node: &Node, is_undoing: bool) -> Ended {
        let name = self.ask(node, is_undoing);
        let outcome = self.await_leaf(node, &name).await;
        let is_child = matches!(node.op, Op::Child);
        let shown = outcome.map(|value| if is_child { format!("{name}{value}") } else { value });
        self.observe(&node.id.to_string(), &name, shown)
    }

    /// Waits for all of a node's leaves, or for the first, and logs one outcome for them.
    async fn join(&self, node: &Node, is_undoing: bool) -> Ended {
        let names: Vec<_> = node.parts.iter().map(|part| self.ask(part, is_undoing)).collect();
        let is_race = matches!(node.op, Op::First);
        let leaves = node.parts.iter().zip(&names).map(|(part, name)| {
            let is_named = is_race || matches!(part.op, Op::Child);
            let shown = move |value| if is_named { format!("{name}{value}") } else { value };
            self.await_leaf(part, name).map_ok(shown).boxed()
        });

        let outcome = if is_race {
            select_all(leaves).await.0
        } else {
            let mut outcomes = join_all(leaves).await;
            outcomes.sort_by_key(|one| !one.as_ref().is_err_and(JobError::is_cancelled));
            outcomes.into_iter().collect::<Result<Vec<_>, _>>().map(|values| values.join(","))
        };
        self.observe("*", &names.join("+"), outcome)
    }

    /// Logs an outcome as the other interpreters do, which may have begun the run.
    fn observe(&self, id: &str, name: &str, outcome: Result<String, JobError>) -> Ended {
        match outcome.as_ref().map_err(JobError::workflow_failure) {
            Ok(value) => self.log("see", name, &format!("{id} {value}")),
            Err(Some(WorkflowFailure::Step { message, .. })) => {
                // Python and TypeScript put the error's class before the stamp.
                let stamp = message.rsplit(' ').next().unwrap_or_default();
                self.log("fail", name, &format!("{id} {stamp}"));
            }
            Err(Some(WorkflowFailure::Cancelled)) => self.log("cancel", name, id),
            Err(Some(_child)) => self.log("see", name, &format!("{id} failed")),
            Err(None) => {}
        }
        outcome.map(drop)
    }

    /// Performs a leaf, and logs what an interruption tells it.
    async fn await_leaf(&self, node: &Node, name: &str) -> Result<String, JobError> {
        let outcome = self.perform(node, name).await;

        if let Err(stop) = &outcome
            && stop.is_cancelled()
            && self.job.session().is_some()
        {
            self.log("kept", name, &stop.events::<String>()?.join(","));
            self.log("doubt", name, &stop.in_doubt().join(","));
        }
        outcome
    }

    async fn stream(&self, node: &Node, name: &str) -> Result<String, JobError> {
        self.log("run", name, &node.id.to_string());
        for number in 0..3 {
            let token = format!("{name}.{number}@{}", self.job.attempt);
            self.job.emit(&token)?;
            self.log("token", name, &token);
            tokio::time::sleep(Duration::from_millis(node.amount)).await;
        }

        self.log("return", name, "");
        Ok(format!("{}@{}", node.id, self.job.attempt))
    }

    fn emit(&self, node: &Node) -> Ended {
        let name = node.name("e", &self.events);
        let event = if node.flag { format!("{name}@{}", self.job.attempt) } else { name.clone() };
        self.job.emit(&event)?;
        self.log("emit", &name, "");
        Ok(())
    }

    async fn save(&self, node: &Node) -> Ended {
        let number = self.saves.fetch_add(1, Ordering::Relaxed);
        let state = self.job.state();
        state.set("last", &number)?;
        state.set(&format!("k{number}"), &number)?;

        state.save().await?;
        self.log("saved", &number.to_string(), &node.id.to_string());
        Ok(())
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "only leaves get here")]
    async fn perform(&self, node: &Node, name: &str) -> Result<String, JobError> {
        let job = &self.job;
        let duration = Duration::from_millis(node.amount);
        Ok(match node.op {
            Op::Signal => job.signal(name).await?.text()?.to_owned(),
            Op::Sleep => job.sleep(name, duration).await.map(|()| String::new())?,
            Op::Child => job.spawn(name, "leaf", node.input())?.await?.text()?.to_owned(),
            Op::Patched => job.patched("patch").await?.to_string(),
            Op::Stream => {
                let options = StepOptions::default().interruptible();
                job.step_with(name, options, || self.stream(node, name)).await?
            }
            _ => {
                let work = || async {
                    self.log("run", name, &node.id.to_string());
                    tokio::time::sleep(duration).await;
                    let value = format!("{}@{}", node.id, job.attempt);
                    let fails = node.flag && !job.attempt.is_multiple_of(3);
                    if fails {
                        return Err(JobError::retryable(value));
                    }
                    self.log("return", name, "");
                    Ok(value)
                };
                job.step(name, work).await?
            }
        })
    }

    fn run<'a>(&'a self, node: &'a Node, is_undoing: bool) -> BoxFuture<'a, Ended> {
        self.evaluate(node, is_undoing).boxed()
    }

    async fn evaluate(&self, node: &Node, is_undoing: bool) -> Ended {
        let parts = || node.parts.iter().map(|part| self.run(part, is_undoing)).collect::<Vec<_>>();
        match node.op {
            Op::Step | Op::Stream | Op::Signal | Op::Sleep | Op::Child | Op::Patched => {
                self.leaf(node, is_undoing).await
            }
            Op::Spawn => {
                let name = self.ask(node, is_undoing);
                let _child = self.job.spawn(&name, "leaf", node.input())?;
                self.log("forget", &name, "");
                Ok(())
            }
            Op::Emit => self.emit(node),
            Op::Save => self.save(node).await,
            Op::Bug => Err(JobError::retryable("drawn bug")),
            Op::Sequence | Op::Loop => {
                for part in (0..node.amount).flat_map(|_turn| parts()) {
                    part.await?;
                }
                Ok(())
            }
            Op::Parallel if node.flag => try_join_all(parts()).await.map(drop),
            Op::Parallel => {
                let errors = join_all(parts()).await.into_iter().filter_map(Result::err);
                errors.max_by_key(JobError::is_cancelled).map_or(Ok(()), Err)
            }
            Op::Race => select_all(parts()).await.0,
            Op::All | Op::First => self.join(node, is_undoing).await,
            Op::Try => match self.run(&node.parts[0], is_undoing).await {
                Err(error) if error.workflow_failure().is_some() && !error.is_cancelled() => {
                    self.run(&node.parts[1], is_undoing).await
                }
                ended => ended,
            },
            Op::Finally | Op::Compensate | Op::Catch => {
                let ended = self.run(&node.parts[0], is_undoing).await;
                let is_cancelled = ended.as_ref().is_err_and(JobError::is_cancelled);
                if is_cancelled || matches!(node.op, Op::Finally) {
                    self.run(&node.parts[1], true).await?;
                }
                if is_cancelled && matches!(node.op, Op::Catch) { Ok(()) } else { ended }
            }
        }
    }
}

async fn program(job: Job) -> Result<&'static str, JobError> {
    let root: Node = job.json()?;
    Interpreter::new(job).run(&root, false).await.map(|()| "done")
}

/// Runs the one of the message's programs that this deploy has.
async fn turn(job: Job, programs: Vec<Node>, deploy: usize) -> Result<&'static str, JobError> {
    let interpreter = Interpreter::new(job);
    interpreter.log("begin", black_box(RELEASE), &deploy.to_string());
    interpreter.run(&programs[deploy], false).await?;
    interpreter.log("end", "", "");
    Ok("done")
}

async fn leaf(job: Job) -> Result<&'static str, JobError> {
    if job.text()? == "fail" { Err(JobError::permanent("drawn to fail")) } else { Ok("passed") }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let token = Some(std::env::var("QUORATE_TOKEN")?);
    let client = Client::new(ClientOptions::new([std::env::var("QUORATE_URL")?], token))?;

    let mut worker = Worker::new(client)
        .namespace(std::env::var("QUORATE_NAMESPACE")?)
        .concurrency(64)
        .task("program", program)
        .task("leaf", leaf);
    // Only tests/releases sets this, for the runs that a released client suspends with its options.
    if let Ok(version) = std::env::var("REPLAY_VERSION") {
        worker = worker.version(version).on_failure(OnFailure::Pause);
    }
    if let Ok(deploy) = std::env::var("REPLAY_DEPLOY") {
        let deploy: usize = deploy.parse()?;
        worker = worker
            .session("turn", move |job: Job, programs: Vec<Node>| turn(job, programs, deploy));
        worker = worker.task("changing", move |job: Job| async move {
            let programs = job.json()?;
            turn(job, programs, deploy).await
        });
    }
    Ok(worker.run().await?)
}
