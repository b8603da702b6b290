//! Routes by model. Servers with the label `tier=paid` get only what the others refuse.

use quorate_sdk::routing::{Decision, Endpoint, Work, least_loaded};

fn decide<'a>(work: &Work, endpoints: &'a [Endpoint]) -> Decision<'a> {
    let model = work.attribute("body:/model").unwrap_or_default();
    let serving = endpoints.iter().filter(|it| it.label_has("model", model));
    if serving.clone().next().is_none() {
        return Decision::reject(404, format!("unknown model `{model}`"));
    }

    // A server that is busy or has refused is skipped, so the second choice is then a paid one.
    let own = serving.clone().filter(|it| it.label("tier") != Some("paid"));
    least_loaded(work, own).or_else(|| least_loaded(work, serving)).into()
}

quorate_sdk::export_routing!("own-first", decide = decide, attributes = ["body:/model"]);

#[cfg(test)]
mod tests;
