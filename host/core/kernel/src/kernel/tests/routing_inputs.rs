//! The inputs of a balancer that reads details, and the work that it declines.

use quorate_dispatch::GuardedPolicy;
use quorate_ledger::ShardCommand;
use quorate_policy::{
    Balancer, Decision, Descriptor, Fault, Feature, Inputs, Observation, Slot, Snapshot, Work,
};
use quorate_types::routing::{
    EndpointDetails, LABEL_ROUTING_KEY, METRIC_NAME_BYTES_MAX, METRICS_MAX, METRICS_TTL,
};
use quorate_types::worker::WorkerRequest;

use super::*;

/// Picks an endpoint in the zone that the work's label names, whose reported queue is under 5.
pub(super) struct ShortQueue {
    descriptor: Descriptor,
    inputs: Inputs,
    slots: Vec<Slot>,
    details: BTreeMap<Slot, EndpointDetails>,
}

impl ShortQueue {
    pub(super) fn new() -> Self {
        let descriptor = Descriptor {
            name: "short-queue".to_owned(),
            state_schema: 1,
            reads_schemas: Vec::new(),
            features: Feature::ALL.to_vec(),
            batch_max: 1,
        };
        let inputs = Inputs { metrics: true, labels: vec!["zone".to_owned()], ..Inputs::default() };
        Self { descriptor, inputs, slots: Vec::new(), details: BTreeMap::new() }
    }
}

impl GuardedPolicy for ShortQueue {
    fn balancer(&mut self) -> &mut dyn Balancer {
        self
    }

    fn fell_back(&self) -> bool {
        false
    }

    fn restored_state(&self) -> bool {
        false
    }
}

impl Balancer for ShortQueue {
    fn describe(&self) -> &Descriptor {
        &self.descriptor
    }

    fn inputs(&self) -> Option<&Inputs> {
        Some(&self.inputs)
    }

    fn replace(&mut self, _revision: u64, slots: &[Slot], _columns: &[i64]) -> Result<(), Fault> {
        self.slots = slots.to_vec();
        Ok(())
    }

    fn patch(&mut self, _feature: Feature, _slots: &[Slot], _values: &[i64]) -> Result<(), Fault> {
        Ok(())
    }

    fn set_details(&mut self, details: &[(Slot, EndpointDetails)]) {
        self.details.extend(details.iter().cloned());
    }

    fn pick(&mut self, _key: u64, _cost: u32) -> Result<Option<Slot>, Fault> {
        panic!("a policy that reads details is always shown the work")
    }

    fn decide(&mut self, _key: u64, work: &Work<'_>) -> Result<Decision, Fault> {
        let qualifies = |slot: &Slot| {
            let EndpointDetails { identity, metrics } = &self.details[slot];
            let fresh = metrics.as_ref().filter(|report| !report.stale);
            let queue = fresh.and_then(|report| report.values.get("queue")?.get());
            identity.labels.get("zone") == work.inputs.labels.get("zone")
                && queue.is_some_and(|queue| queue < 5.0)
                && !work.skip.contains(slot)
        };
        Ok(self.slots.iter().copied().find(qualifies).into())
    }

    fn observe(&mut self, _ended: &[Observation]) -> Result<(), Fault> {
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        Ok(Snapshot { schema: 1, applied: 0, body: Vec::new() })
    }
}

fn zone(name: &str) -> BTreeMap<String, String> {
    [("zone".to_owned(), name.to_owned())].into()
}

/// A node with `short-queue`, and one worker in each of the zones `a` and `b`.
fn node() -> (Harness, [Worker; 2]) {
    let mut env = Harness::with_agents(&[]);
    env.use_source(FakeSource::default());
    env.reply(apply_policy(
        "balancer",
        "short-queue",
        Plan { soak_ms: 0, ..Plan::default() },
        false,
    ));
    let workers = ["a", "b"].map(|name| {
        let mut registration = Registration::from(worker_spec(name, &["echo"]));
        registration.options.calls = true;
        registration.profile = AgentProfile::new(zone(name), None, false);
        env.ask(op::register_with_options(registration))
    });
    (env, workers)
}

fn report(env: &mut Harness, (agent, incarnation): Worker, queue: f64) {
    let metrics = [("queue".to_owned(), queue.into())].into();
    env.reply(Request::Worker(WorkerRequest::Metrics(agent, incarnation, metrics)));
}

fn start_call(env: &mut Harness, id: u64, name: &str) {
    let hints = quorate_types::routing::CallHints::of(zone(name), None);
    let spec = CallSpec { deadline_ms: 60_000, hints, ..call("echo") };
    env.feed(Input::Call { id: CallId(id), spec: Box::new(spec) });
}

/// Polls for half a second, and returns the number of calls and the tasks.
fn poll(env: &mut Harness, worker: Worker) -> (usize, Vec<TaskId>) {
    let id = env.take(worker, 500);
    let reply = env.await_reply(id);
    let Reply::Work(work) = reply else { panic!("{reply:?}") };
    (work.calls.len(), work.leases.iter().map(|grant| grant.lease.task).collect())
}

#[test]
fn declined_call_waits_until_a_metric_allows_it() {
    let (mut env, [a, b]) = node();
    let before = env.index(GroupId::SYSTEM);
    report(&mut env, b, 0.0);
    start_call(&mut env, 1, "a");
    assert_eq!([poll(&mut env, a).0, poll(&mut env, b).0], [0, 0], "missing is not zero");
    for queue in [f64::NAN, 5.0] {
        report(&mut env, a, queue);
        assert_eq!(poll(&mut env, a).0, 0, "{queue}");
    }

    report(&mut env, a, 4.0);
    assert_eq!(poll(&mut env, a).0, 1);
    assert!(env.events.is_empty(), "{:?}", env.events);
    assert_eq!(env.index(GroupId::SYSTEM), before, "metrics never enter the log");
}

#[test]
fn stale_report_is_marked() {
    let (mut env, [a, _b]) = node();
    report(&mut env, a, 0.0);
    let stale_at = env.now + METRICS_TTL;
    while env.now <= stale_at {
        poll(&mut env, a);
    }
    start_call(&mut env, 1, "a");
    assert_eq!(poll(&mut env, a).0, 0);
    let shown = env.ask(op::agent_routing(vec![a.0]));
    assert!(shown[&a.0].metrics_age_ms > Some(10_000), "{shown:?}");

    report(&mut env, a, 0.0);
    assert_eq!(poll(&mut env, a).0, 1);
}

#[test]
fn declined_task_waits_and_holds_up_no_other() {
    let (mut env, [a, b]) = node();
    report(&mut env, a, 9.0);
    report(&mut env, b, 0.0);
    let [declined, other] =
        ["a", "b"].map(|name| env.submit_spec(TaskSpec { labels: zone(name), ..task("echo") }));
    assert_eq!(poll(&mut env, a).1, []);
    assert_eq!(poll(&mut env, b).1, [other]);
    assert_eq!(env.state(declined), TaskState::Queued);

    report(&mut env, a, 1.0);
    let leased: Vec<_> = (0..3).flat_map(|_poll| poll(&mut env, a).1).collect();
    assert_eq!(leased.first(), Some(&declined));
}

#[test]
fn report_of_an_ended_registration_is_refused() {
    let (mut env, [(agent, incarnation), _b]) = node();
    env.reply(Request::Deregister(agent, incarnation));
    let report = WorkerRequest::Metrics(agent, incarnation, BTreeMap::new());
    assert!(matches!(env.error(Request::Worker(report)), RequestError::Conflict(_)));
}

/// Registers workers that send the largest report until one is refused. Returns how many were not.
fn fill_with_metrics(env: &mut Harness, namespace: &str) -> usize {
    let is_refused = |number: &usize| {
        let spec = worker_spec(&format!("w{number}"), &["echo"]);
        let spec = AgentSpec { namespace: namespace.to_owned(), ..spec };
        let (agent, incarnation) = env.ask(op::register_with_options(spec.into()));

        let names = (0..METRICS_MAX).map(|nth| format!("{nth:0>METRIC_NAME_BYTES_MAX$}"));
        let metrics = names.map(|name| (name, 0.1_f64.into())).collect();
        let id = env.request(Request::Worker(WorkerRequest::Metrics(agent, incarnation, metrics)));
        matches!(env.response(id), Some(Err(RequestError::Unavailable(_))))
    };
    (0..1_000).find(is_refused).expect("the space is bounded")
}

#[test]
fn namespace_gets_its_share_of_the_space_for_metrics() {
    let mut env = Harness::with_agents(&[]);
    let alone = fill_with_metrics(&mut env, "first");
    assert!(alone > 500, "one namespace may use all of the space: {alone}");

    let shared = fill_with_metrics(&mut env, "second");
    assert!(shared.abs_diff(alone / 2) <= 5, "{shared} of {alone}");
}

#[test]
fn many_declined_tasks_hold_up_no_other() {
    let (mut env, [a, b]) = node();
    let in_zone = |name| TaskSpec { labels: zone(name), ..task("echo") };
    env.submit_all((0..1500).map(|nth| Submission::new(in_zone("none"), (1, 2, nth))).collect());
    let other = env.submit_spec(in_zone("b"));
    report(&mut env, a, 0.0);
    report(&mut env, b, 0.0);
    let leased: Vec<_> = (0..4).flat_map(|_poll| poll(&mut env, b).1).collect();
    assert_eq!(leased.first(), Some(&other));
}

#[test]
fn keyed_task_waits_for_its_worker_to_poll_again() {
    let mut env = Harness::with_agents(&[]);
    env.reply(apply_policy("balancer", "bounded-hash", Plan::default(), false));
    let workers = ["a", "b"].map(|name| env.register_as(name, &["echo"], None));
    let labels: BTreeMap<_, _> = [(LABEL_ROUTING_KEY.to_owned(), "owl".to_owned())].into();
    let keyed = || TaskSpec { labels: labels.clone(), ..task("echo") };
    let holder = |env: &Harness, task| Some(env.ledger().task(task)?.lease?.agent);

    workers.iter().for_each(|worker| _ = env.take(*worker, 3_000));
    let first = env.submit_spec(keyed());
    let home = workers.into_iter().find(|it| Some(it.0) == holder(&env, first)).expect("leased");
    let token = env.ledger().lease(first).expect("leased").token;
    env.apply(ShardCommand::Complete { task: first, token, result: Payload::default() });

    let second = env.submit_spec(keyed());
    assert_eq!(holder(&env, second), None, "the other worker still polls");
    env.take(home, 3_000);
    env.advance(Duration::from_millis(20));
    assert_eq!(holder(&env, second), Some(home.0));

    let third = env.submit_spec(keyed());
    env.advance(Duration::from_millis(600));
    assert!(holder(&env, third).is_some_and(|agent| agent != home.0), "the wait is bounded");
}
