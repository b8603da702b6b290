//! The default agent of a local development cluster, which returns its input.

use quorate_sdk::Fault;
use quorate_sdk::agent::{Agent, Payload, Work};

struct Echo;

impl Agent for Echo {
    const NAME: &'static str = "dev-echo";
    const CAPABILITIES: &'static [&'static str] = &["echo"];

    fn start() -> Self {
        Self
    }

    fn handle(&mut self, work: Work) -> Result<Payload, Fault> {
        Ok(work.input)
    }
}

quorate_sdk::export_agent!(Echo);
