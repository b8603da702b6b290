//! A shortcut past the router for the most frequent routes. It runs the same middleware and handler,
//! and saves the router's boxed services and request extensions. Any unusual path goes to the router.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::Method;
use axum::response::Response;

use super::table::ROUTES;
use crate::server::Shared;
use crate::server::connection::Slot;
use crate::server::input::dispatch;
use crate::server::middleware::around;
use crate::server::route::Route;

const FREQUENT: [(Method, &str); 9] = [
    (Method::POST, "/v1/call/{capability}"),
    (Method::POST, "/v1/tasks"),
    (Method::POST, "/v1/tasks/{id}/complete"),
    (Method::POST, "/v1/tasks/{id}/journal"),
    (Method::POST, "/v1/calls/{id}/reply"),
    (Method::POST, "/v1/agents/{id}/leases"),
    (Method::POST, "/v1/agents/{id}/exchange"),
    (Method::PUT, "/v1/kv/{*key}"),
    (Method::GET, "/v1/kv/{*key}"),
];

pub(crate) struct Direct {
    api: Shared,
    routes: Vec<(Method, Pattern, &'static Route)>,
}

/// A request's route, and the variable in its path.
pub(crate) struct Found<'a> {
    api: &'a Shared,
    route: &'static Route,
    segment: String,
}

impl Direct {
    pub(crate) fn new(api: Shared) -> Self {
        let row = |(method, path): (Method, &'static str)| {
            let has_method = |row: &Route| row.method.name().eq_ignore_ascii_case(method.as_str());
            let route = ROUTES.iter().find(|row| row.path == path && has_method(row))?;
            Some((method, Pattern::of(path), route))
        };
        Self { api, routes: FREQUENT.into_iter().filter_map(row).collect() }
    }

    pub(crate) fn find(&self, method: &Method, path: &str) -> Option<Found<'_>> {
        self.routes.iter().filter(|(own, ..)| own == method).find_map(
            |(_method, pattern, route)| {
                let segment = pattern.variable(path)?.to_owned();
                Some(Found { api: &self.api, route, segment })
            },
        )
    }
}

impl Found<'_> {
    pub(crate) async fn answer(self, slot: &Slot, request: Request) -> Response {
        let Self { api, route, segment } = self;
        let run = move |access, trace, request| {
            let resolved = (access, trace, slot.account.clone(), segment);
            Box::pin(dispatch(route, Arc::clone(api), request, Some(resolved)))
        };
        around(api, route.path, Some(route), Some(slot), request, run).await
    }
}

/// A path of the route table, split at its variable.
struct Pattern {
    before: &'static str,
    variable: &'static str,
    after: &'static str,
}

impl Pattern {
    fn of(path: &'static str) -> Self {
        let (before, rest) = path.split_once('{').unwrap_or((path, ""));
        let (variable, after) = rest.split_once('}').unwrap_or_default();
        Self { before, variable, after }
    }

    /// The variable's text, if `path` matches and the text needs no decoding.
    fn variable<'a>(&self, path: &'a str) -> Option<&'a str> {
        let text = path.strip_prefix(self.before)?.strip_suffix(self.after)?;
        let fits = if self.variable.starts_with('*') {
            !text.starts_with('/')
        } else {
            !text.contains('/')
        };
        (fits && text.is_empty() == self.variable.is_empty() && !text.contains('%')).then_some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_routes_exist_and_shadow_no_other() {
        for (_method, path) in FREQUENT {
            let matching =
                ROUTES.iter().filter(|row| Pattern::of(path).variable(row.path).is_some());
            let mut paths: Vec<_> = matching.map(|row| row.path).collect();
            paths.dedup();
            assert_eq!(paths, [path]);
        }
    }

    #[test]
    fn unusual_paths_are_left_to_the_router() {
        for (pattern, path, expected) in [
            ("/v1/tasks", "/v1/tasks", Some("")),
            ("/v1/tasks", "/v1/tasks:retry", None),
            ("/v1/tasks/{id}/complete", "/v1/tasks/t1/complete", Some("t1")),
            ("/v1/tasks/{id}/complete", "/v1/tasks/complete", None),
            ("/v1/tasks/{id}/complete", "/v1/tasks//complete", None),
            ("/v1/call/{capability}", "/v1/call/a/b", None),
            ("/v1/call/{capability}", "/v1/call/a%20b", None),
            ("/v1/kv/{*key}", "/v1/kv/a/b/", Some("a/b/")),
            ("/v1/kv/{*key}", "/v1/kv//..", None),
            ("/v1/kv/{*key}", "/v1/kv/", None),
        ] {
            assert_eq!(Pattern::of(pattern).variable(path), expected, "{path}");
        }
    }
}
