//! Interprets the random workflows of `host/clients/replay` with the combinators of `futures`.

use std::io::Write as _;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all, select_all, try_join_all};
use quorate_client::{Client, ClientOptions, Job, JobError, Worker, WorkflowFailure};
use serde::Deserialize;
use serde_json::json;

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Op {
    Step,
    Signal,
    Sleep,
    Child,
    Spawn,
    Patched,
    Sequence,
    Loop,
    Parallel,
    Race,
    All,
    First,
    Try,
    Finally,
    Compensate,
}

#[derive(Deserialize)]
struct Node {
    op: Op,
    id: u32,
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
}

type Ended = Result<(), JobError>;

/// Lets this file compile with a released client too. A client's own method takes precedence.
#[allow(dead_code, reason = "the current client has the method")]
trait Unreleased {
    async fn patched(&self, _name: &str) -> Result<bool, JobError> {
        Err(JobError::permanent("this client has no `patched`"))
    }
}

impl Unreleased for Job {}

impl Interpreter {
    fn log(&self, kind: &str, name: &str, what: &str) {
        let event = json!([self.job.id, self.job.attempt, kind, name, what]);
        writeln!(std::io::stdout(), "{event}").ok();
    }

    fn ask(&self, node: &Node, is_undoing: bool) -> String {
        let name = if matches!(node.op, Op::Signal) {
            format!("g{}", self.signals.fetch_add(1, Ordering::Relaxed))
        } else {
            format!("n{}", self.entries.fetch_add(1, Ordering::Relaxed))
        };
        self.log(if is_undoing { "undo" } else { "ask" }, &name, "");
        name
    }

    async fn leaf(&self, node: &Node, is_undoing: bool) -> Ended {
        let name = self.ask(node, is_undoing);
        let outcome = self.perform(node, &name).await;

        let (kind, what) = match outcome.as_ref().map_err(JobError::workflow_failure) {
            Ok(value) => ("see", value.as_str()),
            Err(Some(WorkflowFailure::Step { message, .. })) => ("fail", message.as_str()),
            Err(Some(WorkflowFailure::Cancelled)) => ("cancel", ""),
            Err(Some(_child)) => ("see", "failed"),
            Err(None) => return outcome.map(drop),
        };
        self.log(kind, &name, &format!("{} {what}", node.id));
        outcome.map(drop)
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "only leaves get here")]
    async fn perform(&self, node: &Node, name: &str) -> Result<String, JobError> {
        let job = &self.job;
        let duration = Duration::from_millis(node.amount);
        let input = if node.flag { "fail" } else { "pass" };
        Ok(match node.op {
            Op::Signal => job.signal(name).await?.text()?.to_owned(),
            Op::Sleep => job.sleep(name, duration).await.map(|()| String::new())?,
            Op::Child => job.spawn(name, "leaf", input)?.await?.text()?.to_owned(),
            Op::Spawn => job.spawn(name, "leaf", input).map(|_child| String::new())?,
            Op::Patched => job.patched("patch").await?.to_string(),
            _ => {
                let work = || async {
                    self.log("run", name, "");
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
            Op::Step | Op::Signal | Op::Sleep | Op::Child | Op::Spawn | Op::Patched => {
                self.leaf(node, is_undoing).await
            }
            Op::Sequence | Op::Loop => {
                for part in (0..node.amount).flat_map(|_turn| parts()) {
                    part.await?;
                }
                Ok(())
            }
            Op::Parallel | Op::All if node.flag => try_join_all(parts()).await.map(drop),
            Op::Parallel | Op::All => {
                let errors = join_all(parts()).await.into_iter().filter_map(Result::err);
                errors.max_by_key(JobError::is_cancelled).map_or(Ok(()), Err)
            }
            Op::Race | Op::First => select_all(parts()).await.0,
            Op::Try => match self.run(&node.parts[0], is_undoing).await {
                Err(error) if error.workflow_failure().is_some() && !error.is_cancelled() => {
                    self.run(&node.parts[1], is_undoing).await
                }
                ended => ended,
            },
            Op::Finally | Op::Compensate => {
                let ended = self.run(&node.parts[0], is_undoing).await;
                let is_cancelled = ended.as_ref().is_err_and(JobError::is_cancelled);
                if is_cancelled || matches!(node.op, Op::Finally) {
                    self.run(&node.parts[1], true).await?;
                }
                ended
            }
        }
    }
}

async fn program(job: Job) -> Result<&'static str, JobError> {
    let root: Node = job.json()?;
    let interpreter = Interpreter { job, entries: AtomicU32::new(0), signals: AtomicU32::new(0) };
    interpreter.run(&root, false).await.map(|()| "done")
}

async fn leaf(job: Job) -> Result<&'static str, JobError> {
    if job.text()? == "fail" { Err(JobError::permanent("drawn to fail")) } else { Ok("passed") }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let token = Some(std::env::var("QUORATE_TOKEN")?);
    let client = Client::new(ClientOptions::new([std::env::var("QUORATE_URL")?], token))?;

    let worker = Worker::new(client).namespace(std::env::var("QUORATE_NAMESPACE")?).concurrency(64);
    Ok(worker.task("program", program).task("leaf", leaf).run().await?)
}
