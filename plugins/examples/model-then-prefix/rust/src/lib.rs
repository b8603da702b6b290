//! Routes by model, and then to the server that has the prompt cached.

use quorate_sdk::routing::{Decision, Endpoint, Inputs, Policy, PrefixCache, Work};

struct ModelThenPrefix(PrefixCache);

impl Policy for ModelThenPrefix {
    const NAME: &'static str = "model-then-prefix";
    const STATE_SCHEMA: u32 = 0x4d50_0001;

    fn open(config: &[u8]) -> Result<Self, quorate_sdk::Fault> {
        PrefixCache::open(config).map(Self)
    }
    fn inputs(&self) -> Inputs {
        self.0.inputs().attributes(["body:/model"])
    }
    fn decide<'a>(&mut self, work: &Work, endpoints: &'a [Endpoint]) -> Decision<'a> {
        let model = work.attribute("body:/model").unwrap_or_default();
        let serving = endpoints.iter().filter(|it| it.label_has("model", model));
        if serving.clone().next().is_none() {
            return Decision::reject(404, format!("unknown model `{model}`"));
        }
        self.0.choose_among(work, serving).into()
    }
}

quorate_sdk::export_routing!(ModelThenPrefix);

#[cfg(test)]
mod tests;
