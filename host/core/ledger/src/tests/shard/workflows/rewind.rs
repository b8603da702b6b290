//! Retrying a task from one of its steps.

use quorate_types::TaskState::{Cancelled, DeadLetter, Queued};

use super::*;

fn retry_from(id: TaskId, step: &str) -> ShardCommand {
    ShardCommand::RetryFrom(id, step.into())
}

#[test]
fn retry_forgets_what_began_after_the_step_and_keeps_signals() {
    let mut run = Run::new();
    let lease @ (id, token) = run.begin();
    run.write(adds(lease, [step("before", "")]));
    let began_after = Some(run.entry(id, "before").seq);
    run.write(adds(lease, [step("upload", "")]));
    run.write(adds(lease, [NewEntry { began_after, ..step("beside", "") }]));
    run.write(adds(lease, [step("tidy", ""), spawn("c", task(&["work"]), true)]));
    run.write(adds(lease, [expect("got", None), expect("open", None)]));
    run.write(adds(lease, [step("$patch/0/p", "true")]));
    run.wait(Duration::from_millis(5)).apply(signal(id, "got", "kept"));
    run.apply(fail(id, token, false));
    let child = run.child(id, "c");

    run.apply(retry_from(id, "upload"));
    run.restart();

    assert_eq!(run.names(id), ["before", "beside", "$patch/0/p", "got", "$rewound"]);
    assert!(run.entry(id, "got").is_early_signal(), "nothing has asked for it yet");
    assert_eq!([id, child].map(|id| run.state(id)), [Queued, Cancelled]);
}

#[test]
fn refused_retry_changes_nothing() {
    let mut run = Run::new();
    let lease @ (id, token) = run.begin();
    run.write(adds(lease, [step("a", ""), step("$patch/0/p", "true")]));
    let refusal = run.refusal(retry_from(id, "a"));
    assert!(refusal.to_string().contains("leased"), "{refusal}");
    run.apply(fail(id, token, false));

    for name in ["b", "$patch/0/p"] {
        let refusal = run.refusal(retry_from(id, name));
        assert!(refusal.to_string().contains("has no step"), "{refusal}");
    }
    assert_eq!(run.state(id), DeadLetter);
}
