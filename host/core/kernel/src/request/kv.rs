//! KV requests: a leader batches the writes of one step into as few log entries as possible, and
//! every node limits replies to what fits in a frame.

use std::collections::BTreeMap;

use quorate_ledger::{Command, Outcome, ShardCommand};
use quorate_types::kv::{self, KvRead, KvRequest, KvResponse, LeaseId, OpResult};
use quorate_types::limits::{FRAME_BYTES_MAX, KV_READS_MAX};
use quorate_types::service::Consistency;
use quorate_types::{GroupId, Reply, Request, RequestError, cbor};

use super::plan::{Plan, Planned};
use super::{Requests, too_large};
use crate::context::Ctx;
use crate::frame::{Operation, reply};
use crate::io::{Effect, LogFailure, Ticket};
use crate::message::{PendingId, Target, ToLeader};

/// KV requests per entry. With `ENTRY_BYTES`, this keeps applying one below a few milliseconds.
const ENTRY_REQUESTS: usize = 1024;
/// The size limit of an entry that batches several pending requests: half the command limit.
const ENTRY_BYTES: usize = 1 << 20;
/// Bytes of values in the reply to a write. A quarter of a frame is left for the outcomes.
const WRITE_REPLY_BYTES: usize = FRAME_BYTES_MAX / 4 * 3;
/// Once a reply to reads exceeds this, the remaining reads fail. The last successful read can add
/// a page, which is slightly more than a quarter of a frame.
const READ_REPLY_BYTES: usize = FRAME_BYTES_MAX / 2;

/// The pending requests in one entry, each with its number of KV requests.
type Batch = Vec<(PendingId, usize)>;

#[derive(Debug, Default)]
pub(super) struct KvBatches {
    queued: BTreeMap<GroupId, Vec<PendingId>>,
    proposed: BTreeMap<Ticket, Batch>,
}

impl KvBatches {
    pub(super) fn enqueue(&mut self, group: GroupId, id: PendingId) {
        self.queued.entry(group).or_default().push(id);
    }

    pub(super) fn owns(&self, ticket: Ticket) -> bool {
        self.proposed.contains_key(&ticket)
    }
}

impl Requests {
    pub(crate) fn flush_kv(&mut self, cx: &mut Ctx<'_>) {
        for (group, queued) in std::mem::take(&mut self.kv.queued) {
            let (mut batch, mut requests, mut bytes) = (Vec::new(), 0, 0);
            for id in queued {
                let Some(body) = self.kv_requests_of(id) else { continue };
                let (count, size) = (body.len(), body.iter().map(cbor::length).sum::<usize>());
                // An oversized request gets its own entry, so that no other is rejected with it.
                if bytes + size > ENTRY_BYTES || requests >= ENTRY_REQUESTS {
                    self.propose_kv(cx, group, std::mem::take(&mut batch));
                    (requests, bytes) = (0, 0);
                }
                requests += count;
                bytes += size;
                batch.push((id, count));
            }
            self.propose_kv(cx, group, batch);
        }
    }

    fn propose_kv(&mut self, cx: &mut Ctx<'_>, group: GroupId, batch: Batch) {
        if batch.is_empty() {
            return;
        }
        let mut requests = Vec::new();
        for (id, _count) in &batch {
            requests.extend(self.kv_requests_of(*id).map(std::mem::take).unwrap_or_default());
        }
        let command = Command::from(ShardCommand::Kv(requests));
        let entry = command.encode(cx.ledger_time(group));
        // The bodies were moved to avoid a copy. Move them back in case of a retry.
        if let Command::Shard(ShardCommand::Kv(requests)) = command {
            let mut requests = requests.into_iter();
            for (id, count) in &batch {
                let moved = requests.by_ref().take(*count).collect();
                if let Some(body) = self.kv_requests_of(*id) {
                    *body = moved;
                }
            }
        }
        let ticket = cx.emit_ticketed(|ticket| Effect::Propose(ticket, group, entry));
        self.kv.proposed.insert(ticket, batch);
    }

    fn kv_requests_of(&mut self, id: PendingId) -> Option<&mut Vec<KvRequest>> {
        if let Operation::Api(request) = &mut self.pending.get_mut(id)?.operation
            && let Request::Kv(requests) = request.as_mut()
        {
            return Some(requests);
        }
        unreachable!("request {id} is not a KV write")
    }

    pub(super) fn on_kv_proposed(
        &mut self,
        cx: &mut Ctx<'_>,
        ticket: Ticket,
        result: Result<Outcome, LogFailure>,
    ) {
        let Some(batch) = self.kv.proposed.remove(&ticket) else { return };
        match result {
            Ok(Outcome::Kv(results)) => {
                let mut results = results.into_iter();
                for (id, count) in batch {
                    let mut own: Vec<KvResponse> = results.by_ref().take(count).collect();
                    assert_eq!(own.len(), count, "an entry must answer each of its requests");
                    truncate_values(&mut own);
                    self.finish(cx, id, reply(Reply::Kv(own)));
                }
            }
            Ok(other) => unreachable!("a KV entry produced {other:?}"),
            // Propose each request alone, so that none fails because of its neighbours.
            Err(LogFailure::TooLarge) if batch.len() > 1 => {
                for (id, count) in batch {
                    if let Some(group) = self.pending.get(id).and_then(|one| one.target.group()) {
                        self.propose_kv(cx, group, vec![(id, count)]);
                    }
                }
            }
            Err(failure) => batch.iter().for_each(|(id, _)| self.on_log_failure(cx, *id, failure)),
        }
    }
}

/// Validates writes, and returns their group if they all have the same one.
pub(super) fn only_group(
    cx: &Ctx<'_>,
    requests: &[KvRequest],
) -> Result<Option<GroupId>, RequestError> {
    requests.iter().try_for_each(KvRequest::check)?;
    let mut groups = requests.iter().map(|request| request.group(cx.config.layout));
    Ok(groups.next().flatten().filter(|first| groups.all(|group| group == Some(*first))))
}

pub(super) fn write(group: Option<GroupId>, writes: Vec<KvRequest>) -> Plan {
    let Some(group) = group else {
        return Plan::split(|requests, cx, id| requests.fan_out_kv(cx, id, writes));
    };
    Plan::run(move |requests, _cx, id| requests.kv.enqueue(group, id)).at(Target::Leader(group))
}

pub(super) fn keep_alive(cx: &Ctx<'_>, lease: LeaseId) -> Plan {
    let group = kv::group_of_lease(cx.config.layout, lease);
    let plan = Plan::run(move |requests, cx, id| {
        // Also renew before the barrier, which can be slow because it waits for all earlier
        // entries. The client was in time, and a later expiry is harmless.
        cx.post(ToLeader::RenewKvLease(None, lease));
        let renew = Plan::deliver(move |id| ToLeader::RenewKvLease(Some(id), lease));
        requests.reads.enqueue(id, [group], renew.action);
    });
    plan.at(Target::Leader(group))
}

pub(super) fn read(cx: &Ctx<'_>, reads: Vec<KvRead>, consistency: Consistency) -> Planned {
    if reads.len() > KV_READS_MAX {
        let reason = format!("{} reads in one request; the limit is {KV_READS_MAX}", reads.len());
        return Err(RequestError::Invalid(reason));
    }
    let groups: Vec<_> = reads.iter().flat_map(|read| read.groups(cx.config.layout)).collect();
    Ok(Plan::read(consistency, groups, move |cx, stale| Ok(answer(cx, &reads, stale))))
}

/// Serves reads from the view, up to [`READ_REPLY_BYTES`].
fn answer(cx: &Ctx<'_>, reads: &[KvRead], stale: bool) -> Reply {
    let mut bytes = 0;
    let read = |read| {
        if bytes > READ_REPLY_BYTES {
            return Err(too_large("the reply to this batch of reads", READ_REPLY_BYTES));
        }
        let found = cx.view.kv_read(read);
        // A single read returns at most a page, so it needs no measuring.
        if reads.len() > 1 {
            bytes += cbor::length(&found);
        }
        found
    };
    Reply::KvRead(reads.iter().map(read).collect(), stale)
}

/// Replaces results beyond [`WRITE_REPLY_BYTES`] with an error that says the operation was applied.
pub(super) fn truncate_values(results: &mut [KvResponse]) {
    /// The size of a record without its key and value.
    const OVERHEAD: usize = 128;
    let size = |done: &OpResult| match done {
        OpResult::Got(Some(record)) => OVERHEAD + record.key.len() + record.value.0.len(),
        OpResult::Got(None) | OpResult::Put { .. } | OpResult::Deleted { .. } => 0,
    };
    let mut budget = WRITE_REPLY_BYTES;
    for outcome in results.iter_mut().flatten() {
        let bytes = match outcome {
            Ok(kv::OperationResult::Op(done)) => size(done),
            Ok(kv::OperationResult::Txn { results, .. }) => results.iter().map(size).sum(),
            Ok(
                kv::OperationResult::Granted(_)
                | kv::OperationResult::Revoked
                | kv::OperationResult::Seat(_),
            )
            | Err(_) => 0,
        };
        match budget.checked_sub(bytes) {
            Some(left) => budget = left,
            None => {
                let what = "the operation was applied, but the reply with its values";
                *outcome = Err(too_large(what, WRITE_REPLY_BYTES));
            }
        }
    }
}
