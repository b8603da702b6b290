//! The part of the target `archive` that fuzzes packs of sessions. A read from a pack fails, or
//! returns what the same read returned while the data was in memory.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use quorate_ledger::{
    ColdRead, EventPage, Ledger, LoadedEvents, SessionRead, ShardCommand, Views, pack_mentions,
};
use quorate_types::service::{Consistency, EventQuery, StateQuery, StreamId};
use quorate_types::session::{Effects, SessionId};
use quorate_types::task_event::NewEvent;
use quorate_types::worker::AttemptEnd;
use quorate_types::workflow::{EntryContent, JournalWrite, NewEntry, Wait};
use quorate_types::{Digest, GroupId, Payload, TaskId, TaskSpec, cbor};

use crate::{apply, begin, corpus, ledger_with_agent, views_of};

const HEADER: &[u8] = b"QSES\0\x01";
const SESSIONS: [&str; 2] = ["a", "b"];

pub struct Fixture {
    /// The state after its data has moved to the packs.
    pub ledger: Ledger,
    views: Views,
    pub packs: Vec<Bytes>,
    /// Reads that need one part each, with their answers from memory.
    reads: Vec<(SessionRead, Vec<u8>)>,
}

pub static FIXTURE: LazyLock<Fixture> = LazyLock::new(|| {
    let mut ledger = ledger_with_agent();
    let mut reads = Vec::new();
    let mut sessions = Vec::new();
    for (number, name) in (0..).zip(SESSIONS) {
        let session = complete_turn(&mut ledger, number, name);
        reads.push(SessionRead::State(session.clone(), StateQuery::After(String::new())));
        sessions.push(session);
    }
    let workflow = suspend_workflow(&mut ledger, SESSIONS.len() as u64);
    reads.push(SessionRead::Journal(workflow, 0));
    let warm = ledger.clone();

    apply(&mut ledger, ShardCommand::UseDisk);
    let mut packs = Vec::new();
    for draft in ledger.draft_session_packs(0, None).packs {
        packs.push(draft.content);
        apply(&mut ledger, ShardCommand::AdoptSessionPack(draft.pack));
    }

    for session in &sessions {
        let EventPage::OnDisk(part) = first_page(&ledger, session, &[]) else {
            unreachable!("the events of {session} have moved");
        };
        reads.push(SessionRead::Events(part));
    }
    let reads: Vec<_> = reads.into_iter().map(|it| (it.clone(), answer(&warm, &it, &[]))).collect();

    let views = views_of(ledger.clone());
    for (read, _answer) in &reads {
        let cold = ColdRead::new(views.clone(), read.clone());
        assert!(views.is_on_disk(read), "{read:?}");
        assert!(packs.iter().any(|pack| cold.clone().load(pack).is_ok()), "{read:?}");
    }
    Fixture { ledger, views, packs, reads }
});

/// Mentions a digest, so that the search for attachments decodes the part.
fn value(name: &str) -> Bytes {
    format!("{name} {}", Digest::of(name.as_bytes())).into()
}

fn complete_turn(ledger: &mut Ledger, number: u64, name: &str) -> SessionId {
    let spec = TaskSpec { capabilities: vec!["chat".to_owned()], ..TaskSpec::default() };
    let spec = spec.in_session(name);
    let session = SessionId::of(&spec).expect("a turn");
    let (task, token) = begin(ledger, number, spec);

    let effects = Effects {
        state: [("key".to_owned(), Some(Payload::Inline(value(name))))].into(),
        events: [1, 2].map(|seq| NewEvent { seq, data: value(name), in_step: false }).into(),
        ..Effects::default()
    };
    let mut end = AttemptEnd::new(task, token, Ok(Payload::default()));
    end.effects = Some(Box::new(effects));
    apply(ledger, ShardCommand::Finish { namespace: None, attempts: vec![(end, None)] });
    session
}

fn suspend_workflow(ledger: &mut Ledger, number: u64) -> TaskId {
    let (task, token) = begin(ledger, number, TaskSpec::default());

    // A value below 512 bytes stays in memory.
    let result = Ok(Payload::Inline(value("step").repeat(8).into()));
    let step = NewEntry::new("step".to_owned(), EntryContent::Step { result, took_ms: 0 });
    let signal = NewEntry::new("go".to_owned(), EntryContent::Signal { timeout_ms: None });
    let write = JournalWrite {
        task,
        token,
        after: 0,
        entries: vec![step, signal],
        handled: Vec::new(),
        suspend: Some(Wait { on: vec!["go".to_owned()], need: None }),
        events: Vec::new(),
    };
    apply(ledger, ShardCommand::WriteJournal(write));
    task
}

fn first_page(ledger: &Ledger, session: &SessionId, loaded: &[Arc<LoadedEvents>]) -> EventPage {
    let query = EventQuery {
        stream: StreamId::Session(session.clone()),
        turn: None,
        after: 0,
        waits: false,
        consistency: Consistency::Stale,
    };
    ledger.event_page(&query, 1 << 20, |_task| None, loaded).expect("a stream")
}

/// The answer in CBOR, so that all kinds of reads have one type.
fn answer(ledger: &Ledger, read: &SessionRead, loaded: &[Arc<LoadedEvents>]) -> Vec<u8> {
    match read {
        SessionRead::State(id, query) => {
            cbor::encode(&ledger.session_state(id, query).expect("state in memory"))
        }
        SessionRead::Events(part) => match first_page(ledger, &part.source().0, loaded) {
            EventPage::Ready(events) => cbor::encode(&events),
            EventPage::OnDisk(part) => unreachable!("{part:?} has not been loaded"),
        },
        SessionRead::Journal(task, after) => {
            cbor::encode(&ledger.journal(*task, *after).expect("a journal"))
        }
        other => unreachable!("the fixture has no {other:?}"),
    }
}

/// Takes a pack apart into the name and the uncompressed content of each part.
pub fn unpack(pack: &[u8]) -> Vec<u8> {
    let mut fields = Vec::new();
    let mut rest = &pack[HEADER.len()..];
    while let Some((lengths, later)) = rest.split_first_chunk::<12>() {
        let length = |at: usize| {
            u32::from_be_bytes(lengths[at..at + 4].try_into().expect("four bytes")) as usize
        };
        let (name, later) = later.split_at(length(0));
        let (block, later) = later.split_at(length(4));

        fields.push(name.to_vec());
        fields.push(lz4_flex::block::decompress(block, length(8)).expect("a valid part"));
        rest = later;
    }
    corpus::join(fields)
}

/// The inverse of [`unpack`].
pub fn pack(input: &[u8]) -> Vec<u8> {
    let fields: Vec<_> = corpus::split(input).collect();
    let mut pack = HEADER.to_vec();
    for part in fields.chunks_exact(2) {
        let name = part[0];
        let content = part[1];
        let block = lz4_flex::block::compress(content);

        for length in [name.len(), block.len(), content.len()] {
            pack.extend((length as u32).to_be_bytes());
        }
        pack.extend(name);
        pack.extend(block);
    }
    pack
}

pub fn load(content: &[u8]) {
    // The search for attachments reads a pack without the checksums of its parts.
    _ = pack_mentions(content);

    for (read, expected) in &FIXTURE.reads {
        let start = || ColdRead::new(FIXTURE.views.clone(), read.clone());
        let mut cold = start();
        let wanted = cold.wanted().expect("the data is on disk");
        if cold.load(content).is_err() {
            assert_eq!(cold.wanted(), Some(wanted), "a failed load has changed {read:?}");
            continue;
        }

        assert_eq!(cold.wanted(), None);
        let events = cold.clone().into_events();
        let views = cold.into_views();
        let ledger = views.group(GroupId::SYSTEM).expect("the only group");
        assert_eq!(&answer(ledger, read, events.as_slice()), expected, "{read:?}");

        let rewritten = FIXTURE.ledger.rewrite_session_pack(wanted, content);
        if let Some(draft) = rewritten.expect("a pack that loads is well formed") {
            assert_eq!(draft.pack.digest, Digest::of(&draft.content));
            assert!(draft.content.len() < content.len());
        }
    }
}
