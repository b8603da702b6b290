//! Explains a task: its routing history, the failure policy's decisions, and why it waits.

use quorate_types::recovery::TaskExplanation;
use quorate_types::run::doubt_advice;
use quorate_types::view::RoutingHistory;
use quorate_types::workflow::note;
use quorate_types::{Requirements, TaskId, TaskState, Time};

use super::Views;
use crate::ledger::Ledger;
use crate::query::ReadyTask;
use crate::shard::journals::Entry;
use crate::shard::sessions::place_of;
use crate::shard::task::{Phase, Task};
use crate::system::agents::Tag;
use crate::system::records::Agent;

/// The running steps that an explanation names.
const RUNNING_STEPS_MAX: usize = 3;

impl Views {
    /// Whether a task of the namespace is running, or could start at `now`.
    pub fn has_work_in(&self, namespace: &str, now: Time) -> bool {
        let may_start = |shard: &Ledger| {
            let mut kinds = shard.ready_queues(now).filter(|wanted| wanted.namespace == namespace);
            kinds.any(|wanted| {
                self.agents_for(wanted)
                    .any(|agent| shard.first_ready_for(agent, now).next().is_some())
            })
        };
        self.counts(namespace).get(&TaskState::Leased).is_some_and(|count| *count > 0)
            || self.shards().any(|shard| may_start(shard))
    }

    /// A task's routing history together with the failure policy's decisions. `now` gives the time
    /// of a shard, which is later than that of its last entry while the shard is idle.
    pub fn explanation(
        &self,
        id: TaskId,
        now: &dyn Fn(&Ledger) -> Time,
    ) -> Option<TaskExplanation> {
        let recovery = self.shard_of(id)?.shard.task(id)?.recovery();
        let (recoveries, suspected) = (recovery.decisions.clone(), recovery.suspected);
        Some(TaskExplanation { history: self.history(id, now)?, recoveries, suspected })
    }

    /// A task's routing history, and the reason that it is waiting.
    pub fn explain(&self, id: TaskId) -> Option<RoutingHistory> {
        self.history(id, &Ledger::time)
    }

    fn history(&self, id: TaskId, now: &dyn Fn(&Ledger) -> Time) -> Option<RoutingHistory> {
        let shard = self.shard_of(id)?;
        let task = shard.shard.task(id)?;
        let (waits, mut decisions) =
            (self.wait_reason(shard, task, now), task.progress().decisions.clone());
        decisions.iter_mut().for_each(|decision| decision.at = shard.display_time(decision.at));
        Some(RoutingHistory { task: id, trace: task.spec.trace, waits, decisions })
    }

    fn wait_reason(
        &self,
        shard: &Ledger,
        task: &Task,
        now: &dyn Fn(&Ledger) -> Time,
    ) -> Option<String> {
        if let Some(reason) = line_reason(shard, task, now(shard)) {
            return Some(reason);
        }
        if task.is_suspended() {
            return Some(suspension_reason(shard, task.id, now(shard)));
        }
        if task.lease().is_some() {
            return running_steps(shard, task, now(shard));
        }
        if task.is_paused() {
            return Some(pause_reason(shard, task));
        }
        let from = task.ready_from(shard.clock_offset())?;
        if shard.shard.queues().totals().is_paused(&task.spec) {
            return Some(format!("queue `{}` is paused", task.spec.queue));
        }
        if from > now(shard) {
            let until = from.since(now(shard)).as_millis();
            return Some(if matches!(task.progress().stage, Phase::Retrying { .. }) {
                let pause = task.run().outage.map_or_else(String::new, |outage| {
                    let seconds = outage.pause_at.since(now(shard)).as_secs();
                    format!("; it pauses if it still fails in {seconds} s")
                });
                format!("its next attempt is due in {until} ms{pause}")
            } else {
                format!("it may not start for another {until} ms")
            });
        }
        if let Some(reason) = super::quotas::hold_reason(shard, task, now(shard)) {
            return Some(reason);
        }
        let mut eligible: Vec<&Agent> = self.agents_for(task.wanted()).collect();
        if eligible.is_empty() {
            return Some(self.no_agent_reason(task.wanted()));
        }
        let (capable, queue) = (eligible.len(), &task.spec.queue);
        eligible.retain(|agent| agent.serves(queue));
        if eligible.is_empty() {
            return Some(format!(
                "no live agent with {} serves queue `{queue}`; matching agents that name other \
                 queues: {capable}",
                task.wanted()
            ));
        }

        let mut tie = String::new();
        if let Some(version) = self.system().held_tie(task.wanted(), |_agent| true) {
            eligible.retain(|agent| agent.profile.has_version(version));
            tie = format!("it stays with version `{version}`; ");
        }
        let until = self.blocker(shard, task, &eligible, now);
        Some(format!("{tie}eligible agents: {}; waiting for one {until}", eligible.len()))
    }

    /// The kind of agent that a ready task lacks, although these agents are eligible.
    fn blocker(
        &self,
        shard: &Ledger,
        task: &Task,
        eligible: &[&Agent],
        now: &dyn Fn(&Ledger) -> Time,
    ) -> String {
        if task.isolated_until().is_some_and(|until| now(shard) < until) {
            return "with no other task, because workers were lost with this one".to_owned();
        }
        let (mut isolation, mut needs_poll) = (None, false);
        for agent in eligible {
            match self.isolation_of(agent, now) {
                Some(reason) => isolation = isolation.or(Some(reason)),
                None => needs_poll |= self.has_capacity(agent),
            }
        }
        match isolation {
            _ if needs_poll => "to poll for work".to_owned(),
            Some(reason) => {
                format!("with free capacity; {reason}, because workers were lost with that task")
            }
            None => "with free capacity".to_owned(),
        }
    }

    /// Describes how a suspected task keeps other tasks from the agent, if one does.
    fn isolation_of(&self, agent: &Agent, now: &dyn Fn(&Ledger) -> Time) -> Option<String> {
        let id = agent.id;
        if let Some((task, left)) = self.isolated_on(id, now) {
            let seconds = left.as_millis().div_ceil(1000);
            return Some(format!("agent {id} runs task {task} alone for up to {seconds} s"));
        }
        let ready = self.shards().flat_map(|shard| shard.first_ready_for(agent, now(shard)));
        let next = ready.min_by_key(ReadyTask::order).filter(|next| next.alone)?;
        (self.leases_count(id) > 0)
            .then(|| format!("agent {id} may get no new task until task {} can run alone", next.id))
    }

    /// Returns whether an external agent has free capacity and only needs to poll.
    fn has_capacity(&self, agent: &Agent) -> bool {
        let slots = usize::try_from(agent.spec.slots).unwrap_or(usize::MAX);
        !agent.spec.hosted && self.leases_count(agent.id) < slots
    }

    fn no_agent_reason(&self, wanted: &Requirements) -> String {
        let capable = || self.find_agents(&Tag::all_of(None, &wanted.capabilities));
        let foreign = capable().filter(|agent| agent.spec.namespace != wanted.namespace);
        let matching = || capable().filter(|agent| agent.spec.satisfies(wanted));
        let counts = [
            ("in other namespaces, which cannot take it", foreign.count()),
            ("that are down", matching().filter(|agent| agent.down.is_some()).count()),
            (
                "that are standbys",
                matching().filter(|agent| agent.is_present() && agent.is_standby()).count(),
            ),
            (
                "on drained nodes",
                matching().filter(|agent| self.system().is_draining(agent)).count(),
            ),
        ];
        let counts = counts.into_iter().filter(|(_which, count)| *count > 0);
        let mut parts = vec![format!("no live agent has {wanted}")];
        parts.extend(counts.map(|(which, count)| format!("matching agents {which}: {count}")));
        parts.extend(unusual_capabilities(wanted));
        parts.join("; ")
    }
}

/// Says what ends a pause.
fn pause_reason(shard: &Ledger, task: &Task) -> String {
    let id = task.id;
    if let Some(step) = shard.shard.journals().steps_in_doubt(id).next() {
        return format!("it is paused with the step `{step}` in doubt; {}", doubt_advice(id, step));
    }
    if task.run().until_retry {
        return format!(
            "it is paused; check whether its last step has had its effect, and then run `quorate \
             task retry {id}`, which alone resumes it"
        );
    }

    let deploy = match &task.run().version {
        Some(version) => format!("start a worker whose version is not `{version}`"),
        None => "start a worker that has a version".to_owned(),
    };
    let message = if task.spec.session().is_some() { ", send its session a message," } else { "" };
    format!(
        "it is paused; repair the cause, and then {deploy}{message} or run `quorate task retry {id}`"
    )
}

/// Names the steps that the current attempt has been running for a while.
fn running_steps(shard: &Ledger, task: &Task, now: Time) -> Option<String> {
    let described = shard.shard.journals().running_steps(task).map(|(step, note)| {
        format!("step `{step}` has been running for {} s", now.since(note.created).as_secs())
    });
    let described: Vec<_> = described.take(RUNNING_STEPS_MAX).collect();
    (!described.is_empty()).then(|| described.join("; "))
}

/// Explains the wait of a turn that is not its session's current one, or whose state is on disk.
fn line_reason(shard: &Ledger, task: &Task, now: Time) -> Option<String> {
    let id = task.spec.session().filter(|_id| task.is_suspended())?;
    let (due, _turn) = place_of(task, shard.clock_offset());
    match shard.shard.sessions().get(id)?.current {
        Some(current) if current == task.id => shard.shard.sessions().is_cold(id).then(|| {
            format!("it waits for the state of session `{id}` to be read from disk; if that lasts, run `quorate doctor`")
        }),
        Some(current) if due <= now => {
            Some(format!("it waits in the line of session `{id}`, whose current turn is {current}"))
        }
        Some(_) | None => Some(format!(
            "it joins the line of session `{id}` in {} ms",
            due.since(now).as_millis()
        )),
    }
}

/// Names the first entries that a suspended task waits for.
fn suspension_reason(shard: &Ledger, task: TaskId, now: Time) -> String {
    let describe = |Entry { content, .. }: &Entry| {
        let detail = match (content.task, content.due) {
            (Some(task), _) => format!(" (task {task})"),
            (None, Some(due)) => {
                format!(" (for at most another {} ms)", due.since(now).as_millis())
            }
            (None, None) => String::new(),
        };
        match note::retried_step(&content.name) {
            Some(step) => format!("the next try of step `{step}`{detail}"),
            None => format!("{} `{}`{detail}", content.kind, content.name),
        }
    };
    let awaited: Vec<_> = shard.shard.journals().awaited(task).map(describe).collect();
    let missing = shard.shard.journals().get(task).map_or(0, |workflow| workflow.missing);
    match awaited.as_slice() {
        [] => "it is suspended until its failed children are queued again".to_owned(),
        [only] => format!("it waits for {only}"),
        all => format!("it waits for {missing} more of its entries, such as {}", all.join(", ")),
    }
}

/// Quotes the capabilities that the plain list would show misleadingly.
fn unusual_capabilities(wanted: &Requirements) -> impl Iterator<Item = String> {
    let is_unusual = |name: &&String| name.chars().any(|one| one == ',' || !one.is_ascii_graphic());
    let unusual = wanted.capabilities.names().iter().filter(is_unusual);
    unusual.map(|name| format!("{name:?} is one capability, and is matched exactly"))
}
