//! The request extractor. [`dispatch`] checks a request against its row of the route table, and is
//! the only caller of handlers, so no route can ignore a role, parameter, precondition or body.

use axum::body::Body;
use axum::extract::{FromRequestParts as _, RawPathParams, Request as HttpRequest};
use axum::http::HeaderValue;
use axum::http::request::Parts;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use http_body::Body as _;
use parking_lot::Mutex;
use quorate_types::TraceId;
use quorate_types::access::Role;
use quorate_types::http::{
    DEADLINE_MS_MAX, HEADER_DEADLINE_MS, HEADER_LEADER, HEADER_WARNING, capability_warning,
    name_of_segment,
};
use quorate_types::kv::key::check_namespace;
use quorate_types::kv::{KvRead, KvReadResult};
use quorate_types::service::{Consistency, TypedRequest, op};
use quorate_types::session::SessionId;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::text::clipped;
use serde::de::DeserializeOwned;

use crate::server::access::{Access, ticket};
use crate::server::admission::{NewWork, Permit};
use crate::server::connection::Slot;
use crate::server::params::{Params, Parse, parsed};
use crate::server::preconditions::Preconditions;
use crate::server::response_body::{ReadMemory, read_within_budget};
use crate::server::response_budget::Account;
use crate::server::route::{Audited, BodyKind, Effect, Method, Route, TicketUse};
use crate::server::sequence::{self, HEADER_SEQUENCE};
use crate::server::{
    ApiError, ApiResult, DEADLINE_MS_DEFAULT, Shared, body, headers, idempotency, ownership,
};

/// Warnings per response, and bytes per warning. Proxies reject responses with long headers.
const WARNINGS_MAX: usize = 8;
const WARNING_BYTES_MAX: usize = 384;

/// A request whose parts are all known to its route.
pub(crate) struct Input {
    pub(crate) api: Shared,
    pub(crate) access: Access,
    pub(crate) parts: Parts,
    pub(crate) trace: TraceId,
    pub(crate) params: Params,
    pub(crate) preconditions: Preconditions,
    /// The `Idempotency-Key`, without quotes. Handlers use it through [`idempotency`].
    pub(crate) key: Option<String>,
    /// Whether the key counts against its namespace's cap. An operator must be able to raise that.
    pub(crate) key_is_capped: bool,
    /// The path's variable, or empty if it has none.
    pub(crate) segment: String,
    /// The path's second variable, or empty if it has none.
    pub(crate) subresource: String,
    /// The connection's account in the budget for responses.
    pub(crate) account: Account,
    /// The memory of a `GET` that gathers more than a page.
    pub(crate) read_memory: ReadMemory,
    deadline_ms: Option<u64>,
    gate: Option<NewWork>,
    permit: Mutex<Option<Permit>>,
    body: Mutex<Body>,
    warnings: Mutex<Vec<String>>,
}

/// The caller, the trace id, the connection's account and the path's variable. The router passes
/// them as extensions instead.
pub(crate) type Resolved = (Access, TraceId, Account, String);

pub(crate) async fn dispatch(
    route: &Route,
    api: Shared,
    request: HttpRequest,
    resolved: Option<Resolved>,
) -> Response {
    let (parts, mut body) = request.into_parts();
    let will_send_body = body::is_sent_unasked(&parts.headers);
    let response = match Input::of(route, api, parts, resolved).await {
        Ok(mut input) => {
            input.body = Mutex::new(body);
            let mut response = input.run(route).await.into_response();
            for warning in input.warnings.get_mut().iter() {
                response.headers_mut().append(HEADER_WARNING, ascii(warning));
            }
            if route.names_leader
                && input.access.ticket().is_none()
                && response.status().is_success()
                && let Some(url) = input.api.node.leader_url()
                && let Ok(url) = HeaderValue::try_from(url)
            {
                response.headers_mut().insert(HEADER_LEADER, url);
            }
            if response.status().is_success() && sequence::is_offered(route, &input) {
                response.headers_mut().insert(HEADER_SEQUENCE, HeaderValue::from_static("1"));
            }
            body = input.take_body();
            if route.rechecks_token { response } else { input.access.guard(input.api, response) }
        }
        Err(error) => error.into_response(),
    };
    if will_send_body && !body.is_end_stream() {
        body::drain(&mut body).await;
    }
    response
}

fn ascii(text: &str) -> HeaderValue {
    let escape = |c: char| match c {
        ' '..='~' => c.to_string(),
        _other => c.escape_default().to_string(),
    };
    HeaderValue::try_from(text.chars().map(escape).collect::<String>())
        .unwrap_or_else(|_impossible| HeaderValue::from_static(""))
}

impl Input {
    async fn of(
        route: &Route,
        api: Shared,
        mut parts: Parts,
        resolved: Option<Resolved>,
    ) -> Result<Self, ApiError> {
        let (access, trace, account, variables) = match resolved {
            Some((access, trace, account, segment)) => {
                (access, trace, account, Some([segment, String::new()]))
            }
            None => {
                let path = RawPathParams::from_request_parts(&mut parts, &()).await.ok();
                let variables = path.map(|path| {
                    let mut texts = path.iter().map(|(_name, text)| name_of_segment(text));
                    std::array::from_fn(|_index| texts.next().unwrap_or_default().to_owned())
                });
                let access = parts.extensions.remove::<Access>().unwrap_or_default();
                let trace = parts.extensions.get::<TraceId>().copied().unwrap_or_default();
                (access, trace, api.account(Slot::among(&parts.extensions)), variables)
            }
        };
        access.check_route(route)?;
        let [segment, subresource] = variables.ok_or_else(|| {
            ApiError::invalid("the path is not UTF-8", "percent-encode UTF-8 text")
        })?;
        let params = Params::of(route, parts.uri.query().unwrap_or_default())?;
        params.text("namespace").filter(|_name| !route.lenient).map(check_namespace).transpose()?;
        let headers = &parts.headers;
        headers::check_plain_body(headers)?;

        let mut key = idempotency::key_of(route, headers)?;
        if let Some(claims) = access.ticket() {
            let own = &claims.session;
            let namespace = params.text("namespace").unwrap_or(own.namespace());
            if SessionId::new(namespace, &segment, &subresource) != *own {
                return Err(ticket::refuses("another session").into());
            }

            // A turn keeps its own key. Any other would take a place in a table that the namespace
            // shares, even for a request that fails.
            key = match route.ticket {
                Some(TicketUse::Send) => key.map(|key| idempotency::in_session(own, &key)),
                Some(TicketUse::Events | TicketUse::Stop | TicketUse::Signal) | None => None,
            };
        }

        Ok(Self {
            api,
            access,
            trace,
            preconditions: Preconditions::of(route, headers)?,
            key,
            key_is_capped: route.role < Some(Role::Operator),
            segment,
            subresource,
            read_memory: ReadMemory::new(&account),
            account,
            deadline_ms: headers::one(headers, HEADER_DEADLINE_MS, deadline)?,
            gate: route.gate,
            permit: Mutex::new(None),
            params,
            parts,
            body: Mutex::default(),
            warnings: Mutex::default(),
        })
    }

    /// A request that has arrived as a frame of a worker's stream, and so has no path or headers.
    pub(crate) fn of_frame(
        api: Shared,
        access: Access,
        account: Account,
        trace: TraceId,
        deadline_ms: u64,
    ) -> Self {
        Self {
            api,
            access,
            parts: HttpRequest::new(()).into_parts().0,
            trace,
            params: Params::default(),
            preconditions: Preconditions::default(),
            key: None,
            key_is_capped: true,
            segment: String::new(),
            subresource: String::new(),
            read_memory: ReadMemory::new(&account),
            account,
            deadline_ms: Some(deadline_ms),
            gate: None,
            permit: Mutex::new(None),
            body: Mutex::default(),
            warnings: Mutex::default(),
        }
    }

    async fn run(&self, route: &Route) -> ApiResult {
        let is_unknown = |name: &str| route.params.iter().all(|param| param.name != name);
        for name in self.params.names().filter(|name| route.lenient && is_unknown(name)) {
            self.warn(format!("the unknown query parameter `{name}` is ignored"));
        }
        idempotency::warn_if_ineffective(route, self);
        if route.body == BodyKind::None {
            body::check_absent(&self.api, &self.parts.headers, self.take_body()).await?;
        }
        // A handler that deletes keys writes the line itself, once it knows the keys.
        if route.audited == Audited::Always
            && let Some(line) = self.audit_line()
        {
            line.write_intent();
        }
        if route.effect == Effect::Write && route.role >= Some(Role::Operator) {
            self.access.check_not_retired(&self.api, self.deadline()).await?;
        }
        if route.effect == Effect::Write && !route.without_quorum {
            self.access.await_revocations(&self.api, self.deadline()).await?;
            self.access.check_valid(&self.api)?;
        }
        ownership::check(route.scope, self).await?;
        let handler = || (route.handler)(self);
        if route.method == Method::Get {
            return self.access.while_valid(&self.api, read_within_budget(self, handler)).await?;
        }

        let work = handler();
        // A write is not abandoned, because its caller must learn whether it happened.
        if route.effect == Effect::Write || route.rechecks_token {
            return work.await;
        }
        self.access.while_valid(&self.api, work).await?
    }

    /// The path's variable, parsed.
    pub(crate) fn id<T: Parse>(&self) -> Result<T, ApiError> {
        parsed("the path", &self.segment)
    }

    /// The namespace that the query or the caller's ticket names, if any.
    pub(crate) fn named_namespace(&self) -> Option<&str> {
        let of_ticket = || Some(self.access.ticket()?.session.namespace());
        self.params.text("namespace").or_else(of_ticket)
    }

    pub(crate) fn namespace(&self) -> String {
        self.named_namespace().unwrap_or(NAMESPACE_DEFAULT).to_owned()
    }

    /// The namespace that scopes the request's idempotency key. It is always one of the caller's.
    pub(crate) fn key_scope(&self) -> String {
        let namespace = self.namespace();
        let home = self.access.home_namespace().filter(|_home| !self.access.allows(&namespace));
        home.map_or(namespace, str::to_owned)
    }

    pub(crate) fn deadline_or(&self, default_ms: u64) -> u64 {
        let deadline_ms = self.deadline_ms.unwrap_or(default_ms);
        self.permit.lock().as_ref().map_or(deadline_ms, |permit| permit.time_left_ms(deadline_ms))
    }

    pub(crate) fn deadline(&self) -> u64 {
        self.deadline_or(DEADLINE_MS_DEFAULT)
    }

    /// The deadline, without deducting the waits at gates.
    fn whole_deadline(&self) -> u64 {
        self.deadline_ms.unwrap_or(DEADLINE_MS_DEFAULT)
    }

    /// The position after which a stream starts. `Last-Event-ID` overrides `?after=`, which a
    /// browser repeats unchanged when it reconnects.
    pub(crate) fn after<T: Parse>(&self) -> Result<Option<T>, ApiError> {
        let after = self.params.one("after")?;
        let last = headers::one(&self.parts.headers, "Last-Event-ID", |id| Ok(id.to_owned()))?;
        let last = last.filter(|id| !id.is_empty());
        Ok(last.map(|id| parsed("the Last-Event-ID", &id)).transpose()?.or(after))
    }

    /// Sends a request that reads, or only renews, within the client's deadline.
    pub(crate) async fn request<T>(&self, request: impl Into<TypedRequest<T>>) -> ApiResult<T> {
        let permit = self.permit.lock().take();
        let Some(mut permit) = permit else {
            return self.api.request(request, self.deadline()).await;
        };

        let reply = self.api.request_with(&mut permit, request.into(), self.whole_deadline()).await;
        *self.permit.lock() = Some(permit);
        Ok(reply?)
    }

    /// Frees the request's place at the route's gate while its input blobs are checked. The next
    /// [`Self::request`] takes a place there again.
    pub(crate) async fn admit_to_blobs(&self) -> Result<(), ApiError> {
        let permit = self.permit.lock().take();
        let Some(mut permit) = permit else { return Ok(()) };

        let admitted = self.api.admission.admit_to_blobs(&mut permit, self.whole_deadline()).await;
        *self.permit.lock() = Some(permit);
        Ok(admitted?)
    }

    /// Performs one key-value read. Also returns whether the result may be stale.
    pub(crate) async fn read_kv(
        &self,
        read: KvRead,
        consistency: Consistency,
    ) -> Result<(KvReadResult, bool), ApiError> {
        let (found, stale) = self.request(op::kv_read(vec![read], consistency)).await?;
        Ok((only(found)??, stale))
    }

    pub(crate) fn take_body(&self) -> Body {
        std::mem::take(&mut *self.body.lock())
    }

    /// Reads the body, which `what` names in errors, and then waits at the route's gate. So a slow
    /// sender holds no permit, and a refused body is never parsed.
    pub(crate) async fn bytes(&self, what: &str, limit: u64) -> Result<Bytes, ApiError> {
        let bytes =
            body::read(&self.api, &self.parts.headers, self.take_body(), what, limit).await?;
        if let Some(work) = self.gate.filter(|_work| self.permit.lock().is_none()) {
            let permit = self.api.admission.admit(work, bytes.len(), self.deadline()).await?;
            *self.permit.lock() = Some(permit);
        }
        Ok(bytes)
    }

    /// Tells the route's gate how many tasks the body holds.
    pub(crate) fn count_tasks(&self, tasks: usize) {
        if let Some(permit) = &mut *self.permit.lock() {
            permit.count_tasks(tasks);
        }
    }

    /// Frees the request's place at the route's gate, once its work is committed.
    pub(crate) fn leave_gate(&self) {
        self.permit.lock().take();
    }

    pub(crate) async fn json_bytes(&self) -> Result<Bytes, ApiError> {
        self.bytes("the JSON body", self.api.options.json_bytes_max).await
    }

    pub(crate) async fn json<T: DeserializeOwned>(&self) -> Result<T, ApiError> {
        let bytes = self.json_bytes().await?;
        body::json_reporting("JSON body", &bytes, &mut |path| self.warn_of_field(&path))
    }

    pub(crate) fn warn_of_field(&self, path: &serde_ignored::Path<'_>) {
        let path = path.to_string().replace(".?", "");
        self.warn(format!("the unknown field `{path}` is ignored"));
    }

    /// Reports a likely mistake in a response header.
    pub(crate) fn warn(&self, warning: String) {
        let (mut warnings, warning) = (self.warnings.lock(), clipped(warning, WARNING_BYTES_MAX));
        if warnings.len() < WARNINGS_MAX && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }

    pub(crate) fn warn_of_capabilities(&self, capabilities: &[String]) {
        let warnings = capabilities.iter().filter_map(|name| capability_warning(name));
        warnings.for_each(|warning| self.warn(warning));
    }

    /// A JSON body that also lists the warnings so far, if there are any.
    pub(crate) fn with_warnings<T: serde::Serialize>(&self, body: T) -> axum::Json<Warned<T>> {
        axum::Json(Warned { body, warnings: self.warnings.lock().clone() })
    }
}

/// A response, with the warnings that its request caused.
#[derive(serde::Serialize, schemars::JsonSchema)]
#[schemars(rename = "{T}Response")]
pub(crate) struct Warned<T> {
    #[serde(flatten)]
    body: T,
    /// Likely mistakes in the request.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// Parses a deadline in milliseconds.
pub(crate) fn deadline(text: &str) -> Result<u64, ApiError> {
    text.parse().ok().filter(|ms| (1..=DEADLINE_MS_MAX).contains(ms)).ok_or_else(|| {
        ApiError::invalid(
            format!("invalid deadline `{text}`"),
            format!("set {HEADER_DEADLINE_MS} (or deadline_ms) to 1 to {DEADLINE_MS_MAX} ms"),
        )
    })
}

/// The single result of a request with a single item.
pub(crate) fn only<T>(results: Vec<T>) -> Result<T, ApiError> {
    let [one] =
        <[T; 1]>::try_from(results).map_err(|_others| ApiError::unexpected("one result"))?;
    Ok(one)
}
