//! Routes by the body's adapter or model. Each server lists its own in the label `model`.

use quorate_sdk::routing::{Decision, Endpoint, Work, least_loaded};

/// vLLM takes an adapter's name as the model, and SGLang in a field of its own.
const NAMES: [&str; 2] = ["body:/lora_path", "body:/model"];

fn decide<'a>(work: &Work, endpoints: &'a [Endpoint]) -> Decision<'a> {
    let Some(model) = NAMES.iter().find_map(|name| work.attribute(name)) else {
        return Decision::reject(400, "the body must be JSON with one `model`");
    };

    let serving = endpoints.iter().filter(|it| it.label_has("model", model));
    if serving.clone().next().is_none() {
        return Decision::reject(404, format!("unknown model `{model}`"));
    }
    least_loaded(work, serving).into()
}

quorate_sdk::export_routing!("by-model", decide = decide, attributes = NAMES, recorded = NAMES);

#[cfg(test)]
mod tests;
