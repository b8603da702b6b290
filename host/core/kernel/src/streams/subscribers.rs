//! The readers that follow the shards that this node leads. A change visits only the readers of its
//! own stream.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_ledger::{EventPart, Ledger, LoadedEvents};
use quorate_types::service::{Page, SUBSCRIPTION_WINDOW_BYTES, StreamId, Topic};
use quorate_types::window::Window;
use quorate_types::{GroupId, NodeId, RequestError, TaskId, Time};

use super::cold_pages::{ColdPages, Source};
use super::{Live, Next};
use crate::context::Ctx;
use crate::io::Ticket;

/// Four nodes' worth of API streams. Further readers are refused as busy.
const SUBSCRIBERS_MAX: usize = 65_536;
/// A quarter of the window, so that the next pages are on their way while the reader takes one.
const PAGE_BYTES: usize = 32 << 10;

/// A reader's node, with the number that the subscription has there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Recipient {
    pub(super) node: NodeId,
    pub(super) number: u64,
}

#[derive(Debug)]
struct Subscriber {
    group: GroupId,
    /// Has the position after the last page that was sent.
    topic: Topic,
    window: Window<SUBSCRIPTION_WINDOW_BYTES>,
    /// Whether the subscriber is in the queue of those that may have a page.
    is_ready: bool,
    /// The events on disk that the subscriber waits for.
    awaited: Option<Source>,
    /// The loaded events that the next page needs.
    loaded: Vec<Arc<LoadedEvents>>,
}

impl Subscriber {
    fn next_page(
        &self,
        cx: &Ctx<'_>,
        recipient: Recipient,
        live: &Live,
    ) -> Result<Next, RequestError> {
        self.check_restriction(cx, recipient.node)?;

        let next = live.page(cx.view, self.group, &self.topic, PAGE_BYTES, &self.loaded)?;
        let Next::Page(page) = &next else { return Ok(next) };
        let is_empty = matches!(page, Page::Events(events) if events.is_empty());
        let is_opening = self.window.sent() == 0;
        let is_wanted = !is_empty || is_opening || self.topic.ends_with(page);
        Ok(if is_wanted { next } else { Next::Nothing })
    }

    /// A node can lose a namespace while its subscriptions are open.
    fn check_restriction(&self, cx: &Ctx<'_>, node: NodeId) -> Result<(), RequestError> {
        let Some(restriction) = cx.restriction(node) else { return Ok(()) };
        let stream = self.topic.stream();
        let namespace = match &stream {
            StreamId::Session(session) => Some(session.namespace()),
            StreamId::Task(task) => cx.view.namespace_of(*task),
        };

        let verdict = namespace.map_or(Ok(()), |it| restriction.permits_namespace(it));
        verdict.map_err(|reason| cx.view.system().denial(node, restriction, &reason))
    }
}

#[derive(Debug, Default)]
pub(super) struct Subscribers {
    table: BTreeMap<Recipient, Subscriber>,
    by_stream: BTreeMap<StreamId, BTreeSet<Recipient>>,
    /// The subscribers of `Topic::Signal`, for whom any entry may matter. Each waits only briefly.
    signals: BTreeSet<Recipient>,
    /// The subscribers that may have a page. They get one page each, round-robin.
    ready: VecDeque<Recipient>,
    /// For each group that has subscribers, a state that none of them is behind.
    seen: BTreeMap<GroupId, Arc<Ledger>>,
    cold: ColdPages,
}

impl Subscribers {
    pub(super) fn add(
        &mut self,
        cx: &Ctx<'_>,
        recipient: Recipient,
        group: GroupId,
        topic: Topic,
    ) -> Result<(), RequestError> {
        // The request is sent again if its response is lost.
        if self.table.contains_key(&recipient) {
            return Ok(());
        }
        if self.table.len() >= SUBSCRIBERS_MAX {
            let what = "the leader's table of readers".to_owned();
            return Err(RequestError::Busy { what, retry_after_ms: 1_000 });
        }

        if let Some(shard) = cx.view.group(group) {
            self.seen.entry(group).or_insert_with(|| Arc::clone(shard));
        }
        if matches!(topic, Topic::Signal { .. }) {
            self.signals.insert(recipient);
        }
        self.by_stream.entry(topic.stream()).or_default().insert(recipient);

        let subscriber = Subscriber {
            group,
            topic,
            window: Window::default(),
            is_ready: true,
            awaited: None,
            loaded: Vec::new(),
        };
        self.table.insert(recipient, subscriber);
        self.ready.push_back(recipient);
        Ok(())
    }

    pub(super) fn remove(&mut self, recipient: Recipient) {
        let Some(Subscriber { topic, awaited, .. }) = self.table.remove(&recipient) else { return };
        if let Some(source) = awaited {
            self.cold.remove(recipient, &source);
        }
        self.signals.remove(&recipient);

        let stream = topic.stream();
        if let Some(readers) = self.by_stream.get_mut(&stream) {
            readers.remove(&recipient);
            if readers.is_empty() {
                self.by_stream.remove(&stream);
            }
        }
        if self.table.is_empty() {
            self.seen.clear();
        }
    }

    pub(super) fn at_node(&self, node: NodeId) -> Vec<Recipient> {
        let all = Recipient { node, number: 0 }..=Recipient { node, number: u64::MAX };
        self.table.range(all).map(|(recipient, _subscriber)| *recipient).collect()
    }

    /// The subscribers of a group whose term has ended. The caller removes them.
    pub(super) fn of_group(&mut self, group: GroupId) -> Vec<Recipient> {
        self.seen.remove(&group);
        let in_group = self.table.iter().filter(|(_recipient, one)| one.group == group);
        in_group.map(|(recipient, _subscriber)| *recipient).collect()
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn on_read(&mut self, recipient: Recipient, total: u64) {
        let Some(subscriber) = self.table.get_mut(&recipient) else { return };
        let was_full = subscriber.window.is_full();
        subscriber.window.on_read(total);
        if was_full {
            mark_ready(&mut self.table, &mut self.ready, recipient);
        }
    }

    pub(super) fn wake(&mut self, stream: &StreamId) {
        for recipient in self.by_stream.get(stream).into_iter().flatten() {
            mark_ready(&mut self.table, &mut self.ready, *recipient);
        }
    }

    pub(super) fn wake_events_of(&mut self, cx: &Ctx<'_>, task: TaskId) {
        if !self.table.is_empty() {
            let stream = cx.view.shard_of(task).and_then(|shard| shard.stream_of(task));
            self.wake(&stream.unwrap_or(StreamId::Task(task)));
        }
    }

    pub(super) fn on_applied(&mut self, cx: &Ctx<'_>, group: GroupId) {
        let Some((seen, shard)) = self.seen.get_mut(&group).zip(cx.view.group(group)) else {
            return;
        };

        let earlier = std::mem::replace(seen, Arc::clone(shard));
        for stream in shard.streams_changed_since(&earlier) {
            self.wake(&stream);
        }
        for recipient in &self.signals {
            mark_ready(&mut self.table, &mut self.ready, *recipient);
        }
    }

    /// Takes the next page of any subscriber. An error or a last page removes the subscriber.
    pub(super) fn next_page(
        &mut self,
        cx: &Ctx<'_>,
        live: &Live,
    ) -> Option<(Recipient, Result<Page, RequestError>)> {
        loop {
            let recipient = self.ready.pop_front()?;
            let Some(subscriber) = self.table.get_mut(&recipient) else { continue };
            subscriber.is_ready = false;

            let page = match subscriber.next_page(cx, recipient, live) {
                Ok(Next::OnDisk(part)) => {
                    self.load(cx.now.mono, recipient, part);
                    continue;
                }
                Ok(Next::Nothing) => None,
                Ok(Next::Page(page)) => Some(Ok(page)),
                Err(error) => Some(Err(error)),
            };
            subscriber.loaded.clear();
            let Some(page) = page else { continue };

            match &page {
                Ok(page) if !subscriber.topic.ends_with(page) => {
                    subscriber.topic.advance(page);
                    subscriber.window.on_sent(page.size());
                    mark_ready(&mut self.table, &mut self.ready, recipient);
                }
                Ok(_) | Err(_) => self.remove(recipient),
            }
            return Some((recipient, page));
        }
    }
}

/// Reads from disk.
impl Subscribers {
    /// Gives a subscriber the part that its next page needs, or has it wait for that.
    fn load(&mut self, now: Time, recipient: Recipient, part: EventPart) {
        let Some(subscriber) = self.table.get_mut(&recipient) else { return };
        if let Some(events) = self.cold.get(now, &part) {
            subscriber.loaded.push(events);
            subscriber.is_ready = true;
            self.ready.push_front(recipient);
        } else {
            subscriber.awaited = Some(part.source());
            self.cold.add(recipient, part);
        }
    }

    pub(super) fn start_loads(&mut self, cx: &mut Ctx<'_>) {
        self.cold.poll(cx);
    }

    pub(super) fn awaits(&self, ticket: Ticket) -> bool {
        self.cold.awaits(ticket)
    }

    /// Ends a read, which has failed unless it has events. Returns the subscribers that the caller
    /// must then end.
    pub(super) fn on_loaded(
        &mut self,
        now: Time,
        ticket: Ticket,
        events: Option<&Arc<LoadedEvents>>,
    ) -> BTreeSet<Recipient> {
        let readers = self.cold.finish(now, ticket, events);
        let Some(events) = events else { return readers };

        for recipient in readers {
            if let Some(subscriber) = self.table.get_mut(&recipient) {
                subscriber.awaited = None;
                subscriber.loaded.push(Arc::clone(events));
            }
            mark_ready(&mut self.table, &mut self.ready, recipient);
        }
        BTreeSet::new()
    }
}

/// Queues a subscriber, unless it is queued or has to wait for its reader or for the disk.
fn mark_ready(
    table: &mut BTreeMap<Recipient, Subscriber>,
    ready: &mut VecDeque<Recipient>,
    recipient: Recipient,
) {
    if let Some(subscriber) = table.get_mut(&recipient)
        && !subscriber.is_ready
        && subscriber.awaited.is_none()
        && !subscriber.window.is_full()
    {
        subscriber.is_ready = true;
        ready.push_back(recipient);
    }
}
