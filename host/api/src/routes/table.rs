//! The route table. The router, `GET /v1`, the OpenAPI document and the tests that walk all routes
//! derive from it.

use axum::response::IntoResponse;
use futures::TryFutureExt as _;
use quorate_types::access::Role;
use quorate_types::kv::LockKind::{Election, Lock};
use quorate_types::service::RolloutAction;
use quorate_types::swarm::Recipients;
use quorate_types::{Digest, NodeId};

use super::agents::{
    self, agent_search, attempts, calls, deployments, exchange, live_reports, passthrough,
    registration, secrets, swarms,
};
use super::cluster::{
    backup, compaction, council, doctor, events, membership, namespaces, node, rotation, tokens,
    whoami,
};
use super::kv::{self, gossip, kv_watch, leases, locks};
use super::parameters::*;
use super::plugins::{self, policies};
use super::row::route;
use super::stream::{self, stream_fallback};
use super::tasks::{
    self, journal, listing, queues, quotas, remove, remove_session, schedules, select, sessions,
    submit, task_events, task_output, task_wait, task_watch, tickets,
};
use super::{blobs, openapi};
use crate::server::admission::NewWork;
use crate::server::answer::{describe, describe_with_body};
use crate::server::middleware::{HEALTH_PATH, READY_PATH};
use crate::server::route::{Audited, Effect, Method, Param, Route, Scope, TicketUse};

const ANYONE: Option<Role> = None;
const VIEWER: Option<Role> = Some(Role::Viewer);
const WORKER: Option<Role> = Some(Role::Worker);
const OPERATOR: Option<Role> = Some(Role::Operator);
const ADMIN: Option<Role> = Some(Role::Admin);

const MESSAGE: &[Param] = &[CAPABILITY, DEADLINE_MS, CONSISTENCY];
const DELETED_PREFIX: Param = SEGMENT_PREFIX.required();
const PAGE: &[Param] = &[LIMIT, CURSOR];

/// All routes, in the order in which a new user needs them.
#[rustfmt::skip]
pub(crate) static ROUTES: &[Route] = &[
    route!(Get "/v1", VIEWER, Cluster, node::document(), "list the routes").shared(),
    route!(Get "/v1/openapi.json", VIEWER, Cluster, openapi::document(), "the OpenAPI 3.1 document")
        .shared(),

    route!(Post "/v1/tasks", WORKER, Body, submit::submit(), "submit a task, or {\"tasks\": […]}")
        .parses::<submit::SubmitBody>().params(&[TASK_WAIT_MS]).gate(NewWork::Submission).names_leader(),
    route!(Post "/v1/tasks:wait", VIEWER, Body, task_wait::wait(body),
        "SSE: each of the tasks once it has ended: {ids, wait_ms}").effect(Effect::Read).names_leader(),
    route!(Get "/v1/tasks", VIEWER, Namespace, listing::list(), "list tasks")
        .params(&[STATE, QUEUE, LABEL, TASK_CAPABILITY, ROOTS, WAITING, PAUSED, CANCELLING, TASK_KEY,
            ORDER, LIMIT, CURSOR, CONSISTENCY])
        .repeatable(&["label", "capability"]),
    route!(Get "/v1/tasks/{id}", VIEWER, Task, listing::one(), "get a task").params(&[CONSISTENCY]),
    route!(Get "/v1/tasks/{id}/why", VIEWER, Task, tasks::why(),
        "get the decisions of the balancer and the failure policy").params(&[CONSISTENCY]),
    route!(Get "/v1/tasks/{id}/progress", VIEWER, Task, tasks::progress(),
        "get the progress that the agent reported"),
    route!(Get "/v1/tasks/{id}/logs", VIEWER, Task, deployments::task_logs(),
        "the recent lines that hosted agents logged for the task, from all nodes").params(&[LIMIT, AFTER_TIME]),
    route!(Get "/v1/tasks/{id}/watch", VIEWER, Task, task_watch::watch(),
        "SSE: the current state and each change until the end"),
    route!(Get "/v1/tasks/{id}/output", VIEWER, Task, task_output::follow(),
        "SSE: the task's output as it is produced, and then its end").params(&[ATTEMPT, OFFSET]),
    route!(Post "/v1/tasks/{id}/cancel", OPERATOR, Task, select::cancel(), "cancel a task")
        .params(&[GRACE_MS]),
    route!(Post "/v1/tasks/{id}/renew", WORKER, Task, tasks::renew(body),
        "renew a task's lease: {token}").effect(Effect::Liveness),
    route!(Post "/v1/tasks/{id}/complete", WORKER, Task, tasks::complete(body),
        "complete a task: {token, result, state, events}").names_leader(),
    route!(Post "/v1/tasks/{id}/fail", WORKER, Task, tasks::fail(body),
        "report a failed attempt: {token, reason, retry}").names_leader(),
    route!(Post "/v1/tasks/{id}/defer", WORKER, Task, attempts::defer_task(body),
        "try a task again later, without using up an attempt: {token, delay_ms, reason}"),
    route!(Post "/v1/tasks/{id}/pause", WORKER, Task, attempts::pause(body),
        "pause a run that cannot go on: {token, reason, until_retry}"),
    route!(Post "/v1/tasks:cancelling", WORKER, Body, attempts::cancelling(body),
        "find the tasks that are being cancelled: {ids}").effect(Effect::Read),
    route!(Post "/v1/tasks/{id}/progress", WORKER, Task, attempts::progress(body),
        "report a task's progress: {token, done_ppm, note}").effect(Effect::Liveness),
    route!(Post "/v1/tasks/{id}/output", WORKER, Task, attempts::task_output(body),
        "stream the start of a task's result: {token, offset, chunk}").effect(Effect::Liveness),
    route!(Post "/v1/tasks:report", WORKER, Body, live_reports::report_many(body),
        "send the renewals, events, output and progress of several tasks: {reports}")
        .effect(Effect::Liveness),
    route!(Post "/v1/tasks/{id}/retry", OPERATOR, Task, select::retry(),
        "queue a dead-lettered, cancelled or retrying task again").params(&[FROM_STEP]),
    route!(Put "/v1/tasks/{id}/steps/{name}", OPERATOR, Task, select::supply_result(body),
        "retry a task with this result for a step that it has tried: {value}"),
    route!(Delete "/v1/tasks/{id}", OPERATOR, Task, remove::one(),
        "remove a finished task and all its descendants").params(&[TREE]),
    route!(Delete "/v1/tasks/{id}/tree", OPERATOR, Task, remove::tree(),
        "remove a finished task and all its descendants, and count them"),
    route!(Post "/v1/tasks:retry", OPERATOR, Namespace, select::retry_matching(),
        "retry the matching tasks, by default all dead letters")
        .params(&[STATE, QUEUE, LABEL, TASK_CAPABILITY, PAUSED]).repeatable(&["label", "capability"]),
    route!(Post "/v1/tasks:remove", OPERATOR, Namespace, remove::matching(),
        "remove the matching finished tasks and their descendants")
        .params(&[STATE, QUEUE, LABEL, TASK_CAPABILITY, ALL, TREE])
        .repeatable(&["label", "capability"]),
    route!(Post "/v1/tasks:cancel", OPERATOR, Namespace, select::cancel_matching(),
        "cancel the matching unfinished tasks")
        .params(&[STATE, QUEUE, LABEL, TASK_CAPABILITY, ALL, GRACE_MS])
        .repeatable(&["label", "capability"]),

    route!(Post "/v1/tasks/{id}/journal", WORKER, Task, journal::write(body),
        "record steps, spawn children and suspend: {token, after, entries, events, handled, suspend}"),
    route!(Post "/v1/tasks:journal", WORKER, Body, journal::write_many(body),
        "write to several journals: {writes}"),
    route!(Get "/v1/tasks/{id}/journal", VIEWER, Task, journal::read(),
        "get a page of a task's journal").params(&[AFTER_SEQ, CONSISTENCY]),
    route!(Put "/v1/tasks/{id}/signals/{name}", WORKER, Task, journal::signal(body),
        "send a signal to a task: {value}"),
    route!(Get "/v1/tasks/{id}/tree", VIEWER, Task, journal::tree(),
        "get a task and its descendants").params(&[TREE_LIMIT, CONSISTENCY]),
    route!(Post "/v1/tasks:skip-time", ADMIN, Namespace, select::skip_time(),
        "for tests: move an idle namespace's timers forward").params(&[SKIP_MS]),
    route!(Post "/v1/tasks:graph", WORKER, Body, submit::graph(body),
        "submit tasks that run after each other: {tasks: [{name, after, task}]}")
        .gate(NewWork::Submission),

    route!(Get "/v1/tasks/{id}/events", VIEWER, Task, task_events::of_task(),
        "SSE: the events that the task emits, and then its end").params(&[AFTER_OFFSET, FOLLOW]),
    route!(Post "/v1/tasks/{id}/events", WORKER, Task, task_events::publish(body),
        "show events to readers before they are stored: {token, events, drops}")
        .effect(Effect::Liveness),
    route!(Get "/v1/tasks/{id}/state", VIEWER, Task, sessions::turn_state(),
        "get the state that a leased turn sees").params(&[LEASE_TOKEN, STATE_KEY, LAST_ITEMS, CURSOR]),
    route!(Post "/v1/sessions/{capability}/{name}/turns", WORKER, Namespace, submit::turn(body),
        "send a message to a session, with the fields of a task")
        .gate(NewWork::Submission).names_leader().ticket(TicketUse::Send),
    route!(Get "/v1/sessions", VIEWER, Namespace, sessions::list(), "list sessions")
        .params(&[SESSION_CAPABILITY, SESSION_SEARCH, LIMIT, CURSOR, CONSISTENCY]),
    route!(Get "/v1/sessions/{capability}/{name}", VIEWER, Namespace, sessions::one(),
        "get a session and its turns").params(&[CONSISTENCY]),
    route!(Get "/v1/sessions/{capability}/{name}/state", VIEWER, Namespace, sessions::state(),
        "get a session's state").params(&[STATE_KEY, LAST_ITEMS, CURSOR, CONSISTENCY]),
    route!(Get "/v1/sessions/{capability}/{name}/events", VIEWER, Namespace, task_events::of_session(),
        "SSE: the events of a session's turns")
        .params(&[AFTER_OFFSET, FOLLOW, LAST_TURNS, QUEUED]).ticket(TicketUse::Events),
    route!(Post "/v1/sessions/{capability}/{name}/signal", WORKER, Namespace, sessions::signal(body),
        "send a signal to the turn that awaits it: {name, value, turn}").ticket(TicketUse::Signal),
    route!(Post "/v1/sessions/{capability}/{name}/stop", WORKER, Namespace, sessions::stop(body),
        "stop a turn, by default the current one: {turn}").ticket(TicketUse::Stop),
    route!(Post "/v1/sessions/{capability}/{name}/tickets", WORKER, Namespace, tickets::issue(body),
        "get a ticket for a browser: {ttl_ms, allow, signals}").effect(Effect::Read),
    route!(Post "/v1/sessions/{capability}/{name}/settings", WORKER, Namespace, sessions::configure(body),
        "change a session's settings: {idle_ms, events_ms}").audited(Audited::Always),
    route!(Delete "/v1/sessions/{capability}/{name}", OPERATOR, Namespace, remove_session::remove(),
        "delete a session with its state, events, turns and their descendants").params(&[CANCEL_TURNS]),

    route!(Get "/v1/queues", VIEWER, Namespace, queues::list(),
        "list the queues with their depth and oldest age").params(&[LIMIT, CURSOR, CONSISTENCY]),
    route!(Get "/v1/queues/{name}", VIEWER, Namespace, queues::one(), "get a queue")
        .params(&[CONSISTENCY]),
    route!(Post "/v1/queues/{name}/pause", OPERATOR, Namespace, queues::pause(true),
        "stop leasing a queue's tasks"),
    route!(Post "/v1/queues/{name}/resume", OPERATOR, Namespace, queues::pause(false),
        "resume a paused queue"),
    route!(Put "/v1/quotas/{name}", OPERATOR, Namespace, quotas::set(body),
        "set a quota: {queue or key, running, waiting, rate, burst, ordered, weight}"),
    route!(Get "/v1/quotas", VIEWER, Namespace, quotas::list(),
        "list the quotas with their usage").params(&[CONSISTENCY]),
    route!(Get "/v1/quotas/{name}", VIEWER, Namespace, quotas::one(), "get a quota")
        .params(&[CONSISTENCY]),
    route!(Delete "/v1/quotas/{name}", OPERATOR, Namespace, quotas::remove(),
        "remove a quota, if it exists"),
    route!(Post "/v1/schedules", OPERATOR, Body, schedules::add(body),
        "add a schedule: {name, cron, time_zone, overlap, task}"),
    route!(Get "/v1/schedules", VIEWER, Namespace, schedules::list(), "list schedules")
        .params(&[LIMIT, CURSOR, CONSISTENCY]),
    route!(Get "/v1/schedules/{name}", VIEWER, Namespace, schedules::one(), "get a schedule")
        .params(&[CONSISTENCY]),
    route!(Put "/v1/schedules/{name}", OPERATOR, Body, schedules::replace(body),
        "replace a schedule's definition: {name, cron, time_zone, overlap, task}"),
    route!(Post "/v1/schedules/{name}/pause", OPERATOR, Namespace, schedules::pause(true),
        "pause a schedule"),
    route!(Post "/v1/schedules/{name}/resume", OPERATOR, Namespace, schedules::pause(false),
        "resume a paused schedule"),
    route!(Delete "/v1/schedules/{name}", OPERATOR, Namespace, schedules::remove(),
        "remove a schedule"),

    route!(Post "/v1/agents", WORKER, Body, registration::register(body),
        "register an external worker: {name, capabilities, slots, labels, weight, calls, queues, …}"),
    route!(Get "/v1/agents", VIEWER, Filter, agent_search::list(),
        "list agents and their status, by default in all namespaces")
        .params(&[CAPABILITY, CALLABLE, LIMIT, CURSOR, CONSISTENCY])
        .repeatable(&["capability"]),
    route!(Get "/v1/agents/{id}", VIEWER, Agent, agent_search::one(), "get an agent and its status")
        .params(&[CONSISTENCY]),
    route!(Delete "/v1/agents/{id}", WORKER, Agent, agents::deregister(), "deregister an agent")
        .params(&[INCARNATION]),
    route!(Post "/v1/agents/{id}/heartbeat", WORKER, Agent, agents::heartbeat(body),
        "send a heartbeat, which renews all the agent's leases: {incarnation, reading}")
        .effect(Effect::Liveness),
    route!(Post "/v1/agents/{id}/metrics", WORKER, Agent, agents::metrics(body),
        "replace the metrics that policies see: {incarnation, metrics}").effect(Effect::Liveness),
    route!(Post "/v1/agents/{id}/leases", WORKER, Agent, agents::take(body),
        "long-poll for tasks and calls: {incarnation, max, wait_ms, holding}")
        .effect(Effect::Liveness).rechecks_token(),
    route!(Post "/v1/agents/{id}/exchange", WORKER, Agent, exchange::exchange(body),
        "report, then poll: {incarnation, results, replies, writes, max, wait_ms, holding, running}")
        .effect(Effect::Liveness).names_leader().rechecks_token(),
    route!(Post "/v1/agents/{id}/promote", OPERATOR, Agent, agents::promote(),
        "make a standby the primary, and fence the previous one"),

    route!(Post "/v1/call/{capability}", WORKER, Namespace, calls::call(),
        "call an agent with the body")
        .params(&[CAPABILITY, DEADLINE_MS, IDEMPOTENT, STREAM, ROUTING_KEY, CALL_LABEL, COST, WAIT])
        .repeatable(&["capability", "label"]).bytes().effect(Effect::Call).for_calls(),

    route!(Put "/v1/secrets/{name}", OPERATOR, Namespace, secrets::set(),
        "store the body as a secret, which deployments get as an environment variable").bytes(),
    route!(Get "/v1/secrets", VIEWER, Namespace, secrets::list(),
        "list secrets, without their values").params(&[CONSISTENCY]),
    route!(Delete "/v1/secrets/{name}", OPERATOR, Namespace, secrets::remove(),
        "remove a secret that no deployment names"),

    route!(Get "/v1/deployments", VIEWER, Filter, deployments::list(),
        "list deployments and their state, by default in all namespaces").params(&[CONSISTENCY]),
    route!(Put "/v1/deployments/{name}", OPERATOR, Namespace, deployments::deploy(),
        "deploy {plugin: \"NAME@VERSION\"} or {digest}, with {replicas, on, slots, grants, http, …}")
        .parses::<deployments::DeployBody>(),
    route!(Get "/v1/deployments/{name}", VIEWER, Namespace, deployments::one(),
        "get a deployment, its replicas, and why it waits").params(&[CONSISTENCY]),
    route!(Post "/v1/deployments/{name}/check", OPERATOR, Namespace, deployments::check(),
        "check the body of a deploy, and get the component's name; changes nothing")
        .parses::<deployments::DeployBody>().effect(Effect::Read),
    route!(Post "/v1/deployments/{name}/scale", OPERATOR, Namespace, deployments::scale(body),
        "set the number of replicas: {replicas}, a number or \"every-node\""),
    route!(Post "/v1/deployments/{name}/rollback", OPERATOR, Namespace, deployments::roll_back(),
        "restore the previous component, and keep the settings"),
    route!(Delete "/v1/deployments/{name}", OPERATOR, Namespace, deployments::undeploy(),
        "stop a deployment's replicas and then remove it"),
    route!(Get "/v1/deployments/{name}/logs", VIEWER, Namespace, deployments::logs(),
        "the recent log lines of a deployment's replicas, from all nodes").params(&[LIMIT, AFTER_TIME]),
    route!(Get "/v1/agents/{id}/logs", VIEWER, Agent, deployments::agent_logs(),
        "the recent log lines of a hosted agent, from all nodes").params(&[LIMIT, AFTER_TIME]),
    route!(Post "/v1/calls/{id}/reply", WORKER, Call, exchange::reply(body),
        "reply to a call from a poll: {result} or {error, retry}").params(&[OFFSET]).effect(Effect::Reply),
    route!(Post "/v1/calls/{id}/output", WORKER, Call, attempts::call_output(body),
        "stream a part of the reply to a call: {offset, chunk}").effect(Effect::Reply),
    route!(Post "/v1/calls/{id}/response", WORKER, Call, attempts::response(body),
        "send a part of the response to an HTTP request: {head, offset, chunk, end}").effect(Effect::Reply),
    route!(Get "/v1/calls/{id}/body", WORKER, Call, passthrough::read_body(), "read a large request's body"),
    route!(Post "/v1/calls/{id}/defer", WORKER, Call, attempts::defer_call(body),
        "try a call again later: {delay_ms, reason}").effect(Effect::Reply),

    route!(Post "/v1/agents/{id}/call", WORKER, Namespace, swarms::call(Recipients::Agent),
        "call one agent, by id or name, with the body").params(MESSAGE).bytes().effect(Effect::Call),

    route!(Get "/v1/swarms", VIEWER, Filter, swarms::list(),
        "list swarms, by default in all namespaces").params(&[CONSISTENCY]),
    route!(Get "/v1/swarms/{name}", VIEWER, Namespace, swarms::members(),
        "get a swarm's members and leader").params(&[CONSISTENCY]),
    route!(Get "/v1/swarms/{name}/members", VIEWER, Namespace, swarms::members(),
        "the same as GET /v1/swarms/{name}").params(&[CONSISTENCY]),
    route!(Post "/v1/swarms/{name}/join", WORKER, Namespace, swarms::change(body, true),
        "add agents, by id or name: {agent} or {agents}"),
    route!(Post "/v1/swarms/{name}/leave", WORKER, Namespace, swarms::change(body, false),
        "remove agents, by id or name: {agent} or {agents}"),
    route!(Post "/v1/swarms/{name}/broadcast", WORKER, Namespace, swarms::broadcast(),
        "deliver the body to every live member; gather their replies with replies=true or first=N")
        .params(&[REPLIES, FIRST, CAPABILITY, DEADLINE_MS, CONSISTENCY])
        .bytes().effect(Effect::Call),
    route!(Get "/v1/swarms/{name}/leader", VIEWER, Namespace, swarms::leader(),
        "get the leader and its fencing token; SSE with watch=true").params(&[WATCH, CONSISTENCY]),
    route!(Post "/v1/swarms/{name}/call", WORKER, Namespace, swarms::call(Recipients::Leader),
        "call the swarm's leader with the body").params(MESSAGE).bytes().effect(Effect::Call),

    route!(Put "/v1/blobs", WORKER, Filter, blobs::put(), "store the body and return its sha256")
        .bytes().preconditions(),
    route!(Post "/v1/blobs", WORKER, Filter, blobs::put(), "the same as PUT")
        .bytes().preconditions(),
    route!(Get "/v1/blobs/{sha256}", VIEWER, Cluster, blobs::get(),
        "get a blob (HEAD: its existence and length)").shared().preconditions()
        .variable::<Digest>(),

    route!(Get "/v1/members", VIEWER, Cluster, membership::members(),
        "list nodes, as seen by this node").shared(),
    route!(Get "/v1/cluster", VIEWER, Cluster, membership::cluster(),
        "groups of every reachable node: leader, applied_index, state_digest").shared(),
    route!(Get "/v1/cluster/diagnosis", VIEWER, Cluster, doctor::diagnosis(),
        "the cluster's problems, each with its cause and repair").params(&[doctor::QUICK]),
    route!(Get "/v1/cluster/blobs", VIEWER, Cluster, doctor::blobs(),
        "the number of blobs that each reachable server lacks"),
    route!(Get "/v1/cluster/events", VIEWER, Cluster, events::cluster(),
        "SSE: failures, partitions, breakers and promotions, as seen by this node")
        .params(&[AFTER_CLUSTER_EVENT]),
    route!(Get "/v1/cluster/backup", ADMIN, Cluster, backup::backup(),
        "download a backup for `quorate cluster restore`; blobs=false omits blobs")
        .params(&[BLOBS]).for_backups(),
    route!(Put "/v1/cluster/backup/last", ADMIN, Cluster, backup::record(body),
        "record that a complete backup is stored: {taken}").for_backups(),
    route!(Post "/v1/cluster/compact", ADMIN, Cluster, compaction::compact(),
        "erase deleted data from every node; check `complete` in the response"),
    route!(Post "/v1/cluster/members", ADMIN, Cluster, membership::add(body),
        "add a node, or update its address: {id, name, peer, address, role, unrestricted}"),
    route!(Delete "/v1/cluster/members/{id}", ADMIN, Cluster, membership::remove(),
        "remove a node that votes in no group").params(&[ACCEPT_DATA_LOSS])
        .variable::<NodeId>(),
    route!(Post "/v1/cluster/members/{id}/drain", OPERATOR, Cluster, membership::drain(true),
        "move leadership and work away from a node, and wait until they have moved")
        .variable::<NodeId>(),
    route!(Delete "/v1/cluster/members/{id}/drain", OPERATOR, Cluster, membership::drain(false),
        "let a drained node lead and work again")
        .variable::<NodeId>(),
    route!(Put "/v1/cluster/members/{id}/restriction", ADMIN, Cluster, membership::restrict(body),
        "limit a worker node to the role worker: optional {namespaces, labels, hosts}")
        .variable::<NodeId>(),
    route!(Post "/v1/cluster/invitations", ADMIN, Cluster, tokens::invite(body),
        "issue a join token: {role, uses, ttl_ms}"),
    route!(Get "/v1/cluster/invitations", ADMIN, Cluster, tokens::invitations(), "list invitations")
        .params(&[CONSISTENCY]),
    route!(Delete "/v1/cluster/invitations/{id}", ADMIN, Cluster, tokens::revoke_invitation(),
        "revoke an invitation"),
    route!(Get "/v1/cluster/secret", VIEWER, Cluster, rotation::status(),
        "show the rotation of the cluster secret, each node's progress, and the root certificates"),
    route!(Post "/v1/cluster/secret", ADMIN, Cluster, rotation::start(body),
        "start a rotation of the cluster secret: {secret}"),
    route!(Put "/v1/cluster/secret/phase", ADMIN, Cluster, rotation::enter(body),
        "move the rotation to its next phase, or abort it: {new, phase}"),
    route!(Put "/v1/cluster/voters", ADMIN, Cluster, membership::voters(body),
        "set a group's voters by joint consensus: {group, voters}"),
    route!(Post "/v1/cluster/leader", OPERATOR, Cluster, membership::leader(body),
        "transfer a group's leadership: {group, to}"),
    route!(Post "/v1/cluster/feature-level", ADMIN, Cluster, membership::level(body),
        "raise the feature level to {to}, or to the highest that all members support"),

    route!(Get "/v1/namespaces", VIEWER, Cluster, namespaces::list(),
        "list the namespaces that are in use").params(&[LIMIT, CURSOR, CONSISTENCY]).shared(),
    route!(Get "/v1/whoami", VIEWER, Cluster, whoami::whoami(),
        "get the name, role and namespaces of the request's token").shared().for_calls(),
    route!(Post "/v1/tokens", ADMIN, Cluster, tokens::create(body),
        "issue an API token: {name, role or call_only, namespaces, ttl_ms} or {name, backup_only or metrics_only, ttl_ms}"),
    route!(Get "/v1/tokens", ADMIN, Cluster, tokens::list(), "list API tokens").params(&[CONSISTENCY]),
    route!(Delete "/v1/tokens/{name}", ADMIN, Cluster, tokens::revoke(),
        "revoke an API token, and end its streams"),

    // A token that is limited to namespaces reaches the slots that are scoped to one of them.
    route!(Get "/v1/policies", VIEWER, Cluster, policies::list(), "list slots and their policies")
        .params(&[CONSISTENCY]).shared(),
    route!(Get "/v1/policies/{slot}", VIEWER, Cluster, policies::one(),
        "get a slot's policies with their configurations").params(&[CONSISTENCY]).shared(),
    route!(Post "/v1/policies/{slot}", OPERATOR, Cluster, policies::apply(),
        "apply {builtin}, {plugin} or {digest, name}, by {plan}; or the body as a component, by the query")
        .params(&[POLICY_NAME, FORCE, ALLOW_SLOW, PLAN, RULES, CONFIG.payload()])
        .parses::<policies::ApplyRequest>().bytes().shared(),
    route!(Delete "/v1/policies/{slot}", OPERATOR, Cluster, policies::remove(),
        "remove a scoped slot, so that the next wider one serves its work").shared(),
    route!(Post "/v1/policies/{slot}/promote", OPERATOR, Cluster, policies::control(RolloutAction::Promote),
        "promote the canary version now").params(&[EPOCH]).shared(),
    route!(Post "/v1/policies/{slot}/keep", OPERATOR, Cluster, policies::control(RolloutAction::Keep),
        "end the soak period and keep the version").params(&[EPOCH]).shared(),
    route!(Post "/v1/policies/{slot}/rollback", OPERATOR, Cluster, policies::control(RolloutAction::RollBack),
        "abort the canary, or restore the previous policy").params(&[EPOCH]).shared(),
    route!(Get "/v1/policies/{slot}/trial", VIEWER, Cluster, policies::canary(),
        "cluster-wide statistics per policy version").shared(),
    route!(Get "/v1/policies/{slot}/decisions", VIEWER, Cluster, policies::decisions(),
        "this node's recent decisions and their inputs").params(&[RECENT]).shared(),
    route!(Get "/v1/policies/{slot}/logs", VIEWER, Cluster, policies::logs(),
        "the recent traps and other failures of a slot's policies, from all nodes").params(&[LIMIT, AFTER_TIME])
        .shared(),

    route!(Get "/v1/plugins", VIEWER, Cluster, plugins::registry(),
        "list trusted publishers and registered plugins").params(&[CONSISTENCY]),
    route!(Post "/v1/plugins", OPERATOR, Cluster, plugins::change(body),
        "as admin {trust: {key, name, grants}} or {distrust: KEY}; \
         {add: {name, version, publisher, digest, size}} or {remove: [NAME, VERSION]}"),
    route!(Get "/v1/plugins/builtin", VIEWER, Cluster, plugins::builtin(),
        "this node's built-in plugins, and the digests of their earlier builds").shared(),
    route!(Get "/v1/audit", VIEWER, Cluster, plugins::audit(),
        "list changes and denials, newest first").params(&[RECENT, ACTORS, CONSISTENCY]),

    route!(Post "/v1/decisions", OPERATOR, Cluster, council::decide(body),
        "propose to the council: {topic, value, key}").without_quorum(),
    route!(Get "/v1/decisions", VIEWER, Cluster, council::list(),
        "list council decisions after a height").params(&[AFTER_HEIGHT, TOPIC, DECISIONS_LIMIT, WAIT_MS]),
    route!(Get "/v1/decisions/{height}", VIEWER, Cluster, council::proof(),
        "get a decision and its certificate, as CBOR for `quorate bft verify`")
        .variable::<u64>(),
    route!(Get "/v1/decisions:watch", VIEWER, Cluster, council::watch(),
        "SSE: council decisions after a height").params(&[AFTER_HEIGHT, TOPIC]),
    route!(Get "/v1/council", VIEWER, Cluster, council::status(),
        "council status: members, height and detected Byzantine members"),
    route!(Get "/v1/council/chain", VIEWER, Cluster, council::chain(),
        "the decisions that reconfigured the council, as CBOR"),
    route!(Post "/v1/council/members", ADMIN, Cluster, council::reconfigure(body),
        "reconfigure the council: {amendment}, as signed by `quorate bft member`").without_quorum(),

    route!(Get "/v1/events", VIEWER, Filter, events::logged(),
        "SSE: changes to tasks, agents and policies, by default in all namespaces")
        .params(&[AFTER_EVENT]),

    route!(Get "/v1/kv/{*key}", VIEWER, Namespace, kv::one(), "get a key")
        .params(&[CONSISTENCY]).preconditions(),
    route!(Put "/v1/kv/{*key}", WORKER, Namespace, kv::put(),
        "store the body, optionally on a condition")
        .params(&[LEASE, ABSENT, PRESENT, VERSION, MODIFIED, SEQUENCE]).bytes().preconditions()
        .gate(NewWork::KeyWrite),
    route!(Delete "/v1/kv/{*key}", WORKER, Namespace, kv::delete(),
        "delete a key, optionally on a condition")
        .params(&[ABSENT, PRESENT, VERSION, MODIFIED, SEQUENCE]).preconditions()
        .audited(Audited::KeyDeletes),
    route!(Get "/v1/kv", VIEWER, Namespace, kv::range(),
        "list keys; a page is one snapshot if the prefix has a whole first segment, as in `app/`")
        .params(&[PREFIX, LIMIT, CURSOR, CONSISTENCY]),
    route!(Delete "/v1/kv", WORKER, Namespace, kv::delete_range(),
        "delete the keys under a prefix that has a whole first segment")
        .params(&[DELETED_PREFIX]).audited(Audited::KeyDeletes),
    route!(Post "/v1/kv:txn", WORKER, Namespace, kv::txn(body),
        "{compare, then, else}: atomic, within one first segment").gate(NewWork::KeyWrite)
        .params(&[SEQUENCE]).audited(Audited::KeyDeletes),
    route!(Post "/v1/kv:batch", WORKER, Namespace, kv::batch(body),
        "{ops}: independent operations, each with its own result").gate(NewWork::KeyWrite)
        .params(&[SEQUENCE]).audited(Audited::KeyDeletes),
    route!(Get "/v1/kv:watch", VIEWER, Namespace, kv_watch::watch(),
        "SSE: changes to a key or prefix").params(&[KEY, SEGMENT_PREFIX, AFTER_REVISION]),

    route!(Get "/v1/gossip/{*key}", VIEWER, Namespace, gossip::one(),
        "get a gossip key from this node: {values, clock}"),
    route!(Put "/v1/gossip/{*key}", WORKER, Namespace, gossip::put(),
        "store the body in place of the node's values, or those read with clock; needs no quorum")
        .params(&[CLOCK, LWW, TTL_MS]).bytes().without_quorum(),
    route!(Delete "/v1/gossip/{*key}", WORKER, Namespace, gossip::delete(),
        "delete the values read with clock, by default all that this node holds").params(&[CLOCK])
        .audited(Audited::KeyDeletes).without_quorum(),
    route!(Get "/v1/gossip", VIEWER, Namespace, gossip::list(), "list this node's gossip keys")
        .params(&[PREFIX, LIMIT, CURSOR]),
    route!(Post "/v1/gossip:batch", WORKER, Namespace, gossip::batch(body),
        "{writes: [{key, value or delete, clock, lww, ttl_ms}]}, each with its own result")
        .audited(Audited::KeyDeletes).without_quorum(),
    route!(Get "/v1/gossip:watch", VIEWER, Namespace, gossip::watch(),
        "SSE: changes to the gossip keys under a prefix").params(&[PREFIX, INITIAL]),

    route!(Post "/v1/leases", WORKER, Namespace, leases::grant(body),
        "grant a lease: {segment, ttl_ms}"),
    route!(Get "/v1/leases", VIEWER, Namespace, leases::list(), "list leases")
        .params(&[LIMIT, LEASE_CURSOR]),
    route!(Get "/v1/leases/{id}", VIEWER, Lease, leases::one(), "get a lease"),
    route!(Post "/v1/leases/{id}/keep", WORKER, Lease, leases::keep_alive(),
        "send a keepalive; returns the renewed term").effect(Effect::Liveness),
    route!(Delete "/v1/leases/{id}", WORKER, Lease, leases::revoke(),
        "revoke a lease, with its keys and locks").audited(Audited::Never),

    route!(Get "/v1/locks", VIEWER, Namespace, locks::list(Lock), "list locks").params(PAGE),
    route!(Post "/v1/locks/{*name}", WORKER, Namespace, locks::acquire(body, Lock),
        "acquire: {lease, wait_ms}; returns a fencing token").params(&[KEEP_PLACE]),
    route!(Get "/v1/locks/{*name}", VIEWER, Namespace, locks::show(Lock),
        "get the holder and waiters; SSE with watch=true").params(&[WATCH, AFTER_REVISION]),
    route!(Delete "/v1/locks/{*name}", WORKER, Namespace, locks::release(Lock),
        "release the lock or leave its queue").params(&[HOLDER]).audited(Audited::Never),

    route!(Get "/v1/elections", VIEWER, Namespace, locks::list(Election),
        "list elections").params(PAGE),
    route!(Post "/v1/elections/{*name}", WORKER, Namespace, locks::acquire(body, Election),
        "campaign: {lease, wait_ms, value}").params(&[KEEP_PLACE]),
    route!(Put "/v1/elections/{*name}", WORKER, Namespace, locks::proclaim(body),
        "update the leader's value: {lease, value}"),
    route!(Get "/v1/elections/{*name}", VIEWER, Namespace, locks::show(Election),
        "get the leader and waiters; SSE with watch=true").params(&[WATCH, AFTER_REVISION]),
    route!(Delete "/v1/elections/{*name}", WORKER, Namespace, locks::release(Election), "resign")
        .params(&[HOLDER]).audited(Audited::Never),

    route!(Get "/v1/stream", VIEWER, Cluster, stream::stream(),
        "Upgrade: quorate/1, the native stream of CBOR frames; each frame names its namespace")
        .shared().params(&[FOR_WORKER]),
    // As after an upgrade, the frame has its own role, namespace and request id.
    route!(Post "/v1/stream", VIEWER, Cluster, stream_fallback::frame(),
        "one frame of the native stream, for a proxy that passes no upgrade on")
        .shared().params(&[FOR_WORKER]).bytes().effect(Effect::Read).rechecks_token(),
    route!(Get HEALTH_PATH, ANYONE, Cluster, node::healthz(),
        "liveness check (needs no token)").lenient(),
    route!(Get READY_PATH, ANYONE, Cluster, node::readyz(),
        "readiness check: a leader is reachable and the node has caught up (503 says why not)")
        .lenient(),
    route!(Get "/metrics", VIEWER, Cluster, node::metrics(),
        "Prometheus text format 0.0.4").params(&[node::SCOPE]).lenient().for_metrics(),
];
