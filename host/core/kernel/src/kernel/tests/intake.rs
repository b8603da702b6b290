//! Submissions and the work that finishes tasks, on a log whose entries take time for each task.

use quorate_types::EventKind;
use quorate_types::worker::{AttemptEnd, WorkerRequest};

use super::*;

const COMMIT_TIME: Duration = Duration::from_millis(1);
const EVENT_TIME: Duration = Duration::from_micros(50);
const BATCH: usize = 64;
/// The submissions that the API of one node lets in.
const REQUESTS: usize = 16;

#[derive(Clone, Copy, Debug)]
enum Agents {
    None,
    /// 64 slots, which take this long for a task.
    Hosted(Duration),
    /// Two workers with 32 slots each, which take no time.
    External,
}

struct Shard {
    env: Harness,
    capabilities: Vec<String>,
    task_time: Duration,
    running: Vec<(Time, WorkId)>,
    /// The external workers, each with its open poll or report.
    workers: Vec<((AgentId, Incarnation), ApiRequestId)>,
    submitting: Vec<ApiRequestId>,
    sent: u64,
    accepted: u64,
    completed: u64,
}

fn poll(env: &mut Harness, (agent, incarnation): Worker) -> ApiRequestId {
    env.request(Request::Take { agent, incarnation, max: 32, wait_ms: 3_000, holding: None })
}

impl Shard {
    fn new(agents: Agents) -> Self {
        let (kinds, task_time) = match agents {
            Agents::Hosted(task_time) => (32, task_time),
            Agents::None | Agents::External => (0, Duration::ZERO),
        };
        let capabilities: Vec<_> = (0..kinds.max(1)).map(|nth| format!("kind-{nth}")).collect();
        let hosted: Vec<_> = capabilities[..kinds].iter().map(String::as_str).collect();
        let mut env = Harness::with_agents(&hosted);
        let register = |name: &&str| {
            let spec = AgentSpec { slots: 32, ..worker_spec(name, &["kind-0"]) };
            let (agent, incarnation) = env.ask(op::register_with_options(spec.into()));
            ((agent, incarnation), poll(&mut env, (agent, incarnation)))
        };
        let names: &[&str] = if matches!(agents, Agents::External) { &["a", "b"] } else { &[] };
        let workers = names.iter().map(register).collect();
        env.held = Some(Vec::new());
        let (running, submitting, sent, accepted, completed) = Default::default();
        Self {
            env,
            capabilities,
            task_time,
            running,
            workers,
            submitting,
            sent,
            accepted,
            completed,
        }
    }

    /// Submits while fewer than `unfinished_max` tasks are unfinished. Returns the tasks that are
    /// accepted and completed in the second of two seconds.
    fn rates(agents: Agents, unfinished_max: u64) -> (u64, u64) {
        let mut shard = Self::new(agents);
        let mut run_a_second = || {
            let end = shard.env.now + SECOND;
            while shard.env.now < end {
                shard.submit(unfinished_max);
                shard.work();
                shard.commit();
            }
            (shard.accepted, shard.completed)
        };
        let (before, after) = (run_a_second(), run_a_second());
        (after.0 - before.0, after.1 - before.1)
    }

    fn submit(&mut self, unfinished_max: u64) {
        let env = &mut self.env;
        self.submitting.retain(|id| env.response(*id).map(|it| it.expect("accepted")).is_none());
        while self.submitting.len() < REQUESTS && self.sent - self.completed < unfinished_max {
            let submission = |capability: &String| {
                self.sent += 1;
                Submission::new(task(capability), (1, 1, self.sent))
            };
            let batch = self.capabilities.iter().cycle().take(BATCH).map(submission).collect();
            self.submitting.push(env.request(Request::Submit(batch)));
        }
    }

    fn work(&mut self) {
        let (env, task_time) = (&mut self.env, self.task_time);
        let now = env.now;
        self.running.extend(env.work.drain(..).map(|(work, _order)| (now + task_time, work)));
        let ended = self.running.extract_if(.., |(end, _work)| *end <= now);
        env.feed_all(
            ended.map(|(_, work)| Input::WorkEnded(work, Ok(Payload::default()))).collect(),
        );
        for (worker, request) in &mut self.workers {
            let end = |LeaseGrant { lease, .. }| {
                let result = Ok(Payload::default());
                AttemptEnd {
                    task: lease.task,
                    token: lease.token,
                    result,
                    signature: None,
                    effects: None,
                }
            };
            *request = match env.response(*request) {
                None => continue,
                Some(Ok(Reply::Leases(grants))) if !grants.is_empty() => {
                    let attempts = grants.into_iter().map(end).collect();
                    env.request(Request::Worker(WorkerRequest::Finish {
                        namespace: None,
                        attempts,
                    }))
                }
                Some(_reported) => poll(env, *worker),
            };
        }
    }

    /// Commits the proposed entries with one sync.
    fn commit(&mut self) {
        let (mut inputs, mut time) = (Vec::new(), COMMIT_TIME);
        for effect in self.env.held.replace(Vec::new()).unwrap_or_default() {
            let Effect::Propose(ticket, group, entry) = effect else { continue };
            inputs.extend(self.env.commit(ticket, group, &entry));
        }
        for input in &inputs {
            let Input::Applied { events, .. } = input else { continue };
            for event in events.iter() {
                let EventKind::Task { state, .. } = event else { continue };
                self.accepted += u64::from(*state == TaskState::Queued);
                self.completed += u64::from(*state == TaskState::Completed);
                time += EVENT_TIME;
            }
        }
        self.env.advance(time);
        self.env.feed_all(inputs);
    }
}

fn assert_goodput_survives_a_flood(agents: Agents) {
    let (_accepted, capacity) = Shard::rates(agents, 256);
    let (accepted, goodput) = Shard::rates(agents, u64::MAX);
    assert!(capacity > 4_000, "{capacity} tasks per second");
    assert!(10 * goodput >= 8 * capacity, "{goodput} of {capacity} tasks per second");
    assert!(10 * accepted >= 8 * capacity, "{accepted} were accepted");
}

#[test]
fn flood_of_submissions_leaves_hosted_agents_their_goodput() {
    assert_goodput_survives_a_flood(Agents::Hosted(Duration::ZERO));
}

#[test]
fn flood_of_submissions_leaves_external_workers_their_goodput() {
    assert_goodput_survives_a_flood(Agents::External);
}

#[test]
fn burst_for_slow_or_absent_agents_is_accepted_at_full_speed() {
    // The log takes at most 20,000 events per second.
    for agents in [Agents::None, Agents::Hosted(SECOND / 4), Agents::Hosted(SECOND)] {
        let (accepted, _completed) = Shard::rates(agents, u64::MAX);
        assert!(accepted >= 17_000, "{accepted} tasks per second with {agents:?}");
    }
}
