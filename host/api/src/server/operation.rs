//! Builds the OpenAPI description of one route, and collects the schemas that it refers to.

use std::collections::BTreeSet;

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use crate::server::schema_shapes::{self, REQUEST_SUFFIX};

/// Produces a type's schema, or a reference to it.
pub(crate) type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

pub(crate) const JSON: &str = "application/json";
pub(crate) const OCTET_STREAM: &str = "application/octet-stream";

pub(super) const RESPONSE_PREFIX: &str = "#/components/schemas/";
/// The prefix of references to request schemas, until [`Schemas::finish`] has named them.
const REQUEST_PREFIX: &str = "#/requests/";

/// The named schemas of a document. A type may read more forms than it writes, so requests and
/// responses are collected apart.
pub(crate) struct Schemas {
    pub(crate) requests: SchemaGenerator,
    pub(crate) responses: SchemaGenerator,
}

impl Schemas {
    pub(crate) fn new() -> Self {
        let at = |path: &'static str| {
            SchemaSettings::draft2020_12().with(|settings| settings.definitions_path = path.into())
        };
        Self {
            requests: at(REQUEST_PREFIX).for_deserialize().into_generator(),
            responses: at(RESPONSE_PREFIX).for_serialize().into_generator(),
        }
    }

    /// Adds the schemas to `document`. A type whose two schemas differ is also `NameInRequest`.
    pub(crate) fn finish(mut self, document: &mut Value) {
        let requests = self.requests.take_definitions(false);
        let mut schemas = self.responses.take_definitions(false);
        for schema in schemas.values_mut() {
            // A later release may add fields to a response.
            for_each_object(schema, &mut |object| {
                object.retain(|key, value| key != "additionalProperties" || *value != false);
            });
        }
        // A schema also differs if it refers to one that differs, so repeat until none is added.
        let mut renamed = BTreeSet::new();
        loop {
            let differing = requests.iter().filter(|&(name, schema)| {
                let mut resolved = schema.clone();
                resolve(&mut resolved, &renamed);
                schemas.get(name).is_some_and(|response| *response != resolved)
            });
            let differing: BTreeSet<String> = differing.map(|(name, _)| name.clone()).collect();
            if differing.is_subset(&renamed) {
                break;
            }
            renamed.extend(differing);
        }
        for (name, schema) in requests {
            schemas.insert(request_name(&name, &renamed), schema);
        }
        schema_shapes::simplify(&mut schemas);
        document["components"]["schemas"] = Value::Object(schemas);
        resolve(document, &renamed);
        for_each_object(document, &mut |object| {
            // Descriptions are doc comments, whose links to Rust items lead nowhere here.
            if let Some(Value::String(text)) = object.get_mut("description") {
                *text = text.replace("[`", "`").replace("`]", "`");
            }
            // schemars gives only the smallest integer types a maximum.
            let greatest = match object.get("format").and_then(Value::as_str) {
                Some("uint32") => u64::from(u32::MAX),
                Some("uint64") => u64::MAX,
                Some(_) | None => return,
            };
            object.entry("maximum").or_insert_with(|| Value::from(greatest));
        });
    }
}

fn request_name(name: &str, renamed: &BTreeSet<String>) -> String {
    if renamed.contains(name) { format!("{name}{REQUEST_SUFFIX}") } else { name.to_owned() }
}

/// Points the references to request schemas at their final names.
fn resolve(value: &mut Value, renamed: &BTreeSet<String>) {
    for_each_object(value, &mut |object| {
        if let Some(Value::String(target)) = object.get_mut("$ref")
            && let Some(name) = target.strip_prefix(REQUEST_PREFIX)
        {
            *target = format!("{RESPONSE_PREFIX}{}", request_name(name, renamed));
        }
    });
}

pub(super) fn for_each_object(value: &mut Value, visit: &mut dyn FnMut(&mut Map<String, Value>)) {
    match value {
        Value::Object(object) => {
            visit(object);
            object.values_mut().for_each(|inner| for_each_object(inner, visit));
        }
        Value::Array(items) => items.iter_mut().for_each(|inner| for_each_object(inner, visit)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// The request body and the successful responses of a route.
pub(crate) struct Operation<'a> {
    pub(crate) schemas: &'a mut Schemas,
    /// An OpenAPI operation object.
    pub(crate) object: Value,
}

impl Operation<'_> {
    pub(crate) fn accepts_json(&mut self, schema: SchemaFn) {
        let schema = schema(&mut self.schemas.requests);
        let body = &mut self.object["requestBody"];
        body["required"] = Value::Bool(true);
        body["content"][JSON] = json!({ "schema": schema });
    }

    pub(crate) fn accepts_bytes(&mut self) {
        self.object["requestBody"]["content"][OCTET_STREAM] = json!({ "schema": binary() });
    }

    /// Declares a response without a body.
    pub(crate) fn empty(&mut self, status: u16, description: &str) -> &mut Self {
        let slot = &mut self.response(status)["description"];
        let text = match slot.as_str() {
            Some(known) if known.contains(description) => known.to_owned(),
            Some(known) => format!("{known} {description}"),
            None => description.to_owned(),
        };
        *slot = Value::String(text);
        self
    }

    pub(crate) fn json<T: JsonSchema>(&mut self, status: u16, description: &str) -> &mut Self {
        let schema = self.schemas.responses.subschema_for::<T>();
        self.empty(status, description).content(status, JSON, schema.to_value())
    }

    pub(crate) fn bytes(&mut self, status: u16, media_type: &str, description: &str) -> &mut Self {
        self.empty(status, description);
        if media_type.starts_with("text/") {
            return self.content(status, media_type, json!({ "type": "string" }));
        }
        // Generators drop a response whose media types they do not know, and all know this one.
        self.content(status, media_type, binary()).content(status, OCTET_STREAM, binary())
    }

    /// Adds a body to a declared response, as an alternative to any that it has.
    pub(crate) fn content(&mut self, status: u16, media_type: &str, schema: Value) -> &mut Self {
        let slot = &mut self.response(status)["content"][media_type]["schema"];
        let known = slot.take();
        let is_only = known.is_null() || known == schema;
        *slot = if is_only { schema } else { json!({ "anyOf": [known, schema] }) };
        self
    }

    /// Adds a header to a declared response.
    pub(crate) fn header<T: JsonSchema>(
        &mut self,
        status: u16,
        name: &str,
        description: &str,
    ) -> &mut Self {
        let schema = self.schemas.responses.subschema_for::<T>();
        self.response(status)["headers"][name] =
            json!({ "description": description, "schema": schema });
        self
    }

    /// The statuses that have been declared so far.
    pub(crate) fn statuses(&self) -> Vec<u16> {
        let responses = self.object["responses"].as_object().into_iter().flatten();
        responses.filter_map(|(status, _response)| status.parse::<u16>().ok()).collect()
    }

    pub(crate) fn response(&mut self, status: u16) -> &mut Value {
        &mut self.object["responses"][status.to_string()]
    }
}

fn binary() -> Value {
    json!({ "type": "string", "format": "binary" })
}
