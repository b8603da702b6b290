//! An agent that converts text to upper case.

use exports::quorate::agent::working::{Descriptor, Guest, Payload, Work};
use quorate::common::types::Fault;
use quorate::host::{blobs, log};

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
        let input = read(work.input)?;
        let text = String::from_utf8(input).map_err(|error| Fault::Invalid(error.to_string()))?;
        log::write(log::Level::Info, &format!("shouting {} bytes", text.len()));
        Ok(Payload::Inline(shout(&text).into_bytes()))
    }
}

/// A large input arrives as a reference to a blob.
fn read(payload: Payload) -> Result<Vec<u8>, Fault> {
    let reader = match payload {
        Payload::Inline(bytes) => return Ok(bytes),
        Payload::Blob((digest, _size)) => blobs::Reader::open(&digest)?,
    };

    let mut bytes = Vec::new();
    while (bytes.len() as u64) < reader.size() {
        bytes.extend(reader.read(1 << 20)?);
    }
    Ok(bytes)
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
