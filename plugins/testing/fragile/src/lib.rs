//! A balancer that routes by model, and traps on a request that has the field `trap`.

use quorate_sdk::routing::{Endpoint, Work};

fn score(work: &Work, endpoint: &Endpoint) -> Option<f64> {
    let model = work.attribute("body:/model");
    assert!(work.attribute("body:/trap") != Some("true"), "asked to trap");
    endpoint.label_has("model", model?).then_some(0.0)
}

quorate_sdk::export_routing!("fragile", score = score, attributes = ["body:/model", "body:/trap"]);
