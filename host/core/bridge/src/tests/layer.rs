//! A layer that sends the commands of a test, and a node that answers every request at once.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_types::view::{LeaseGrant, LeaseView};
use quorate_types::worker_stream::{EntryBody, WorkAnswer, WorkRequest, Write};
use quorate_types::workflow::{EntryKind, JournalEntry, JournalPage, JournalWritten};
use quorate_types::{
    AgentId, Incarnation, Payload, PolicyEpoch, RequestError, TaskId, TaskSpec, Time, Token,
};
use quorate_worker::Worker;
use serde_json::{Value, json};

use crate::{Bridge, Settings};

pub(super) struct Layer {
    pub(super) bridge: Bridge,
    pub(super) now: Time,
    pub(super) journal: Vec<JournalEntry>,
    /// The result, the failure, the pause or the suspension that has ended each attempt.
    pub(super) endings: Vec<String>,
    /// The data of each batch of commands, and that of the latest batch of news.
    pub(super) data: Vec<u8>,
    pub(super) news_data: Vec<u8>,
    /// The runner is unavailable once it has given these.
    pub(super) runner_replies: VecDeque<Value>,
    pub(super) runner_calls: usize,
    /// Whether each sleep ends at once.
    pub(super) skips_sleeps: bool,
    attempts: u32,
    job: u64,
}

impl Layer {
    /// A layer whose first attempt has started.
    pub(super) fn new() -> Self {
        let settings: Settings =
            serde_json::from_value(json!({ "handlers": { "flow": {} } })).expect("valid settings");
        let now = Time::from_millis(1000);

        let mut layer = Self {
            bridge: Bridge::new(now, Worker::embedded(now, settings.functions(), 0)),
            now,
            journal: Vec::new(),
            endings: Vec::new(),
            data: b"12345678".to_vec(),
            news_data: Vec::new(),
            runner_replies: VecDeque::new(),
            runner_calls: 0,
            skips_sleeps: false,
            attempts: 0,
            job: 0,
        };
        layer.start_attempt();
        layer
    }

    pub(super) fn start_attempt(&mut self) {
        self.attempts += 1;
        let lease = LeaseView {
            task: TaskId(1),
            agent: AgentId(1),
            incarnation: Incarnation(1),
            token: Token(self.attempts.into()),
            policy_epoch: PolicyEpoch::default(),
            term_ms: 10_000,
            attempt: self.attempts,
        };
        let spec = TaskSpec { capabilities: vec!["flow".to_owned()], ..TaskSpec::default() };
        let grant = LeaseGrant { lease, spec, state: None, journal: Some(self.journal.clone()) };

        self.job = self.bridge.worker().accept_task(self.now, grant).0;
        assert_eq!(types(&self.news()), ["start"]);
    }

    /// Applies commands of the current job, without taking the news.
    pub(super) fn post(&mut self, commands: &[Value]) {
        let pairs: Vec<_> = commands.iter().map(|command| json!([self.job, command])).collect();
        let messages = json!(pairs).to_string();
        self.bridge.on_batch(self.now, messages.as_bytes(), &self.data).expect("a valid batch");
        self.serve();
    }

    pub(super) fn send(&mut self, commands: &[Value]) -> Vec<Value> {
        self.post(commands);
        self.news()
    }

    pub(super) fn pass(&mut self, time: Duration) -> Vec<Value> {
        self.now += time;
        self.bridge.on_timeout(self.now);
        self.serve();
        self.news()
    }

    /// Takes and sees the news, and leaves the log out.
    pub(super) fn news(&mut self) -> Vec<Value> {
        let Some(batch) = self.bridge.take_news(self.now) else { return Vec::new() };
        self.bridge.on_batch(self.now, br#"[[0, "seen"]]"#, b"").expect("a valid batch");
        self.news_data = batch.data;

        let news: Vec<Value> = serde_json::from_str(&batch.messages).expect("an array");
        news.into_iter().filter(|item| item["type"] != "log").collect()
    }

    pub(super) fn names(&self) -> Vec<&str> {
        self.journal.iter().map(|entry| entry.name.as_str()).collect()
    }

    fn serve(&mut self) {
        while let Some((ticket, request)) = self.bridge.worker().poll_request(self.now) {
            let answer = self.answer(request);
            self.bridge.worker().on_answer(self.now, ticket, Ok(answer));
            self.bridge.has_news(self.now);
        }
    }

    fn answer(&mut self, request: WorkRequest) -> WorkAnswer {
        if let WorkRequest::Write(write) = request {
            return WorkAnswer::Written(self.write(*write));
        } else if let WorkRequest::ReadJournal { after, .. } = request {
            return WorkAnswer::Journal(JournalPage { entries: self.since(after), more: false });
        } else if let WorkRequest::RunCode(_call) = request {
            self.runner_calls += 1;
            let reply = self.runner_replies.pop_front().map(|reply| reply.to_string().into());
            let outage = || Box::new(RequestError::Unavailable("no runner".to_owned()).into());
            return WorkAnswer::RunnerReply(reply.ok_or_else(outage));
        } else if let WorkRequest::Finish(finish) = request {
            let error = finish.report.error.map(|error| format!("failed: {error}"));
            self.endings.push(error.unwrap_or_else(|| "completed".to_owned()));
        } else if let WorkRequest::Pause(_task, pause) = request {
            self.endings.push(format!("paused: {}", pause.reason));
        } else {
            panic!("unexpected: {request:?}");
        }
        WorkAnswer::Done
    }

    fn write(&mut self, write: Write) -> JournalWritten {
        for new in write.entries {
            let mut entry = JournalEntry {
                name: new.name,
                kind: EntryKind::Step,
                seq: self.journal.len() as u64 + 1,
                created: self.now,
                settled: Some(self.now),
                value: None,
                types: None,
                error: None,
                timed_out: false,
                task: None,
                due: None,
            };

            if let EntryBody::Value { value, .. } = new.body {
                entry.value = Some(value);
            } else if let EntryBody::Error { error, cause, .. } = new.body {
                entry.error = Some(error);
                entry.value = Some(Payload::Inline(cause.into()));
            } else if self.skips_sleeps && matches!(new.body, EntryBody::Sleep(_)) {
                entry.kind = EntryKind::Sleep;
            } else {
                entry.kind = EntryKind::Signal;
                entry.settled = None;
            }
            self.journal.push(entry);
        }

        self.endings.extend(write.suspend.as_ref().map(|_wait| "suspended".to_owned()));
        let suspended = write.suspend.is_some();
        JournalWritten { suspended, entries: self.since(write.after), more: false }
    }

    fn since(&self, after: u64) -> Vec<JournalEntry> {
        self.journal.iter().filter(|entry| entry.seq > after).cloned().collect()
    }
}

pub(super) fn types(news: &[Value]) -> Vec<&str> {
    news.iter().filter_map(|item| item["type"].as_str()).collect()
}
