//! Notes, early signals and skipped time.

use quorate_types::TaskState::{Cancelled, DeadLetter, Queued};
use quorate_types::workflow::{ENTRY_CANCEL, EntryKind, note};

use super::*;

impl Run {
    pub(super) fn names(&self, id: TaskId) -> Vec<String> {
        let entries = self.ledger.shard.journals().entries(id, 0);
        entries.map(|entry| entry.content.name.clone()).collect()
    }

    fn skip(&mut self, namespace: &str, ms: u64) -> u64 {
        let outcome = self.outcome(ShardCommand::SkipTime(namespace.into(), ms));
        let Outcome::TimeSkipped(skipped) = outcome else { panic!("{outcome:?}") };
        self.restart();
        skipped
    }
}

#[test]
fn only_known_notes_are_accepted() {
    let mut run = Run::new();
    let lease = run.begin();
    run.write(adds(lease, [step("$patch/0/mail", "true")]));

    for entry in [step(note::REWOUND, "a"), step("$other", ""), sleep("$patch/1/mail", 1)] {
        let refusal = run.refusal(ShardCommand::WriteJournal(adds(lease, [entry])));
        assert!(refusal.to_string().contains("reserved"), "{refusal}");
    }
    assert_eq!(run.names(lease.0), ["$patch/0/mail"]);
}

#[test]
fn running_note_lasts_until_its_result_or_a_suspension() {
    let mut run = Run::new();
    let lease @ (id, _) = run.begin();
    run.write(adds(lease, [step("$running/a", "true"), step("$running/b", "true")]));

    run.write(adds(lease, [step("a", "done")]));
    run.write(adds(lease, [step("$running/a", "true")]));
    assert_eq!(run.names(id), ["$running/b", "a"]);

    run.write(awaits(lease, [expect("go", None)]));
    assert_eq!(run.names(id), ["a", "go"]);
}

#[test]
fn early_signal_gives_way_to_a_step_but_an_awaited_one_does_not() {
    let mut run = Run::new();
    let lease @ (id, _) = run.begin();
    run.write(adds(lease, [expect("asked", None)]));
    run.wait(Duration::from_millis(1));
    for name in ["refund", "asked"] {
        run.apply(signal(id, name, "outside"));
    }

    run.write(adds(lease, [step("refund", "done")]));
    assert_eq!(run.entry(id, "refund").kind, EntryKind::Step);
    assert_eq!(run.entry(id, "$unread/refund").value, Some(text("outside")));

    let refusal = run.refusal(ShardCommand::WriteJournal(adds(lease, [step("asked", "")])));
    assert!(refusal.to_string().contains("is a signal"), "{refusal}");
}

#[test]
fn child_of_a_writer_that_did_not_know_of_the_cancel_is_cancelled() {
    let mut run = Run::new();
    let lease @ (id, _) = run.begin();
    run.write(adds(lease, [step("charge", "")]));
    run.apply(ShardCommand::CancelTasks(TaskSelector::Id(id), 1000));

    run.write(adds(lease, [child("ship")]));
    let after = run.entry(id, ENTRY_CANCEL).seq;
    run.write(JournalWrite { after, ..adds(lease, [child("undo")]) });
    assert_eq!(["ship", "undo"].map(|name| run.state(run.child(id, name))), [Cancelled, Queued]);
}

#[test]
fn step_that_backs_off_in_every_attempt_still_uses_them_up() {
    let mut run = Run::new();
    let id = run.submit(task(&["work"]));
    let attempts_max = run.task(id).spec.retry.attempts_max;

    for attempt in 0..attempts_max {
        let lease = run.lease(id);
        run.write(awaits(lease, [sleep(&format!("$retry/{attempt}/call"), 5)]));
        run.sweep_after(5);
        let (id, token) = run.lease(id);
        run.apply(fail(id, token, true));
        run.sweep_after(60_000);
    }
    assert_eq!(run.state(id), DeadLetter);
}

#[test]
fn skipped_time_stops_at_each_timer_of_its_own_namespace() {
    let mut run = Run::new();
    let lease @ (id, _) = run.begin();
    run.write(awaits(lease, [sleep("nap", 1000), expect("go", Some(5000))]));
    let has_settled = |run: &Run| ["nap", "go"].map(|name| run.entry(id, name).settled.is_some());

    assert_eq!(run.skip("other", 9000), 9000);
    assert_eq!(run.skip("default", 400), 400);
    assert_eq!(has_settled(&run), [false, false]);

    assert_eq!(run.skip("default", 9000), 600);
    assert_eq!(has_settled(&run), [true, false]);
    assert_eq!(run.skip("default", 9000), 4000);
    assert!(run.entry(id, "go").timed_out && !run.is_suspended(id));
}
