//! The host interface `quorate:worker/core`, through which a worker from source uses the core.

mod job;

use std::sync::Arc;

use quorate_bridge::{Bridge, Settings};
use quorate_types::Time;
use quorate_worker::{Event, Functions, Worker};
use wasmtime::component::{ComponentType, Linker, Lower, Resource};
use wasmtime::{StoreContextMut, bail, format_err};
use wasmtime_wasi::p2::{DynPollable, Pollable, subscribe};

pub(super) use self::job::Job;
use super::grants::CORE;
use super::state::{AgentState, Link};
use super::worker_core::{Clock, Core, Hosted};

/// The most handlers that admission allows need a fraction of this.
const SETTINGS_BYTES_MAX: usize = 256 << 10;
/// The libraries send 24 KiB of a cause, which escapes can make six times as long.
const CAUSE_BYTES_MAX: usize = 256 << 10;

/// The messages of one batch, which the node parses without a pause. That is enough to ask for every
/// entry of a journal at once. Values travel beside them.
const MESSAGES_BYTES_MAX: usize = 16 << 20;

type Store<'a> = StoreContextMut<'a, AgentState>;

impl Core for Bridge {
    fn worker(&mut self) -> &mut Worker {
        self.worker()
    }

    fn poll_transfer(&mut self, now: Time) -> Option<Event> {
        self.poll_transfer(now)
    }

    fn poll_timeout(&self) -> Time {
        self.poll_timeout()
    }

    fn on_timeout(&mut self, now: Time) {
        self.on_timeout(now);
    }
}

#[derive(ComponentType, Lower)]
#[component(record)]
struct Batch {
    messages: String,
    data: Vec<u8>,
}

/// Ready while the core has news, or is idle.
struct Subscription(Arc<Hosted<Bridge>>);

#[wasmtime_wasi::async_trait]
impl Pollable for Subscription {
    async fn ready(&mut self) {
        let is_ready = |bridge: &mut Bridge, now| bridge.has_news(now) || is_idle(bridge, now);
        self.0.until(|bridge, now| is_ready(bridge, now).then_some(())).await;
    }
}

pub(super) fn link(linker: &mut Linker<AgentState>) -> wasmtime::Result<()> {
    let mut core = linker.instance(CORE)?;

    core.func_wrap("configure", |mut store: Store<'_>, (settings,): (String,)| {
        store.data_mut().configure_core(&settings)
    })?;
    core.func_wrap("send", |store: Store<'_>, (messages, data): (String, Vec<u8>)| {
        if messages.len() > MESSAGES_BYTES_MAX {
            bail!("the messages of a batch exceed the limit of {MESSAGES_BYTES_MAX} bytes");
        }

        let send = |bridge: &mut Bridge, now| bridge.on_batch(now, messages.as_bytes(), &data);
        // A trap shows only its innermost cause, so the error must not have one.
        store.data().bridge()?.with(send).map_err(|error| format_err!("{error}"))
    })?;
    core.func_wrap("receive", |store: Store<'_>, (): ()| {
        let news = store.data().bridge()?.with(Bridge::take_news);
        Ok((news.map(|news| Batch { messages: news.messages, data: news.data }),))
    })?;
    core.func_wrap("is-idle", |store: Store<'_>, (): ()| {
        Ok((store.data().bridge()?.with(is_idle),))
    })?;
    core.func_wrap("subscribe", |mut store: Store<'_>, (): ()| {
        Ok((store.data_mut().subscribe_to_core()?,))
    })?;
    core.func_wrap("redact", |store: Store<'_>, (cause,): (String,)| {
        if cause.len() > CAUSE_BYTES_MAX {
            bail!("the cause exceeds the limit of {CAUSE_BYTES_MAX} bytes");
        }

        let redacted = store.data().redactor.cause(cause.as_bytes(), usize::MAX);
        Ok((redacted.map(|cause| String::from_utf8_lossy(&cause).into_owned()),))
    })
}

fn is_idle(bridge: &mut Bridge, now: Time) -> bool {
    !bridge.has_news(now) && !bridge.worker().has_jobs()
}

impl AgentState {
    pub(super) fn bridge(&self) -> wasmtime::Result<&Arc<Hosted<Bridge>>> {
        match &self.link {
            Some(Link::Ready(bridge)) => Ok(bridge),
            Some(Link::Unconfigured(_)) | None => bail!("the guest has not called `configure`"),
        }
    }

    fn configure_core(&mut self, settings: &str) -> wasmtime::Result<()> {
        let version = match &self.link {
            Some(Link::Unconfigured(version)) => version.clone(),
            Some(Link::Ready(_)) => bail!("the guest has called `configure` twice"),
            None => bail!("`{CORE}` is only for a worker that is deployed from source"),
        };
        if settings.len() > SETTINGS_BYTES_MAX {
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

        self.link = Some(Link::Ready(Arc::new(Hosted::new(clock, bridge))));
        Ok(())
    }

    fn subscribe_to_core(&mut self) -> wasmtime::Result<Resource<DynPollable>> {
        let subscription = Subscription(Arc::clone(self.bridge()?));
        let table = self.wasi().view().table;

        // The pollable owns the subscription.
        let subscription = table.push(subscription)?;
        subscribe(table, subscription)
    }
}
