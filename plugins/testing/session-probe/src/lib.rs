//! An agent for tests, which uses its session and emits events as its input describes.

use core::hint::black_box;
use core::str::FromStr;

use quorate_sdk::agent::{Agent, Payload, Work, clock, keys, load, output, reply};
use quorate_sdk::session::{self, SendOptions};
use quorate_sdk::workflow::journal::{self, Outcome};
use quorate_sdk::{Fault, invalid};

const CAPABILITY: &str = "chat";
/// A test replaces these bytes in the component to get another version.
const VERSION: &str = "edition-1";

struct SessionProbe;

impl Agent for SessionProbe {
    const NAME: &'static str = "session-probe";
    const CAPABILITIES: &'static [&'static str] = &[CAPABILITY];

    fn start() -> Self {
        Self
    }

    /// Semicolons separate the commands, and their answers in the reply.
    fn handle(&mut self, work: Work) -> Result<Payload, Fault> {
        let mut answers = Vec::new();
        for command in text(&load(work.input, 1 << 20)?).split("; ") {
            answers.extend(run(command)?);
        }
        reply(answers.join("; ").into_bytes())
    }
}

fn run(command: &str) -> Result<Option<String>, Fault> {
    let words: Vec<&str> = command.split(' ').collect();
    Ok(Some(match words[..] {
        ["version"] => black_box(VERSION).to_owned(),
        ["name"] => session::name().unwrap_or("none".to_owned()),
        ["get", key] => session::get(key)?.map_or("none".to_owned(), |value| text(&value)),
        ["size", key] => session::get(key)?.unwrap_or_default().len().to_string(),
        ["keys"] => session::keys()?.join(","),
        _ => return act(&words).map(|()| None),
    }))
}

fn act(words: &[&str]) -> Result<(), Fault> {
    match *words {
        ["append", key, value] => {
            let old = session::get(key)?.unwrap_or_default();
            session::set(key, &[&old, value.as_bytes()].concat())
        }
        ["fill", key, bytes] => session::set(key, &vec![b'x'; number(bytes)?]),
        ["delete", key] => session::delete(key),
        ["emit", data] => session::emit(data.as_bytes()),
        ["flood", count, bytes] => {
            (0..number(count)?).try_for_each(|_nth: u32| session::emit(&vec![b'x'; number(bytes)?]))
        }
        ["drop"] => session::drop_events(),
        ["send", name, to, delay_ms, ref message @ ..] => {
            let options = SendOptions { delay_ms: Some(number(delay_ms)?), ..Default::default() };
            session::send(name, CAPABILITY, to, message.join(" ").as_bytes(), Some(&options))
        }
        ["step", name, ref body @ ..] => step(name, &body.join(" ")),
        ["begin", name] => journal::begin_step(name).map(drop),
        ["signal", name] => journal::signal(name, None).map(drop),
        ["sleep", name] => journal::sleep(name, 1),
        ["progress", note] => {
            output::progress(500_000, note);
            Ok(())
        }
        // Waits for one of the agent's keys, without a write to the journal.
        ["await", key] => {
            while !matches!(keys::get(key), Ok(Some(_))) {
                clock::sleep_ms(20);
            }
            Ok(())
        }
        _ => Err(invalid("unknown command")),
    }
}

/// Runs commands that commas separate, and goes on if one fails.
fn step(name: &str, body: &str) -> Result<(), Fault> {
    if journal::begin_step(name)?.is_some() {
        return Ok(());
    }

    let outcome = match body.split(", ").try_for_each(|command| run(command).map(drop)) {
        Ok(()) => Outcome::Succeeded(Vec::new()),
        Err(_fault) => Outcome::Failed("a command failed".to_owned()),
    };
    journal::end_step(name, &outcome)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn number<T: FromStr>(text: &str) -> Result<T, Fault> {
    text.parse().map_err(|_error| invalid("expected a number"))
}

quorate_sdk::export_agent!(SessionProbe);
