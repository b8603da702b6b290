//! Executes a core's orders for the network: it owns the channels and the transfers of blobs.
//!
//! The Rust worker and the Python binding each give it their own [`Engine`].

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use quorate_types::Time;
use quorate_worker::{ChannelId, Event, Fault, Ticket, Transmit, Worker};
use tokio::sync::{Notify, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use super::channel::{self, Channel};
use crate::client::Client;
use crate::error::ClientError;

/// Answers that a blob is unavailable before the core hears of it. The first node may be cut off.
const OUTAGE_TRIES: u32 = 2;

/// A core behind a lock, which the network shares with the threads of the handlers.
pub trait Engine: Send + Sync + 'static {
    /// Gives the core an input.
    fn input(&self, input: impl FnOnce(&mut Worker, Time));

    /// Notified when the core has orders before the last [`Orders::wake_at`].
    fn has_work(&self) -> &Notify;
}

/// All that the network has to do now.
#[derive(Debug)]
pub struct Orders {
    /// The orders for channels.
    pub transmits: Vec<Transmit>,
    /// Only `Fetch`, `Store` and `CancelTransfer`.
    pub transfers: Vec<Event>,
    /// The time at which to ask for orders again.
    pub wake_at: Instant,
}

/// Dropping this closes the channels, and abandons the transfers.
pub struct Network<E> {
    client: Client,
    engine: Arc<E>,
    /// Dropping a sender closes its channel. The core has one write at a time for each.
    writers: BTreeMap<ChannelId, mpsc::UnboundedSender<Bytes>>,
    channels: FuturesUnordered<BoxFuture<'static, (ChannelId, Result<(), ClientError>)>>,
    transfers: JoinSet<Ticket>,
    transfer_handles: BTreeMap<Ticket, AbortHandle>,
    unusable: Option<ClientError>,
}

impl<E: Engine> Network<E> {
    /// The core's nodes must be those of `client`, in the same order.
    pub fn new(client: Client, engine: Arc<E>) -> Self {
        // The blobs of many workers should not all pass through the first node.
        client.prefer_random_node();

        Self {
            client,
            engine,
            writers: BTreeMap::new(),
            channels: FuturesUnordered::new(),
            transfers: JoinSet::new(),
            transfer_handles: BTreeMap::new(),
            unusable: None,
        }
    }

    /// Executes the orders of `next` until that breaks.
    pub async fn run<T>(&mut self, mut next: impl FnMut() -> ControlFlow<T, Orders>) -> T {
        let engine = Arc::clone(&self.engine);
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));

        loop {
            // After a pause of this process, what has arrived meanwhile must come before any timeout.
            while let Some(Some((channel, ended))) = self.channels.next().now_or_never() {
                self.on_closed(channel, ended);
            }

            let orders = match next() {
                ControlFlow::Continue(orders) => orders,
                ControlFlow::Break(end) => return end,
            };
            orders.transmits.into_iter().for_each(|transmit| self.transmit(transmit));
            orders.transfers.into_iter().for_each(|transfer| self.transfer(transfer));
            if timer.deadline() != orders.wake_at {
                timer.as_mut().reset(orders.wake_at);
            }

            tokio::select! {
                biased;
                Some((channel, ended)) = self.channels.next() => self.on_closed(channel, ended),
                () = engine.has_work().notified() => {}
                Some(ended) = self.transfers.join_next() => {
                    ended.ok().and_then(|ticket| self.transfer_handles.remove(&ticket));
                }
                () = &mut timer => {}
            }
        }
    }

    /// The latest error of a channel that no retry can repair.
    pub fn into_unusable(self) -> Option<ClientError> {
        self.unusable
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
            Channel { client: self.client.clone(), engine: Arc::clone(&self.engine), id, node };

        self.writers.insert(id, writer);
        self.channels.push(channel.run(post, writes).map(move |ended| (id, ended)).boxed());
    }

    fn on_closed(&mut self, channel: ChannelId, ended: Result<(), ClientError>) {
        self.writers.remove(&channel);
        let fault = ended.as_ref().err().map(channel::fault_of);
        if matches!(fault, Some(Fault::Unusable(_))) {
            self.unusable = ended.err();
        }
        self.engine.input(|worker, now| worker.on_closed(now, channel, fault));
    }

    fn transfer(&mut self, transfer: Event) {
        let client = self.client.clone();
        let engine = Arc::clone(&self.engine);

        match transfer {
            Event::Fetch(ticket, digest) => self.spawn(ticket, async move {
                let fetched = client.download(digest, OUTAGE_TRIES).await;
                let fetched = fetched.map_err(|error| channel::fault_of(&error));
                engine.input(|worker, now| worker.on_fetched(now, ticket, fetched));
            }),
            Event::Store(ticket, data, busy_max) => self.spawn(ticket, async move {
                let stored = client.upload(data, None, None, busy_max).await;
                let stored = stored
                    .map(|blob| (blob.sha256, blob.size))
                    .map_err(|error| channel::fault_of(&error));
                engine.input(|worker, now| worker.on_stored(now, ticket, stored));
            }),
            Event::CancelTransfer(ticket) => {
                self.transfer_handles.remove(&ticket).iter().for_each(AbortHandle::abort)
            }
            Event::Start(_)
            | Event::Stop(_)
            | Event::Wake(..)
            | Event::Probe(_)
            | Event::Changed(_)
            | Event::Log(_)
            | Event::Registered(_)
            | Event::Checked(..)
            | Event::Exited(_) => unreachable!("the engine keeps every event but a transfer"),
        }
    }

    fn spawn(&mut self, ticket: Ticket, transfer: impl Future<Output = ()> + Send + 'static) {
        let handle = self.transfers.spawn(transfer.map(move |()| ticket));
        self.transfer_handles.insert(ticket, handle);
    }
}
