//! Fuzzes the texts that routing reads: the path of an HTTP request for an agent, the name of a
//! scoped policy slot, and a series in the Prometheus text format.

#![no_main]

mod corpus;

use libfuzzer_sys::fuzz_target;
use quorate_client::proxy::Gauge;
use quorate_types::passthrough::check_path;
use quorate_types::policy_slot::PolicySlotName;
use url::Url;

fn seed() {
    for text in [
        "/chat/completions",
        "/a/%2e%2E/b\\..;x/%252e./c",
        "/%\t2e%2\ne/",
        "balancer/capability=llm",
        "failure/namespace=shop/capability=mail",
        r#"vllm:waiting{model="a\"b\\",gpu="0",}"#,
        "queue_length=queue",
    ] {
        corpus::seed(text.as_bytes());
    }
}

fuzz_target!(init: seed(), |bytes: &[u8]| {
    let text = String::from_utf8_lossy(bytes);

    if check_path(&text).is_ok() {
        let mut url = Url::parse("http://upstream.example").expect("a URL");
        url.set_path(&format!("/base{text}"));
        assert_eq!(url.path().split('/').nth(1), Some("base"), "the path leaves its base");
    }

    if let Some(slot) = PolicySlotName::parse(&text) {
        assert_eq!(slot.to_string(), text, "one slot has two names");
    }

    if let Ok(gauge) = text.parse::<Gauge>() {
        assert_eq!(format!(" {text}").parse().ok(), Some(gauge));
    }
});
