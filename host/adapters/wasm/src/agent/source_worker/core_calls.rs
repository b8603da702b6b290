//! The host interface `quorate:worker/core`, through which a worker from source uses the core.

use std::sync::Arc;

use quorate_bridge::{Bridge, Settings};
use quorate_worker::{Functions, Worker};
use wasmtime::component::{ComponentType, Lift, Linker, Lower, Resource};
use wasmtime::{StoreContextMut, bail, format_err};
use wasmtime_wasi::p2::{DynPollable, Pollable, subscribe};

use super::process::Process;
use crate::agent::network::tcp_calls;
use crate::agent::node::env::Level;
use crate::agent::node::grants::CORE;
use crate::agent::store::state::{AgentState, Link};
use crate::agent::workflows::worker_core::{Clock, Hosted};
use crate::limits::CAPABILITIES_MAX;

/// The most handlers that admission allows need a fraction of this.
const SETTINGS_BYTES_MAX: usize = 256 << 10;
/// The libraries send 24 KiB of a cause, which escapes can make six times as long.
const CAUSE_BYTES_MAX: usize = 256 << 10;

/// The messages of one batch, which the node parses without a pause. That is enough to ask for every
/// entry of a journal at once. Values travel beside them.
const MESSAGES_BYTES_MAX: usize = 16 << 20;

type Store<'a> = StoreContextMut<'a, AgentState>;

#[derive(Clone, Copy, ComponentType, Lift)]
#[component(enum)]
#[repr(u8)]
#[expect(dead_code, reason = "the derived code makes the values from their numbers")]
enum GuestLevel {
    #[component(name = "debug")]
    Debug,
    #[component(name = "info")]
    Info,
    #[component(name = "warn")]
    Warn,
    #[component(name = "error")]
    Error,
}

impl From<GuestLevel> for Level {
    fn from(level: GuestLevel) -> Self {
        match level {
            GuestLevel::Debug => Self::Debug,
            GuestLevel::Info => Self::Info,
            GuestLevel::Warn => Self::Warn,
            GuestLevel::Error => Self::Error,
        }
    }
}

#[derive(ComponentType, Lower)]
#[component(record)]
struct Batch {
    messages: String,
    data: Vec<u8>,
}

/// Ready while the guest has something to do.
struct Subscription {
    process: Arc<Process>,
    takes_jobs: bool,
}

#[wasmtime_wasi::async_trait]
impl Pollable for Subscription {
    async fn ready(&mut self) {
        self.process.ready(self.takes_jobs).await;
    }
}

/// Defines the package `quorate:worker`.
pub(in crate::agent) fn link(linker: &mut Linker<AgentState>) -> wasmtime::Result<()> {
    tcp_calls::link(linker)?;

    let mut core = linker.instance(CORE)?;

    core.func_wrap("configure", |mut store: Store<'_>, (settings, isolated): (String, _)| {
        store.data_mut().configure_core(&settings, isolated)
    })?;
    core.func_wrap("send", |store: Store<'_>, (messages, data): (String, Vec<u8>)| {
        if messages.len() > MESSAGES_BYTES_MAX {
            bail!("the messages of a batch exceed the limit of {MESSAGES_BYTES_MAX} bytes");
        }

        let send = |bridge: &mut Bridge, now| bridge.on_batch(now, messages.as_bytes(), &data);
        // A trap shows only its innermost cause, so the error must not have one.
        store.data().process()?.core.with(send).map_err(|error| format_err!("{error}"))
    })?;
    core.func_wrap("receive", |mut store: Store<'_>, (takes_jobs,): (bool,)| {
        let state = store.data_mut();
        let process = Arc::clone(state.process()?);
        if takes_jobs {
            if !process.is_retired() && state.is_worn_out() {
                process.retire();
            }
            process.take_waiting();
        }
        state.scale_to(process.job_count());

        let news = process.core.with(Bridge::take_news);
        Ok((news.map(|news| Batch { messages: news.messages, data: news.data }),))
    })?;
    core.func_wrap("is-idle", |store: Store<'_>, (): ()| Ok((store.data().process()?.is_idle(),)))?;
    core.func_wrap("subscribe", |mut store: Store<'_>, (takes_jobs,): (bool,)| {
        Ok((store.data_mut().subscribe_to_core(takes_jobs)?,))
    })?;
    core.func_wrap("log", |store: Store<'_>, line: (GuestLevel, Option<String>, String)| {
        let (level, work, message) = line;
        let task = work.and_then(|id| id.parse().ok());

        store.data().console.lock().write_line(task, level.into(), &message);
        Ok(())
    })?;
    core.func_wrap("redact", |store: Store<'_>, (cause,): (String,)| {
        if cause.len() > CAUSE_BYTES_MAX {
            bail!("the cause exceeds the limit of {CAUSE_BYTES_MAX} bytes");
        }

        let redacted = store.data().redactor.cause(cause.as_bytes(), usize::MAX);
        Ok((redacted.map(|cause| String::from_utf8_lossy(&cause).into_owned()),))
    })
}

impl AgentState {
    fn configure_core(&mut self, settings: &str, isolated: Vec<String>) -> wasmtime::Result<()> {
        let version = match &self.link {
            Some(Link::Unconfigured(version)) => version.clone(),
            Some(Link::Ready(_)) => bail!("the guest has called `configure` twice"),
            None => bail!("`{CORE}` is only for a worker that is deployed from source"),
        };
        if isolated.len() > CAPABILITIES_MAX {
            bail!("more than {CAPABILITIES_MAX} capabilities are isolated");
        }
        if settings.len() + isolated.concat().len() > SETTINGS_BYTES_MAX {
            bail!("the settings exceed the limit of {SETTINGS_BYTES_MAX} bytes");
        }

        let settings: Settings = serde_json::from_str(settings)
            .map_err(|error| format_err!("invalid settings: {error}"))?;
        let mut functions = settings.functions();
        if let Functions::Named { version: declared, .. } = &mut functions {
            *declared = Some(version);
        }

        let clock = Clock::starting_at(self.env.now_ms());
        let worker = Worker::embedded(clock.now(), functions, self.rng.next_u64());
        let mut bridge = Bridge::new(clock.now(), worker);
        bridge.limit_memory(usize::try_from(self.limits.held_bytes_max).unwrap_or(usize::MAX));

        let core = Hosted::new(clock, bridge);
        let isolated = isolated.into_iter().collect();
        let process = Process::new(core, isolated, self.node(None), self.rng.next_u64());
        self.link = Some(Link::Ready(Arc::new(process)));
        Ok(())
    }

    fn subscribe_to_core(&mut self, takes_jobs: bool) -> wasmtime::Result<Resource<DynPollable>> {
        let subscription = Subscription { process: Arc::clone(self.process()?), takes_jobs };
        let table = self.wasi().view().table;

        // The pollable owns the subscription.
        let subscription = table.push(subscription)?;
        subscribe(table, subscription)
    }
}
