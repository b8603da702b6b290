//! Rewrites serde's error messages in the terms of the input format instead of Rust's.

use crate::suggest::closest_match;

const ONLY_FIELD: &str = "an object with that name as its only field";

/// Serde's phrases that are followed by the name of a Rust type.
const NAMED: [(&str, &str); 12] = [
    ("struct variant ", "an object"),
    ("struct ", "an object"),
    ("internally tagged enum ", "an object"),
    ("adjacently tagged enum ", "an object"),
    ("tuple struct ", "an array"),
    ("tuple variant ", "an array"),
    ("unit struct ", "null"),
    ("unit variant ", "a name without a value"),
    ("newtype variant ", ONLY_FIELD),
    ("newtype struct ", "a single value"),
    ("variant of enum ", "the name of a choice"),
    ("enum ", "the name of a choice"),
];

/// Serde's phrases for what it expected.
const EXPECTED: [(&str, &str); 27] = [
    ("newtype variant", ONLY_FIELD),
    ("struct variant", ONLY_FIELD),
    ("tuple variant", ONLY_FIELD),
    ("unit variant", "a name without a value"),
    ("u8", "a whole number from 0 to 255"),
    ("u16", "a whole number from 0 to 65535"),
    ("u32", "a whole number from 0 to 4294967295"),
    ("u64", "a whole number from 0 to 18446744073709551615"),
    ("usize", "a whole number from 0 to 18446744073709551615"),
    ("u128", "a whole number that is not negative"),
    ("i8", "a whole number from -128 to 127"),
    ("i16", "a whole number from -32768 to 32767"),
    ("i32", "a whole number from -2147483648 to 2147483647"),
    ("i64", "a whole number that fits 64 bits"),
    ("isize", "a whole number that fits 64 bits"),
    ("i128", "a whole number"),
    ("f32", "a number"),
    ("f64", "a number"),
    ("a sequence", "an array"),
    ("a tuple", "an array"),
    ("a map", "an object"),
    ("a borrowed string", "a string"),
    ("path string", "a path"),
    ("socket address", "an IP address and a port"),
    ("variant identifier", "the name of a choice"),
    ("field identifier", "the name of a field"),
    ("unit", "null"),
];

/// Serde's phrases for what it found.
const FOUND: [(&str, &str); 7] = [
    ("invalid type: sequence", "invalid type: array"),
    ("invalid type: map", "invalid type: object"),
    ("invalid type: unit value", "invalid type: null"),
    ("invalid type: Option value", "invalid type: null"),
    ("invalid type: unit variant", "invalid type: name without a value"),
    ("invalid type: floating point", "invalid type: number"),
    ("unknown variant `", "unknown value `"),
];

/// Rewrites a message from a deserializer so that it shows no Rust type, and adds a suggestion to
/// one about an unknown field or value. Text before and after the message is kept.
pub fn plain_message(message: &str) -> String {
    const UNTAGGED: &str = "data did not match any variant of untagged enum ";
    let mut plain = message.to_owned();
    if let Some((head, tail)) = message.rsplit_once(UNTAGGED) {
        plain = format!("{head}the value has none of the accepted forms{}", after_name(tail));
    } else if let Some((head, tail)) = message.rsplit_once("expected ") {
        // Only the last phrase is serde's own. An earlier one is inside the quoted input.
        let tail = expectation(tail).or_else(|| suggestion(head, tail));
        plain = tail.map_or(plain, |tail| format!("{head}expected {tail}"));
    }
    let quoted = plain.find(['"', '`']).map_or(plain.len(), |at| at + 1);
    let (head, tail) = plain.split_at(quoted);
    FOUND.iter().fold(head.to_owned(), |head, (from, to)| head.replace(from, to)) + tail
}

fn is_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == ':'
}

fn after_name(text: &str) -> &str {
    text.trim_start_matches(is_name)
}

fn expectation(text: &str) -> Option<String> {
    if let Some(integer) = text.strip_prefix("a nonzero ") {
        return Some(expectation(integer)?.replacen("from 0", "from 1", 1));
    }
    // A type's name is capitalised, unlike the `at line` that may follow a phrase without one.
    let named = NAMED.iter().find_map(|(from, to)| {
        let name = text.strip_prefix(from).filter(|name| name.starts_with(char::is_uppercase))?;
        Some((to, after_name(name)))
    });
    let (plain, rest) = named.or_else(|| {
        let whole_word = |rest: &&str| !rest.starts_with(char::is_alphanumeric);
        EXPECTED
            .iter()
            .find_map(|(from, to)| Some((to, text.strip_prefix(from).filter(whole_word)?)))
    })?;
    Some(format!("{plain}{rest}"))
}

/// Extends a list such as ``one of `a`, `b` `` by the name that is closest to the unknown one.
fn suggestion(head: &str, list: &str) -> Option<String> {
    let (_, unknown) =
        head.split_once("unknown field `").or(head.split_once("unknown variant `"))?;
    let unknown = unknown.strip_suffix("`, ").filter(|_| !list.contains("did you mean"))?;
    let (names, rest) = list.split_at(list.rfind('`')? + 1);
    let closest = closest_match(unknown, names.split('`').skip(1).step_by(2))?;
    Some(format!("{names} (did you mean `{closest}`?){rest}"))
}
