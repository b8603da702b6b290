//! In-process requests to `/v1` with the MCP caller's token. Tools reach the cluster in no other
//! way, so they have exactly the roles, namespaces, limits and errors of the routes.

use std::collections::BTreeMap;
use std::ops::Range;

use axum::Router;
use axum::body::Body;
use axum::http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HOST};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, Request};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use http_body_util::BodyExt as _;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use quorate_types::access::Role;
use quorate_types::http::{Stored, TraceParent, name_of_segment, path_segment, traceparent};
use quorate_types::kv::key::check_namespace;
use quorate_types::problem::Problem;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{RequestError, span};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::routes::table::ROUTES;
use crate::server::access::{Access, Narrowing};
use crate::server::audit::{Origin, Transport};
use crate::server::params::{parsed, unknown};
use crate::server::{ApiError, ApiResult, route};

const TRACEPARENT: &str = "traceparent";
const TRACESTATE: &str = "tracestate";

/// The query parameters of the endpoint.
const PARAMS: [&str; 3] = ["namespace", "role", "confine"];

/// A path and its query.
#[derive(Clone)]
pub(super) struct Target(String);

impl Target {
    pub(super) fn new(path: &str) -> Self {
        Self(path.to_owned())
    }

    /// The path `{before}/{name}{after}`. `field` is the argument that supplied the name.
    pub(super) fn named(before: &str, field: &str, name: &str, after: &str) -> ApiResult<Self> {
        if name.is_empty() {
            return Err(ApiError::invalid(format!("`{field}` is empty"), "give it a value"));
        }

        let segment = path_segment(name);
        let read = name_of_segment(&segment);
        if read != name {
            let detail = format!("`{field}` is `{name}`, which a URL reads as `{read}`");
            return Err(ApiError::invalid(detail, "use another name"));
        }
        Ok(Self(format!("{before}/{}{after}", encode(&segment))))
    }

    /// The path of a target that has no query.
    pub(super) fn path(&self) -> &str {
        &self.0
    }

    /// Adds the parameter once for each value.
    pub(super) fn with(
        mut self,
        name: &str,
        values: impl IntoIterator<Item = impl ToString>,
    ) -> Self {
        for value in values {
            let separator = if self.0.contains('?') { '&' } else { '?' };
            self.0 += &format!("{separator}{name}={}", encode(&value.to_string()));
        }
        self
    }
}

/// Percent-encodes text for a path or a query.
fn encode(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>().replace('+', "%20")
}

fn params_of(parts: &Parts) -> ApiResult<BTreeMap<String, String>> {
    let mut params = BTreeMap::new();
    let query = parts.uri.query().unwrap_or_default();
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        if !PARAMS.contains(&name.as_ref()) {
            let detail = format!("unknown query parameter `{name}`");
            return Err(ApiError::invalid(detail, unknown(&name, &PARAMS)));
        }
        if params.insert(name.to_string(), value.into_owned()).is_some() {
            let detail = format!("duplicate query parameter `{name}`");
            return Err(ApiError::invalid(detail, "pass it once"));
        }
    }
    Ok(params)
}

pub(super) struct Gateway {
    rest: Router,
    headers: HeaderMap,
    /// The caller, after `narrowing`.
    access: Access,
    narrowing: Narrowing,
    origin: Origin,
    /// The trace context of the HTTP request.
    transport_parent: Option<TraceParent>,
    /// The `?namespace=` of the MCP endpoint.
    pub(super) named_namespace: Option<String>,
}

impl Gateway {
    pub(super) fn new(rest: Router, parts: &Parts) -> ApiResult<Self> {
        let access = parts.extensions.get::<Access>().cloned().unwrap_or_default();
        access.check_role(Role::Viewer, "MCP")?;

        let mut params = params_of(parts)?;
        let named_namespace = params.remove("namespace");
        if let Some(namespace) = &named_namespace {
            check_namespace(namespace)?;
            access.check_namespace(namespace)?;
        }

        let role = params.get("role").map(|text| text.parse::<Role>()).transpose();
        let role = role.map_err(RequestError::Invalid)?;
        let confine = params.get("confine").map(|text| parsed::<bool>("`confine`", text));
        let is_confined = confine.transpose()?.unwrap_or(false);
        // Unless the endpoint names a namespace, a limited token keeps all of its own.
        let implied = (!access.is_limited()).then(|| NAMESPACE_DEFAULT.to_owned());
        let namespace = named_namespace.clone().or(implied).filter(|_name| is_confined);
        let narrowing = Narrowing { role, namespace };
        let access = narrowing.apply(access);

        let mut headers = HeaderMap::new();
        // The MCP request's own host has passed the allow-list.
        headers.insert(HOST, HeaderValue::from_static("127.0.0.1"));
        if let Some(token) = parts.headers.get(AUTHORIZATION) {
            headers.insert(AUTHORIZATION, token.clone());
        }
        let own = span::current().and_then(|at| Some(traceparent(at.trace, at.span?.0)));
        let own = own.and_then(|text| HeaderValue::try_from(text).ok());
        if let Some(parent) = own.or_else(|| parts.headers.get(TRACEPARENT).cloned()) {
            headers.insert(TRACEPARENT, parent);
        }
        let transport_parent =
            super::header(&parts.headers, TRACEPARENT).and_then(TraceParent::parse);
        let origin = Origin::new(Transport::Mcp, &parts.extensions);
        Ok(Self { rest, headers, access, narrowing, origin, transport_parent, named_namespace })
    }

    /// Prefers a valid trace context in a message's `_meta` to that of the HTTP request. If both
    /// are the same, the HTTP request's span stays between the caller's and the tool's.
    pub(super) fn continue_trace(&mut self, meta: &Value) {
        let Some(parent) = meta[TRACEPARENT].as_str().and_then(TraceParent::parse) else { return };
        if self.transport_parent != Some(parent)
            && let Ok(parent) = HeaderValue::try_from(parent.to_string())
        {
            self.headers.insert(TRACEPARENT, parent);
        }
        if let Some(Ok(state)) = meta[TRACESTATE].as_str().map(HeaderValue::from_str) {
            self.headers.insert(TRACESTATE, state);
        }
    }

    /// The namespace of a tool call: its own, the endpoint's, the token's first, or the default.
    pub(super) fn namespace(&self, given: Option<String>) -> String {
        let home = self.access.home_namespace().unwrap_or(NAMESPACE_DEFAULT);
        given.or_else(|| self.named_namespace.clone()).unwrap_or_else(|| home.to_owned())
    }

    /// Whether the caller's role admits this row of the route table.
    pub(super) fn may_use(&self, (method, path): (route::Method, &str)) -> bool {
        let row = ROUTES.iter().find(|row| row.method == method && row.path == path);
        row.is_some_and(|row| self.access.check_route(row).is_ok())
    }

    /// Sends a request, with a media type and a body if it has one. Fails unless it succeeds.
    pub(super) async fn send(
        &self,
        method: Method,
        target: Target,
        content: Option<(String, Bytes)>,
    ) -> ApiResult {
        let request = self.request(method, &target, content)?;
        let sent = TowerToHyperService::new(self.rest.clone()).call(request);
        let Ok(response) = sent.await;
        if response.status().is_success() {
            return Ok(response);
        }
        Err(read_json::<Problem>(response).await?.into())
    }

    pub(super) async fn get(&self, target: Target) -> ApiResult<Value> {
        read_json(self.send(Method::GET, target, None).await?).await
    }

    pub(super) async fn post(&self, target: Target, body: &Value) -> ApiResult<Value> {
        let body = Some(("application/json".to_owned(), Bytes::from(body.to_string())));
        read_json(self.send(Method::POST, target, body).await?).await
    }

    pub(super) async fn put_blob(&self, bytes: Bytes) -> ApiResult<Stored> {
        let blob = Some(("application/octet-stream".to_owned(), bytes));
        read_json(self.send(Method::PUT, Target::new("/v1/blobs"), blob).await?).await
    }

    pub(super) async fn get_blob(&self, digest: &str) -> ApiResult<Bytes> {
        let target = Target::named("/v1/blobs", "id", digest, "")?;
        read_bytes(self.send(Method::GET, target, None).await?).await
    }

    /// Returns a blob's length, and those of its bytes that are in `range`. Holds no others.
    pub(super) async fn get_blob_range(
        &self,
        digest: &str,
        range: Range<usize>,
    ) -> ApiResult<(usize, Bytes)> {
        let target = Target::named("/v1/blobs", "id", digest, "")?;
        let mut parts = self.send(Method::GET, target, None).await?.into_body().into_data_stream();

        let mut length = 0;
        let mut wanted = BytesMut::new();
        while let Some(part) = parts.next().await {
            let part = part.map_err(|error| RequestError::Unavailable(error.to_string()))?;
            let within = |offset: usize| offset.saturating_sub(length).min(part.len());
            wanted.extend_from_slice(&part[within(range.start)..within(range.end)]);
            length += part.len();
        }
        Ok((length, wanted.freeze()))
    }

    fn request(
        &self,
        method: Method,
        target: &Target,
        content: Option<(String, Bytes)>,
    ) -> ApiResult<Request<Body>> {
        let mut request = Request::builder()
            .method(method)
            .uri(target.0.as_str())
            .extension(self.origin)
            .extension(self.narrowing.clone());
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        let request = match content {
            Some((media_type, bytes)) => request
                .header(CONTENT_TYPE, media_type)
                .header(CONTENT_LENGTH, bytes.len())
                .body(Body::from(bytes)),
            None => request.body(Body::empty()),
        };
        request.map_err(|error| {
            let next = "use shorter names, and a `content_type` without control characters";
            ApiError::invalid(format!("invalid arguments: {error}"), next)
        })
    }
}

pub(super) async fn read_bytes(response: Response) -> ApiResult<Bytes> {
    let whole = response.into_body().collect().await;
    Ok(whole.map_err(|error| RequestError::Unavailable(error.to_string()))?.to_bytes())
}

pub(super) async fn read_json<T: DeserializeOwned>(response: Response) -> ApiResult<T> {
    let bytes = read_bytes(response).await?;
    serde_json::from_slice(&bytes).map_err(|_other| ApiError::unexpected("a JSON body"))
}

#[cfg(test)]
mod tests {
    use super::Target;

    #[test]
    fn name_that_would_reach_another_resource_is_refused() {
        let path = |name| Target::named("", "name", name, "").ok().map(|target| target.0);
        assert_eq!(path(".").as_deref(), Some("/%2F."));
        assert_eq!([path("/."), path("/..")], [None, None]);
    }
}
