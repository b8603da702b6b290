//! Tasks that run after others.

use quorate_types::workflow::{GraphSubmitted, GraphTask};
use quorate_types::{Payload, TaskState, Timeouts, TraceId};

use super::*;

fn graph(tasks: &[(&str, &[&str])]) -> Vec<GraphTask> {
    let timeouts = Timeouts { queue_ms: Some(10), ..Timeouts::default() };
    let one = |(name, after): &(&str, &[&str])| GraphTask {
        name: (*name).to_owned(),
        after: after.iter().map(|name| (*name).to_owned()).collect(),
        submission: Submission::new(
            TaskSpec { timeouts: timeouts.clone(), ..task(&["work"]) },
            (9, 9, 9),
        ),
    };
    tasks.iter().map(one).collect()
}

fn diamond() -> Vec<GraphTask> {
    graph(&[("d", &["b", "c"]), ("b", &["a"]), ("c", &["a"]), ("a", &[])])
}

fn submit(run: &mut Run, tasks: Vec<GraphTask>) -> GraphSubmitted {
    let outcome = run.outcome(ShardCommand::SubmitGraph(tasks));
    let Outcome::GraphSubmitted(submitted) = outcome else { panic!("{outcome:?}") };
    run.restart();
    submitted
}

#[test]
fn tasks_start_after_their_dependencies_and_receive_their_results() {
    let mut run = Run::new();
    let ids = submit(&mut run, diamond()).tasks;
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|name| ids[name]);
    let (_, token) = run.lease(a);
    run.sweep_after(1000);
    assert_eq!([b, c, d].map(|id| run.is_suspended(id)), [true; 3], "no queue timeout runs yet");
    run.apply(complete(a, token, "A"));
    run.sweep_after(9);
    assert_eq!(run.task(b).spec.input, text("A"));
    run.finish(b, Some("B"));
    assert!(run.is_suspended(d));
    run.finish(c, Some("C"));
    assert_eq!((run.is_suspended(d), run.task(d).spec.input), (false, Payload::default()));
    assert_eq!(["b", "c"].map(|name| run.entry(d, name).value), [Some(text("B")), Some(text("C"))]);
}

#[test]
fn failure_reaches_every_dependent_and_retrying_the_last_repeats_it() {
    let mut run = Run::new();
    let ids = submit(&mut run, diamond()).tasks;
    let all @ [a, b, c, d] = ["a", "b", "c", "d"].map(|name| ids[name]);
    run.finish(a, None);
    assert_eq!(all.map(|id| run.state(id)), [TaskState::DeadLetter; 4]);
    assert_eq!(run.task(b).error.as_deref(), Some("its dependency `a` failed: it broke"));
    run.retry(d);
    assert_eq!(all.map(|id| run.is_suspended(id)), [false, true, true, true]);
    [a, b, c, d].into_iter().for_each(|id| run.finish(id, Some("ok")));
    assert_eq!(run.state(d), TaskState::Completed);
}

#[test]
fn repeated_graph_is_recognized_by_its_nonce_or_its_key() {
    let mut run = Run::new();
    assert_eq!(submit(&mut run, diamond()), submit(&mut run, diamond()));
    let keyed = |trace, mut tasks: Vec<GraphTask>| {
        let spec = &mut tasks[0].submission.spec;
        (spec.idempotency_key, spec.trace) = (Some("k".into()), TraceId(trace));
        tasks
    };
    let first = submit(&mut run, keyed(1, diamond()));
    assert_eq!(submit(&mut run, keyed(2, diamond())), GraphSubmitted { existed: true, ..first });
    let other = ShardCommand::SubmitGraph(keyed(1, graph(&[("d", &[])])));
    assert!(run.refusal(other).to_string().contains("another body"));
    assert_eq!(run.ledger.task_ids().count(), 8);
}

#[test]
fn bad_graph_creates_nothing() {
    let mut run = Run::new();
    for (tasks, error) in [
        (graph(&[]), "0 tasks"),
        (graph(&[("a", &["a"])]), "cycle: a after a"),
        (
            graph(&[("a", &["b"]), ("b", &["ok", "c"]), ("c", &["b"]), ("ok", &[])]),
            "cycle: b after c after b",
        ),
        (graph(&[("a", &["x"])]), "`x`, which is not in the graph"),
        (graph(&[("a", &[]), ("a", &[])]), "two tasks"),
    ] {
        let refusal = run.refusal(ShardCommand::SubmitGraph(tasks)).to_string();
        assert!(refusal.contains(error), "{refusal}");
    }
}
