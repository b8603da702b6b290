//! The effect of servers' statuses and speeds on routing, with servers that run on a virtual clock.

use quorate_types::passthrough::HEADER_REFUSED;

use super::*;

const STEP: Duration = Duration::from_millis(10);

/// How a server answers one request.
#[derive(Clone, Copy)]
struct Response {
    status: u16,
    after_ms: u64,
    /// Set if its proxy marks the response as a refusal: the pause that it asks for.
    pause_ms: Option<u32>,
}

const OK: Response = Response { status: 200, after_ms: 200, pause_ms: None };

const fn at_once(status: u16) -> Response {
    Response { status, after_ms: 0, pause_ms: None }
}

const fn refusal(status: u16, pause_ms: u32) -> Response {
    Response { status, after_ms: 0, pause_ms: Some(pause_ms) }
}

/// An entry node with servers 1 to N, each on the node of the same number.
struct Entrance {
    calls: Calls,
    registry: Registry,
    failures: Failures,
    now: Time,
    method: &'static str,
    started: u64,
    running: Vec<(Time, (CallId, u32), u64, Response)>,
    /// The server of each attempt.
    attempts: Vec<u64>,
    /// The status and the body that each caller has got.
    answers: BTreeMap<CallId, (u16, String)>,
}

impl Entrance {
    fn new(servers: u64, balancer: &str) -> Self {
        let (_calls, mut registry) = calls();
        let entry = registry.get(AgentId(1)).expect("registered").clone();
        let of = |number: u64| {
            let candidate = Candidate { node: NodeId(number), ..Candidate::plain(number) };
            (AgentId(number), Entry { candidate, ..entry.clone() })
        };
        registry.set((1..=servers).map(of).collect());

        let policy = PolicyRef { name: balancer.to_owned(), ..PolicyRef::default() };
        Self {
            calls: Calls::new(policy, 7).on_node(NodeId(99)),
            registry,
            failures: handler(),
            now: NOW,
            method: "POST",
            started: 0,
            running: Vec::new(),
            attempts: Vec::new(),
            answers: BTreeMap::new(),
        }
    }

    fn start(&mut self) {
        self.started += 1;
        let head = RequestHead::new(self.method.to_owned(), String::new(), None, Vec::new());
        let http = Some(Box::new(Passthrough { head, blob: None }));
        let spec = CallSpec { http, deadline_ms: 600_000, ..spec(self.method == "GET") };
        let cx = &mut ctx(&self.registry, &TestSource, &mut self.failures);
        self.calls.start(self.now, CallId(self.started), spec, cx);
    }

    fn take_effects(&mut self, respond: &mut impl FnMut(u64) -> Response) {
        while let Some(effect) = self.calls.poll_effect() {
            if let CallEffect::Dispatch { call, attempt, agent: AgentId(server), .. } = effect {
                let response = respond(server);
                let due = self.now + Duration::from_millis(response.after_ms);
                self.running.push((due, (call, attempt), server, response));
                self.attempts.push(server);
            } else if let CallEffect::Reply { call, event } = effect {
                let (status, body) = self.answers.entry(call).or_default();
                match event.expect("no error of ours") {
                    CallEvent::Head { head, .. } => *status = head.status,
                    CallEvent::Chunk(bytes) => body.push_str(&String::from_utf8_lossy(&bytes)),
                    CallEvent::Done { .. } | CallEvent::Rejected(_) => {}
                }
            }
        }
    }

    fn advance(&mut self) {
        self.now += STEP;
        let now = self.now;
        let cx = &mut ctx(&self.registry, &TestSource, &mut self.failures);
        for (_due, attempt, server, response) in self.running.extract_if(.., |it| it.0 <= now) {
            let mark = response.pause_ms.map(|ms| (HEADER_REFUSED.to_owned(), ms.to_string()));
            let head = Box::new(ResponseHead::new(response.status, Vec::from_iter(mark)));
            let body = Delivery::Part(0, server.to_string().into());
            for delivery in [Delivery::Head(head), body, Delivery::Done(1)] {
                self.calls.deliver(now, NodeId(server), attempt, delivery, cx);
            }
        }
        self.calls.tick(now, cx);
    }

    /// Sends `count` requests from concurrent callers, and forgets all earlier ones.
    fn serve(&mut self, count: u64, callers: usize, mut respond: impl FnMut(u64) -> Response) {
        self.attempts.clear();
        self.answers.clear();
        let last = self.started + count;
        while self.started < last || self.calls.in_flight() > 0 {
            while self.started < last && self.calls.in_flight() < callers {
                self.start();
            }
            self.take_effects(&mut respond);
            self.advance();
        }
        self.take_effects(&mut respond);
    }

    fn failed(&self) -> usize {
        self.answers.values().filter(|(status, _body)| *status != 200).count()
    }

    fn attempts_on(&self, server: u64) -> usize {
        self.attempts.iter().filter(|tried| **tried == server).count()
    }
}

#[test]
fn server_that_answers_4xx_at_once_gets_at_most_its_even_share() {
    for (status, callers, broken) in [(429, 1, 1), (429, 8, 2), (404, 8, 1), (401, 64, 4)] {
        let mut node = Entrance::new(4, "peak-ewma");
        node.serve(400, callers, |server| if server == broken { at_once(status) } else { OK });
        assert!(node.failed() <= 100, "{} of 400 got {status}", node.failed());
        assert_eq!(node.attempts.len(), 400, "a 4xx is not retried by default");
        assert!(!node.failures.cluster().restricts(), "a 4xx ejects no server");
    }
}

#[test]
fn refused_post_moves_on_under_any_balancer() {
    for balancer in balancers() {
        let mut node = Entrance::new(4, balancer);
        node.serve(400, 40, |server| if server == 1 { refusal(429, 0) } else { OK });
        assert_eq!((node.answers.len(), node.failed()), (400, 0), "{balancer}");
    }
}

#[test]
fn caller_gets_the_last_response_once_every_server_has_refused() {
    let mut node = Entrance::new(3, "round-robin");
    node.serve(1, 1, |server| refusal(if server == 3 { 503 } else { 429 }, 0));
    assert_eq!(node.attempts, [1, 2, 3]);
    assert_eq!(node.answers[&CallId(1)], (503, "3".to_owned()));
}

#[test]
fn failure_after_a_refusal_is_not_hidden_by_it() {
    let mut node = Entrance::new(2, "round-robin");
    node.serve(1, 1, |server| if server == 1 { refusal(429, 0) } else { at_once(500) });
    assert_eq!(node.answers[&CallId(1)], (500, "2".to_owned()));
}

#[test]
fn server_rests_for_its_retry_after() {
    let mut node = Entrance::new(2, "round-robin");
    node.serve(20, 1, |server| if server == 1 { refusal(429, 5_000) } else { OK });
    assert_eq!((node.attempts_on(1), node.failed()), (1, 0));

    node.now += Duration::from_secs(1);
    node.serve(20, 1, |_server| OK);
    assert_eq!(node.attempts_on(1), 10);
}

#[test]
fn request_tries_one_server_while_all_rest() {
    let mut node = Entrance::new(3, "lowest-total-in-flight");
    node.serve(5, 1, |_server| refusal(429, 30_000));
    assert_eq!((node.attempts.len(), node.failed()), (3 + 4, 5));
}

#[test]
fn server_that_recovers_is_found_while_all_rest() {
    let mut node = Entrance::new(3, "lowest-total-in-flight");
    node.serve(1, 1, |_server| refusal(503, 60_000));

    node.serve(20, 1, |server| if server == 3 { OK } else { refusal(503, 60_000) });
    assert_eq!((node.failed(), node.attempts_on(3)), (2, 18));
}

#[test]
fn retries_try_every_server_before_any_again() {
    for balancer in balancers() {
        let mut node = Entrance::new(3, balancer);
        node.method = "GET";
        node.serve(1, 1, |_server| at_once(503));
        assert_eq!(BTreeSet::from_iter(node.attempts), [1, 2, 3].into(), "{balancer}");
    }
}

#[test]
fn one_long_reply_does_not_starve_its_server() {
    // The server's first reply, and a later one.
    for long_reply in [1, 20] {
        let mut node = Entrance::new(4, "peak-ewma");
        let mut replies = 0;
        node.serve(200, 8, |server| {
            replies += u64::from(server == 2);
            Response {
                after_ms: if server == 2 && replies == long_reply { 8_000 } else { 200 },
                ..OK
            }
        });

        node.serve(80, 8, |_server| OK);
        assert!(node.attempts_on(2) >= 10, "{} of the next 80", node.attempts_on(2));
    }
}

#[test]
fn server_that_stays_slow_is_avoided() {
    let mut node = Entrance::new(4, "peak-ewma");
    node.serve(1_000, 8, |server| Response {
        after_ms: if server == 2 { 8_000 } else { 200 },
        ..OK
    });
    assert!(node.attempts_on(2) < 15, "{} of 1,000", node.attempts_on(2));
}

#[test]
fn total_in_flight_counts_other_nodes_calls_and_each_of_its_own() {
    let mut node = Entrance::new(2, "lowest-total-in-flight");
    let busy = |in_flight| LoadSample { in_flight, ..LoadSample::default() };
    node.registry.set_readings([(AgentId(1), busy(30)), (AgentId(2), busy(20))]);

    node.serve(20, 20, |_server| OK);
    assert_eq!([1, 2].map(|server| node.attempts_on(server)), [5, 15]);
}
