//! Lists in a session's state, against a model that keeps each list whole.

use std::collections::BTreeMap;
use std::future::ready;
use std::pin::pin;
use std::sync::Mutex;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::rng::Rng;
use quorate_types::service::{StateQuery, StateReader};
use quorate_types::session::{Effects, StatePage};
use quorate_types::worker::AttemptEnd;
use quorate_types::{Digest, Payload, RequestError, state_list};

use super::saves::extension;
use super::sessions::{session, turn};
use super::*;
use crate::SessionRead;

type Lists = BTreeMap<String, Vec<String>>;

pub(super) fn json(items: &[String]) -> Vec<u8> {
    state_list::join(items.iter().map(String::as_bytes))
}

fn below(rng: &mut Rng, bound: u64) -> usize {
    usize::try_from(rng.below(bound)).unwrap()
}

#[derive(Default)]
pub(super) struct Blobs(BTreeMap<Digest, Bytes>);

impl Blobs {
    fn store(&mut self, items: &[String]) -> Payload {
        let bytes = Bytes::from(json(items));
        if bytes.len() <= INLINE_BYTES_MAX {
            return Payload::Inline(bytes);
        }
        let (digest, size) = (Digest::of(&bytes), bytes.len() as u64);
        self.0.insert(digest, bytes);
        Payload::Blob { digest, size }
    }

    fn load(&self, value: &Payload) -> Vec<u8> {
        match value {
            Payload::Inline(bytes) => bytes.to_vec(),
            Payload::Blob { digest, .. } => self.0[digest].to_vec(),
        }
    }

    pub(super) fn read(
        &self,
        page: impl Fn(StateQuery) -> Result<StatePage, RequestError> + Sync,
        query: &StateQuery,
        last: Option<usize>,
    ) -> Result<StatePage, RequestError> {
        let reader = StateReader {
            page: |query| ready(page(query)),
            blob: |digest, _size| ready(Ok(self.0[&digest].clone())),
        };
        let polled = pin!(reader.read(query, last)).poll(&mut Context::from_waker(Waker::noop()));
        let Poll::Ready(page) = polled else { unreachable!("nothing waits") };
        page
    }
}

impl Run {
    pub(super) fn stored_page(&self, query: StateQuery) -> Result<StatePage, RequestError> {
        let ledger = self.loaded(SessionRead::State(session("a"), query.clone()));
        ledger.session_state(&session("a"), &query)
    }

    fn assert_lists(&self, blobs: &Blobs, lists: &Lists, last: usize) {
        let read = |query, last| blobs.read(|it| self.stored_page(it), &query, last).unwrap();

        let mut listed = BTreeMap::new();
        let mut cursor = Some(String::new());
        while let Some(after) = cursor {
            let page = read(StateQuery::After(after), None);
            listed.extend(page.values.into_iter().map(|(key, value)| (key, blobs.load(&value))));
            cursor = page.cursor;
        }
        assert!(listed.keys().eq(lists.keys()), "{:?}", listed.keys());
        assert_eq!(self.ledger.session(&session("a")).unwrap().state_keys as usize, lists.len());

        for (key, items) in lists {
            assert!(listed[key] == json(items), "the listing of {key:?}");
            for last in [None, Some(last)] {
                let page = read(StateQuery::Key(key.clone()), last);
                let wanted = &items[items.len().saturating_sub(last.unwrap_or(usize::MAX))..];
                assert_eq!((page.values.len(), &page.cursor), (1, &None));
                assert!(blobs.load(&page.values[key]) == json(wanted), "{key:?}, last {last:?}");
            }
        }
    }

    pub(super) fn append(&mut self, blobs: &mut Blobs, items: &[String]) {
        let lease = self.begin_cold_turn();
        let append = [("list".to_owned(), blobs.store(items))].into();
        self.commit(lease, Effects { append, ..Effects::default() }).unwrap();
    }
}

/// Changes a key as one save or completion would, which replaces the turn's earlier change of it.
fn change(rng: &mut Rng, blobs: &mut Blobs, before: &Lists, after: &mut Lists) -> Effects {
    let keys = ["list".to_owned(), "list\0".to_owned(), "k".repeat(256)];
    let key = keys[below(rng, 3)].clone();
    let item = |rng: &mut Rng| {
        let bytes = [10, 1_500, 9_000, 30_000, 70_000][below(rng, 5)];
        format!("\"{}{}\"", rng.below(1 << 30), "x".repeat(bytes))
    };
    let items: Vec<String> = (0..rng.below(3)).map(|_nth| item(rng)).collect();

    let mut effects = Effects::default();
    match rng.below(16) {
        0 => {
            after.remove(&key);
            effects.state.insert(key, None);
        }
        1 => {
            effects.state.insert(key.clone(), Some(blobs.store(&items)));
            after.insert(key, items);
        }
        _ => {
            effects.append.insert(key.clone(), blobs.store(&items));
            let stored = before.get(&key).cloned().unwrap_or_default();
            after.insert(key, [stored, items].concat());
        }
    }
    effects
}

/// Adds an item to a list that the turn has saved, if any, and repeats the request.
fn extend(run: &mut Run, lease: Lease, place: u64, lists: &mut Lists, rng: &mut Rng) {
    let entries = run.ledger.shard.journals().entries(lease.0, 0).map(|entry| &entry.content);
    let saved =
        entries.filter(|it| it.value.is_some()).find_map(|it| it.name.strip_prefix("$saved/"));
    let Some(key) = saved.map(|stored| state_list::owner(stored).to_owned()) else { return };

    let item = format!("\"{}\"", "e".repeat([10, 9_000][below(rng, 2)]));
    let save = extension(&format!("{place}/2"), &format!("{place}/1"), &key, &format!("[{item}]"));
    for _repeat in 0..2 {
        run.write(adds(lease, [save.clone()]));
    }
    lists.get_mut(&key).unwrap().push(item);
}

#[test]
fn each_item_is_stored_once_through_saves_retries_and_packs() {
    for seed in 0..6 {
        let mut rng = Rng::new(seed);
        let mut run = Run::new();
        let mut blobs = Blobs::default();
        let mut lists = Lists::new();

        for _turn in 0..30 {
            let id = run.submit(turn("a"));
            run.thaw_all();
            let mut lease = run.lease(id);
            let mut changed = lists.clone();

            for number in 0..rng.below(4) {
                let Effects { state, append, .. } =
                    change(&mut rng, &mut blobs, &lists, &mut changed);
                let save =
                    NewEntry::new(format!("$save/{number}/1"), EntryContent::Save(state, append));
                run.write(adds(lease, [save]));
                extend(&mut run, lease, number, &mut changed, &mut rng);

                if rng.below(3) == 0 {
                    run.apply(fail(id, lease.1, false));
                    run.freeze_by_key();
                    run.rewrite_packs();
                    run.assert_lists(&blobs, &changed, 1);
                    run.retry(id);
                    run.assert_lists(&blobs, &lists, 1);
                    lease = run.lease(id);
                }
            }

            if rng.below(4) == 0 {
                run.apply(ShardCommand::Cancel(id));
            } else {
                run.commit(lease, change(&mut rng, &mut blobs, &lists, &mut changed)).unwrap();
            }
            lists = changed;

            match rng.below(8) {
                0 => run.freeze_all(),
                1..6 => run.freeze_by_key(),
                _ => {}
            }
            run.assert_lists(&blobs, &lists, below(&mut rng, 6));
        }

        let lease = run.begin_cold_turn();
        let state = lists.into_keys().map(|key| (key, None)).collect();
        run.commit(lease, Effects { state, ..Effects::default() }).unwrap();
        assert_eq!(run.ledger.session(&session("a")).unwrap().state_bytes, 0, "seed {seed}");
        assert!(run.ledger.shard.sessions().packs().live().is_empty(), "seed {seed}");
    }
}

#[test]
fn read_starts_over_if_a_turn_replaces_the_list_between_its_pages() {
    let mut run = Run::new();
    let mut blobs = Blobs::default();
    let large = [format!("\"{}\"", "x".repeat(40_000))];
    (0..5).for_each(|_turn| run.append(&mut blobs, &large));
    let query = StateQuery::Key("list".to_owned());
    let first = Mutex::new(Some(run.stored_page(query.clone()).unwrap()));

    let lease = run.begin_turn("a");
    let state = [("list".to_owned(), Some(text("[1]")))].into();
    run.commit(lease, Effects { state, ..Effects::default() }).unwrap();

    let page = |query| first.lock().unwrap().take().map_or_else(|| run.stored_page(query), Ok);
    assert_eq!(blobs.read(page, &query, None).unwrap().values["list"], text("[1]"));
}

/// Reads the list, and lets `between` run before each page but the first.
fn read_during(run: Run, between: impl Fn(&mut Run, usize) + Sync) -> Payload {
    let shared = Mutex::new((run, 0));
    let page = |query| {
        let (run, pages) = &mut *shared.lock().unwrap();
        if *pages > 0 {
            between(run, *pages);
        }
        *pages += 1;
        run.stored_page(query)
    };

    let read = Blobs::default().read(page, &StateQuery::Key("list".to_owned()), None);
    read.unwrap().values.remove("list").unwrap()
}

/// Completes a turn. Unlike `commit`, this does not restart, after which every read starts over.
fn complete_turn(run: &mut Run, saves: Vec<NewEntry>, effects: Effects) {
    let lease = run.begin_turn("a");
    run.apply(ShardCommand::WriteJournal(adds(lease, saves)));

    let mut end = AttemptEnd::new(lease.0, lease.1, Ok(text("")));
    end.effects = Some(Box::new(effects));
    let finish = ShardCommand::Finish { namespace: None, attempts: vec![(end, None)] };
    assert_eq!(run.outcome(finish), Outcome::Finished(vec![Ok(())]));
}

fn long_list(letter: &str) -> Vec<String> {
    Vec::from_iter((0..5).map(|nth| format!("\"{nth}{}\"", letter.repeat(40_000))))
}

fn run_with(items: &[String]) -> Run {
    let mut run = Run::new();
    items.chunks(1).for_each(|item| run.append(&mut Blobs::default(), item));
    complete_turn(&mut run, Vec::new(), Effects::default());
    run
}

#[test]
fn read_is_a_prefix_if_a_turn_appends_between_any_two_of_its_pages() {
    let items = long_list("x");
    let read = read_during(run_with(&items), |run, _page| {
        let append = [("list".to_owned(), text("[1]"))].into();
        let state = [("count".to_owned(), Some(text("1")))].into();
        complete_turn(run, Vec::new(), Effects { state, append, ..Effects::default() });
    });
    assert!(read == Payload::Inline(json(&items).into()));
}

#[test]
fn read_never_mixes_a_list_with_one_that_has_replaced_it_and_is_as_long() {
    let new = long_list("y");
    let read = read_during(run_with(&long_list("x")), |run, page| {
        if page > 1 {
            return;
        }
        let head = [("list".to_owned(), Some(text(&format!("[{}]", new[0]))))].into();
        let mut saves =
            vec![NewEntry::new("$save/0/0".into(), EntryContent::Save(head, [].into()))];
        saves.extend((1..new.len()).map(|nth| {
            let items = format!("[{}]", new[nth]);
            extension(&format!("0/{nth}"), &format!("0/{}", nth - 1), "list", &items)
        }));
        complete_turn(run, saves, Effects::default());
    });
    assert!(read == Payload::Inline(json(&new).into()));
}

#[test]
fn small_items_share_segments_and_a_lease_never_shows_one() {
    let mut run = Run::new();
    let mut blobs = Blobs::default();
    let item = [format!("\"{}\"", "x".repeat(1_000))];
    (0..15).for_each(|_turn| run.append(&mut blobs, &item));
    assert_eq!(run.whole_state("a").len(), 1);

    (0..25).for_each(|_turn| run.append(&mut blobs, &item));
    assert_eq!(run.whole_state("a").len(), 3);
    let (id, _token) = run.begin_turn("a");
    assert_eq!(run.ledger.grant(id).unwrap().state, None);
}
