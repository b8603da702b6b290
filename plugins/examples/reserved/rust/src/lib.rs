//! Keeps some servers for the tokens in their label `reserved-for`. Other callers get 429 under load.

use quorate_sdk::routing::{Decision, Endpoint, Work, least_loaded};

fn decide<'a>(work: &Work, endpoints: &'a [Endpoint]) -> Decision<'a> {
    let caller = work.attribute("caller").unwrap_or_default();
    let reserved = endpoints.iter().filter(|it| it.label_has("reserved-for", caller));
    let shared = endpoints.iter().filter(|it| it.label("reserved-for").is_none());
    if reserved.clone().next().is_some() {
        return least_loaded(work, reserved.chain(shared)).into();
    }

    match least_loaded(work, shared.filter(|it| it.total_in_flight < it.capacity)) {
        Some(endpoint) => Decision::Endpoint(endpoint),
        None => Decision::reject(429, "all servers are busy").retry_after_ms(1_000),
    }
}

quorate_sdk::export_routing!("reserved", decide = decide, attributes = ["caller"]);

#[cfg(test)]
mod tests;
