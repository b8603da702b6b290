//! Executes the core's orders: it owns the channels and the transfers, and starts the functions.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, Stream, StreamExt as _};
use quorate_types::http::Registered;
use quorate_worker::{
    ChannelId, Config, Event, Fault, Functions, JobId, Mismatch, Service, Start, Ticket, Transmit,
};
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};

use super::channel::{self, Channel};
use super::core::{Core, Order, Port};
use crate::client::Client;
use crate::error::ClientError;

/// Answers that a blob is unavailable before the core hears of it. The first node may be cut off.
const OUTAGE_TRIES: u32 = 2;
/// The limits of the time that a node gets for a request.
const TRY_TIMEOUT: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// Runs a job's function in the background, within [`Port::run`].
pub(crate) type Starter = Box<dyn Fn(Start, Port) + Send + Sync>;
pub(super) type Verdict = (JobId, Result<(), Mismatch>);

/// A core with its driver, which stops when this is dropped.
pub(crate) struct Running {
    pub(crate) core: Arc<Core>,
    /// The latest registration.
    pub(crate) registered: watch::Receiver<Option<Registered>>,
    /// The checks that the caller has started bound their number.
    pub(super) verdicts: mpsc::UnboundedReceiver<Verdict>,
    pub(super) driver: JoinSet<Result<(), ClientError>>,
}

impl Running {
    pub(crate) fn start(
        client: Client,
        functions: Functions,
        service: Option<Service>,
        starter: Starter,
    ) -> Self {
        // The blobs of many workers should not all pass through the first node.
        client.prefer_random_node();

        let core = Core::new(Config {
            urls: client.nodes().iter().map(ToString::to_string).collect(),
            functions,
            service,
            // Another node gets the other half.
            timeout: (client.0.timeout / 2).clamp(TRY_TIMEOUT.0, TRY_TIMEOUT.1),
            unique: client.new_trace_id().0,
        });
        let (on_registered, registered) = watch::channel(None);
        let (on_verdict, verdicts) = mpsc::unbounded_channel();

        let driver = Driver {
            client,
            core: Arc::clone(&core),
            starter,
            writers: BTreeMap::new(),
            channels: FuturesUnordered::new(),
            transfers: JoinSet::new(),
            transfer_handles: BTreeMap::new(),
            unusable: None,
            on_registered,
            on_verdict,
        };
        // On a thread of the runtime, the driver needs no wake-up from the one that polls the sockets.
        Self { core, registered, verdicts, driver: JoinSet::from_iter([driver.run()]) }
    }

    /// Drains at the first of `stops`, and leaves at the second.
    pub(crate) async fn serve(mut self, stops: impl Stream<Item = ()>) -> Result<(), ClientError> {
        let mut stops = pin!(stops);
        loop {
            tokio::select! {
                outcome = exited(&mut self.driver) => return outcome,
                Some(()) = stops.next() => self.core.with(|worker, _now| worker.stop()),
            }
        }
    }
}

pub(super) async fn exited(
    driver: &mut JoinSet<Result<(), ClientError>>,
) -> Result<(), ClientError> {
    match driver.join_next().await {
        Some(Ok(outcome)) => outcome,
        Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down.
        Some(Err(_)) | None => Ok(()),
    }
}

struct Driver {
    client: Client,
    core: Arc<Core>,
    starter: Starter,
    /// Dropping a sender closes its channel. The core has one write at a time for each.
    writers: BTreeMap<ChannelId, mpsc::UnboundedSender<Bytes>>,
    channels: FuturesUnordered<BoxFuture<'static, (ChannelId, Result<(), ClientError>)>>,
    transfers: JoinSet<Ticket>,
    transfer_handles: BTreeMap<Ticket, AbortHandle>,
    /// The latest error of a channel that no retry can repair.
    unusable: Option<ClientError>,
    on_registered: watch::Sender<Option<Registered>>,
    on_verdict: mpsc::UnboundedSender<Verdict>,
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.core.stop_functions();
    }
}

impl Driver {
    async fn run(mut self) -> Result<(), ClientError> {
        let core = Arc::clone(&self.core);
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));

        loop {
            // After a pause of this process, what has arrived meanwhile must come before any timeout.
            while let Some(Some((channel, ended))) = self.channels.next().now_or_never() {
                self.on_closed(channel, ended);
            }

            let (orders, transmits, wake_at) = core.take_orders();
            transmits.into_iter().for_each(|transmit| self.transmit(transmit));
            if let Some(exit) = orders.into_iter().find_map(|order| self.execute(order)) {
                return exit;
            }
            if timer.deadline() != wake_at {
                timer.as_mut().reset(wake_at);
            }

            tokio::select! {
                biased;
                Some((channel, ended)) = self.channels.next() => self.on_closed(channel, ended),
                () = core.has_work.notified() => {}
                Some(ended) = self.transfers.join_next() => {
                    ended.ok().and_then(|ticket| self.transfer_handles.remove(&ticket));
                }
                () = &mut timer => {}
            }
        }
    }

    fn transmit(&mut self, transmit: Transmit) {
        match transmit {
            Transmit::Open { channel, node } => self.open(channel, node, None),
            Transmit::Post { channel, node, body } => self.open(channel, node, Some(body)),
            Transmit::Write(channel, bytes) => {
                // The core is about to learn that a channel which takes no bytes has ended.
                self.writers.get(&channel).map(|writer| writer.send(bytes));
            }
            Transmit::Close(channel) => drop(self.writers.remove(&channel)),
        }
    }

    fn open(&mut self, id: ChannelId, node: usize, post: Option<Bytes>) {
        let (writer, writes) = mpsc::unbounded_channel();
        let channel =
            Channel { client: self.client.clone(), core: Arc::clone(&self.core), id, node };

        self.writers.insert(id, writer);
        self.channels.push(channel.run(post, writes).map(move |ended| (id, ended)).boxed());
    }

    fn on_closed(&mut self, channel: ChannelId, ended: Result<(), ClientError>) {
        self.writers.remove(&channel);
        let fault = ended.as_ref().err().map(channel::fault_of);
        if matches!(fault, Some(Fault::Unusable(_))) {
            self.unusable = ended.err();
        }
        self.core.with(|worker, now| worker.on_closed(now, channel, fault));
    }

    /// Returns the worker's outcome once it has exited.
    fn execute(&mut self, order: Order) -> Option<Result<(), ClientError>> {
        let event = match order {
            Order::Start(start, signals) => {
                let port = Port::new(Arc::clone(&self.core), start.job, signals);
                (self.starter)(start, port);
                return None;
            }
            Order::Other(event) => event,
        };

        let client = self.client.clone();
        let core = Arc::clone(&self.core);
        match event {
            Event::Fetch(ticket, digest) => self.transfer(ticket, async move {
                let fetched = client.download(digest, OUTAGE_TRIES).await;
                let fetched = fetched.map_err(|error| channel::fault_of(&error));
                core.with(|worker, now| worker.on_fetched(now, ticket, fetched));
            }),
            Event::Store(ticket, data, busy_max) => self.transfer(ticket, async move {
                let stored = client.upload(data, None, None, busy_max).await;
                let stored = stored
                    .map(|blob| (blob.sha256, blob.size))
                    .map_err(|error| channel::fault_of(&error));
                core.with(|worker, now| worker.on_stored(now, ticket, stored));
            }),
            Event::CancelTransfer(ticket) => {
                self.transfer_handles.remove(&ticket).iter().for_each(AbortHandle::abort)
            }
            Event::Log(line) => crate::log::write(line),
            Event::Registered(agent) => drop(self.on_registered.send_replace(Some(agent))),
            Event::Checked(job, verdict) => drop(self.on_verdict.send((job, verdict))),
            Event::Exited(outcome) => return Some(outcome.map_err(|fault| self.error_of(fault))),
            Event::Start(_)
            | Event::Stop(_)
            | Event::Wake(..)
            | Event::Probe(_)
            | Event::Changed(_) => {
                unreachable!("the core's lock covers the news for functions")
            }
        }
        None
    }

    fn transfer(&mut self, ticket: Ticket, transfer: impl Future<Output = ()> + Send + 'static) {
        let handle = self.transfers.spawn(transfer.map(move |()| ticket));
        self.transfer_handles.insert(ticket, handle);
    }

    fn error_of(&mut self, fault: Fault) -> ClientError {
        if let Fault::Refused(problem) = fault {
            return ClientError::Refused(problem);
        }
        self.unusable.take().unwrap_or_else(|| ClientError::Setup(fault.to_string().into()))
    }
}
