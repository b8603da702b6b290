//! The subscriptions of this node's readers.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::service::{Page, Topic};
use quorate_types::{GroupId, NodeId, Request, RequestError};

use super::leader_changed;
use super::links::Links;
use crate::context::Ctx;
use crate::frame::stream::StreamItem;
use crate::frame::{OpResult, OperationError};
use crate::io::{Effect, SubscriptionId};
use crate::message::{Purpose, Target};
use crate::screen;

#[derive(Debug)]
struct Subscription {
    group: GroupId,
    topic: Topic,
}

/// A subscription belongs to the leader that this node knows, and ends when that changes.
#[derive(Debug)]
pub(super) struct Subscriptions {
    open: BTreeMap<SubscriptionId, Subscription>,
    /// Mixed into the numbers that peers see, so that a page for an earlier run of this node
    /// reaches no reader.
    boot: u64,
}

impl Subscriptions {
    pub(super) const fn new(boot: u64) -> Self {
        Self { open: BTreeMap::new(), boot }
    }

    const fn number_of(&self, id: SubscriptionId) -> u64 {
        id.0 ^ self.boot
    }

    const fn id_of(&self, number: u64) -> SubscriptionId {
        SubscriptionId(number ^ self.boot)
    }

    pub(super) fn open(
        &mut self,
        cx: &mut Ctx<'_>,
        id: SubscriptionId,
        topic: Topic,
        timeout: Duration,
    ) {
        let number = self.number_of(id);
        let request = Request::Subscribe(number, Box::new(topic.clone()));
        let admitted = screen::own_request(cx, request)
            .and_then(|request| Ok((request, cx.group_of_topic(&topic)?)));

        match admitted {
            Ok((request, group)) => {
                self.open.insert(id, Subscription { group, topic });
                let purpose = Purpose::Subscribe(number, group);
                cx.request(purpose, Target::Leader(group), request, timeout);
            }
            Err(error) => cx.emit(Effect::Page(id, Err(error))),
        }
    }

    pub(super) fn on_opened(
        &mut self,
        cx: &mut Ctx<'_>,
        links: &mut Links,
        number: u64,
        group: GroupId,
        result: OpResult,
    ) {
        let id = self.id_of(number);
        if let Err(error) = result
            && self.open.remove(&id).is_some()
        {
            let error = match error {
                OperationError::Refused(error) => error,
                OperationError::NotLeader(_hint) => leader_changed(),
            };
            cx.emit(Effect::Page(id, Err(error)));
        }

        // An earlier cancel may have overtaken the request, and one that timed out may have arrived.
        if !self.open.contains_key(&id)
            && let Some(leader) = cx.state.leader(group)
        {
            links.push(leader, number, StreamItem::Cancel);
        }
    }

    pub(super) fn on_page(
        &mut self,
        cx: &mut Ctx<'_>,
        links: &mut Links,
        from: NodeId,
        number: u64,
        page: Result<Page, RequestError>,
    ) {
        let id = self.id_of(number);
        let is_expected = |open: &&Subscription| cx.state.leader(open.group) == Some(from);
        let Some(open) = self.open.get(&id).filter(is_expected) else {
            if page.is_ok() {
                links.push(from, number, StreamItem::Cancel);
            }
            return;
        };

        if page.as_ref().map_or(true, |page| open.topic.ends_with(page)) {
            self.open.remove(&id);
        }
        cx.emit(Effect::Page(id, page));
    }

    pub(super) fn on_read(&self, cx: &Ctx<'_>, links: &mut Links, id: SubscriptionId, total: u64) {
        self.tell_leader(cx, links, id, StreamItem::Read(total));
    }

    pub(super) fn close(&mut self, cx: &Ctx<'_>, links: &mut Links, id: SubscriptionId) {
        self.tell_leader(cx, links, id, StreamItem::Cancel);
        self.open.remove(&id);
    }

    fn tell_leader(&self, cx: &Ctx<'_>, links: &mut Links, id: SubscriptionId, item: StreamItem) {
        if let Some(leader) = self.open.get(&id).and_then(|open| cx.state.leader(open.group)) {
            links.push(leader, self.number_of(id), item);
        }
    }

    /// Ends the subscriptions to a group, and tells the node that has served them.
    pub(super) fn fail_group(
        &mut self,
        cx: &mut Ctx<'_>,
        links: &mut Links,
        (group, leader): (GroupId, NodeId),
        error: &RequestError,
    ) {
        let ended: Vec<_> = self.open.extract_if(.., |_id, open| open.group == group).collect();
        for (id, _subscription) in ended {
            links.push(leader, self.number_of(id), StreamItem::Cancel);
            cx.emit(Effect::Page(id, Err(error.clone())));
        }
    }
}
