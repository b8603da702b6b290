//! Sessions on disk: their turns, readers, limits and packs.

use std::collections::BTreeMap;

use quorate_types::doctor::FullStore;
use quorate_types::rng::Rng;
use quorate_types::service::{Consistency, Erasure, EventQuery, StateQuery, StreamId};
use quorate_types::session::{EVENTS_MS_DEFAULT, Effects, SessionStatus};
use quorate_types::task_event::NewEvent;
use quorate_types::{Digest, GroupId, Payload, RequestError, TaskState};

use super::saves::save;
use super::sessions::{session, turn};
use super::*;
use crate::{ColdRead, Command, EventPage, Ledger, MergedParts, SessionRead, pack_mentions};

pub(super) fn event(seq: u32, data: &str) -> NewEvent {
    NewEvent { seq, data: data.to_owned().into(), in_step: true }
}

pub(super) fn query(name: &str, turn: Option<TaskId>, after: u64) -> EventQuery {
    let stream = StreamId::Session(session(name));
    EventQuery { stream, turn, after, waits: false, consistency: Consistency::Stale }
}

impl Run {
    /// A completed turn that stores a value, and emits it.
    pub(super) fn chat(&mut self, name: &str, value: &str) -> TaskId {
        let id = self.submit(turn(name));
        self.thaw_all();
        let lease = self.lease(id);
        let state = [("key".into(), Some(text(value)))].into();
        self.commit(lease, Effects { state, events: vec![event(1, value)], ..Effects::default() })
            .unwrap();
        id
    }

    /// Stores packs as below feature level 28, where the whole state is in shared parts.
    pub(super) fn store_session_packs(&mut self) -> Vec<ShardCommand> {
        self.store_drafts(None)
    }

    pub(super) fn store_drafts(&mut self, merged: Option<&MergedParts>) -> Vec<ShardCommand> {
        let drafts = self.ledger.draft_session_packs(0, merged).packs;
        self.packs.extend(drafts.iter().map(|it| (it.pack.digest, it.content.clone())));
        drafts.into_iter().map(|it| ShardCommand::AdoptSessionPack(it.pack)).collect()
    }

    pub(super) fn freeze_all(&mut self) {
        self.apply(ShardCommand::UseDisk);
        self.store_session_packs().into_iter().for_each(|command| _ = self.apply(command));
        self.restart();
    }

    pub(super) fn load(&self, read: SessionRead) -> ColdRead {
        let mut read = ColdRead::new(self.views(), read);
        while let Some(pack) = read.wanted() {
            assert!(self.ledger.needs_blob(&pack));
            read.load(&self.packs[&pack]).unwrap();
        }
        read
    }

    pub(super) fn loaded(&self, read: SessionRead) -> Ledger {
        Ledger::clone(self.load(read).into_views().group(GroupId::SYSTEM).unwrap())
    }

    pub(super) fn thaw_all(&mut self) {
        let next =
            |ledger: &Ledger| ledger.waking_sessions().find(|it| ledger.may_thaw(it)).cloned();
        while let Some(id) = next(&self.ledger) {
            let command = self.load(SessionRead::Thaw(id)).into_thaw().unwrap();
            assert_eq!(self.outcome(command), Outcome::Done);
            self.restart();
        }
    }

    pub(super) fn whole_state(&self, name: &str) -> BTreeMap<String, Payload> {
        let mut values = BTreeMap::new();
        let mut cursor = Some(String::new());
        while let Some(query) = cursor.map(StateQuery::After) {
            let ledger = self.loaded(SessionRead::State(session(name), query.clone()));
            let page = ledger.session_state(&session(name), &query).unwrap();
            values.extend(page.values);
            cursor = page.cursor;
        }
        values
    }

    pub(super) fn files_with(&self, marker: &str) -> usize {
        let files = self.ledger.session_packs().map(|pack| &self.packs[&pack]);
        files.filter(|file| file.windows(marker.len()).any(|it| it == marker.as_bytes())).count()
    }
}

#[test]
fn cold_session_never_reads_as_empty_and_its_turn_waits_for_the_state() {
    let mut run = Run::new();
    run.chat("a", "hello");
    let stored = run.ledger.stored("default");
    run.freeze_all();
    assert_eq!((run.ledger.session_memory(), run.ledger.stored("default")), (0, stored));

    let key = StateQuery::Key("key".into());
    let unloaded = run.ledger.session_state(&session("a"), &key);
    assert!(matches!(unloaded, Err(RequestError::Unavailable(_))), "{unloaded:?}");
    let unloaded = run.ledger.events(&query("a", None, 0), 100, |_task| None);
    assert!(matches!(unloaded, Err(RequestError::Unavailable(_))), "{unloaded:?}");
    assert_eq!(run.whole_state("a"), [("key".into(), text("hello"))].into());
    assert_eq!(run.transcript(query("a", None, 0)).unwrap().len(), 2);

    let id = run.submit(turn("a"));
    run.apply(signal(id, "early", ""));
    run.restart();
    run.assert_held_back(id);
    assert_eq!(run.ledger.session(&session("a")).unwrap().status, Some(SessionStatus::Queued));
    assert!(run.views().explain(id).unwrap().waits.unwrap().contains("to be read from disk"));
    run.refusal(ShardCommand::ThawState(session("a"), vec![("key".into(), "forged".into())]));

    run.thaw_all();
    run.lease(id);
    assert_eq!(run.ledger.grant(id).unwrap().state, Some([("key".into(), text("hello"))].into()));
}

#[test]
fn pack_replaces_neither_newer_state_nor_that_of_a_running_turn_or_another_session() {
    let mut run = Run::new();
    for name in ["changed", "running", "recreated"] {
        run.chat(name, "old");
    }
    let commands = run.store_session_packs();

    run.chat("changed", "new");
    run.begin_turn("running");
    run.apply(ShardCommand::RemoveSession(session("recreated"), false));
    run.chat("recreated", "new");
    commands.into_iter().for_each(|command| _ = run.apply(command));
    run.restart();

    for (name, value) in [("changed", "new"), ("running", "old"), ("recreated", "new")] {
        assert_eq!(run.value(name), Some(text(value)));
    }
    assert_eq!(run.transcript(query("recreated", None, 0)).unwrap()[0].bytes(), b"new");
}

#[test]
fn turn_that_can_be_retried_keeps_its_state_and_events_in_memory() {
    let mut run = Run::new();
    run.chat("a", "before");
    let (id, token) = run.begin_turn("a");
    let write = adds((id, token), [save("0/1", Some(text("paid")))]);
    run.write(JournalWrite { events: vec![event(1, "paying")], ..write });
    run.apply(fail(id, token, false));
    run.freeze_all();

    run.retry(id);
    assert_eq!(run.value("a"), Some(text("before")));
    let page = run.ledger.events(&query("a", Some(id), 0), 100, |_task| None).unwrap();
    assert_eq!(page[0].bytes(), b"paying");

    run.finish(id, Some(""));
    run.freeze_all();
    assert_eq!(run.ledger.session_memory(), 0);
}

#[test]
fn large_state_moves_in_parts_and_keeps_its_blobs_and_attachments() {
    let mut run = Run::new();
    run.apply(ShardCommand::UseDisk);
    let [blob, attachment] = [b"blob", b"file"].map(|content| Digest::of(content));
    let mut state = BTreeMap::from([
        ("blob".to_owned(), Payload::Blob { digest: blob, size: 100_000 }),
        ("note".to_owned(), text(&format!("see {attachment}"))),
    ]);
    state.extend((10..50).map(|nth| (format!("key-{nth}"), text(&nth.to_string().repeat(30_000)))));
    for some in Vec::from_iter(state.clone()).chunks(8) {
        let lease = run.begin_turn("a");
        let state = some.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
        run.commit(lease, Effects { state, ..Effects::default() }).unwrap();
    }

    run.freeze_all();
    assert_eq!(run.ledger.shard.sessions().get(&session("a")).unwrap().cold.len(), 3);
    assert_eq!(run.whole_state("a"), state);
    assert!(run.ledger.needs_blob(&blob) && !run.ledger.refers_to(&attachment));
    let containers = run.ledger.containers().filter_map(|pack| run.packs.get(&pack));
    let mentioned: Vec<_> = containers.flat_map(|file| pack_mentions(file).unwrap()).collect();
    assert_eq!(mentioned, [attachment]);

    run.submit(turn("a"));
    run.thaw_all();
    assert!(run.ledger.refers_to(&attachment) && run.whole_state("a") == state);
}

#[test]
fn packs_live_while_they_are_used_and_a_rewrite_drops_the_rest() {
    let mut run = Run::new();
    for (name, marker) in [("a", "QWERTYUIOP"), ("b", "ASDFGHJKLZ"), ("c", "MNBVCXLKJH")] {
        run.chat(name, marker);
    }
    run.freeze_all();
    run.apply(ShardCommand::RemoveSession(session("a"), false));
    assert_eq!((run.files_with("QWERTYUIOP"), run.ledger.sparse_waste()), (2, 0));
    run.apply(ShardCommand::RemoveSession(session("b"), false));
    run.restart();
    assert_eq!(run.ledger.sparse_packs().count(), 2);

    for pack in Vec::from_iter(run.ledger.session_packs()) {
        let new = run.ledger.rewrite_session_pack(pack, &run.packs[&pack]).unwrap().unwrap();
        run.packs.insert(new.pack.digest, new.content);
        run.apply(Command::Erase(Erasure::SessionPack(new.pack)));
        assert!(!run.ledger.needs_blob(&pack));
    }
    run.restart();
    assert_eq!((run.files_with("QWERTYUIOP"), run.ledger.sparse_waste()), (0, 0));
    assert_eq!(run.whole_state("c"), [("key".into(), text("MNBVCXLKJH"))].into());

    run.sweep_after(EVENTS_MS_DEFAULT);
    assert_eq!(run.ledger.session_packs().count(), 1, "the events have expired");
    run.apply(ShardCommand::RemoveSession(session("c"), false));
    run.restart();
    assert_eq!(run.ledger.session_packs().count(), 0);
    assert_eq!(run.ledger.stored("default"), Run::new().ledger.stored("default"));
}

#[test]
fn damaged_pack_is_an_error_and_never_other_data() {
    let mut run = Run::new();
    run.chat("a", "hello");
    run.freeze_all();

    let page =
        |loaded: &[_]| run.ledger.event_page(&query("a", None, 0), 1000, |_task| None, loaded);
    let Ok(EventPage::OnDisk(part)) = page(&[]) else { panic!("the events are in memory") };
    let read = SessionRead::Events(part);
    let unloaded = ColdRead::new(run.views(), read);
    let file = run.packs[&unloaded.wanted().unwrap()].to_vec();
    let expected = run.transcript(query("a", None, 0)).unwrap();
    for at in 0..file.len() {
        assert!(unloaded.clone().load(&file[..at]).is_err(), "cut at {at}");

        let mut flipped = file.clone();
        flipped[at] ^= 0x41;
        drop(pack_mentions(&flipped));
        let mut read = unloaded.clone();
        if read.load(&flipped).is_ok() {
            assert_eq!(
                page(&[read.into_events().unwrap()]),
                Ok(EventPage::Ready(expected.clone()))
            );
        }
    }
}

#[test]
fn full_memory_is_reported_and_refuses_new_messages_but_no_running_turn() {
    let mut run = Run::new();
    run.apply(ShardCommand::UseDisk);
    let running = run.begin_turn("running");
    let value = "x".repeat(60_000);

    let mut chats = 0;
    let refusal = loop {
        match run.try_submit(Submission::new(turn(&chats.to_string()), (7, 7, chats))) {
            Ok(accepted) => {
                let lease = run.lease(accepted.id);
                run.set(lease, Some(text(&value))).unwrap();
                chats += 1;
            }
            Err(refusal) => break refusal,
        }
    };
    assert!(matches!(refusal, RequestError::Full { .. }), "{refusal}");
    run.set(running, Some(text(&value))).unwrap();
    assert_eq!(run.state(running.0), TaskState::Completed);

    let warnings = run.views().stuck_work(run.now, u64::MAX).stores;
    let warnings = Vec::from_iter(warnings.iter().map(|it| (&*it.name, it.namespace.as_deref())));
    assert_eq!(warnings, [("session_bytes", Some("default"))]);

    run.freeze_all();
    run.chat("later", &value);
    assert_eq!(run.views().stuck_work(run.now, u64::MAX).stores, []);
}

#[test]
fn state_comes_back_only_while_there_is_memory_for_it() {
    let mut run = Run::new();
    let names = Vec::from_iter((0..40).map(|nth| nth.to_string()));
    for some in names.chunks(20) {
        some.iter().for_each(|name| _ = run.chat(name, &"x".repeat(60_000)));
        run.freeze_all();
    }

    let turns = Vec::from_iter(names.iter().map(|name| run.submit(turn(name))));
    run.thaw_all();
    assert_eq!(run.ledger.waking_sessions().count(), 5);

    turns[..5].iter().for_each(|id| run.finish(*id, Some("")));
    run.freeze_all();
    run.thaw_all();
    assert_eq!(run.ledger.waking_sessions().count(), 0);
}

/// Runs the same random turns twice, and moves one of the two sessions to disk at random moments.
#[test]
fn every_reader_gets_the_same_as_from_memory() {
    for seed in 0..6 {
        let mut runs = [Run::new(), Run::new()];
        let mut turns = vec![None];
        for round in 0..8 {
            let mut turn_id = None;
            for run in &mut runs {
                turn_id = Some(random_turn(run, &mut Rng::new(seed * 100 + round)));
            }
            turns.push(turn_id);
            if Rng::new(seed + 1000 * round).bernoulli(500_000) || round == 5 {
                runs[1].freeze_all();
            }
        }

        let [warm, cold] = &runs;
        assert!(cold.ledger.session_packs().count() > 0, "seed {seed}");
        let shown = cold.loaded(SessionRead::Turns(session("a"))).session(&session("a"));
        assert_eq!(shown, warm.ledger.session(&session("a")));
        assert_eq!(cold.whole_state("a"), warm.whole_state("a"));

        // A reader can be at any stored event, or just after it at a live one.
        let stored = warm.transcript(query("a", None, 0)).unwrap();
        let offsets = stored.iter().flat_map(|event| [event.offset, event.offset + 1]).chain([0]);
        for (after, turn) in offsets.flat_map(|after| turns.iter().map(move |turn| (after, *turn)))
        {
            let [expected, got] = [warm, cold].map(|run| run.transcript(query("a", turn, after)));
            assert_eq!(got, expected, "seed {seed}, turn {turn:?}, after {after}");
        }
    }
}

/// A turn with lost attempts and gaps in its events, which completes, fails or is cancelled.
fn random_turn(run: &mut Run, rng: &mut Rng) -> TaskId {
    let id = run.wait(Duration::from_secs(1)).submit(turn("a"));
    run.thaw_all();
    let mut lease = run.lease(id);
    if rng.bernoulli(400_000) {
        run.write(JournalWrite { events: vec![event(2, "first try")], ..adds(lease, []) });
        run.lose(lease);
        lease = run.lease(id);
    }

    let events = (1..4).filter(|_seq| rng.bernoulli(600_000)).map(|seq| event(seq, "token"));
    run.write(JournalWrite { events: events.collect(), ..adds(lease, []) });
    match rng.below(5) {
        0 => _ = run.apply(fail(id, lease.1, false)),
        1 => _ = run.apply(ShardCommand::Cancel(id)),
        _ => run.set(lease, Some(text(&id.to_string()))).unwrap(),
    }
    id
}

#[test]
fn nearly_full_stream_is_reported_by_name_until_its_session_is_removed() {
    let mut run = Run::new();
    let is_stream = |store: &FullStore| store.name == "session_stream_bytes";
    let data = "x".repeat(60_000);
    for turn in 0..15 {
        assert!(!run.views().full_stores(100).iter().any(is_stream), "turn {turn}");
        let lease = run.begin_turn("long");
        let events = (1..=15).map(|seq| event(seq, &data)).collect();
        run.commit(lease, Effects { events, ..Effects::default() }).unwrap();
    }

    run.freeze_all();
    let full = run.views().full_stores(100).into_iter().find(is_stream).unwrap();
    assert!(full.what.contains("`work/long`"), "{full:?}");

    run.apply(ShardCommand::RemoveSession(session("long"), false));
    assert!(!run.views().full_stores(100).iter().any(is_stream));
}
