//! The examples of `docs/guides/writing-agents.md` that use the template's bindings.

use crate::template::exports::quorate::agent::working::{Descriptor, Guest, Payload, Work};
use crate::template::quorate;
use crate::template::quorate::common::types::Fault;
use crate::template::quorate::host::log;

struct Plugin;

fn read(payload: Payload) -> Result<Vec<u8>, Fault> {
    Ok(Vec::new())
}

fn shout(text: &str) -> String {
    String::new()
}

impl Guest for Plugin {
    fn describe() -> Descriptor {
        Descriptor { name: "crier".into(), capabilities: vec!["shout".into()] }
    }

    fn handle(work: Work) -> Result<Payload, Fault> {
        let input = read(work.input)?;
        let text = String::from_utf8(input).map_err(|error| Fault::Invalid(error.to_string()))?;
        log::write(log::Level::Info, &format!("shouting {} bytes", text.len()));
        Ok(Payload::Inline(shout(&text).into_bytes()))
    }
}

fn writing_a_gossip_key() -> Result<(), Fault> {
    use quorate::cluster::{gossip, registry};

    let key = format!("status/{}", registry::own_name());
    gossip::put(&key, b"idle", &gossip::Replace::Everything, Some(60_000))?;
    Ok(())
}
