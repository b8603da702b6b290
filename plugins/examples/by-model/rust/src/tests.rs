use quorate_sdk::routing::{Endpoint, TestPool, Work};

use super::ExportedPolicy;

const LLAMA: &str = "meta-llama/Llama-3.1-8B";

fn pool() -> TestPool<ExportedPolicy> {
    TestPool::new([
        Endpoint::new("gpu-1").with_label("model", "meta-llama/Llama-3.1-8B,sql"),
        Endpoint::new("gpu-2").with_label("model", "qwen3:8b"),
    ])
}

fn request(model: &str) -> Work {
    Work::default().with_attribute("body:/model", model)
}

#[test]
fn request_goes_to_a_server_with_its_model_or_adapter() {
    assert_eq!(pool().pick(request(LLAMA)), Some("gpu-1"));
    assert_eq!(pool().pick(request("qwen3:8b")), Some("gpu-2"));
    assert_eq!(
        pool().pick(request("base").with_attribute("body:/lora_path", "sql")),
        Some("gpu-1")
    );
}

#[test]
fn unknown_model_is_rejected_but_a_busy_one_waits() {
    let status = |work, skip: &[&str]| pool().rejection(work, skip).map(|it| it.status);
    assert_eq!(status(request("meta-llama"), &[]), Some(404));
    assert_eq!(status(Work::default(), &[]), Some(400));

    assert_eq!(status(request(LLAMA), &["gpu-1"]), None);
    assert_eq!(pool().pick_except(request(LLAMA), &["gpu-1"]), None);
}
