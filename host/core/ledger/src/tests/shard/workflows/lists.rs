//! Lists in a session's state, against a model that keeps each list whole.

use std::collections::BTreeMap;
use std::future::ready;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::rng::Rng;
use quorate_types::service::{StateQuery, StateReader};
use quorate_types::session::{Effects, StatePage};
use quorate_types::{Digest, Payload, RequestError, state_list};

use super::sessions::{session, turn};
use super::*;
use crate::SessionRead;

type Lists = BTreeMap<String, Vec<String>>;

fn json(items: &[String]) -> Vec<u8> {
    state_list::join(items.iter().map(String::as_bytes))
}

fn below(rng: &mut Rng, bound: u64) -> usize {
    usize::try_from(rng.below(bound)).unwrap()
}

#[derive(Default)]
struct Blobs(BTreeMap<Digest, Bytes>);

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

    fn read(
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
    fn stored_page(&self, query: StateQuery) -> Result<StatePage, RequestError> {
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

    fn append(&mut self, blobs: &mut Blobs, items: &[String]) {
        let lease = self.begin_turn("a");
        let append = [("list".to_owned(), blobs.store(items))].into();
        self.commit(lease, Effects { append, ..Effects::default() }).unwrap();
    }
}

/// Changes a key as one save or completion would, which replaces the turn's earlier change of it.
fn change(rng: &mut Rng, blobs: &mut Blobs, before: &Lists, after: &mut Lists) -> Effects {
    let keys = ["list".to_owned(), "list\0".to_owned(), "k".repeat(256)];
    let key = keys[below(rng, 3)].clone();
    let item = |rng: &mut Rng| {
        let bytes = [10, 10, 9_000, 30_000, 70_000][below(rng, 5)];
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

#[test]
fn each_item_is_stored_once_through_saves_retries_and_packs() {
    for seed in 0..4 {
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
                run.write_newest(adds(lease, [save]));

                if rng.below(3) == 0 {
                    run.apply(fail(id, lease.1, false));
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

            if rng.below(4) == 0 {
                run.freeze_all();
            }
            run.assert_lists(&blobs, &lists, below(&mut rng, 6));
        }
    }
}

#[test]
fn read_starts_over_if_a_turn_replaces_the_list_between_its_pages() {
    let mut run = Run::new();
    let mut blobs = Blobs::default();
    let large = [format!("\"{}\"", "x".repeat(40_000))];
    (0..5).for_each(|_turn| run.append(&mut blobs, &large));
    let query = StateQuery::Key("list".to_owned());
    let first = std::sync::Mutex::new(Some(run.stored_page(query.clone()).unwrap()));

    let lease = run.begin_turn("a");
    let state = [("list".to_owned(), Some(text("[1]")))].into();
    run.commit(lease, Effects { state, ..Effects::default() }).unwrap();

    let page = |query| first.lock().unwrap().take().map_or_else(|| run.stored_page(query), Ok);
    assert_eq!(blobs.read(page, &query, None).unwrap().values["list"], text("[1]"));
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
