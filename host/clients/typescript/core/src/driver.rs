//! Translates between the bridge's types and the numbers and bytes of the module's interface.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_bridge::{Batch, Bridge, Settings};
use quorate_types::Time;
use quorate_types::problem::Problem;
use quorate_worker::{ChannelId, Event, Fault, Ticket, Transmit, Worker};
use serde::Deserialize;

use crate::imports;

#[derive(Deserialize)]
struct Setup {
    settings: Settings,
    urls: Vec<String>,
    timeout_ms: u64,
    /// 32 random hexadecimal digits.
    unique: String,
}

/// A [`Fault`] in JSON.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum FaultBody {
    Refused(Box<Problem>),
    Lost(String),
    TooLarge(String),
    Unusable(String),
}

struct Transfer {
    ticket: Ticket,
    /// The blob's size, if this is an upload.
    upload_size: Option<u64>,
}

pub(crate) struct Driver {
    bridge: Bridge,
    /// The running transfers, by the number that JavaScript knows.
    transfers: BTreeMap<u64, Transfer>,
    last_transfer: u64,
}

impl Driver {
    pub(crate) fn new(now: Time, setup: &[u8]) -> Self {
        let Setup { settings, urls, timeout_ms, unique } = serde_json::from_slice(setup)
            .unwrap_or_else(|error| imports::fail(&format!("invalid settings: {error}")));
        let Ok(unique) = u128::from_str_radix(&unique, 16) else {
            imports::fail("invalid settings: `unique` is not hexadecimal")
        };

        let config = settings.into_config(urls, Duration::from_millis(timeout_ms), unique);
        let bridge = Bridge::new(now, Worker::new(now, config));
        Self { bridge, transfers: BTreeMap::new(), last_transfer: 0 }
    }

    pub(crate) fn worker(&mut self) -> &mut Worker {
        self.bridge.worker()
    }

    pub(crate) fn on_batch(&mut self, now: Time, messages: &[u8], data: &[u8]) {
        if let Err(error) = self.bridge.on_batch(now, messages, data) {
            imports::fail(&error.to_string());
        }
    }

    pub(crate) fn on_closed(&mut self, now: Time, channel: ChannelId, fault: &[u8]) {
        let fault = (!fault.is_empty()).then(|| decode_fault(fault));
        self.worker().on_closed(now, channel, fault);
    }

    pub(crate) fn on_fetched(&mut self, now: Time, transfer: u64, blob: Vec<u8>) {
        let Some(Transfer { ticket, .. }) = self.transfers.remove(&transfer) else { return };
        self.worker().on_fetched(now, ticket, Ok(blob.into()));
    }

    pub(crate) fn on_stored(&mut self, now: Time, transfer: u64, digest: &[u8]) {
        let Some(Transfer { ticket, upload_size }) = self.transfers.remove(&transfer) else {
            return;
        };

        let digest = String::from_utf8_lossy(digest).parse().ok();
        let garbled = || Fault::Lost("the answer to an upload has no valid digest".to_owned());
        self.worker().on_stored(now, ticket, digest.zip(upload_size).ok_or_else(garbled));
    }

    pub(crate) fn on_transfer_failed(&mut self, now: Time, transfer: u64, fault: &[u8]) {
        let Some(Transfer { ticket, upload_size }) = self.transfers.remove(&transfer) else {
            return;
        };

        let fault = decode_fault(fault);
        match upload_size {
            Some(_size) => self.worker().on_stored(now, ticket, Err(fault)),
            None => self.worker().on_fetched(now, ticket, Err(fault)),
        }
    }

    /// Returns the time of the next poll, unless the worker has exited.
    pub(crate) fn poll(&mut self, now: Time) -> Option<Time> {
        if self.bridge.poll_timeout() <= now {
            self.bridge.on_timeout(now);
        }

        while let Some(event) = self.bridge.poll_transfer(now) {
            self.transfer(event);
        }
        while let Some(transmit) = self.worker().poll_transmit(now) {
            send(transmit);
        }
        if let Some(Batch { messages, data }) = self.bridge.take_news(now) {
            imports::news(messages.as_ptr(), messages.len(), data.as_ptr(), data.len());
        }

        (!self.bridge.has_exited()).then(|| self.bridge.poll_timeout())
    }

    fn transfer(&mut self, event: Event) {
        match event {
            Event::Fetch(ticket, digest) => {
                let number = self.add(Transfer { ticket, upload_size: None });
                let digest = digest.to_string();
                imports::fetch(number, digest.as_ptr(), digest.len());
            }
            Event::Store(ticket, blob, busy_max) => {
                let number = self.add(Transfer { ticket, upload_size: Some(blob.len() as u64) });
                imports::store(number, blob.as_ptr(), blob.len(), busy_max.as_secs_f64() * 1e3);
            }
            Event::CancelTransfer(ticket) => {
                let cancelled = self.transfers.extract_if(.., |_number, it| it.ticket == ticket);
                cancelled.for_each(|(number, _transfer)| imports::cancel(number as f64));
            }
            other => unreachable!("the bridge has taken {other:?} for a transfer"),
        }
    }

    fn add(&mut self, transfer: Transfer) -> f64 {
        self.last_transfer += 1;
        self.transfers.insert(self.last_transfer, transfer);
        self.last_transfer as f64
    }
}

fn send(transmit: Transmit) {
    match transmit {
        Transmit::Open { channel, node } => imports::connect(channel.0 as f64, node),
        Transmit::Post { channel, node, body } => {
            imports::post(channel.0 as f64, node, body.as_ptr(), body.len());
        }
        Transmit::Write(channel, bytes) => {
            imports::send(channel.0 as f64, bytes.as_ptr(), bytes.len());
        }
        Transmit::Close(channel) => imports::disconnect(channel.0 as f64),
    }
}

/// The fault may hold whatever a proxy has passed off as a node's problem.
fn decode_fault(json: &[u8]) -> Fault {
    match serde_json::from_slice(json) {
        Ok(FaultBody::Refused(problem)) => Fault::Refused(problem),
        Ok(FaultBody::Lost(cause)) => Fault::Lost(cause),
        Ok(FaultBody::TooLarge(cause)) => Fault::TooLarge(cause),
        Ok(FaultBody::Unusable(cause)) => Fault::Unusable(cause),
        Err(_garbled) => {
            Fault::Lost(format!("unexpected response: {}", String::from_utf8_lossy(json)))
        }
    }
}
