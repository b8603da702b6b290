use quorate_sdk::routing::{Endpoint, TestPool, Work};

use super::ExportedPolicy;

#[test]
fn provider_gets_only_what_every_own_server_has_refused() {
    let server = |name: &str| Endpoint::new(name).with_label("model", "llama");
    let mut pool = TestPool::<ExportedPolicy>::new([
        server("provider").with_label("tier", "paid"),
        server("gpu-1").with_total_in_flight(50),
        server("gpu-2").with_total_in_flight(60),
    ]);
    let request = || Work::default().with_attribute("body:/model", "llama");

    assert_eq!(pool.pick(request()), Some("gpu-1"));
    assert_eq!(pool.pick_except(request(), &["gpu-1"]), Some("gpu-2"));
    assert_eq!(pool.pick_except(request(), &["gpu-1", "gpu-2"]), Some("provider"));
    assert_eq!(pool.pick_except(request(), &["gpu-1", "gpu-2", "provider"]), None);
    assert_eq!(pool.pick(request()), Some("gpu-1"), "the next request starts over");
}
