//! A validator for the keywords of JSON Schema that decide a value's shape.

use regex::Regex;
use serde_json::Value;

/// Follows a `$ref` within `root`, if the object has one.
pub(crate) fn resolve<'a>(root: &'a Value, object: &'a Value) -> &'a Value {
    let Some(target) = object["$ref"].as_str() else { return object };
    let found = root.pointer(target.trim_start_matches('#'));
    found.unwrap_or_else(|| panic!("{target} refers to nothing"))
}

pub(crate) fn is_valid(root: &Value, schema: &Value, value: &Value) -> bool {
    assert!(!schema.is_null(), "no schema for {value}");
    let schema = resolve(root, schema);
    let Some(keywords) = schema.as_object() else { return *schema == true };
    let valid = |schema: &Value, value: &Value| is_valid(root, schema, value);
    let fields = || value.as_object().into_iter().flatten();
    let items = || value.as_array().into_iter().flatten();
    keywords.iter().all(|(keyword, argument)| {
        let listed = || argument.as_array().into_iter().flatten();
        match keyword.as_str() {
            "type" => listed().chain([argument]).any(|name| has_type(value, name)),
            "const" => argument == value,
            "enum" => listed().any(|allowed| allowed == value),
            "allOf" => listed().all(|part| valid(part, value)),
            "anyOf" => listed().any(|form| valid(form, value)),
            "oneOf" => listed().filter(|form| valid(form, value)).count() == 1,
            "minimum" => !value.is_number() || value.as_f64() >= argument.as_f64(),
            "maximum" => !value.is_number() || value.as_f64() <= argument.as_f64(),
            "pattern" => value.as_str().is_none_or(|text| {
                Regex::new(argument.as_str().expect("text")).expect("a pattern").is_match(text)
            }),
            "items" => items().all(|item| valid(argument, item)),
            "prefixItems" => listed().zip(items()).all(|(part, item)| valid(part, item)),
            "required" => {
                !value.is_object() || listed().all(|name| fields().any(|(key, _)| name == key))
            }
            "properties" => {
                fields().all(|(key, field)| argument.get(key).is_none_or(|own| valid(own, field)))
            }
            "additionalProperties" if !keywords.contains_key("patternProperties") => {
                fields().all(|(key, field)| {
                    schema["properties"].get(key).is_some() || valid(argument, field)
                })
            }
            _other => true,
        }
    })
}

fn has_type(value: &Value, name: &Value) -> bool {
    match value {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Number(number) => name == "number" || (name == "integer" && !number.is_f64()),
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    }
}
