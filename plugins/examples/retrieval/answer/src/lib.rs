//! Answers a question from web pages: calls other agents to fetch them and extract their text, then
//! returns the most relevant passages.

mod rank;

use exports::quorate::agent::working::{Descriptor, Guest, Payload, Work};
use quorate::common::types::Fault;
use quorate::host::{calls, output};

wit_bindgen::generate!({ path: "wit", world: "agent", generate_all });

/// Number of passages in an answer.
const PASSAGES: usize = 3;

struct Plugin;
export!(Plugin);

impl Guest for Plugin {
    fn describe() -> Descriptor {
        Descriptor { name: "answer".into(), capabilities: vec!["answer".into()] }
    }

    /// Takes a question on the first line and one URL per further line. Returns passages, best
    /// first, each prefixed with its URL.
    fn handle(work: Work) -> Result<Payload, Fault> {
        let Payload::Inline(input) = work.input else {
            return Err(Fault::Invalid("send the question inline".into()));
        };
        let input = String::from_utf8(input).map_err(|error| Fault::Invalid(error.to_string()))?;
        let mut lines = input.lines().filter(|line| !line.trim().is_empty());
        let question = lines.next().ok_or_else(|| Fault::Invalid("there is no question".into()))?;
        let pages: Vec<&str> = lines.collect();
        let mut passages = Vec::new();
        for (done, page) in pages.iter().enumerate() {
            let share = 1_000_000 * done / pages.len();
            output::progress(share as u32, &format!("reading {page}"));
            let found = ask("extract", ask("fetch", page.as_bytes().to_vec())?)?;
            let found = String::from_utf8_lossy(&found);
            passages.extend(found.lines().map(|text| ((*page).to_owned(), text.to_owned())));
        }
        let best = rank::best(question, &passages, PASSAGES);
        let lines: Vec<String> =
            best.iter().map(|(page, text)| format!("{page}\t{text}")).collect();
        Ok(Payload::Inline(lines.join("\n").into_bytes()))
    }
}

/// Calls an agent that has this capability.
fn ask(capability: &str, body: Vec<u8>) -> Result<Vec<u8>, Fault> {
    calls::call(&calls::Request {
        capability: capability.into(),
        content_type: "application/octet-stream".into(),
        body,
        within_ms: 20_000,
        idempotent: true,
    })
}
