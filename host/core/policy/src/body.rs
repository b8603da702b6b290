//! Reads the values that a policy asks for from a JSON body, without building a tree of it.
//!
//! The server parses the same body with another library. Where two parsers could disagree, as on a
//! repeated key, the policy is shown nothing.

mod prompt;

use std::borrow::Cow;
use std::fmt;

use quorate_types::member::Labels;
use serde::de::{self, Deserializer as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use crate::inputs::{BODY, Inputs};

/// The largest body that is parsed, which is the largest request that Anthropic's API takes.
pub const BODY_BYTES_MAX: usize = 32 << 20;
/// The most segments of a pointer. Each costs one pass over the value that it descends into.
pub(crate) const SEGMENTS_MAX: usize = 8;
/// The deepest nesting of arrays and objects. A tool's JSON schema has about ten levels.
const DEPTH_MAX: usize = 64;
const VALUE_BYTES_MAX: usize = 1 << 10;

/// The parts of a body that a policy sees. The default is that of a body that is not JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BodyFields {
    /// The `body:` attributes that have a value.
    pub attributes: Labels,
    /// The hashes of the prompt, if the body has any of its fields.
    pub prefix: Option<Vec<u64>>,
}

impl BodyFields {
    /// Parses a body, which takes about two milliseconds per megabyte.
    pub fn read(wanted: &Inputs, body: &[u8]) -> Self {
        read(wanted, body).unwrap_or_default()
    }
}

fn read(wanted: &Inputs, body: &[u8]) -> Option<BodyFields> {
    if body.len() > BODY_BYTES_MAX {
        return None;
    }
    let root: &RawValue = serde_json::from_slice(body).ok()?;
    if is_too_deep(body) {
        return None;
    }

    let fields = wanted.prefix_fields.iter().map(String::as_str);
    let paths = wanted.body_pointers().chain(fields).map(segments).collect::<Option<Vec<_>>>()?;
    let targets = paths.iter().enumerate().map(|(index, path)| Target { index, path });
    let mut values = vec![None; paths.len()];
    find(root, targets.collect(), &mut values).ok()?;

    let mut values = values.into_iter();
    let mut attributes = Labels::new();
    for (pointer, value) in wanted.body_pointers().zip(&mut values) {
        attributes.extend(value.and_then(scalar).map(|text| (format!("{BODY}{pointer}"), text)));
    }

    let prompt = prompt::text(values.flatten(), &wanted.ignored_keys);
    let prefix = prompt.map(|text| wanted.prefix_of_prompt(&text));
    Some(BodyFields { attributes, prefix })
}

/// Splits a JSON pointer (RFC 6901), and resolves its escapes.
pub(crate) fn segments(pointer: &str) -> Option<Vec<String>> {
    let has_valid_escapes = pointer.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
    let segments = pointer.strip_prefix('/')?.split('/');
    let segments: Vec<_> = segments.map(|it| it.replace("~1", "/").replace("~0", "~")).collect();
    (has_valid_escapes && segments.len() <= SEGMENTS_MAX).then_some(segments)
}

fn is_too_deep(json: &[u8]) -> bool {
    let mut depth = 0_usize;
    let mut is_in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => _ = bytes.next(),
            _ if is_in_string => {}
            b'[' | b'{' if depth == DEPTH_MAX => return true,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
    }
    false
}

fn scalar(value: &RawValue) -> Option<String> {
    let json = value.get();
    let text = match json.as_bytes().first()? {
        b'"' => serde_json::from_str(json).ok()?,
        b'{' | b'[' | b'n' => return None,
        _number_or_boolean => json.to_owned(),
    };
    (text.len() <= VALUE_BYTES_MAX).then_some(text)
}

/// A wanted value, with the rest of the way to it.
#[derive(Clone, Copy)]
struct Target<'a> {
    index: usize,
    path: &'a [String],
}

/// Stores the value of each target that `value` has. Fails if a key on the way is repeated.
fn find<'a>(
    value: &'a RawValue,
    targets: Vec<Target<'_>>,
    values: &mut [Option<&'a RawValue>],
) -> serde_json::Result<()> {
    let mut keys = Vec::new();
    for target in &targets {
        match target.path.first() {
            None => values[target.index] = Some(value),
            Some(key) if !keys.contains(&key.as_str()) => keys.push(key.as_str()),
            Some(_known) => {}
        }
    }
    if keys.is_empty() || !value.get().starts_with(['{', '[']) {
        return Ok(());
    }

    let children =
        serde_json::Deserializer::from_str(value.get()).deserialize_any(Children(&keys))?;
    for (key, child) in keys.iter().zip(children) {
        let Some(child) = child else { continue };
        let below = targets.iter().filter(|it| it.path.first().is_some_and(|first| first == key));
        find(child, below.map(|it| Target { path: &it.path[1..], ..*it }).collect(), values)?;
    }
    Ok(())
}

#[derive(serde::Deserialize)]
struct Key<'a>(#[serde(borrow)] Cow<'a, str>);

/// Go's `encoding/json` ignores the case of keys, by Unicode's rules.
fn equals_in_any_case(one: &str, other: &str) -> bool {
    fn folded(text: &str) -> impl Iterator<Item = char> {
        text.chars().flat_map(char::to_uppercase).flat_map(char::to_lowercase)
    }
    folded(one).eq(folded(other))
}

/// Finds the members of an object that have these keys, or the items of an array at these indexes.
struct Children<'a>(&'a [&'a str]);

impl<'de> Visitor<'de> for Children<'_> {
    type Value = Vec<Option<&'de RawValue>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let mut found = vec![None; self.0.len()];
        let mut is_seen = vec![false; self.0.len()];
        while let Some((Key(key), value)) = members.next_entry::<Key<'_>, &RawValue>()? {
            for (nth, wanted) in self.0.iter().enumerate() {
                if equals_in_any_case(&key, wanted) && std::mem::replace(&mut is_seen[nth], true) {
                    return Err(de::Error::custom("a key is repeated"));
                }
                if key == *wanted {
                    found[nth] = Some(value);
                }
            }
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let indexes: Vec<Option<usize>> = self.0.iter().map(|key| key.parse().ok()).collect();
        let mut found = vec![None; indexes.len()];
        for index in 0..=indexes.iter().flatten().copied().max().unwrap_or(0) {
            let Some(item) = items.next_element::<&RawValue>()? else { return Ok(found) };
            for (child, wanted) in found.iter_mut().zip(&indexes) {
                if *wanted == Some(index) {
                    *child = Some(item);
                }
            }
        }

        while items.next_element::<IgnoredAny>()?.is_some() {}
        Ok(found)
    }
}

#[cfg(test)]
mod tests;
