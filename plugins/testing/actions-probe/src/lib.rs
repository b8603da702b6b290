//! An agent for tests, which calls the function of `quorate:actions` that its input names, and
//! replies with the result as text. It logs its changes of leadership.

mod flow;

use core::str::FromStr;

use quorate_sdk::agent::{
    Agent, Payload, Work, clock, council, keys, locks, log, membership, messages, registry, tasks,
};
use quorate_sdk::leadership::{self, Change};
use quorate_sdk::{Fault, invalid};

/// Sorts after the leadership capabilities, which must not become the default of a message.
const CAPABILITY: &str = "try-actions";
const TIMEOUT_MS: u32 = 60_000;

struct ActionsProbe {
    locks: Vec<locks::Lock>,
}

impl Agent for ActionsProbe {
    const NAME: &'static str = "actions-probe";
    const CAPABILITIES: &'static [&'static str] =
        &[CAPABILITY, leadership::STARTED, leadership::STOPPED];

    fn start() -> Self {
        Self { locks: Vec::new() }
    }

    /// Each line is one command, and gets one line of the reply. `$` stands for the previous line's.
    fn handle(&mut self, work: Work) -> Result<Payload, Fault> {
        if let Some(Change { is_leader, swarm, token }) = Change::of(&work) {
            if swarm == "flaky" && keys::put("failed", b"", &keys::Expected::Absent)?.is_some() {
                return Err(Fault::Internal("the first notification fails".to_owned()));
            }
            let change = if is_leader { "started" } else { "stopped" };
            log::write(log::Level::Info, &format!("{change} {swarm} {token}"));
            return Ok(Payload::Inline(Vec::new()));
        }
        let Payload::Inline(input) = work.input else { return Err(invalid("send text inline")) };
        let mut replies: Vec<String> = Vec::new();
        for line in text(&input).lines() {
            let line = line.replace('$', replies.last().map_or("", String::as_str));
            replies.push(self.run(&line, work.attempt)?);
        }
        Ok(Payload::Inline(replies.join("\n").into_bytes()))
    }
}

impl ActionsProbe {
    fn run(&mut self, line: &str, attempt: u32) -> Result<String, Fault> {
        let words: Vec<&str> = line.split(' ').collect();
        let done = |()| "done".to_owned();
        let newest = self.locks.last().ok_or_else(|| invalid("no lock was taken"));
        match words[..] {
            ["submit", capability, input, ref options @ ..] => submit(capability, input, options),
            ["get", id] => tasks::get(id).map(summary),
            ["wait", id, ms] => tasks::wait(id, number(ms)?).map(summary),
            ["cancel", id] => tasks::cancel(id).map(|()| id.to_owned()),
            ["lock", name, ms] => {
                let lock = locks::acquire(name, number(ms)?)?;
                let reply = lock.as_ref().map_or("taken".to_owned(), |it| it.token().to_string());
                self.locks.extend(lock);
                Ok(reply)
            }
            ["held"] => Ok(newest?.is_held()?.to_string()),
            ["release"] => newest?.release().map(done),
            ["drop"] => Ok(self.locks.drain(..).count().to_string()),
            ["join", swarm] => membership::join(swarm).map(done),
            ["leave", swarm] => membership::leave(swarm).map(done),
            ["send", agent, ref body @ ..] => send(agent, &body.join(" ")).map(done),
            ["flood", agent, bytes] => flood(agent, &"x".repeat(number(bytes)?)),
            ["propose", topic, value, ref key @ ..] => {
                let key = key.first().copied();
                Ok(council::propose(topic, value.as_bytes(), key, TIMEOUT_MS)?.height.to_string())
            }
            ["decisions", topic, after] => decisions(topic, number(after)?),
            ["log", line] => {
                log::write(log::Level::Info, line);
                Ok(String::new())
            }
            ["stall"] if attempt == 1 => loop {
                clock::sleep_ms(60_000);
            },
            ["trap"] => panic!("the input asks for a trap"),
            ["flow"] => flow::run(),
            _ => Ok(registry::own_name()),
        }
    }
}

fn submit(capability: &str, input: &str, options: &[&str]) -> Result<String, Fault> {
    let mut spec = tasks::Spec::new(capability, input);
    for option in options {
        match option.split('=').collect::<Vec<_>>()[..] {
            ["key", key] => spec.idempotency_key = Some(key.to_owned()),
            ["queue", queue] => spec.queue = Some(queue.to_owned()),
            ["type", name] => spec.content_type = Some(name.to_owned()),
            ["priority", value] => spec.priority = Some(number(value)?),
            ["delay", ms] => spec.delay_ms = Some(number(ms)?),
            ["attempts", count] => spec.attempts_max = Some(number(count)?),
            ["run", ms] => spec.run_timeout_ms = Some(number(ms)?),
            ["heartbeat", ms] => spec.heartbeat_timeout_ms = Some(number(ms)?),
            ["label", name, value] => spec.labels.push((name.to_owned(), value.to_owned())),
            ["blob", digest, size] => {
                spec.input = tasks::Content::Blob((digest.to_owned(), number(size)?));
            }
            _ => return Err(invalid("unknown option")),
        }
    }
    tasks::submit(&spec)
}

fn summary(task: tasks::Task) -> String {
    let detail = match task.output {
        Some(tasks::Content::Inline(bytes)) => text(&bytes),
        Some(tasks::Content::Blob((digest, _size))) => digest,
        None => task.error.unwrap_or_default(),
    };
    let summary = format!("{:?} {} {detail}", task.state, task.attempts);
    summary.trim_start_matches("State::").trim_end().to_owned()
}

fn send(agent: &str, body: &str) -> Result<(), Fault> {
    let message = messages::Message {
        capability: None,
        content_type: "text/plain".to_owned(),
        body: body.into(),
        timeout_ms: TIMEOUT_MS,
    };
    messages::send(agent, &message)
}

/// Sends until the node refuses more, and returns the number of messages that it took.
fn flood(agent: &str, body: &str) -> Result<String, Fault> {
    for sent in 0..10_000 {
        match send(agent, body) {
            Err(Fault::Unavailable(_ms)) => return Ok(sent.to_string()),
            other => other?,
        }
    }
    Err(invalid("the node took every message"))
}

fn decisions(topic: &str, after: u64) -> Result<String, Fault> {
    let page = council::decisions(topic, after, 100, 0)?;
    Ok(page.decisions.iter().map(|one| text(&one.value)).collect::<Vec<_>>().join(","))
}

fn number<T: FromStr>(word: &str) -> Result<T, Fault> {
    word.parse().map_err(|_error| invalid("expected a number"))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

quorate_sdk::export_agent!(ActionsProbe);
