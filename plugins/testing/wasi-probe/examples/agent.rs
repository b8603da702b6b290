//! The probe as an agent with Quorate's bindings. It also knows `report NAME`.

use quorate_sdk::Fault;
use quorate_sdk::agent::{Agent, Payload, Work};

struct Probe;

impl Agent for Probe {
    const NAME: &'static str = "probe";
    const CAPABILITIES: &'static [&'static str] = &["probe"];

    fn start() -> Self {
        Self
    }

    fn handle(&mut self, work: Work) -> Result<Payload, Fault> {
        let Payload::Inline(input) = work.input else { return Ok(work.input) };
        if let Some(name) = input.strip_prefix(b"report ") {
            quorate_sdk::metrics::report(&[(&String::from_utf8_lossy(name), 1.5)])?;
        }

        let answer = wasi_probe::answer(&String::from_utf8_lossy(&input));
        answer
            .map(|text| Payload::Inline(text.into()))
            .map_err(|error| Fault::Internal(format!("{error:?}")))
    }
}

quorate_sdk::export_agent!(Probe);
