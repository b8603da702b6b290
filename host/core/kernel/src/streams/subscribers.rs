//! The readers that follow the shards that this node leads. A change visits only the readers of its
//! own stream.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_ledger::{Ledger, SessionRead, Views};
use quorate_types::service::{Page, SUBSCRIPTION_WINDOW_BYTES, StreamId, Topic};
use quorate_types::window::Window;
use quorate_types::{GroupId, NodeId, RequestError, TaskId, Time};

use super::Live;
use super::cold_pages::ColdPages;
use crate::context::Ctx;
use crate::io::Ticket;
use crate::message::PendingId;

/// Four nodes' worth of API streams. Further readers are refused as busy.
const SUBSCRIBERS_MAX: usize = 65_536;
/// A quarter of the window, so that the next pages are on their way while the reader takes one.
const PAGE_BYTES: usize = 32 << 10;
/// A request gets a single page, which must fit a frame.
const REPLY_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Recipient {
    /// A node, with the number that the subscription has there.
    Subscription(NodeId, u64),
    /// A request that waits for one page; see `older_nodes`.
    Request(PendingId),
}

#[derive(Debug)]
struct Subscriber {
    group: GroupId,
    /// Has the position after the last page that was sent.
    topic: Topic,
    window: Window<SUBSCRIPTION_WINDOW_BYTES>,
    /// Whether the subscriber is in the queue of those that may have a page.
    is_ready: bool,
    disk: DiskRead,
    /// Whether the stream has changed since the read from disk began.
    is_outdated: bool,
}

/// A subscriber's read of events that are on disk.
#[derive(Debug)]
enum DiskRead {
    None,
    /// Has the place in the queue of reads.
    Loading(u64),
    /// An earlier state, with the part that had the next page then.
    Loaded(Views),
}

impl Subscriber {
    fn disk_read(&self) -> Option<SessionRead> {
        let Topic::Events(query) = &self.topic else { return None };
        Some(SessionRead::Events(query.clone()))
    }

    /// The views that have the next page in memory, if any do.
    fn source<'a>(&'a self, cx: &Ctx<'a>) -> Option<&'a Views> {
        let read = self.disk_read().filter(|read| cx.view.is_on_disk(read));
        match (read, &self.disk) {
            (None, _) => Some(cx.view),
            (Some(read), DiskRead::Loaded(views)) if !views.is_on_disk(&read) => Some(views),
            (Some(_), _) => None,
        }
    }

    fn next_page(
        &self,
        cx: &Ctx<'_>,
        views: &Views,
        recipient: Recipient,
        live: &Live,
    ) -> Result<Option<Page>, RequestError> {
        let (bytes_max, is_opening) = match recipient {
            Recipient::Subscription(node, _number) => {
                self.check_restriction(cx, node)?;
                (PAGE_BYTES, self.window.sent() == 0)
            }
            Recipient::Request(_id) => (REPLY_BYTES, false),
        };

        let Some(page) = live.page(views, self.group, &self.topic, bytes_max)? else {
            return Ok(None);
        };
        let is_empty = matches!(&page, Page::Events(events) if events.is_empty());
        let is_wanted = !is_empty || is_opening || self.topic.ends_with(&page);
        Ok(is_wanted.then_some(page))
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
            disk: DiskRead::None,
            is_outdated: false,
        };
        self.table.insert(recipient, subscriber);
        self.ready.push_back(recipient);
        Ok(())
    }

    pub(super) fn remove(&mut self, recipient: Recipient) -> Option<Topic> {
        let Subscriber { topic, disk, .. } = self.table.remove(&recipient)?;
        if let DiskRead::Loading(place) = disk {
            self.cold.remove(place);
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
        Some(topic)
    }

    pub(super) fn at_node(&self, node: NodeId) -> Vec<Recipient> {
        let all = Recipient::Subscription(node, 0)..=Recipient::Subscription(node, u64::MAX);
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
            if let Some(subscriber) = self.table.get_mut(recipient) {
                subscriber.is_outdated = true;
            }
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
            let Some(views) = subscriber.source(cx) else {
                subscriber.disk = DiskRead::Loading(self.cold.push(recipient));
                subscriber.is_outdated = false;
                continue;
            };

            let is_current = std::ptr::eq(views, cx.view);
            let page = subscriber.next_page(cx, views, recipient, live).transpose();
            if is_current || page.is_none() {
                subscriber.disk = DiskRead::None;
            }
            let Some(page) = page else {
                // The earlier state lacks the change that woke the subscriber during its read.
                if !is_current && subscriber.is_outdated {
                    mark_ready(&mut self.table, &mut self.ready, recipient);
                }
                continue;
            };

            let is_subscription = matches!(recipient, Recipient::Subscription(..));
            match &page {
                Ok(page) if is_subscription && !subscriber.topic.ends_with(page) => {
                    subscriber.topic.advance(page);
                    subscriber.window.on_sent(page.size());
                    mark_ready(&mut self.table, &mut self.ready, recipient);
                }
                Ok(_) | Err(_) => _ = self.remove(recipient),
            }
            return Some((recipient, page));
        }
    }
}

/// Reads from disk.
impl Subscribers {
    pub(super) fn start_loads(&mut self, cx: &mut Ctx<'_>) {
        while let Some(holder) = self.cold.pop_expired(cx.now.mono) {
            if let Some(subscriber) = self.table.get_mut(&holder)
                && matches!(subscriber.disk, DiskRead::Loaded(_))
            {
                subscriber.disk = DiskRead::None;
            }
        }
        self.cold.start(cx, |recipient| self.table.get(&recipient)?.disk_read());
    }

    pub(super) fn awaits(&self, ticket: Ticket) -> bool {
        self.cold.awaits(ticket)
    }

    pub(super) fn is_loading(&self, recipient: Recipient) -> bool {
        self.table.get(&recipient).is_some_and(|it| matches!(it.disk, DiskRead::Loading(_)))
    }

    /// Returns the subscriber that a failed read has removed.
    pub(super) fn on_loaded(
        &mut self,
        now: Time,
        ticket: Ticket,
        result: Result<Views, RequestError>,
    ) -> Option<(Recipient, RequestError)> {
        let recipient =
            self.cold.finish(now, ticket).filter(|recipient| self.is_loading(*recipient))?;
        match result {
            Ok(views) => {
                self.table.get_mut(&recipient)?.disk = DiskRead::Loaded(views);
                mark_ready(&mut self.table, &mut self.ready, recipient);
                None
            }
            Err(error) => self.remove(recipient).map(|_topic| (recipient, error)),
        }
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
        && !matches!(subscriber.disk, DiskRead::Loading(_))
        && !subscriber.window.is_full()
    {
        subscriber.is_ready = true;
        ready.push_back(recipient);
    }
}
