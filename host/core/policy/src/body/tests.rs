//! A policy's view of valid, ambiguous and invalid bodies.

use serde_json::json;

use super::*;

fn wanted(attributes: &[&str]) -> Inputs {
    Inputs {
        attributes: attributes.iter().map(|pointer| format!("{BODY}{pointer}")).collect(),
        prefix_fields: ["/tools", "/system", "/messages", "/input"].map(String::from).into(),
        ignored_keys: vec!["cache_control".to_owned()],
        prefix_blocks: 8,
        block_bytes: 16,
        ..Inputs::default()
    }
}

fn value(pointer: &str, body: &str) -> Option<String> {
    BodyFields::read(&wanted(&[pointer]), body.as_bytes()).attributes.into_values().next()
}

fn prefix(body: impl ToString) -> Vec<u64> {
    BodyFields::read(&wanted(&[]), body.to_string().as_bytes()).prefix.expect("a prompt")
}

#[test]
fn pointer_finds_strings_numbers_and_booleans() {
    let body = r#" {"mod\u0065l": "meta-llama\/Llama-3.1-8B", "n": 1.50, "stream": true, "no": null,
        "a/b": {"~": [{}, {"c": "d"}]}} "#;
    for (pointer, expected) in [
        ("/model", Some("meta-llama/Llama-3.1-8B")),
        ("/n", Some("1.50")),
        ("/stream", Some("true")),
        ("/a~1b/~0/1/c", Some("d")),
        ("/a~1b/~0/18446744073709551615/c", None),
        ("/a~1b", None),
        ("/no", None),
        ("/Model", None),
        ("/model/0", None),
    ] {
        assert_eq!(value(pointer, body).as_deref(), expected, "{pointer}");
    }
}

#[test]
fn repeated_key_shows_the_policy_nothing() {
    for body in [
        r#"{"model": "a", "model": "b"}"#,
        r#"{"model": "a", "\u006dodel": "b"}"#,
        r#"{"model": "a", "MODEL": "b"}"#,
        r#"{"Model": "b", "model": "a"}"#,
        r#"{"model": "a"} {"model": "b"}"#,
    ] {
        assert_eq!(value("/model", body), None, "{body}");
    }
    assert_eq!(value("/task", "{\"task\": \"a\", \"ta\u{17f}\u{212a}\": \"b\"}"), None);
    assert_eq!(value("/model", r#"{"model": "a", "x": 1, "x": 2}"#).as_deref(), Some("a"));
}

#[test]
fn invalid_deep_or_large_body_has_no_fields() {
    let nested =
        |depth| format!(r#"{{"model": "a", "x": {}{}}}"#, "[".repeat(depth), "]".repeat(depth));
    let padded = |bytes| format!(r#"{{"model": "a", "x": "\"{}"}}"#, "[".repeat(bytes));
    assert!(value("/model", &nested(DEPTH_MAX - 1)).is_some());
    assert!(value("/model", &padded(1_000)).is_some());

    let long_value = json!({"model": "a".repeat(VALUE_BYTES_MAX + 1)}).to_string();
    let truncated = r#"{"model": "a", "#.to_owned();
    let large = padded(BODY_BYTES_MAX);
    for body in [String::new(), truncated, nested(DEPTH_MAX), nested(100_000), large, long_value] {
        assert_eq!(BodyFields::read(&wanted(&["/model"]), body.as_bytes()), BodyFields::default());
    }
    let binary = b"{\"model\": \"a\xff\"}";
    assert_eq!(BodyFields::read(&wanted(&["/model"]), binary), BodyFields::default());
}

#[test]
fn key_order_spacing_and_options_do_not_change_the_prefix() {
    let one =
        r#"{"messages":[{"role":"user","content":"é, why?"}],"system":"Be brief.","top_p":1}"#;
    let other = r#"{ "temperature": 0.3, "system": "Be brief.", "tools": null, "messages": [
        {"cache_control": {"type": "ephemeral"}, "content": "\u00e9, why?", "role": "user"}] }"#;
    assert_eq!(prefix(one), prefix(other));
}

#[test]
fn next_turn_starts_with_the_blocks_of_the_last() {
    let question = json!({"role": "user", "content": "How far is it to the moon?"});
    let answer = json!({"role": "assistant", "content": "About a light-second."});
    let first = prefix(json!({"messages": [question], "system": "You are an astronomer."}));
    let second =
        prefix(json!({"messages": [question, answer], "system": "You are an astronomer."}));
    assert_eq!((first.len(), &first[..3]), (4, &second[..3]));
}

#[test]
fn last_hash_tells_questions_apart_after_a_prompt_of_any_length() {
    for system in [32, 1_000].map(|bytes| "s".repeat(bytes)) {
        let [one, other] =
            ["a", "b"].map(|input| prefix(json!({"input": input, "system": system})));
        let shared = one.iter().zip(&other).filter(|(one, other)| one == other).count();
        assert!(one.len() <= 8 && shared == one.len() - 1, "{one:?} and {other:?}");
    }
}
