//! Tests of a single kernel, with a simulated clock and a log that commits immediately.

mod activation;
mod autopilot;
mod batches;
mod blob_gc;
mod call_overload;
mod calls;
mod clocks;
mod compat;
mod completion;
mod deferral;
mod deployments;
mod disk_space;
mod exchange;
mod external;
mod fail_closed;
mod failure_slot;
mod fake_source;
mod handover;
mod health;
mod initial_raise;
mod intake;
mod isolation;
mod keyed;
mod kv;
mod leader_balance;
mod lifecycle;
mod live_output;
mod liveness;
mod membership;
mod passthrough;
mod priority;
mod queues;
mod recovery;
mod registration;
mod registry;
mod retries;
mod rollout;
mod routing_inputs;
mod schedules;
mod scopes;
mod secrets;
mod shards;
mod stale_views;
mod standing_polls;
mod subscriptions;
mod swarms;
mod task_keys;
mod task_limits;
mod timers;
mod weights;
mod worker_calls;
mod worker_moves;
mod worker_nodes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_dispatch::NativeSource;
use quorate_ledger::{
    Assignment, ClockOffset, Command, FEATURE_LEVEL_SUPPORTED, Ledger, NodeDown, Outcome,
    SystemCommand,
};
use quorate_membership::Membership;
use quorate_signing::council::Signer;
use quorate_types::agent::Registration;
use quorate_types::health::ClusterEventKind;
use quorate_types::member::peer_of_key;
use quorate_types::plugin::SignatureStatus;
use quorate_types::progress::AgentUpdate;
use quorate_types::recovery::TaskExplanation;
use quorate_types::replay::{AttemptOutcome, FinishedAttempt, WorkKind};
use quorate_types::rollout::Plan;
use quorate_types::routing::AgentProfile;
use quorate_types::service::Consistency;
use quorate_types::service::{TypedRequest, op};
use quorate_types::view::{CallEvent, CallSpec, LeaseGrant, LeaseView};
use quorate_types::{
    AgentId, AgentSpec, CallId, CapabilitySet, Digest, Faults, GroupId, Incarnation, Index, Lane,
    LoadSample, NetworkEvent, NodeId, Payload, PolicyEpoch, Reply, Request, RequestError,
    ShardLayout, Submission, TaskId, TaskSpec, TaskState, Term, Time, Timeouts, TraceId,
};

use self::fake_source::FakeSource;
use crate::frame::{self, ControlFrame};
use crate::io::{
    ApiRequestId, Effect, GroupChange, GroupChangeError, Input, KernelConfig, LocalAgent,
    MemberInfo, Now, Preparation, PreparationError, PreparedComponent, Ticket, WEIGHT_DEFAULT,
    WorkFailure, WorkId, WorkOrder,
};
use crate::kernel::Kernel;

const NODE: NodeId = NodeId(1);
const SECOND: Duration = Duration::from_secs(1);
const LEASE_TTL: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(5);

type Worker = (AgentId, Incarnation);

fn signer(node: NodeId) -> Signer {
    Signer::from_seed(Digest::of(&node.0.to_be_bytes()).0)
}

/// A kernel with a fake event loop that executes and records its effects.
struct Harness {
    kernel: Kernel,
    ledgers: BTreeMap<GroupId, (Ledger, u64)>,
    now: Time,
    /// The wall clock minus the monotonic clock.
    wall_offset: ClockOffset,
    last_id: u64,
    responses: Vec<(ApiRequestId, Result<Reply, RequestError>)>,
    events: Vec<Result<CallEvent, RequestError>>,
    pages: Vec<(crate::SubscriptionId, Result<quorate_types::service::Page, RequestError>)>,
    cluster_events: Vec<ClusterEventKind>,
    /// While this is `Some`, proposals collect here instead of committing.
    held: Option<Vec<Effect>>,
    /// Whether entries are applied without their events, like a snapshot.
    omit_events: bool,
    /// The number of ticks during `advance`.
    steps: u32,
    barriers: u32,
    work: Vec<(WorkId, WorkOrder)>,
    /// Whether work stays queued until the test starts it.
    queue_work: bool,
    dropped: Vec<Digest>,
    hosting: Vec<crate::Hosting>,
    policy_state: Option<Bytes>,
    /// Frames sent to other nodes, except gossip.
    sent: Vec<(NodeId, Lane, Bytes)>,
    /// If set, every preparation fails with this error.
    prepare_error: Option<PreparationError>,
    prepared: u32,
    /// A capability that agent versions prepared from now on have in addition.
    extra_capability: Option<String>,
    /// Requested group changes, which succeed immediately by default.
    changes: Vec<GroupChange>,
    failures: Vec<GroupChangeError>,
    changes_hang: bool,
    stopped: Option<String>,
    peers: BTreeMap<NodeId, Membership>,
}

impl Harness {
    fn with_agents(agents: &[&str]) -> Self {
        let default: Vec<_> = agents.iter().map(|capability| ("default", *capability)).collect();
        Self::with_agents_of(&default)
    }

    /// Creates a single-node leader of this many shards, without agents.
    fn with_shards(shards: u16) -> Self {
        let layout = ShardLayout::new(shards).expect("a number of shards");
        let mut env = Self::with_layout(layout, &[], &[NODE]);
        env.lead(true);

        env
    }

    /// Creates a single-node leader with one hosted agent per (namespace, capability).
    fn with_agents_of(agents: &[(&str, &str)]) -> Self {
        let mut env = Self::with_members(agents, &[NODE]);
        env.lead(true);
        env
    }

    /// Creates a kernel that knows no leader yet, in a cluster of these members.
    fn with_members(agents: &[(&str, &str)], members: &[NodeId]) -> Self {
        Self::with_layout(ShardLayout::ONE, agents, members)
    }

    fn with_layout(layout: ShardLayout, agents: &[(&str, &str)], members: &[NodeId]) -> Self {
        let mut env = Self::with_empty_log(layout, agents, members);
        env.apply(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_SUPPORTED));
        env
    }

    /// Creates a kernel whose cluster has not agreed on a feature level yet.
    fn with_empty_log(layout: ShardLayout, agents: &[(&str, &str)], members: &[NodeId]) -> Self {
        let info = |node: &NodeId| MemberInfo {
            name: format!("node-{}", node.0),
            peer: peer_of_key(&Digest(signer(*node).key().0)),
            address: format!("127.0.0.1:{}", 7_000 + node.0),
        };
        let agents = agents.iter().map(|(namespace, capability)| LocalAgent {
            name: format!("{capability}-agent"),
            namespace: (*namespace).to_owned(),
            capabilities: CapabilitySet::from(vec![(*capability).to_owned()]),
            slots: 2,
            weight: WEIGHT_DEFAULT,
            plugin: (*capability).to_owned(),
            signature: SignatureStatus::NotRequired,
            fixed_capabilities: false,
            swarms: std::collections::BTreeSet::new(),
            release: None,
            deployment: None,
            profile: AgentProfile::default(),
            standby_for: None,
        });
        let config = KernelConfig {
            node: NODE,
            layout,
            members: members.iter().map(|node| (*node, info(node))).collect(),
            api: None,
            boot: 1,
            seed: 7,
            agents: agents.collect(),
            supervisors: Vec::new(),
            lease_ttl: LEASE_TTL,
            spans_sites: false,
            balance_leaders: true,
            autopilot: crate::Autopilot::default(),
            member: crate::MemberConfig::default(),
            task_limits: None,
            archive: crate::ArchiveLimits::DEFAULT,
            records_decisions: true,
            signer: signer(NODE),
            secret_keys: secrets::keys(&[1]),
            policy_state: Vec::new(),
            faults: Faults::none(),
        };
        let now = Time::from_millis(1_000);
        Self {
            kernel: Kernel::new(config, Box::new(NativeSource), Now { mono: now, wall: now }),
            ledgers: layout
                .groups()
                .map(|group| (group, (Ledger::for_group(layout, group, &Faults::none()), 0)))
                .collect(),
            now,
            wall_offset: ClockOffset::default(),
            last_id: 0,
            responses: Vec::new(),
            events: Vec::new(),
            pages: Vec::new(),
            cluster_events: Vec::new(),
            held: None,
            omit_events: false,
            steps: 0,
            barriers: 0,
            work: Vec::new(),
            queue_work: false,
            dropped: Vec::new(),
            hosting: Vec::new(),
            policy_state: None,
            sent: Vec::new(),
            prepare_error: None,
            prepared: 0,
            extra_capability: None,
            changes: Vec::new(),
            failures: Vec::new(),
            changes_hang: false,
            stopped: None,
            peers: BTreeMap::new(),
        }
    }

    fn now(&self) -> Now {
        Now { mono: self.now, wall: self.wall_offset.apply(self.now) }
    }

    /// The ledger of the system group, which in most tests is the only one.
    fn ledger(&self) -> &Ledger {
        &self.ledgers[&GroupId::SYSTEM].0
    }

    fn index(&self, group: GroupId) -> u64 {
        self.ledgers[&group].1
    }

    fn lead(&mut self, leads: bool) {
        let leader = leads.then_some(NODE);
        let groups: Vec<GroupId> = self.ledgers.keys().copied().collect();
        for group in groups {
            self.feed(Input::Leadership { group, leader, term: Term(1) });
        }
    }

    /// Feeds an input, and executes effects until none is left.
    fn feed(&mut self, input: Input) {
        self.feed_all(vec![input]);
    }

    fn feed_all(&mut self, mut inputs: Vec<Input>) {
        while !inputs.is_empty() {
            for input in inputs.drain(..) {
                self.kernel.handle(self.now(), input);
            }
            self.kernel.tick(self.now());
            inputs = self.run_effects();
        }
    }

    fn run_effects(&mut self) -> Vec<Input> {
        let mut inputs = Vec::new();
        while let Some(effect) = self.kernel.poll_effect() {
            if let (Some(held), Effect::Propose(..)) = (&mut self.held, &effect) {
                held.push(effect);
                continue;
            }
            match effect {
                Effect::Propose(ticket, group, entry) => {
                    inputs.extend(self.commit(ticket, group, &entry));
                }
                Effect::Barrier(ticket, group) => {
                    self.barriers += 1;
                    let (_ledger, index) = &self.ledgers[&group];
                    inputs.push(Input::Barrier(ticket, Ok(Index(*index))));
                }
                Effect::Respond(id, result) => self.responses.push((id, result)),
                Effect::CallEvent(_call, event) => self.events.push(event),
                Effect::Page(id, page) => self.pages.push((id, page)),
                Effect::StartWork(work, order) => {
                    self.work.push((work, *order));
                    if !self.queue_work {
                        inputs.push(Input::WorkUpdate(work, AgentUpdate::Started));
                    }
                }
                Effect::CancelWork(gone) => self.work.retain(|(work, _order)| *work != gone),
                Effect::ClusterEvent(event) => self.cluster_events.push(event),
                Effect::Relay(..) | Effect::ReplyRead(..) => {}
                Effect::StorePacks(..) | Effect::ReadArchive(..) | Effect::ReadSession(..) => {
                    panic!("only the simulator has packs")
                }
                Effect::ParseBody(..) => panic!("no policy here reads bodies"),
                Effect::Stop(why) => self.stopped = Some(why),
                Effect::DropBlobs(blobs) => self.dropped.extend(blobs),
                Effect::SavePolicyState(state) => self.policy_state = Some(state),
                Effect::Host(change) => self.hosting.push(change),
                Effect::ReadLogs(ticket, _query) => inputs.push(Input::Logs(ticket, Vec::new())),
                Effect::Prepare(ticket, Preparation { digest, slot, deployment, .. }) => {
                    self.prepared += 1;
                    // An agent's plugin is named after its capability. The test may add another.
                    let name = slot.strip_prefix("agent:").unwrap_or_default().to_owned();
                    let name = deployment.map_or(name, |load| load.id.name);
                    let capabilities =
                        [name.clone()].into_iter().chain(self.extra_capability.clone());
                    let capabilities = CapabilitySet::from(capabilities.collect::<Vec<_>>());
                    let fit =
                        PreparedComponent { name, capabilities, ..PreparedComponent::default() };
                    let result = self.prepare_error.clone().map_or(Ok(fit), Err);
                    inputs.push(Input::Prepared(ticket, digest, result));
                }
                Effect::ChangeGroup(ticket, _group, change) => {
                    self.changes.push(change);
                    if self.changes_hang {
                        continue;
                    }
                    let result = self.failures.pop().map_or(Ok(()), Err);
                    inputs.push(Input::GroupChanged(ticket, result));
                }
                Effect::Send(to, Lane::Gossip, frame) => inputs.extend(self.gossip(to, &frame)),
                Effect::Send(to, lane, frame) => self.sent.push((to, lane, frame)),
            }
        }
        inputs
    }

    fn control(&mut self, from: NodeId, frame: &ControlFrame) {
        let frame = frame::encode(frame);
        self.feed(Input::Network(NetworkEvent::Frame { from, lane: Lane::Control, frame }));
    }

    fn release(&mut self) {
        for effect in self.held.take().unwrap_or_default() {
            let Effect::Propose(ticket, group, entry) = effect else { continue };
            for input in self.commit(ticket, group, &entry) {
                self.feed(input);
            }
        }
    }

    fn commit(&mut self, ticket: Ticket, group: GroupId, entry: &[u8]) -> [Input; 2] {
        let (ledger, last) = self.ledgers.get_mut(&group).expect("a group of the layout");
        *last += 1;
        let index = Index(*last);
        let applied = ledger.apply(index, entry).expect("a known entry");
        let view = Arc::new(ledger.clone());
        let outcome = applied.outcome;
        let events = if self.omit_events { Arc::default() } else { applied.events.into() };
        [
            Input::Applied { group, index, events, view },
            Input::Proposed(ticket, Ok((index, outcome))),
        ]
    }

    /// Applies an entry that another node proposed.
    fn apply(&mut self, command: impl Into<Command>) -> Outcome {
        self.apply_in(GroupId::SYSTEM, command)
    }

    fn apply_in(&mut self, group: GroupId, command: impl Into<Command>) -> Outcome {
        let entry = command.into().encode(self.now);
        let [applied, proposed] = self.commit(Ticket(0), group, &entry);
        self.feed(applied);
        let Input::Proposed(_ticket, Ok((_index, outcome))) = proposed else {
            unreachable!("`commit` returns the result last")
        };
        outcome
    }

    /// Advances the clock, and ticks the kernel at each of its timeouts.
    fn advance(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            let due = self.kernel.poll_timeout().unwrap_or(end);
            self.now = due.max(self.now + Duration::from_millis(1)).min(end);
            self.steps += 1;
            self.kernel.tick(self.now());
            let inputs = self.run_effects();
            self.feed_all(inputs);
        }
    }

    fn request(&mut self, request: Request) -> ApiRequestId {
        self.last_id += 1;
        let id = ApiRequestId(self.last_id);
        self.feed(Input::Request { id, request, timeout: TIMEOUT });
        id
    }

    fn response(&mut self, id: ApiRequestId) -> Option<Result<Reply, RequestError>> {
        let at = self.responses.iter().position(|(other, _)| *other == id)?;
        Some(self.responses.remove(at).1)
    }

    /// Advances the clock until a request is answered, which its timeout ensures.
    fn await_reply(&mut self, id: ApiRequestId) -> Reply {
        loop {
            match self.response(id) {
                Some(reply) => return reply.expect("not refused"),
                None => self.advance(Duration::from_millis(10)),
            }
        }
    }

    fn reply(&mut self, request: Request) -> Reply {
        let id = self.request(request);
        self.response(id).expect("answered at once").expect("not refused")
    }

    fn ask<T>(&mut self, request: TypedRequest<T>) -> T {
        (request.unwrap_reply)(self.reply(request.request)).expect("the reply that the table names")
    }

    fn error(&mut self, request: Request) -> RequestError {
        let id = self.request(request);
        self.response(id).expect("answered at once").expect_err("refused")
    }

    /// Takes the control frames that were sent to other nodes.
    fn take_frames(&mut self) -> Vec<ControlFrame> {
        self.sent.drain(..).filter_map(|(_to, _lane, frame)| frame::decode(&frame).ok()).collect()
    }

    fn explain(&mut self, task: TaskId) -> TaskExplanation {
        self.ask(op::explain(task, Consistency::Linearizable))
    }

    fn submit(&mut self, capability: &str) -> TaskId {
        self.submit_spec(task(capability))
    }

    fn submit_spec(&mut self, spec: TaskSpec) -> TaskId {
        let nonce = (1, 1, self.last_id);
        self.submit_all(vec![Submission::new(spec, nonce)])[0]
    }

    fn submit_all(&mut self, batch: Vec<Submission>) -> Vec<TaskId> {
        let each = self.ask(op::submit(batch));
        each.into_iter().map(|result| result.expect("accepted").id).collect()
    }

    fn state(&mut self, task: TaskId) -> TaskState {
        let reply = self.reply(Request::Task(task, Consistency::Linearizable));
        let Reply::Task(view, false) = reply else { panic!("{reply:?}") };
        view.state
    }

    fn register(&mut self, capability: &str) -> Worker {
        self.register_as("outside", &[capability], None)
    }

    fn register_as(
        &mut self,
        name: &str,
        capabilities: &[&str],
        standby_for: Option<&str>,
    ) -> Worker {
        let (spec, standby_for) = (worker_spec(name, capabilities), standby_for.map(str::to_owned));
        self.ask(op::register_with_options(Registration { standby_for, ..spec.into() }))
    }

    fn take(&mut self, (agent, incarnation): Worker, wait_ms: u64) -> ApiRequestId {
        self.request(Request::Take { agent, incarnation, max: 1, wait_ms, holding: None })
    }

    fn finish_last(&mut self, result: Result<Payload, WorkFailure>) {
        let (work, _order) = self.work.pop().expect("work was started");
        self.feed(Input::WorkEnded(work, result));
    }

    fn finish_all(&mut self, result: &Result<Payload, WorkFailure>) {
        for (work, _order) in std::mem::take(&mut self.work) {
            self.feed(Input::WorkEnded(work, result.clone()));
        }
    }

    /// The leases of a poll that has been answered. A poll that still waits is cancelled.
    fn leases_or_cancel(&mut self, id: ApiRequestId) -> Vec<LeaseView> {
        let Some(reply) = self.response(id) else {
            self.feed(Input::CancelRequest(id));
            return Vec::new();
        };
        let Ok(Reply::Leases(grants)) = reply else { panic!("{reply:?}") };
        grants.into_iter().map(|grant| grant.lease).collect()
    }

    fn leases(&mut self, id: ApiRequestId) -> Vec<LeaseGrant> {
        let reply = self.response(id).expect("answered").expect("not refused");
        let Reply::Leases(grants) = reply else { panic!("{reply:?}") };
        grants
    }
}

fn apply_policy(slot: &str, name: &str, plan: Plan, force: bool) -> Request {
    let (slot, digest, config) = (slot.to_owned(), Digest::of(name.as_bytes()), String::new());
    let name = name.to_owned();
    Request::ApplyPolicy {
        slot,
        name,
        digest,
        force,
        allow_slow: false,
        plan,
        config,
        rules: Default::default(),
    }
}

fn worker_spec(name: &str, capabilities: &[&str]) -> AgentSpec {
    AgentSpec {
        namespace: "default".to_owned(),
        name: name.to_owned(),
        node: NodeId(0),
        node_incarnation: Incarnation(0),
        capabilities: capabilities.iter().copied().map(str::to_owned).collect(),
        slots: 4,
        hosted: false,
    }
}

/// An assignment that another leader could have made.
fn assignment(task: TaskId, (agent, incarnation): Worker) -> Assignment {
    Assignment {
        task,
        agent,
        incarnation,
        policy_epoch: PolicyEpoch(0),
        policy: "round-robin".to_owned(),
        fallback: false,
        candidates: 1,
        load: LoadSample::default(),
        term_ms: 10_000,
        attester: None,
        version: None,
        pauses: false,
        pauses_once_begun: false,
        checks_replay: false,
    }
}

fn node_down() -> SystemCommand {
    let reason = "suspected".to_owned();
    SystemCommand::NodeDown(NodeDown { node: NODE, incarnation: Incarnation(1), reason })
}

fn task(capability: &str) -> TaskSpec {
    TaskSpec { capabilities: vec![capability.to_owned()], ..TaskSpec::default() }
}

#[test]
fn task_runs_on_hosted_agent_and_result_is_logged() {
    let mut env = Harness::with_agents(&["echo"]);
    let task = env.submit("echo");
    assert_eq!(env.state(task), TaskState::Leased);
    let (work, order) = env.work.pop().expect("work was started");
    assert_eq!((order.task, order.attempt), (Some(task), 1));
    env.feed(Input::WorkEnded(work, Ok(Payload::Inline("done".into()))));
    assert_eq!(env.state(task), TaskState::Completed);
}

#[test]
fn placement_is_recorded_with_its_outcome() {
    let mut env = Harness::with_agents(&["echo"]);
    env.submit("echo");
    let last = |env: &mut Harness| {
        let last = env.ask(op::decisions("balancer".into(), 1));
        last.into_iter().next().expect("one decision").decision
    };
    let found = last(&mut env);
    assert_eq!(
        (found.work, found.pool.as_str()),
        (WorkKind::Task, "[echo] in namespace `default`")
    );
    assert_eq!((found.chosen, found.endpoints[0].in_flight, found.ended), (AgentId(1), 0, None));
    env.advance(Duration::from_millis(3));
    env.finish_last(Ok(Payload::default()));
    assert_eq!(
        last(&mut env).ended,
        Some(FinishedAttempt { took_us: 3000, how: AttemptOutcome::Ok })
    );
}

#[test]
fn work_stays_in_its_namespace() {
    let mut env = Harness::with_agents_of(&[("theirs", "echo")]);
    let ours = env.submit_spec(TaskSpec { namespace: "ours".to_owned(), ..task("echo") });
    env.advance(LEASE_TTL);
    assert_eq!(env.state(ours), TaskState::Queued, "the capable agent stays idle");
    assert!(env.work.is_empty());
    let why = env.explain(ours).history;
    let waits = why.waits.expect("still waiting");
    assert!(waits.contains("namespace `ours`") && waits.contains("other namespaces"), "{waits}");

    let foreign = CallSpec { namespace: "ours".to_owned(), ..call("echo") };
    env.feed(Input::Call { id: CallId(1), spec: Box::new(foreign) });
    env.advance(Duration::from_millis(600));
    assert!(matches!(&env.events[..], [Err(RequestError::Timeout(why))] if why.contains("`ours`")));

    let theirs = env.submit_spec(TaskSpec { namespace: "theirs".to_owned(), ..task("echo") });
    assert_eq!(env.state(theirs), TaskState::Leased, "a task of its namespace is assigned");
}

#[test]
fn slots_are_never_exceeded() {
    let mut env = Harness::with_agents(&["echo"]);
    let tasks: Vec<TaskId> = (0..5).map(|_| env.submit("echo")).collect();
    assert_eq!(env.work.len(), 2, "two slots");
    let (work, _order) = env.work.remove(0);
    env.feed(Input::WorkEnded(work, Ok(Payload::default())));
    assert_eq!(env.work.len(), 2, "the free slot was refilled");
    let queued = tasks.iter().filter(|task| env.state(**task) == TaskState::Queued).count();
    assert_eq!(queued, 2);
}

#[test]
fn silent_worker_loses_lease_and_late_result_is_rejected() {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    let poll = env.take(worker, 1_000);
    let task = env.submit("echo");
    let first = env.leases(poll).remove(0);
    assert_eq!(first.lease.task, task);
    env.advance(LEASE_TTL + Duration::from_secs(1));
    assert_eq!(env.state(task), TaskState::Retrying, "requeued when its TTL had passed");
    env.advance(2 * SECOND);

    let poll = env.take(worker, 1_000);
    let second = env.leases(poll).remove(0);
    assert!(second.lease.token > first.lease.token, "a newer token fences the older one");
    let late = env.request(Request::Complete(task, first.lease.token, Payload::default()));
    assert!(matches!(env.response(late), Some(Err(RequestError::Conflict(_)))));
    env.ask(Request::Complete(task, second.lease.token, Payload::default()).into());
    assert_eq!(env.state(task), TaskState::Completed);
}

#[test]
fn heartbeats_renew_lease_without_log_entries() {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    let poll = env.take(worker, 1_000);
    let task = env.submit("echo");
    assert_eq!(env.leases(poll).len(), 1);
    let before = env.index(GroupId::SYSTEM);
    for _ in 0..5 {
        env.advance(LEASE_TTL / 2);
        env.ask(Request::Heartbeat(worker.0, worker.1, None).into());
    }
    assert_eq!(env.index(GroupId::SYSTEM), before);
    assert_eq!(env.state(task), TaskState::Leased);
}

fn with_start_timeout(capability: &str, start_ms: u64) -> TaskSpec {
    let timeouts = Timeouts { start_ms: Some(start_ms), ..Timeouts::default() };
    TaskSpec { timeouts, ..task(capability) }
}

#[test]
fn start_timeout_requeues_task_as_lost_attempt() {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    let task = env.submit_spec(with_start_timeout("echo", 300));
    env.held = Some(Vec::new());
    let poll = env.take(worker, 50);
    // The worker goes away before its lease is committed.
    env.feed(Input::CancelRequest(poll));
    env.release();
    assert_eq!(env.state(task), TaskState::Leased);

    for _ in 0..3 {
        env.ask(Request::Heartbeat(worker.0, worker.1, None).into());
        env.advance(Duration::from_millis(120));
    }
    assert_eq!(env.state(task), TaskState::Retrying, "heartbeats do not count as a start");
    let view = env.ledger().task(task).expect("a record");
    assert_eq!((view.attempts, view.failures), (1, 0), "the attempt is lost, and no failure");
    let why = env.explain(task).history;
    let ended = why.decisions[0].ended.as_deref();
    assert!(ended.is_some_and(|how| how.contains("did not start it")), "{ended:?}");
}

#[test]
fn started_task_is_exempt_from_start_timeout() {
    let mut env = Harness::with_agents(&["echo"]);
    let hosted = env.submit_spec(with_start_timeout("echo", 100));
    let worker = env.register("sing");
    let poll = env.take(worker, 1_000);
    let taken = env.submit_spec(with_start_timeout("sing", 100));
    assert_eq!(env.leases(poll).len(), 1);
    env.advance(Duration::from_secs(1));
    let both = [hosted, taken].map(|task| env.state(task));
    assert_eq!(both, [TaskState::Leased; 2]);

    env.lead(false);
    env.lead(true);
    env.advance(Duration::from_secs(1));
    let both = [hosted, taken].map(|task| env.state(task));
    assert_eq!(both, [TaskState::Leased; 2], "starts are reported to the new leader");
    let attempts = [hosted, taken].map(|task| env.ledger().task(task).map(|view| view.attempts));
    assert_eq!(attempts, [Some(1); 2], "no task started twice");
}

#[test]
fn lease_committed_after_disconnect_waits_for_next_poll() {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    let task = env.submit("echo");
    env.held = Some(Vec::new());
    let gone = env.take(worker, 10_000);
    env.feed(Input::CancelRequest(gone));
    env.release();
    assert_eq!(env.state(task), TaskState::Leased);
    let poll = env.take(worker, 1_000);
    let [LeaseGrant { lease, .. }] = &env.leases(poll)[..] else { panic!("one lease") };
    assert_eq!(lease.task, task);

    let poll = env.take(worker, 100);
    env.advance(Duration::from_millis(150));
    assert!(env.leases(poll).is_empty(), "a lease is delivered once");
}

#[test]
fn snapshot_starts_new_leases_and_drops_ended_ones() {
    let mut env = Harness::with_agents(&["echo"]);
    let worker = env.register("sing");
    env.omit_events = true;
    let poll = env.take(worker, 1_000);
    let (hosted, taken) = (env.submit("echo"), env.submit("sing"));
    assert_eq!(env.work.len(), 1, "the hosted agent has its work");
    assert_eq!(env.leases(poll)[0].lease.task, taken);
    env.ask(Request::Cancel(hosted).into());
    assert!(env.work.is_empty(), "the work is cancelled");
}

#[test]
fn delayed_task_is_leased_when_due() {
    let mut env = Harness::with_agents(&["echo"]);
    let not_before = Some(env.now + Duration::from_millis(500));
    let later = |capability| TaskSpec { not_before, ..task(capability) };
    let (able, unable) = (env.submit_spec(later("echo")), env.submit_spec(later("sing")));
    env.advance(Duration::from_millis(490));
    assert_eq!(env.state(able), TaskState::Queued);
    env.advance(Duration::from_millis(20));
    assert_eq!(env.state(able), TaskState::Leased);

    env.steps = 0;
    env.advance(Duration::from_secs(2));
    assert_eq!(env.state(unable), TaskState::Queued);
    assert!(env.steps < 500, "{} steps while a due task has no agent", env.steps);
}

#[test]
fn long_poll_times_out_empty() {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    let poll = env.take(worker, 200);
    assert!(env.response(poll).is_none(), "still waiting");
    env.advance(Duration::from_millis(250));
    assert!(env.leases(poll).is_empty());
}

#[test]
fn request_waits_for_leader_until_deadline() {
    let mut env = Harness::with_agents(&[]);
    env.lead(false);
    let waits = env.request(Request::Policies(Consistency::Linearizable));
    assert!(env.response(waits).is_none(), "no leader yet");
    env.lead(true);
    env.advance(Duration::from_millis(100));
    assert!(matches!(env.response(waits), Some(Ok(Reply::Policies(_)))));

    env.lead(false);
    let lost = env.request(Request::Policies(Consistency::Linearizable));
    env.advance(TIMEOUT);
    assert!(matches!(env.response(lost), Some(Err(RequestError::Unavailable(_)))));
}

fn call(capability: &str) -> CallSpec {
    CallSpec {
        namespace: "default".to_owned(),
        capabilities: vec![capability.to_owned()],
        content_type: String::new(),
        body: "ask".into(),
        deadline_ms: 500,
        idempotent: true,
        trace: TraceId(1),
        parent: None,
        key: None,
        broadcast: None,
        hints: None,
        http: None,
    }
}

#[test]
fn call_is_served_without_log_entries() {
    let mut env = Harness::with_agents(&["search"]);
    let before = env.index(GroupId::SYSTEM);
    env.feed(Input::Call { id: CallId(1), spec: Box::new(call("search")) });
    let (work, order) = env.work.pop().expect("work was started");
    assert_eq!((order.task, order.input), (None, Payload::Inline("ask".into())));
    env.feed(Input::WorkEnded(work, Ok(Payload::Inline("reply".into()))));
    assert_eq!(env.events.len(), 2, "{:?}", env.events);
    assert_eq!(env.events[0], Ok(CallEvent::Chunk("reply".into())));
    assert!(matches!(env.events[1], Ok(CallEvent::Done { attempts: 1, .. })));
    assert_eq!(env.index(GroupId::SYSTEM), before);
}

#[test]
fn call_without_agent_times_out() {
    let mut env = Harness::with_agents(&["search"]);
    env.feed(Input::Call { id: CallId(1), spec: Box::new(call("sing")) });
    assert!(env.events.is_empty());
    env.advance(Duration::from_millis(600));
    assert!(matches!(&env.events[..], [Err(RequestError::Timeout(why))] if why.contains("sing")));
}
