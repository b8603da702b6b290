//! `/v1`, `/healthz`, `/readyz` and `/metrics`: the routes, health and metrics of this node.

use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use quorate_types::RequestError;
use quorate_types::metrics::Page;
use schemars::JsonSchema;
use serde::Serialize;

use crate::routes::frame_table::{STREAM_REQUESTS, StreamRequest};
use crate::routes::openapi::STABILITY;
use crate::routes::table::ROUTES;
use crate::server::access::Access;
use crate::server::answer::{Json, raw_answer};
use crate::server::route::{Param, Route};
use crate::server::{ApiResult, Input};

/// The routes, and the requests of the native stream.
#[derive(Serialize, JsonSchema)]
pub(crate) struct RouteTable {
    name: &'static str,
    version: &'static str,
    stability: &'static str,
    openapi: &'static str,
    errors: &'static str,
    headers: &'static str,
    namespaces: &'static str,
    routes: &'static [Route],
    stream_requests: &'static [StreamRequest],
}

pub(crate) async fn document(_input: &Input) -> ApiResult<Json<RouteTable>> {
    let document = RouteTable {
        name: "quorate",
        version: env!("CARGO_PKG_VERSION"),
        stability: STABILITY,
        openapi: "/v1/openapi.json",
        errors: "application/problem+json with type, title, status, detail, next, trace",
        headers: "Authorization: Bearer TOKEN; quorate-deadline-ms: 1 to 300000; traceparent (W3C); \
                  Idempotency-Key on writes; Last-Event-ID to resume SSE",
        namespaces: "every route takes ?namespace= unless its scope is `cluster`",
        routes: ROUTES,
        stream_requests: &STREAM_REQUESTS,
    };
    Ok(Json(document))
}

/// The answer to a probe.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Health {
    /// `alive` or `ready`.
    pub(crate) status: &'static str,
    /// The reason why the node has not started yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) waiting_for: Option<String>,
}

pub(crate) async fn healthz(_input: &Input) -> ApiResult<Json<Health>> {
    Ok(Json(Health { status: "alive", waiting_for: None }))
}

pub(crate) async fn readyz(input: &Input) -> ApiResult<Json<Health>> {
    // A probe learns what the node waits for, but only a token sees a reason that names a file.
    let is_anonymous = matches!(input.access, Access::Anonymous);
    input.api.node.ready().map_err(|why| match is_anonymous && why.contains('/') {
        true => RequestError::Unavailable("this node is not ready to serve".to_owned()),
        false => RequestError::Unavailable(why),
    })?;
    Ok(Json(Health { status: "ready", waiting_for: None }))
}

raw_answer! {
    /// A page of metrics.
    Metrics, |operation| operation.bytes(200, "text/plain", "The Prometheus text format 0.0.4.")
}

pub(crate) const SCOPE: Param =
    Param::new::<String>("scope", "`cluster` returns only the metrics of tasks, agents and nodes.");

pub(crate) async fn metrics(input: &Input) -> ApiResult<Metrics> {
    let mut page = Page::default();
    let build = [([("version", env!("CARGO_PKG_VERSION"))], 1)];
    page.gauges("quorate_build_info", "The binary's version, as a label.", build);
    let text = match input.params.text("scope") {
        Some("cluster") => page.into_text() + &input.api.node.cluster_metrics(),
        Some(_) | None => {
            input.api.admission.write_metrics(&mut page);
            input.api.responses.write_metrics(&mut page);
            page.into_text() + &input.api.node.metrics() + &input.api.metrics.text()
        }
    };
    Ok(Metrics(
        ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response(),
    ))
}
