//! An agent that uses the standard library. The input selects what it does.

use std::hash::{BuildHasher as _, RandomState};
use std::time::UNIX_EPOCH;

use exports::quorate::agent::working::{Descriptor, Fault, Guest, Payload, Work};

wit_bindgen::generate!({ path: "wit", world: "agent", generate_all });

struct Probe;
export!(Probe);

impl Guest for Probe {
    fn describe() -> Descriptor {
        Descriptor { name: "probe".into(), capabilities: vec!["probe".into()] }
    }

    fn handle(work: Work) -> Result<Payload, Fault> {
        let Payload::Inline(command) = work.input else {
            return Err(Fault::Invalid("send the command inline".into()));
        };
        let reply = match &command[..] {
            b"print" => {
                println!("printed first");
                println!("printed second");
                eprintln!("logged");
                String::new()
            }
            b"now" => UNIX_EPOCH.elapsed().expect("after 1970").as_secs().to_string(),
            b"env" => std::env::var("COLOUR").expect("set"),
            b"random" => RandomState::new().hash_one(0).to_string(),
            _ => panic!("out of biscuits"),
        };
        Ok(Payload::Inline(reply.into_bytes()))
    }
}
