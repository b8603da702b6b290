//! Subscriptions: the events and the output of tasks, pushed from a shard's leader to their readers.
//!
//! A subscription has an offset and a window. The reader's node opens it with an ordinary request,
//! which finds the leader, is screened, and waits for any read barrier. From then on, the leader
//! sends pages while the window allows, and nothing is sent while nothing happens.
//!
//! The kernel repairs no subscription. A new leader, a broken connection or a lost frame ends it
//! with an error, and its reader subscribes again from its offset.
//!
//! A call's reply has a window of the same kind, but passes through the call's router, which may
//! start another attempt. So it travels in that attempt's frames (`agents::external::calls::output`).

mod cold_pages;
mod links;
mod live_events;
mod live_output;
mod subscribers;
mod subscriptions;

use std::sync::Arc;
use std::time::Duration;

use quorate_ledger::{ColdRead, EventPage, EventPart, LoadedEvents, Views};
use quorate_types::service::{Page, StreamId, Topic};
use quorate_types::{EventKind, GroupId, NodeId, Reply, RequestError, Time};

use self::links::Links;
use self::live_events::LiveEventTable;
use self::live_output::LiveOutput;
use self::subscribers::{Recipient, Subscribers};
use self::subscriptions::Subscriptions;
use crate::context::Ctx;
use crate::frame::stream::{StreamFrame, StreamItem};
use crate::io::{SubscriptionId, Ticket};
use crate::message::{PendingId, ToRequests, ToStreams};

/// The pages that one step sends. The rest wait for the next step, so that many readers of long
/// transcripts do not keep the event loop from other work.
const STEP_BYTES_MAX: u64 = 1 << 20;

/// The data that exists only in the memory of a shard's leader.
#[derive(Debug, Default)]
struct Live {
    events: LiveEventTable,
    output: LiveOutput,
}

/// The result of looking for a topic's next page.
#[derive(Debug)]
enum Next {
    Page(Page),
    /// The page needs this part.
    OnDisk(EventPart),
    Nothing,
}

impl Live {
    /// The page that follows a topic's position. One of events has about `bytes_max` at most.
    fn page(
        &self,
        views: &Views,
        group: GroupId,
        topic: &Topic,
        bytes_max: usize,
        loaded: &[Arc<LoadedEvents>],
    ) -> Result<Next, RequestError> {
        let shard = views.group(group).ok_or_else(leader_changed)?;
        let page = match topic {
            Topic::Events(query) => {
                match shard.event_page(query, bytes_max, |task| self.events.get(task), loaded)? {
                    EventPage::Ready(events) => Some(Page::Events(events)),
                    EventPage::OnDisk(part) => return Ok(Next::OnDisk(part)),
                }
            }
            Topic::Output(task, position) => self.output.after(*task, *position),
            Topic::Signal { session, turn, name } => {
                (!shard.may_yet_await(session, *turn, name)).then_some(Page::Signal)
            }
            Topic::Queued { session, known } => {
                let turns = shard.queued_turns(session);
                let ids = turns.iter().map(|turn| &turn.task);
                let is_known = known.as_ref().is_some_and(|known| ids.eq(known));
                (!is_known).then_some(Page::Queued(turns))
            }
        };
        Ok(page.map_or(Next::Nothing, Next::Page))
    }
}

fn leader_changed() -> RequestError {
    RequestError::Unavailable("the leader changed".to_owned())
}

#[derive(Debug)]
pub(crate) struct Streams {
    /// The readers at this node.
    subscriptions: Subscriptions,
    /// The readers of the shards that this node leads, at any node.
    subscribers: Subscribers,
    live: Live,
    links: Links,
}

impl Streams {
    pub(crate) fn new(boot: u64) -> Self {
        Self {
            subscriptions: Subscriptions::new(boot),
            subscribers: Subscribers::default(),
            live: Live::default(),
            links: Links::default(),
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        if self.subscribers.has_ready() {
            return Some(Time::ZERO);
        }
        self.links.poll_timeout()
    }

    pub(crate) fn subscribe(
        &mut self,
        cx: &mut Ctx<'_>,
        id: SubscriptionId,
        topic: Topic,
        timeout: Duration,
    ) {
        self.subscriptions.open(cx, id, topic, timeout);
    }

    pub(crate) fn unsubscribe(&mut self, cx: &Ctx<'_>, id: SubscriptionId) {
        self.subscriptions.close(cx, &mut self.links, id);
    }

    pub(crate) fn on_read(&mut self, cx: &Ctx<'_>, id: SubscriptionId, total: u64) {
        self.subscriptions.on_read(cx, &mut self.links, id, total);
    }

    pub(crate) fn receive(&mut self, cx: &mut Ctx<'_>, message: ToStreams) {
        match message {
            ToStreams::Subscribe(id, (node, number), group, topic) => {
                self.add_subscriber(cx, id, Recipient { node, number }, group, *topic);
            }
            ToStreams::Subscribed(number, group, result) => {
                self.subscriptions.on_opened(cx, &mut self.links, number, group, result);
            }
            ToStreams::Publish(id, publication) => {
                let task = publication.task;
                self.live.events.publish(cx, id, *publication);
                self.subscribers.wake_events_of(cx, task);
            }
            ToStreams::Output(id, task, request) => {
                self.live.output.serve(cx, id, task, request);
                self.subscribers.wake(&StreamId::Task(task));
            }
        }
    }

    fn add_subscriber(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        recipient: Recipient,
        group: GroupId,
        topic: Topic,
    ) {
        // The leader can change during the request's read barrier.
        if !cx.state.leads(group) {
            return cx.post(ToRequests::NotLeader(id));
        }

        match self.subscribers.add(cx, recipient, group, topic) {
            Ok(()) => cx.reply(id, Reply::Done),
            Err(full) => cx.reject(id, full),
        }
    }

    pub(crate) fn on_frame(&mut self, cx: &mut Ctx<'_>, from: NodeId, frame: StreamFrame) {
        if !self.links.on_frame(from, &frame) {
            tracing::debug!(%from, "a frame was lost; ending the subscriptions with the peer");
            self.end_all_with(cx, from, "a frame between two nodes was lost");
        }

        for (number, item) in frame.items {
            let recipient = Recipient { node: from, number };
            match item {
                StreamItem::Page(page) => {
                    self.subscriptions.on_page(cx, &mut self.links, from, number, page);
                }
                StreamItem::Read(total) => self.subscribers.on_read(recipient, total),
                StreamItem::Cancel => self.subscribers.remove(recipient),
            }
        }
    }

    pub(crate) fn awaits_session(&self, ticket: Ticket) -> bool {
        self.subscribers.awaits(ticket)
    }

    pub(crate) fn on_session_read(
        &mut self,
        cx: &Ctx<'_>,
        ticket: Ticket,
        result: Result<ColdRead, RequestError>,
    ) {
        let result = result.map(|read| {
            read.into_events().unwrap_or_else(|| unreachable!("a subscriber reads only events"))
        });

        let failed = self.subscribers.on_loaded(cx.now.mono, ticket, result.as_ref().ok());
        if let Err(error) = result {
            failed.into_iter().for_each(|recipient| self.end_subscriber(recipient, error.clone()));
        }
    }

    pub(crate) fn on_peer_up(&mut self, now: Time, peer: NodeId) {
        self.links.on_peer_up(now, peer);
    }

    pub(crate) fn on_peer_gone(&mut self, cx: &mut Ctx<'_>, peer: NodeId) {
        self.end_all_with(cx, peer, "the connection to the leader has ended");
        self.links.on_peer_gone(peer);
    }

    /// Ends the subscriptions between this node and a peer, in both directions.
    fn end_all_with(&mut self, cx: &mut Ctx<'_>, peer: NodeId, reason: &str) {
        let error = RequestError::Unavailable(reason.to_owned());
        for recipient in self.subscribers.at_node(peer) {
            self.end_subscriber(recipient, error.clone());
        }

        for group in cx.config.layout.shards() {
            if cx.state.leader(group) == Some(peer) {
                self.subscriptions.fail_group(cx, &mut self.links, (group, peer), &error);
            }
        }
    }

    /// Ends what depended on a group's leader, which has been replaced or has begun another term.
    pub(crate) fn on_leader_gone(&mut self, cx: &mut Ctx<'_>, group: GroupId, leader: NodeId) {
        self.subscriptions.fail_group(cx, &mut self.links, (group, leader), &leader_changed());

        for recipient in self.subscribers.of_group(group) {
            self.end_subscriber(recipient, leader_changed());
        }
        if !cx.state.leads(group) {
            self.live.events.forget_group(cx, group);
            self.live.output.forget_group(cx, group);
        }
    }

    fn end_subscriber(&mut self, recipient: Recipient, error: RequestError) {
        self.subscribers.remove(recipient);
        self.push(recipient, Err(error));
    }

    fn push(&mut self, Recipient { node, number }: Recipient, page: Result<Page, RequestError>) {
        self.links.push(node, number, StreamItem::Page(page));
    }

    pub(crate) fn on_applied(&mut self, cx: &Ctx<'_>, group: GroupId, events: &[EventKind]) {
        if !cx.state.leads(group) {
            return;
        }

        for event in events {
            let EventKind::Task { task, .. } = event else { continue };
            self.live.events.forget_if_ended(cx, *task);
            self.live.output.on_task_event(cx, *task);
            self.subscribers.wake_events_of(cx, *task);
        }
        self.subscribers.on_applied(cx, group);
    }

    /// Sends the pages that are ready, in one frame per peer.
    pub(crate) fn flush(&mut self, cx: &mut Ctx<'_>) {
        let mut bytes = 0;
        while bytes < STEP_BYTES_MAX
            && let Some((recipient, page)) = self.subscribers.next_page(cx, &self.live)
        {
            bytes += page.as_ref().map_or(0, Page::size);
            self.push(recipient, page);
        }

        self.subscribers.start_loads(cx);
        self.live.output.drop_overflow();
        self.links.flush(cx);
    }
}
