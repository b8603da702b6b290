//! The effect of each of the failure policy's actions on calls, and the guard rails around them.

use quorate_policy::failure::guard::CALL_ATTEMPTS_MAX;
use quorate_policy::failure::{Action, Ejection};

use super::*;
use crate::failure::FailureEvent;
use crate::failure::tests::{Scripted, events};

const RETRY: Action = Action::Retry { after_ms: 0, elsewhere: true };

type Ending = Result<u32, RequestError>;

/// A router with agents 1 to N, each on the node of the same number.
struct Router {
    calls: Calls,
    registry: Registry,
    failures: Failures,
    now: Time,
    last_id: u64,
    /// Attempts that have not been answered.
    sent: VecDeque<(CallId, u32, u64)>,
    abandoned: u32,
    /// The number of attempts of each successful call, or its error.
    ended: Vec<Ending>,
}

impl Router {
    fn new(agents: u64, balancer: &str, failures: impl Into<Failures>) -> Self {
        let failures = failures.into();
        let (_calls, mut registry) = calls();
        let entry = registry.get(AgentId(1)).expect("registered").clone();
        let of = |number: u64| {
            let (agent, node) = (AgentId(number), NodeId(number));
            let candidate = Candidate { agent, node, ..entry.candidate.clone() };
            (agent, Entry { candidate, ..entry.clone() })
        };
        registry.set((1..=agents).map(of).collect());
        let calls = Calls::new(PolicyRef { name: balancer.to_owned(), ..PolicyRef::default() }, 7);
        let (sent, ended) = Default::default();
        Self { calls, registry, failures, now: NOW, last_id: 0, sent, abandoned: 0, ended }
    }

    fn planning(agents: u64, plan: &[Action]) -> Self {
        Self::new(agents, "round-robin", Scripted::planning(plan).handler())
    }

    fn step(&mut self, step: impl FnOnce(&mut Calls, Time, &mut CallCtx<'_>)) {
        step(&mut self.calls, self.now, &mut ctx(&self.registry, &TestSource, &mut self.failures));
        while let Some(effect) = self.calls.poll_effect() {
            match effect {
                CallEffect::Dispatch { call, attempt, agent, .. } => {
                    self.sent.push_back((call, attempt, agent.0));
                }
                CallEffect::Abandon { call, attempt, .. } => {
                    self.sent.retain(|sent| (sent.0, sent.1) != (call, attempt));
                    self.abandoned += 1;
                }
                CallEffect::Reply {
                    event: Ok(CallEvent::Chunk(_) | CallEvent::Head { .. }),
                    ..
                }
                | CallEffect::Acknowledge { .. } => {}
                CallEffect::Parse(..)
                | CallEffect::Reply { event: Ok(CallEvent::Rejected(_)), .. } => {
                    unreachable!("the native policies neither read bodies nor reject")
                }
                CallEffect::Reply { event: Ok(CallEvent::Done { attempts, .. }), .. } => {
                    self.ended.push(Ok(attempts));
                }
                CallEffect::Reply { event: Err(error), .. } => self.ended.push(Err(error)),
            }
        }
    }

    fn start(&mut self, idempotent: bool) {
        self.last_id += 1;
        let id = CallId(self.last_id);
        self.step(|calls, now, cx| calls.start(now, id, spec(idempotent), cx));
    }

    /// Answers the oldest attempt, and returns its agent.
    fn answer(&mut self, response: Delivery) -> u64 {
        let (id, attempt, agent) = self.sent.pop_front().expect("an attempt was sent");
        self.step(|calls, now, cx| calls.deliver(now, NodeId(agent), (id, attempt), response, cx));
        agent
    }

    fn advance(&mut self, ms: u64) {
        self.now += Duration::from_millis(ms);
        self.failures.tick(self.now);
        self.step(|calls, now, cx| _ = calls.tick(now, cx));
    }

    /// Makes calls one after the other, and returns the agent of every attempt.
    fn serve(&mut self, count: usize, idempotent: bool, fails: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut agents = Vec::new();
        for _call in 0..count {
            self.start(idempotent);
            while self.calls.in_flight() > 0 {
                if let Some(&(_id, _attempt, agent)) = self.sent.front() {
                    agents.push(self.answer(if fails(agent) {
                        fault()
                    } else {
                        Delivery::Done(0)
                    }));
                }
                self.advance(1);
            }
        }
        agents
    }

    fn errors(&self) -> usize {
        self.ended.iter().filter(|ending| ending.is_err()).count()
    }
}

fn fault() -> Delivery {
    Delivery::Faulted { message: "broken".to_owned(), crashed: false }
}

fn broken() -> Ending {
    Err(RequestError::Agent("broken".to_owned()))
}

#[test]
fn retry_waits_for_its_delay_and_any_wait() {
    let retry = Action::Retry { after_ms: 30, elsewhere: false };
    let mut router = Router::planning(2, &[Action::Wait(20), retry]);
    router.start(true);
    router.answer(fault());
    router.advance(49);
    assert!(router.sent.is_empty());
    router.advance(1);
    router.answer(Delivery::Done(0));
    assert_eq!((router.ended, router.calls.retried), (vec![Ok(2)], 1));
}

#[test]
fn requeue_retries_at_once_and_give_up_reports_the_error() {
    for (action, expected) in [(Action::Requeue, Ok(2)), (Action::GiveUp, broken())] {
        let mut router = Router::planning(2, &[action]);
        router.start(true);
        router.answer(fault());
        if !router.sent.is_empty() {
            router.answer(Delivery::Done(0));
        }
        assert_eq!(router.ended, [expected]);
    }
}

#[test]
fn retry_avoids_the_failed_agent_unless_it_is_alone() {
    for balancer in balancers() {
        let mut router = Router::new(3, balancer, Scripted::planning(&[RETRY]).handler());
        let agents = router.serve(1, true, |_any| true);
        assert!(agents.windows(2).all(|pair| pair[0] != pair[1]), "{balancer}: {agents:?}");
        assert_eq!(router.ended, [broken()], "{balancer}");
    }
    let mut alone = Router::planning(1, &[RETRY]);
    alone.start(true);
    assert_eq!([alone.answer(fault()), alone.answer(Delivery::Done(0))], [1, 1]);
}

#[test]
fn guard_rails_end_endless_and_unsafe_retries() {
    let mut router = Router::planning(2, &[RETRY]);
    let attempts = router.serve(1, true, |_any| true).len();
    assert_eq!(u32::try_from(attempts), Ok(CALL_ATTEMPTS_MAX));
    assert_eq!(router.serve(1, false, |_any| true).len(), 1, "the call is not idempotent");
    router.start(true);
    let first = router.sent[0];
    router.answer(chunk());
    router.sent.push_back(first);
    router.answer(fault());
    assert_eq!(router.ended, [broken(), broken(), broken()], "part of the reply was forwarded");
    assert_eq!(router.failures.counts().overruled, 3);

    let mut late = Router::planning(2, &[Action::Retry { after_ms: 1_000, elsewhere: false }]);
    late.start(true);
    late.answer(fault());
    assert_eq!(late.ended, [broken()], "the retry would start after the deadline");
}

#[test]
fn invalid_input_is_not_retried_and_ejects_nobody() {
    let mut router = Router::new(4, "round-robin", handler());
    for _call in 0..100 {
        router.start(true);
        router.answer(Delivery::Failed("broken".to_owned()));
    }
    assert_eq!((router.errors(), router.failures.cluster().restricts()), (100, false));
}

#[test]
fn breaker_opens_admits_limited_probes_and_closes() {
    let mut router = Router::new(4, "round-robin", handler());
    let to_first = |agents: Vec<u64>| agents.into_iter().filter(|agent| *agent == 1).count();
    assert_eq!(to_first(router.serve(200, false, |agent| agent == 1)), 10);
    router.advance(30_000);
    assert_eq!(to_first(router.serve(50, false, |agent| agent == 1)), 1, "one failed probe");
    router.advance(30_000);
    (0..20).for_each(|_call| router.start(false));
    assert_eq!(to_first(router.sent.iter().map(|sent| sent.2).collect()), 3, "probes in flight");
    (0..20).for_each(|_call| _ = router.answer(Delivery::Done(0)));
    let name = |event| format!("{event:?}").split(' ').next().unwrap_or_default().to_owned();
    let names: Vec<String> = events(router.failures.cluster_mut()).into_iter().map(name).collect();
    let [opened, half_open] = ["BreakerOpened", "BreakerHalfOpen"];
    assert_eq!(names, [opened, half_open, opened, half_open, "BreakerClosed"]);
    assert!((8..=12).contains(&to_first(router.serve(40, false, |_none| false))));
}

#[test]
fn failed_probe_without_another_ejection_closes_the_breaker() {
    let eject = Action::Eject(Ejection { duration_ms: 10, probes: 1, successes: 3 });
    let mut router = Router::planning(2, &[eject, Action::GiveUp]);
    router.start(false);
    let failing = router.answer(fault());
    let lenient = PolicyRef { name: "fixed-retry".to_owned(), ..PolicyRef::default() };
    router.failures.cluster_mut().set_versions(router.now, &lenient.into(), &NativeSource);
    router.advance(10);
    router.serve(100, false, |agent| agent == failing);
    assert!(!router.failures.cluster().restricts() && router.errors() < 60, "{}", router.errors());
}

#[test]
fn one_failing_agent_of_ten_fails_under_one_percent_of_calls() {
    for balancer in balancers() {
        for idempotent in [false, true] {
            let mut router = Router::new(10, balancer, handler());
            router.serve(2_000, idempotent, |agent| agent == 1);
            assert!(router.errors() < 20, "{balancer}: {} of 2,000", router.errors());
        }
    }
}

#[test]
fn isolation_spares_a_node_for_its_duration_and_promotion_is_requested() {
    let mut router = Router::planning(3, &[Action::Isolate(500), Action::Promote, Action::GiveUp]);
    router.start(false);
    let failed = router.answer(fault());
    assert!(!router.serve(30, false, |_none| false).contains(&failed));
    router.advance(500);
    assert!(router.serve(30, false, |_none| false).contains(&failed));
    let (agent, node, epoch) = (AgentId(failed), NodeId(failed), PolicyEpoch(1));
    let policy = "scripted".to_owned();
    let expected = [
        FailureEvent::NodeIsolated { node, duration_ms: 500, policy: policy.clone(), epoch },
        FailureEvent::Promote { agent, policy, epoch },
        FailureEvent::NodeRestored { node },
    ];
    assert_eq!(events(router.failures.cluster_mut()), expected);
}

#[test]
fn wait_lets_an_attempt_on_a_suspected_node_finish() {
    let mut router = Router::planning(2, &[Action::Wait(100), RETRY]);
    for (idempotent, silent_ms, attempts) in [(true, 99, 1), (true, 100, 2), (false, 900, 1)] {
        router.start(idempotent);
        let node = NodeId(router.sent[0].2);
        router.step(|calls, now, cx| calls.suspect_node(now, node, cx));
        router.advance(silent_ms);
        assert_eq!(router.answer(Delivery::Done(0)) == node.0, attempts == 1);
        assert_eq!(router.ended.pop(), Some(Ok(attempts)));
    }
    assert_eq!(router.abandoned, 1);
}

#[test]
fn policy_is_asked_only_when_every_agent_is_busy() {
    let mut router = Router::planning(2, &[Action::GiveUp]);
    router.start(false);
    router.answer(Delivery::Busy);
    assert_eq!(router.failures.counts().decisions, 0);
    router.answer(Delivery::Busy);
    assert!(matches!(router.ended[..], [Err(RequestError::Busy { .. })]));

    let mut patient = Router::new(1, "round-robin", handler());
    let spec = CallSpec { deadline_ms: 60_000, ..spec(false) };
    patient.step(|calls, now, cx| calls.start(now, CALL, spec, cx));
    for _round in 0..50 {
        patient.answer(Delivery::Busy);
        patient.advance(250);
    }
    patient.answer(Delivery::Done(0));
    assert_eq!(patient.ended, [Ok(51)], "refusals do not use up attempts");
}

#[test]
fn hanging_agent_is_ejected_and_timeout_says_whether_a_retry_is_safe() {
    let mut router = Router::planning(2, &[Action::Eject(Ejection::timed(9_000)), RETRY]);
    for idempotent in [true, false] {
        router.start(idempotent);
        router.advance(1_000);
        let error = router.ended.pop().expect("ended").expect_err("timed out").to_string();
        assert_eq!(error.contains("safe to try again"), idempotent, "{error}");
        assert_eq!(error.contains("may have run"), !idempotent, "{error}");
    }
    assert_eq!(router.failures.ejected().count(), 1);
}

/// Makes `count` calls, of which the only agent refuses the first, and lets their delay pass.
fn overload(router: &mut Router, count: usize) {
    router.start(false);
    router.answer(Delivery::Busy);
    (1..count).for_each(|_call| router.start(false));
    assert!(router.sent.is_empty(), "the other calls wait without an attempt");
    router.advance(5);
}

#[test]
fn busy_pool_retries_its_oldest_calls_as_capacity_returns() {
    let mut router = Router::planning(1, &[Action::Requeue]);
    overload(&mut router, 100);
    let sent = |router: &Router| router.sent.iter().map(|sent| sent.0.0).collect::<Vec<_>>();
    assert_eq!(sent(&router), [1]);
    router.advance(5);
    router.advance(5);
    assert_eq!(sent(&router), [1, 2, 3, 4, 5, 6, 7], "more leave while none is refused");
    router.answer(Delivery::Done(0));
    router.step(|calls, now, cx| calls.cancel(now, CallId(8), cx.failures));
    router.advance(0);
    assert_eq!(sent(&router), [2, 3, 4, 5, 6, 7, 9], "one leaves for each that ends");

    while !router.sent.is_empty() {
        router.answer(Delivery::Busy);
    }
    router.advance(19);
    assert!(router.sent.is_empty(), "the next probe comes later");
    router.advance(1);
    router.advance(10);
    assert_eq!(sent(&router), [2, 3, 4], "refused calls keep their places");

    while !router.sent.is_empty() {
        router.answer(Delivery::Done(0));
        router.advance(0);
    }
    assert_eq!(router.ended.iter().flatten().count(), 99);
    assert_eq!((router.calls.in_flight(), router.calls.poll_timeout()), (0, None));
}

#[test]
fn new_call_is_refused_only_behind_a_standing_queue_that_outlasts_it() {
    // Calls have a timeout of one second, and the agent finishes `rate` of them every 5 ms.
    let is_refused = |rate: usize, ms: u64| {
        let mut router = Router::planning(1, &[Action::Requeue]);
        overload(&mut router, 400);
        for _wait in 0..ms / 5 {
            // The refusals come at once, and so before the replies.
            for left in (0..router.sent.len()).rev() {
                router.answer(if left < rate { Delivery::Done(0) } else { Delivery::Busy });
            }
            router.advance(5);
        }
        router.start(false);
        matches!(router.ended.last(), Some(Err(RequestError::Busy { retry_after_ms: 250, .. })))
    };
    assert!(!is_refused(1, 50), "a burst");
    assert!(!is_refused(6, 150), "a queue that moves fast enough");
    assert!(is_refused(1, 150));
    assert!(is_refused(0, 150));
}

#[test]
fn default_policy_keeps_calls_on_their_node_until_its_agent_is_busier() {
    let mut router = Router::new(3, "peak-ewma", Scripted::planning(&[]).handler());
    router.calls = router.calls.on_node(NodeId(3));
    router.start(true);
    assert_eq!(router.answer(Delivery::Done(0)), 3);
    (0..6).for_each(|_call| router.start(true));
    let agents: Vec<_> = router.sent.iter().map(|(_call, _attempt, agent)| *agent).collect();
    assert_eq!(agents, [3, 1, 2, 3, 1, 2]);
}

#[test]
fn call_is_refused_once_only_agents_without_time_for_it_are_left() {
    let mut router = Router::planning(2, &[Action::Requeue]);
    router.start(false);
    router.answer(Delivery::TooLate);
    let busy = router.answer(Delivery::Busy);
    assert!(router.ended.is_empty());

    router.registry.remove(AgentId(busy));
    router.advance(5);
    assert!(matches!(router.ended[..], [Err(RequestError::Busy { .. })]), "{:?}", router.ended);
}
