//! `/ui/`: the dashboard's files, embedded from `host/api/ui/`.
//!
//! The files are the same on every node and hold no data, so they need no token. The page sends
//! the user's token with each API request, where its role applies.

use axum::Router;
use axum::http::HeaderName;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::response::Redirect;
use axum::routing::get;

use crate::server::Shared;

/// Allows only this node's own files and API. Trusted Types without a policy make the browser
/// reject every assignment that would parse a string as HTML.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'; require-trusted-types-for 'script'; \
                      trusted-types 'none'";

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! embed {
    ($name:literal, $content_type:expr) => {
        (concat!("/ui/", $name), $content_type, include_str!(concat!("../ui/", $name)))
    };
}

/// The path, content type and text of each file.
const FILES: &[(&str, &str, &str)] = &[
    ("/ui/", HTML, include_str!("../ui/index.html")),
    embed!("index.html", HTML),
    embed!("logo.svg", "image/svg+xml"),
    embed!("style.css", CSS),
    embed!("components.css", CSS),
    embed!("api.js", SCRIPT),
    embed!("app.js", SCRIPT),
    embed!("chart.js", SCRIPT),
    embed!("dom.js", SCRIPT),
    embed!("format.js", SCRIPT),
    embed!("live.js", SCRIPT),
    embed!("samples.js", SCRIPT),
    embed!("slots.js", SCRIPT),
    embed!("widgets.js", SCRIPT),
    embed!("pages/agents.js", SCRIPT),
    embed!("pages/council.js", SCRIPT),
    embed!("pages/deployments.js", SCRIPT),
    embed!("pages/events.js", SCRIPT),
    embed!("pages/failing.js", SCRIPT),
    embed!("pages/journal.js", SCRIPT),
    embed!("pages/keys.js", SCRIPT),
    embed!("pages/nodes.js", SCRIPT),
    embed!("pages/output.js", SCRIPT),
    embed!("pages/overview.js", SCRIPT),
    embed!("pages/policies.js", SCRIPT),
    embed!("pages/quotas.js", SCRIPT),
    embed!("pages/retries.js", SCRIPT),
    embed!("pages/run-status.js", SCRIPT),
    embed!("pages/schedules.js", SCRIPT),
    embed!("pages/session-actions.js", SCRIPT),
    embed!("pages/session.js", SCRIPT),
    embed!("pages/sessions.js", SCRIPT),
    embed!("pages/swarms.js", SCRIPT),
    embed!("pages/task-actions.js", SCRIPT),
    embed!("pages/task.js", SCRIPT),
    embed!("pages/tasks.js", SCRIPT),
    embed!("pages/traffic.js", SCRIPT),
];

fn headers(content_type: &'static str) -> [(HeaderName, &'static str); 5] {
    [
        (CONTENT_TYPE, content_type),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        // A browser must not mix the modules of two releases after an upgrade.
        (CACHE_CONTROL, "no-cache"),
    ]
}

/// Whether `path` belongs to the dashboard, and so needs no token.
pub(crate) fn serves(path: &str) -> bool {
    path == "/ui" || path.starts_with("/ui/")
}

pub(crate) fn router() -> Router<Shared> {
    // The target is relative, so that it also works behind a proxy that adds a path prefix.
    let mut router = Router::new().route("/ui", get(|| async { Redirect::temporary("ui/") }));
    for &(path, content_type, text) in FILES {
        router = router.route(path, get(move || async move { (headers(content_type), text) }));
    }
    router
}
