//! The first balancer of `docs/guides/plugins.md`.

use quorate_sdk::routing::{Endpoint, Work};

/// The lowest score wins, and `None` excludes the endpoint. If all are excluded, the work waits.
fn score(_work: &Work, endpoint: &Endpoint) -> Option<f64> {
    Some(f64::from(endpoint.total_in_flight))
}

quorate_sdk::export_routing!("fewest", score = score);
