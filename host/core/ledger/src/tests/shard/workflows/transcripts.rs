//! A shard that keeps events: transcripts stay whole, and their limits refuse new messages.

use std::sync::Arc;

use quorate_types::doctor::DiskSpace;
use quorate_types::rng::Rng;
use quorate_types::service::{EventQuery, Publication};
use quorate_types::session::{EVENTS_MS_DEFAULT, Effects, SessionSettings};
use quorate_types::task_event::{EventDrop, NewEvent, TaskEvent};
use quorate_types::{RequestError, TaskState};

use super::cold::{event, query};
use super::sessions::{session, turn};
use super::*;
use crate::{EventPage, Ledger, LiveEvents, LoadedEvents, SessionRead};

const DAY_MS: u64 = 24 * 3600 * 1000;
const EVENT_BYTES: usize = 60_000;

impl Ledger {
    /// The next page, unless that is on disk.
    pub(crate) fn events<'a>(
        &self,
        query: &EventQuery,
        bytes_max: usize,
        live: impl FnOnce(TaskId) -> Option<&'a LiveEvents>,
    ) -> Result<Vec<TaskEvent>, RequestError> {
        match self.event_page(query, bytes_max, live, &[])? {
            EventPage::Ready(events) => Ok(events),
            EventPage::OnDisk(part) => Err(RequestError::Unavailable(format!("{part:?}"))),
        }
    }
}

impl Run {
    fn keeping_events() -> Self {
        let mut run = Self::new();
        run.apply(ShardCommand::KeepEvents);
        run
    }

    pub(super) fn transcript(&self, query: EventQuery) -> Result<Vec<TaskEvent>, RequestError> {
        self.follow(query, None).map(|(events, _loads)| events)
    }

    /// Reads one event at a time, and holds only the last pack that a page has needed. Also returns
    /// the number of packs that were read.
    fn follow(
        &self,
        mut query: EventQuery,
        live: Option<&LiveEvents>,
    ) -> Result<(Vec<TaskEvent>, usize), RequestError> {
        let mut events = Vec::new();
        let mut loaded = Vec::<Arc<LoadedEvents>>::new();
        let mut loads = 0;
        loop {
            let page = match self.ledger.event_page(&query, 1, |_task| live, &loaded)? {
                EventPage::Ready(page) => page,
                EventPage::OnDisk(part) => {
                    loaded.push(self.load(SessionRead::Events(part)).into_events().unwrap());
                    loads += 1;
                    continue;
                }
            };
            loaded = Vec::from_iter(loaded.pop());

            let Some(last) = page.last() else { return Ok((events, loads)) };
            let has_ended = query.turn.is_some() && last.state.is_some();
            query.after = last.offset;
            events.extend(page);
            if has_ended {
                return Ok((events, loads));
            }
        }
    }

    fn kept(&self, name: &str) -> usize {
        self.transcript(query(name, None, 0)).unwrap().len()
    }

    fn retention_ms(&self, name: &str) -> u64 {
        self.ledger.session(&session(name)).unwrap().events_ms
    }

    fn retain(&mut self, name: &str, ms: u64) -> Outcome {
        let settings = SessionSettings::new(None, Some(ms));
        self.outcome(ShardCommand::ConfigureSession(session(name), settings))
    }

    /// Moves data to disk as a leader with this much memory for sessions does. Returns the packs.
    fn freeze_to(&mut self, memory_max: u64) -> usize {
        let drafts = self.ledger.draft_session_packs(memory_max, None).packs;
        for draft in &drafts {
            self.packs.insert(draft.pack.digest, draft.content.clone());
            self.apply(ShardCommand::AdoptSessionPack(draft.pack.clone()));
        }
        drafts.len()
    }

    fn emit(&mut self, lease: Lease, events: Vec<NewEvent>) {
        let write = JournalWrite { events, ..adds(lease, []) };
        let outcome = self.outcome(ShardCommand::WriteJournal(write));
        assert!(matches!(outcome, Outcome::JournalWritten(_)), "{outcome:?}");
    }

    /// A turn in any namespace with one large event.
    fn try_chat(&mut self, namespace: &str, nonce: u64) -> Result<(), RequestError> {
        let worker = self.worker;
        let spec = TaskSpec { namespace: namespace.to_owned(), ..turn("a") };
        let id = self.try_submit(Submission::new(spec, (7, 7, nonce)))?.id;
        if namespace == "default" {
            let lease = (id, self.assign(id, worker));
            self.commit(lease, Effects { events: vec![large(1)], ..Effects::default() }).unwrap();
        }
        Ok(())
    }
}

fn large(seq: u32) -> NewEvent {
    event(seq, &format!("{seq:010}").repeat(EVENT_BYTES / 10))
}

#[test]
fn part_with_events_from_both_sides_of_a_restore_is_whole_and_refuses_lost_offsets() {
    let mut run = Run::keeping_events();
    run.chat("a", "first");
    run.chat("a", "second");
    let backup = run.ledger.clone();
    run.chat("a", "lost");
    let lost = run.transcript(query("a", None, 0)).unwrap().pop().unwrap().offset;

    run.restore_backup(&backup);
    run.chat("a", "third");
    let in_memory = run.transcript(query("a", None, 0)).unwrap();
    assert_eq!(in_memory.len(), 6);
    assert!(run.freeze_to(0) > 0);

    for (nth, event) in in_memory.iter().enumerate() {
        let rest = run.transcript(query("a", None, event.offset));
        assert_eq!(rest.as_deref(), Ok(&in_memory[nth + 1..]), "after {}", event.offset);
    }
    let refused = run.transcript(query("a", None, lost));
    assert!(matches!(refused, Err(RequestError::Compacted(_))), "{refused:?}");
}

#[test]
fn events_last_as_long_as_their_session_unless_it_has_a_retention() {
    let mut run = Run::new();
    for name in ["earlier", "on disk", "earlier month"] {
        run.chat(name, "hello");
    }
    run.retain("earlier month", 30 * DAY_MS);
    assert!(matches!(run.retain("earlier", 0), Outcome::Rejected(_)), "as stored logs have it");
    run.freeze_all();
    run.chat("earlier", "again");
    assert_eq!(run.retention_ms("earlier"), EVENTS_MS_DEFAULT);

    run.apply(ShardCommand::KeepEvents);
    run.restart();
    for name in ["later", "week", "unset"] {
        run.chat(name, "hello");
    }
    for (name, ms) in [("week", EVENTS_MS_DEFAULT), ("unset", DAY_MS), ("unset", 0)] {
        assert_eq!(run.retain(name, ms), Outcome::Done);
    }
    let names = ["earlier", "on disk", "later", "unset", "week", "earlier month"];
    assert_eq!(names.map(|name| run.retention_ms(name) / DAY_MS), [0, 0, 0, 0, 7, 30]);

    run.sweep_after(8 * DAY_MS);
    assert_eq!(names.map(|name| run.kept(name)), [4, 2, 2, 2, 0, 2]);
    run.sweep_after(3650 * DAY_MS);
    assert_eq!(names.map(|name| run.kept(name)), [4, 2, 2, 2, 0, 0]);
    assert_eq!(run.whole_state("on disk"), [("key".into(), text("hello"))].into());
    assert_eq!(run.whole_state("later"), [("key".into(), text("hello"))].into());
}

#[test]
fn turn_of_over_16_mib_stays_whole_and_moves_to_disk_while_it_runs() {
    const WRITES: u32 = 60;
    const EVENTS: u32 = 5;
    const MEMORY_MAX: u64 = 1 << 20;
    let mut run = Run::keeping_events();
    let lease = run.begin_turn("long");
    let mut packs = 0;
    for write in 0..WRITES {
        run.emit(lease, (1..=EVENTS).map(|nth| large(write * EVENTS + nth)).collect());
        packs += run.freeze_to(MEMORY_MAX);
        assert!(run.ledger.shard.streams().session_memory() < MEMORY_MAX, "write {write}");
    }

    // A repeated write finds its events on disk.
    run.emit(lease, vec![large(1)]);
    run.commit(lease, Effects::default()).unwrap();
    let (events, loads) = run.follow(query("long", None, 0), None).unwrap();
    let expected = (1..=WRITES * EVENTS).map(|seq| large(seq).data);
    assert!(events.iter().filter(|it| it.state.is_none()).map(TaskEvent::bytes).eq(expected));
    assert_eq!(loads, packs);
    assert!(!run.views().is_on_disk(&SessionRead::Turns(session("long"))));

    let work = run.views().stuck_work(run.now, u64::MAX);
    let bytes = run.ledger.transcript_bytes();
    assert!(bytes > 16 << 20 && work.stores.is_empty(), "{bytes} {:?}", work.stores);
    let reported = work.transcripts.iter().map(|it| (&*it.namespace, it.bytes, it.largest.clone()));
    assert_eq!(Vec::from_iter(reported), [("default", bytes, Some((session("long"), bytes)))]);

    run.apply(ShardCommand::RemoveSession(session("long"), false));
    assert_eq!((run.ledger.transcript_bytes(), run.ledger.session_packs().count()), (0, 0));
}

#[test]
fn full_memory_refuses_the_messages_of_the_largest_namespace_first() {
    let mut run = Run::keeping_events();
    let running = run.begin_turn("running");

    // No pack can be stored, as on a full disk.
    let turns = (0..100).take_while(|nonce| run.try_chat("default", *nonce).is_ok()).count();
    let refusal = run.try_chat("default", 100).unwrap_err().to_string();
    assert!(refusal.contains("`default` in the shard's memory for events"), "{refusal}");
    run.try_chat("other", 101).unwrap();

    let events = (1..=15).map(large).collect();
    run.commit(running, Effects { events, ..Effects::default() }).unwrap();
    assert_eq!((run.kept("a"), run.kept("running")), (2 * turns, 16));

    run.freeze_all();
    run.try_chat("default", 102).unwrap();
}

#[test]
fn full_disk_refuses_the_messages_of_the_largest_namespace_first() {
    let mut run = Run::keeping_events();
    run.try_chat("default", 1).unwrap();

    let accepts = |spec: TaskSpec, nonce| {
        let submission = Submission::new(spec, (7, 7, nonce));
        let disks = [100, 99, 25, 24].map(|free| DiskSpace { free, size: 2_000 });
        disks.map(|disk| run.ledger.check_disk(&submission, disk).is_ok())
    };
    assert_eq!(accepts(turn("a"), 2), [true, false, false, false]);
    let other = TaskSpec { namespace: "other".to_owned(), ..turn("a") };
    assert_eq!(accepts(other, 2), [true, true, true, false]);
    assert_eq!(accepts(turn("a"), 1), [true; 4], "a repeat is no new message");
    assert_eq!(accepts(task(&["work"]), 2), [true, true, true, false]);
}

#[test]
fn cap_refuses_new_messages_and_evicts_no_event_of_a_session() {
    let mut run = Run::keeping_events();
    run.set_quota(|quota| quota.stored.key_bytes = Some(100));
    let accepted = [(); 2].map(|()| run.submit(turn("a")));

    for id in accepted {
        let lease = run.lease(id);
        run.commit(lease, Effects { events: vec![large(1)], ..Effects::default() }).unwrap();
        run.sweep_after(60_000);
    }
    assert_eq!(run.kept("a"), 4);
    let refusal = run.try_chat("default", 1).unwrap_err().to_string();
    assert!(refusal.contains("keys, state and events (100 at most"), "{refusal}");
    run.try_chat("other", 2).unwrap();

    run.retain("a", 1_000);
    run.sweep_after(1);
    run.try_chat("default", 3).unwrap();
}

#[test]
fn running_attempt_fills_its_gaps_and_is_read_live_from_disk() {
    let mut run = Run::keeping_events();
    let lease @ (task, token) = run.begin_turn("a");
    for seq in [2, 3, 5, 6, 8] {
        run.emit(lease, vec![event(seq, &seq.to_string())]);
    }
    assert_eq!(run.freeze_to(600), 1);
    run.restart();

    let mut live = LiveEvents::new(token);
    let drops = vec![EventDrop { seq: 7, ranges: vec![[1, 1]] }];
    live.publish(&run.ledger, Publication { task, token, events: Vec::new(), drops }, 1 << 20);
    let shown = |run: &Run| {
        let (events, _loads) = run.follow(query("a", Some(task), 0), Some(&live)).unwrap();
        Vec::from_iter(events.iter().map(|event| event.offset % 100))
    };
    assert_eq!(shown(&run), [2, 3]);

    run.emit(lease, vec![event(4, "4")]);
    assert_eq!(shown(&run), [2, 3, 4, 5, 6, 7, 8]);
}

#[test]
fn rewind_counts_the_events_that_are_on_disk() {
    let mut run = Run::keeping_events();
    let lease @ (task, token) = run.begin_turn("a");
    for (seq, name) in (1..).zip(["one", "two", "three", "four"]) {
        let events = vec![NewEvent { in_step: false, ..event(seq, name) }];
        run.write(JournalWrite { events, ..adds(lease, [step(name, "")]) });
    }
    run.apply(fail(task, token, false));
    assert_eq!(run.freeze_to(500), 1);

    run.apply(ShardCommand::RetryFrom(task, "one".into()));
    let publication = Publication { task, token, events: Vec::new(), drops: Vec::new() };
    let published = LiveEvents::new(token).publish(&run.ledger, publication, 1 << 20).unwrap();
    assert_eq!(published.stored_outside_steps, 1);
}

/// Runs the same random turns twice, and moves pieces of one of the two to disk at random moments.
#[test]
fn every_reader_of_long_turns_gets_the_same_as_from_memory() {
    for seed in 0..4 {
        let mut runs = [Run::keeping_events(), Run::keeping_events()];
        let [turns, _same] = [false, true].map(|freezes| {
            let mut rng = Rng::new(seed);
            let run = &mut runs[usize::from(freezes)];
            Vec::from_iter((0..3).map(|_round| Some(long_turn(run, &mut rng, freezes))))
        });

        let [warm, cold] = &runs;
        assert!(cold.ledger.session_packs().count() > 3, "seed {seed}");
        let shown = cold.loaded(SessionRead::Turns(session("a"))).session(&session("a"));
        assert_eq!(shown, warm.ledger.session(&session("a")));

        // A reader can be at any stored event, or just after it at a live one.
        let stored = warm.transcript(query("a", None, 0)).unwrap();
        for after in stored.iter().flat_map(|event| [event.offset, event.offset + 1]).chain([0]) {
            for turn in turns.iter().copied().chain([None]) {
                let [expected, got] = [warm, cold].map(|it| it.transcript(query("a", turn, after)));
                assert_eq!(got, expected, "seed {seed}, turn {turn:?}, after {after}");
            }
        }
    }
}

/// A turn of two attempts, which store events out of order and leave gaps.
fn long_turn(run: &mut Run, rng: &mut Rng, freezes: bool) -> TaskId {
    let id = run.wait(Duration::from_secs(1)).submit(turn("a"));
    for is_last in [false, true] {
        let lease = run.lease(id);
        for seq in [1, 2, 4, 5, 3, 7, 8, 6] {
            if rng.bernoulli(800_000) {
                run.emit(lease, vec![event(seq, "token")]);
            }
            let memory_max = 200 * rng.below(12);
            if freezes {
                run.freeze_to(memory_max);
            }
        }

        if is_last {
            run.commit(lease, Effects::default()).unwrap();
        } else {
            run.lose(lease);
        }
    }
    assert_eq!(run.state(id), TaskState::Completed);
    id
}
