//! The OpenAPI document against the server's behaviour. The compiler ties derived schemas to the
//! handlers, so these tests cover what is written by hand: raw answers, problems and some schemas.

use std::collections::BTreeSet;

use quorate_types::deployment::Replicas;
use quorate_types::gossip::{Clock, GossipWrite};
use quorate_types::http::TaskInput;
use quorate_types::plugin::Version;
use quorate_types::worker::WorkerCallId;
use quorate_types::{Digest, EventRevision, Payload, TaskId, TraceId, kv};
use reqwest::Response;
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::json_schema::{is_valid, resolve};
use crate::server::{Server, SseReader};
use crate::walks::{LEASE, Route, populate, routes};

/// Headers of HTTP itself, which an OpenAPI document does not list.
const PROTOCOL_HEADERS: [&str; 8] = [
    "accept-encoding",
    "accept-ranges",
    "cache-control",
    "connection",
    "content-length",
    "content-type",
    "date",
    "transfer-encoding",
];

fn operation<'a>(document: &'a Value, route: &Route) -> &'a Value {
    &document["paths"][&route.path][route.method.to_lowercase()]
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn follow_references(document: &Value, value: &Value) {
    resolve(document, value);
    let items = value.as_array().into_iter().flatten();
    for inner in entries(value).map(|(_key, inner)| inner).chain(items) {
        follow_references(document, inner);
    }
}

/// Asserts that the operation documents the response's status, headers and body.
async fn assert_documented(document: &Value, route: &Route, response: Response) {
    let what = format!("{}: {}", route.name(), response.status());
    let documented = &operation(document, route)["responses"][response.status().as_str()];
    let documented = resolve(document, documented);
    assert!(documented["description"].is_string(), "{what} is undocumented");
    for name in response.headers().keys().map(|name| name.as_str()) {
        let is_listed =
            entries(&documented["headers"]).any(|(own, _)| own.eq_ignore_ascii_case(name));
        assert!(is_listed || PROTOCOL_HEADERS.contains(&name), "{what} has the header {name}");
    }
    let Some(media_type) = response.headers().get("content-type") else {
        assert_eq!(documented["content"], Value::Null, "{what} has no body");
        return;
    };
    let media_type = media_type.to_str().expect("text").split(';').next().expect("a type");
    let schema = &documented["content"][media_type]["schema"];
    assert!(schema.is_object(), "{what} is {media_type}");
    if media_type.ends_with("json") {
        let body: Value = response.json().await.expect("JSON");
        assert!(is_valid(document, schema, &body), "{what}: {body} does not match {schema}");
    }
}

#[tokio::test]
async fn document_describes_every_route_of_the_table() {
    let server = Server::open().await;
    let document = server.get("/v1/openapi.json").await;
    assert_eq!(document["openapi"], "3.1.0");
    follow_references(&document, &document);
    for (name, _schema) in entries(&document["components"]["schemas"]) {
        let base = name.trim_end_matches("InRequest");
        let is_numbered = base.ends_with(char::is_numeric) && !base.ends_with("Base64");
        assert!(!is_numbered, "two types share a name: rename the schema {name}");
    }
    let all = entries(&document["paths"]).flat_map(|(_path, item)| entries(item));
    let ids: Vec<_> =
        all.map(|(_method, one)| one["operationId"].as_str().expect("an id")).collect();
    assert_eq!(ids.len(), ids.iter().collect::<BTreeSet<_>>().len(), "{ids:?}");

    for route in routes(&server).await {
        let (operation, name) = (operation(&document, &route), route.name());
        assert_eq!(operation["security"][0]["token"][0], json!(route.role), "{name}");
        let names = |location: &str| {
            let all = operation["parameters"].as_array().expect("parameters").iter();
            let own = all.filter(|parameter| parameter["in"] == location);
            own.map(|parameter| parameter["name"].as_str().expect("a name")).collect::<Vec<_>>()
        };
        let mut query: Vec<&str> = route.params.iter().map(String::as_str).collect();
        query.extend((route.scope != "cluster").then_some("namespace"));
        assert_eq!(names("query"), query, "{name}");
        let variable = route.path.split(['{', '}']).nth(1);
        assert_eq!(names("path").first().copied(), variable, "{name}");
        assert_eq!(names("header").contains(&"Idempotency-Key"), route.effect == "write", "{name}");
        assert_eq!(operation["requestBody"].is_null(), route.body == "none", "{name}");
        let is_streamed = operation["responses"]["200"]["content"]["text/event-stream"].is_object();
        assert_eq!(is_streamed, route.what.contains("SSE"), "{name}");
    }
}

#[tokio::test]
async fn every_request_and_answer_matches_the_document() {
    let server = Server::open().await;
    let document = server.get("/v1/openapi.json").await;
    populate(&server).await;
    server.send("PUT /v1/kv/app/k", &[], "v").await;
    for route in routes(&server).await {
        let (line, body) = route.sample("");
        if route.body == "json" {
            let content = &operation(&document, &route)["requestBody"]["content"];
            let schema = &content["application/json"]["schema"];
            let sample: Value = serde_json::from_str(&body).expect("a sample");
            assert!(is_valid(&document, schema, &sample), "{line}: {body} does not match {schema}");
            assert!(!is_valid(&document, schema, &json!(7)), "{line}: {schema} accepts anything");
        }
        for headers in [&[][..], &[("If-None-Match", "*")], &[("Content-Encoding", "gzip")]] {
            assert_documented(&document, &route, server.send(&line, headers, &body).await).await;
        }
        assert_documented(&document, &route, server.send_as("wrong", &line, &[], &body).await)
            .await;
    }
}

#[tokio::test]
async fn events_match_the_document() {
    let server = Server::open().await;
    let document = server.get("/v1/openapi.json").await;
    populate(&server).await;
    for (path, line, change) in [
        ("/v1/tasks/{id}/watch", "GET /v1/tasks/t0000000000000001/watch", None),
        ("/v1/events", "GET /v1/events", Some(("POST /v1/tasks", r#"{"capabilities": ["b"]}"#))),
        ("/v1/kv:watch", "GET /v1/kv:watch?key=app/k", Some(("PUT /v1/kv/app/k", "v"))),
    ] {
        let mut events = SseReader::of(server.send(line, &[], "").await);
        if let Some((line, body)) = change {
            assert!(server.send(line, &[], body).await.status().is_success(), "{line}");
        }
        let (_id, name, data) = events.next().await.expect("an event");
        let content = &document["paths"][path]["get"]["responses"]["200"]["content"];
        let fields = &content["text/event-stream"]["schema"]["anyOf"][0]["properties"];
        assert!(is_valid(&document, &fields["event"], &json!(name)), "{path}: {name}");
        assert!(is_valid(&document, &fields["data"]["contentSchema"], &data), "{path}: {data}");
    }
}

/// Asserts that a type and its schema both accept the `good` values and reject the `bad` ones.
fn assert_reads<T: DeserializeOwned + JsonSchema>(good: &Value, bad: &Value) -> Vec<T> {
    let schema = schemars::schema_for!(T).to_value();
    for value in bad.as_array().expect("a list") {
        assert!(!is_valid(&schema, &schema, value), "{value} matches {schema}");
        assert!(serde_json::from_str::<T>(&value.to_string()).is_err(), "{value} is accepted");
    }
    let read = |value: &Value| {
        assert!(is_valid(&schema, &schema, value), "{value} does not match {schema}");
        serde_json::from_str(&value.to_string()).expect("a valid value")
    };
    good.as_array().expect("a list").iter().map(read).collect()
}

/// Like [`assert_reads`], and asserts that the type writes what its schema for responses says.
fn assert_agrees<T: Serialize + DeserializeOwned + JsonSchema>(good: &Value, bad: &Value) {
    let generator = SchemaSettings::draft2020_12().for_serialize().into_generator();
    let schema = generator.into_root_schema_for::<T>().to_value();
    for read in assert_reads::<T>(good, bad) {
        let written = json!(read);
        assert!(is_valid(&schema, &schema, &written), "{written} does not match {schema}");
    }
}

#[test]
fn handwritten_schemas_agree_with_serde() {
    let digest = Digest::of(b"");
    let blob = json!({ "blob": digest, "size": 0 });
    assert_agrees::<Payload>(
        &json!(["a", { "text": "a" }, { "base64": "/w==" }, blob]),
        &json!([7, {}, { "text": "a", "base64": "YQ==" }, { "blob": digest }]),
    );
    assert_agrees::<kv::Value>(&json!(["a", { "base64": "/w==" }]), &json!([7, {}, blob]));
    assert_agrees::<Replicas>(&json!([0, 3, "every-node"]), &json!([-1, "all"]));
    assert_agrees::<TaskId>(&json!(["t00010000000000aF"]), &json!([1, "t1"]));
    assert_agrees::<TraceId>(&json!(["ab".repeat(16)]), &json!(["ab"]));
    assert_agrees::<Digest>(&json!([digest]), &json!(["ab"]));
    assert_agrees::<kv::LeaseId>(&json!([LEASE]), &json!(["l1"]));
    assert_agrees::<kv::Revision>(&json!(["ab".repeat(12)]), &json!([1, "1"]));
    assert_agrees::<EventRevision>(&json!(["0-1.0", "0-7.1_1-9.0"]), &json!(["7"]));
    assert_agrees::<Clock>(&json!(["", "n1.a:2,n2.b:3"]), &json!(["n1"]));
    assert_agrees::<Version>(&json!(["1.20.0"]), &json!(["1.2"]));
    assert_agrees::<WorkerCallId>(&json!(["c1-2-ff"]), &json!(["c1"]));
    assert_agrees::<GossipWrite>(
        &json!([{ "key": "k", "ttl_ms": 5 }, { "key": "k", "ttl_ms": "30s" }]),
        &json!([{ "key": "k", "ttl_ms": [] }]),
    );
    assert_reads::<TaskInput>(
        &json!([{ "deadline": "2027-01-15T08:00:00Z" }, { "deadline": 1_800_000_000 }]),
        &json!([{ "deadline": true }, { "dead_line": 1 }]),
    );
}

/// Asserts that no schema inside `value` has a shape that client generators get wrong.
fn assert_portable(name: &str, value: &Value) {
    for variant in ["oneOf", "anyOf"].iter().filter_map(|union| value[*union].as_array()).flatten()
    {
        let is_unnamed = variant["type"] == "object" || variant.get("const").is_some();
        assert!(!is_unnamed, "{name} has the unnamed variant {variant}");
    }
    for (field, schema) in entries(&value["properties"]) {
        assert!(schema.get("default").is_none(), "{name}.{field} has a default");
    }
    let items = value.as_array().into_iter().flatten();
    for inner in entries(value).map(|(_key, inner)| inner).chain(items) {
        assert_portable(name, inner);
    }
}

/// The soak suite `generators` runs the generators themselves.
#[tokio::test]
async fn schemas_have_the_shapes_that_generators_handle() {
    let document = Server::open().await.get("/v1/openapi.json").await;
    let schemas = &document["components"]["schemas"];
    entries(schemas).for_each(|(name, schema)| assert_portable(name, schema));
    let states = ["queued", "leased", "retrying", "completed", "dead-letter", "cancelled"];
    assert_eq!(schemas["TaskState"]["enum"], json!(states));
    let variants = ["Holds", "Waits", "Keyword"]
        .map(|name| json!({ "$ref": format!("#/components/schemas/LockStatus{name}") }));
    assert_eq!(schemas["LockStatus"]["oneOf"], json!(variants));
    assert_eq!(schemas["LockStatusKeyword"]["enum"], json!(["gone"]));
    for name in ["PayloadTextInRequest", "EventKindAgentUp", "KeyEventProgress"] {
        assert_eq!(schemas[name]["type"], "object", "{name}");
    }
    let required = json!(["event", "node", "reason", "id", "at", "observer"]);
    assert_eq!(schemas["ClusterEventNodeUp"]["required"], required);
    assert_eq!(schemas["Acquire"]["required"], json!(["lease"]));
    let wait = schemas["Acquire"]["properties"]["wait_ms"]["description"].as_str().expect("text");
    assert!(wait.ends_with("Default: `0`."), "{wait}");
}
