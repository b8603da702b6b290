//! `/v1`, `/healthz`, `/readyz` and `/metrics`: the routes, health and metrics of this node.

use axum::Json;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use quorate_types::RequestError;
use quorate_types::metrics::Page;
use serde::Serialize;

use super::table::{ROUTES, STREAM_REQUESTS, StreamRequest};
use crate::server::access::Access;
use crate::server::route::Route;
use crate::server::{ApiResult, Input};

#[derive(Serialize)]
struct Document {
    name: &'static str,
    version: &'static str,
    stability: &'static str,
    errors: &'static str,
    headers: &'static str,
    namespaces: &'static str,
    routes: &'static [Route],
    stream_requests: &'static [StreamRequest],
}

pub(crate) async fn document(_input: &Input) -> ApiResult {
    let document = Document {
        name: "quorate",
        version: env!("CARGO_PKG_VERSION"),
        stability: "/v1 is not stable yet and may still change",
        errors: "application/problem+json with type, title, status, detail, next, trace",
        headers: "Authorization: Bearer TOKEN; quorate-deadline-ms: 1 to 300000; traceparent (W3C); \
                  Idempotency-Key on writes; Last-Event-ID to resume SSE",
        namespaces: "every route takes ?namespace= unless its scope is `cluster`",
        routes: ROUTES,
        stream_requests: &STREAM_REQUESTS,
    };
    Ok(Json(document).into_response())
}

pub(crate) async fn healthz(_input: &Input) -> ApiResult {
    Ok(Json(serde_json::json!({ "status": "alive" })).into_response())
}

pub(crate) async fn readyz(input: &Input) -> ApiResult {
    // A probe learns what the node waits for, but only a token sees a reason that names a file.
    let is_anonymous = matches!(input.access, Access::Anonymous);
    input.api.node.ready().map_err(|why| match is_anonymous && why.contains('/') {
        true => RequestError::Unavailable("this node is not ready to serve".to_owned()),
        false => RequestError::Unavailable(why),
    })?;
    Ok(Json(serde_json::json!({ "status": "ready" })).into_response())
}

pub(crate) async fn metrics(input: &Input) -> ApiResult {
    let mut page = Page::default();
    let build = [([("version", env!("CARGO_PKG_VERSION"))], 1)];
    page.gauges("quorate_build_info", "The binary's version, as a label.", build);
    let text = page.into_text() + &input.api.node.metrics() + &input.api.metrics.text();
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response())
}
