//! The cheapest agent in the entry node's zone whose reported queue is under 5.

use quorate_sdk::routing::{Endpoint, Work};

/// The lowest score wins, and `None` excludes the endpoint.
fn score(work: &Work, endpoint: &Endpoint) -> Option<f64> {
    let is_near = endpoint.label("zone")? == work.entry_label("zone")?;
    let has_short_queue = endpoint.metric("queue")? < 5.0;
    let price = endpoint.label("price")?.parse().ok()?;

    (is_near && has_short_queue).then_some(price)
}

quorate_sdk::export_routing!("cheapest", score = score, metrics = true);

#[cfg(test)]
mod tests;
