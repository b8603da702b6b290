//! A language layer whose handlers are lists of branches, and the checks of what they get.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_types::Time;

use super::cluster::Cluster;
use crate::{
    Ask, Delivery, Failure, JobId, Need, OperationId, Run, StepOptions, StepResult, Turn, WaitId,
    Worker,
};

const TYPES: &str = "bytes";
const CAUSE: &str = r#"{"type": "Declined", "after": 999}"#;

#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    /// A function that takes this long, fails this often, and then returns this many bytes.
    Step {
        ms: u64,
        failures: u32,
        bytes: usize,
    },
    Sleep {
        ms: u64,
    },
    /// A signal, which the model sends this long after the wait for it has begun.
    Signal {
        ms: u64,
    },
    /// A function that fails with a cause, and whose failure the branch catches.
    Catch,
    /// A function that takes this long, and may run only once.
    Once {
        ms: u64,
    },
    /// The result of a dependency, in a program with one branch.
    Dependency,
}

/// Branches that run concurrently.
pub(super) type Program = Vec<Vec<Action>>;

#[derive(Default)]
struct Branch {
    next: usize,
    waiting: Option<(OperationId, WaitId)>,
    /// The time at which the running function returns.
    returns_at: Option<Time>,
}

struct Attempt {
    task: usize,
    branches: Vec<Branch>,
    /// The names whose outcomes the handler has got, in order.
    got: Vec<String>,
}

#[derive(Default)]
pub(super) struct Handlers {
    pub(super) programs: Vec<Program>,
    running: BTreeMap<JobId, Attempt>,
    /// For each task, the longest order that an attempt has got.
    orders: BTreeMap<usize, Vec<String>>,
    /// For each step, the calls of its function, and those that have succeeded.
    calls: BTreeMap<(usize, String), (u32, u32)>,
    /// The steps that may run only once, and have.
    started: BTreeSet<(usize, String)>,
    pub(super) violations: Vec<String>,
}

impl Handlers {
    pub(super) fn count(&self) -> usize {
        self.running.len()
    }

    pub(super) fn jobs(&self) -> impl Iterator<Item = JobId> {
        self.running.keys().copied()
    }

    pub(super) fn start(&mut self, job: JobId, task: usize) {
        let branches =
            self.programs.get(task).into_iter().flatten().map(|_actions| Branch::default());
        self.running.insert(job, Attempt { task, branches: branches.collect(), got: Vec::new() });
    }

    pub(super) fn stop(&mut self, now: Time, worker: &mut Worker, job: JobId) {
        if self.running.remove(&job).is_some() {
            worker.on_stopped(now, job);
        }
    }

    /// The handler whose step returns next.
    pub(super) fn next_return(&self) -> Option<(Time, JobId)> {
        let of_job = |(job, attempt): (&JobId, &Attempt)| {
            Some((attempt.branches.iter().filter_map(|branch| branch.returns_at).min()?, *job))
        };
        self.running.iter().filter_map(of_job).min()
    }

    /// Lets every branch of a handler go on as far as it can.
    pub(super) fn poll(&mut self, now: Time, worker: &mut Worker, cluster: &Cluster, job: JobId) {
        let Some(mut attempt) = self.running.remove(&job) else { return };
        let Some(run) = worker.run(now, job) else { return worker.on_stopped(now, job) };
        run.on_busy();

        let mut outcome = Ok(true);
        for branch in 0..attempt.branches.len() {
            let polled = self.poll_branch(now, run, cluster, &mut attempt, branch);
            outcome = outcome.and_then(|are_done| Ok(polled? && are_done));
        }

        if matches!(outcome, Ok(false)) {
            run.on_quiet();
            self.running.insert(job, attempt);
        } else {
            worker.on_returned(now, job, outcome.map(|_done| Bytes::new()));
        }
    }

    /// Returns whether the branch has ended.
    fn poll_branch(
        &mut self,
        now: Time,
        run: &mut Run,
        cluster: &Cluster,
        attempt: &mut Attempt,
        at: usize,
    ) -> Result<bool, Failure> {
        loop {
            let branch = &mut attempt.branches[at];
            let Some(action) = self.programs[attempt.task][at].get(branch.next).copied() else {
                return Ok(true);
            };
            let name = format!("{at}/{}", branch.next);

            if branch.waiting.is_none() {
                let id = run.ask(name.clone(), ask_of(action), None)?;
                branch.waiting = Some((id, run.wait(&[id], Need::All, None)));
            }
            let (id, wait) = branch.waiting.expect("just set");
            if branch.returns_at.take_if(|at| *at <= now).is_some() {
                run.end_try(id, self.call(cluster, attempt.task, &name, action));
            }

            match (run.poll_wait(wait).transpose()?, action) {
                (Some(Turn::Start(_try)), Action::Step { ms, .. }) => {
                    branch.returns_at = Some(now + Duration::from_millis(ms));
                }
                (Some(Turn::Start(_try)), Action::Once { ms }) => {
                    branch.returns_at = Some(now + Duration::from_millis(ms));
                    self.check_start(cluster, attempt.task, &name);
                }
                (Some(Turn::Start(_try)), Action::Catch) => branch.returns_at = Some(now),
                (Some(Turn::End(mut deliveries)), _) => {
                    *branch = Branch { next: branch.next + 1, ..Branch::default() };
                    self.check_delivery(cluster, attempt, name, action, deliveries.remove(0))?;
                }
                (Some(_) | None, _) => return Ok(false),
            }
        }
    }

    fn check_start(&mut self, cluster: &Cluster, task: usize, name: &str) {
        if !cluster.tasks[task].has_entry(&format!("$once/{name}")) {
            self.violations.push(format!("task {task} began `{name}` before its start was stored"));
        }
        if !self.started.insert((task, name.to_owned())) {
            self.violations.push(format!("task {task} began `{name}` twice"));
        }
    }

    fn call(
        &mut self,
        cluster: &Cluster,
        task: usize,
        name: &str,
        action: Action,
    ) -> Result<StepResult, Failure> {
        if matches!(action, Action::Once { .. }) {
            return Ok(StepResult::default());
        }

        let (calls, successes) = self.calls.entry((task, name.to_owned())).or_default();
        *calls += 1;

        let Action::Step { failures, bytes, .. } = action else {
            if *calls > 1 {
                self.violations.push(format!("task {task} has repeated the caught `{name}`"));
            }
            return Err(Failure::retryable("declined").with_cause(CAUSE.into()));
        };
        if *calls <= failures {
            return Err(Failure::retryable("not yet"));
        }

        *successes += 1;
        if *successes > 1 + cluster.tasks[task].lost {
            self.violations
                .push(format!("task {task} has repeated `{name}` without losing a lease"));
        }
        Ok(StepResult { data: vec![7; bytes].into(), types: Some(TYPES.to_owned()) })
    }

    fn check_delivery(
        &mut self,
        cluster: &Cluster,
        attempt: &mut Attempt,
        name: String,
        action: Action,
        delivery: Delivery,
    ) -> Result<(), Failure> {
        let task = attempt.task;
        if matches!(action, Action::Catch) {
            let cause = delivery.as_ref().err().and_then(Failure::cause);
            if !cause.is_some_and(|json| String::from_utf8_lossy(json).contains("Declined")) {
                self.violations.push(format!("task {task} has lost the cause of `{name}`"));
            }
            return Ok(());
        }

        let value = delivery?;
        if !cluster.tasks[task]
            .journal
            .iter()
            .any(|entry| entry.name == name && entry.settled.is_some())
        {
            self.violations.push(format!("task {task} got `{name}` before it was stored"));
        }
        if matches!(action, Action::Dependency) {
            let index = attempt.got.len();
            if value.as_ref().is_none_or(|it| it.data != dependency_result(index)) {
                self.violations.push(format!("task {task} got another result for `{name}`"));
            }
        }
        if let Action::Step { bytes, .. } = action
            && value.is_none_or(|it| {
                ![0, bytes].contains(&it.data.len()) || it.types.as_deref() != Some(TYPES)
            })
        {
            self.violations.push(format!("task {task} got another value for `{name}`"));
        }

        attempt.got.push(name);
        let longest = self.orders.entry(task).or_default();
        if attempt.got.starts_with(longest) {
            longest.clone_from(&attempt.got);
        } else if !longest.starts_with(&attempt.got) {
            self.violations.push(format!(
                "task {task} got another order: {:?} after {longest:?}",
                attempt.got
            ));
        }
        Ok(())
    }
}

/// The largest inline value.
pub(super) fn dependency_result(index: usize) -> Bytes {
    format!("{index:8}").repeat(8 << 10).into()
}

/// The first pause of a step is spent in its slot, and the second in the journal.
fn ask_of(action: Action) -> Ask {
    match action {
        Action::Step { .. } => Ask::Step(StepOptions {
            retries: 3,
            backoff: Duration::from_millis(700),
            ..StepOptions::default()
        }),
        Action::Catch => Ask::Step(StepOptions { retries: 0, ..StepOptions::default() }),
        Action::Once { .. } => Ask::Step(StepOptions { is_once: true, ..StepOptions::default() }),
        Action::Signal { .. } => Ask::Signal(None),
        Action::Dependency => Ask::Dependency,
        Action::Sleep { ms } => Ask::Sleep(Duration::from_millis(ms)),
    }
}
