//! The items for sessions and the events of tasks.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::future::Ready;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{
    Client, ClientError, Emitter, EventJson, Job, JobError, Session, SessionState, TaskEventStream,
    Worker,
};
use quorate_types::http::{EventInput, Exchange, ResultEffects};
use quorate_types::query::Consistency;
use quorate_types::queue::Listing;
use quorate_types::session::{
    SessionId, SessionPage, SessionSettings, SessionView, StateChanges, StatePage, TurnView,
};
use quorate_types::task_event::{TaskEvent, TaskEventKind};
use quorate_types::view::Submitted;
use quorate_types::{Payload, RequestError, TaskId, TaskSpec, TaskState, Time, Token};

use crate::Serde;

aliases! {
    StateChanges = BTreeMap<String, Option<Payload>>;
}

traits! {
    [Debug + Send] TaskEventStream;
    [Clone + Debug + Send + Sync] Emitter, Session;
    [Copy + Debug + Send + Sync] SessionState<'static>;
    [Clone + Debug + Display + Ord + Serde + Send + Sync] SessionId;
    [Clone + Debug + Eq + Serde + Send + Sync] EventInput, ResultEffects, TaskEvent, TurnView;
    [Clone + Debug + Default + Eq + Serde + Send + Sync] SessionPage, SessionView, StatePage;
    [Copy + Debug + Default + Eq + Serde + Send + Sync] SessionSettings;
    [Copy + Debug + Display + Eq + Serde + Send + Sync] TaskEventKind;
}

fields! {
    EventInput { seq: u32, data: Payload, in_step: bool }
    Exchange { effects: Vec<ResultEffects> }
    ResultEffects { task: TaskId, token: Token, state: StateChanges, events: Vec<EventInput> }
    SessionPage { sessions: Vec<SessionView>, cursor: Option<String>, stale: bool }
    SessionSettings { idle_ms: Option<u64>, events_ms: Option<u64> }
    SessionView {
        namespace: String, capability: String, name: String, created: Time, active: Time,
        idle_ms: Option<u64>, events_ms: u64, state_keys: u32, state_bytes: u64, ended_turns: u64,
        open_turns: u64, current: Option<TaskId>, offset: u64, awaits: Vec<String>,
        turns: Vec<TurnView>
    }
    StatePage { values: BTreeMap<String, Payload>, cursor: Option<String>, offset: u64 }
    TaskEvent {
        offset: u64, kind: TaskEventKind, task: Option<TaskId>, data: Option<Payload>,
        dropped: Vec<[u64; 2]>, state: Option<TaskState>, error: Option<String>
    }
    TurnView { task: TaskId, state: TaskState, at: Time, error: Option<String> }
}

variants! {
    TaskEventKind { Data {}, Drop {}, End {}, Unknown {} }
}

functions! {
    fn Client::session(&Client, &str, &str) -> Session;
    fn Emitter::emit(&Emitter, &str) -> Result<(), JobError>;
    fn Job::emit(&Job, &str) -> Result<(), JobError>;
    fn Job::emitter(&Job) -> Result<Emitter, JobError>;
    fn Job::session(&Job) -> Option<&str>;
    fn Job::state(&Job) -> SessionState<'_>;
    fn Session::in_namespace(Session, &str) -> Session;
    fn Session::with_settings(Session, SessionSettings) -> Session;
    fn SessionId::as_str(&SessionId) -> &str;
    fn SessionId::capability(&SessionId) -> &str;
    fn SessionId::check(&SessionId) -> Result<(), RequestError>;
    fn SessionId::name(&SessionId) -> &str;
    fn SessionId::namespace(&SessionId) -> &str;
    fn SessionId::new(&str, &str, &str) -> SessionId;
    fn SessionId::not_found(&SessionId) -> RequestError;
    fn SessionState::delete(SessionState<'_>, &str) -> Result<(), JobError>;
    fn SessionState::set(SessionState<'_>, &str, &str) -> Result<(), JobError>;
    fn TaskEvent::bytes(&TaskEvent) -> &[u8];
    fn TaskEvent::dropping(u64, Vec<[u64; 2]>) -> TaskEvent;
    fn TaskEvent::drops(&TaskEvent, u64) -> bool;
    fn TaskEvent::emitted(u64, TaskId, Bytes) -> TaskEvent;
    fn TaskEvent::ended(u64, TaskId, TaskState, Option<String>) -> TaskEvent;
    fn Worker::session(Worker, &str, fn(Job, String) -> Ready<Result<u8, JobError>>) -> Worker;
}

functions! {
    const fn EventInput::new(u32, Bytes, bool) -> EventInput;
    const fn ResultEffects::new(TaskId, Token, StateChanges, Vec<EventInput>) -> ResultEffects;
    const fn Session::id(&Session) -> &SessionId;
    const fn SessionSettings::is_empty(&SessionSettings) -> bool;
    const fn SessionSettings::new(Option<u64>, Option<u64>) -> SessionSettings;
    const fn TaskEventKind::name(TaskEventKind) -> &'static str;
    const fn TurnView::new(TaskId, TaskState, Time, Option<String>) -> TurnView;
}

functions! {
    async fn Client::sessions(&Client, &Listing, Option<&str>, Consistency)
        -> Result<SessionPage, ClientError>;
    async fn Client::task_events(&Client, TaskId, u64, bool)
        -> Result<TaskEventStream, ClientError>;
    async fn Job::send(&Job, &str, &str, &str, &str) -> Result<(), JobError>;
    async fn Job::send_after(&Job, &str, &str, &str, &str, Duration) -> Result<(), JobError>;
    async fn Job::send_spec(&Job, &str, &str, &str, TaskSpec, Duration) -> Result<(), JobError>;
    async fn Session::all_state(&Session) -> Result<BTreeMap<String, Bytes>, ClientError>;
    async fn Session::configure(&Session, SessionSettings) -> Result<(), ClientError>;
    async fn Session::delete(&Session, bool) -> Result<(), ClientError>;
    async fn Session::events(&Session, u64, bool) -> Result<TaskEventStream, ClientError>;
    async fn Session::info(&Session, Consistency) -> Result<SessionView, ClientError>;
    async fn Session::send(&Session, &str) -> Result<Submitted, ClientError>;
    async fn Session::signal(&Session, &str, Bytes, Option<TaskId>) -> Result<TaskId, ClientError>;
    async fn Session::state(&Session, &str) -> Result<Option<u8>, ClientError>;
    async fn Session::state_page(&Session, Option<&str>, Consistency)
        -> Result<StatePage, ClientError>;
    async fn Session::submit(&Session, TaskSpec) -> Result<Submitted, ClientError>;
    async fn Session::submit_after(&Session, TaskSpec, bool, Duration)
        -> Result<Submitted, ClientError>;
    async fn SessionState::get(SessionState<'_>, &str) -> Result<Option<u8>, JobError>;
    async fn SessionState::keys(SessionState<'_>) -> Result<Vec<String>, JobError>;
    async fn SessionState::save(SessionState<'_>) -> Result<(), JobError>;
    async fn TaskEventStream::next(&mut TaskEventStream) -> Option<Result<TaskEvent, ClientError>>;
}

const _: fn(&TaskEvent) -> Result<u8, serde_json::Error> = EventJson::json;
