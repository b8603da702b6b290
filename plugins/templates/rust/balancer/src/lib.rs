//! A load-balancing policy that picks the endpoint with the fewest requests in flight.

use quorate_sdk::routing::{Endpoint, Work};

/// The lowest score wins, and `None` excludes the endpoint. If all are excluded, the work waits.
fn score(_work: &Work, endpoint: &Endpoint) -> Option<f64> {
    Some(f64::from(endpoint.total_in_flight))
}

// Ask for optional inputs here, such as `metrics = true` or `attributes = ["body:/model"]`.
quorate_sdk::export_routing!("my-plugin", score = score);

#[cfg(test)]
mod tests {
    use quorate_sdk::routing::{Endpoint, TestPool, Work};

    use super::ExportedPolicy;

    #[test]
    fn the_least_busy_is_picked() {
        let mut pool = TestPool::<ExportedPolicy>::new([
            Endpoint::new("busy").with_total_in_flight(2),
            Endpoint::new("idle").with_total_in_flight(0),
        ]);

        assert_eq!(pool.pick(Work::default()), Some("idle"));
        assert_eq!(pool.pick_except(Work::default(), &["idle"]), Some("busy"));
    }
}
