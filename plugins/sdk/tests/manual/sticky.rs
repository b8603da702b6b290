//! The example of `choose` in `docs/guides/writing-policies.md`.

use quorate_sdk::routing::{Endpoint, Work, least_loaded, rendezvous};

fn choose<'a>(work: &Work, endpoints: &'a [Endpoint]) -> Option<&'a Endpoint> {
    match work.key {
        Some(key) => rendezvous(key, endpoints),
        None => least_loaded(work, endpoints),
    }
}

quorate_sdk::export_routing!("sticky", choose = choose);
