//! Fairness keys and quotas.

mod demand;
mod rescans;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::queue::ScopedName;
use quorate_types::quota::{Quota, QuotaChange};
use quorate_types::rng::Rng;
use quorate_types::workflow::{EntryContent, GraphTask, JournalWrite, NewEntry, Wait};
use quorate_types::{AgentId, Incarnation, RequestError, Submission, TaskId, TaskSpec, Token};

use crate::shard::fairness::KeyIndex;
use crate::tests::fixture::{World, assignment, complete, fail, task};
use crate::{AssignError, Claims, Outcome, SLOT_BALANCER, ShardCommand};

const MS: Duration = Duration::from_millis(1);

struct Pool {
    world: World,
    agent: (AgentId, Incarnation),
}

fn keyed(key: &str) -> TaskSpec {
    if key.is_empty() { task(&["work"]) } else { task(&["work"]).with_fairness_key(key) }
}

fn in_queue(queue: &str, key: &str) -> TaskSpec {
    TaskSpec { queue: queue.to_owned(), ..keyed(key) }
}

fn change(name: &str, quota: Option<Quota>) -> QuotaChange {
    QuotaChange { id: ScopedName::new("default", name), quota, is_confined: false }
}

fn quota(edit: impl FnOnce(&mut Quota)) -> Option<Quota> {
    let mut quota = Quota::default();
    edit(&mut quota);
    Some(quota)
}

fn some(text: &str) -> Option<String> {
    Some(text.to_owned())
}

impl Pool {
    fn new() -> Self {
        let mut world = World::with_node();
        let agent = world.with_agent(&["work"]);
        Self { world, agent }
    }

    fn set(&mut self, name: &str, quota: Option<Quota>) {
        let command = ShardCommand::ChangeQuota(Box::new(change(name, quota)), 1);
        assert_eq!(self.world.outcome(command), Outcome::Done);
    }

    fn submit(&mut self, spec: &TaskSpec, count: usize) -> Vec<TaskId> {
        (0..count).map(|_nth| self.world.submit(spec.clone())).collect()
    }

    fn ready(&self) -> Vec<TaskId> {
        let wanted = keyed("").requirements();
        self.world.ledger.ready_in(&wanted, None, self.world.now).map(|task| task.id).collect()
    }

    fn key_of(&self, task: TaskId) -> String {
        self.world.task(task).spec.fairness_key.unwrap_or_default()
    }

    /// Leases the first ready task.
    fn start(&mut self) -> Option<(TaskId, Token)> {
        let task = *self.ready().first()?;
        Some((task, self.world.assign(task, self.agent)))
    }

    fn is_refused(&mut self, task: TaskId) -> bool {
        let epoch = self.world.ledger.adopted_epoch(SLOT_BALANCER);
        self.world.try_assign(assignment(task, self.agent, epoch)) == Err(AssignError::Quota)
    }

    fn finish(&mut self, (task, token): (TaskId, Token)) {
        assert_eq!(self.world.outcome(complete(task, token, "")), Outcome::Done);
    }

    fn why(&self, task: TaskId) -> String {
        self.world.views().explain(task).and_then(|why| why.waits).unwrap_or_default()
    }
}

#[test]
fn one_slot_rotates_among_keys_within_a_priority() {
    let mut pool = Pool::new();
    pool.submit(&keyed("a"), 50);
    let mut running = pool.start().expect("a task");
    pool.submit(&keyed("b"), 2);
    pool.submit(&keyed(""), 3);
    pool.submit(&TaskSpec { priority: 1, ..keyed("low") }, 1);
    let mut served = Vec::new();
    for _slot in 0..10 {
        pool.finish(running);
        running = pool.start().expect("a task");
        served.push(pool.key_of(running.0));
    }
    assert_eq!(served, ["", "b", "a", "", "b", "a", "", "a", "a", "a"]);
}

#[test]
fn saturated_keys_hold_slots_by_weight_whatever_their_task_lengths() {
    let mut pool = Pool::new();
    pool.set("gold", quota(|it| (it.key, it.weight) = (some("gold"), Some(3))));
    pool.set("all", quota(|it| (it.key, it.weight) = (some("*"), Some(2))));
    for key in ["slow", "gold", ""] {
        pool.submit(&keyed(key), 100);
    }
    let planned: Vec<_> = pool.ready().into_iter().take(12).collect();
    let mut running: Vec<_> =
        planned.iter().map(|id| (*id, pool.world.assign(*id, pool.agent))).collect();
    for round in 0..60 {
        let mut held = BTreeMap::new();
        running.iter().for_each(|(id, _token)| *held.entry(pool.key_of(*id)).or_insert(0) += 1);
        assert_eq!(held.into_values().collect::<Vec<_>>(), [2, 6, 4], "round {round}");
        let key = if round % 10 == 0 { "slow" } else { ["", "gold"][round % 2] };
        let at = running.iter().position(|(id, _token)| pool.key_of(*id) == key).expect("a lease");
        pool.finish(running.remove(at));
        running.extend(pool.start());
    }
}

#[test]
fn running_limits_hold_back_only_what_they_cover() {
    let mut pool = Pool::new();
    let [a, b] = ["t/a", "t/b"].map(|key| pool.submit(&keyed(key), 3));
    let (narrow, plain) = (pool.submit(&in_queue("narrow", ""), 3), pool.submit(&keyed(""), 2));
    pool.set("tenants", quota(|it| (it.key, it.running) = (some("t/*"), Some(2))));
    pool.set("narrow", quota(|it| (it.queue, it.running) = (some("narrow"), Some(1))));
    let mut planned = pool.ready();
    planned.sort_unstable();
    assert_eq!(planned, [&a[..2], &b[..2], &narrow[..1], &plain].concat());

    let leases: BTreeMap<_, _> = std::iter::from_fn(|| pool.start()).collect();
    pool.world.restart();
    assert!(pool.is_refused(a[2]) && pool.is_refused(narrow[1]));
    assert!(pool.why(a[2]).starts_with("quota `tenants` allows 2 running for key `t/a`"));
    let usage = |pool: &Pool| {
        let views = pool.world.views().quotas(Some("default")).into_iter();
        views.map(|view| (view.usage.running, view.usage.waiting)).collect::<Vec<_>>()
    };
    assert_eq!(usage(&pool), [(1, 2), (4, 2)]);
    pool.finish((b[0], leases[&b[0]]));
    assert_eq!(pool.ready(), [b[2]]);
    pool.set("whole", quota(|it| it.running = Some(6)));
    assert!(pool.ready().is_empty() && pool.is_refused(b[2]));
    for name in ["whole", "tenants", "narrow"] {
        pool.set(name, None);
    }
    assert_eq!(pool.ready().len(), 4);
}

#[test]
fn claims_use_up_quotas_before_their_leases_commit() {
    let mut pool = Pool::new();
    pool.set("narrow", quota(|it| (it.queue, it.running) = (some("default"), Some(3))));
    let (a, b) = (pool.submit(&keyed("a"), 3), pool.submit(&keyed("b"), 3));
    let (views, now, wanted) = (pool.world.views(), pool.world.now, keyed("").requirements());
    let shard = &pool.world.ledger;
    let mut claims = shard.claims(a[..2].iter().copied());
    let ready = views.ready_in(shard, (&wanted, None), &claims, now);
    assert_eq!(ready.map(|task| task.id).collect::<Vec<_>>(), [b[0]]);
    shard.claim(b[0], &mut claims);
    assert!(!shard.may_start(b[1], &claims, now) && shard.may_start(b[1], &Claims::default(), now));
}

#[test]
fn rate_allows_a_burst_and_then_one_start_per_interval() {
    for (queue, key) in [(some("default"), None), (None, some("k*"))] {
        let mut pool = Pool::new();
        let limit = quota(|it| {
            (it.queue, it.key, it.rate, it.burst) = (queue, key, "10/s".parse().ok(), Some(3));
        });
        pool.set("api", limit.clone());
        let tasks = pool.submit(&keyed("k"), 6);
        assert_eq!(pool.ready(), tasks[..3]);
        while let Some(lease) = pool.start() {
            pool.finish(lease);
        }
        pool.world.restart();
        pool.set("api", limit.and_then(|it| quota(|new| (*new, new.waiting) = (it, Some(9)))));
        assert!(pool.is_refused(tasks[3]), "a change that keeps the rate grants no new burst");
        assert!(pool.why(tasks[3]).ends_with(" in 100 ms"), "{}", pool.why(tasks[3]));
        assert_eq!(pool.world.ledger.next_ready(pool.world.now), Some(pool.world.now + 100 * MS));
        pool.world.wait(99 * MS);
        assert_eq!(pool.ready(), []);
        pool.world.wait(101 * MS);
        assert_eq!(pool.ready(), tasks[3..5]);
    }
}

#[test]
fn key_costs_nothing_once_its_tasks_and_its_debt_are_gone() {
    let mut pool = Pool::new();
    pool.set("api", quota(|it| (it.key, it.rate) = (some("*"), "1/s".parse().ok())));
    let first = pool.world.submit(keyed("k"));
    let token = pool.world.assign(first, pool.agent);
    pool.finish((first, token));
    assert_eq!(pool.world.ledger.shard.fairness().keys(), &KeyIndex::default());
    let second = pool.world.submit(keyed("k"));
    assert!(pool.is_refused(second), "the debt outlasts the key's tasks");
    pool.world.apply(ShardCommand::Cancel(second));
    pool.world.now = pool.world.ledger.next_due().expect("a sweep");
    pool.world.apply(ShardCommand::Sweep);
    assert_eq!(pool.world.ledger.shard.fairness().quotas().record_count(), 1);
    assert_eq!(pool.world.state(first), quorate_types::TaskState::Completed);
}

#[test]
fn ordered_key_runs_one_at_a_time_through_retries() {
    let mut pool = Pool::new();
    pool.set("accounts", quota(|it| (it.key, it.ordered) = (some("a/*"), true)));
    let first = pool.world.submit(keyed("a/1"));
    let second = pool.world.submit(TaskSpec { priority: 9, ..in_queue("other", "a/1") });
    let other = pool.world.submit(keyed("a/2"));
    assert_eq!(pool.ready(), [first, other]);
    let token = pool.world.assign(first, pool.agent);
    pool.world.apply(fail(first, token, true));
    assert_eq!(pool.ready(), [other]);
    assert!(pool.is_refused(second) && pool.why(second).contains(&format!("{first} must finish")));
    pool.world.wait(1_000 * MS).restart();
    let token = pool.world.assign(first, pool.agent);
    pool.world.apply(fail(first, token, false));
    assert_eq!(pool.ready(), [second, other], "a dead letter leaves the line");
}

fn spawn_and_wait((task, token): (TaskId, Token), child: TaskSpec) -> ShardCommand {
    let submission = Box::new(Submission::new(child, (0, 0, 0)));
    let content = EntryContent::Child { submission, detached: false };
    let (entries, on) = (vec![NewEntry::new("c".into(), content)], vec!["c".into()]);
    let suspend = Some(Wait { on, need: None });
    ShardCommand::WriteJournal(JournalWrite {
        task,
        token,
        after: 0,
        entries,
        handled: Vec::new(),
        events: Vec::new(),
        suspend,
    })
}

#[test]
fn child_inherits_its_key_and_runs_within_its_ordered_parents_turn() {
    let mut pool = Pool::new();
    let limits = |it: &mut Quota| {
        (it.key, it.ordered, it.running, it.waiting) = (some("*"), true, Some(1), Some(2))
    };
    pool.set("accounts", quota(limits));
    let tasks = pool.submit(&keyed("a"), 2);
    let parent = pool.start().expect("the parent");
    let foreign = pool.world.refusal(spawn_and_wait(parent, keyed("b")));
    assert!(foreign.to_string().contains("its parent's fairness key `a`"), "{foreign}");
    pool.world.apply(spawn_and_wait(parent, keyed("")));
    pool.world.restart();
    let child = pool.start().expect("the child");
    assert_eq!((pool.key_of(child.0).as_str(), child.0 > tasks[1]), ("a", true));
    pool.finish(child);
    assert_eq!(pool.ready(), [parent.0]);
}

#[test]
fn keyed_graph_must_list_dependencies_first() {
    let node = |name: &str, after: &[&str]| GraphTask {
        name: name.to_owned(),
        after: after.iter().map(|name| (*name).to_owned()).collect(),
        submission: Submission::new(keyed("a"), (1, 1, 1)),
    };
    let graph = ShardCommand::SubmitGraph(vec![node("late", &["early"]), node("early", &[])]);
    assert!(World::with_node().refusal(graph).to_string().contains("must list it later"));
    let unkeyed =
        GraphTask { submission: Submission::new(keyed(""), (1, 1, 1)), ..node("early", &[]) };
    let graph = ShardCommand::SubmitGraph(vec![unkeyed, node("late", &["early"])]);
    assert!(World::with_node().refusal(graph).to_string().contains("both need a fairness key"));
}

#[test]
fn waiting_limit_refuses_new_tasks_but_not_a_repeated_one() {
    let mut pool = Pool::new();
    pool.set("team", quota(|it| it.waiting = Some(1)));
    let spec = TaskSpec { idempotency_key: some("once"), ..keyed("") };
    let first = pool.world.submit(spec.clone());
    let refused = pool.world.submit_with_nonce(keyed(""), 99).expect_err("a full backlog");
    assert!(
        matches!(&refused, RequestError::Busy { what, .. } if what.contains("`team`")),
        "{refused}"
    );
    assert_eq!(pool.world.submit(spec), first);
    pool.world.submit(TaskSpec { namespace: "other".into(), ..keyed("") });
    pool.start();
    pool.world.submit(keyed(""));
}

#[test]
fn confined_caller_cannot_touch_a_quota_on_its_namespace() {
    let mut pool = Pool::new();
    pool.set("team", quota(|it| it.waiting = Some(1)));
    let own = quota(|it| (it.queue, it.running) = (some("q"), Some(1)));
    for (name, new, is_allowed) in [
        ("team", None, false),
        ("team", own.clone(), false),
        ("new", quota(|it| it.running = Some(1)), false),
        ("new", own, true),
    ] {
        let change = QuotaChange { is_confined: true, ..change(name, new) };
        let outcome = pool.world.outcome(ShardCommand::ChangeQuota(Box::new(change), 1));
        assert_eq!(outcome == Outcome::Done, is_allowed, "{name}: {outcome:?}");
    }
}

/// The order offers a task exactly when the ledger would lease one, and a restore counts the same.
#[test]
fn random_histories_offer_what_the_quotas_allow() {
    for seed in 0..u64::from(crate::tests::sample(4, 12)) {
        let (mut pool, mut rng, mut leases) = (Pool::new(), Rng::new(seed), Vec::new());
        for step in 0..300 {
            let mut pick = |names: &[&'static str]| {
                names[usize::try_from(rng.below(names.len() as u64)).unwrap_or(0)]
            };
            let (key, queue, name) =
                (pick(&["", "a/1", "a/2", "b"]), pick(&["x", "y"]), pick(&["p", "q", "r"]));
            let (scope, limit) = (
                pick(&["a/*", "b", "*", "x", "", "x a/*", "y *"]),
                pick(&["running", "rate", "ordered", "none"]),
            );
            match rng.below(10) {
                0 => pool.set(name, random_quota(scope, limit)),
                1 => {
                    _ = pool.world.apply(ShardCommand::PauseQueue(
                        ScopedName::new("default", queue),
                        step % 3 == 0,
                    ))
                }
                2..=4 => {
                    let (priority, not_before) =
                        (4 + u8::from(step % 5 == 0), Some(pool.world.now + 300 * MS));
                    let not_before = not_before.filter(|_time| step % 4 == 0);
                    pool.world.submit(TaskSpec { priority, not_before, ..in_queue(queue, key) });
                }
                5 => leases.extend(
                    pool.ready()
                        .into_iter()
                        .map(|id| (id, pool.world.assign(id, pool.agent)))
                        .collect::<Vec<_>>(),
                ),
                6 => leases.extend(pool.start()),
                7 | 8 => {
                    _ = leases
                        .pop()
                        .map(|(id, token)| pool.world.apply(fail(id, token, step % 3 == 0)))
                }
                _ => _ = pool.world.wait(120 * MS),
            }
            let (shard, now) = (&pool.world.ledger, pool.world.now);
            let may_start = |id: &TaskId| {
                let task = shard.shard.task(*id).expect("a task");
                task.ready_from(shard.clock_offset()).is_some_and(|from| from <= now)
                    && !shard.shard.queues().totals().is_paused(&task.spec)
                    && shard.may_start(*id, &Claims::default(), now)
            };
            let top = shard
                .task_ids()
                .filter(may_start)
                .map(|id| pool.world.task(id).spec.priority)
                .max();
            let first = pool.ready().first().copied().filter(may_start);
            assert_eq!(
                first.map(|id| pool.world.task(id).spec.priority),
                top,
                "seed {seed}, step {step}"
            );
            if step % 25 == 0 {
                pool.world.restart();
            }
        }
    }
}

fn random_quota(scope: &str, limit: &str) -> Option<Quota> {
    quota(|it| {
        match scope {
            "" => {}
            "x" => it.queue = some(scope),
            "x a/*" => (it.queue, it.key) = (some("x"), some("a/*")),
            "y *" => (it.queue, it.key) = (some("y"), some("*")),
            _ => it.key = some(scope),
        }
        match limit {
            "ordered" if it.key.is_some() && it.queue.is_none() => it.ordered = true,
            "rate" => (it.rate, it.burst) = ("5/s".parse().ok(), Some(2)),
            _ => it.running = Some(2),
        }
    })
    .filter(|_quota| limit != "none")
}
