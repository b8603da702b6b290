//! The state of the in-memory node, and how requests change it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quorate_ledger::{Command, Ledger, Outcome, ShardCommand};
use quorate_signing::secret_cipher::SecretCipher;
use quorate_types::access::{AccessChange, NewToken, TokenInfo};
use quorate_types::agent::{AgentDetail, AgentStatus};
use quorate_types::plugin::PluginRegistry;
use quorate_types::policy_slot::SlotRequest;
use quorate_types::progress::Progress;
use quorate_types::queue::QueueRequest;
use quorate_types::recovery::{TaskExplanation, TaskSelector, TasksChanged};
use quorate_types::secret::SecretRequest;
use quorate_types::service::{
    AgentFilter, Consistency, LinkPage, LinkQuery, LinkState, TaskFilter, TaskLinks,
    WorkflowRequest,
};
use quorate_types::view::{
    AgentView, CallSpec, Decision, GroupView, LeaseGrant, LeaseView, MemberView, NodeView,
    PolicyView, RoutingHistory, Submitted, TaskPage, TaskView,
};
use quorate_types::worker::{AttemptEnd, WorkerRequest};
use quorate_types::workflow::{JournalPage, WorkflowFields};
use quorate_types::{
    AgentId, AgentSpec, CapabilitySet, Digest, Event, EventKind, EventRevision, Faults, GroupId,
    Incarnation, Index, LoadSample, NodeId, Payload, PolicyEpoch, Reply, Request, RequestError,
    ShardLayout, Submission, TaskId, TaskSpec, TaskState, Term, Time, Token, cbor,
};

/// The reported lease term. Leases never expire here.
const TERM_MS: u64 = 5_000;

/// The status that the node reports for the active policy.
const FETCHING: &str = "its component is being fetched";

pub(crate) struct FakeState {
    pub(crate) tasks: BTreeMap<TaskId, TaskView>,
    pub(crate) agents: BTreeMap<AgentId, AgentView>,
    pub(crate) events: Vec<Event>,
    /// Events up to this index are compacted.
    pub(crate) compacted: u64,
    pub(crate) calls: Vec<CallSpec>,
    pub(crate) calls_dropped: usize,
    pub(crate) asked: Vec<(Request, u64)>,
    /// The watches and council requests so far, as text.
    pub(crate) others: Vec<String>,
    pub(crate) errors: VecDeque<RequestError>,
    pub(crate) not_ready: Option<String>,
    /// Whether keys under `slow/` block, like those of a group without a leader.
    pub(crate) slow: bool,
    pub(crate) layout: ShardLayout,
    /// The group that is reported to have no leader.
    pub(crate) leaderless: Option<GroupId>,
    /// If set, checks of blobs never end, and this counts them.
    pub(crate) stuck_blob_checks: Option<usize>,
    /// Whether read barriers block, like those of a node that is cut off.
    pub(crate) is_cut_off: bool,
    /// The task whose renewals block, like those in a shard without a leader.
    pub(crate) stuck_task: Option<TaskId>,
    /// The timeouts of the read barriers so far, milliseconds.
    pub(crate) barriers: Vec<u64>,
    /// Whether the replies to calls are held back.
    pub(crate) holds_replies: bool,
    /// Whether a backup that includes blobs fails midway.
    pub(crate) backup_fails: bool,
    /// The second and last chunk of a backup.
    pub(crate) backup_rest: Bytes,
    /// If set, subscriptions are idle until this changes. Otherwise they are refused.
    pub(crate) term: Option<u64>,
    pub(crate) blobs: BTreeMap<Digest, Bytes>,
    pub(crate) ledger: Ledger,
    pub(crate) api_tokens: BTreeMap<Digest, TokenInfo>,
    /// The plugin registry, for the tests that need one.
    pub(crate) registry: Option<PluginRegistry>,
    pub(crate) call_tokens: BTreeMap<Digest, Arc<BTreeSet<String>>>,
    /// The workflow of every task. Without one, the node refuses requests about workflows.
    pub(crate) workflow: Option<(WorkflowFields, JournalPage)>,
    policies: BTreeMap<String, PolicyView>,
    keys: BTreeMap<(String, String), TaskId>,
    tokens: u64,
}

impl Default for FakeState {
    fn default() -> Self {
        Self {
            tasks: BTreeMap::new(),
            agents: BTreeMap::new(),
            events: Vec::new(),
            compacted: 0,
            calls: Vec::new(),
            calls_dropped: 0,
            asked: Vec::new(),
            others: Vec::new(),
            errors: VecDeque::new(),
            not_ready: None,
            slow: true,
            layout: ShardLayout::ONE,
            leaderless: None,
            stuck_blob_checks: None,
            is_cut_off: false,
            stuck_task: None,
            barriers: Vec::new(),
            holds_replies: false,
            backup_fails: true,
            backup_rest: Bytes::from_static(b" and shards"),
            term: None,
            blobs: BTreeMap::new(),
            ledger: Ledger::new(&Faults::none()),
            api_tokens: BTreeMap::new(),
            call_tokens: BTreeMap::new(),
            registry: None,
            workflow: None,
            policies: BTreeMap::new(),
            keys: BTreeMap::new(),
            tokens: 0,
        }
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the tests need only some requests")]
impl FakeState {
    pub(crate) fn answer(&mut self, request: Request) -> Result<Reply, RequestError> {
        match request {
            Request::Submit(batch) => {
                Ok(Reply::Submitted(batch.into_iter().map(|one| self.submit(one)).collect()))
            }
            Request::Task(id, consistency) => {
                let mut task = self.task(id)?.clone();
                task.workflow = Some(self.workflow.clone().unwrap_or_default().0);
                Ok(Reply::Task(Box::new(task), consistency == Consistency::Stale))
            }
            Request::Queue(QueueRequest::Tasks(query, consistency))
            | Request::Workflow(WorkflowRequest::Roots(query, consistency)) => {
                let mut page = self.list(&query.filter, consistency)?;
                for task in &mut page.tasks {
                    task.workflow = Some(self.workflow.clone().unwrap_or_default().0);
                }
                Ok(Reply::Tasks(page))
            }
            Request::Explain(id, _) => {
                let (history, recoveries) = (self.why(id)?, Vec::new());
                let why = TaskExplanation { history, recoveries, suspected: false };
                Ok(Reply::Explanation(Box::new(why)))
            }
            Request::Progress(id) => {
                self.task(id)?;
                let note = "half-way".to_owned();
                Ok(Reply::Progress(Some(Progress { done_ppm: 500_000, note })))
            }
            Request::Cancel(id) => self.end(id, None, TaskState::Cancelled, None),
            Request::Register(spec) => Ok(self.register(spec)),
            Request::Heartbeat(agent, current, reading) => {
                self.live_agent(agent, current)?.reading = reading;
                Ok(Reply::Done)
            }
            Request::Deregister(agent, current) => {
                self.live_agent(agent, current)?;
                self.agents.remove(&agent);
                Ok(Reply::Done)
            }
            Request::Renew(id, token) => {
                self.held(id, token)?;
                Ok(Reply::Renewed(TERM_MS))
            }
            Request::Complete(id, token, result) => {
                self.end(id, Some(token), TaskState::Completed, Some(result))
            }
            Request::Fail(id, token, reason, retry) => self.fail(id, token, reason, retry),
            Request::RegisterAgent(registration) => Ok(self.register(registration.spec)),
            Request::Worker(WorkerRequest::Poll(poll)) => {
                self.take(poll.agent, poll.incarnation, poll.max).map(Reply::Leases)
            }
            Request::Worker(WorkerRequest::Finish { attempts, .. }) => {
                let finish = |AttemptEnd { task, token, result, .. }| {
                    let request = match result {
                        Ok(result) => Request::Complete(task, token, result),
                        Err(failure) => Request::Fail(task, token, failure.error, failure.retry),
                    };
                    self.answer(request).map(drop)
                };
                Ok(Reply::Reported(attempts.into_iter().map(finish).collect()))
            }
            Request::Members => Ok(Reply::Members(vec![member()])),
            Request::Nodes(quorate_types::member::NodeRequest::List) => {
                let (role, labels) = Default::default();
                let detail = quorate_types::member::MemberDetail { member: member(), role, labels };
                Ok(Reply::MemberDetails(vec![detail]))
            }
            Request::Cluster => Ok(Reply::Cluster(vec![self.node()])),
            Request::Examine(_) => Ok(Reply::NodeFacts(Box::default())),
            Request::Policies(_) => Ok(Reply::Policies(self.policies.values().cloned().collect())),
            Request::SlotPolicies(..) => Ok(Reply::SlotPolicies(Box::default())),
            Request::ApplyPolicy { slot, name, digest, .. } => self.apply(slot, name, digest),
            Request::Kv(requests) => Ok(self.kv(ShardCommand::Kv(requests))),
            Request::KvRead(reads, consistency) => {
                let found = reads.iter().map(|read| self.ledger.kv_read(read)).collect();
                Ok(Reply::KvRead(found, consistency == Consistency::Stale))
            }
            Request::KeepAlive(lease) => self
                .ledger
                .kv_lease_ttl(lease)
                .map(Reply::Renewed)
                .ok_or_else(|| RequestError::NotFound(format!("lease {lease}"))),
            Request::FindAgents(query, _) => {
                let (namespace, capabilities) = (query.namespace, query.capabilities.into());
                let all = self.agents_of(AgentFilter { namespace, capabilities }).into_iter();
                let mut rest = all.filter(|agent| Some(agent.id) > query.after).map(detail);
                let limit = query.limit.map_or(usize::MAX, |limit| limit as usize);
                let agents: Vec<_> = rest.by_ref().take(limit).collect();
                let cursor = rest.next().and(agents.last()).map(|last| last.agent.id);
                Ok(Reply::AgentPage(quorate_types::agent::AgentPage { agents, cursor }))
            }
            Request::Agent(id, _) => {
                let agent = self.agents.get(&id).cloned().map(|agent| Box::new(detail(agent)));
                agent.map(Reply::Agent).ok_or_else(|| RequestError::NotFound(format!("agent {id}")))
            }
            Request::ClaimKey(key) => self.key(Command::ClaimKey(key)).map(Reply::Recorded),
            Request::RecordKey(key, answer) => {
                self.key(Command::RecordKey(key, answer)).map(Reply::Recorded)
            }
            Request::Keyed(key, request) => {
                if let Some(recorded) = self.key(Command::ClaimKey(key))? {
                    return Ok(cbor::decode(&recorded, recorded.len()).expect("a reply"));
                }
                let reply = self.answer(*request)?;
                self.key(Command::RecordKey(key, cbor::encode(&reply).into()))?;
                Ok(reply)
            }
            // Each page has one task, so that a filter takes several requests.
            Request::Workflow(WorkflowRequest::Links(
                LinkQuery::Removable(TaskSelector::Matching { namespace, state, from, .. }),
                _consistency,
            )) => {
                let matches = |task: &&TaskView| {
                    task.spec.namespace == namespace && state.is_none_or(|of| of == task.state)
                };
                let later = self.tasks.range(from.unwrap_or_default()..).map(|(_id, task)| task);
                let mut ids = later.filter(matches).map(|task| task.id);
                let (first, next) = (ids.next(), ids.next());
                let tasks = first.into_iter().map(childless).collect();
                Ok(Reply::Links(LinkPage { tasks, namespace: Some(namespace), next }))
            }
            Request::Workflow(WorkflowRequest::RemoveSubtrees(tasks)) => {
                self.tasks.retain(|id, _task| !tasks.contains(id));
                Ok(Reply::TasksChanged(TasksChanged { tasks, skipped: 0, next: None }))
            }
            Request::As(_actor, request) => self.answer(*request),
            Request::ReadBarrier(_) => Ok(Reply::Done),
            Request::ChangeAccess(
                AccessChange::CreateToken(token) | AccessChange::CreateBackupToken(token),
            ) => {
                let NewToken { name, role, namespaces, hash, .. } = token;
                let info = TokenInfo { name, role, namespaces, created: Time::ZERO, expires: None };
                self.api_tokens.insert(hash, info.clone());
                Ok(Reply::Token(info))
            }
            Request::ChangeAccess(AccessChange::CreateCallToken(token, capabilities)) => {
                self.call_tokens.insert(token.hash, Arc::new(capabilities));
                self.answer(Request::ChangeAccess(AccessChange::CreateToken(token)))
            }
            Request::ChangeAccess(AccessChange::RevokeToken(name)) => {
                self.api_tokens.retain(|_hash, token| token.name != name);
                Ok(Reply::Done)
            }
            Request::Secret(SecretRequest::Encrypt(id, value)) => {
                Ok(Reply::EncryptedSecret(SecretCipher::from_seed(&[1; 32]).encrypt(&id, &value)))
            }
            Request::Slot(SlotRequest::Decisions(slot, _)) if slot.starts_with("failure") => {
                Ok(Reply::FailureDecisions(Vec::new()))
            }
            Request::Registry(_) if self.registry.is_some() => {
                Ok(Reply::Registry(self.registry.clone().unwrap_or_default()))
            }
            Request::AgentRouting(_) => Ok(Reply::AgentRouting(Default::default())),
            Request::Workflow(request) if self.workflow.is_some() => Ok(self.workflow(request)),
            Request::Workflow(_) => {
                Err(RequestError::Conflict("this node has no workflows".to_owned()))
            }
            _ => Err(RequestError::Conflict("this request is not supported here".to_owned())),
        }
    }

    /// Answers reads from the fixed workflow, and accepts writes without storing them.
    fn workflow(&self, request: WorkflowRequest) -> Reply {
        let (fields, journal) = self.workflow.clone().unwrap_or_default();
        match request {
            WorkflowRequest::Fields(tasks) => Reply::WorkflowFields(vec![fields; tasks.len()]),
            WorkflowRequest::Journal { .. } => Reply::Journal(journal),
            _ => Reply::Done,
        }
    }

    fn agents_of(&self, filter: AgentFilter) -> Vec<AgentView> {
        let wanted: CapabilitySet = filter.capabilities.into();
        let has = |agent: &&AgentView| {
            let namespace = &agent.spec.namespace;
            filter.namespace.as_ref().is_none_or(|named| named == namespace)
                && agent.spec.capabilities.covers(&wanted)
        };
        self.agents.values().filter(has).cloned().collect()
    }

    fn commit(&mut self, command: Command) -> Outcome {
        let index = Index(self.ledger.index().0 + 1);
        self.ledger.apply(index, &command.encode(Time(1))).expect("an entry of our own").outcome
    }

    fn key(&mut self, command: Command) -> Result<Option<Bytes>, RequestError> {
        match self.commit(command) {
            Outcome::Recorded(answer) => Ok(answer),
            Outcome::Rejected(error) => Err(error),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn kv(&mut self, command: ShardCommand) -> Reply {
        let outcome = self.commit(command.into());
        if let Outcome::Kv(answers) = outcome { Reply::Kv(answers) } else { Reply::Done }
    }

    fn emit(&mut self, kind: EventKind) {
        let index = Index(self.events.len() as u64 + 1);
        let mut revision = EventRevision::default();
        revision.advance(GroupId::SYSTEM, (index, 0));
        self.events.push(Event { revision, kind });
    }

    fn task(&mut self, id: TaskId) -> Result<&mut TaskView, RequestError> {
        self.tasks.get_mut(&id).ok_or_else(|| RequestError::NotFound(format!("task {id}")))
    }

    fn changed(&mut self, id: TaskId, token: Option<Token>) {
        let task = self.tasks[&id].clone();
        self.emit(EventKind::Task {
            task: id,
            namespace: task.spec.namespace,
            state: task.state,
            agent: task.lease.as_ref().map(|lease| lease.agent),
            token: token.or(task.lease.as_ref().map(|lease| lease.token)),
            attempt: task.attempts,
            policy_epoch: task.lease.map(|lease| lease.policy_epoch),
            reason: task.error,
            result: task.result,
            labels: task.spec.labels,
        });
    }

    fn submit(
        &mut self,
        Submission { spec, nonce, .. }: Submission,
    ) -> Result<Submitted, RequestError> {
        assert_ne!(nonce, (0, 0, 0), "the server assigns each submission a nonce");
        if let Some(key) = &spec.idempotency_key {
            let scoped = (spec.namespace.clone(), key.clone());
            if let Some(id) = self.keys.get(&scoped) {
                // The trace id is not part of a submission's identity.
                let known = TaskSpec { trace: spec.trace, ..self.tasks[id].spec.clone() };
                if known == spec {
                    return Ok(Submitted { id: *id, existed: true });
                }
                return Err(RequestError::Conflict(format!("key `{key}` belongs to another body")));
            }
            self.keys.insert(scoped, TaskId::new(0, self.tasks.len() as u64 + 1));
        }
        let id = TaskId::new(0, self.tasks.len() as u64 + 1);
        let task = TaskView {
            id,
            spec,
            state: TaskState::Queued,
            attempts: 0,
            failures: 0,
            lease: None,
            result: None,
            error: None,
            created: Time::from_millis(1),
            finished: None,
            found: Vec::new(),
            workflow: None,
            run: None,
        };
        self.tasks.insert(id, task);
        self.changed(id, None);
        Ok(Submitted { id, existed: false })
    }

    fn list(
        &self,
        filter: &TaskFilter,
        consistency: Consistency,
    ) -> Result<TaskPage, RequestError> {
        let mut page = TaskPage { stale: consistency == Consistency::Stale, ..TaskPage::default() };
        let after = filter.cursor.as_deref().map_or(Ok(0), str::parse::<u64>);
        let after = after.map_err(|error| RequestError::Invalid(format!("bad cursor: {error}")))?;
        for task in self.tasks.values().filter(|task| task.spec.namespace == filter.namespace) {
            *page.counts.entry(task.state).or_default() += 1;
            let fits = filter.state.is_none_or(|state| state == task.state)
                && filter.queue.as_ref().is_none_or(|queue| *queue == task.spec.queue)
                && task.id.0 > after;
            if fits && page.tasks.len() < filter.limit as usize {
                page.tasks.push(task.clone());
            } else if fits && page.cursor.is_none() {
                page.cursor = page.tasks.last().map(|last| last.id.0.to_string());
            }
        }
        Ok(page)
    }

    fn why(&mut self, id: TaskId) -> Result<RoutingHistory, RequestError> {
        let task = self.task(id)?;
        let decision = |lease: &LeaseView| Decision {
            agent: lease.agent,
            policy_epoch: lease.policy_epoch,
            policy: "round-robin".to_owned(),
            fallback: false,
            candidates: 1,
            reading: LoadSample { success_ppm: 1_000_000, ..LoadSample::default() },
            token: lease.token,
            at: Time::from_millis(1),
            ended: None,
        };
        Ok(RoutingHistory {
            task: id,
            trace: task.spec.trace,
            waits: task.lease.is_none().then(|| "no agent has offered a slot".to_owned()),
            decisions: task.lease.iter().map(decision).collect(),
        })
    }

    fn register(&mut self, mut spec: AgentSpec) -> Reply {
        (spec.node, spec.node_incarnation) = (NodeId(1), Incarnation(1));
        let same = |agent: &&AgentView| {
            (&agent.spec.namespace, &agent.spec.name) == (&spec.namespace, &spec.name)
        };
        let known = self.agents.values().find(same).map(|agent| (agent.id, agent.incarnation.0));
        let (id, current) = known.unwrap_or((AgentId(self.agents.len() as u64 + 1), 0));
        let incarnation = Incarnation(current + 1);
        let name = spec.name.clone();
        self.agents.insert(id, AgentView { id, incarnation, spec, leases: 0, reading: None });
        self.emit(EventKind::AgentUp { agent: id, incarnation, node: NodeId(1), name });
        Reply::Registered(id, incarnation)
    }

    fn live_agent(
        &mut self,
        id: AgentId,
        current: Incarnation,
    ) -> Result<&mut AgentView, RequestError> {
        let none = || RequestError::NotFound(format!("agent {id}"));
        let agent = self.agents.get_mut(&id).ok_or_else(none)?;
        if agent.incarnation != current {
            return Err(RequestError::Conflict(format!("{id} lives as {}", agent.incarnation)));
        }
        Ok(agent)
    }

    pub(super) fn take(
        &mut self,
        agent: AgentId,
        incarnation: Incarnation,
        max: u32,
    ) -> Result<Vec<LeaseGrant>, RequestError> {
        let has = self.live_agent(agent, incarnation)?.spec.capabilities.clone();
        let wanted = |task: &&mut TaskView| {
            task.state == TaskState::Queued && has.covers(&task.spec.capabilities.clone().into())
        };
        let mut grants = Vec::new();
        for task in self.tasks.values_mut().filter(wanted).take(max as usize) {
            self.tokens += 1;
            task.attempts += 1;
            task.state = TaskState::Leased;
            let lease = LeaseView {
                task: task.id,
                agent,
                incarnation,
                token: Token(self.tokens),
                policy_epoch: PolicyEpoch(1),
                term_ms: TERM_MS,
                attempt: task.attempts,
            };
            task.lease = Some(lease.clone());
            grants.push(LeaseGrant { lease, spec: task.spec.clone(), state: None, journal: None });
        }
        for grant in &grants {
            self.changed(grant.lease.task, None);
        }
        Ok(grants)
    }

    fn held(&mut self, id: TaskId, token: Token) -> Result<&mut TaskView, RequestError> {
        let task = self.task(id)?;
        match &task.lease {
            Some(lease) if lease.token == token => Ok(task),
            Some(_) | None => {
                Err(RequestError::Conflict(format!("token {token} holds {id} no more")))
            }
        }
    }

    fn end(
        &mut self,
        id: TaskId,
        token: Option<Token>,
        state: TaskState,
        result: Option<Payload>,
    ) -> Result<Reply, RequestError> {
        let task = match token {
            Some(token) => self.held(id, token)?,
            None => self.task(id)?,
        };
        (task.state, task.lease, task.result) = (state, None, result);
        task.finished = Some(Time::from_millis(2));
        self.changed(id, token);
        Ok(Reply::Done)
    }

    fn fail(
        &mut self,
        id: TaskId,
        token: Token,
        reason: String,
        retry: bool,
    ) -> Result<Reply, RequestError> {
        let task = self.held(id, token)?;
        task.failures += 1;
        task.lease = None;
        task.error = Some(reason);
        task.state = if retry { TaskState::Queued } else { TaskState::DeadLetter };
        self.changed(id, Some(token));
        Ok(Reply::Done)
    }

    fn apply(&mut self, slot: String, name: String, digest: Digest) -> Result<Reply, RequestError> {
        if !self.blobs.contains_key(&digest) {
            return Err(RequestError::NotFound(format!("the blob {digest}")));
        }
        let epoch = self.policies.get(&slot).map_or(1, |policy| policy.epoch.0 + 1);
        let policy = PolicyView {
            slot: slot.clone(),
            name,
            digest,
            epoch: PolicyEpoch(epoch),
            index: Index(self.events.len() as u64 + 1),
            adopted: BTreeMap::from([(GroupId::SYSTEM, Index(self.events.len() as u64 + 2))]),
            nodes: BTreeMap::from([1, 2].map(|node| (NodeId(node), "ready".to_owned()))),
            decisions: BTreeMap::from([(PolicyEpoch(epoch), 7)]),
            rollout: None,
            history: Vec::new(),
        };
        self.policies.insert(slot, policy.clone());
        Ok(Reply::Applied(Box::new(policy)))
    }

    fn node(&self) -> NodeView {
        let group = GroupView {
            group: GroupId::SYSTEM,
            leader: Some(NodeId(1)),
            term: Term(1),
            learners: Vec::new(),
            voters: vec![NodeId(1)],
            applied_index: Index(self.events.len() as u64),
            state_digest: Digest::of(b"state"),
        };
        NodeView {
            node: NodeId(1),
            groups: vec![group],
            feature_level: 28,
            knows_level: 28,
            policies: BTreeMap::from([("balancer".to_owned(), FETCHING.to_owned())]),
        }
    }
}

fn detail(agent: AgentView) -> AgentDetail {
    let (status, last_seen) = (AgentStatus::Up, Some(Time::from_millis(1)));
    AgentDetail {
        agent,
        status,
        last_seen,
        standby_for: None,
        role: None,
        keys: None,
        reason: None,
        options: Default::default(),
    }
}

fn member() -> MemberView {
    MemberView {
        node: NodeId(1),
        name: "one".to_owned(),
        peer: "12D3KooW".to_owned(),
        address: "/ip4/127.0.0.1/tcp/1".to_owned(),
        api: None,
        status: "alive".to_owned(),
        incarnation: Incarnation(1),
    }
}

const fn childless(id: TaskId) -> TaskLinks {
    TaskLinks {
        id,
        state: LinkState::Finished,
        parent: None,
        ancestors: Vec::new(),
        children: Vec::new(),
        purged_children: Vec::new(),
        is_partial: false,
    }
}
