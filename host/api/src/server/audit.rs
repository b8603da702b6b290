//! The audit trail: one log line for each administrative or destructive request.
//!
//! The tables of routes and frames say which requests are audited. Each gets an [`AuditLine`] before
//! its caller is checked. The line is written when it is dropped, so no refusal, early return or
//! closed connection can skip it. A line holds names and ids, but no body and no error text, which
//! may quote a body.
//!
//! A killed node drops nothing, so a permitted request also gets an *intent* line before it runs.

mod keys;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::Request;
use axum::http::Extensions;
use axum::response::Response;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use quorate_types::problem::Problem;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::text::{clipped, redact};
use quorate_types::{Digest, ErrorCode, TraceId};
use tracing::Level;

pub(crate) use self::keys::deletes_keys;
use crate::server::access::Access;
use crate::server::connection::Slot;
use crate::server::route::{Audited, Method, Route, Scope};
use crate::server::{ApiError, Input, Shared};

/// The `tracing` target of the audit trail's lines, which have the level `INFO`.
pub const AUDIT_TARGET: &str = "quorate_audit";
/// The target of the intent lines. Collectors that select by the prefix [`AUDIT_TARGET`] expect one
/// line for each request, so this target lacks that prefix.
pub const INTENT_TARGET: &str = "quorate_intent";
/// Applications may delete thousands of keys per second, so a filter can select those lines.
const KEYS_TARGET: &str = "quorate_audit::keys";

/// Bytes of one value, and of a line's details, beyond which details are only counted. Container
/// runtimes split lines at 16 KiB.
const VALUE_BYTES_MAX: usize = 1024;
const DETAILS_BYTES_MAX: usize = 8 << 10;

/// Lines per window for callers without a valid token, who must not be able to fill the log's disk.
/// Further lines are counted, and the next one reports their number.
const ANONYMOUS_LINES_MAX: u32 = 300;
const ANONYMOUS_WINDOW: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Transport {
    Http,
    Stream,
    Mcp,
}

impl Transport {
    const fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Stream => "stream",
            Self::Mcp => "mcp",
        }
    }
}

/// The way by which a request arrived. An in-process request carries it as an extension.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    transport: Transport,
    client: Option<SocketAddr>,
}

impl Origin {
    pub(crate) fn new(transport: Transport, extensions: &Extensions) -> Self {
        Self { transport, client: extensions.get::<Arc<Slot>>().map(|slot| slot.client) }
    }
}

/// The rate limit on the lines of callers without a valid token.
#[derive(Debug, Default)]
pub(crate) struct AnonymousLines {
    window_start: Option<Instant>,
    written: u32,
    skipped: u64,
}

impl AnonymousLines {
    /// Returns the number of lines skipped since the last one, or `None` to skip this one too.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        if self.window_start.is_none_or(|start| now - start >= ANONYMOUS_WINDOW) {
            self.window_start = Some(now);
            self.written = 0;
        }
        if self.written == ANONYMOUS_LINES_MAX {
            self.skipped += 1;
            return None;
        }

        self.written += 1;
        Some(std::mem::take(&mut self.skipped))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Outcome {
    /// The request was dropped before its end, because the caller left or the node is stopping.
    #[default]
    Interrupted,
    Succeeded,
    Denied(ErrorCode),
    Failed(ErrorCode),
    /// The change may have been made, or may still be.
    InDoubt(ErrorCode),
}

impl Outcome {
    fn of(problem: &Problem) -> Self {
        match problem.status {
            401 | 403 => Self::Denied(problem.code()),
            500..=504 => Self::InDoubt(problem.code()),
            _ => Self::Failed(problem.code()),
        }
    }

    const fn name_and_code(self) -> (&'static str, Option<&'static str>) {
        match self {
            Self::Interrupted => ("unknown", Some("interrupted")),
            Self::Succeeded => ("ok", None),
            Self::Denied(code) => ("denied", Some(code.name())),
            Self::Failed(code) => ("failed", Some(code.name())),
            Self::InDoubt(code) => ("unknown", Some(code.name())),
        }
    }
}

/// The line of one request, which is written on drop.
pub(crate) struct AuditLine {
    api: Shared,
    audited: Audited,
    origin: Origin,
    trace: TraceId,
    operation: String,
    fields: Mutex<Fields>,
}

/// The parts of a line that become known while its request runs.
#[derive(Default)]
struct Fields {
    actor: Option<String>,
    path: Option<String>,
    namespace: Option<String>,
    details: Vec<String>,
    details_bytes: usize,
    omitted: u64,
    deletes_keys: bool,
    /// Whether the response's body decides the outcome, and not its status.
    is_streamed: bool,
    outcome: Outcome,
}

impl AuditLine {
    pub(crate) fn new(
        api: &Shared,
        audited: Audited,
        origin: Origin,
        trace: TraceId,
        operation: String,
    ) -> Self {
        Self { api: Arc::clone(api), audited, origin, trace, operation, fields: Mutex::default() }
    }

    /// Starts the line of an HTTP request if its route is audited, and attaches it to the request.
    pub(crate) fn attach(
        api: &Shared,
        route: &Route,
        trace: TraceId,
        request: &mut Request,
    ) -> Option<Arc<Self>> {
        if route.audited == Audited::Never {
            return None;
        }

        let inherited = request.extensions().get::<Origin>().copied();
        let origin =
            inherited.unwrap_or_else(|| Origin::new(Transport::Http, request.extensions()));
        let operation = format!("{} {}", request.method(), route.path.replace("{*", "{"));
        let mut line = Self::new(api, route.audited, origin, trace, operation);

        let path = line.sanitize(&percent_decode_str(request.uri().path()).decode_utf8_lossy());
        line.fields.get_mut().path = Some(path);
        line.fields.get_mut().deletes_keys = route.method == Method::Delete;
        if route.scope == Scope::Namespace {
            line.set_namespace(NAMESPACE_DEFAULT);
        }

        let query = request.uri().query().unwrap_or_default();
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            if name == "namespace" {
                line.set_namespace(&value);
            } else if route.params.iter().any(|param| param.name == name && !param.is_payload) {
                line.note(&name, value);
            }
        }

        let line = Arc::new(line);
        request.extensions_mut().insert(Arc::clone(&line));
        Some(line)
    }

    pub(crate) fn set_caller(&self, access: &Access) {
        self.fields.lock().actor = Some(access.actor().to_owned());
    }

    pub(crate) fn set_namespace(&self, namespace: &str) {
        self.fields.lock().namespace = Some(self.sanitize(namespace));
    }

    /// Adds `name=value` to the details, unless they have it.
    pub(crate) fn note(&self, name: &str, value: impl ToString) {
        let mut fields = self.fields.lock();
        if fields.details_bytes >= DETAILS_BYTES_MAX {
            fields.omitted += 1;
            return;
        }

        // Quotes keep a value from posing as further details.
        let value = self.sanitize(&value.to_string());
        let is_plain = value.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'"');
        let detail = if is_plain { format!("{name}={value}") } else { format!("{name}={value:?}") };
        if !fields.details.contains(&detail) {
            fields.details_bytes += detail.len() + 1;
            fields.details.push(detail);
        }
    }

    /// Hides a token that the caller sent in the place of a name, and bounds the text.
    fn sanitize(&self, text: &str) -> String {
        let text = clipped(redact(text), VALUE_BYTES_MAX);
        let is_admin_token =
            |part: &str| self.api.options.token.accepts(&Digest::of(part.trim().as_bytes()));

        // The admin token has no prefix. It is a path's last variable, and may contain slashes.
        let starts = text.match_indices('/').map(|(index, _slash)| index + 1).take(4);
        match std::iter::once(0).chain(starts).find(|start| is_admin_token(&text[*start..])) {
            Some(start) => format!("{}[hidden]", &text[..start]),
            None => text,
        }
    }

    /// Logs the request before it can take effect. A filter that drops its audit line drops this one too.
    pub(crate) fn write_intent(&self) {
        let fields = self.fields.lock();
        let is_wanted = if self.audited == Audited::KeyDeletes {
            fields.deletes_keys && tracing::enabled!(target: KEYS_TARGET, Level::INFO)
        } else {
            tracing::enabled!(target: AUDIT_TARGET, Level::INFO)
        };
        if !is_wanted {
            return;
        }

        tracing::info!(
            target: INTENT_TARGET,
            parent: None,
            actor = fields.actor,
            operation = self.operation,
            path = fields.path,
            namespace = fields.namespace,
            details = (!fields.details.is_empty()).then(|| fields.details.join(" ")),
            transport = self.origin.transport.name(),
            client = self.origin.client.map(tracing::field::display),
            trace = %self.trace,
            "audit intent"
        );
    }

    /// Records success, unless a part of the request has failed.
    pub(crate) fn succeed(&self) {
        let mut fields = self.fields.lock();
        if fields.outcome == Outcome::Interrupted {
            fields.outcome = Outcome::Succeeded;
        }
    }

    pub(crate) fn fail(&self, error: impl Into<ApiError>) {
        self.fields.lock().outcome = Outcome::of(error.into().problem());
    }

    /// Leaves the outcome to the response's body, which must hold the returned line until its end.
    pub(crate) fn streamed(self: &Arc<Self>) -> Arc<Self> {
        self.fields.lock().is_streamed = true;
        Arc::clone(self)
    }

    /// Takes the outcome from a response whose error is not rendered yet.
    pub(crate) fn answer(&self, response: &Response) {
        let is_streamed = self.fields.lock().is_streamed;
        match response.extensions().get::<ApiError>() {
            Some(error) => self.fail(error.clone()),
            None if is_streamed => {}
            None => self.succeed(),
        }
    }
}

impl Drop for AuditLine {
    fn drop(&mut self) {
        let mut fields = std::mem::take(self.fields.get_mut());
        let is_about_keys = self.audited == Audited::KeyDeletes;
        if is_about_keys && !fields.deletes_keys && !matches!(fields.outcome, Outcome::Denied(_)) {
            return;
        }

        if fields.omitted > 0 {
            fields.details.push(format!("omitted={}", fields.omitted));
        }
        let mut skipped = None;
        if fields.actor.is_none() {
            let Some(count) = self.api.anonymous_lines.lock().admit(Instant::now()) else { return };
            skipped = (count > 0).then_some(count);
            fields.details.clear();
        }

        let details = (!fields.details.is_empty()).then(|| fields.details.join(" "));
        let (outcome, code) = fields.outcome.name_and_code();
        // An event's target must be a constant.
        macro_rules! write_to {
            ($target:expr) => {
                tracing::info!(
                    target: $target,
                    parent: None,
                    actor = fields.actor,
                    operation = self.operation,
                    path = fields.path,
                    namespace = fields.namespace,
                    details,
                    outcome,
                    code,
                    transport = self.origin.transport.name(),
                    client = self.origin.client.map(tracing::field::display),
                    trace = %self.trace,
                    skipped,
                    "audit"
                )
            };
        }
        if is_about_keys { write_to!(KEYS_TARGET) } else { write_to!(AUDIT_TARGET) }
    }
}

impl Input {
    /// The request's line, if its route is audited.
    pub(crate) fn audit_line(&self) -> Option<&Arc<AuditLine>> {
        self.parts.extensions.get()
    }

    /// Adds a name, an id or a count to the request's line. The path and the query are there already.
    pub(crate) fn audit(&self, name: &str, value: impl ToString) {
        if let Some(line) = self.audit_line() {
            line.note(name, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymous_lines_beyond_the_limit_are_counted() {
        let mut lines = AnonymousLines::default();
        let start = Instant::now();

        let written = (0..ANONYMOUS_LINES_MAX + 7).filter_map(|_line| lines.admit(start));
        assert_eq!(written.count(), ANONYMOUS_LINES_MAX as usize);
        assert_eq!(lines.admit(start + ANONYMOUS_WINDOW), Some(7));
        assert_eq!(lines.admit(start + ANONYMOUS_WINDOW), Some(0));
    }
}
