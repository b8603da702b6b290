//! The router, and the route table served at `GET /v1`. A test requests every row of the table.

mod agents;
mod backup;
mod blobs;
mod calls;
mod cluster;
mod council;
mod events;
mod kv;
mod kv_watch;
mod leases;
mod locks;
mod membership;
mod plugins;
mod stream;
mod task_watch;
mod tasks;

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post, put};
use quorate_types::RequestError;
use quorate_types::metrics::Page;
use quorate_types::problem::{Problem, ProblemKind};
use serde::Serialize;

use self::locks::{Election, Lock};
use crate::server::error::{ApiError, ApiResult};
use crate::server::middleware::{HEALTH_PATH, READY_PATH, is_trusted, middleware};
use crate::server::state::Shared;

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Route {
    method: &'static str,
    path: &'static str,
    what: &'static str,
}

const fn route(method: &'static str, path: &'static str, what: &'static str) -> Route {
    Route { method, path, what }
}

/// All routes, in the order in which a new user needs them.
pub(crate) const ROUTES: &[Route] = &[
    route("GET", "/v1", "this document"),
    route(
        "POST",
        "/v1/tasks",
        "submit a task, or {\"tasks\": […]}; Idempotency-Key as header or field",
    ),
    route(
        "GET",
        "/v1/tasks",
        "list: ?namespace= &state= &queue= &limit= &cursor= &consistency=linearizable|stale",
    ),
    route("GET", "/v1/tasks/{id}", "get a task: ?consistency="),
    route("GET", "/v1/tasks/{id}/why", "get a task's routing decisions: ?consistency="),
    route("GET", "/v1/tasks/{id}/progress", "get the progress that the agent reported"),
    route("GET", "/v1/tasks/{id}/watch", "SSE: the current state and each change until the end"),
    route("POST", "/v1/tasks/{id}/cancel", "cancel a task"),
    route("POST", "/v1/tasks/{id}/renew", "renew a task's lease: {token}"),
    route("POST", "/v1/tasks/{id}/complete", "complete a task: {token, result}"),
    route("POST", "/v1/tasks/{id}/fail", "report a failed attempt: {token, reason, retry}"),
    route(
        "POST",
        "/v1/agents",
        "register an external worker: {namespace, name, capabilities, slots}",
    ),
    route("GET", "/v1/agents", "list: ?capability= (repeat to require several) &consistency="),
    route("DELETE", "/v1/agents/{id}", "deregister: ?incarnation="),
    route(
        "POST",
        "/v1/agents/{id}/heartbeat",
        "send a heartbeat, which renews all the agent's leases: {incarnation, reading}",
    ),
    route(
        "POST",
        "/v1/agents/{id}/leases",
        "long-poll for tasks: {incarnation, max, wait_ms, holding}",
    ),
    route(
        "POST",
        "/v1/call/{capability}",
        "call an agent: ?capability= (more) &namespace= &deadline_ms= &idempotent= &stream= &key=",
    ),
    route("PUT", "/v1/blobs", "store the body and return its sha256 (POST does the same)"),
    route("GET", "/v1/blobs/{sha256}", "get a blob (HEAD: its existence and length)"),
    route("GET", "/v1/members", "list nodes, as seen by this node"),
    route(
        "GET",
        "/v1/cluster",
        "groups of every reachable node: leader, applied_index, state_digest",
    ),
    route(
        "GET",
        "/v1/cluster/backup",
        "download a cluster backup for `quorate cluster restore`: ?blobs=false omits blobs",
    ),
    route(
        "POST",
        "/v1/cluster/members",
        "add a node, or update its address: {id, name, peer, address}",
    ),
    route("DELETE", "/v1/cluster/members/{id}", "remove a node that votes in no group"),
    route("PUT", "/v1/cluster/voters", "set a group's voters by joint consensus: {group, voters}"),
    route("POST", "/v1/cluster/leader", "transfer a group's leadership: {group, to}"),
    route(
        "POST",
        "/v1/cluster/feature-level",
        "raise the feature level to {to}, or to the highest that all members support",
    ),
    route("GET", "/v1/policies", "list slots and their policies: ?consistency="),
    route(
        "POST",
        "/v1/policies/{slot}",
        "apply {builtin} or {digest, name}, by {plan}; or a component as body: ?name= &force= &allow_slow= &plan= &config=",
    ),
    route("POST", "/v1/policies/{slot}/promote", "promote the canary version now"),
    route(
        "POST",
        "/v1/policies/{slot}/rollback",
        "abort the canary, or restore the previous policy",
    ),
    route("GET", "/v1/policies/{slot}/trial", "cluster-wide call statistics per policy version"),
    route(
        "GET",
        "/v1/policies/{slot}/decisions",
        "this node's recent routing decisions and their inputs: ?limit=",
    ),
    route("GET", "/v1/plugins", "list trusted publishers and registered plugins: ?consistency="),
    route(
        "POST",
        "/v1/plugins",
        "{trust: {key, name, grants}}, {distrust: KEY}, {add: {name, version, publisher, digest, size}}, {remove: [NAME, VERSION]}",
    ),
    route("GET", "/v1/audit", "list changes and denials, newest first: ?limit= &consistency="),
    route(
        "POST",
        "/v1/decisions",
        "propose to the council: {topic, value, key}; decided once per key or Idempotency-Key",
    ),
    route(
        "GET",
        "/v1/decisions",
        "list council decisions: ?after=HEIGHT &topic= &limit= &wait_ms=",
    ),
    route(
        "GET",
        "/v1/decisions/{height}",
        "get a decision and its certificate, as CBOR for `quorate bft verify`",
    ),
    route("GET", "/v1/decisions:watch", "SSE: ?after=HEIGHT &topic=; resume by Last-Event-ID"),
    route("GET", "/v1/council", "council status: members, height and detected Byzantine members"),
    route("GET", "/v1/council/chain", "the decisions that reconfigured the council, as CBOR"),
    route(
        "POST",
        "/v1/council/members",
        "reconfigure the council: {amendment}, as signed by `quorate bft member`",
    ),
    route("GET", "/v1/events", "SSE: cluster events; resume by Last-Event-ID or ?after="),
    route("GET", "/v1/kv/{key}", "get a key: ?namespace= &consistency="),
    route(
        "PUT",
        "/v1/kv/{key}",
        "store the body: ?namespace= &lease=; conditions: ?absent= &present= &version= &modified=; \
         an Idempotency-Key deduplicates for ten minutes",
    ),
    route("DELETE", "/v1/kv/{key}", "delete a key: ?namespace= and the conditions of PUT"),
    route(
        "GET",
        "/v1/kv",
        "list: ?prefix= (with a whole first segment, `app/`) &namespace= &limit= &cursor= &consistency=",
    ),
    route("DELETE", "/v1/kv", "delete keys: ?prefix= &namespace="),
    route("POST", "/v1/kv:txn", "{compare, then, else}: atomic, within one first segment"),
    route("POST", "/v1/kv:batch", "{ops}: independent operations, each with its own result"),
    route(
        "GET",
        "/v1/kv:watch",
        "SSE: ?key= or ?prefix= &namespace=; resume by Last-Event-ID or ?after=",
    ),
    route("POST", "/v1/leases", "grant a lease: {segment, ttl_ms} ?namespace="),
    route("GET", "/v1/leases", "list: ?namespace= &limit= &cursor="),
    route("GET", "/v1/leases/{id}", "get a lease"),
    route("POST", "/v1/leases/{id}/keep", "send a keepalive; returns the renewed term"),
    route("DELETE", "/v1/leases/{id}", "revoke a lease, with its keys and locks: ?namespace="),
    route("GET", "/v1/locks", "list: ?namespace= &limit= &cursor="),
    route("POST", "/v1/locks/{name}", "acquire: {lease, wait_ms}; returns a fencing token"),
    route("GET", "/v1/locks/{name}", "get the holder and waiters; SSE with ?watch=true"),
    route("DELETE", "/v1/locks/{name}", "release the lock or leave its queue: ?lease="),
    route("GET", "/v1/elections", "list: ?namespace= &limit= &cursor="),
    route("POST", "/v1/elections/{name}", "campaign: {lease, wait_ms, value}"),
    route("PUT", "/v1/elections/{name}", "update the leader's value: {lease, value}"),
    route("GET", "/v1/elections/{name}", "get the leader and waiters; SSE with ?watch=true"),
    route("DELETE", "/v1/elections/{name}", "resign: ?lease="),
    route(
        "GET",
        "/v1/stream",
        "the native stream for client libraries: Upgrade: quorate/1, then CBOR frames",
    ),
    route("GET", HEALTH_PATH, "liveness check (needs no token)"),
    route(
        "GET",
        READY_PATH,
        "readiness check: a leader is known and the node has caught up (a token adds the reason)",
    ),
    route("GET", "/metrics", "Prometheus text format 0.0.4"),
];

#[derive(Serialize)]
struct Document {
    name: &'static str,
    version: &'static str,
    stability: &'static str,
    errors: &'static str,
    headers: &'static str,
    routes: &'static [Route],
}

async fn document() -> Response {
    axum::Json(Document {
        name: "quorate",
        version: env!("CARGO_PKG_VERSION"),
        stability: "/v1 is not stable yet and may still change",
        errors: "application/problem+json with type, title, status, detail, next, trace",
        headers: "Authorization: Bearer TOKEN; quorate-deadline-ms: 1 to 300000; traceparent (W3C)",
        routes: ROUTES,
    })
    .into_response()
}

async fn healthz() -> Response {
    axum::Json(serde_json::json!({ "status": "alive" })).into_response()
}

async fn readyz(State(api): State<Shared>, headers: HeaderMap) -> ApiResult {
    // The reason may name files and nodes, so only authenticated clients see it.
    api.node.ready().map_err(|why| match is_trusted(&api, &headers) {
        true => RequestError::Unavailable(why),
        false => RequestError::Unavailable("this node is not ready to serve".to_owned()),
    })?;
    Ok(axum::Json(serde_json::json!({ "status": "ready" })).into_response())
}

async fn metrics(State(api): State<Shared>) -> Response {
    let mut page = Page::default();
    let build = [([("version", env!("CARGO_PKG_VERSION"))], 1)];
    page.gauges("quorate_build_info", "The binary's version, as a label.", build);
    let text = page.into_text() + &api.node.metrics() + &api.metrics.text();
    ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response()
}

async fn no_route() -> ApiError {
    ApiError::from(Problem::new(ProblemKind::NotFound, "unknown route", "GET /v1 lists the routes"))
}

async fn no_method() -> ApiError {
    ApiError::from(Problem::new(
        ProblemKind::MethodNotAllowed,
        "method not allowed for this route",
        "the Allow header names the methods; GET /v1 lists the routes",
    ))
}

pub(crate) fn router(api: Shared) -> Router {
    Router::new()
        .route("/v1", get(document))
        .route("/v1/tasks", post(tasks::submit).get(tasks::list))
        .route("/v1/tasks/{id}", get(tasks::one))
        .route("/v1/tasks/{id}/why", get(tasks::why))
        .route("/v1/tasks/{id}/progress", get(tasks::progress))
        .route("/v1/tasks/{id}/watch", get(task_watch::watch))
        .route("/v1/tasks/{id}/cancel", post(tasks::cancel))
        .route("/v1/tasks/{id}/renew", post(tasks::renew))
        .route("/v1/tasks/{id}/complete", post(tasks::complete))
        .route("/v1/tasks/{id}/fail", post(tasks::fail))
        .route("/v1/agents", post(agents::register).get(agents::list))
        .route("/v1/agents/{id}", delete(agents::deregister))
        .route("/v1/agents/{id}/heartbeat", post(agents::heartbeat))
        .route("/v1/agents/{id}/leases", post(agents::take))
        .route("/v1/call/{capability}", post(calls::call))
        .route("/v1/blobs", post(blobs::put).put(blobs::put))
        .route("/v1/blobs/{sha256}", get(blobs::get))
        .route("/v1/members", get(cluster::members))
        .route("/v1/cluster", get(cluster::cluster))
        .route("/v1/cluster/backup", get(backup::backup))
        .route("/v1/cluster/members", post(membership::add))
        .route("/v1/cluster/members/{id}", delete(membership::remove))
        .route("/v1/cluster/voters", put(membership::voters))
        .route("/v1/cluster/leader", post(membership::leader))
        .route("/v1/cluster/feature-level", post(membership::level))
        .route("/v1/policies", get(cluster::policies))
        .route("/v1/policies/{slot}", post(cluster::apply))
        .route("/v1/policies/{slot}/{steer}", post(cluster::control_rollout))
        .route("/v1/policies/{slot}/trial", get(cluster::canary))
        .route("/v1/policies/{slot}/decisions", get(cluster::decisions))
        .route("/v1/plugins", get(plugins::registry).post(plugins::change))
        .route("/v1/audit", get(plugins::audit))
        .route("/v1/decisions", post(council::decide).get(council::list))
        .route("/v1/decisions/{height}", get(council::proof))
        .route("/v1/decisions:watch", get(council::watch))
        .route("/v1/council", get(council::status))
        .route("/v1/council/chain", get(council::chain))
        .route("/v1/council/members", post(council::reconfigure))
        .route("/v1/events", get(events::events))
        .route("/v1/kv", get(kv::range).delete(kv::delete_range))
        .route("/v1/kv/{*key}", get(kv::one).put(kv::put).delete(kv::delete))
        .route("/v1/kv:txn", post(kv::txn))
        .route("/v1/kv:batch", post(kv::batch))
        .route("/v1/kv:watch", get(kv::watch))
        .route("/v1/leases", post(leases::grant).get(leases::list))
        .route("/v1/leases/{id}", get(leases::one).delete(leases::revoke))
        .route("/v1/leases/{id}/keep", post(leases::keep_alive))
        .route("/v1/locks", get(locks::list::<Lock>))
        .route(
            "/v1/locks/{*name}",
            get(locks::show::<Lock>).post(locks::acquire::<Lock>).delete(locks::release::<Lock>),
        )
        .route("/v1/elections", get(locks::list::<Election>))
        .route(
            "/v1/elections/{*name}",
            get(locks::show::<Election>)
                .post(locks::acquire::<Election>)
                .put(locks::proclaim)
                .delete(locks::release::<Election>),
        )
        .route("/v1/stream", get(stream::stream))
        .route(HEALTH_PATH, get(healthz))
        .route(READY_PATH, get(readyz))
        .route("/metrics", get(metrics))
        .fallback(no_route)
        .method_not_allowed_fallback(no_method)
        .layer(from_fn_with_state(Arc::clone(&api), middleware))
        .with_state(api)
}
