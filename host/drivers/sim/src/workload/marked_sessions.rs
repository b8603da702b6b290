//! Sessions that hold a marker, go idle, and are deleted or expire, while an operator compacts. They
//! share their packs with sessions that stay.

use std::time::Duration;

use bytes::Bytes;
use openraft_rt::AsyncRuntime as _;
use quorate_types::rng::Rng;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::service::{SessionRequest, StateQuery, op};
use quorate_types::session::{Effects, SessionId, SessionSettings};
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::task_event::NewEvent;
use quorate_types::task_info::LeasedTask;
use quorate_types::worker::{AttemptEnd, WorkerRequest};
use quorate_types::{
    Payload, Reply, Request, RequestError, Submission, TaskDefinition, TaskState, Timeouts,
};

use super::Api;
use super::lease_loop::{Worker, pause};
use crate::checkers::erasure::new_marker;
use crate::invariant::Invariant;
use crate::runtime::{SimRuntime, elapsed};

const CAPABILITY: &str = "marked-chat";
const KEY: &str = "last";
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

/// Stores and emits the input in upper case, so that only the session has the marker.
fn perform(api: Api, mut rng: Rng, grant: LeasedTask) {
    let Payload::Inline(input) = &grant.spec.input else { return };
    let marker = Bytes::from(input.to_ascii_uppercase());
    let effects = Effects {
        state: [(KEY.to_owned(), Some(Payload::Inline(marker.clone())))].into(),
        events: vec![NewEvent { seq: 1, data: marker, in_step: false }],
        ..Effects::default()
    };

    let mut end = AttemptEnd::new(grant.lease.task, grant.lease.token, Ok(Payload::default()));
    end.effects = Some(Box::new(effects));
    let finish = Request::Worker(WorkerRequest::Finish { namespace: None, attempts: vec![end] });
    drop(SimRuntime::spawn(async move { api.request_any(&mut rng, "marked turn", finish).await }));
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
            // Without a pause, the next turn races the pack that has this one's state.
            if self.rng.bernoulli(300_000) {
                pause(&mut self.rng, 2_000).await;
                self.check_state(&marker).await?;
            }
            markers.push(marker);
        }
        pause(&mut self.rng, 3_000).await;
        self.check_state(markers.last()?).await?;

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
        let spec = TaskDefinition {
            capabilities: vec![CAPABILITY.to_owned()],
            input: Payload::Inline(marker.to_ascii_lowercase().into()),
            timeouts: Timeouts { heartbeat_ms: Some(LEASE_TTL_MS), ..Timeouts::default() },
            ..TaskDefinition::default()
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

    async fn check_state(&mut self, marker: &str) -> Option<()> {
        let read = op::session_state(self.id.clone(), StateQuery::Key(KEY.into()), Linearizable);
        let Ok(Reply::SessionState(page)) = self.send(read.request).await? else { return None };

        let got = page.values.get(KEY);
        if got != Some(&Payload::Inline(marker.to_owned().into())) {
            let message = format!("session {} has {got:?}, but stored {marker}", self.id);
            self.api.world().report(Invariant::SessionState, message);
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
