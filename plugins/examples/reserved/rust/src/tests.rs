use quorate_sdk::routing::{Endpoint, TestPool, Work};

use super::ExportedPolicy;

#[test]
fn only_other_callers_are_rejected_under_load() {
    let mut pool = TestPool::<ExportedPolicy>::new([
        Endpoint::new("shared").with_capacity(1),
        Endpoint::new("kept").with_label("reserved-for", "checkout,support"),
    ]);
    let from = |caller| Work::default().with_attribute("caller", caller);

    assert_eq!(pool.pick(from("batch")), Some("shared"));
    let rejection = pool.rejection(from("batch"), &[]).map(|it| (it.status, it.retry_after_ms));
    assert_eq!(rejection, Some((429, Some(1_000))));

    assert_eq!(pool.pick(from("support")), Some("kept"));
    assert_eq!(pool.rejection(from("support"), &["shared", "kept"]), None, "it waits");
}
