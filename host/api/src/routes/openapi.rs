//! `/v1/openapi.json`: the OpenAPI 3.1 document. A route's body and answers come from its handler's
//! signature, and everything else from its row of the route table.

use std::sync::LazyLock;

use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use bytes::Bytes;
use quorate_types::http::{
    DEADLINE_MS_MAX, HEADER_DEADLINE_MS, HEADER_LEADER, HEADER_TRACE, HEADER_WARNING,
};
use quorate_types::kv::LeaseId;
use quorate_types::problem::Problem;
use quorate_types::worker::WorkerCallId;
use quorate_types::{AgentId, TaskId, TraceId};
use schemars::SchemaGenerator;
use serde_json::{Map, Value, json};

use super::parameters::KEY_PATTERN;
use super::table::ROUTES;
use crate::server::answer::raw_answer;
use crate::server::middleware::HEADER_BUFFERING;
use crate::server::operation::{JSON, OCTET_STREAM, Operation, Schemas};
use crate::server::route::{BodyKind, Effect, Method, Route, Scope};
use crate::server::sequence::{self, HEADER_SEQUENCE};
use crate::server::sse::EVENT_STREAM;
use crate::server::{ApiResult, Input};

/// The value of `If-Match` and `If-None-Match`.
const TAGS_PATTERN: &str = r#"^(\*|(W/)?"[!#-~]*"(, ?(W/)?"[!#-~]*")*)$"#;

/// The compatibility promise, as `GET /v1` and the document state it.
pub(super) const STABILITY: &str = "A later release may add routes, parameters and fields, and its \
                                    changelog lists any change that breaks a documented use";

/// Each error status, with the name and description of its response.
const PROBLEMS: [(u16, &str, &str); 17] = [
    (400, "Invalid", "The request is malformed, or spans several partition keys."),
    (401, "Unauthorized", "The token is missing, wrong, revoked or expired."),
    (403, "Forbidden", "The token, the host name or the plugin is not allowed."),
    (404, "NotFound", "The resource does not exist."),
    (405, "MethodNotAllowed", "The route does not support the method."),
    (408, "BodyTooSlow", "The request body arrived too slowly."),
    (409, "Conflict", "The request conflicts with the current state or the feature level."),
    (410, "Compacted", "The revision is no longer stored."),
    (412, "PreconditionFailed", "If-Match or If-None-Match is false."),
    (413, "TooLarge", "A size limit was exceeded."),
    (415, "UnsupportedEncoding", "The request body is compressed."),
    (429, "Busy", "A queue is full, and nothing was applied."),
    (500, "Internal", "The node hit a bug."),
    (502, "AgentFailed", "The agent failed."),
    (503, "Unavailable", "There is no quorum, or the node is starting or overloaded."),
    (504, "Timeout", "The deadline passed. A write may still take effect."),
    (507, "Full", "Storage is at its limit."),
];

static DOCUMENT: LazyLock<Bytes> = LazyLock::new(|| Bytes::from(build().to_string()));

raw_answer! {
    /// The OpenAPI document.
    Document, |operation| operation.json::<Map<String, Value>>(200, "An OpenAPI 3.1 document.")
}

pub(crate) async fn document(_input: &Input) -> ApiResult<Document> {
    Ok(Document(([(CONTENT_TYPE, JSON)], Bytes::clone(&DOCUMENT)).into_response()))
}

fn build() -> Value {
    let mut schemas = Schemas::new();
    let description = format!(
        "Every node serves this API. {STABILITY}.\n\nEvery operation also takes the headers in \
         `components.parameters`: `{HEADER_DEADLINE_MS}` and `traceparent`.\n\n\
         Texts are limited in bytes, which a schema cannot express. A longer \
         one gets 413 with `limit_bytes`.\n\n`/v1/http/{{capability}}/{{path}}` passes any method, \
         query and headers to an agent, and so has no operation here."
    );
    let mut document = json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Quorate",
            "version": env!("CARGO_PKG_VERSION"),
            "description": description,
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "servers": [{ "url": "/" }],
    });
    document["components"] = components(&mut schemas.responses);
    for route in ROUTES {
        let item = &mut document["paths"][route.path.replace("{*", "{")];
        let method = route.method.name();
        item[method] = operation(route, &mut schemas);
        // Every `GET` serves `HEAD`, but only a response with an ETag makes that useful.
        if route.method == Method::Get && route.preconditions {
            let head = without_bodies(route, item[method].clone());
            item["head"] = head;
        }
    }
    schemas.finish(&mut document);
    document
}

fn components(responses: &mut SchemaGenerator) -> Value {
    let (problem, trace) =
        (responses.subschema_for::<Problem>(), responses.subschema_for::<TraceId>());
    let text = json!({ "type": "string" });
    let mut components = json!({
        "securitySchemes": {
            "token": {
                "type": "http",
                "scheme": "bearer",
                "description": "Each operation names the least role. The roles are viewer, \
                                worker, operator and admin, and each includes those before it.",
            },
        },
        "headers": {
            "traceparent": { "description": "The W3C trace context.", "schema": text },
            HEADER_TRACE: { "description": "The request's trace id.", "schema": trace },
            HEADER_WARNING: { "description": "A likely mistake in the request.", "schema": text },
        },
    });
    // These headers belong to a client's transport, so the operations do not repeat them.
    let deadline = json!({ "type": "integer", "minimum": 1, "maximum": DEADLINE_MS_MAX });
    for (name, description, schema) in [
        (HEADER_DEADLINE_MS, "The milliseconds after which the node gives up with 504.", deadline),
        ("traceparent", "The W3C trace context. An invalid value is ignored.", text),
    ] {
        components["parameters"][name] = parameter("header", name, description, schema);
    }
    for (status, name, description) in PROBLEMS {
        let mut response = json!({
            "description": description,
            "content": { "application/problem+json": { "schema": problem } },
        });
        let header = match status {
            401 => Some(("WWW-Authenticate", "string", "The authentication scheme.")),
            405 => Some(("Allow", "string", "The route's methods.")),
            429 | 503 => Some(("Retry-After", "integer", "The seconds to wait before a retry.")),
            _other => None,
        };
        if let Some((header, kind, description)) = header {
            response["headers"][header] =
                json!({ "description": description, "schema": { "type": kind } });
        }
        add_common_headers(&mut response);
        components["responses"][name] = response;
    }
    components
}

fn add_common_headers(response: &mut Value) {
    for name in ["traceparent", HEADER_TRACE, HEADER_WARNING] {
        response["headers"][name] = json!({ "$ref": format!("#/components/headers/{name}") });
    }
}

/// Whether a route can answer with an error status.
fn can_fail_with(route: &Route, status: u16, has_events: bool) -> bool {
    match status {
        401 | 403 => route.role.is_some(),
        // A path variable with a slash or without text leads to another route, or to none.
        405 => variable_name(route).is_some(),
        // A request that waits for a lock or an election watches it.
        410 => has_events || route.path.ends_with("{*name}"),
        412 => route.preconditions,
        502 => route.effect == Effect::Call,
        // The probes and the metrics send no request to the cluster.
        404 | 409 | 429 | 504 | 507 => !route.lenient,
        _any_route => true,
    }
}

fn operation(route: &Route, schemas: &mut Schemas) -> Value {
    let tag = words(route).next().unwrap_or("index");
    let object = json!({
        "operationId": operation_id(route.method.name(), route),
        "summary": route.what,
        "description": access_description(route),
        "tags": [tag],
        "security": Vec::from_iter(route.role.map(|role| json!({ "token": [role] }))),
    });
    let mut operation = Operation { schemas, object };
    (route.describe)(&mut operation);
    if let Some(schema) = route.parses {
        operation.accepts_json(schema);
    }
    if route.body == BodyKind::Bytes {
        operation.accepts_bytes();
    }
    for status in operation.statuses() {
        add_common_headers(operation.response(status));
        if route.names_leader && (200..300).contains(&status) {
            let description = "The API URL of the leader, if another node leads the only shard.";
            operation.header::<String>(status, HEADER_LEADER, description);
        }
        if sequence::is_accepted(route) {
            let description = "`1`, if every node takes `sequence` instead of an idempotency key.";
            operation.header::<String>(status, HEADER_SEQUENCE, description);
        }
    }
    let content = &operation.object["responses"]["200"]["content"];
    let has_events = content.get(EVENT_STREAM).is_some();
    if has_events || content.get(OCTET_STREAM).is_some() {
        let description = "`no` on a streamed response, so that a proxy does not buffer it.";
        operation.header::<String>(200, HEADER_BUFFERING, description);
    }
    for (status, name, _description) in PROBLEMS {
        if can_fail_with(route, status, has_events) {
            *operation.response(status) =
                json!({ "$ref": format!("#/components/responses/{name}") });
        }
    }
    let Operation { schemas, mut object } = operation;
    let mut parameters = url_parameters(route, &mut schemas.requests);
    parameters.extend(header_parameters(route, has_events));
    object["parameters"] = Value::Array(parameters);
    object
}

/// Turns the operation of a `GET` into that of its `HEAD`.
fn without_bodies(route: &Route, mut operation: Value) -> Value {
    operation["operationId"] = Value::String(operation_id("head", route));
    for (status, _name, description) in PROBLEMS {
        if let Some(response) = operation["responses"].get_mut(status.to_string()) {
            *response = json!({ "description": description });
        }
    }
    if let Some(response) = operation["responses"]["200"].as_object_mut() {
        response.remove("content");
    }
    operation
}

/// The segments of the path after `/v1`, and the verb after a colon.
fn words(route: &Route) -> impl Iterator<Item = &'static str> + use<> {
    route.path.trim_start_matches("/v1").split(['/', ':']).filter(|word| !word.is_empty())
}

/// A name such as `post_tasks_by_id_cancel`, which changes only if the method or the path does.
fn operation_id(method: &str, route: &Route) -> String {
    let words = words(route).map(|word| word.replace('{', "by_").replace(['*', '}'], ""));
    let words: Vec<String> = words.collect();
    let name = if words.is_empty() { "index".to_owned() } else { words.join("_") };
    format!("{method}_{}", name.replace(['-', '.'], "_"))
}

fn access_description(route: &Route) -> String {
    let Some(role) = route.role else { return "Needs no token.".to_owned() };
    if route.scope == Scope::Cluster && !route.shared {
        return format!("Needs at least the role {role}, and a token for all namespaces.");
    }
    format!("Needs at least the role {role}.")
}

fn variable_name(route: &Route) -> Option<&'static str> {
    variable_names(route).next()
}

fn variable_names(route: &Route) -> impl Iterator<Item = &'static str> + use<> {
    route.path.split(['{', '}']).skip(1).step_by(2).map(|name| name.trim_start_matches('*'))
}

fn parameter(location: &str, name: &str, description: &str, schema: Value) -> Value {
    let mut parameter = json!({ "in": location, "name": name, "description": description });
    parameter["schema"] = schema;
    parameter
}

fn variable_schema(route: &Route, requests: &mut SchemaGenerator) -> Value {
    match (route.variable, route.scope) {
        (Some(schema), _) => schema(requests).to_value(),
        (None, Scope::Task) => requests.subschema_for::<TaskId>().to_value(),
        (None, Scope::Agent) => requests.subschema_for::<AgentId>().to_value(),
        (None, Scope::Call) => requests.subschema_for::<WorkerCallId>().to_value(),
        (None, Scope::Lease) => requests.subschema_for::<LeaseId>().to_value(),
        (None, _) if route.path.contains("{*") => {
            json!({ "type": "string", "pattern": KEY_PATTERN })
        }
        (None, Scope::Cluster | Scope::Namespace | Scope::Body | Scope::Filter) => {
            json!({ "type": "string", "minLength": 1 })
        }
    }
}

fn url_parameters(route: &Route, requests: &mut SchemaGenerator) -> Vec<Value> {
    let mut parameters = Vec::new();
    if let Some(name) = variable_name(route) {
        let description = match route.path.contains("{*") {
            true => "The name. It may contain slashes, plain or percent-encoded.",
            false => "Identifies the resource.",
        };
        let mut variable = parameter("path", name, description, variable_schema(route, requests));
        variable["required"] = Value::Bool(true);
        parameters.push(variable);
    }
    if let Some(name) = variable_names(route).nth(1) {
        let schema = json!({ "type": "string", "minLength": 1 });
        let mut variable = parameter("path", name, "The name within the resource.", schema);
        variable["required"] = Value::Bool(true);
        parameters.push(variable);
    }
    for param in route.params {
        let mut schema = (param.schema)(requests).to_value();
        if let Some((min, max)) = param.range {
            schema["minimum"] = Value::from(min);
            schema["maximum"] = Value::from(max);
        }
        if let Some(pattern) = param.pattern {
            schema["pattern"] = Value::from(pattern);
        }
        if !param.choices.is_empty() {
            schema["enum"] = json!(param.choices);
        }
        if route.repeatable.contains(&param.name) {
            schema = json!({ "type": "array", "items": schema });
        }
        let mut query = parameter("query", param.name, param.description, schema);
        query["required"] = Value::Bool(param.required);
        parameters.push(query);
    }
    let namespace = match route.scope {
        Scope::Cluster => return parameters,
        Scope::Namespace => "The namespace; `default` if omitted.",
        Scope::Body => "The namespace. The body may name it instead, but no other.",
        Scope::Filter => "Selects one namespace, instead of all that the token allows.",
        Scope::Task | Scope::Agent | Scope::Call | Scope::Lease => {
            "Requires that the resource is in this namespace."
        }
    };
    let schema = json!({ "type": "string", "minLength": 1 });
    parameters.push(parameter("query", "namespace", namespace, schema));
    parameters
}

fn header_parameters(route: &Route, has_events: bool) -> Vec<Value> {
    let mut headers = Vec::new();
    if route.effect == Effect::Write {
        let key = json!({ "type": "string", "minLength": 1 });
        let description = "A repeat with the same key gets the first answer and changes nothing.";
        headers.push(parameter("header", "Idempotency-Key", description, key));
    }
    if route.preconditions {
        for (name, description) in [
            ("If-Match", "`*`, or ETags of which one must be current."),
            ("If-None-Match", "`*`, or ETags of which none may be current."),
        ] {
            let tags = json!({ "type": "string", "pattern": TAGS_PATTERN });
            headers.push(parameter("header", name, description, tags));
        }
    }
    if has_events && route.params.iter().any(|param| param.name == "after") {
        let description = "Resumes a stream, and overrides `after`.";
        let text = json!({ "type": "string" });
        headers.push(parameter("header", "Last-Event-ID", description, text));
    }
    headers
}
