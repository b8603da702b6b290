//! The handlers, by subject, and the router that serves the rows of the route table.

mod agents;
mod blobs;
mod cluster;
mod direct;
mod frame_table;
mod kv;
mod mcp;
mod openapi;
mod parameters;
mod plugins;
mod row;
mod stream;
mod table;
mod tasks;

pub(crate) use self::stream::worker::serve_hosted;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::from_fn_with_state;
use axum::routing::on;
use quorate_types::ErrorCode;
use quorate_types::problem::{Problem, ProblemKind};

pub(crate) use self::cluster::node::Health;
pub(crate) use self::direct::Direct;
use crate::server::input::dispatch;
use crate::server::middleware::middleware;
use crate::server::{ApiError, Shared};

async fn no_route() -> ApiError {
    let problem = Problem::new(ProblemKind::NotFound, "unknown route", "GET /v1 lists the routes");
    problem.with_code(ErrorCode::NoSuchRoute).into()
}

async fn no_method() -> ApiError {
    ApiError::from(Problem::new(
        ProblemKind::MethodNotAllowed,
        "method not allowed for this route",
        "the Allow header names the methods; GET /v1 lists the routes",
    ))
}

pub(crate) fn router(api: Shared) -> Router {
    let mut router = Router::new();
    for route in table::ROUTES {
        let handler =
            move |State(api): State<Shared>, request: Request| dispatch(route, api, request, None);
        router = router.route(route.path, on(route.method.filter(), handler));
    }
    let rest =
        router.clone().layer(from_fn_with_state((Arc::clone(&api), table::ROUTES), middleware));
    router = router.route(mcp::PATH, mcp::endpoint(rest.with_state(Arc::clone(&api))));
    router
        .merge(agents::passthrough::router())
        .merge(crate::ui::router())
        .fallback(no_route)
        .method_not_allowed_fallback(no_method)
        .layer(from_fn_with_state((Arc::clone(&api), table::ROUTES), middleware))
        .with_state(api)
}
