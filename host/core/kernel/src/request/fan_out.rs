//! Splits a request that spans several groups, and replies once every part has finished.
//!
//! The receiving node does this for task submissions and KV writes in different shards, and for
//! pausing a queue and the heartbeats of a worker, which concern every shard.

use std::collections::BTreeMap;

use quorate_types::kv::{self, KvOperation, KvRequest};
use quorate_types::view::Submitted;
use quorate_types::{
    AgentId, GroupId, Incarnation, NodeId, Reply, Request, RequestError, Submission,
};

use super::pending::Origin;
use super::{Requests, into_reply};
use crate::context::Ctx;
use crate::frame::{OpResult, reject, reply, unexpected};
use crate::message::{PendingId, Target};

/// One result per item of the original request, in order.
#[derive(Debug)]
struct ItemResults<T>(Vec<Option<Result<T, RequestError>>>);

impl<T: std::fmt::Debug> ItemResults<T> {
    fn new(items: usize) -> Self {
        Self(std::iter::repeat_with(|| None).take(items).collect())
    }

    /// Stores a part's results. A wrong number of results fails all of the part's items.
    fn fill(
        &mut self,
        indexes: &[usize],
        results: Result<Vec<Result<T, RequestError>>, RequestError>,
    ) {
        let error = match results {
            Ok(each) if each.len() == indexes.len() => {
                return indexes
                    .iter()
                    .zip(each)
                    .for_each(|(at, result)| self.0[*at] = Some(result));
            }
            Ok(each) => unexpected(&each),
            Err(error) => error,
        };
        indexes.iter().for_each(|at| self.0[*at] = Some(Err(error.clone())));
    }

    fn in_order(self) -> impl Iterator<Item = Result<T, RequestError>> {
        self.0.into_iter().flatten()
    }
}

#[derive(Debug)]
enum Collected {
    Submit(ItemResults<Submitted>),
    /// The result of each operation, and the number of operations in each KV request.
    Kv(ItemResults<kv::OperationResult>, Vec<usize>),
    /// The first error of parts that have no result.
    Done(Option<RequestError>),
}

#[derive(Debug)]
pub(super) struct FanOut {
    /// The indexes of the items in each part.
    parts: Vec<Vec<usize>>,
    waiting: usize,
    collected: Collected,
}

impl FanOut {
    fn collect(&mut self, part: usize, result: Result<Reply, RequestError>) {
        self.waiting -= 1;
        let indexes = &self.parts[part];
        match (&mut self.collected, result) {
            (Collected::Submit(all), Ok(Reply::Submitted(each))) => all.fill(indexes, Ok(each)),
            (Collected::Kv(all, _), Ok(Reply::Kv(each))) => {
                all.fill(indexes, Ok(each.into_iter().flatten().collect()));
            }
            (Collected::Done(_), Ok(Reply::Done)) => {}
            (collected, failed) => {
                let error = failed.map_or_else(|error| error, |other| unexpected(&other));
                match collected {
                    Collected::Submit(all) => all.fill(indexes, Err(error)),
                    Collected::Kv(all, _) => all.fill(indexes, Err(error)),
                    Collected::Done(first) => _ = first.get_or_insert(error),
                }
            }
        }
    }

    fn into_result(self) -> OpResult {
        reply(match self.collected {
            Collected::Submit(all) => Reply::Submitted(all.in_order().collect()),
            Collected::Kv(all, lengths) => {
                let mut all = all.in_order();
                Reply::Kv(lengths.into_iter().map(|len| all.by_ref().take(len).collect()).collect())
            }
            Collected::Done(Some(error)) => return reject(error),
            Collected::Done(None) => Reply::Done,
        })
    }
}

/// A target, the indexes of its items, and the request that carries them.
type Part = (Target, Vec<usize>, Request);

impl Requests {
    pub(super) fn fan_out_tasks(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        batch: Vec<Submission>,
    ) {
        let mut parts: BTreeMap<GroupId, (Vec<usize>, Vec<Submission>)> = BTreeMap::new();
        let collected = Collected::Submit(ItemResults::new(batch.len()));
        for (at, submission) in batch.into_iter().enumerate() {
            let group = cx.config.layout.group_of_submission(&submission);
            let (indexes, part) = parts.entry(group).or_default();
            indexes.push(at);
            part.push(submission);
        }
        let parts = parts
            .into_iter()
            .map(|(group, (at, part))| (Target::Leader(group), at, Request::Submit(part)));
        self.fan_out(cx, id, collected, parts.collect());
    }

    /// Splits KV requests by shard. Operations of one request on the same shard stay together.
    pub(super) fn fan_out_kv(&mut self, cx: &mut Ctx<'_>, id: PendingId, requests: Vec<KvRequest>) {
        let mut parts: BTreeMap<GroupId, (Vec<usize>, Vec<KvRequest>)> = BTreeMap::new();
        let lengths: Vec<usize> = requests.iter().map(|request| request.operations.len()).collect();
        let mut count = 0;
        for request in requests {
            let groups: Vec<GroupId> = request.groups(cx.config.layout).collect();
            let KvRequest { namespace, request_id: nonce, operations } = request;
            let mut by_group: BTreeMap<GroupId, Vec<KvOperation>> = BTreeMap::new();
            for (group, operation) in groups.into_iter().zip(operations) {
                parts.entry(group).or_default().0.push(count);
                by_group.entry(group).or_default().push(operation);
                count += 1;
            }
            for (group, operations) in by_group {
                let part =
                    KvRequest { namespace: namespace.clone(), request_id: nonce, operations };
                parts.entry(group).or_default().1.push(part);
            }
        }
        let parts = parts
            .into_iter()
            .map(|(group, (at, part))| (Target::Leader(group), at, Request::Kv(part)));
        self.fan_out(cx, id, Collected::Kv(ItemResults::new(count), lengths), parts.collect());
    }

    pub(super) fn fan_out_heartbeat(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        agent: AgentId,
        incarnation: Incarnation,
    ) {
        let shards = cx.config.layout.shards();
        self.fan_out_to(cx, id, shards, |_shard| Request::Heartbeat(agent, incarnation, None));
    }

    /// Sends each group's leader a request that has no result.
    pub(super) fn fan_out_to(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        groups: impl IntoIterator<Item = GroupId>,
        request: impl Fn(GroupId) -> Request,
    ) {
        let part = |group| (Target::Leader(group), Vec::new(), request(group));
        let parts = groups.into_iter().map(part).collect();
        self.fan_out(cx, id, Collected::Done(None), parts);
    }

    /// Runs a read barrier of the system group on each of these nodes.
    pub(super) fn fan_out_barrier(&mut self, cx: &mut Ctx<'_>, id: PendingId, nodes: Vec<NodeId>) {
        let part =
            |node| (Target::Node(node), Vec::new(), Request::ReadBarrier(vec![GroupId::SYSTEM]));
        self.fan_out(cx, id, Collected::Done(None), nodes.into_iter().map(part).collect());
    }

    fn fan_out(&mut self, cx: &mut Ctx<'_>, id: PendingId, collected: Collected, parts: Vec<Part>) {
        let Some(timeout) = self.time_left(cx, id) else { return };
        let (parts, requests): (Vec<_>, Vec<_>) =
            parts.into_iter().map(|(target, at, request)| (at, (target, request))).unzip();
        self.fan_outs.insert(id, FanOut { waiting: parts.len(), parts, collected });
        for (part, (target, request)) in requests.into_iter().enumerate() {
            self.start(cx, Origin::Part(id, part), target, request.into(), timeout);
        }
        self.try_finish_fan_out(cx, id);
    }

    /// Collects a part's result. The parts of a cancelled request still run, and are ignored here.
    pub(super) fn on_part_finished(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        part: usize,
        result: OpResult,
    ) {
        if let Some(fan_out) = self.fan_outs.get_mut(&id) {
            fan_out.collect(part, into_reply(result));
            self.try_finish_fan_out(cx, id);
        }
    }

    fn try_finish_fan_out(&mut self, cx: &mut Ctx<'_>, id: PendingId) {
        if self.fan_outs.get(&id).is_some_and(|fan_out| fan_out.waiting == 0)
            && let Some(fan_out) = self.fan_outs.remove(&id)
        {
            self.finish(cx, id, fan_out.into_result());
        }
    }
}
