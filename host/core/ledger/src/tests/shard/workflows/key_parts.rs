//! Parts of the state that stay on disk during turns: what they cost, and how long they live.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_types::service::{Erasure, StateQuery};
use quorate_types::session::Effects;
use quorate_types::{Digest, Payload, RequestError};

use super::lists::{Blobs, json};
use super::saves::save;
use super::sessions::{session, turn};
use super::*;
use crate::{ColdRead, Command, MergedParts, SessionRead, pack_mentions};

impl Run {
    fn store_key_parts(&mut self) -> Vec<ShardCommand> {
        let mut merged = MergedParts::default();
        for pack in self.ledger.merged_packs(0) {
            merged.add(pack.read(&self.packs[&pack.digest]));
        }
        self.store_drafts(Some(&merged))
    }

    pub(super) fn freeze_by_key(&mut self) {
        self.apply(ShardCommand::UseDisk);
        self.store_key_parts().into_iter().for_each(|command| _ = self.apply(command));
        self.restart();
    }

    /// Drops the unused parts from all packs, as a compaction does.
    pub(super) fn rewrite_packs(&mut self) {
        for pack in Vec::from_iter(self.ledger.session_packs()) {
            let Some(new) = self.ledger.rewrite_session_pack(pack, &self.packs[&pack]).unwrap()
            else {
                continue;
            };
            self.packs.insert(new.pack.digest, new.content);
            self.apply(Command::Erase(Erasure::SessionPack(new.pack)));
            assert!(!self.ledger.needs_blob(&pack));
        }
        self.restart();
    }

    pub(super) fn begin_cold_turn(&mut self) -> Lease {
        let id = self.submit(turn("a"));
        self.thaw_all();
        self.lease(id)
    }

    /// Reads the list's last items. Also returns the bytes of state that the read has loaded.
    fn read_list(&self, last: Option<usize>) -> (Payload, u64) {
        let loaded = AtomicU64::new(0);
        let page = |query: StateQuery| {
            let ledger = self.loaded(SessionRead::State(session("a"), query.clone()));
            let bytes = ledger.session_memory() - self.ledger.session_memory();
            loaded.fetch_add(bytes, Ordering::Relaxed);
            ledger.session_state(&session("a"), &query)
        };

        let read = Blobs::default().read(page, &StateQuery::Key("list".to_owned()), last);
        (read.unwrap().values.remove("list").unwrap(), loaded.into_inner())
    }

    fn key_parts(&self) -> usize {
        self.ledger.shard.sessions().key_stubs_after(&session("a"), "").count()
    }

    fn set_large(&mut self, marker: &str) {
        let lease = self.begin_cold_turn();
        self.set(lease, Some(large(marker))).unwrap();
    }
}

fn large(marker: &str) -> Payload {
    text(&format!("{marker}{}", "-".repeat(1_000)))
}

fn items(count: usize) -> Vec<String> {
    Vec::from_iter((0..count).map(|nth| format!("\"{nth:01000}\"")))
}

fn list(items: &[String]) -> Payload {
    Payload::Inline(json(items).into())
}

#[test]
fn turn_runs_at_once_and_its_read_of_the_last_items_loads_no_others() {
    let mut run = Run::new();
    let mut items = items(1_000);
    items.chunks(50).for_each(|some| run.append(&mut Blobs::default(), some));
    let stored = run.ledger.stored("default");
    run.freeze_by_key();
    assert_eq!(run.ledger.stored("default"), stored);
    let empty = run.ledger.session_memory();

    let lease = run.begin_turn("a");
    assert_eq!(run.ledger.grant(lease.0).unwrap().state, None);
    let (last, loaded) = run.read_list(Some(20));
    assert!(last == list(&items[980..]) && loaded < 64_000, "loaded {loaded} bytes");

    let append = [("list".to_owned(), text("[1]"))].into();
    run.commit(lease, Effects { append, ..Effects::default() }).unwrap();
    items.push("1".to_owned());
    assert!(run.ledger.session_memory() < empty + 1_000);
    assert!(run.read_list(None).0 == list(&items));
}

#[test]
fn list_that_moves_after_every_turn_has_few_parts_and_is_written_a_few_times() {
    let mut run = Run::new();
    let id = session("a");
    let items = items(90);
    let mut written = 0;
    for item in items.chunks(1) {
        run.append(&mut Blobs::default(), item);
        let before = run.packs.clone();
        run.freeze_by_key();

        let new = run.ledger.session_packs().filter(|pack| !before.contains_key(pack));
        let stubs = || run.ledger.shard.sessions().key_stubs_after(&id, "");
        let in_pack = |pack| stubs().filter(move |(_first, stub)| stub.place.pack == pack);
        written += new.flat_map(in_pack).map(|(_first, stub)| stub.bytes).sum::<u64>();
        assert!(run.key_parts() <= 8, "{} parts", run.key_parts());
    }

    assert!((90_000..720_000).contains(&written), "{written} bytes");
    assert!(run.read_list(None).0 == list(&items));
}

#[test]
fn part_that_cannot_be_read_is_not_merged_and_never_reads_as_empty() {
    let mut run = Run::new();
    let items = items(9);
    for some in items.chunks(3).take(2) {
        run.append(&mut Blobs::default(), some);
        run.freeze_by_key();
    }
    run.append(&mut Blobs::default(), &items[6..]);

    let [pack] = &run.ledger.merged_packs(0)[..] else { panic!("one pack has the latest part") };
    let merged = pack.read(b"rot");
    run.store_drafts(Some(&merged)).into_iter().for_each(|command| _ = run.apply(command));
    assert_eq!(run.key_parts(), 3);
    assert!(run.read_list(None).0 == list(&items));

    let query = StateQuery::Key("list".to_owned());
    let unloaded = run.ledger.session_state(&session("a"), &query);
    assert!(matches!(unloaded, Err(RequestError::Unavailable(_))), "{unloaded:?}");
    assert!(ColdRead::new(run.views(), SessionRead::State(session("a"), query)).load(b"").is_err());
}

#[test]
fn part_needs_level_28_and_replaces_neither_a_newer_value_nor_that_of_a_running_turn() {
    let mut run = Run::new();
    run.set_large("old");
    let [shared] = run.store_session_packs().try_into().unwrap();
    let [adopt] = run.store_key_parts().try_into().unwrap();
    assert_eq!([&shared, &adopt].map(|it| Command::from(it.clone()).level()), [27, 28]);

    let lease = run.begin_turn("a");
    run.apply(adopt.clone());
    assert_eq!(run.value("a"), Some(large("old")));

    run.set(lease, Some(large("new"))).unwrap();
    run.apply(adopt);
    assert_eq!(run.value("a"), Some(large("new")));
}

#[test]
fn replaced_value_leaves_its_pack_and_the_others_keep_their_attachments() {
    let mut run = Run::new();
    let attachment = Digest::of(b"file");
    let lease = run.begin_turn("a");
    let state = [("other".into(), Some(large(&format!("see {attachment} "))))].into();
    run.commit(lease, Effects { state, ..Effects::default() }).unwrap();
    run.set_large("QWERTYUIOP");
    run.freeze_by_key();
    assert_eq!((run.key_parts(), run.files_with("QWERTYUIOP")), (2, 1));

    run.set_large("new");
    run.rewrite_packs();
    assert_eq!((run.key_parts(), run.files_with("QWERTYUIOP")), (1, 0));
    let containers = run.ledger.containers().filter_map(|pack| run.packs.get(&pack));
    assert!(containers.flat_map(|file| pack_mentions(file).unwrap()).eq([attachment]));

    run.apply(ShardCommand::RemoveSession(session("a"), false));
    run.restart();
    assert_eq!(run.ledger.session_packs().count(), 0);
    assert_eq!(run.ledger.stored("default"), Run::new().ledger.stored("default"));
}

#[test]
fn value_that_a_failed_turn_has_replaced_stays_on_disk_while_the_turn_can_be_retried() {
    let ends: [fn(&mut Run, TaskId); 3] = [
        |run, id| _ = run.apply(ShardCommand::RemoveTasks(TaskSelector::Id(id))),
        |run, _id| run.set_large("next"),
        |run, _id| _ = run.apply(ShardCommand::RemoveSession(session("a"), false)),
    ];
    for end in ends {
        let mut run = Run::new();
        run.set_large("QWERTYUIOP");
        run.freeze_by_key();
        let (id, token) = run.begin_turn("a");
        run.write(adds((id, token), [save("0/1", Some(text("paid")))]));
        run.apply(fail(id, token, false));
        assert_eq!(run.value("a"), Some(text("paid")));

        run.retry(id);
        assert_eq!(run.whole_state("a")["key"], large("QWERTYUIOP"));
        run.finish(id, None);
        assert_eq!(run.files_with("QWERTYUIOP"), 1);

        end(&mut run, id);
        run.restart();
        assert_eq!(run.files_with("QWERTYUIOP"), 0);
    }
}

#[test]
fn state_in_shared_parts_comes_back_once_and_then_stays_on_disk() {
    let mut run = Run::new();
    let items = items(100);
    items.chunks(20).take(4).for_each(|some| run.append(&mut Blobs::default(), some));
    run.freeze_all();
    run.append(&mut Blobs::default(), &items[80..]);
    run.freeze_by_key();

    run.begin_turn("a");
    assert!(run.key_parts() > 1 && run.read_list(None).0 == list(&items));
}
