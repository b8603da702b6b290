//! Every frame on the `Control` and `Call` lanes keeps the encoding of its frozen sample.

#[path = "../../../../../../tests/fixtures/samples.rs"]
mod samples;
#[path = "../../../../../../tests/fixtures/session_values.rs"]
mod session_values;
#[path = "../../../../../../tests/fixtures/values.rs"]
mod values;
#[path = "../../../../../../tests/fixtures/workflow_values.rs"]
mod workflow_values;

use quorate_signing::revocation::SignedRevocation;
use quorate_types::access::{AccessList, AuditDetail, AuditRecord, ValidTokens};
use quorate_types::agent::{AgentDetail, AgentStatus, Promote as Promotion};
use quorate_types::attestation::Attestation;
use quorate_types::council::{FollowedCouncil, PolicyPin};
use quorate_types::doctor;
use quorate_types::member::{MemberRequest, NewLeader, NewLevel, NewMember, NewVoters};
use quorate_types::plugin::{AuditEntry, PluginRegistry};
use quorate_types::progress::Progress;
use quorate_types::recovery::{TaskExplanation, TaskSelector};
use quorate_types::replay::{
    AttemptOutcome, EndpointSnapshot, FinishedAttempt, RecordedDecision, WorkKind,
};
use quorate_types::rollout::{LatencyHistogram, RolloutEvent, RolloutView, Step, VersionStats};
use quorate_types::service::{
    AgentFilter, Consistency, LinkPage, LinkQuery, LinkState, RolloutAction, TaskFilter, TaskLinks,
    WorkflowRequest,
};
use quorate_types::service::{
    EventQuery, Page, Publication, SessionRequest, StateQuery, StreamId, Topic,
};
use quorate_types::session::QueuedTurn;
use quorate_types::task_event::{EventDrop, EventsPublished, TaskEvent};
use quorate_types::ticket::{self, TicketClaims, TicketIssuer, TicketVerb};
use quorate_types::view::{
    AgentView, CallSpec, Decision, GroupView, LeaseGrant, LeaseView, MemberView, NodeView,
    PolicyView, RoutingHistory, SkippedTasks, TaskPage, TaskView,
};
use quorate_types::workflow::{JournalPage, TaskTree, TreeTask};
use quorate_types::{CallId, Digest, Index, NodeId, Reply, Request, TaskState, Term, Time};

use self::samples::{Samples, all, check, variants, wrap};
use self::session_values::*;
use self::values::*;
use self::workflow_values::*;
use crate::frame::stream::{StreamFrame, StreamItem};
use crate::frame::swarm::{Content, MemberOutcome, Refusal, SwarmFrame};
use crate::frame::{
    Abort, CallFrame, CallUpdate, ControlFrame, LeaseTimes, MirrorFrame, Operation, OperationError,
    Pull, RelayFrame, Response, RevocationFrame, Sighting, Timer, VitalsFrame, decode, encode,
};
use quorate_types::deployment::{DeploymentRequest, Replicas};
use quorate_types::passthrough::{Passthrough, RequestHead, ResponseHead};
use quorate_types::policy_rules::PolicyRules;
use quorate_types::policy_slot::{AppliedPolicy, OnError, SlotPolicies, SlotRequest};
use quorate_types::queue::{Listing, QueueInfo, QueueInfoPage, QueueRequest, TaskQuery};
use quorate_types::quota::QuotaRequest;
use quorate_types::rotation::{Phase, RotationStep, SecretId};
use quorate_types::routing::Metrics;
use quorate_types::schedule::{SchedulePage, ScheduleRequest, ScheduleView};
use quorate_types::secret::{SecretRequest, SecretValue, SecretView, Secrets};
use quorate_types::swarm::{SwarmChange, SwarmReply, SwarmRequest};
use quorate_types::worker::{
    AttemptEnd, Deferral, OutputPart, OutputPosition, Work, WorkPoll, WorkerCall, WorkerCallId,
    WorkerRequest,
};

const WORKER_CALL: WorkerCallId = WorkerCallId { node: NODE, agent: AGENT, nonce: 78 };

fn worker_call() -> WorkerCall {
    WorkerCall {
        id: WORKER_CALL,
        input: inline(),
        content_type: "text/plain".into(),
        capabilities: vec!["echo".into()],
        deadline_ms: 500,
        attempt: 2,
        trace: TRACE,
        traceparent: None,
        reply: true,
        swarm: Some("team".into()),
    }
}

fn output_part() -> OutputPart {
    OutputPart { offset: 5, bytes: "hello".into() }
}

fn worker_requests() -> Samples<WorkerRequest> {
    let end = AttemptEnd {
        task: task(),
        token: TOKEN,
        result: Ok(inline()),
        signature: None,
        effects: None,
    };
    variants!(WorkerRequest;
        "poll" => Poll(WorkPoll {
            agent: AGENT, incarnation: INCARNATION, max: 2, wait_ms: 30,
            holding: Some(vec![TOKEN]), running: vec![WORKER_CALL], reported: Vec::new(),
            max_leases: None, max_calls: None, is_standing: false,
        }),
        "end-wait" => EndWait(AGENT),
        "finish" => Finish { namespace: Some("team".into()), attempts: vec![end] },
        "reply" => Reply(vec![(WORKER_CALL, failure())]),
        "progress" => Progress(task(), TOKEN, quorate_types::progress::Progress {
            done_ppm: 250_000, note: "a quarter".into(),
        }),
        "task-output" => TaskOutput(task(), TOKEN, output_part()),
        "defer-task" => DeferTask(Deferral {
            task: task(), token: TOKEN, delay_ms: 1500, reason: "why".into(),
        }),
        "pause-task" => PauseTask(quorate_types::run::Pause {
            task: task(), token: TOKEN, reason: "why".into(), until_retry: false,
        }),
        "call-output" => CallOutput { call: WORKER_CALL, part: output_part(), is_last: true },
        "defer-call" => DeferCall { call: WORKER_CALL, delay_ms: 1500, reason: "why".into() },
        "call-response" => CallResponse {
            call: WORKER_CALL, head: Some(response_head()), part: output_part(), is_last: true,
        },
        "metrics" => Metrics(AGENT, INCARNATION, metrics()),
        "read-body" => ReadBody { call: WORKER_CALL, offset: 5 },
    )
}

fn request_head() -> RequestHead {
    let headers = vec![("accept".into(), "*/*".into())];
    RequestHead::new("POST".into(), "/v1/chat".into(), Some("a=b".into()), headers)
}

fn response_head() -> ResponseHead {
    ResponseHead::new(201, vec![("location".into(), "/made".into())])
}

fn metrics() -> Metrics {
    [("queue".into(), 2.5.into()), ("broken".into(), f64::NAN.into())].into()
}

fn slot_requests() -> Samples<SlotRequest> {
    let slot = || "balancer/capability=llm".to_owned();
    variants!(SlotRequest;
        "stats" => Stats(slot()),
        "canary-stats" => CanaryStats(slot()),
        "decisions" => Decisions(slot(), 100),
        "remove" => Remove(slot()),
    )
}

fn relay_frames() -> Samples<RelayFrame> {
    let worker = (AGENT, INCARNATION);
    variants!(RelayFrame;
        "pull" => Pull(Pull { poll: 1, worker, max: 2, running: vec![WORKER_CALL], confirm: true, feeds_stream: false }),
        "withdraw" => Withdraw(1, worker),
        "hand" => Hand { poll: 1, calls: vec![worker_call()], cancelled: vec![WORKER_CALL], heads: Vec::new(), broadcasts: Vec::new() },
        "hand-http" => Hand {
            broadcasts: Vec::new(),
            poll: 1, calls: vec![worker_call()], cancelled: Vec::new(),
            heads: vec![(WORKER_CALL, request_head())],
        },
        "taken" => Taken(vec![WORKER_CALL]),
        "return" => Return(vec![WORKER_CALL]),
    )
}

fn swarm_frames() -> Samples<SwarmFrame> {
    let content = Box::new(Content {
        node_incarnation: INCARNATION,
        namespace: "team".into(),
        swarm: Some("reviewers".into()),
        leader: Some(TOKEN),
        wants_reply: true,
        capability: Some("echo".into()),
        content_type: "text/plain".into(),
        body: "hello".into(),
        trace: TRACE,
        parent: None,
        forwarded_for: None,
    });
    let refusals =
        variants!(Refusal; "ended" => Ended, "full" => MailboxFull, "deposed" => Deposed);
    let mut outcomes = variants!(MemberOutcome;
        "replied" => Replied("hello".into()),
        "failed" => Failed("why".into()),
        "refused" => Refused(Refusal::Ended),
        "moved" => Moved(NODE),
    );
    let moved = outcomes.split_off(3);
    let forwarded = Box::new(Content { forwarded_for: Some(NODE), ..(*content).clone() });
    variants!(SwarmFrame;
        "deliver" => Deliver {
            message: 7, members: vec![(AGENT, INCARNATION)], timeout_ms: 500, content,
        },
        "accepted" => Accepted {
            message: 7, refused: all(refusals).into_iter().map(|one| (AGENT, one)).collect(),
        },
        "forward" => Deliver {
            message: 7, members: vec![(AGENT, INCARNATION)], timeout_ms: 500, content: forwarded,
        },
        "moved" => Finished(all(moved).into_iter().map(|one| (7, AGENT, one)).collect()),
        "finished" => Finished(all(outcomes).into_iter().map(|one| (7, AGENT, one)).collect()),
    )
}

fn listing() -> Listing {
    Listing { namespace: "team".into(), cursor: Some("cursor".into()), limit: 50 }
}

fn queue_requests() -> Samples<QueueRequest> {
    let query = TaskQuery {
        labels: ["a=b", "c"].map(|label| label.parse().expect("a label")).into(),
        capabilities: vec!["index".into()],
        newest_first: true,
        ..TaskQuery::default()
    };
    variants!(QueueRequest;
        "tasks" => Tasks(query, Consistency::Stale),
        "list" => List(listing(), Consistency::Stale),
        "get" => Get(scoped_name(), Consistency::Stale),
        "set-paused" => SetPaused(scoped_name(), true),
        "set-paused-in" => SetPausedIn(GROUP, scoped_name(), true),
    )
}

fn namespace_page() -> quorate_types::namespace::NamespacePage {
    let mut page = quorate_types::namespace::NamespacePage::default();
    page.namespaces.push(Default::default());
    page.cursor = Some("team".into());
    page
}

fn slot_policies() -> Box<SlotPolicies> {
    let mut policies = SlotPolicies::default();
    policies.active = Some(AppliedPolicy::new("zone".into(), Default::default(), "{}".into()));
    Box::new(policies)
}

fn quota_requests() -> Samples<QuotaRequest> {
    variants!(QuotaRequest;
        "change" => Change(quota_change()),
        "change-in" => ChangeIn(GROUP, quota_change()),
        "list" => List("team".into(), Consistency::Stale),
    )
}

fn schedule_requests() -> Samples<ScheduleRequest> {
    variants!(ScheduleRequest;
        "add" => Add(Box::new(schedule_spec())),
        "replace" => Replace(Box::new(schedule_spec())),
        "set-paused" => SetPaused(scoped_name(), true),
        "remove" => Remove(scoped_name()),
        "list" => List(listing(), Consistency::Stale),
        "get" => Get(scoped_name(), Consistency::Stale),
    )
}

fn session_requests() -> Samples<SessionRequest> {
    let consistency = Consistency::Stale;
    let listing =
        quorate_types::queue::Listing { namespace: "team".into(), cursor: None, limit: 6 };
    let drops = vec![EventDrop { seq: 3, ranges: vec![[1, 2]] }];
    variants!(SessionRequest;
        "search" => Search(listing.clone(), None, "ann".into(), consistency),
        "current" => Current(session_id(), Consistency::Stale),
        "sign-ticket" => SignTicket(Box::new(TicketClaims {
            session: session_id(),
            allow: [TicketVerb::Events, TicketVerb::Send, TicketVerb::Stop].into(),
            signals: ["approve".to_owned()].into(),
            stops_any_turn: true,
            expires: Time(5),
            issuer: TicketIssuer::Token(DIGEST),
        })),
        "stop" => Stop { session: session_id(), turn: task(), is_operator: true },
        "list" => List(listing, Some("chat".into()), consistency),
        "get" => Get(session_id(), consistency),
        "state" => State(session_id(), StateQuery::Key("key".into()), consistency),
        "turn-state" => TurnState(task(), TOKEN, StateQuery::After("key".into()), consistency),
        "configure" => Configure(session_id(), SESSION_SETTINGS),
        "remove" => Remove { session: session_id(), force: true },
        "publish" => Publish(Publication { task: task(), token: TOKEN, events: new_events(), drops }),
        "deliver" => Deliver(quorate_types::GroupId(1), delivery()),
    )
}

fn topics() -> Samples<Topic> {
    let (stream, consistency) = (StreamId::Task(task()), Consistency::Linearizable);
    variants!(Topic;
        "events" => Events(EventQuery { stream, turn: None, after: 7, waits: true, consistency }),
        "output" => Output(task(), OutputPosition { attempt: 2, offset: 5 }),
        "signal" => Signal { session: session_id(), turn: task(), name: "approve".into() },
        "queued" => Queued { session: session_id(), known: Some(vec![task()]) },
    )
}

fn stream_frame() -> StreamFrame {
    let pages = variants!(Page;
        "events" => Events(task_events()),
        "output" => Output(2, output_part()),
        "signal" => Signal,
        "queued" => Queued(vec![QueuedTurn { task: task(), input: Some(Default::default()) }]),
    );
    let mut items = all(variants!(StreamItem;
        "error" => Page(Err(error())),
        "read" => Read(65_536),
        "cancel" => Cancel,
    ));
    items.extend(all(pages).into_iter().map(|page| StreamItem::Page(Ok(page))));
    StreamFrame { sent: 3, received: 2, is_probe: true, items: (7..).zip(items).collect() }
}

fn task_events() -> Vec<TaskEvent> {
    vec![
        TaskEvent::emitted(1, task(), "\"token\"".into()),
        TaskEvent::dropping(2, vec![[1, 1]]),
        TaskEvent::ended(3, task(), quorate_types::TaskState::DeadLetter, Some("why".into())),
    ]
}

fn workflow_requests() -> Samples<WorkflowRequest> {
    let consistency = Consistency::Stale;
    variants!(WorkflowRequest;
        "write" => Write(journal_write()),
        "signal" => Signal(signal()),
        "submit-graph" => SubmitGraph(graph()),
        "cancel" => Cancel { selector: TaskSelector::Id(task()), grace_ms: 30_000 },
        "journal" => Journal { task: task(), after: 5, consistency },
        "tree" => Tree { task: task(), limit: 6, consistency },
        "fields" => Fields(vec![task()]),
        "retry-paused" => RetryPaused(TaskSelector::Id(task())),
        "cancel-and-compensate" => CancelAndCompensate(TaskSelector::Id(task())),
        "roots" => Roots(TaskQuery::default(), consistency),
        "search" => Search(TaskQuery::default().into(), consistency),
        "write-with-notes" => Write(noted_write()),
        "links" => Links(LinkQuery::Selected(task_filter_page()), Consistency::Stale),
        "remove-subtrees" => RemoveSubtrees(vec![task()]),
        "retry-from" => RetryFrom(task(), "upload".into()),
        "supply-result" => SupplyResult(task(), "pay".into(), "7".into()),
        "skip-time" => SkipTime("team".into(), 86_400_000),
    )
}

fn task_tree() -> TaskTree {
    let fields = workflow_fields();
    let only = TreeTask {
        id: task(),
        depth: 1,
        state: TaskState::Queued,
        capabilities: vec!["a".into()],
        created: TIME,
        finished: Some(Time(TIME.0 + 1)),
        error: Some("why".into()),
        workflow: fields.workflow,
        waiting: fields.waiting,
    };
    TaskTree { tasks: vec![only], truncated: true }
}

fn secret_value() -> SecretValue {
    SecretValue::new(b"hunter2").expect("valid")
}

fn secret_requests() -> Samples<SecretRequest> {
    variants!(SecretRequest;
        "encrypt" => Encrypt(scoped_name(), secret_value()),
        "set" => Set(scoped_name(), encrypted_secret()),
        "remove" => Remove(scoped_name()),
        "list" => List("team".into(), Consistency::Stale),
        "fetch" => Fetch(deployment_name()),
        "rotate" => Rotate(RotationStep::Enter(SecretId(7), Phase::Issue)),
        "reencrypt" => Reencrypt,
    )
}

fn secrets() -> Secrets {
    let secret = SecretView {
        namespace: "team".into(),
        name: "API_KEY".into(),
        updated: TIME,
        deployments: vec!["criers".into()],
        decryptable: false,
    };
    Secrets { secrets: vec![secret], stale: true }
}

fn queue_page() -> QueueInfoPage {
    let mut queue = QueueInfo::new("team", "nightly");
    queue.paused = true;
    queue.depth = 3;
    queue.delayed = 2;
    queue.oldest_age_ms = Some(1);
    queue.counts = [(TaskState::Queued, 3)].into();
    QueueInfoPage::new(vec![queue], Some("nightly".into()), true)
}

fn schedule_page() -> SchedulePage {
    let schedule = ScheduleView {
        counts_lost: false,
        namespace: "team".into(),
        name: "nightly".into(),
        cron: "30 2 * * *".into(),
        time_zone: "Europe/Berlin".into(),
        paused: false,
        task: task_spec(),
        created: TIME,
        next: Some(quorate_types::Time(3)),
        fired: 4,
        last: Some(quorate_types::Time(2)),
        last_task: Some(task()),
        last_missed: Some(quorate_types::Time(1)),
        overlap: quorate_types::schedule::Overlap::Allow,
    };
    SchedulePage { schedules: vec![schedule], cursor: Some("nightly".into()), stale: true }
}

fn requests() -> Samples<Request> {
    let (stale, slot) = (Consistency::Stale, || "balancer".to_owned());
    let tasks = TaskFilter {
        namespace: "team".into(),
        state: Some(TaskState::Queued),
        queue: Some("nightly".into()),
        cursor: Some("cursor".into()),
        limit: 50,
    };
    let agents = AgentFilter { namespace: Some("team".into()), capabilities: vec!["rust".into()] };
    let mut requests = variants!(Request;
        "submit" => Submit(submissions()),
        "task" => Task(task(), Consistency::Linearizable),
        "tasks" => Tasks(tasks, stale),
        "why" => RoutingHistory(task(), stale),
        "cancel" => Cancel(task()),
        "register" => Register(agent_spec()),
        "heartbeat" => Heartbeat(AGENT, INCARNATION, Some(READING)),
        "deregister" => Deregister(AGENT, INCARNATION),
        "retire" => Retire { agent: AGENT, incarnation: INCARNATION, reason: "why".into() },
        "set-capabilities" => SetCapabilities {
            agent: AGENT, incarnation: INCARNATION, capabilities: capabilities(), version: None,
        },
        "note-denied" => AuditDenial { subject: "fewest".into(), reason: "why".into() },
        "progress" => Progress(task()),
        "agents" => Agents(agents, stale),
        "take" => Take {
            agent: AGENT, incarnation: INCARNATION, max: 2, wait_ms: 30, holding: Some(vec![TOKEN]),
        },
        "worker" => Worker(WorkerRequest::Reply(Vec::new())),
        "renew" => Renew(task(), TOKEN),
        "complete" => Complete(task(), TOKEN, inline()),
        "attest" => Attest(task(), TOKEN, failure(), SIGNATURE),
        "fail" => Fail(task(), TOKEN, "failed".into(), true),
        "give-back" => ReleaseTask(task(), TOKEN, "why".into()),
        "membership" => Membership(MemberRequest::Level(NewLevel { to: None })),
        "members" => Members,
        "cluster" => Cluster,
        "node-status" => NodeStatus,
        "policies" => Policies(stale),
        "kv" => Kv(vec![kv_request()]),
        "kv-read" => KvRead(kv_reads(), stale),
        "kv-keepalive" => KeepAlive(lease()),
        "read-barrier" => ReadBarrier(vec![GROUP]),
        "erase" => Erase(GROUP, quorate_types::service::Erasure::Responses(Vec::new())),
        "change-blob-rights" => ChangeBlobRights(GROUP, quorate_types::service::BlobRightsChange::Forget(Vec::new())),
        "apply-policy" => ApplyPolicy {
            slot: slot(),
            name: "fewest".into(),
            digest: DIGEST,
            force: true,
            allow_slow: false,
            plan: plan(),
            config: "{}".into(),
            rules: PolicyRules::default(),
        },
        "apply-policy-rules" => ApplyPolicy {
            slot: slot(),
            name: "fewest".into(),
            digest: DIGEST,
            force: false,
            allow_slow: false,
            plan: plan(),
            config: String::new(),
            rules: PolicyRules::new(OnError::Reject, Some(50_000)),
        },
        "promote-policy" => ControlRollout { slot: slot(), epoch: EPOCH, action: RolloutAction::Promote },
        "keep-policy" => ControlRollout { slot: slot(), epoch: EPOCH, action: RolloutAction::Keep },
        "roll-back-policy" => ControlRollout { slot: slot(), epoch: EPOCH, action: RolloutAction::RollBack },
        "policy-statistics" => PolicyStats,
        "policy-canary" => CanaryStats,
        "decisions" => Decisions(100),
        "change-library" => ChangeRegistry(all(library_changes()).remove(0)),
        "library" => Registry(stale),
        "audit" => Audit(50, stale),
        "prepare-policy" => PreparePolicy {
            slot: slot(), digest: DIGEST, allow_slow: true, config: "{}".into(),
        },
        "keyed" => Keyed(idempotency(), Box::new(Request::Cancel(task()))),
        "claim-key" => ClaimKey(idempotency()),
        "record-key" => RecordKey(idempotency(), "answer".into()),
        "explain" => Explain(task(), stale),
        "retry-tasks" => RetryTasks(TaskSelector::Id(task())),
        "remove-tasks" => RemoveTasks(task_filter_page()),
        "register-agent" => RegisterAgent(registration()),
        "change-swarm" => ChangeSwarm(SwarmChange::StepDown(AGENT, TOKEN)),
        "swarm" => Swarm(SwarmRequest::List(None), stale),
        "set-liveness" => SetLiveness(liveness_changes()),
        "promote-standby" => Promote(Promotion::Standby(AGENT), "why".into()),
        "replace-primary" => Promote(Promotion::Replace(AGENT, INCARNATION), "why".into()),
        "agent-details" => AgentDetails(AgentFilter::default(), stale),
        "find-agents" => FindAgents(quorate_types::agent::AgentQuery::default(), stale),
        "agent" => Agent(AGENT, stale),
        "agent-kv" => AgentKv(AGENT, INCARNATION, kv_request()),
        "failure-decisions" => FailureDecisions { limit: 100 },
        "failure-statistics" => FailureStats,
        "failure-canary" => FailureTrial,
        "as" => As("deploy".into(), Box::new(Request::Drain(NODE, false))),
        "audit-log" => AuditLog(50, stale),
        "change-access" => ChangeAccess(all(access_changes()).remove(0)),
        "access" => Access(stale),
        "join" => Join(Some(DIGEST), joiner()),
        "admit-member" => AdmitMember(NODE, joiner()),
        "set-address" => SetAddress(NODE, "node-3:7401".into()),
        "drain" => Drain(NODE, true),
        "record-backup" => RecordBackup(TIME),
        "examine" => Examine(Some(NODE)),
        "grow-voters" => GrowVoters(GROUP),
        "list-nodes" => Nodes(quorate_types::member::NodeRequest::List),
        "join-worker" => Nodes(quorate_types::member::NodeRequest::Join(Some(DIGEST), joiner())),
        "admit-worker" => Nodes(quorate_types::member::NodeRequest::Admit(NODE, joiner())),
        "admit-restricted" => Nodes(quorate_types::member::NodeRequest::AdmitRestricted(NODE, joiner())),
        "restrict" => Nodes(quorate_types::member::NodeRequest::Restrict(NODE, restriction())),
        "set-labels" => Nodes(quorate_types::member::NodeRequest::SetLabels(NODE, [("zone".into(), "a".into())].into())),
        "deploy" => Deployment(DeploymentRequest::Deploy(deployment_name(), DIGEST, Box::new(deployment_spec()))),
        "scale" => Deployment(DeploymentRequest::Scale(deployment_name(), Replicas::EveryNode)),
        "undeploy" => Deployment(DeploymentRequest::Undeploy(deployment_name())),
        "deployment-roll-back" => Deployment(DeploymentRequest::RollBack(deployment_name())),
        "deployment-report" => Deployment(DeploymentRequest::Report(deployment_name(), node_report())),
        "deployment-versions" => Deployment(DeploymentRequest::ReportVersions(replica_versions())),
        "deployment-kept" => Deployment(DeploymentRequest::KeptVersions(deployment_name())),
        "deployment-check" => Deployment(DeploymentRequest::Check(deployment_name(), DIGEST, Box::new(deployment_spec()))),
        "deployments" => Deployment(DeploymentRequest::List(Some("team".into()), stale)),
        "deployment" => Deployment(DeploymentRequest::Get(deployment_name(), stale)),
        "queue" => Queue(QueueRequest::SetPaused(scoped_name(), false)),
        "schedule" => Schedule(ScheduleRequest::SetPaused(scoped_name(), false)),
        "secret" => Secret(SecretRequest::Remove(scoped_name())),
        "quota" => Quota(QuotaRequest::Change(quota_change())),
        "namespaces" => Namespaces(Default::default(), Consistency::Stale),
        "slot-policies" => SlotPolicies("balancer".into(), Consistency::Stale),
        "slot" => Slot(SlotRequest::Remove("failure/namespace=team".into())),
        "agent-routing" => AgentRouting(vec![AGENT]),
        "subscribe" => Subscribe(7, Box::new(Topic::Output(task(), OutputPosition::default()))),
        "session" => Session(SessionRequest::Get(session_id(), Consistency::Stale)),
        "workflow" => Workflow(WorkflowRequest::Fields(Vec::new())),
        "agent-logs" => Deployment(DeploymentRequest::Logs(NODE, log_query())),
        "task-logs" => Deployment(DeploymentRequest::Logs(NODE, task_log_query())),
        "reserve-chosen" => ReserveChosen(NewVoters { group: GROUP, voters: [NODE].into() }),
    );
    let voters = || NewVoters { group: GROUP, voters: [NODE].into() };
    let address = ([192, 0, 2, 3], 7000).into();
    let membership = variants!(MemberRequest;
        "add" => Add(NewMember { id: NODE, name: "node-3".into(), peer: "peer-3".into(), address }),
        "remove" => Remove(NODE),
        "voters" => Voters(voters()),
        "leader" => Lead(NewLeader { group: GROUP, to: Some(NODE) }),
        "level" => Level(NewLevel { to: Some(9) }),
        "reserve" => Reserve(voters()),
        "force-remove" => ForceRemove(NODE),
    );
    requests.extend(wrap("membership", membership, Request::Membership));
    requests.extend(wrap("queue", queue_requests(), Request::Queue));
    requests.extend(wrap("schedule", schedule_requests(), Request::Schedule));
    requests.extend(wrap("secret", secret_requests(), Request::Secret));
    requests.extend(wrap("quota", quota_requests(), Request::Quota));
    requests.extend(wrap("slot", slot_requests(), Request::Slot));
    requests.extend(wrap("session", session_requests(), Request::Session));
    requests.extend(wrap("subscribe", topics(), |topic| Request::Subscribe(7, Box::new(topic))));
    requests.extend(wrap("workflow", workflow_requests(), Request::Workflow));
    requests.extend(wrap("worker", worker_requests(), Request::Worker));
    requests
}

fn lease_view() -> LeaseView {
    LeaseView {
        task: task(),
        agent: AGENT,
        incarnation: INCARNATION,
        token: TOKEN,
        policy_epoch: EPOCH,
        term_ms: 10_000,
        attempt: 2,
    }
}

fn task_view() -> TaskView {
    let attestation = Attestation {
        witness: WITNESS,
        agent: AGENT,
        token: TOKEN,
        spec: DIGEST,
        result: Digest([0xd2; 32]),
        signature: SIGNATURE,
    };
    TaskView {
        id: task(),
        spec: task_spec(),
        state: TaskState::Completed,
        attempts: 2,
        failures: 1,
        lease: Some(lease_view()),
        result: Some(BLOB),
        error: Some("failed".into()),
        created: TIME,
        finished: Some(Time(TIME.0 + 2)),
        found: vec![attestation],
        workflow: None,
        run: None,
    }
}

fn link_page() -> LinkPage {
    let links = TaskLinks {
        id: task(),
        state: LinkState::Finished,
        parent: Some(task()),
        ancestors: Vec::new(),
        children: vec![task()],
        purged_children: vec![task()],
        is_partial: true,
    };
    LinkPage { tasks: vec![links], namespace: Some("team".into()), next: Some(task()) }
}

fn skipped_tasks() -> SkippedTasks {
    let mut skipped = SkippedTasks::default();
    skipped.push(task());
    skipped
}

fn task_page() -> TaskPage {
    let states = variants!(TaskState;
        "queued" => Queued,
        "leased" => Leased,
        "retrying" => Retrying,
        "completed" => Completed,
        "dead-letter" => DeadLetter,
        "cancelled" => Cancelled,
    );
    let counts = all(states).into_iter().zip(1..).collect();
    TaskPage { tasks: vec![task_view()], cursor: Some("cursor".into()), counts, stale: true }
}

fn why() -> RoutingHistory {
    let decision = Decision {
        agent: AGENT,
        policy_epoch: EPOCH,
        policy: "fewest".into(),
        fallback: true,
        candidates: 3,
        reading: READING,
        token: TOKEN,
        at: TIME,
        ended: Some("failed".into()),
    };
    let waits = Some("no agent".into());
    RoutingHistory { task: task(), trace: TRACE, waits, decisions: vec![decision] }
}

fn node_view() -> NodeView {
    let group = GroupView {
        group: GROUP,
        leader: Some(NodeId(1)),
        term: Term(7),
        voters: vec![NodeId(1), NODE],
        learners: vec![NodeId(4)],
        applied_index: INDEX,
        state_digest: DIGEST,
    };
    let policies = [("balancer".into(), "fewest".into())].into();
    NodeView { node: NODE, groups: vec![group], feature_level: 8, knows_level: 9, policies }
}

fn node_facts() -> doctor::NodeFacts {
    let (reason, disk) = (|| "why".to_owned(), doctor::DiskSpace { free: 5, size: 9 });
    let queue =
        doctor::StuckQueue { queue: scoped_name(), task: task(), reason: reason(), waited_ms: 7 };
    let work = doctor::StuckWork {
        unserved: vec![queue.clone()],
        stalled: vec![queue],
        paused: vec![scoped_name()],
        deployments: vec![doctor::StuckDeployment {
            deployment: scoped_name(),
            is_waiting: true,
            running: 1,
            desired: 2,
            reason: reason(),
        }],
        rollouts: vec![doctor::StuckRollout {
            slot: "balancer".into(),
            policy: "softmax".into(),
            overdue_ms: 8,
        }],
        evictions: None,
        full: Vec::new(),
        paused_runs: Vec::new(),
        stores: Vec::new(),
        uneven_quotas: Vec::new(),
        dead_letters: Vec::new(),
        transcripts: Vec::new(),
    };
    doctor::NodeFacts {
        node: NODE,
        time: Time(4),
        clock_skew_ms: Some(-3),
        disk_full: true,
        disk_slow: false,
        resources: doctor::Resources {
            disk: Some(disk),
            certificate_expiry: Some(Time(6)),
            issuer_faults: Vec::new(),
            damaged_decisions: Vec::new(),
        },
        not_ready: Some(reason()),
        unreachable: vec![NODE],
        voters_wanted: 3,
        is_alone: false,
        work: Some(work),
        unreadable_packs: Vec::new(),
        blobs: None,
        drain: None,
        secret: None,
    }
}

fn policy_view() -> PolicyView {
    let name = || "fewest".to_owned();
    let events = variants!(RolloutEvent;
        "on-trial" => OnTrial,
        "activated" => Activated,
        "kept" => Kept,
        "rolled-back" => RolledBack,
        "withdrawn" => Withdrawn,
    );
    let step = |(note, turn)| Step {
        index: INDEX,
        at: TIME,
        turn,
        name: name(),
        digest: DIGEST,
        epoch: EPOCH,
        note,
    };
    let rollout = RolloutView {
        name: name(),
        digest: DIGEST,
        epoch: EPOCH,
        plan: plan(),
        stage: 1,
        since: TIME,
    };
    PolicyView {
        slot: "balancer".into(),
        name: name(),
        digest: DIGEST,
        epoch: EPOCH,
        index: INDEX,
        adopted: [(GROUP, Index(60))].into(),
        nodes: [(NODE, "active".into())].into(),
        decisions: [(EPOCH, 100)].into(),
        rollout: Some(rollout),
        history: events.into_iter().map(step).collect(),
    }
}

fn routing_decisions() -> Vec<RecordedDecision> {
    let outcomes = variants!(AttemptOutcome;
        "ok" => Ok,
        "error" => Error,
        "timeout" => Timeout,
        "refused" => Refused,
        "unused" => Unused,
    );
    let kinds = all(variants!(WorkKind; "call" => Call, "task" => Task));
    let recorded = |((pool, how), work)| RecordedDecision {
        ago_ms: 20,
        work,
        pool,
        epoch: EPOCH,
        chosen: AGENT,
        endpoints: vec![EndpointSnapshot {
            agent: AGENT,
            capacity: 4,
            in_flight: -1,
            reading: READING,
        }],
        ended: Some(FinishedAttempt { took_us: 300, how }),
    };
    outcomes.into_iter().zip(kinds.into_iter().cycle()).map(recorded).collect()
}

fn replies() -> Samples<Reply> {
    let (spec, reading) = (agent_spec(), Some(READING));
    let agent = AgentView { id: AGENT, incarnation: INCARNATION, spec, leases: 2, reading };
    let member = MemberView {
        node: NODE,
        name: "node-3".into(),
        peer: "peer-3".into(),
        address: "192.0.2.3:7000".into(),
        api: Some("127.0.0.1:7400".into()),
        status: "alive".into(),
        incarnation: INCARNATION,
    };
    let mut latencies = LatencyHistogram::default();
    latencies.record(1500);
    let statistics = VersionStats {
        choices: 9,
        calls: 8,
        errors: 7,
        refused: 0,
        traps: 6,
        differed: 5,
        latencies,
        nodes: 3,
    };
    let pinned =
        PolicyPin { slot: "balancer".into(), component: Some(DIGEST), config: "{}".into() };
    let library = PluginRegistry {
        publishers: vec![publisher()],
        releases: vec![release()],
        council: Some(FollowedCouncil { council: DIGEST, epoch: 1, mandates: vec![pinned] }),
    };
    let (act, subject, denied) = ("apply".into(), "fewest".into(), Some("why".into()));
    let audit = AuditEntry { index: INDEX, at: TIME, act, subject, denied };
    let explanation = TaskExplanation { history: why(), recoveries: Vec::new(), suspected: true };
    let detail = AgentDetail {
        agent: agent.clone(),
        status: AgentStatus::Standby,
        last_seen: Some(TIME),
        standby_for: Some("primary".into()),
        role: Some("primary".into()),
        keys: None,
        reason: None,
        options: Default::default(),
    };
    variants!(Reply;
        "submitted" => Submitted(submitted()),
        "task" => Task(Box::new(task_view()), true),
        "tasks" => Tasks(task_page()),
        "why" => RoutingHistory(why()),
        "registered" => Registered(AGENT, INCARNATION),
        "progress" => Progress(Some(Progress { done_ppm: 500_000, note: "half".into() })),
        "agents" => Agents(vec![agent]),
        "leases" => Leases(vec![LeaseGrant {
            lease: lease_view(), spec: task_spec(), state: None, journal: None,
        }]),
        "work" => Work(Work {
            leases: Vec::new(), calls: vec![worker_call()], cancelled: vec![WORKER_CALL],
            heads: Vec::new(), broadcasts: Vec::new(),
        }),
        "detailed-decisions" => DetailedDecisions(routing_decisions().into_iter().map(Into::into).collect()),
        "agent-routing" => AgentRouting([(AGENT, Default::default())].into()),
        "sessions" => Sessions(Default::default()),
        "session" => Session(Box::default()),
        "session-ticket" => SessionTicket(ticket::SessionTicket::encode(b"signed", Time(5))),
        "session-state" => SessionState(Default::default()),
        "events-published" => EventsPublished(EventsPublished { next: 1, stored_outside_steps: 2 }),
        "body" => Body("hello".into()),
        "reported" => Reported(vec![Ok(()), Err(error())]),
        "renewed" => Renewed(10_000),
        "kv" => Kv(vec![kv_answer()]),
        "kv-found" => KvRead(kv_found(), true),
        "members" => Members(vec![member]),
        "cluster" => Cluster(vec![node_view()]),
        "node" => Node(node_view()),
        "policies" => Policies(vec![policy_view()]),
        "applied" => Applied(Box::new(policy_view())),
        "policy-statistics" => PolicyStats([(EPOCH, statistics)].into()),
        "decisions" => Decisions(routing_decisions()),
        "library" => Registry(library),
        "audit" => Audit(vec![audit.clone()]),
        "audit-log" => AuditLog(vec![AuditDetail::new(AuditRecord { entry: audit, actor: Some("deploy".into()) }, None)]),
        "token" => Token(token_info()),
        "invitation" => Invitation(invitation_info()),
        "access" => Access(AccessList { tokens: vec![token_info()], invitations: vec![invitation_info()], restrictions: [].into(), backup_tokens: [].into(), call_tokens: [].into() }),
        "access-call-tokens" => Access(AccessList { call_tokens: [("ci".into(), ["llm".into()].into())].into(), ..AccessList::default() }),
        "node-facts" => NodeFacts(Box::new(node_facts())),
        "joined" => Joined(NODE),
        "member-details" => MemberDetails(Vec::new()),
        "deployments" => Deployments(vec![deployment_view()]),
        "quotas" => Quotas(quota_list()),
        "namespaces" => Namespaces(namespace_page()),
        "slot-policies" => SlotPolicies(slot_policies()),
        "queues" => Queues(queue_page()),
        "schedules" => Schedules(schedule_page()),
        "journal-written" => JournalWritten(journal_written()),
        "graph-submitted" => GraphSubmitted(graph_submitted()),
        "journal" => Journal(JournalPage { entries: journal_entries(), more: true }),
        "tree" => Tree(task_tree()),
        "partial-tasks" => PartialTasks(task_page(), skipped_tasks()),
        "time-skipped" => TimeSkipped(86_400_000),
        "links" => Links(link_page()),
        "partial-tree" => PartialTree(task_tree(), skipped_tasks()),
        "workflow-fields" => WorkflowFields(vec![workflow_fields()]),
        "encrypted-secret" => EncryptedSecret(encrypted_secret()),
        "secrets" => Secrets(secrets()),
        "secret-values" => SecretValues([("API_KEY".into(), secret_value())].into()),
        "agent-logs" => AgentLogs(vec![log_line()]),
        "task-logs" => AgentLogs(vec![task_log_line()]),
        "kept-versions" => KeptVersions(vec![quorate_types::deployment::KeptVersion::new(DIGEST, 2)]),
        "checked-component" => CheckedComponent(quorate_types::deployment::CheckedComponent::new(
            "crier".into(), vec!["cry".to_owned()].into(),
        )),
        "done" => Done,
        "recorded" => Recorded(Some("answer".into())),
        "explanation" => Explanation(Box::new(explanation)),
        "tasks-changed" => TasksChanged(tasks_changed()),
        "promoted" => Promoted(promoted()),
        "swarm" => Swarm(SwarmReply::Leader(None)),
        "agent-details" => AgentDetails(vec![detail.clone()]),
        "agent-page" => AgentPage(quorate_types::agent::AgentPage {
            agents: vec![AgentDetail { options: agent_options(), ..detail.clone() }],
            cursor: Some(AGENT),
        }),
        "agent" => Agent(Box::new(detail)),
        "failure-decisions" => FailureDecisions(Vec::new()),
    )
}

#[test]
fn control_frames_match_frozen_samples() {
    let key = quorate_types::queue::ScopedName::new("team", "order-7");
    let mut operations = variants!(Operation;
        "client" => Api(Box::new(Request::Members)),
        "node-up" => NodeUp { api: Some("127.0.0.1:7400".into()), shards: 2, boot: u64::MAX },
        "barrier" => Barrier,
        "stopping" => Stopping(INCARNATION),
        "unused-blobs" => Unused(vec![DIGEST]),
        "reserve-keys" => ReserveKeys {
            request: 7, shard: quorate_types::GroupId(2), keys: vec![(1, key)],
        },
        "flush-submissions" => FlushSubmissions,
        "call-body" => CallBody { call: CallId(77), attempt: 2, offset: 5 },
        "release-keys" => ReleaseKeys { request: 7, index: INDEX },
        "submit-batches" => SubmitBatches(quorate_ledger::TaskBatch::group(submissions())),
        "crash" => Abort { task: task(), token: TOKEN, reason: "why".into(), cause: Abort::Crash },
        "timeout" => Abort {
            task: task(), token: TOKEN, reason: "why".into(), cause: Abort::Timeout,
        },
    );
    operations.extend(wrap("client", requests(), |request| Operation::Api(Box::new(request))));
    let mut results = variants!(Response;
        "client" => Api(Box::new(Reply::Done)),
        "node-up" => NodeUp(INCARNATION),
        "barrier" => Barrier(INDEX),
        "reserve-keys" => ReserveKeys(vec![(1, error())]),
        "unused-blobs" => Unused(vec![DIGEST]),
    );
    results.extend(wrap("client", replies(), |reply| Response::Api(Box::new(reply))));
    let mut failures = variants!(OperationError;
        "rejected" => Refused(error()),
        "not-leader" => NotLeader(Some(NODE)),
    );
    failures.extend(wrap("rejected", errors(), OperationError::Refused));

    let timers = variants!(Timer;
        "lease" => Lease(task(), TOKEN),
        "start" => Start(task(), TOKEN),
        "run" => Run(task(), TOKEN),
        "key" => Key(lease()),
    );
    let left_ms = all(timers).into_iter().map(|timer| (timer, 1_500)).collect();
    let disk = crate::DiskHealth { full: true, slow: false, hung: false };
    let space = Some(doctor::DiskSpace { free: 5, size: 9 });
    let mut frames = variants!(ControlFrame;
        "request" => Request { id: 1, group: None, operation: Operation::Barrier, timeout_ms: 500 },
        "response" => Response { id: 1, result: Err(OperationError::NotLeader(None)) },
        "alive" => Alive(vec![(AGENT, INCARNATION)]),
        "started" => Started(vec![(task(), TOKEN)]),
        "offer" => Offer {
            agent: AGENT, incarnation: INCARNATION, open: 2, as_of: vec![(GROUP, INDEX)],
        },
        "vitals-probe" => Vitals(VitalsFrame::Probe { sent: TIME, disk }),
        "vitals-answer" => Vitals(VitalsFrame::Answer { sent: TIME, wall: TIME, disk, space: None }),
        "vitals-answer-with-space" => Vitals(VitalsFrame::Answer { sent: TIME, wall: TIME, disk, space }),
        "revocation-have" => Revocation(RevocationFrame::Have(INDEX)),
        "revocation-list" => Revocation(RevocationFrame::List(Box::new(SignedRevocation::new(
            ValidTokens { revoked_at: INDEX, hashes: [DIGEST].into() }, NODE, &super::signer(NODE),
        )))),
        "leader-pinned" => Pin(GROUP),
        "mirror" => Mirror(MirrorFrame::Ping(TIME)),
        "lease-times" => LeaseTimes(LeaseTimes { group: GROUP, term: Term(4), left_ms }),
        "seen" => Seen(vec![Sighting { agent: AGENT, incarnation: INCARNATION, ago_ms: 20, at: TIME, is_paused: false }]),
    );
    let request =
        |operation| ControlFrame::Request { id: 1, group: Some(GROUP), operation, timeout_ms: 500 };
    frames.extend(wrap("request", operations, request));
    frames.extend(wrap("mirror", MirrorFrame::samples(), ControlFrame::Mirror));
    let response = |result| ControlFrame::Response { id: 1, result };
    frames.extend(wrap("response", results, |done| response(Ok(done))));
    frames.extend(wrap("error", failures, |error| response(Err(error))));
    check("control-frames", &frames, encode, |frame| decode(frame).expect("a frame"));
}

#[test]
fn call_frames_match_frozen_samples() {
    let (call, attempt) = (CallId(77), 2);
    let spec = Box::new(CallSpec {
        namespace: "team".into(),
        capabilities: vec!["echo".into()],
        content_type: "text/plain".into(),
        body: "hello".into(),
        deadline_ms: 2000,
        idempotent: true,
        trace: TRACE,
        parent: None,
        // The routing key stays on the caller's node.
        key: None,
        broadcast: None,
        hints: None,
        http: None,
    });
    let parent = Some(quorate_types::span::SpanId(0xb7ad));
    let traced = Box::new(CallSpec { parent, ..CallSpec::clone(&spec) });
    let http = Some(Box::new(Passthrough { head: request_head(), blob: Some((DIGEST, 2 << 20)) }));
    let request = Box::new(CallSpec { http, ..CallSpec::clone(&spec) });
    let mut frames = variants!(CallFrame;
        "start-http" => Start {
            call, attempt, agent: AGENT, incarnation: INCARNATION, timeout_ms: 500, spec: request,
        },
        "read" => Read { call, attempt, bytes: 65_536 },
        "compact-start" => CompactStart(call, attempt, AGENT, INCARNATION, 500, spec.clone()),
        "compact-start-traced" => CompactStart(call, attempt, AGENT, INCARNATION, 500, traced.clone()),
        "last-chunk" => LastChunk(call, attempt, 7, "hello".into()),
        "start-traced" => Start {
            call, attempt, agent: AGENT, incarnation: INCARNATION, timeout_ms: 500, spec: traced,
        },
        "start" => Start {
            call, attempt, agent: AGENT, incarnation: INCARNATION, timeout_ms: 500, spec,
        },
        "abandon" => Abandon { call, attempt },
        "streams" => Streams(stream_frame()),
        "swarm" => Swarm(SwarmFrame::Finished(Vec::new())),
        "relay" => Relay(RelayFrame::Return(Vec::new())),
        "response" => Update { call, attempt, update: CallUpdate::Done(0) },
    );
    let responses = variants!(CallUpdate;
        "part" => Part(7, "hello".into()),
        "head" => Head(Box::new(response_head())),
        "chunk" => Chunk("hello".into()),
        "done" => Done(5),
        "busy" => Busy,
        "too-late" => TooLate,
        "delayed" => Delayed,
        "unknown" => Unknown,
        "failed" => Failed("why".into()),
        "faulted" => Faulted { message: "why".into(), crashed: true },
    );
    frames.extend(wrap("swarm", swarm_frames(), CallFrame::Swarm));
    frames.extend(wrap("relay", relay_frames(), CallFrame::Relay));
    let frame = |update| CallFrame::Update { call, attempt, update };
    frames.extend(wrap("response", responses, frame));
    check("call-frames", &frames, encode, |frame| decode(frame).expect("a frame"));
}
