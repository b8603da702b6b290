//! An order as a durable workflow: charges, ships each item in a child task, and awaits approval.

use exports::quorate::agent::working::{Descriptor, Guest, Payload, Work};
use quorate::common::types::Fault;
use quorate::workflow::journal::{self, Outcome};

wit_bindgen::generate!({ path: "wit", world: "agent", generate_all });

const DAY_MS: u64 = 86_400_000;

struct Plugin;
export!(Plugin);

impl Guest for Plugin {
    fn describe() -> Descriptor {
        Descriptor { name: "order".into(), capabilities: vec!["order".into(), "ship".into()] }
    }

    fn handle(work: Work) -> Result<Payload, Fault> {
        let Payload::Inline(input) = work.input else {
            return Err(Fault::Invalid("send the items inline".into()));
        };
        let text = String::from_utf8_lossy(&input);
        let result =
            if work.capability == "ship" { format!("shipped {text}") } else { order(&text)? };
        Ok(Payload::Inline(result.into_bytes()))
    }
}

fn order(items: &str) -> Result<String, Fault> {
    pay("charge")?;
    let mut parts = Vec::new();
    for (i, item) in items.split(',').enumerate() {
        parts.push(format!("ship/{i}"));
        journal::spawn(&parts[i], "ship", item.as_bytes(), None)?;
    }
    let mut lines = Vec::new();
    for outcome in journal::all(&parts)? {
        match outcome {
            Outcome::Succeeded(line) => lines.push(String::from_utf8_lossy(&line).into_owned()),
            Outcome::Failed(reason) => return Err(Fault::Invalid(reason)),
        }
    }
    if journal::signal("approval", Some(DAY_MS))?.is_none() {
        pay("refund")?;
        return Ok("refunded".into());
    }
    journal::sleep("cool-off", 100)?;
    Ok(lines.join("\n"))
}

/// A step that stands in for a request to a payment service.
fn pay(name: &str) -> Result<(), Fault> {
    if journal::begin_step(name)?.is_none() {
        println!("paying with key {}", journal::key(name)?);
        journal::end_step(name, &Outcome::Succeeded(b"paid".to_vec()))?;
    }
    Ok(())
}
