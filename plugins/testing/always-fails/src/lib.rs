//! An agent that fails every call and task, for tests, benchmarks and the demo.

use quorate_sdk::Fault;
use quorate_sdk::agent::{Agent, Payload, Work};

struct AlwaysFails;

impl Agent for AlwaysFails {
    const NAME: &'static str = "always-fails";
    const CAPABILITIES: &'static [&'static str] = &["echo"];

    fn start() -> Self {
        Self
    }

    fn handle(&mut self, _work: Work) -> Result<Payload, Fault> {
        Err(Fault::Internal("this agent always fails".into()))
    }
}

quorate_sdk::export_agent!(AlwaysFails);
