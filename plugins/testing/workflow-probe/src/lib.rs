//! An agent for tests, which runs the workflow that its input describes.

use core::hint::black_box;
use core::str::FromStr;

use quorate_sdk::agent::{Agent, Payload, Work, clock, keys, load, locks, log, reply};
use quorate_sdk::workflow::journal::{self, ChildOptions, Outcome};
use quorate_sdk::workflow::{replay, step};
use quorate_sdk::{Fault, invalid};

const CAPABILITY: &str = "flow";
/// A test replaces these bytes in the component to get another version.
const VERSION: &str = "edition-1";

struct WorkflowProbe;

impl Agent for WorkflowProbe {
    const NAME: &'static str = "workflow-probe";
    const CAPABILITIES: &'static [&'static str] = &[CAPABILITY];

    fn start() -> Self {
        Self
    }

    /// Each line is one command. The reply has their answers, and `$` stands for the previous one.
    /// The lines after `on-cancel` run only as compensation.
    fn handle(&mut self, work: Work) -> Result<Payload, Fault> {
        let input = text(&load(work.input, 1 << 20)?);
        let (script, compensation) = input.split_once("\non-cancel\n").unwrap_or((&input, ""));
        let answers = run_all(script, work.attempt);
        if journal::is_cancelling() {
            run_all(compensation, work.attempt)?;
        }
        reply(answers?.into_bytes())
    }
}

fn run_all(script: &str, attempt: u32) -> Result<String, Fault> {
    let mut answers: Vec<String> = Vec::new();
    let mut held = Vec::new();
    for line in script.lines() {
        let line = line.replace('$', answers.last().map_or("", String::as_str));
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["lock", name] => held.extend(locks::acquire(name, 10_000)?),
            ["release"] => held.iter().try_for_each(locks::Lock::release)?,
            ["drop-locks"] => held.clear(),
            _ => answers.extend(run(&line, attempt)?),
        }
    }
    Ok(answers.join("\n"))
}

fn run(line: &str, attempt: u32) -> Result<Option<String>, Fault> {
    let words: Vec<&str> = line.split(' ').collect();
    let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    Ok(Some(match words[..] {
        // The value tells which attempt ran the step.
        ["step", name] => text(&step(name, || {
            log::write(log::Level::Info, &format!("ran {name}"));
            Ok(format!("{name}@{attempt}").into_bytes())
        })?),
        // A worker can decode this value.
        ["json", name] => text(&step(name, || Ok(br#""hosted""#.to_vec()))?),
        ["slow-step", name, ms] => text(&step(name, || {
            log::write(log::Level::Info, &format!("ran {name}"));
            clock::sleep_ms(number(ms)?);
            Ok(format!("{name}@{attempt}").into_bytes())
        })?),
        // The step's service is down until the key exists.
        ["flaky-step", name, key] => text(&step(name, || match keys::get(key)? {
            Some(_entry) => Ok(name.into()),
            None => Err(Fault::Internal(format!("`{key}` is down"))),
        })?),
        ["race", ref names @ ..] => race(names)?,
        ["big", name, bytes] => step(name, || Ok(vec![b'x'; number(bytes)?]))?.len().to_string(),
        ["begin", name] => return journal::begin_step(name).map(|_recorded| None),
        ["end", name] => {
            return journal::end_step(name, &Outcome::Failed("no".into())).map(|()| None);
        }
        ["finish", name] => {
            return journal::end_step(name, &Outcome::Succeeded(Vec::new())).map(|()| None);
        }
        ["trap"] => panic!("the input asks for a trap"),
        // Waits for one of the agent's keys, without a write to the journal.
        ["await", key] => {
            while keys::get(key)?.is_none() {
                clock::sleep_ms(20);
            }
            return Ok(None);
        }
        ["key", name] => journal::key(name)?,
        ["spawn", name, ref script @ ..] => {
            let script = script.join(" ");
            return journal::spawn(name, CAPABILITY, script.as_bytes(), None).map(|()| None);
        }
        ["detach", name, capability] => {
            let options = ChildOptions { detached: true, ..ChildOptions::default() };
            return journal::spawn(name, capability, b"", Some(&options)).map(|()| None);
        }
        ["fan", count] => fan(number(count)?, 0)?.to_string(),
        ["fan", count, width] => fan(number(count)?, number(width)?)?.to_string(),
        ["try", ref rest @ ..] => {
            return Ok(run(&rest.join(" "), attempt).unwrap_or(Some("refused".into())));
        }
        ["id", name] => journal::task_id(name)?,
        ["all", ref names @ ..] => {
            journal::all(&owned(names))?.into_iter().map(show).collect::<Vec<_>>().join(",")
        }
        ["need", name] => text(&journal::first(&owned(&[name]))?.outcome.into_result()?),
        ["first", ref names @ ..] => journal::first(&owned(names))?.name,
        ["signal", name, ref timeout @ ..] => {
            let timeout = timeout.first().map(|ms| number(ms)).transpose()?;
            journal::signal(name, timeout)?.map_or("timed out".to_owned(), |value| text(&value))
        }
        ["sleep", name, ms] => return journal::sleep(name, number(ms)?).map(|()| None),
        ["expect", name] => return replay::start_signal(name, None).map(|()| None),
        ["timer", name, ms] => return replay::start_sleep(name, number(ms)?).map(|()| None),
        ["strict"] => return replay::set_strict().map(|()| None),
        ["patched", name, ref rest @ ..] => {
            return if replay::patched(name)? { run(&rest.join(" "), attempt) } else { Ok(None) };
        }
        // These stand for a deploy between two attempts.
        ["from", first, ref rest @ ..] if attempt >= number(first)? => {
            return run(&rest.join(" "), attempt);
        }
        ["until", last, ref rest @ ..] if attempt < number(last)? => {
            return run(&rest.join(" "), attempt);
        }
        ["edition", digit, ref rest @ ..] if black_box(VERSION).ends_with(digit) => {
            return run(&rest.join(" "), attempt);
        }
        ["from" | "until" | "edition", ..] => return Ok(None),
        ["turns", count] => {
            for turn in 0..number::<u32>(count)? {
                step(&format!("turn/{turn}"), || Ok(Vec::new()))?;
                journal::sleep(&format!("pause/{turn}"), 1)?;
            }
            return Ok(None);
        }
        ["hang", name] => {
            journal::begin_step(name)?;
            loop {
                clock::sleep_ms(1_000);
            }
        }
        ["send", task, name, value] => {
            return journal::send_signal(task, name, value.as_bytes()).map(|()| None);
        }
        ["fail-until", last] if attempt < number(last)? => return Err(invalid("not yet")),
        ["fail-until", _] => return Ok(None),
        _ => line.to_owned(),
    }))
}

/// Begins steps together, ends them in reverse order, and returns the first that has a result.
fn race(names: &[&str]) -> Result<String, Fault> {
    let mut ended = Vec::new();
    let mut running = Vec::new();
    for name in names {
        match journal::begin_step(name)? {
            Some(_recorded) => ended.push(*name),
            None => running.push(*name),
        }
    }

    while let Some(name) = running.pop() {
        journal::end_step(name, &Outcome::Succeeded(Vec::new()))?;
        ended.push(name);
    }
    Ok(ended.first().copied().unwrap_or_default().to_owned())
}

/// Spawns children that return their numbers in `width` digits, and adds up the results.
fn fan(count: u32, width: usize) -> Result<u64, Fault> {
    let names: Vec<String> = (1..=count).map(|n| n.to_string()).collect();
    for name in &names {
        journal::spawn(name, CAPABILITY, format!("{name:0>width$}").as_bytes(), None)?;
    }
    journal::all(&names)?.into_iter().map(|it| number::<u64>(&text(&it.into_result()?))).sum()
}

fn show(outcome: Outcome) -> String {
    outcome.into_result().map_or("failed".to_owned(), |value| text(&value))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn number<T: FromStr>(text: &str) -> Result<T, Fault> {
    text.parse().map_err(|_error| invalid("expected a number"))
}

quorate_sdk::export_agent!(WorkflowProbe);
