//! A row of the route table: a handler, and everything that its requests may carry.

use axum::routing::MethodFilter;
use quorate_types::access::Role;
use quorate_types::service::BorrowedFuture;
use schemars::{JsonSchema, SchemaGenerator};
use serde::{Serialize, Serializer};

use crate::server::admission::NewWork;
use crate::server::operation::{Operation, SchemaFn};
use crate::server::{ApiResult, Input};

/// A handler sees a request only as an [`Input`], which has been checked against the handler's row.
pub(crate) type RouteFn = for<'a> fn(&'a Input) -> BorrowedFuture<'a, ApiResult>;

/// Adds a handler's body and answers to the OpenAPI document.
pub(crate) type DescribeFn = fn(&mut Operation<'_>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum Method {
    /// Also serves `HEAD`.
    Get,
    Post,
    Put,
    Delete,
}

impl Method {
    /// The name in lower case, as OpenAPI spells it.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Post => "post",
            Self::Put => "put",
            Self::Delete => "delete",
        }
    }

    pub(crate) fn serves(self, method: &axum::http::Method) -> bool {
        self.name().eq_ignore_ascii_case(method.as_str())
            || (self == Self::Get && method == axum::http::Method::HEAD)
    }

    pub(crate) const fn filter(self) -> MethodFilter {
        match self {
            Self::Get => MethodFilter::GET,
            Self::Post => MethodFilter::POST,
            Self::Put => MethodFilter::PUT,
            Self::Delete => MethodFilter::DELETE,
        }
    }
}

/// The meaning of `?namespace=` on a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Scope {
    /// The route belongs to no namespace, and rejects the parameter.
    Cluster,
    /// The parameter selects the namespace.
    Namespace,
    /// The parameter or the body selects the namespace. The handler checks the body's.
    #[serde(rename = "namespace")]
    #[schemars(skip)]
    Body,
    /// The parameter is a filter. Without it, the handler covers all of the caller's namespaces.
    #[serde(rename = "namespace")]
    #[schemars(skip)]
    Filter,
    /// The task in the path must belong to the namespace.
    Task,
    /// The agent in the path must belong to the namespace.
    Agent,
    /// The worker of the call in the path must belong to the namespace.
    Call,
    /// The lease in the path must belong to the namespace.
    Lease,
}

/// The kind of change that a route makes, which determines the meaning of `Idempotency-Key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Effect {
    /// Nothing, so a key is trivially honoured.
    Read,
    /// Replicated state, at most once per key.
    Write,
    /// A lease timer or a worker's offer. Each repeat must run, so a key only earns a warning.
    Liveness,
    /// The side effects of an agent. Nothing is recorded, so a key only earns a warning.
    Call,
    /// The end of a call, which happens once. Nothing is recorded, so a key only earns a warning.
    Reply,
}

/// The requests for which a node writes a line to its audit trail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Audited {
    /// None, because the requests are ordinary work.
    Never,
    /// Those that delete keys, and those whose caller is refused.
    KeyDeletes,
    /// All.
    Always,
}

/// The permission that a ticket needs for a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum TicketUse {
    Events,
    Send,
    Stop,
    /// The handler checks the signal's name.
    Signal,
}

/// The request body that a route reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum BodyKind {
    None,
    Json,
    Bytes,
}

/// A query parameter. `GET /v1` lists only its name.
#[derive(Clone, Copy)]
pub(crate) struct Param {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    pub(crate) schema: SchemaFn,
    pub(crate) required: bool,
    /// The least and the greatest value of a number.
    pub(crate) range: Option<(u64, u64)>,
    /// The values of a keyword, or empty for any text.
    pub(crate) choices: &'static [&'static str],
    /// A regular expression that a text must match.
    pub(crate) pattern: Option<&'static str>,
    /// Whether the value is the caller's data, which the audit trail omits.
    pub(crate) is_payload: bool,
}

impl Param {
    /// An optional parameter with the text form of a `T`.
    pub(crate) const fn new<T: JsonSchema>(name: &'static str, description: &'static str) -> Self {
        let schema: SchemaFn = SchemaGenerator::subschema_for::<T>;
        let (range, pattern) = (None, None);
        Self {
            name,
            description,
            schema,
            required: false,
            range,
            choices: &[],
            pattern,
            is_payload: false,
        }
    }

    pub(crate) const fn required(self) -> Self {
        Self { required: true, ..self }
    }

    pub(crate) const fn payload(self) -> Self {
        Self { is_payload: true, ..self }
    }

    pub(crate) const fn one_of(self, choices: &'static [&'static str]) -> Self {
        Self { choices, ..self }
    }

    pub(crate) const fn matching(self, pattern: &'static str) -> Self {
        Self { pattern: Some(pattern), ..self }
    }

    pub(crate) const fn within(self, min: u64, max: u64) -> Self {
        Self { range: Some((min, max)), ..self }
    }
}

impl Serialize for Param {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name)
    }
}

/// A route. `GET /v1` serves the rows in this form.
#[derive(Clone, Copy, Serialize, JsonSchema)]
pub(crate) struct Route {
    pub(crate) method: Method,
    /// The path, with at most one variable. `{*name}` may contain slashes.
    #[serde(serialize_with = "documented_path")]
    pub(crate) path: &'static str,
    pub(crate) what: &'static str,
    /// The query parameters, except `namespace`.
    #[schemars(with = "Vec<String>")]
    pub(crate) params: &'static [Param],
    /// The query parameters that may be repeated.
    pub(crate) repeatable: &'static [&'static str],
    /// The least role that may use the route, or `None` if it needs no token.
    pub(crate) role: Option<Role>,
    pub(crate) scope: Scope,
    /// Whether a token that is limited to namespaces may use this cluster-wide route.
    pub(crate) shared: bool,
    pub(crate) effect: Effect,
    pub(crate) audited: Audited,
    /// Whether a token that is restricted to backups may use the route.
    pub(crate) for_backups: bool,
    /// Whether a token that is restricted to calls may use the route, for its own capabilities.
    pub(crate) for_calls: bool,
    /// Whether a token that is restricted to metrics may use the route.
    pub(crate) for_metrics: bool,
    /// The permission with which a ticket may use the route, for the session in the path.
    pub(crate) ticket: Option<TicketUse>,
    /// Whether a write can succeed while the system group has no quorum.
    pub(crate) without_quorum: bool,
    pub(crate) body: BodyKind,
    /// Whether the handler evaluates `If-Match` and `If-None-Match`.
    pub(crate) preconditions: bool,
    /// Whether an unknown query parameter only earns a warning. Probes and scrapers add their own.
    pub(crate) lenient: bool,
    /// The gate at which a request waits once its body has arrived.
    #[serde(skip)]
    pub(crate) gate: Option<NewWork>,
    /// Whether a successful response names the leader, to which a client may send its next request.
    #[serde(skip)]
    pub(crate) names_leader: bool,
    /// Whether the handler notices the end of its token itself, so that no response is withheld.
    #[serde(skip)]
    pub(crate) rechecks_token: bool,
    #[serde(skip)]
    pub(crate) handler: RouteFn,
    #[serde(skip)]
    pub(crate) describe: DescribeFn,
    /// The JSON body of a handler that parses the bytes itself.
    #[serde(skip)]
    pub(crate) parses: Option<SchemaFn>,
    /// The type of the path's variable, if the scope does not imply it and it is not any text.
    #[serde(skip)]
    pub(crate) variable: Option<SchemaFn>,
}

fn documented_path<S: Serializer>(path: &str, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&path.replace("{*", "{"))
}

impl Route {
    /// A route without parameters, body or preconditions. It writes unless its method is `GET`.
    /// A route is audited automatically if it needs an operator or its method is `DELETE`.
    pub(crate) const fn new(
        method: Method,
        path: &'static str,
        role: Option<Role>,
        scope: Scope,
        handler: RouteFn,
        describe: DescribeFn,
        what: &'static str,
    ) -> Self {
        let effect = if matches!(method, Method::Get) { Effect::Read } else { Effect::Write };
        let audited = match (role, method) {
            (Some(Role::Operator | Role::Admin), _) | (_, Method::Delete) => Audited::Always,
            (
                None | Some(Role::Viewer | Role::Worker),
                Method::Get | Method::Post | Method::Put,
            ) => Audited::Never,
        };

        Self {
            method,
            path,
            what,
            params: &[],
            repeatable: &[],
            role,
            scope,
            shared: false,
            effect,
            audited,
            for_backups: false,
            for_calls: false,
            for_metrics: false,
            ticket: None,
            without_quorum: false,
            body: BodyKind::None,
            preconditions: false,
            lenient: false,
            gate: None,
            names_leader: false,
            rechecks_token: false,
            handler,
            describe,
            parses: None,
            variable: None,
        }
    }

    pub(crate) const fn params(self, params: &'static [Param]) -> Self {
        Self { params, ..self }
    }

    pub(crate) const fn repeatable(self, repeatable: &'static [&'static str]) -> Self {
        Self { repeatable, ..self }
    }

    pub(crate) const fn effect(self, effect: Effect) -> Self {
        Self { effect, ..self }
    }

    pub(crate) const fn audited(self, audited: Audited) -> Self {
        let is_administrative = matches!(self.role, Some(Role::Operator | Role::Admin));
        assert!(!is_administrative, "an administrative route is always audited");
        Self { audited, ..self }
    }

    pub(crate) const fn without_quorum(self) -> Self {
        Self { without_quorum: true, ..self }
    }

    pub(crate) const fn for_backups(self) -> Self {
        Self { for_backups: true, ..self }
    }

    pub(crate) const fn for_calls(self) -> Self {
        Self { for_calls: true, ..self }
    }

    pub(crate) const fn for_metrics(self) -> Self {
        Self { for_metrics: true, ..self }
    }

    pub(crate) const fn ticket(self, permission: TicketUse) -> Self {
        Self { ticket: Some(permission), ..self }
    }

    pub(crate) const fn gate(self, work: NewWork) -> Self {
        Self { gate: Some(work), ..self }
    }

    pub(crate) const fn names_leader(self) -> Self {
        Self { names_leader: true, ..self }
    }

    pub(crate) const fn rechecks_token(self) -> Self {
        Self { rechecks_token: true, ..self }
    }

    pub(crate) const fn shared(self) -> Self {
        Self { shared: true, ..self }
    }

    pub(crate) const fn lenient(self) -> Self {
        Self { lenient: true, ..self }
    }

    /// Marks a handler that takes its body as an argument. Only `route!` calls this.
    pub(crate) const fn json(self) -> Self {
        Self { body: BodyKind::Json, ..self }
    }

    pub(crate) const fn parses<T: JsonSchema>(self) -> Self {
        let schema: SchemaFn = SchemaGenerator::subschema_for::<T>;
        Self { body: BodyKind::Json, parses: Some(schema), ..self }
    }

    pub(crate) const fn variable<T: JsonSchema>(self) -> Self {
        let schema: SchemaFn = SchemaGenerator::subschema_for::<T>;
        Self { variable: Some(schema), ..self }
    }

    pub(crate) const fn bytes(self) -> Self {
        Self { body: BodyKind::Bytes, ..self }
    }

    pub(crate) const fn preconditions(self) -> Self {
        Self { preconditions: true, ..self }
    }
}
