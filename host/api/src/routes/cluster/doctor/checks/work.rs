//! Checks of queues, deployments, rollouts and policies.

use quorate_types::doctor::{
    Evictions, Finding, FullStore, KeptTranscripts, PausedRuns, ReachedLimit, SLOT_LOADING,
    StuckDeployment, StuckQueue, StuckRollout, StuckWork,
};
use quorate_types::queue::ScopedName;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::view::NodeView;

use super::duration_text;

pub(super) fn check(work: &StuckWork) -> impl Iterator<Item = Finding> {
    let queues = work.unserved.iter().map(unserved).chain(work.stalled.iter().map(stalled));
    queues
        .chain(work.full.iter().map(limit))
        .chain(work.stores.iter().map(store))
        .chain(work.transcripts.iter().map(transcripts))
        .chain(work.uneven_quotas.iter().map(uneven_quota))
        .chain(work.paused.iter().map(paused))
        .chain(work.paused_runs.iter().map(paused_runs))
        .chain(work.dead_letters.iter().map(dead_letters))
        .chain(work.deployments.iter().map(deployment))
        .chain(work.rollouts.iter().map(rollout))
        .chain(work.evictions.iter().map(evictions))
}

/// Quotes a name for a shell. Clients choose the names, and operators paste the repairs.
pub(super) fn word(name: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._/:-".contains(&byte);
    if name.bytes().all(is_plain) {
        return name.to_owned();
    }
    format!("'{}'", name.replace('\'', "'\\''"))
}

fn namespace_flag(id: &ScopedName) -> String {
    if id.namespace == NAMESPACE_DEFAULT {
        return String::new();
    }
    format!(" -n {}", word(&id.namespace))
}

fn title(id: &ScopedName) -> String {
    format!("`{}` in namespace `{}`", id.name, id.namespace)
}

fn uneven_quota((quota, reason): &(ScopedName, String)) -> Finding {
    let summary = format!("quota {} can be exceeded", title(quota));
    let repair = format!(
        "change it with `quorate quota set {}{}`",
        word(&quota.name),
        namespace_flag(quota)
    );
    Finding::new("quota-uneven", summary, reason, repair).notice_if(true)
}

fn unserved(StuckQueue { queue, task, reason, .. }: &StuckQueue) -> Finding {
    let repair = format!(
        "start a worker, or deploy an agent with `quorate agent deploy PLUGIN{}`; if the task was a \
         mistake, run `quorate task cancel {task}`",
        namespace_flag(queue)
    );
    let summary = format!("queue {} has tasks that no agent can take", title(queue));
    Finding::new("queue-unserved", summary, reason, repair)
}

fn stalled(StuckQueue { queue, task, reason, waited_ms }: &StuckQueue) -> Finding {
    let (name, waited) = (title(queue), duration_text(*waited_ms));
    let repair = format!(
        "add workers or replicas, or find the agents that take no work with `quorate agent ls{}` \
         and `quorate task why {task}`",
        namespace_flag(queue)
    );
    Finding::new(
        "queue-stalled",
        format!("a task in queue {name} has waited for {waited}"),
        reason,
        repair,
    )
}

fn limit(ReachedLimit { subject, reason, task }: &ReachedLimit) -> Finding {
    let look = task.map_or_else(|| "queue ls".to_owned(), |task| format!("task why {task}"));
    let repair = format!(
        "run `quorate {look}`; then add workers, remove records or raise the limit, and the \
         waiting tasks go on by themselves"
    );
    Finding::new("limit-reached", format!("{subject} has reached a limit"), reason, repair)
}

fn store(full: &FullStore) -> Finding {
    let FullStore { group, name, what, is_cap, used, limit, namespace, repair } = full;
    let percent = used.saturating_mul(100) / limit.max(&1);
    let summary = format!("{what} of group {group} is {percent} % full");

    let unit = if name.ends_with("bytes") { " bytes" } else { "" };
    let user = match namespace {
        Some(namespace) if *is_cap => format!(" by namespace `{namespace}`"),
        Some(namespace) => format!(", most of them by namespace `{namespace}`"),
        None => String::new(),
    };
    let cause = format!("{used} of {limit}{unit} are used{user}");
    // A cap that stops work is also reported as `limit-reached`.
    Finding::new("store-nearly-full", summary, cause, repair).notice_if(*is_cap)
}

fn transcripts(KeptTranscripts { namespace, bytes, largest }: &KeptTranscripts) -> Finding {
    let summary =
        format!("the sessions of namespace `{namespace}` keep {} MiB of events", bytes >> 20);
    let mut cause = "events last as long as their session, unless it has a retention".to_owned();
    let mut target = "CAPABILITY NAME".to_owned();
    if let Some((session, bytes)) = largest {
        cause = format!("{cause}; session `{session}` has {} MiB", bytes >> 20);
        target = format!("{} {}", word(session.capability()), word(session.name()));
    }

    let flag = namespace_flag(&ScopedName::new(namespace, ""));
    let repair = format!(
        "to free the space, run `quorate session set {target} --event-retention 30d{flag}` or \
         `quorate session rm {target}{flag}`"
    );
    Finding::new("events-kept", summary, cause, repair).notice_if(true)
}

fn paused(queue: &ScopedName) -> Finding {
    let summary = format!("queue {} is paused, and has waiting tasks", title(queue));
    let repair =
        format!("run `quorate queue resume {}{}`", word(&queue.name), namespace_flag(queue));
    Finding::new("queue-paused", summary, "an operator paused it", repair).notice_if(true)
}

fn paused_runs(PausedRuns { namespace, count, task, reason }: &PausedRuns) -> Finding {
    let runs = if *count == 1 { "run" } else { "runs" };
    let summary = format!("namespace `{namespace}` has {count} paused {runs}");
    let flag = namespace_flag(&ScopedName::new(namespace, ""));
    let repair = format!(
        "run `quorate task why {task}`, which names the ways forward; a deploy of a fix resumes \
         the runs, but an outage or a failed child needs `quorate task retry --paused{flag}`"
    );
    Finding::new("runs-paused", summary, reason, repair)
}

fn dead_letters((namespace, count): &(String, u64)) -> Finding {
    let letters = if *count == 1 { "dead letter" } else { "dead letters" };
    let summary = format!("namespace `{namespace}` has {count} {letters}");
    let cause = "a dead letter without a retention stays until it is retried or removed";
    let filter = format!("--state dead-letter{}", namespace_flag(&ScopedName::new(namespace, "")));
    let repair = format!(
        "list them with `quorate task ls {filter}`, and then run `quorate task retry {filter}` or \
         `quorate task rm {filter}`"
    );
    Finding::new("dead-letters", summary, cause, repair).notice_if(true)
}

fn deployment(stuck: &StuckDeployment) -> Finding {
    let StuckDeployment { deployment, is_waiting, running, desired, reason } = stuck;
    let target = word(&deployment.name) + &namespace_flag(deployment);
    let summary = format!("deployment {} runs {running} of {desired} replicas", title(deployment));
    if !is_waiting {
        let repair = format!("wait, and follow it with `quorate agent deployments {target}`");
        return Finding::new("deployment-changing", summary, reason, repair).notice_if(true);
    }
    let repair = format!(
        "remove the cause, or deploy again with other settings; to give up, run `quorate agent \
         undeploy {target}`"
    );
    Finding::new("deployment-stuck", summary, reason, repair)
}

fn rollout(StuckRollout { slot, policy, overdue_ms }: &StuckRollout) -> Finding {
    let (overdue, flag) = (duration_text(*overdue_ms), format!("--slot {}", word(slot)));
    Finding::new(
        "rollout-stuck",
        format!(
            "the rollout of `{policy}` in slot `{slot}` is {overdue} past the end of its stage"
        ),
        "the canary has handled too few calls to be evaluated, or a member has not reported on it",
        format!(
            "send it traffic, or run `quorate policy promote {flag}` or `quorate policy rollback \
             {flag}`"
        ),
    )
}

fn evictions(Evictions { tasks, namespace, from_archive, last: _ }: &Evictions) -> Finding {
    let summary = format!(
        "finished tasks of namespace `{namespace}` were removed before the end of their retention \
         within the last hour, with their idempotency keys; {tasks} in the cluster so far"
    );
    let flag = namespace_flag(&ScopedName::new(namespace, ""));
    let (cause, repair) = if *from_archive {
        (
            "a shard has more archived tasks than `cluster.archived_tasks_max`",
            "raise that limit on every server, or submit tasks with a shorter `--retention`"
                .to_owned(),
        )
    } else {
        (
            "a shard has too many finished tasks in memory, such as cancelled ones, or completed \
             ones that a full disk keeps from being archived",
            format!(
                "remove some with `quorate task rm --state cancelled{flag}`, or free disk space"
            ),
        )
    };
    Finding::new("retention-shortened", summary, cause, repair)
}

pub(super) fn policies(view: &NodeView) -> impl Iterator<Item = Finding> {
    let failed = view.policies.iter().filter(|(_slot, status)| *status != "ready");
    failed.map(|(slot, reason)| {
        let summary = format!("{} does not run the active version of slot `{slot}`", view.node);
        let repair = "read the node's log, and apply a version that it can run; `quorate policy ls` \
                      shows every node";
        let finding = Finding::new("plugin-not-loaded", summary, reason, repair);
        finding.at(view.node).notice_if(reason == SLOT_LOADING)
    })
}
