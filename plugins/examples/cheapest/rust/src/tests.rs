use quorate_sdk::routing::{Endpoint, TestPool, Work};

use super::ExportedPolicy;

fn agent(name: &str, zone: &str, price: &str) -> Endpoint {
    Endpoint::new(name).with_label("zone", zone).with_label("price", price)
}

#[test]
fn cheapest_agent_in_the_zone_with_a_short_queue_wins() {
    let mut pool = TestPool::<ExportedPolicy>::new([
        agent("far", "b", "1").with_metric("queue", 0.0),
        agent("busy", "a", "2").with_metric("queue", 5.0),
        agent("cheap", "a", "9.5").with_metric("queue", 4.0),
        agent("dear", "a", "10").with_metric("queue", 0.0),
    ]);
    pool.set_entry_label("zone", "a");

    assert_eq!(pool.pick(Work::default()), Some("cheap"));
    assert_eq!(pool.pick_except(Work::default(), &["cheap"]), Some("dear"));
}

#[test]
fn work_waits_if_no_agent_has_a_known_queue_and_price() {
    let mut pool = TestPool::<ExportedPolicy>::new([
        agent("silent", "a", "1"),
        agent("stale", "a", "1").with_metric("queue", 0.0).with_stale_metrics(),
        agent("broken", "a", "1").with_metric("queue", f64::NEG_INFINITY),
        agent("unpriced", "a", "free").with_metric("queue", 0.0),
    ]);
    pool.set_entry_label("zone", "a");

    assert_eq!(pool.pick(Work::default()), None);
}
