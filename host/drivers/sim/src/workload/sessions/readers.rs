//! The readers of events and state. Each subscription goes to a random node, so that
//! readers resume often.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft_rt::AsyncRuntime;
use quorate_types::rng::Rng;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::service::{EventQuery, Page, StateQuery, StreamId, Topic, op};
use quorate_types::session::{SessionId, StatePage};
use quorate_types::task_event::TaskEvent;
use quorate_types::{NodeService as _, RequestError, TaskId, TaskState};

use super::{is_final, pause, send};
use crate::checkers::sessions::Transcript;
use crate::checkers::sessions::script::{SESSIONS, Script, session_id};
use crate::invariant::Invariant;
use crate::runtime::SimRuntime;
use crate::workload::Api;

/// The time in which a reader must find the leader.
const READ_TIMEOUT_MS: u64 = 5_000;
/// The longest pauses between pages: of a live reader, and of one that misses whole attempts.
const PAUSES_MS_MAX: [u64; 2] = [10, 2_000];
/// A reader moves to another node after this many pages, or this long without one.
const PAGES_MAX: u32 = 8;
const IDLE_MAX: Duration = Duration::from_secs(1);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// The readers that follow whole sessions until the run ends.
pub(crate) struct Readers {
    is_drained: Arc<AtomicBool>,
    running: Vec<<SimRuntime as AsyncRuntime>::JoinHandle<()>>,
}

impl Readers {
    pub(super) fn start(api: &Api, rng: &mut Rng) -> Self {
        drop(SimRuntime::spawn(sample_states(api.clone(), rng.fork())));

        let mut readers = Self { is_drained: Arc::default(), running: Vec::new() };
        for pause_ms_max in PAUSES_MS_MAX {
            readers.add_to_each_session(api, rng, pause_ms_max);
        }
        for session in (0..SESSIONS).map(session_id) {
            let is_drained = Arc::clone(&readers.is_drained);
            let reader = stay_subscribed(api.clone(), rng.fork(), session, is_drained);
            readers.running.push(SimRuntime::spawn(reader));
        }
        readers
    }

    fn add_to_each_session(&mut self, api: &Api, rng: &mut Rng, pause_ms_max: u64) {
        for session in (0..SESSIONS).map(session_id) {
            let is_drained = Arc::clone(&self.is_drained);
            let reader = follow_session(api.clone(), rng.fork(), session, pause_ms_max, is_drained);
            self.running.push(SimRuntime::spawn(reader));
        }
    }

    /// Checks a settled cluster. Adds readers that start only now, and lets all of them catch up.
    pub(crate) async fn check_final(mut self, api: &Api, rng: &mut Rng) {
        api.world().check(|checkers| checkers.sessions.end());
        if api.world().has_violations() {
            return;
        }

        self.is_drained.store(true, Ordering::Relaxed);
        self.add_to_each_session(api, rng, 1);
        for reader in self.running {
            if SimRuntime::timeout(CATCH_UP_TIMEOUT, reader).await.is_err() {
                return api
                    .world()
                    .report(Invariant::Liveness, "a session's reader did not catch up");
            }
        }
    }
}

const fn query(stream: StreamId, after: u64) -> EventQuery {
    EventQuery { stream, turn: None, after, waits: false, consistency: Linearizable }
}

fn check_page(api: &Api, query: &mut EventQuery, transcript: &mut Transcript, page: &[TaskEvent]) {
    for event in page {
        api.world().annotate(|| format!("{query:?} gives {event:?}"));
        api.world().check(|checkers| checkers.sessions.read(transcript, event));
    }
    query.after = transcript.offset();
}

/// Adds a few pages to a transcript.
async fn follow(api: &Api, rng: &mut Rng, query: &mut EventQuery, transcript: &mut Transcript) {
    let Some(endpoint) = api.any(rng) else { return pause(rng, 400).await };

    let topic = Topic::Events(query.clone());
    let mut pages = endpoint.handle.subscribe(topic, READ_TIMEOUT_MS);
    for _page in 0..PAGES_MAX {
        match SimRuntime::timeout(IDLE_MAX, pages.next()).await {
            Ok(Some(Ok(Page::Events(page)))) => check_page(api, query, transcript, &page),
            Ok(Some(Err(error @ (RequestError::Compacted(_) | RequestError::NotFound(_))))) => {
                let message = format!("a subscription to {query:?} was refused: {error}");
                return api.world().report(Invariant::Events, message);
            }
            Ok(Some(_)) => return pause(rng, 400).await,
            Ok(None) | Err(_) => return,
        }
    }
}

/// Subscribes to a session for the whole run, and again only when the subscription fails. So this
/// reader never catches up if a subscription stalls without an error.
async fn stay_subscribed(api: Api, mut rng: Rng, session: SessionId, is_drained: Arc<AtomicBool>) {
    let mut transcript = Transcript::default();
    let mut live = EventQuery { waits: true, ..query(StreamId::Session(session.clone()), 0) };
    let mut open = None;
    loop {
        if open.is_none() {
            open = api.any(&mut rng).map(|endpoint| {
                (endpoint.handle.subscribe(Topic::Events(live.clone()), READ_TIMEOUT_MS), endpoint)
            });
        }
        let Some((pages, endpoint)) = &mut open else {
            pause(&mut rng, 400).await;
            continue;
        };

        match SimRuntime::timeout(IDLE_MAX, pages.next()).await {
            Ok(Some(Ok(Page::Events(page)))) => check_page(&api, &mut live, &mut transcript, &page),
            Err(_idle) if api.is_open(endpoint) => {
                if is_drained.load(Ordering::Relaxed) {
                    let rest = query(live.stream.clone(), live.after);
                    if matches!(read_once(&api, &mut rng, rest).await, Some(Ok(rest)) if rest.is_empty())
                    {
                        break;
                    }
                }
            }
            Ok(_) | Err(_) => {
                open = None;
                pause(&mut rng, 100).await;
            }
        }
    }
    api.world().check(|checkers| checkers.sessions.check_transcript(&session, &transcript));
}

/// Reads the first page of a subscription. Returns `None` if the node or its leader has failed.
async fn read_once(
    api: &Api,
    rng: &mut Rng,
    query: EventQuery,
) -> Option<Result<Vec<TaskEvent>, RequestError>> {
    let mut pages = api.any(rng)?.handle.subscribe(Topic::Events(query), READ_TIMEOUT_MS);
    match SimRuntime::timeout(Duration::from_millis(READ_TIMEOUT_MS), pages.next()).await.ok()?? {
        Ok(Page::Events(page)) => Some(Ok(page)),
        Err(error) if is_final(&error) => Some(Err(error)),
        Ok(_) | Err(_) => None,
    }
}

/// Adds the next page to a transcript, and returns its length.
async fn read_page(
    api: &Api,
    rng: &mut Rng,
    query: &mut EventQuery,
    transcript: &mut Transcript,
) -> Option<usize> {
    match read_once(api, rng, query.clone()).await {
        Some(Ok(page)) => {
            check_page(api, query, transcript, &page);
            return Some(page.len());
        }
        // Nothing expires within a run.
        Some(Err(error)) => {
            api.world().report(Invariant::Events, format!("{query:?} was refused: {error}"));
        }
        None => {}
    }

    pause(rng, 400).await;
    None
}

/// Follows one turn or plain task from its first event to its end.
pub(super) async fn follow_task(
    api: &Api,
    rng: &mut Rng,
    script: Script,
    task: TaskId,
) -> TaskState {
    let stream = script.session().map_or(StreamId::Task(task), StreamId::Session);
    let turn = script.session().map(|_session| task);
    let mut query = EventQuery { turn, waits: true, ..query(stream, 0) };
    let mut transcript = Transcript::default();

    loop {
        follow(api, rng, &mut query, &mut transcript).await;
        if let Some(state) = transcript.end_of(task) {
            api.world().count(|stats| transcript.count(stats));
            return state;
        }
        pause(rng, 50).await;
    }
}

async fn follow_session(
    api: Api,
    mut rng: Rng,
    session: SessionId,
    pause_ms_max: u64,
    is_drained: Arc<AtomicBool>,
) {
    let mut transcript = Transcript::default();
    let mut live = EventQuery { waits: true, ..query(StreamId::Session(session.clone()), 0) };
    while !is_drained.load(Ordering::Relaxed) {
        follow(&api, &mut rng, &mut live, &mut transcript).await;
        pause(&mut rng, pause_ms_max).await;
    }

    let mut rest = query(live.stream, live.after);
    while read_page(&api, &mut rng, &mut rest, &mut transcript).await != Some(0) {}
    api.world().check(|checkers| checkers.sessions.check_transcript(&session, &transcript));
    api.world().count(|stats| transcript.count(stats));

    while read_state(&api, &mut rng, &session).await.is_none() {}
}

async fn sample_states(api: Api, mut rng: Rng) {
    while !api.is_over() {
        let session = session_id(rng.below(SESSIONS));
        read_state(&api, &mut rng, &session).await;
    }
}

/// Reads the state, and a little later the events after its offset, as a reloaded page does.
async fn read_state(api: &Api, rng: &mut Rng, session: &SessionId) -> Option<()> {
    let mut since = 0;
    api.world().update(|checkers| since = checkers.sessions.history(session).version());
    let read = op::session_state(session.clone(), StateQuery::After(String::new()), Linearizable);
    // A session that does not exist yet has no state.
    let StatePage { values, offset, .. } = send(api, rng, read).await?.unwrap_or_default();

    pause(rng, 1_000).await;
    let later = read_once(api, rng, query(StreamId::Session(session.clone()), offset)).await?;
    api.world().check(|checkers| match later {
        Ok(later) => checkers.sessions.history(session).check_read(since, &values, &later),
        Err(error) => Invariant::Events.violated(format!("{session} refused its offset: {error}")),
    });
    Some(())
}
