//! Sessions that hold a marker, go idle, and are deleted or expire, while an operator compacts. They
//! share their packs with sessions that stay. Each also has a history of its markers, which is large
//! enough to stay on disk during a turn.

use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::AsyncRuntime as _;
use parking_lot::Mutex;
use quorate_ledger::SessionRead;
use quorate_types::rng::Rng;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::service::{SessionRequest, StateQuery, StateReader, op};
use quorate_types::session::{Effects, SessionId, SessionSettings};
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::task_event::NewEvent;
use quorate_types::view::LeaseGrant;
use quorate_types::worker::{AttemptEnd, WorkerRequest};
use quorate_types::{
    Payload, Reply, Request, RequestError, Submission, TaskSpec, TaskState, Timeouts, state_list,
};

use super::Api;
use super::lease_loop::{Worker, pause};
use crate::checkers::erasure::new_marker;
use crate::invariant::Invariant;
use crate::runtime::{SimRuntime, elapsed};

const CAPABILITY: &str = "marked-chat";
const KEY: &str = "last";
const HISTORY: &str = "history";
/// Each item is large enough for a part of its own.
const ITEM_BYTES: usize = 2_100;
const LEASE_TTL_MS: u64 = 3_000;
const IDLE_MS: u64 = 1_000;

pub(crate) fn start(api: &Api, rng: &mut Rng) {
    let worker = Worker { name: CAPABILITY, capability: CAPABILITY, slots: 4, perform };
    drop(SimRuntime::spawn(worker.run(api.clone(), rng.fork())));
    drop(SimRuntime::spawn(start_owners(api.clone(), rng.fork())));
}

async fn start_owners(api: Api, mut rng: Rng) {
    while !api.is_over() {
        let name = format!("marked-{}", rng.next_u64());
        let id = SessionId::new(NAMESPACE_DEFAULT, CAPABILITY, &name);
        drop(SimRuntime::spawn(Owner { api: api.clone(), rng: rng.fork(), id }.run()));
        pause(&mut rng, 1_500).await;
    }
}

fn item(marker: &str) -> String {
    format!("\"{marker:-<ITEM_BYTES$}\"")
}

fn history(markers: &[String]) -> Payload {
    let items = Vec::from_iter(markers.iter().map(|marker| item(marker)));
    Payload::Inline(state_list::join(items.iter().map(String::as_bytes)).into())
}

/// Whether the turn with this marker replaces the history, instead of appending to it.
fn starts_over(marker: &str) -> bool {
    marker < "E"
}

/// Reads a key as a client sees it. The outer `None` stands for an error.
async fn read_key(
    api: &Api,
    rng: &mut Rng,
    key: &str,
    last: Option<usize>,
    request: impl Fn(StateQuery) -> Request + Sync,
) -> Option<Option<Payload>> {
    let failure = || RequestError::Unavailable("no page".to_owned());
    let rng = Mutex::new(rng.fork());
    let page = |query| {
        let mut rng = rng.lock().fork();
        let request = request(query);
        async move {
            match api.request_any(&mut rng, "marked state", request).await {
                Some(Ok(Reply::SessionState(page))) => Ok(page),
                Some(_) | None => Err(failure()),
            }
        }
    };

    let reader = StateReader { page, blob: |_digest, _size| ready(Err(failure())) };
    let mut page = reader.read(&StateQuery::Key(key.to_owned()), last).await.ok()?;
    Some(page.values.remove(key))
}

fn perform(api: Api, rng: Rng, grant: LeaseGrant) {
    drop(SimRuntime::spawn(take_turn(api, rng, grant)));
}

/// Stores and emits the input in upper case, so that only the session has the marker.
async fn take_turn(api: Api, mut rng: Rng, grant: LeaseGrant) {
    let Payload::Inline(input) = &grant.spec.input else { return };
    let marker = String::from_utf8_lossy(input).to_ascii_uppercase();
    // A turn without a read ends soon enough to race the pack that has the previous one's state.
    if grant.state.is_none() && rng.bernoulli(700_000) {
        check_last_item(&api, &mut rng, &grant).await;
    }

    let data = Bytes::from(marker.clone());
    let mut effects = Effects {
        state: [(KEY.to_owned(), Some(Payload::Inline(data.clone())))].into(),
        events: vec![NewEvent { seq: 1, data, in_step: false }],
        ..Effects::default()
    };
    if starts_over(&marker) {
        effects.state.insert(HISTORY.to_owned(), Some(history(&[marker])));
    } else {
        effects.append.insert(HISTORY.to_owned(), history(&[marker]));
    }

    let mut end = AttemptEnd::new(grant.lease.task, grant.lease.token, Ok(Payload::default()));
    end.effects = Some(Box::new(effects));
    let finish = Request::Worker(WorkerRequest::Finish { namespace: None, attempts: vec![end] });
    api.request_any(&mut rng, "marked turn", finish).await;
}

/// Checks that a turn's history ends with the marker of the previous turn.
async fn check_last_item(api: &Api, rng: &mut Rng, grant: &LeaseGrant) -> Option<()> {
    let task = grant.lease.task;
    let token = grant.lease.token;
    let session = SessionId::of(&grant.spec)?;
    let request = |query| op::turn_state(task, token, query, Linearizable).request;
    let Payload::Inline(marker) = read_key(api, rng, KEY, None, request).await?? else {
        return None;
    };
    let last = read_key(api, rng, HISTORY, Some(1), request).await?;

    let read = SessionRead::State(session.clone(), StateQuery::Key(HISTORY.to_owned()));
    let is_on_disk = api.any(rng)?.handle.views().is_on_disk(&read);
    api.world().count(|stats| stats.cold_reads += u64::from(is_on_disk));

    let marker = String::from_utf8_lossy(&marker).into_owned();
    if last != Some(history(std::slice::from_ref(&marker))) {
        let message = format!("the history of session {session} does not end with {marker}");
        api.world().report(Invariant::SessionState, message);
    }
    Some(())
}

/// The client of one session. It gives up at the first error, because a write with an unknown
/// outcome may reach the log at any later time.
struct Owner {
    api: Api,
    rng: Rng,
    id: SessionId,
}

impl Owner {
    async fn run(mut self) -> Option<()> {
        let mut markers = Vec::new();
        for _turn in 0..=self.rng.below(4) {
            let marker = new_marker(&mut self.rng);
            self.take_turn(&marker).await?;
            markers.push(marker);
            // Without a pause, the next turn races the pack that has this one's state.
            if self.rng.bernoulli(300_000) {
                pause(&mut self.rng, 2_000).await;
                self.check_state(&markers).await?;
            }
        }
        pause(&mut self.rng, 3_000).await;
        self.check_state(&markers).await?;

        match self.rng.below(3) {
            0 => return Some(()),
            1 => self.expire().await?,
            _ => {
                let remove = SessionRequest::Remove { session: self.id.clone(), force: false };
                self.send(Request::Session(remove)).await?.ok()?;
            }
        }
        for marker in markers {
            self.api.world().update(|checkers| checkers.erasure.deleted(&marker, elapsed()));
        }
        Some(())
    }

    async fn take_turn(&mut self, marker: &str) -> Option<()> {
        let spec = TaskSpec {
            capabilities: vec![CAPABILITY.to_owned()],
            input: Payload::Inline(marker.to_ascii_lowercase().into()),
            timeouts: Timeouts { heartbeat_ms: Some(LEASE_TTL_MS), ..Timeouts::default() },
            ..TaskSpec::default()
        };
        let nonce = (self.rng.next_u64(), 0, 0);
        let turn = Submission::new(spec.in_session(self.id.name()), nonce);
        let Ok(Reply::Submitted(mut each)) = self.send(Request::Submit(vec![turn])).await? else {
            return None;
        };
        let turn = each.pop()?.ok()?.id;

        loop {
            pause(&mut self.rng, 20).await;
            let Ok(Reply::Task(task, _)) = self.send(Request::Task(turn, Linearizable)).await?
            else {
                return None;
            };
            if task.state.is_final() {
                // The report of an earlier attempt may still be on its way.
                return (task.state == TaskState::Completed && task.attempts == 1).then_some(());
            }
        }
    }

    async fn check_state(&mut self, markers: &[String]) -> Option<()> {
        let start = markers.iter().rposition(|marker| starts_over(marker)).unwrap_or(0);
        let last = Payload::Inline(markers.last()?.clone().into());

        for (key, expected) in [(KEY, last), (HISTORY, history(&markers[start..]))] {
            if self.api.is_over() {
                return None;
            }
            let request = |query| op::session_state(self.id.clone(), query, Linearizable).request;
            if read_key(&self.api, &mut self.rng, key, None, request).await? != Some(expected) {
                let message = format!("`{key}` of session {} differs from {markers:?}", self.id);
                self.api.world().report(Invariant::SessionState, message);
            }
        }
        Some(())
    }

    async fn expire(&mut self) -> Option<()> {
        let settings = SessionSettings::new(Some(IDLE_MS), None);
        let configure = SessionRequest::Configure(self.id.clone(), settings);
        self.send(Request::Session(configure)).await?.ok()?;

        loop {
            SimRuntime::sleep(Duration::from_millis(IDLE_MS)).await;
            let read = op::session(self.id.clone(), Linearizable).request;
            if let Err(RequestError::NotFound(_)) = self.send(read).await? {
                return Some(());
            }
        }
    }

    async fn send(&mut self, request: Request) -> Option<Result<Reply, RequestError>> {
        if self.api.is_over() {
            return None;
        }
        self.api.request_any(&mut self.rng, "marked session", request).await
    }
}
