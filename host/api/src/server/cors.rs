//! Lets the pages of configured origins use the routes that take tickets.

use axum::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ORIGIN, VARY,
};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};

use crate::server::Api;
use crate::server::route::Route;

/// An origin that may use a route from a browser.
pub(crate) struct AllowedOrigin(HeaderValue);

impl AllowedOrigin {
    pub(crate) fn of(api: &Api, route: Option<&Route>, headers: &HeaderMap) -> Option<Self> {
        route?.ticket?;
        let origin = headers.get(ORIGIN)?;

        let mut allowed = api.options.allowed_origins.iter();
        allowed.any(|allowed| allowed == "*" || origin == allowed).then(|| Self(origin.clone()))
    }

    /// The answer to the `OPTIONS` request that a browser sends first, without credentials.
    pub(crate) fn preflight(self) -> Response {
        let headers = [
            (ACCESS_CONTROL_ALLOW_METHODS, "GET, POST"),
            (
                ACCESS_CONTROL_ALLOW_HEADERS,
                "authorization, content-type, idempotency-key, last-event-id",
            ),
            // Chromium keeps an answer for two hours at most.
            (ACCESS_CONTROL_MAX_AGE, "7200"),
        ];
        let mut response = (StatusCode::NO_CONTENT, headers).into_response();
        self.share(&mut response);
        response
    }

    /// Lets the page read a response, which may be an error.
    pub(crate) fn share(self, response: &mut Response) {
        let headers = response.headers_mut();
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, self.0);
        headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("retry-after"));
        headers.append(VARY, HeaderValue::from_static("origin"));
    }
}
