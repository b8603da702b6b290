//! Worker nodes: the kernels of two servers and several workers, over a log that commits at once.

mod restricted;

use quorate_types::agent::AgentQuery;
use std::collections::{BTreeSet, VecDeque};

use quorate_types::DisconnectReason;
use quorate_types::access::Joiner;
use quorate_types::kv::{AGENT_KEY_PREFIX, KvOperation, KvRequest, Op, Value};
use quorate_types::limits::KV_VALUE_BYTES_MAX;
use quorate_types::member::{MemberRequest, NewVoters, NodeRequest, NodeRole};
use quorate_types::progress::Progress;

use super::*;
use crate::MemberConfig;

const SERVERS: [NodeId; 2] = [NODE, NodeId(2)];
/// Hosts an `echo` agent, and follows server 2 first.
const HOST: NodeId = NodeId(3);
/// Hosts no agent, and follows server 1 first.
const PLAIN: NodeId = NodeId(4);
const REMOVE_AFTER: Duration = Duration::from_secs(60);

struct Nodes {
    layout: ShardLayout,
    kernels: BTreeMap<NodeId, Kernel>,
    ledgers: BTreeMap<GroupId, Ledger>,
    now: Time,
    queue: VecDeque<(NodeId, Input)>,
    /// Nodes whose frames are lost, in both directions.
    cut: BTreeSet<NodeId>,
    /// Pairs of nodes between which frames are lost, the lower id first.
    cut_links: BTreeSet<(NodeId, NodeId)>,
    last_id: u64,
    responses: BTreeMap<ApiRequestId, Result<Reply, RequestError>>,
    work: Vec<(NodeId, WorkId, WorkOrder)>,
    /// The number of frames from one node to another.
    frames: BTreeMap<(NodeId, NodeId), u32>,
    changes: Vec<GroupChange>,
    prepared: BTreeSet<NodeId>,
}

impl Nodes {
    fn new(layout: ShardLayout) -> Self {
        let ledger = |group| (group, Ledger::for_group(layout, group, &Faults::none()));
        let mut nodes = Self {
            layout,
            kernels: BTreeMap::new(),
            ledgers: layout.groups().map(ledger).collect(),
            now: Time::from_millis(1_000),
            queue: VecDeque::new(),
            cut: BTreeSet::new(),
            cut_links: BTreeSet::new(),
            last_id: 0,
            responses: BTreeMap::new(),
            work: Vec::new(),
            frames: BTreeMap::new(),
            changes: Vec::new(),
            prepared: BTreeSet::new(),
        };
        SERVERS.into_iter().for_each(|server| nodes.start(server));
        for server in SERVERS {
            for group in layout.groups() {
                let (voters, learners) = (SERVERS.to_vec(), Vec::new());
                nodes.queue.push_back((server, Input::GroupMembers { group, voters, learners }));
                nodes.queue.push_back((
                    server,
                    Input::Leadership { group, leader: Some(NODE), term: Term(1) },
                ));
            }
        }
        nodes.advance(SECOND);
        nodes.add_worker(HOST);
        nodes.add_worker(PLAIN);
        nodes.advance(SECOND);
        nodes
    }

    fn config(&self, node: NodeId) -> KernelConfig {
        let agents: &[_] = if node == HOST { &[("default", "echo")] } else { &[] };
        let members = [SERVERS[0], SERVERS[1], node];
        let member = if SERVERS.contains(&node) {
            MemberConfig { remove_workers_after: Some(REMOVE_AFTER), ..MemberConfig::default() }
        } else {
            let labels = [("zone".to_owned(), node.to_string())].into();
            MemberConfig { role: NodeRole::Worker, labels, remove_workers_after: None }
        };
        let base = Harness::with_layout(self.layout, agents, &members).kernel.state.config;
        let boot = (self.last_id + 1) << 32;
        KernelConfig {
            node,
            member,
            boot,
            seed: node.0,
            signer: signer(node),
            secret_keys: secrets::keys(if SERVERS.contains(&node) { &[1] } else { &[] }),
            balance_leaders: false,
            ..base
        }
    }

    fn add_worker(&mut self, node: NodeId) {
        let MemberInfo { name, peer, address } = self.config(node).members[&node].clone();
        self.reply(NODE, Request::Nodes(NodeRequest::Admit(node, Joiner { name, peer, address })));
        self.start(node);
    }

    fn start(&mut self, node: NodeId) {
        self.last_id += 1;
        for peer in self.kernels.keys() {
            self.queue.push_back((node, Input::Network(NetworkEvent::PeerUp(*peer))));
            self.queue.push_back((*peer, Input::Network(NetworkEvent::PeerUp(node))));
        }
        let now = Now { mono: self.now, wall: self.now };
        self.kernels.insert(node, Kernel::new(self.config(node), Box::new(NativeSource), now));
    }

    fn kill(&mut self, node: NodeId) {
        self.kernels.remove(&node);
        self.work.retain(|(at, ..)| *at != node);
        let gone = || Input::Network(NetworkEvent::PeerDown(node, DisconnectReason::Refused));
        self.queue.extend(self.kernels.keys().map(|peer| (*peer, gone())));
        self.settle();
    }

    fn settle(&mut self) {
        for _bounded in 0..100_000 {
            let Some((node, input)) = self.queue.pop_front() else { return };
            self.step(node, Some(input));
        }
        panic!("the nodes do not settle: {:?}", self.queue.front().map(|(node, _input)| node));
    }

    fn step(&mut self, node: NodeId, input: Option<Input>) {
        let now = Now { mono: self.now, wall: self.now };
        let Some(kernel) = self.kernels.get_mut(&node) else { return };
        input.into_iter().for_each(|input| kernel.handle(now, input));
        kernel.tick(now);
        for effect in std::iter::from_fn(|| kernel.poll_effect()).collect::<Vec<_>>() {
            self.execute(node, effect);
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other effects concern no worker")]
    fn execute(&mut self, node: NodeId, effect: Effect) {
        let uses_raft =
            matches!(effect, Effect::Propose(..) | Effect::Barrier(..) | Effect::ChangeGroup(..));
        assert!(!uses_raft || node == NODE, "{node} has no group to run {effect:?}");
        match effect {
            Effect::Propose(ticket, group, entry) => {
                let ledger = self.ledgers.get_mut(&group).expect("a group");
                let index = Index(ledger.index().0 + 1);
                let applied = ledger.apply(index, &entry).expect("a known entry");
                for server in SERVERS {
                    let (events, view) = (applied.events[..].into(), Arc::new(ledger.clone()));
                    self.queue.push_back((server, Input::Applied { group, index, events, view }));
                }
                self.queue.push_back((node, Input::Proposed(ticket, Ok((index, applied.outcome)))));
            }
            Effect::Barrier(ticket, group) => {
                self.queue
                    .push_back((node, Input::Barrier(ticket, Ok(self.ledgers[&group].index()))));
            }
            Effect::Send(to, lane, frame)
                if !self.cut.contains(&node)
                    && !self.cut.contains(&to)
                    && !self.cut_links.contains(&(node.min(to), node.max(to))) =>
            {
                *self.frames.entry((node, to)).or_default() += 1;
                self.queue.push_back((
                    to,
                    Input::Network(NetworkEvent::Frame { from: node, lane, frame }),
                ));
            }
            Effect::Respond(id, result) => _ = self.responses.insert(id, result),
            Effect::StartWork(work, order) => {
                self.work.push((node, work, *order));
                self.queue.push_back((node, Input::WorkUpdate(work, AgentUpdate::Started)));
            }
            Effect::CancelWork(gone) => {
                self.work.retain(|(at, work, _order)| (*at, *work) != (node, gone))
            }
            Effect::Prepare(ticket, Preparation { digest, deployment, .. }) => {
                let name = deployment.map(|load| load.id.name).unwrap_or_default();
                let component = PreparedComponent { name, ..PreparedComponent::default() };
                self.prepared.insert(node);
                self.queue.push_back((node, Input::Prepared(ticket, digest, Ok(component))));
            }
            Effect::ChangeGroup(_ticket, _group, change) => self.changes.push(change),
            Effect::Stop(reason) => panic!("{node} stopped: {reason}"),
            _ => {}
        }
    }

    fn advance(&mut self, duration: Duration) {
        let end = self.now + duration;
        self.settle();
        while self.now < end {
            let due = self.kernels.values().filter_map(Kernel::poll_timeout).min().unwrap_or(end);
            self.now = due.max(self.now + Duration::from_millis(1)).min(end);
            let is_due = |kernel: &Kernel| kernel.poll_timeout().is_some_and(|at| at <= self.now);
            let due = self.kernels.iter().filter(|(_node, kernel)| is_due(kernel));
            for node in due.map(|(node, _kernel)| *node).collect::<Vec<_>>() {
                self.step(node, None);
            }
            self.settle();
        }
    }

    fn request(&mut self, node: NodeId, request: Request) -> ApiRequestId {
        self.last_id += 1;
        let id = ApiRequestId(self.last_id);
        self.queue.push_back((node, Input::Request { id, request, timeout: TIMEOUT }));
        self.settle();
        id
    }

    fn wait(&mut self, id: ApiRequestId) -> Result<Reply, RequestError> {
        for _bounded in 0..1_000 {
            match self.responses.remove(&id) {
                Some(result) => return result,
                None => self.advance(Duration::from_millis(10)),
            }
        }
        panic!("no response by the deadline")
    }

    fn result(&mut self, node: NodeId, request: Request) -> Result<Reply, RequestError> {
        let id = self.request(node, request);
        self.wait(id)
    }

    fn reply(&mut self, node: NodeId, request: Request) -> Reply {
        self.result(node, request).expect("not refused")
    }

    fn ask<T>(&mut self, node: NodeId, request: TypedRequest<T>) -> T {
        (request.unwrap_reply)(self.reply(node, request.request))
            .expect("the reply that the table names")
    }

    fn submit(&mut self, node: NodeId, capability: &str) -> TaskId {
        let submission = Submission::new(task(capability), (node.0, 1, self.last_id));
        self.ask(node, op::submit(vec![submission]))[0].as_ref().expect("accepted").id
    }

    fn state(&mut self, node: NodeId, task: TaskId, consistency: Consistency) -> TaskState {
        self.ask(node, op::task(task, consistency)).0.state
    }

    fn finish_work(&mut self) {
        for (node, work, _order) in std::mem::take(&mut self.work) {
            self.queue.push_back((node, Input::WorkEnded(work, Ok(Payload::default()))));
        }
        self.settle();
    }

    fn register(&mut self, node: NodeId, name: &str) -> Worker {
        self.ask(node, op::register(worker_spec(name, &["outside"])))
    }

    fn take(
        &mut self,
        node: NodeId,
        (agent, incarnation): Worker,
        holding: Option<Vec<quorate_types::Token>>,
    ) -> Vec<LeaseGrant> {
        let reply =
            self.reply(node, Request::Take { agent, incarnation, max: 1, wait_ms: 0, holding });
        let Reply::Leases(grants) = reply else { panic!("{reply:?}") };
        grants
    }

    fn followed(&self, worker: NodeId) -> Option<NodeId> {
        self.kernels[&worker].upstream().expect("a worker").server
    }

    fn system(&self) -> &Ledger {
        &self.ledgers[&GroupId::SYSTEM]
    }
}

fn layouts() -> [ShardLayout; 2] {
    [ShardLayout::ONE, ShardLayout::new(3).expect("a layout")]
}

#[test]
fn worker_runs_tasks_and_holds_only_the_system_state_and_its_leases() {
    for layout in layouts() {
        let mut nodes = Nodes::new(layout);
        assert!(nodes.kernels.values().all(|kernel| kernel.ready().is_ok()));
        assert_eq!(nodes.changes, [], "a worker is never a learner");
        let (waiting, running) = (nodes.submit(PLAIN, "nobody"), nodes.submit(PLAIN, "echo"));
        assert_eq!(
            nodes.work.iter().map(|(node, _, order)| (*node, order.task)).collect::<Vec<_>>(),
            [(HOST, Some(running))]
        );
        let held = |nodes: &Nodes, node| {
            [waiting, running].map(|task| nodes.kernels[&node].view().task(task).is_some())
        };
        assert_eq!((held(&nodes, HOST), held(&nodes, PLAIN)), ([false, true], [false, false]));

        let progress = Progress::default();
        nodes.queue.push_back((
            HOST,
            Input::WorkUpdate(nodes.work[0].1, AgentUpdate::Progress(progress.clone())),
        ));
        assert_eq!(nodes.reply(PLAIN, Request::Progress(running)), Reply::Progress(Some(progress)));
        // The lease outlives its term, because the heartbeats and the worker's pings are answered.
        nodes.advance(3 * LEASE_TTL);
        assert_eq!(nodes.work.iter().map(|(_, _, order)| order.attempt).collect::<Vec<_>>(), [1]);
        nodes.finish_work();
        for consistency in [Consistency::Linearizable, Consistency::Stale] {
            assert_eq!(nodes.state(PLAIN, running, consistency), TaskState::Completed);
        }
        assert_eq!(held(&nodes, HOST), [false, false]);
        let digest = nodes.system().system_digest();
        assert!(
            nodes.kernels.values().all(|kernel| kernel.view().system().system_digest() == digest)
        );
    }
}

#[test]
fn worker_serves_nothing_before_it_has_caught_up() {
    let mut nodes = Nodes::new(ShardLayout::ONE);
    // The snapshot takes several parts.
    let capabilities: Vec<String> = (0..16).map(|n| format!("{n}{}", "c".repeat(100))).collect();
    let capabilities: Vec<&str> = capabilities.iter().map(String::as_str).collect();
    for n in 0..400 {
        nodes.reply(NODE, Request::Register(worker_spec(&format!("w{n}"), &capabilities)));
    }
    let late = NodeId(5);
    nodes.cut.insert(late);
    nodes.add_worker(late);
    let early = nodes.result(late, Request::FindAgents(AgentQuery::default(), Consistency::Stale));
    assert!(matches!(early, Err(RequestError::Unavailable(_))), "{early:?}");
    assert!(nodes.kernels[&late].ready().is_err());
    nodes.cut.clear();
    nodes.advance(3 * SECOND);
    assert_eq!(nodes.kernels[&late].ready(), Ok(()));
    assert_eq!(
        nodes.kernels[&late].view().system().system_digest(),
        nodes.system().system_digest()
    );
}

#[test]
fn worker_keeps_its_work_when_the_server_that_it_follows_dies_or_falls_silent() {
    for is_silent in [false, true] {
        let mut nodes = Nodes::new(ShardLayout::ONE);
        assert_eq!(nodes.followed(HOST), Some(SERVERS[1]));
        // The log of this fixture needs no second voter.
        nodes.queue.push_back((
            NODE,
            Input::GroupMembers {
                group: GroupId::SYSTEM,
                voters: vec![NODE],
                learners: vec![SERVERS[1]],
            },
        ));
        let (kept, cancelled) = (nodes.submit(HOST, "echo"), nodes.submit(HOST, "echo"));
        let first = nodes.work[0].1;
        nodes.cut.insert(SERVERS[1]);
        nodes.reply(NODE, Request::Cancel(cancelled));
        let read = nodes.request(HOST, Request::Task(kept, Consistency::Stale));
        if !is_silent {
            nodes.kill(SERVERS[1]);
        }
        assert!(matches!(nodes.wait(read), Ok(Reply::Task(..))));
        nodes.advance(SECOND);
        assert_eq!(nodes.followed(HOST), Some(NODE));
        assert_eq!(nodes.work.iter().map(|(_, work, _)| *work).collect::<Vec<_>>(), [first]);
        nodes.finish_work();
        assert_eq!(nodes.state(HOST, kept, Consistency::Linearizable), TaskState::Completed);
    }
}

#[test]
fn cut_off_worker_stops_its_work_when_the_lease_runs_out_and_recovers() {
    let mut nodes = Nodes::new(ShardLayout::ONE);
    let task = nodes.submit(NODE, "echo");
    let lease = nodes.system().lease(task).expect("a lease");
    nodes.cut.insert(HOST);
    nodes.advance(LEASE_TTL - SECOND);
    assert_eq!(nodes.work.len(), 1);
    assert!(nodes.kernels[&HOST].ready().is_err());
    nodes.advance(SECOND + SECOND / 5);
    assert_eq!(nodes.work.len(), 0);
    let agents = nodes.result(HOST, Request::FindAgents(AgentQuery::default(), Consistency::Stale));
    assert!(matches!(agents, Ok(Reply::AgentPage(_))), "{agents:?}");

    nodes.advance(LEASE_TTL);
    nodes.cut.clear();
    nodes.advance(LEASE_TTL);
    let late = nodes.result(HOST, Request::Complete(task, lease.token, Payload::default()));
    assert!(matches!(late, Err(RequestError::Conflict(_))), "{late:?}");
    assert_eq!(nodes.work.iter().map(|(_, _, order)| order.attempt).collect::<Vec<_>>(), [2]);
    assert_eq!(nodes.kernels[&HOST].ready(), Ok(()));
}

#[test]
fn pings_do_not_prolong_a_lease_whose_end_the_worker_has_missed() {
    // The worker pings in one of these windows, in which it gets no updates.
    for tenths in 0..25 {
        let mut nodes = Nodes::new(ShardLayout::ONE);
        let task = nodes.submit(NODE, "echo");
        nodes.advance(SECOND * tenths / 10);
        nodes.cut_links.insert((SERVERS[1], HOST));
        nodes.reply(NODE, Request::Cancel(task));

        let reachable = SECOND * 14 / 10;
        nodes.advance(reachable);
        nodes.cut.insert(HOST);
        nodes.advance(LEASE_TTL - reachable + SECOND + SECOND / 5);
        assert_eq!(nodes.work.len(), 0, "after {tenths} tenths of a second");
    }
}

#[test]
fn external_worker_gets_each_lease_once_at_any_worker_node() {
    for layout in layouts() {
        let mut nodes = Nodes::new(layout);
        let agent = nodes.register(PLAIN, "outside");
        let first = nodes.submit(NODE, "outside");
        // A poll that does not wait still gets a task that is ready.
        let [grant] = nodes.take(PLAIN, agent, None).try_into().expect("one lease");
        assert_eq!(grant.lease.task, first);
        assert_eq!(grant.journal, None, "a worker node cannot tell that the journal is empty");
        let (second, holding) = (nodes.submit(NODE, "outside"), Some(vec![grant.lease.token]));
        let [elsewhere] = nodes.take(HOST, agent, holding).try_into().expect("one lease");
        assert_eq!(elsewhere.lease.task, second);
        nodes.reply(HOST, Request::Heartbeat(agent.0, agent.1, None));
        for lease in [grant.lease, elsewhere.lease] {
            nodes.reply(HOST, Request::Complete(lease.task, lease.token, Payload::default()));
        }
        assert_eq!(nodes.take(PLAIN, agent, None), []);
    }
}

#[test]
fn worker_node_moves_a_call_once_its_external_worker_is_suspect() {
    let mut nodes = Nodes::new(ShardLayout::ONE);
    let register = |nodes: &mut Nodes, name| {
        let options = quorate_types::agent::AgentOptions { calls: true, ..Default::default() };
        let registration = Registration { options, ..worker_spec(name, &["outside"]).into() };
        nodes.ask(PLAIN, op::register_with_options(registration))
    };
    let gets_call = |nodes: &mut Nodes, (agent, incarnation): Worker| {
        let poll = Request::Take { agent, incarnation, max: 1, wait_ms: 1_000, holding: None };
        let reply = nodes.reply(PLAIN, poll);
        let Reply::Work(work) = reply else { panic!("{reply:?}") };
        !work.calls.is_empty()
    };
    let first = register(&mut nodes, "first");
    let spec = Box::new(CallSpec { deadline_ms: 120_000, idempotent: true, ..call("outside") });
    nodes.queue.push_back((NODE, Input::Call { id: CallId(1), spec }));
    assert!(gets_call(&mut nodes, first));
    let second = register(&mut nodes, "second");
    // Heartbeats count at any node.
    for node in [HOST, NODE] {
        for _second in 0..15 {
            nodes.reply(node, Request::Heartbeat(first.0, first.1, None));
            assert!(!gets_call(&mut nodes, second), "the first worker is alive at {node}");
        }
    }
    assert!((0..12).any(|_second| gets_call(&mut nodes, second)));
    assert_eq!(nodes.system().agent(first.0).expect("registered").down, None);
}

#[test]
fn absent_worker_blocks_nothing_and_is_removed_in_time() {
    let mut nodes = Nodes::new(ShardLayout::ONE);
    nodes.kill(PLAIN);
    nodes.cut.insert(HOST);
    let before = nodes.now;
    nodes.reply(NODE, apply_policy("balancer", "round-robin", Plan::default(), false));
    assert_eq!((nodes.now, &nodes.prepared), (before, &SERVERS.into()));
    nodes.cut.clear();
    nodes.advance(REMOVE_AFTER - 5 * SECOND);
    assert_eq!(nodes.kernels[&HOST].view().policy("balancer"), nodes.system().policy("balancer"));
    assert!(nodes.system().member_list().is_worker(PLAIN));
    nodes.advance(10 * SECOND);
    assert_eq!(nodes.system().member_list().workers(), &[HOST].into());
    assert!(nodes.kernels[&HOST].view().member_list().is_former(PLAIN));
}

#[test]
fn worker_is_listed_and_drained_but_never_votes() {
    let mut nodes = Nodes::new(ShardLayout::ONE);
    let members = nodes.ask(PLAIN, op::member_details());
    let listed: Vec<_> = members
        .iter()
        .map(|one| (one.role.is_worker(), one.labels.len(), one.member.status.as_str()))
        .collect();
    assert_eq!(
        listed,
        [(false, 0, "alive"), (false, 0, "alive"), (true, 1, "alive"), (true, 1, "alive")]
    );
    let views = nodes.ask(PLAIN, op::cluster());
    assert_eq!(views.iter().map(|view| view.groups.len()).collect::<Vec<_>>(), [1, 1, 0, 0]);
    assert_eq!(nodes.reply(PLAIN, Request::Nodes(NodeRequest::Sync)), Reply::Done);

    let voters = NewVoters { group: GroupId::SYSTEM, voters: [NODE, SERVERS[1], HOST].into() };
    let refused = nodes.result(PLAIN, Request::Membership(MemberRequest::Voters(voters)));
    assert!(refused.is_err_and(|error| error.to_string().contains("never votes")));

    nodes.submit(NODE, "echo");
    let drain = nodes.request(HOST, Request::Drain(HOST, true));
    nodes.advance(SECOND);
    assert!(!nodes.responses.contains_key(&drain), "a task is still running");
    nodes.finish_work();
    assert_eq!(nodes.wait(drain), Ok(Reply::Done));
    let later = nodes.submit(NODE, "echo");
    assert_eq!(nodes.state(HOST, later, Consistency::Linearizable), TaskState::Queued);
}

#[test]
fn leader_enforces_the_key_quota_of_a_workers_agents() {
    let mut nodes = Nodes::new(ShardLayout::ONE);
    let value = Value(vec![0; KV_VALUE_BYTES_MAX].into());
    let refused = (0..600).find_map(|n| {
        let put = Op::Put {
            key: format!("{AGENT_KEY_PREFIX}echo/{n}"),
            value: value.clone(),
            lease: None,
            expect: None,
        };
        let write = KvRequest {
            namespace: "default".to_owned(),
            request_id: None,
            operations: vec![KvOperation::Op(put)],
        };
        nodes.result(HOST, Request::Kv(vec![write])).err()
    });
    assert!(matches!(refused, Some(RequestError::Full { .. })), "{refused:?}");
}

#[test]
fn idle_workers_exchange_few_frames_whatever_the_servers_commit() {
    let mut nodes = Nodes::new(ShardLayout::ONE);
    (5..=20).for_each(|id| nodes.add_worker(NodeId(id)));
    nodes.advance(5 * SECOND);
    nodes.frames.clear();
    for _ in 0..200 {
        nodes.submit(NODE, "nobody");
        nodes.advance(SECOND / 20);
    }
    let of_plain =
        nodes.frames.iter().filter(|((from, to), _count)| *from == PLAIN || *to == PLAIN);
    let is_worker = |node: &NodeId| !SERVERS.contains(node);
    let (mut with_servers, mut with_workers) = (0, 0);
    for ((from, to), count) in of_plain {
        *if is_worker(from) && is_worker(to) { &mut with_workers } else { &mut with_servers } +=
            count;
    }
    assert!(with_servers <= 90, "{with_servers} frames in ten seconds, and {with_workers}");
    // A worker probes one other per second, and is probed about as often. Each probe is answered.
    assert!(with_workers <= 50, "{with_workers} frames in ten seconds, and {with_servers}");

    // The servers' accusations make a worker probe a silent one.
    nodes.cut.insert(HOST);
    nodes.advance(5 * SECOND);
    let members = nodes.ask(PLAIN, op::members());
    assert!(
        members.iter().all(|member| (member.status == "alive") == (member.node != HOST)),
        "{members:?}"
    );
}

#[test]
fn only_a_node_with_a_replica_gets_the_secrets_that_it_names() {
    let mut nodes = Nodes::new(ShardLayout::ONE);
    nodes.advance(SECOND);
    for name in ["KEY", "OTHER"] {
        let value = nodes.ask(PLAIN, secrets::encrypt(name, "hunter2"));
        nodes.reply(PLAIN, secrets::set(name, value));
    }
    let deploy = secrets::deploy(|spec| {
        spec.secrets = ["KEY".to_owned()].into();
        spec.on = [("zone".to_owned(), HOST.to_string())].into();
    });
    nodes.reply(NODE, deploy);
    nodes.advance(SECOND);
    let values = nodes.ask(HOST, secrets::fetch());
    assert_eq!((values.len(), values["KEY"].expose()), (1, "hunter2"));
    for node in [PLAIN, SERVERS[0], SERVERS[1]] {
        let refused = nodes.result(node, secrets::fetch().request);
        assert!(matches!(refused, Err(RequestError::Denied(_))), "{node}: {refused:?}");
    }
    let listed = nodes.ask(PLAIN, op::secrets("default".to_owned(), Consistency::Stale)).secrets;
    assert_eq!(listed.iter().filter(|secret| secret.decryptable).count(), 2);
}

#[test]
fn stopping_node_waits_for_calls_that_wait_for_a_busy_agent_elsewhere() {
    const CALLS: usize = 100;
    let mut nodes = Nodes::new(ShardLayout::ONE);

    // The agent's slots and queue hold only a few of these. The last call has no agent at all.
    for (id, capability) in (1..).zip(std::iter::repeat_n("echo", CALLS).chain(["nobody"])) {
        let spec = Box::new(CallSpec { deadline_ms: 60_000, ..call(capability) });
        nodes.queue.push_back((PLAIN, Input::Call { id: CallId(id), spec }));
    }
    nodes.queue.push_back((PLAIN, Input::Stopping));
    nodes.advance(5 * SECOND);

    let reply = nodes.reply(PLAIN, Request::Examine(None));
    let Reply::NodeFacts(facts) = reply else { panic!("{reply:?}") };
    assert_eq!(facts.drain.expect("a drain").calls, CALLS);
}
