//! The route table. The router, `GET /v1` and the tests that walk all routes derive from it.

use quorate_types::access::Role;
use quorate_types::kv::LockKind::{Election, Lock};
use quorate_types::service::RolloutAction;
use quorate_types::stream_protocol::ClientFrame;
use quorate_types::swarm::Recipients;
use serde::Serialize;

use super::swarms;

use super::agent_search;
use super::deployments;

use super::gossip;
use super::{
    agents, backup, blobs, calls, council, dead_letters, events, exchange, kv, kv_watch, leases,
    locks, membership, node, plugins, policies, stream, submit, task_watch, tasks, tokens,
};
use crate::server::middleware::{HEALTH_PATH, READY_PATH};
use crate::server::route::{Effect, Method, Route, Scope};

/// Starts a row: `route!(METHOD PATH, ROLE, SCOPE, HANDLER(MORE_ARGUMENTS), DESCRIPTION)`.
macro_rules! route {
    ($method:ident $path:expr, $role:ident, $scope:ident, $module:ident::$handler:ident($($more:expr),*), $what:expr) => {
        Route::new(
            Method::$method,
            $path,
            $role,
            Scope::$scope,
            |input| Box::pin($module::$handler(input, $($more),*)),
            $what,
        )
    };
}

const ANYONE: Option<Role> = None;
const VIEWER: Option<Role> = Some(Role::Viewer);
const WORKER: Option<Role> = Some(Role::Worker);
const OPERATOR: Option<Role> = Some(Role::Operator);
const ADMIN: Option<Role> = Some(Role::Admin);

const CONSISTENCY: &[&str] = &["consistency"];
const MESSAGE: &[&str] = &["capability", "deadline_ms", "consistency"];
const PAGE: &[&str] = &["limit", "cursor"];

/// All routes, in the order in which a new user needs them.
#[rustfmt::skip]
pub(crate) static ROUTES: &[Route] = &[
    route!(Get "/v1", VIEWER, Cluster, node::document(), "this document").shared(),

    route!(Post "/v1/tasks", WORKER, Body, submit::submit(), "submit a task, or {\"tasks\": […]}")
        .json(),
    route!(Get "/v1/tasks", VIEWER, Namespace, tasks::list(), "list tasks")
        .params(&["state", "queue", "limit", "cursor", "consistency"]),
    route!(Get "/v1/tasks/{id}", VIEWER, Task, tasks::one(), "get a task").params(CONSISTENCY),
    route!(Get "/v1/tasks/{id}/why", VIEWER, Task, tasks::why(),
        "get the decisions of the balancer and the failure policy").params(CONSISTENCY),
    route!(Get "/v1/tasks/{id}/progress", VIEWER, Task, tasks::progress(),
        "get the progress that the agent reported"),
    route!(Get "/v1/tasks/{id}/watch", VIEWER, Task, task_watch::watch(),
        "SSE: the current state and each change until the end"),
    route!(Post "/v1/tasks/{id}/cancel", OPERATOR, Task, tasks::cancel(), "cancel a task"),
    route!(Post "/v1/tasks/{id}/renew", WORKER, Task, tasks::renew(),
        "renew a task's lease: {token}").json().effect(Effect::Liveness),
    route!(Post "/v1/tasks/{id}/complete", WORKER, Task, tasks::complete(),
        "complete a task: {token, result}").json(),
    route!(Post "/v1/tasks/{id}/fail", WORKER, Task, tasks::fail(),
        "report a failed attempt: {token, reason, retry}").json(),
    route!(Post "/v1/tasks/{id}/retry", OPERATOR, Task, dead_letters::retry(),
        "queue a dead-lettered, cancelled or retrying task again"),
    route!(Delete "/v1/tasks/{id}", OPERATOR, Task, dead_letters::remove(),
        "remove a finished task"),
    route!(Post "/v1/tasks:retry", OPERATOR, Namespace, dead_letters::retry_matching(),
        "retry the matching tasks, by default all dead letters").params(&["state", "queue"]),
    route!(Post "/v1/tasks:remove", OPERATOR, Namespace, dead_letters::remove_matching(),
        "remove the matching finished tasks").params(&["state", "queue", "all"]),

    route!(Post "/v1/agents", WORKER, Body, agents::register(),
        "register an external worker: {name, capabilities, slots, standby_for, calls, queues, swarms}").json(),
    route!(Get "/v1/agents", VIEWER, Filter, agent_search::list(),
        "list agents and their status, by default in all namespaces")
        .params(&["capability", "callable", "limit", "cursor", "consistency"])
        .repeatable(&["capability"]),
    route!(Get "/v1/agents/{id}", VIEWER, Agent, agents::one(), "get an agent and its status")
        .params(CONSISTENCY),
    route!(Delete "/v1/agents/{id}", WORKER, Agent, agents::deregister(), "deregister an agent")
        .params(&["incarnation"]),
    route!(Post "/v1/agents/{id}/heartbeat", WORKER, Agent, agents::heartbeat(),
        "send a heartbeat, which renews all the agent's leases: {incarnation, reading}")
        .json().effect(Effect::Liveness),
    route!(Post "/v1/agents/{id}/leases", WORKER, Agent, agents::take(),
        "long-poll for tasks and calls: {incarnation, max, wait_ms, holding}")
        .json().effect(Effect::Liveness),
    route!(Post "/v1/agents/{id}/exchange", WORKER, Agent, exchange::exchange(),
        "report, then poll: {incarnation, results, replies, max, wait_ms, holding, running}")
        .json().effect(Effect::Liveness),
    route!(Post "/v1/agents/{id}/promote", OPERATOR, Agent, agents::promote(),
        "make a standby the primary, and fence the previous one"),

    route!(Post "/v1/call/{capability}", WORKER, Namespace, calls::call(),
        "call an agent with the body")
        .params(&["capability", "deadline_ms", "idempotent", "stream", "key", "wait"])
        .repeatable(&["capability"]).bytes().effect(Effect::Call),

    route!(Get "/v1/deployments", VIEWER, Filter, deployments::list(),
        "list deployments and their state, by default in all namespaces").params(CONSISTENCY),
    route!(Put "/v1/deployments/{name}", OPERATOR, Namespace, deployments::deploy(),
        "deploy {plugin: \"NAME@VERSION\"} or {digest}, with {replicas, on, slots, grants, http, …}")
        .json(),
    route!(Get "/v1/deployments/{name}", VIEWER, Namespace, deployments::one(),
        "get a deployment, its replicas, and why it waits").params(CONSISTENCY),
    route!(Post "/v1/deployments/{name}/scale", OPERATOR, Namespace, deployments::scale(),
        "set the number of replicas: {replicas}, a number or \"every-node\"").json(),
    route!(Delete "/v1/deployments/{name}", OPERATOR, Namespace, deployments::undeploy(),
        "stop a deployment's replicas and then remove it"),
    route!(Get "/v1/deployments/{name}/logs", VIEWER, Namespace, deployments::logs(),
        "the recent log lines of a deployment's replicas, from all nodes").params(&["limit", "after"]),
    route!(Get "/v1/agents/{id}/logs", VIEWER, Agent, deployments::agent_logs(),
        "the recent log lines of a hosted agent, from all nodes").params(&["limit", "after"]),
    route!(Post "/v1/calls/{id}/reply", WORKER, Call, exchange::reply(),
        "reply to a call from a poll: {result} or {error, retry}").json().effect(Effect::Reply),

    route!(Post "/v1/agents/{id}/call", WORKER, Namespace, swarms::call(Recipients::Agent),
        "call one agent, by id or name, with the body").params(MESSAGE).bytes().effect(Effect::Call),

    route!(Get "/v1/swarms", VIEWER, Filter, swarms::list(),
        "list swarms, by default in all namespaces").params(CONSISTENCY),
    route!(Get "/v1/swarms/{name}", VIEWER, Namespace, swarms::members(),
        "get a swarm's members and leader").params(CONSISTENCY),
    route!(Get "/v1/swarms/{name}/members", VIEWER, Namespace, swarms::members(),
        "the same as GET /v1/swarms/{name}").params(CONSISTENCY),
    route!(Post "/v1/swarms/{name}/join", WORKER, Namespace, swarms::change(true),
        "add agents, by id or name: {agent} or {agents}").json(),
    route!(Post "/v1/swarms/{name}/leave", WORKER, Namespace, swarms::change(false),
        "remove agents, by id or name: {agent} or {agents}").json(),
    route!(Post "/v1/swarms/{name}/broadcast", WORKER, Namespace, swarms::broadcast(),
        "deliver the body to every live member; gather their replies with replies=true or first=N")
        .params(&["replies", "first", "capability", "deadline_ms", "consistency"])
        .bytes().effect(Effect::Call),
    route!(Get "/v1/swarms/{name}/leader", VIEWER, Namespace, swarms::leader(),
        "get the leader and its fencing token; SSE with watch=true").params(&["watch", "consistency"]),
    route!(Post "/v1/swarms/{name}/call", WORKER, Namespace, swarms::call(Recipients::Leader),
        "call the swarm's leader with the body").params(MESSAGE).bytes().effect(Effect::Call),

    route!(Put "/v1/blobs", WORKER, Cluster, blobs::put(), "store the body and return its sha256")
        .shared().bytes().preconditions(),
    route!(Post "/v1/blobs", WORKER, Cluster, blobs::put(), "the same as PUT")
        .shared().bytes().preconditions(),
    route!(Get "/v1/blobs/{sha256}", VIEWER, Cluster, blobs::get(),
        "get a blob (HEAD: its existence and length)").shared().preconditions(),

    route!(Get "/v1/members", VIEWER, Cluster, membership::members(),
        "list nodes, as seen by this node").shared(),
    route!(Get "/v1/cluster", VIEWER, Cluster, membership::cluster(),
        "groups of every reachable node: leader, applied_index, state_digest").shared(),
    route!(Get "/v1/cluster/events", VIEWER, Cluster, events::cluster(),
        "SSE: failures, partitions, breakers and promotions, as seen by this node")
        .params(&["after"]),
    route!(Get "/v1/cluster/backup", ADMIN, Cluster, backup::backup(),
        "download a backup for `quorate cluster restore`; blobs=false omits blobs")
        .params(&["blobs"]),
    route!(Post "/v1/cluster/members", ADMIN, Cluster, membership::add(),
        "add a node, or update its address: {id, name, peer, address, role}").json(),
    route!(Delete "/v1/cluster/members/{id}", ADMIN, Cluster, membership::remove(),
        "remove a node that votes in no group"),
    route!(Post "/v1/cluster/members/{id}/drain", OPERATOR, Cluster, membership::drain(true),
        "move leadership and work away from a node, and wait until they have moved"),
    route!(Delete "/v1/cluster/members/{id}/drain", OPERATOR, Cluster, membership::drain(false),
        "let a drained node lead and work again"),
    route!(Post "/v1/cluster/invitations", ADMIN, Cluster, tokens::invite(),
        "issue a join token: {role, uses, ttl_ms}").json(),
    route!(Get "/v1/cluster/invitations", ADMIN, Cluster, tokens::invitations(), "list invitations")
        .params(CONSISTENCY),
    route!(Delete "/v1/cluster/invitations/{id}", ADMIN, Cluster, tokens::revoke_invitation(),
        "revoke an invitation"),
    route!(Put "/v1/cluster/voters", ADMIN, Cluster, membership::voters(),
        "set a group's voters by joint consensus: {group, voters}").json(),
    route!(Post "/v1/cluster/leader", OPERATOR, Cluster, membership::leader(),
        "transfer a group's leadership: {group, to}").json(),
    route!(Post "/v1/cluster/feature-level", ADMIN, Cluster, membership::level(),
        "raise the feature level to {to}, or to the highest that all members support").json(),

    route!(Post "/v1/tokens", ADMIN, Cluster, tokens::create(),
        "issue an API token: {name, role, namespaces, ttl_ms}").json(),
    route!(Get "/v1/tokens", ADMIN, Cluster, tokens::list(), "list API tokens").params(CONSISTENCY),
    route!(Delete "/v1/tokens/{name}", ADMIN, Cluster, tokens::revoke(),
        "revoke an API token, and end its streams"),

    route!(Get "/v1/policies", VIEWER, Cluster, policies::list(), "list slots and their policies")
        .params(CONSISTENCY),
    route!(Post "/v1/policies/{slot}", OPERATOR, Cluster, policies::apply(),
        "apply {builtin} or {digest, name}, by {plan}; or the body as a component, by the query")
        .params(&["name", "force", "allow_slow", "plan", "config"]).bytes(),
    route!(Post "/v1/policies/{slot}/promote", OPERATOR, Cluster, policies::control(RolloutAction::Promote),
        "promote the canary version now").params(&["epoch"]),
    route!(Post "/v1/policies/{slot}/keep", OPERATOR, Cluster, policies::control(RolloutAction::Keep),
        "end the soak period and keep the version").params(&["epoch"]),
    route!(Post "/v1/policies/{slot}/rollback", OPERATOR, Cluster, policies::control(RolloutAction::RollBack),
        "abort the canary, or restore the previous policy").params(&["epoch"]),
    route!(Get "/v1/policies/{slot}/trial", VIEWER, Cluster, policies::canary(),
        "cluster-wide statistics per policy version"),
    route!(Get "/v1/policies/{slot}/decisions", VIEWER, Cluster, policies::decisions(),
        "this node's recent decisions and their inputs").params(&["limit"]),

    route!(Get "/v1/plugins", VIEWER, Cluster, plugins::registry(),
        "list trusted publishers and registered plugins").params(CONSISTENCY),
    route!(Post "/v1/plugins", OPERATOR, Cluster, plugins::change(),
        "as admin {trust: {key, name, grants}} or {distrust: KEY}; \
         {add: {name, version, publisher, digest, size}} or {remove: [NAME, VERSION]}").json(),
    route!(Get "/v1/audit", VIEWER, Cluster, plugins::audit(),
        "list changes and denials, newest first").params(&["limit", "actors", "consistency"]),

    route!(Post "/v1/decisions", OPERATOR, Cluster, council::decide(),
        "propose to the council: {topic, value, key}").json(),
    route!(Get "/v1/decisions", VIEWER, Cluster, council::list(),
        "list council decisions after a height").params(&["after", "topic", "limit", "wait_ms"]),
    route!(Get "/v1/decisions/{height}", VIEWER, Cluster, council::proof(),
        "get a decision and its certificate, as CBOR for `quorate bft verify`"),
    route!(Get "/v1/decisions:watch", VIEWER, Cluster, council::watch(),
        "SSE: council decisions after a height").params(&["after", "topic"]),
    route!(Get "/v1/council", VIEWER, Cluster, council::status(),
        "council status: members, height and detected Byzantine members"),
    route!(Get "/v1/council/chain", VIEWER, Cluster, council::chain(),
        "the decisions that reconfigured the council, as CBOR"),
    route!(Post "/v1/council/members", ADMIN, Cluster, council::reconfigure(),
        "reconfigure the council: {amendment}, as signed by `quorate bft member`").json(),

    route!(Get "/v1/events", VIEWER, Filter, events::logged(),
        "SSE: changes to tasks, agents and policies, by default in all namespaces")
        .params(&["after"]),

    route!(Get "/v1/kv/{*key}", VIEWER, Namespace, kv::one(), "get a key")
        .params(CONSISTENCY).preconditions(),
    route!(Put "/v1/kv/{*key}", WORKER, Namespace, kv::put(),
        "store the body, optionally on a condition")
        .params(&["lease", "absent", "present", "version", "modified"]).bytes().preconditions(),
    route!(Delete "/v1/kv/{*key}", WORKER, Namespace, kv::delete(),
        "delete a key, optionally on a condition")
        .params(&["absent", "present", "version", "modified"]).preconditions(),
    route!(Get "/v1/kv", VIEWER, Namespace, kv::range(),
        "list keys; a page is one snapshot if the prefix has a whole first segment, as in `app/`")
        .params(&["prefix", "limit", "cursor", "consistency"]),
    route!(Delete "/v1/kv", WORKER, Namespace, kv::delete_range(),
        "delete the keys under a prefix that has a whole first segment").params(&["prefix"]),
    route!(Post "/v1/kv:txn", WORKER, Namespace, kv::txn(),
        "{compare, then, else}: atomic, within one first segment").json(),
    route!(Post "/v1/kv:batch", WORKER, Namespace, kv::batch(),
        "{ops}: independent operations, each with its own result").json(),
    route!(Get "/v1/kv:watch", VIEWER, Namespace, kv_watch::watch(),
        "SSE: changes to a key or prefix").params(&["key", "prefix", "after"]),

    route!(Get "/v1/gossip/{*key}", VIEWER, Namespace, gossip::one(),
        "get a gossip key from this node: {values, clock}"),
    route!(Put "/v1/gossip/{*key}", WORKER, Namespace, gossip::put(),
        "store the body as a sibling, or in place of the values read with clock; needs no quorum")
        .params(&["clock", "lww", "ttl_ms"]).bytes(),
    route!(Delete "/v1/gossip/{*key}", WORKER, Namespace, gossip::delete(),
        "delete the values read with clock, by default all that this node holds").params(&["clock"]),
    route!(Get "/v1/gossip", VIEWER, Namespace, gossip::list(), "list this node's gossip keys")
        .params(&["prefix", "limit", "cursor"]),
    route!(Post "/v1/gossip:batch", WORKER, Namespace, gossip::batch(),
        "{writes: [{key, value or delete, clock, lww, ttl_ms}]}, each with its own result").json(),
    route!(Get "/v1/gossip:watch", VIEWER, Namespace, gossip::watch(),
        "SSE: changes to the gossip keys under a prefix").params(&["prefix", "initial"]),

    route!(Post "/v1/leases", WORKER, Namespace, leases::grant(),
        "grant a lease: {segment, ttl_ms}").json(),
    route!(Get "/v1/leases", VIEWER, Namespace, leases::list(), "list leases").params(PAGE),
    route!(Get "/v1/leases/{id}", VIEWER, Lease, leases::one(), "get a lease"),
    route!(Post "/v1/leases/{id}/keep", WORKER, Lease, leases::keep_alive(),
        "send a keepalive; returns the renewed term").effect(Effect::Liveness),
    route!(Delete "/v1/leases/{id}", WORKER, Lease, leases::revoke(),
        "revoke a lease, with its keys and locks"),

    route!(Get "/v1/locks", VIEWER, Namespace, locks::list(Lock), "list locks").params(PAGE),
    route!(Post "/v1/locks/{*name}", WORKER, Namespace, locks::acquire(Lock),
        "acquire: {lease, wait_ms}; returns a fencing token").json(),
    route!(Get "/v1/locks/{*name}", VIEWER, Namespace, locks::show(Lock),
        "get the holder and waiters; SSE with watch=true").params(&["watch", "after"]),
    route!(Delete "/v1/locks/{*name}", WORKER, Namespace, locks::release(Lock),
        "release the lock or leave its queue").params(&["lease"]),

    route!(Get "/v1/elections", VIEWER, Namespace, locks::list(Election),
        "list elections").params(PAGE),
    route!(Post "/v1/elections/{*name}", WORKER, Namespace, locks::acquire(Election),
        "campaign: {lease, wait_ms, value}").json(),
    route!(Put "/v1/elections/{*name}", WORKER, Namespace, locks::proclaim(),
        "update the leader's value: {lease, value}").json(),
    route!(Get "/v1/elections/{*name}", VIEWER, Namespace, locks::show(Election),
        "get the leader and waiters; SSE with watch=true").params(&["watch", "after"]),
    route!(Delete "/v1/elections/{*name}", WORKER, Namespace, locks::release(Election), "resign")
        .params(&["lease"]),

    route!(Get "/v1/stream", VIEWER, Cluster, stream::stream(),
        "Upgrade: quorate/1, the native stream of CBOR frames; each frame names its namespace")
        .shared(),
    route!(Get HEALTH_PATH, ANYONE, Cluster, node::healthz(),
        "liveness check (needs no token)").lenient(),
    route!(Get READY_PATH, ANYONE, Cluster, node::readyz(),
        "readiness check: a leader is reachable and the node has caught up (503 says why not)")
        .lenient(),
    route!(Get "/metrics", VIEWER, Cluster, node::metrics(),
        "Prometheus text format 0.0.4").lenient(),
];

/// A kind of frame on the native stream, with the least role that may send it.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct StreamRequest {
    pub(crate) frame: &'static str,
    pub(crate) role: Role,
}

pub(crate) const STREAM_REQUESTS: [StreamRequest; 11] = [
    StreamRequest { frame: "read", role: Role::Viewer },
    StreamRequest { frame: "watch", role: Role::Viewer },
    StreamRequest { frame: "unwatch", role: Role::Viewer },
    StreamRequest { frame: "kv", role: Role::Worker },
    StreamRequest { frame: "keep-alive", role: Role::Worker },
    StreamRequest { frame: "bind", role: Role::Worker },
    StreamRequest { frame: "unbind", role: Role::Worker },
    StreamRequest { frame: "submit", role: Role::Worker },
    StreamRequest { frame: "call", role: Role::Worker },
    StreamRequest { frame: "exchange", role: Role::Worker },
    StreamRequest { frame: "cancel", role: Role::Worker },
];

impl StreamRequest {
    pub(crate) const fn of(frame: &ClientFrame) -> Self {
        let [read, watch, unwatch, kv, keep_alive, bind, unbind, submit, call, exchange, cancel] =
            STREAM_REQUESTS;
        match frame {
            ClientFrame::Read { .. } => read,
            ClientFrame::Watch { .. } => watch,
            ClientFrame::Unwatch { .. } => unwatch,
            ClientFrame::Kv { .. } => kv,
            ClientFrame::KeepAlive { .. } => keep_alive,
            ClientFrame::Bind { .. } => bind,
            ClientFrame::Unbind { .. } => unbind,
            ClientFrame::Submit { .. } => submit,
            ClientFrame::Call { .. } => call,
            ClientFrame::Exchange { .. } => exchange,
            ClientFrame::Cancel { .. } => cancel,
        }
    }
}
