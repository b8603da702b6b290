//! Rewrites derived schemas into the shapes that client generators handle. Every schema accepts the
//! same JSON afterwards.
//!
//! | Derived | Rewritten | Otherwise a generator |
//! |---|---|---|
//! | A union of string constants | One `enum` | rejects all values but the first |
//! | An object inside a union | A reference to a named schema | numbers it, or drops it |
//! | Fields beside a union | Fields of each variant | ignores them |
//! | A `default` | A sentence in the description | requires the field, or always sends it |

use serde_json::{Map, Value, json};

use crate::server::operation::{RESPONSE_PREFIX, for_each_object};

/// Ends the name of a request schema that differs from the response schema of the same type.
pub(super) const REQUEST_SUFFIX: &str = "InRequest";

pub(super) fn simplify(schemas: &mut Map<String, Value>) {
    schemas.values_mut().for_each(describe_defaults);
    for name in schemas.keys().cloned().collect::<Vec<_>>() {
        for union in ["oneOf", "anyOf"] {
            let variants = schemas[&name].as_object_mut().and_then(|schema| schema.remove(union));
            let Some(Value::Array(variants)) = variants else { continue };
            let (keywords, mut others): (Vec<_>, Vec<_>) =
                variants.into_iter().partition(|variant| keywords_of(variant).next().is_some());
            if others.is_empty() {
                make_enum(&mut schemas[&name], &keywords);
                continue;
            }
            if !keywords.is_empty() {
                let mut merged = json!({ "title": "keyword" });
                make_enum(&mut merged, &keywords);
                others.push(merged);
            }
            move_fields_into_variants(&mut schemas[&name], &mut others);
            others.iter_mut().for_each(|variant| name_variant(schemas, &name, variant));
            schemas[&name][union] = Value::Array(others);
        }
    }
}

fn describe_defaults(schema: &mut Value) {
    for_each_object(schema, &mut |object| {
        let fields = object.get_mut("properties").and_then(Value::as_object_mut);
        for field in fields.into_iter().flat_map(|fields| fields.values_mut()) {
            let default = field.as_object_mut().and_then(|field| field.remove("default"));
            if let Some(default) = default.filter(|default| !default.is_null()) {
                add_to_description(field, &format!("Default: `{default}`."));
            }
        }
    });
}

fn add_to_description(schema: &mut Value, paragraph: &str) {
    let known = schema["description"].as_str().unwrap_or_default();
    schema["description"] = Value::from(format!("{known}\n\n{paragraph}").trim());
}

/// The strings that a schema lists as its only values.
fn keywords_of(schema: &Value) -> impl Iterator<Item = &str> {
    let listed = schema["enum"].as_array().into_iter().flatten();
    listed.chain([&schema["const"]]).filter_map(Value::as_str)
}

fn make_enum(schema: &mut Value, variants: &[Value]) {
    schema["type"] = Value::from("string");
    schema["enum"] = variants.iter().flat_map(keywords_of).collect();
    let explain = |variant: &Value| {
        Some(format!("- `{}`: {}", variant["const"].as_str()?, variant["description"].as_str()?))
    };
    let lines: Vec<String> = variants.iter().filter_map(explain).collect();
    if !lines.is_empty() {
        add_to_description(schema, &lines.join("\n"));
    }
}

/// A struct with a flattened enum has fields that all variants share.
fn move_fields_into_variants(union: &mut Value, variants: &mut [Value]) {
    let are_objects = variants.iter().all(|variant| variant["properties"].is_object());
    let Some(union) = union.as_object_mut().filter(|_union| are_objects) else { return };
    let Some(Value::Object(fields)) = union.remove("properties") else { return };
    let required = union.remove("required").unwrap_or_default();
    union.remove("type");
    for variant in variants {
        for (name, field) in &fields {
            variant["properties"][name] = field.clone();
        }
        let lists = [&variant["required"], &required].map(Value::as_array);
        let all: Value = lists.into_iter().flatten().flatten().cloned().collect();
        variant["required"] = all;
    }
}

/// Moves an object or an enum out of its union. Its name ends with its title, the value of its tag,
/// or its first required field, as in `LockStatusHolds`.
fn name_variant(schemas: &mut Map<String, Value>, union: &str, variant: &mut Value) {
    if variant["type"] != "object" && !variant["enum"].is_array() {
        return;
    }
    let title = variant.as_object_mut().and_then(|variant| variant.remove("title"));
    let mut fields = variant["properties"].as_object().into_iter().flat_map(Map::values);
    let tag = fields.find_map(|field| field.get("const"));
    let label = title.as_ref().or(tag).unwrap_or(&variant["required"][0]);
    let base = union.trim_end_matches(REQUEST_SUFFIX);
    let (label, suffix) = (pascal_case(label.as_str().unwrap_or("other")), &union[base.len()..]);
    let mut name = format!("{base}{label}{suffix}");
    while schemas.contains_key(&name) {
        name.push_str("Variant");
    }
    let reference = json!({ "$ref": format!("{RESPONSE_PREFIX}{name}") });
    schemas.insert(name, std::mem::replace(variant, reference));
}

fn pascal_case(text: &str) -> String {
    let capitalised = |word: &str| -> String {
        let mut letters = word.chars();
        letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).collect()
    };
    text.split(|c: char| !c.is_ascii_alphanumeric())
        .map(capitalised)
        .collect::<Vec<String>>()
        .concat()
}
