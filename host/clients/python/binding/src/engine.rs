//! The bridge behind the lock that Python's threads share with the network's.

use std::any::Any;
use std::io::Write as _;
use std::net::TcpStream;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use quorate_bridge::{Batch, Bridge};
use quorate_client::Client;
use quorate_client::binding::{Engine, Network, Orders};
use quorate_types::Time;
use quorate_types::time::micros;
use quorate_worker::{Config, Event, Worker};
use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::warnings::Warnings;

/// Each is about a credential that was refused, so only a blocked loop lets them pile up. Any
/// further one is dropped.
const WARNINGS_MAX: usize = 64;

pub(crate) struct Shared {
    state: Mutex<State>,
    /// The wall clock at `started`.
    epoch: Time,
    started: Instant,
    has_work: Notify,
    waker: TcpStream,
}

struct State {
    /// A core that has failed is dropped, so that nothing of its broken state is written.
    bridge: Result<Bridge, String>,
    /// The time at which the network asks for orders by itself.
    network_due: Time,
    /// The transfers that Python's commands have caused.
    transfers: Vec<Event>,
    /// Whether a byte is in the socket. One at a time never fills its buffer.
    is_waking: bool,
    is_closed: bool,
    warnings: Vec<String>,
}

impl Shared {
    pub(crate) fn new(config: Config, waker: TcpStream) -> Self {
        let epoch = Time(micros(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()));
        let state = State {
            bridge: Ok(Bridge::new(epoch, Worker::new(epoch, config))),
            network_due: Time::ZERO,
            transfers: Vec::new(),
            is_waking: false,
            is_closed: false,
            warnings: Vec::new(),
        };

        Self {
            state: Mutex::new(state),
            epoch,
            started: Instant::now(),
            has_work: Notify::new(),
            waker,
        }
    }

    /// The network's thread. Returns whether TLS has failed.
    pub(crate) fn drive(self: Arc<Self>, runtime: Runtime, client: Client) -> bool {
        let logged = Arc::clone(&self);
        let _log = tracing::subscriber::set_default(Warnings(move |line| logged.warn(line)));

        let run = async {
            let mut network = Network::new(client, Arc::clone(&self));
            network.run(|| self.next_orders()).await;
            network.into_unusable().is_some_and(|error| error.is_tls())
        };
        let ended = catch_unwind(AssertUnwindSafe(|| runtime.block_on(run)));
        // The lookup of a name may hang.
        runtime.shutdown_background();

        ended.unwrap_or_else(|panic| {
            let mut state = self.lock();
            state.bridge = Err(describe(&*panic));
            self.wake(state);
            false
        })
    }

    pub(crate) fn send(&self, messages: &[u8], data: &[u8]) -> Result<(), String> {
        let taken = self.call(|bridge, now| bridge.on_batch(now, messages, data))?;
        taken.map_err(|error| error.to_string()).inspect_err(|failure| {
            self.lock().bridge = Err(failure.clone());
            self.has_work.notify_one();
        })
    }

    pub(crate) fn receive(&self) -> Result<Option<Batch>, String> {
        self.call(Bridge::take_news)
    }

    pub(crate) fn on_woken(&self) -> Vec<String> {
        let mut state = self.lock();
        state.is_waking = false;
        std::mem::take(&mut state.warnings)
    }

    pub(crate) fn close(&self) {
        self.lock().is_closed = true;
        self.has_work.notify_one();
    }

    /// Runs a request of Python's, and wakes the network if that has to do something earlier.
    fn call<T>(&self, request: impl FnOnce(&mut Bridge, Time) -> T) -> Result<T, String> {
        let mut state = self.lock();
        let mut transfers = std::mem::take(&mut state.transfers);
        let outcome = self.guarded(&mut state, |bridge, now| {
            let result = request(bridge, now);
            transfers.extend(std::iter::from_fn(|| bridge.poll_transfer(now)));
            let is_urgent = !transfers.is_empty() || bridge.has_exited();
            (result, if is_urgent { Time::ZERO } else { bridge.poll_timeout() })
        });
        state.transfers = transfers;

        let due = outcome.as_ref().map_or(Time::ZERO, |(_result, due)| *due);
        if due < state.network_due {
            state.network_due = due;
            drop(state);
            self.has_work.notify_one();
        }
        outcome.map(|(result, _due)| result)
    }

    fn next_orders(&self) -> ControlFlow<(), Orders> {
        let mut state = self.lock();
        if state.is_closed {
            return ControlFlow::Break(());
        }

        let mut transfers = std::mem::take(&mut state.transfers);
        let polled = self.guarded(&mut state, |bridge, now| {
            bridge.on_timeout(now);
            let transmits = std::iter::from_fn(|| bridge.worker().poll_transmit(now)).collect();
            transfers.extend(std::iter::from_fn(|| bridge.poll_transfer(now)));
            let has_news = bridge.has_news(now);
            (!bridge.has_exited()).then(|| (transmits, has_news, bridge.poll_timeout()))
        });
        let Ok(Some((transmits, has_news, due))) = polled else {
            self.wake(state);
            return ControlFlow::Break(());
        };

        state.network_due = due;
        if has_news {
            self.wake(state);
        }
        let wake_at = self.started + due.since(self.epoch);
        ControlFlow::Continue(Orders { transmits, transfers, wake_at })
    }

    /// The time is read under the lock, so that it never goes back.
    fn guarded<T>(
        &self,
        state: &mut State,
        change: impl FnOnce(&mut Bridge, Time) -> T,
    ) -> Result<T, String> {
        let bridge = state.bridge.as_mut().map_err(|failure| failure.clone())?;
        let now = self.epoch + self.started.elapsed();

        catch_unwind(AssertUnwindSafe(|| change(bridge, now))).map_err(|panic| {
            let failure = describe(&*panic);
            state.bridge = Err(failure.clone());
            failure
        })
    }

    fn warn(&self, line: String) {
        let mut state = self.lock();
        if state.warnings.len() < WARNINGS_MAX {
            state.warnings.push(line);
        }
        self.wake(state);
    }

    fn wake(&self, mut state: MutexGuard<'_, State>) {
        let was_waking = std::mem::replace(&mut state.is_waking, true);
        drop(state);

        if !was_waking {
            // Python closes its end only when it wants no more news.
            (&self.waker).write_all(b"!").ok();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Engine for Shared {
    fn input(&self, input: impl FnOnce(&mut Worker, Time)) {
        // `next_orders` reports a failure, and the news.
        self.guarded(&mut self.lock(), |bridge, now| input(bridge.worker(), now)).ok();
        self.has_work.notify_one();
    }

    fn has_work(&self) -> &Notify {
        &self.has_work
    }
}

fn describe(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let message = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
    format!("the worker's core has panicked, which is a bug in Quorate: {message}")
}
