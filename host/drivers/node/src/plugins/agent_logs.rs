//! The recent log lines of this node's agents, in memory. The replicas of a deployment share one
//! buffer, which outlives them, so that their last lines can still be read.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use quorate_types::agent_log::{LOG_LINES_MAX, LogLine, LogQuery};
use quorate_types::deployment::split_replica_name;
use quorate_types::text::clipped;
use quorate_types::{NodeId, TaskId, Time};
use quorate_wasm::Level;

/// Bytes in one buffer, which also bounds a node's answer. The oldest lines are dropped first.
const BUFFER_BYTES_MAX: usize = 256 << 10;
/// Bytes in all buffers. Beyond this, the largest buffer loses its older half.
const TOTAL_BYTES_MAX: usize = 16 << 20;
const LINE_BYTES_MAX: usize = 8 << 10;

/// A namespace, and the name of a deployment or of an agent from the config file.
type Source = (String, String);

#[derive(Default)]
struct Buffer {
    lines: VecDeque<LogLine>,
    bytes: usize,
}

fn size(line: &LogLine) -> usize {
    size_of::<LogLine>() + line.agent.len() + line.text.len()
}

pub(super) const fn level_name(level: Level) -> &'static str {
    match level {
        Level::Debug => "debug",
        Level::Info => "info",
        Level::Warn => "warn",
        Level::Error => "error",
    }
}

impl Buffer {
    /// Drops the oldest lines until the rest fits, and returns the bytes freed.
    fn shrink_to(&mut self, bytes_max: usize) -> usize {
        let (before, lines_max) = (self.bytes, LOG_LINES_MAX as usize);
        while self.bytes > bytes_max || self.lines.len() > lines_max {
            self.bytes -= self.lines.pop_front().as_ref().map_or(self.bytes, size);
        }
        before - self.bytes
    }
}

#[derive(Default)]
struct Buffers {
    by_source: BTreeMap<Source, Buffer>,
    bytes: usize,
    latest: Time,
}

impl Buffers {
    /// The lines of a deployment, of one of its replicas, or of an agent from the config file.
    fn of_name(&self, namespace: &str, name: &str) -> Vec<&LogLine> {
        let of = |source: &str| self.by_source.get(&(namespace.to_owned(), source.to_owned()));
        if let Some(whole) = of(name) {
            return whole.lines.iter().collect();
        }

        let deployment = split_replica_name(name).and_then(|(deployment, _number)| of(deployment));
        let lines = deployment.into_iter().flat_map(|buffer| &buffer.lines);
        lines.filter(|line| line.agent == name).collect()
    }

    /// The lines of a task, oldest first. Its attempts may have run on several agents.
    fn of_task(&self, namespace: &str, task: TaskId) -> Vec<&LogLine> {
        let buffers = self.by_source.iter().filter(|((own, _name), _buffer)| own == namespace);
        let lines = buffers.flat_map(|(_source, buffer)| &buffer.lines);

        // A worker reports a task's failure from outside its handler, and names the task in the text.
        let id = task.to_string();
        let is_about =
            |line: &&LogLine| line.task.map_or_else(|| line.text.contains(&id), |own| own == task);

        let mut lines: Vec<_> = lines.filter(is_about).collect();
        lines.sort_by_key(|line| line.at);
        lines
    }
}

/// All buffers of a node. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct AgentLogs {
    node: NodeId,
    buffers: Arc<Mutex<Buffers>>,
}

/// The writer of one agent.
#[derive(Clone)]
pub(crate) struct AgentLog {
    logs: AgentLogs,
    source: Source,
    agent: String,
}

impl AgentLogs {
    pub(crate) fn new(node: NodeId) -> Self {
        Self { node, ..Self::default() }
    }

    pub(crate) fn writer(&self, namespace: &str, source: &str, agent: &str) -> AgentLog {
        let source = (namespace.to_owned(), source.to_owned());
        AgentLog { logs: self.clone(), source, agent: agent.to_owned() }
    }

    pub(crate) fn read(&self, query: &LogQuery) -> Vec<LogLine> {
        let LogQuery { namespace, name, after, limit, task } = query;
        let buffers = self.buffers.lock();
        let mut lines = match task {
            Some(task) => buffers.of_task(namespace, *task),
            None => buffers.of_name(namespace, name),
        };

        lines.retain(|line| line.at > *after);
        let surplus = lines.len().saturating_sub(*limit as usize);
        lines.into_iter().skip(surplus).cloned().collect()
    }
}

impl AgentLog {
    /// Writes a line of the agent to the node's own log, and keeps it.
    pub(crate) fn write(&self, level: Level, text: &str) {
        self.write_for(None, level, text);
    }

    /// Like [`Self::write`], with the task whose handler wrote the line.
    pub(crate) fn write_for(&self, id: Option<TaskId>, level: Level, text: &str) {
        let agent = self.agent.as_str();
        let task = id.map(tracing::field::display);
        match level {
            Level::Debug => tracing::debug!(target: "quorate::agent", agent, task, "{text}"),
            Level::Info => tracing::info!(target: "quorate::agent", agent, task, "{text}"),
            Level::Warn => tracing::warn!(target: "quorate::agent", agent, task, "{text}"),
            Level::Error => tracing::error!(target: "quorate::agent", agent, task, "{text}"),
        }
        self.keep_for(id, level, text);
    }

    pub(crate) fn keep(&self, level: Level, text: &str) {
        self.keep_for(None, level, text);
    }

    fn keep_for(&self, task: Option<TaskId>, level: Level, text: &str) {
        let level = level_name(level);
        let mut text = clipped(text.to_owned(), LINE_BYTES_MAX);
        text.shrink_to_fit();
        let now = Time::ZERO + SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let Buffers { by_source, bytes, latest } = &mut *self.logs.buffers.lock();
        *latest = now.max(Time(latest.0 + 1));
        let (node, agent) = (self.logs.node, self.agent.clone());
        let line = LogLine { at: *latest, node, agent, task, level: level.to_owned(), text };
        let buffer = by_source.entry(self.source.clone()).or_default();
        *bytes += size(&line);
        buffer.bytes += size(&line);
        buffer.lines.push_back(line);
        *bytes -= buffer.shrink_to(BUFFER_BYTES_MAX);
        while *bytes > TOTAL_BYTES_MAX
            && let Some(largest) = by_source.values_mut().max_by_key(|buffer| buffer.bytes)
        {
            *bytes -= largest.shrink_to(largest.bytes / 2);
            by_source.retain(|_source, buffer| !buffer.lines.is_empty());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(namespace: &str, name: &str, limit: u32) -> LogQuery {
        let namespace = namespace.to_owned();
        LogQuery { namespace, name: name.into(), after: Time::ZERO, limit, task: None }
    }

    #[test]
    fn lines_are_selected_by_deployment_replica_namespace_and_time() {
        let logs = AgentLogs::new(NodeId(2));
        for (agent, text) in [("crier.1", "a"), ("crier.2", "b"), ("crier.1", "c")] {
            logs.writer("team", "crier", agent).write(Level::Info, text);
        }
        let text = |query: LogQuery| -> String {
            logs.read(&query).into_iter().map(|line| line.text).collect()
        };
        assert_eq!(text(query("team", "crier", 10)), "abc");
        assert_eq!(text(query("team", "crier", 2)), "bc");
        assert_eq!(text(query("team", "crier.1", 10)), "ac");
        assert_eq!(text(query("other", "crier", 10)), "");
        let after = logs.read(&query("team", "crier", 10))[0].at;
        assert_eq!(text(LogQuery { after, ..query("team", "crier", 10) }), "bc");
    }

    #[test]
    fn lines_of_a_task_come_from_all_agents_of_its_namespace() {
        let logs = AgentLogs::default();
        let own = Some(TaskId(1));
        for (namespace, agent, task, text) in [
            ("team", "second", own, "a"),
            ("team", "first", Some(TaskId(2)), "b"),
            ("team", "first", None, "c"),
            ("team", "first", own, "d"),
            ("other", "first", own, "e"),
        ] {
            logs.writer(namespace, agent, agent).write_for(task, Level::Info, text);
        }

        let text = |limit: u32| -> String {
            let query = LogQuery { task: own, ..query("team", "", limit) };
            logs.read(&query).into_iter().map(|line| line.text).collect()
        };
        assert_eq!(text(10), "ad");
        assert_eq!(text(1), "d");

        let failure = format!("{}: task failed", TaskId(1));
        logs.writer("team", "first", "first").write(Level::Warn, &failure);
        assert_eq!(text(1), failure);
    }

    #[test]
    fn loud_agents_are_bounded_and_spare_a_quiet_one() {
        let logs = AgentLogs::default();
        logs.writer("a", "quiet", "quiet").keep(Level::Info, "once");
        let chatty = logs.writer("a", "chatty", "chatty");
        (0..1_500).for_each(|number| chatty.keep(Level::Info, &number.to_string()));
        let kept = logs.read(&query("a", "chatty", u32::MAX));
        assert_eq!((kept.len(), &*kept[0].text), (1_000, "500"));
        let long = "x".repeat(10_000);
        for name in (0..100).map(|number| format!("loud-{number}")) {
            let loud = logs.writer("a", &name, &name);
            (0..40).for_each(|_line| loud.keep(Level::Warn, &long));
        }
        assert_eq!(logs.read(&query("a", "quiet", 10)).len(), 1);
        let buffers = logs.buffers.lock();
        let lines = buffers.by_source.values().flat_map(|buffer| &buffer.lines);
        assert_eq!(lines.map(size).sum::<usize>(), buffers.bytes);
        assert!(buffers.bytes <= TOTAL_BYTES_MAX);
        assert!(buffers.by_source.values().all(|buffer| buffer.bytes <= BUFFER_BYTES_MAX));
    }
}
