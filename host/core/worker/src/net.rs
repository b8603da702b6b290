//! Carries a worker's requests to the nodes, and their answers back.
//!
//! A channel is a native stream, or one POST behind a proxy that drops the upgrade. `routes` chooses
//! the nodes, `requests` decides what is sent again, and `batching` decides when.

mod batching;
mod channel;
mod fault;
mod requests;
mod routes;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_types::Time;
use quorate_types::deadlines::Deadlines;
use quorate_types::problem::ProblemKind;
use quorate_types::worker::Work;
use quorate_types::worker_stream::{NodeFrame, WorkAnswer};

use self::batching::Lane;
use self::channel::Channel;
pub use self::channel::ChannelId;
pub use self::fault::Fault;
use self::requests::Batch;
pub use self::requests::Ticket;
pub(crate) use self::requests::{RETRY_PAUSE, Requests, Retry};
use self::routes::{Route, Routes};
use crate::context::Shared;

/// The interval at which silent and unused channels are looked for. Counting ticks, rather than the
/// elapsed time, keeps a pause of this process from being blamed on a node.
const TICK: Duration = Duration::from_millis(500);
/// After this many ticks without a heartbeat, the worker looks for another node.
const SILENT_TICKS: u32 = 4;
/// After this many, it closes the stream. A node that was only slow may have sent calls on it.
const DEAD_TICKS: u32 = 20;

/// Something that the layer has to do on the network. `node` is an index into the worker's URLs.
#[derive(Debug)]
pub enum Transmit {
    /// Upgrade a connection to a worker's stream.
    Open {
        /// The name for the stream's bytes and its end.
        channel: ChannelId,
        /// The node.
        node: usize,
    },
    /// Write to an open stream, and then call `Worker::on_written`.
    Write(ChannelId, Bytes),
    /// Send a POST, whose response is the channel's bytes.
    Post {
        /// The name for the response's bytes and its end.
        channel: ChannelId,
        /// The node.
        node: usize,
        /// The frames.
        body: Bytes,
    },
    /// Close a stream, or abandon a POST.
    Close(ChannelId),
}

/// A request that has been sent.
struct Flight {
    ticket: Ticket,
    lane: Lane,
    channel: ChannelId,
    sent_at: Time,
}

pub(crate) struct Net {
    routes: Routes,
    channels: BTreeMap<ChannelId, Channel>,
    /// The requests that have no answer yet, by their number on the wire.
    flights: BTreeMap<u64, Flight>,
    timeouts: Deadlines<u64>,
    transmits: VecDeque<Transmit>,
    /// The latest number of a channel or of a frame.
    last_number: u64,
    tick_at: Time,
}

impl Net {
    pub(crate) fn new(now: Time, urls: Vec<String>, first: usize) -> Self {
        Self {
            routes: Routes::new(now, urls, first),
            channels: BTreeMap::new(),
            flights: BTreeMap::new(),
            timeouts: Deadlines::default(),
            transmits: VecDeque::new(),
            last_number: 0,
            tick_at: now + TICK,
        }
    }

    /// Names the route to the worker's node, which changes whenever the worker moves.
    pub(crate) fn home(&self) -> Option<ChannelId> {
        self.routes.home().map(|route| route.id)
    }

    /// The reason why no node will ever accept this worker.
    pub(crate) const fn fatal(&self) -> Option<&Fault> {
        self.routes.fatal()
    }

    pub(crate) fn poll_timeout(&self, requests: &Requests) -> Time {
        if !self.transmits.is_empty() {
            return Time::ZERO;
        }

        let sends = Lane::ALL.into_iter().filter_map(|lane| self.send_time(requests, lane));
        let timers = [self.timeouts.earliest(), self.routes.poll_timeout()];
        sends.chain(timers.into_iter().flatten()).fold(self.tick_at, Time::min)
    }

    pub(crate) fn poll_transmit(&mut self, now: Time, shared: &mut Shared) -> Option<Transmit> {
        if self.transmits.is_empty() {
            while let Some(dial) = self.routes.poll_dial(now, ChannelId(self.last_number + 1)) {
                self.open(dial, None);
            }
            self.send_queued(now, &mut shared.requests);
        }
        self.transmits.pop_front()
    }

    /// Opens a route's stream, or starts a POST along it for the frames of a lane.
    fn open(&mut self, route: Route, lane: Option<Lane>) -> ChannelId {
        self.last_number += 1;
        let channel = ChannelId(self.last_number);
        let node = route.node;

        self.channels.insert(channel, Channel::new(route, lane));
        self.transmits.push_back(if route.is_post {
            Transmit::Post { channel, node, body: Bytes::new() }
        } else {
            Transmit::Open { channel, node }
        });
        channel
    }

    /// The time at which a lane's queued requests leave, unless they wait for their route.
    fn send_time(&self, requests: &Requests, lane: Lane) -> Option<Time> {
        let queued_at = requests.queued_since(lane)?;
        let route = self.routes.for_lane(lane)?;

        let is_blocked = if route.is_post {
            let posts = self.channels.values().filter(|channel| channel.lane == Some(lane));
            self.channels.len() >= lane.posts_max() && posts.count() >= lane.posts_max()
        } else {
            self.channels.get(&route.id)?.is_writing
        };
        (!is_blocked).then(|| requests.batching.send_time(lane, queued_at, route.is_post))
    }

    /// Each stream gets one write, with its most urgent frames first.
    fn send_queued(&mut self, now: Time, requests: &mut Requests) {
        let mut writes: BTreeMap<ChannelId, BytesMut> = BTreeMap::new();
        let is_due = |lane: &Lane| self.send_time(requests, *lane).is_some_and(|at| at <= now);
        let due: Vec<_> = Lane::ALL.into_iter().filter(is_due).collect();

        for lane in due {
            let Some(route) = self.routes.for_lane(lane) else { continue };
            if !route.is_post {
                let out = writes.entry(route.id).or_default();
                self.put_frames(now, requests, lane, route.id, out);
                continue;
            }

            // The channel's number comes first, because the frames take the next ones.
            let channel = self.open(route, Some(lane));
            let mut out = BytesMut::new();
            self.put_frames(now, requests, lane, channel, &mut out);
            if let Some(Transmit::Post { body, .. }) = self.transmits.back_mut() {
                *body = out.freeze();
            }
        }

        for (id, out) in writes.into_iter().filter(|(_id, out)| !out.is_empty()) {
            self.channels.entry(id).and_modify(|channel| channel.is_writing = true);
            self.transmits.push_back(Transmit::Write(id, out.freeze()));
        }
    }

    fn put_frames(
        &mut self,
        now: Time,
        requests: &mut Requests,
        lane: Lane,
        id: ChannelId,
        out: &mut BytesMut,
    ) {
        let Some(channel) = self.channels.get_mut(&id) else { return };

        let mut batch = Batch { out, is_post: channel.route.is_post, is_closed: false };

        while let Some((ticket, time)) =
            requests.put_next(now, lane, self.last_number + 1, &mut batch)
        {
            self.last_number += 1;
            self.flights
                .insert(self.last_number, Flight { ticket, lane, channel: id, sent_at: now });
            self.timeouts.set(self.last_number, now + time);
            requests.batching.on_sent(lane);
            channel.flights += 1;
        }
    }

    pub(crate) fn on_written(&mut self, id: ChannelId) {
        self.channels.entry(id).and_modify(|channel| channel.is_writing = false);
    }

    /// Returns the work that these bytes bring.
    pub(crate) fn on_data(
        &mut self,
        now: Time,
        shared: &mut Shared,
        id: ChannelId,
        data: &[u8],
    ) -> Vec<Work> {
        let mut deliveries = Vec::new();
        self.channels.entry(id).and_modify(|channel| channel.push(data));

        while let Some(channel) = self.channels.get_mut(&id) {
            let route = channel.route;
            match channel.next_frame() {
                Ok(None) => break,
                Ok(Some(NodeFrame::Status(status))) => self.routes.on_status(now, route, &status),
                Ok(Some(NodeFrame::Answer(number, answer))) => {
                    // A node must not answer for another channel's request.
                    if self.flights.get(&number).is_some_and(|flight| flight.channel == id) {
                        self.land(now, shared, number, answer.map_err(Fault::Refused));
                    }
                }
                Ok(Some(NodeFrame::Work(work))) => deliveries.push(work),
                Ok(Some(NodeFrame::Part { .. })) => unreachable!("the channel joins parts"),
                Ok(Some(NodeFrame::Closed(problem))) => {
                    self.close(now, shared, id, &Fault::Lost(problem.detail))
                }
                Err(defect) => self.close(now, shared, id, &Fault::Lost(defect)),
            }
        }
        deliveries
    }

    /// Ends a flight.
    fn land(
        &mut self,
        now: Time,
        shared: &mut Shared,
        number: u64,
        answer: Result<WorkAnswer, Fault>,
    ) {
        let Some(flight) = self.flights.remove(&number) else { return };
        self.timeouts.cancel(number);

        if let Some(channel) = self.channels.get_mut(&flight.channel) {
            channel.flights -= 1;
            match &answer {
                Ok(_answer) if flight.lane.needs_quorum() => {
                    self.routes.on_served(now, channel.route)
                }
                Err(fault) if shows_outage(flight.lane, fault) => {
                    self.routes.on_outage(now, channel.route, flight.sent_at);
                }
                Ok(_) | Err(_) => {}
            }
        }

        shared.requests.batching.on_landed(now, flight.lane, &answer);
        shared.requests.on_answer(now, flight.ticket, answer);
    }

    fn close(&mut self, now: Time, shared: &mut Shared, id: ChannelId, fault: &Fault) {
        self.transmits.push_back(Transmit::Close(id));
        self.on_closed(now, shared, id, fault);
    }

    pub(crate) fn on_closed(
        &mut self,
        now: Time,
        shared: &mut Shared,
        id: ChannelId,
        fault: &Fault,
    ) {
        let Some(channel) = self.channels.remove(&id) else { return };
        let is_too_large = matches!(fault, Fault::TooLarge(_)) && channel.flights > 0;
        let has_failed =
            !channel.route.is_post || channel.flights > 0 || self.routes.is_dialling(id);

        if has_failed && !is_too_large && self.routes.on_failed(now, channel.route, fault) {
            shared.requests.warn(now, "cannot reach the cluster yet", fault);
        }
        if channel.flights == 0 {
            return;
        }

        // Whatever has refused the channel has not looked at its requests.
        let lost = if is_too_large { fault.clone() } else { Fault::Lost(fault.to_string()) };
        self.lose(now, shared, |flight| flight.channel == id, &lost);
    }

    fn lose(
        &mut self,
        now: Time,
        shared: &mut Shared,
        is_lost: impl Fn(&Flight) -> bool,
        fault: &Fault,
    ) {
        let lost = self.flights.iter().filter(|(_number, flight)| is_lost(flight));
        for number in lost.map(|(number, _flight)| *number).collect::<Vec<_>>() {
            self.land(now, shared, number, Err(fault.clone()));
        }
    }

    pub(crate) fn on_timeout(&mut self, now: Time, shared: &mut Shared) {
        while let Some(number) = self.timeouts.pop_expired(now) {
            self.land(
                now,
                shared,
                number,
                Err(Fault::Lost("the node did not answer in time".to_owned())),
            );
        }
        while let Some(dial) = self.routes.expired_dial(now) {
            self.close(
                now,
                shared,
                dial,
                &Fault::Lost("the node did not answer in time".to_owned()),
            );
        }
        if self.tick_at <= now {
            self.tick_at = now + TICK;
            self.sweep(now, shared);
        }
    }

    /// Closes the channels that are dead or no longer used.
    fn sweep(&mut self, now: Time, shared: &mut Shared) {
        let mut closing = Vec::new();
        let mut left = Vec::new();

        for (id, channel) in &mut self.channels {
            let is_route = !channel.route.is_post && self.routes.uses(*id);
            let is_unused = channel.flights == 0 && !is_route && !self.routes.is_dialling(*id);
            let was_unused = std::mem::replace(&mut channel.was_unused, is_unused);
            channel.silent_ticks += 1;

            if (is_unused && was_unused) || (is_route && channel.silent_ticks > DEAD_TICKS) {
                closing.push(*id);
            } else if is_route && channel.silent_ticks > SILENT_TICKS {
                self.routes.leave(now, channel.route);
            }

            let is_silent = !channel.route.is_post && channel.silent_ticks > SILENT_TICKS;
            left.extend((is_silent && !self.routes.uses(*id)).then_some(*id));
        }

        // The credits stay, in case the node has sent calls for them.
        let silent = Fault::Lost("the node is silent".to_owned());
        let is_lost =
            |flight: &Flight| flight.lane != Lane::Credits && left.contains(&flight.channel);
        self.lose(now, shared, is_lost, &silent);

        for id in closing {
            self.close(now, shared, id, &silent);
        }
    }

    pub(crate) fn close_all(&mut self) {
        let channels = std::mem::take(&mut self.channels).into_keys();
        self.transmits = channels.map(Transmit::Close).collect();
        self.routes.stop();
    }
}

/// Whether another node might have served the request.
fn shows_outage(lane: Lane, fault: &Fault) -> bool {
    match fault.kind() {
        Some(ProblemKind::Unavailable) | None => true,
        // A part of a reply times out while its reader is slow.
        Some(kind) => kind == ProblemKind::Timeout && !lane.is_live(),
    }
}
