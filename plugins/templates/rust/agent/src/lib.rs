//! An agent that converts text to upper case.

use exports::quorate::agent::working::{Descriptor, Guest, Payload, Work};
use quorate::common::types::Fault;
use quorate::host::log;

wit_bindgen::generate!({ path: "wit", world: "agent", generate_all });

struct Plugin;
export!(Plugin);

impl Guest for Plugin {
    fn describe() -> Descriptor {
        Descriptor {
            name: "my-plugin".into(),
            capabilities: vec!["shout".into()],
        }
    }

    fn handle(work: Work) -> Result<Payload, Fault> {
        let Payload::Inline(input) = work.input else {
            return Err(Fault::Invalid("send the text inline".into()));
        };
        let text = String::from_utf8(input).map_err(|error| Fault::Invalid(error.to_string()))?;
        log::write(log::Level::Info, &format!("shouting {} bytes", text.len()));
        Ok(Payload::Inline(shout(&text).into_bytes()))
    }
}

fn shout(text: &str) -> String {
    text.to_uppercase()
}

#[cfg(test)]
mod tests {
    #[test]
    fn it_shouts() {
        assert_eq!(super::shout("hello"), "HELLO");
    }
}
