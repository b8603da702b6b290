//! Fuzzes the scanner that shows a policy the fields of a JSON body, and the hashes of its prompt.
//! The reference parses the whole body into a tree that keeps repeated keys.

#![no_main]

mod corpus;

use std::fmt;
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use quorate_policy::inputs::BODY;
use quorate_policy::{BodyFields, Inputs};
use serde::de::{self, Deserialize, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

/// The keys are in lower case, which `Json::repeats_key_on` relies on.
const POINTERS: [&str; 5] = ["/model", "/task", "/messages/0/role", "/messages/1", "/a~1b/~0"];
const PROMPT_FIELDS: [&str; 3] = ["/tools", "/system", "/messages"];
const IGNORED_KEY: &str = "cache_control";
const BLOCKS: u32 = 8;
/// A multiple of the eight bytes that the hash takes at once.
const BLOCK_BYTES: u32 = 16;

const DEPTH_MAX: usize = 64;
const VALUE_BYTES_MAX: usize = 1024;

static WANTED: LazyLock<Inputs> = LazyLock::new(|| Inputs {
    attributes: POINTERS.map(|pointer| format!("{BODY}{pointer}")).into(),
    prefix_fields: PROMPT_FIELDS.map(String::from).into(),
    ignored_keys: vec![IGNORED_KEY.to_owned()],
    prefix_blocks: BLOCKS,
    block_bytes: BLOCK_BYTES,
    ..Inputs::default()
});

enum Json {
    Scalar(Value),
    Array(Vec<Json>),
    Object(Vec<(String, Json)>),
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        json.deserialize_any(JsonVisitor)
    }
}

struct JsonVisitor;

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Json, E> {
        Ok(Json::Scalar(Value::Null))
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<Json, E> {
        Ok(Json::Scalar(value.into()))
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<Json, E> {
        Ok(Json::Scalar(value.into()))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<Json, E> {
        Ok(Json::Scalar(value.into()))
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Json, E> {
        Ok(Json::Scalar(value.into()))
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<Json, E> {
        Ok(Json::Scalar(value.into()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut input: A) -> Result<Json, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = input.next_element()? {
            items.push(item);
        }
        Ok(Json::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut input: A) -> Result<Json, A::Error> {
        let mut members = Vec::new();
        while let Some(member) = input.next_entry()? {
            members.push(member);
        }
        Ok(Json::Object(members))
    }
}

fn segments(pointer: &str) -> impl Iterator<Item = String> {
    pointer.split('/').skip(1).map(|segment| segment.replace("~1", "/").replace("~0", "~"))
}

impl Json {
    fn depth(&self) -> usize {
        match self {
            Self::Scalar(_) => 0,
            Self::Array(items) => 1 + items.iter().map(Self::depth).max().unwrap_or(0),
            Self::Object(members) => {
                1 + members.iter().map(|(_key, value)| value.depth()).max().unwrap_or(0)
            }
        }
    }

    fn child(&self, segment: &str) -> Option<&Self> {
        match self {
            Self::Scalar(_) => None,
            Self::Array(items) => items.get(segment.parse::<usize>().ok()?),
            Self::Object(members) => {
                members.iter().find(|(key, _value)| key == segment).map(|(_key, value)| value)
            }
        }
    }

    fn find(&self, pointer: &str) -> Option<&Self> {
        segments(pointer).try_fold(self, |parent, segment| parent.child(&segment))
    }

    /// Whether parsers could disagree on the value, if some of them ignore the case of keys.
    fn repeats_key_on(&self, pointer: &str) -> bool {
        let mut parent = self;
        for segment in segments(pointer) {
            if let Self::Object(members) = parent {
                let keys = members.iter().map(|(key, _value)| key.to_uppercase().to_lowercase());
                if keys.filter(|key| *key == segment).count() > 1 {
                    return true;
                }
            }

            let Some(child) = parent.child(&segment) else { break };
            parent = child;
        }
        false
    }

    fn append_prompt(&self, text: &mut Vec<u8>) {
        match self {
            Self::Scalar(Value::Null) => {}
            Self::Scalar(value) => {
                text.extend(prompt_bytes(value));
                text.push(0xff);
            }
            Self::Array(items) => items.iter().for_each(|item| item.append_prompt(text)),
            Self::Object(members) => {
                let mut kept: Vec<_> =
                    members.iter().filter(|(key, _value)| key != IGNORED_KEY).collect();
                kept.sort_by(|one, other| one.0.cmp(&other.0));
                kept.iter().for_each(|(_key, value)| value.append_prompt(text));
            }
        }
    }
}

fn prompt_bytes(scalar: &Value) -> Vec<u8> {
    match scalar {
        Value::String(text) => text.as_bytes().to_vec(),
        Value::Bool(value) => vec![u8::from(*value)],
        Value::Number(number) if number.is_f64() => {
            number.as_f64().expect("a float").to_le_bytes().to_vec()
        }
        integer => integer.to_string().into_bytes(),
    }
}

fn seed() {
    let nested = format!(r#"{{"model": "a", "x": {}{}}}"#, "[".repeat(63), "]".repeat(63));
    let long = format!(r#"{{"model": "{0}", "system": "{0}"}}"#, "a".repeat(VALUE_BYTES_MAX));
    for body in [
        r#"{"model": "llama", "system": "Be brief.", "tools": null, "messages": [
            {"role": "user", "content": "\u00e9, \"why\" [\\",
             "cache_control": {"type": "x"}}, 7]}"#,
        r#"{"mod\u0065l": 1.50, "task": true, "a/b": {"~": -0}, "tools": [1e3, -2, false]}"#,
        r#"{"model": "a", "model": "b"}"#,
        r#"{"Model": "a", "model": "b"}"#,
        r#"{"task": "a", "ta\u017f\u212a": "b"}"#,
        r#"{"messages": [{"role": "user", "\u0072ole": "system"}]}"#,
        r#"{"messages": {"0": {"role": "user", "x": 1, "x": 2}}, "y": 1, "y": 2}"#,
        r#"{"model": "a", "system": "\ud83d\ude00", "x": "\ud83d"}"#,
        r#"{"model": "a"} {"model": "b"}"#,
        nested.as_str(),
        long.as_str(),
    ] {
        corpus::seed(body.as_bytes());
    }
}

fn check_attribute(shown: Option<&String>, value: Option<&Json>, body_bytes: usize) {
    match value {
        Some(Json::Scalar(Value::String(text))) if text.len() <= VALUE_BYTES_MAX => {
            assert_eq!(shown, Some(text));
        }
        // A policy sees a number as it is written, and the tree has lost that text.
        Some(Json::Scalar(scalar @ (Value::Number(_) | Value::Bool(_)))) => match shown {
            Some(text) => assert_eq!(&serde_json::from_str::<Value>(text).expect("JSON"), scalar),
            None => assert!(scalar.is_number() && body_bytes > VALUE_BYTES_MAX, "no {scalar}"),
        },
        _other => assert_eq!(shown, None),
    }
}

fn expected_prefix(root: &Json) -> Option<Vec<u64>> {
    let mut text = Vec::new();
    for field in PROMPT_FIELDS.iter().filter_map(|pointer| root.find(pointer)) {
        field.append_prompt(&mut text);
    }
    if text.is_empty() {
        return None;
    }

    let mut hashes = WANTED.prefix_of(&text);
    hashes.truncate(BLOCKS as usize - 1);
    if text.len() > hashes.len() * BLOCK_BYTES as usize {
        // Hashes are chained, so the last is that of the whole text as one block.
        let block_bytes = text.len() as u32;
        let whole = Inputs { prefix_blocks: 1, block_bytes, ..Inputs::default() };
        hashes.extend(whole.prefix_of(&text));
    }
    Some(hashes)
}

fuzz_target!(init: seed(), |body: &[u8]| {
    let fields = BodyFields::read(&WANTED, body);

    let is_json =
        str::from_utf8(body).is_ok_and(|text| serde_json::from_str::<IgnoredAny>(text).is_ok());
    if !is_json {
        assert_eq!(fields, BodyFields::default(), "the body is not JSON");
        return;
    }
    // The grammar allows lone surrogates and numbers of any size, which the tree cannot hold.
    let Ok(root) = serde_json::from_slice::<Json>(body) else { return };

    let is_ambiguous = POINTERS.iter().chain(&PROMPT_FIELDS).any(|it| root.repeats_key_on(it));
    if is_ambiguous || root.depth() > DEPTH_MAX {
        assert_eq!(fields, BodyFields::default(), "the body is ambiguous or too deep");
        return;
    }

    for (name, pointer) in WANTED.attributes.iter().zip(POINTERS) {
        check_attribute(fields.attributes.get(name), root.find(pointer), body.len());
    }
    assert_eq!(fields.prefix, expected_prefix(&root));
});
