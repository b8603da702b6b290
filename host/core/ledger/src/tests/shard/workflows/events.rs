//! Streams: what readers get of live, stored, dropped and expired events.

use quorate_types::RequestError;
use quorate_types::service::{Consistency, EventQuery, Publication, StreamId};
use quorate_types::session::{Effects, SessionSettings};
use quorate_types::task_event::{EventDrop, EventsPublished, NewEvent, TaskEvent, TaskEventKind};

use super::sessions::session;
use super::*;
use crate::feature_level::FEATURE_LEVEL_SUPPORTED;
use crate::tests::fixture::{N1, member};
use crate::{GenerationReset, Ledger, LiveEvents};

/// The events with these numbers. Each has its number as its data.
fn events(seqs: &[u32], in_step: bool) -> Vec<NewEvent> {
    seqs.iter().map(|&seq| NewEvent { seq, data: seq.to_string().into(), in_step }).collect()
}

/// A reader that applies drops, and resumes after every single event.
#[derive(Clone)]
struct Reader {
    query: EventQuery,
    seen: Vec<TaskEvent>,
}

impl Reader {
    fn of(stream: StreamId) -> Self {
        let consistency = Consistency::Stale;
        let query = EventQuery { stream, turn: None, after: 0, waits: false, consistency };
        Self { query, seen: Vec::new() }
    }

    fn read(&mut self, run: &Run, live: Option<&LiveEvents>) -> String {
        loop {
            let page = run.ledger.events(&self.query, 1 << 20, |_task| live).unwrap();
            let Some(event) = page.into_iter().find(|it| it.offset > self.query.after) else {
                break;
            };
            self.query.after = event.offset;
            self.seen.retain(|seen| !event.drops(seen.offset));
            self.seen.extend((event.kind != TaskEventKind::Drop).then_some(event));
        }
        let show = |event: &TaskEvent| match event.state {
            Some(state) => state.to_string(),
            None => String::from_utf8_lossy(event.bytes()).into_owned(),
        };
        self.seen.iter().map(show).collect::<Vec<_>>().join(" ")
    }

    fn is_expired(&self, run: &Run) -> bool {
        matches!(
            run.ledger.events(&self.query, 1 << 20, |_task| None),
            Err(RequestError::Compacted(_))
        )
    }
}

impl Run {
    fn store(&mut self, write: JournalWrite, events: Vec<NewEvent>) {
        let outcome = self.outcome(ShardCommand::WriteJournal(JournalWrite { events, ..write }));
        assert!(matches!(outcome, Outcome::JournalWritten(_)), "{outcome:?}");
        self.restart();
    }

    fn publish(
        &self,
        live: &mut LiveEvents,
        task: TaskId,
        seqs: &[u32],
        drops: &[EventDrop],
    ) -> EventsPublished {
        let events = events(seqs, true);
        let publication = Publication { task, token: live.token(), events, drops: drops.to_vec() };
        live.publish(&self.ledger, publication, 1 << 20).unwrap()
    }

    pub(super) fn restore_backup(&mut self, backup: &Ledger) {
        let reset = GenerationReset {
            members: vec![member(1)],
            max_node_id: N1,
            reason: "restored".to_owned(),
            feature_level: FEATURE_LEVEL_SUPPORTED,
        };
        self.ledger = backup.clone().reset_generation(backup.index(), &reset);

        let index = self.ledger.index();
        self.skip_to(index);
        self.restart();
        self.start(N1, 2);
        self.worker = self.with_agent(&["work"]);
    }

    fn end_with(&mut self, lease: Lease, seqs: &[u32]) {
        self.commit(lease, Effects { events: events(seqs, false), ..Effects::default() }).unwrap();
    }
}

#[test]
fn readers_agree_once_an_attempt_with_interleaved_steps_is_lost() {
    let mut run = Run::new();
    let lease @ (id, token) = run.begin();
    let mut live = LiveEvents::new(token);
    let mut readers = vec![Reader::of(StreamId::Task(id))];
    for seq in 1..=5 {
        run.publish(&mut live, id, &[seq], &[]);
        let mut reader = readers[0].clone();
        reader.read(&run, Some(&live));
        readers.push(reader);
    }
    assert_eq!(readers[5].read(&run, Some(&live)), "1 2 3 4 5");

    run.store(adds(lease, [step("even", "")]), events(&[2, 4], true));
    run.lose(lease);
    let stale = JournalWrite { events: events(&[5], true), ..adds(lease, []) };
    run.refusal(ShardCommand::WriteJournal(stale));
    let lease = run.lease(id);
    assert_eq!(readers[0].read(&run, Some(&live)), "2 4", "the old live events do not show");
    run.end_with(lease, &[1]);

    for mut reader in readers {
        assert_eq!(reader.read(&run, None), "2 4 1 completed");
    }
}

#[test]
fn reader_waits_at_a_gap_until_a_new_leader_has_the_drop_and_the_events() {
    let mut run = Run::new();
    let lease @ (id, token) = run.begin();
    let mut early = Reader::of(StreamId::Task(id));
    let mut late = early.clone();
    let mut live = LiveEvents::new(token);
    run.publish(&mut live, id, &[1, 2], &[]);
    assert_eq!(early.read(&run, Some(&live)), "1 2");
    run.store(adds(lease, [step("quick", "")]), events(&[5], true));

    let mut live = LiveEvents::new(token);
    assert_eq!(run.publish(&mut live, id, &[6], &[]).next, 1);
    assert_eq!(late.read(&run, Some(&live)), "");
    let drop = EventDrop { seq: 3, ranges: vec![[1, 2]] };
    assert_eq!(run.publish(&mut live, id, &[4], &[drop]).next, 7);

    assert_eq!(early.read(&run, Some(&live)), "4 5 6");
    assert_eq!(late.read(&run, Some(&live)), "4 5 6");
}

#[test]
fn events_outside_steps_are_counted_once_and_a_rewind_lowers_the_count() {
    let mut run = Run::new();
    let lease @ (id, token) = run.begin();
    let count =
        |run: &Run| run.publish(&mut LiveEvents::new(token), id, &[], &[]).stored_outside_steps;
    for _repeat in 0..2 {
        run.store(
            adds(lease, [step("one", "")]),
            [events(&[1], false), events(&[2], true)].concat(),
        );
    }
    run.store(adds(lease, [step("two", "")]), events(&[3, 4], false));
    assert_eq!(count(&run), 3);

    run.apply(fail(id, token, false));
    run.apply(ShardCommand::RetryFrom(id, "one".into()));
    assert_eq!(count(&run), 1);
}

#[test]
fn session_expires_the_events_of_ended_turns_only() {
    let mut run = Run::new();
    let new = || Reader::of(StreamId::Session(session("a")));
    assert_eq!(new().read(&run, None), "", "a reader may precede the first message");
    let first = run.begin_turn("a");
    run.apply(ShardCommand::ConfigureSession(
        session("a"),
        SessionSettings::new(None, Some(1_000)),
    ));
    run.store(adds(first, []), events(&[1], false));
    let mut behind = new();
    behind.read(&run, None);
    run.end_with(first, &[2]);
    let mut current = new();
    current.read(&run, None);
    let second = run.begin_turn("a");
    run.store(awaits(second, [expect("approve", None)]), events(&[1], false));
    let mut of_turn = new();
    of_turn.query.turn = Some(first.0);
    assert_eq!(of_turn.read(&run, None), "1 2 completed");

    run.sweep_after(5_000);
    assert!(behind.is_expired(&run));
    assert_eq!(current.read(&run, None), "1 2 completed 1");
    assert_eq!(new().read(&run, None), "1");

    run.apply(ShardCommand::RemoveSession(session("a"), true));
    for _turn in 0..4 {
        assert!(current.is_expired(&run), "a later session has other offsets");
        let lease = run.begin_turn("a");
        run.end_with(lease, &[1]);
    }
}

#[test]
fn all_but_the_newest_events_give_way_under_a_cap() {
    let mut run = Run::new();
    run.set_quota(|quota| quota.stored.key_bytes = Some(100));

    let leases = [(); 3].map(|()| run.begin());
    run.end_with(leases[0], &[1]);
    run.sweep_after(10_000);
    leases[1..].iter().for_each(|lease| run.end_with(*lease, &[1]));

    let kept = leases.map(|(id, _token)| Reader::of(StreamId::Task(id)).read(&run, None));
    assert_eq!(kept, ["completed", "1 completed", "1 completed"]);
}

#[test]
fn events_outlive_the_archiving_of_their_task_but_not_its_removal_or_retention() {
    let mut run = Run::new();
    let [removed, expired] = [(); 2].map(|()| run.begin());
    run.end_with(removed, &[1]);
    run.end_with(expired, &[1, 2]);
    run.archive();
    assert_eq!(run.ledger.stream_of(expired.0), None, "the task has left memory");
    assert_eq!(Reader::of(StreamId::Task(expired.0)).read(&run, None), "1 2 completed");

    run.apply(ShardCommand::RemoveTasks(TaskSelector::Id(removed.0)));
    assert_eq!(run.ledger.shard.streams().record_count(), 2);
    run.sweep_after(2 * quorate_types::task::RETENTION_MS_DEFAULT);
    assert_eq!(run.ledger.shard.streams(), &Default::default());
}

#[test]
fn expiry_does_not_hide_a_drop() {
    let mut run = Run::new();
    let lease @ (id, token) = run.begin_turn("a");
    run.store(adds(lease, [step("odd", "")]), events(&[1, 3], true));
    let mut live = LiveEvents::new(token);
    run.publish(&mut live, id, &[2], &[]);
    let mut reader = Reader::of(StreamId::Session(session("a")));
    assert_eq!(reader.read(&run, Some(&live)), "1 2 3");

    run.sweep_after(quorate_types::session::EVENTS_MS_DEFAULT);
    run.apply(ShardCommand::Cancel(id));
    run.sweep_after(1);

    assert_eq!(reader.read(&run, None), "1 cancelled");
}

#[test]
fn offset_from_a_history_that_a_restore_has_lost_is_refused() {
    let mut run = Run::new();
    let first = run.begin_turn("a");
    run.end_with(first, &[1]);
    let open = run.begin_turn("a");
    run.store(adds(open, []), events(&[1], false));
    let plain = run.begin();
    let backup = run.ledger.clone();
    let mut kept = Reader::of(StreamId::Session(session("a")));
    kept.read(&run, None);

    run.end_with(open, &[2, 3]);
    run.end_with(plain, &[1]);
    let newcomer = run.begin_turn("b");
    run.end_with(newcomer, &[1]);
    let streams =
        [StreamId::Session(session("a")), StreamId::Session(session("b")), StreamId::Task(plain.0)];
    let mut lost = streams.map(Reader::of);
    lost.iter_mut().for_each(|reader| _ = reader.read(&run, None));

    run.restore_backup(&backup);

    // A page that is loaded now still gets what the open turn had emitted.
    let mut reloaded = Reader::of(StreamId::Session(session("a")));
    reloaded.query.after = run.ledger.session(&session("a")).unwrap().offset;
    assert_eq!(reloaded.read(&run, None), "1");

    for id in [open.0, plain.0, run.submit(super::sessions::turn("b"))] {
        let lease = run.lease(id);
        run.end_with(lease, &[1, 2, 3, 4, 5]);
    }
    assert!(lost.iter().all(|reader| reader.is_expired(&run)));
    assert_eq!(kept.read(&run, None), "1 completed 1 1 2 3 4 5 completed");
    assert_eq!(Reader::of(StreamId::Task(plain.0)).read(&run, None), "1 2 3 4 5 completed");
}
