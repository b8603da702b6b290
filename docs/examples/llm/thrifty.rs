//! Sends a request to the cheapest server, unless requests are waiting there.

use quorate_sdk::routing::{Endpoint, Work};

/// The price that we would pay to wait for one request fewer.
const PRICE_OF_WAITING: f64 = 5.0;
/// The assumed queue of a server whose gauge is missing or stale.
const UNKNOWN_QUEUE: f64 = 100.0;

/// The lowest score wins, and `None` excludes the server.
fn score(_work: &Work, server: &Endpoint) -> Option<f64> {
    let price: f64 = server.label("price")?.parse().ok()?;
    let reported = server.metric("queue").unwrap_or(UNKNOWN_QUEUE);

    // The gauge misses a burst that began after its last report. One request runs; the rest wait.
    let sent = f64::from(server.total_in_flight.saturating_sub(1));
    Some(price + PRICE_OF_WAITING * reported.max(sent))
}

quorate_sdk::export_routing!("thrifty", score = score, metrics = true);
