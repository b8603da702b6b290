//! The result of a request or a command, and the JSON fields in it.

use serde_json::{Value, json};

#[derive(Default)]
pub(super) struct Response {
    /// The HTTP status or the exit code.
    pub(super) status: i32,
    pub(super) headers: Vec<(String, String)>,
    /// The HTTP body or the standard output.
    pub(super) body: Vec<u8>,
    pub(super) stderr: String,
}

impl Response {
    /// The complete JSON documents in the body. A server-sent event is `{NAME: DATA, "id": ID}`.
    fn documents(&self) -> Vec<Value> {
        if !self.headers.iter().any(|(_, value)| value == "text/event-stream") {
            let documents = serde_json::Deserializer::from_slice(&self.body).into_iter::<Value>();
            return documents.map_while(Result::ok).collect();
        }
        let event = |event: &str| {
            let event = event.strip_suffix("\n\n")?;
            let field = |name: &str| event.lines().find_map(|line| line.strip_prefix(name));
            let data: Value = serde_json::from_str(field("data:")?).ok()?;
            let mut document = json!({ "id": field("id:").map(str::trim) });
            document[field("event:")?.trim()] = data;
            Some(document)
        };
        String::from_utf8_lossy(&self.body).split_inclusive("\n\n").filter_map(event).collect()
    }

    /// Every value in the body with its path, in which `*` replaces array indexes and numeric keys.
    fn values(&self) -> Vec<(String, Value)> {
        let mut values = Vec::new();
        for document in self.documents() {
            flatten(String::new(), &document, &mut values);
        }
        values
    }

    /// The values that a JSON pointer or a path with `*` selects.
    pub(super) fn select(&self, path: &str) -> Vec<Value> {
        if path.contains('*') {
            let matching = self.values().into_iter().filter(|(found, _)| found == path);
            return matching.map(|(_, value)| value).collect();
        }
        self.documents().iter().filter_map(|document| document.pointer(path).cloned()).collect()
    }

    /// Evaluates `PATH` (a value is present and not null) or `PATH JSON` (a value equals this).
    pub(super) fn satisfies(&self, condition: &str) -> bool {
        match condition.split_once(' ') {
            None => self.select(condition).iter().any(|value| !value.is_null()),
            Some((path, expected)) => {
                let expected: Value = serde_json::from_str(expected).expect("a JSON value");
                self.select(path).contains(&expected)
            }
        }
    }

    /// A line for each header that the API sets, and one for each JSON field with its type.
    pub(super) fn fields(&self) -> Vec<String> {
        let headers = self.headers.iter().filter_map(|(name, value)| match name.as_str() {
            "connection" | "content-length" | "date" | "transfer-encoding" => None,
            "content-type" | "upgrade" => Some(format!("header {name}: {value}")),
            _ => Some(format!("header {name}")),
        });
        let fields = self.values().into_iter().filter_map(|(path, value)| {
            let kind = match value {
                Value::Null | Value::Object(_) => return None,
                Value::Bool(_) => "boolean",
                Value::Number(number) if number.is_f64() => "float",
                Value::Number(_) => "integer",
                Value::String(_) => "string",
                Value::Array(_) => "array",
            };
            Some(format!("{} {kind}", if path.is_empty() { "/" } else { &path }))
        });
        headers.chain(fields).collect()
    }
}

fn flatten(path: String, value: &Value, values: &mut Vec<(String, Value)>) {
    for item in value.as_array().into_iter().flatten() {
        flatten(format!("{path}/*"), item, values);
    }
    for (key, member) in value.as_object().into_iter().flatten() {
        let key = if key.parse::<u64>().is_ok() { "*" } else { key.as_str() };
        flatten(format!("{path}/{key}"), member, values);
    }
    values.push((path, value.clone()));
}
