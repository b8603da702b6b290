//! Collects the results and replies that a worker has sent together into one exchange.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join;
use quorate_types::http::{CallReport, Exchange, Receipt, Registered};
use quorate_types::service::op;
use quorate_types::worker::{EXCHANGE_ITEMS_MAX, WorkerRequest};
use quorate_types::worker_stream::{Finish, WorkAnswer};
use quorate_types::{AgentId, Incarnation, Request, RequestError, ShardLayout, TaskId, Token};
use tokio::sync::OwnedSemaphorePermit;

use super::{WorkerStream, credits, problem};
use crate::routes::agents::exchange;
use crate::routes::stream::{Running, bounded};
use crate::server::outbox::Urgency;

/// The reports of one agent that have not been sent on.
#[derive(Default)]
pub(super) struct Reports {
    results: Option<Batch>,
    replies: Option<Batch>,
}

struct Batch {
    agent: AgentId,
    exchange: Exchange,
    /// The number of each report's frame.
    ids: Vec<u64>,
    leases: BTreeSet<(TaskId, Token)>,
    refills: bool,
    timeout_ms: u64,
    permits: Vec<OwnedSemaphorePermit>,
}

impl Batch {
    fn new(agent: AgentId, incarnation: Incarnation) -> Self {
        Self {
            agent,
            exchange: Exchange::new(incarnation, 0, 0),
            ids: Vec::new(),
            leases: BTreeSet::new(),
            refills: false,
            timeout_ms: 0,
            permits: Vec::new(),
        }
    }

    fn takes(&self, agent: AgentId) -> bool {
        self.agent == agent && self.ids.len() < EXCHANGE_ITEMS_MAX
    }

    fn add(&mut self, (id, timeout_ms): (u64, u64), permit: OwnedSemaphorePermit) {
        self.ids.push(id);
        self.timeout_ms = self.timeout_ms.max(bounded(timeout_ms));
        self.permits.push(permit);
    }
}

impl Reports {
    pub(super) fn add_result(
        &mut self,
        stream: &Arc<WorkerStream>,
        running: &mut Running,
        header: (u64, u64),
        finish: Finish,
        permit: OwnedSemaphorePermit,
    ) {
        let Finish { agent, report, effects, refills } = finish;
        let lease = (report.task, report.token);

        // An exchange is refused as a whole unless each of its effects has a result of its own.
        let is_odd = effects
            .as_ref()
            .is_some_and(|it| (it.task, it.token) != lease || report.error.is_some());
        if is_odd
            || self
                .results
                .as_ref()
                .is_some_and(|it| !it.takes(agent.id) || it.leases.contains(&lease))
        {
            self.flush(stream, running);
        }

        let batch = self.results.get_or_insert_with(|| Batch::new(agent.id, agent.incarnation));
        batch.add(header, permit);
        batch.leases.insert(lease);
        batch.refills |= refills;
        batch.exchange.results.push(report);
        batch.exchange.effects.extend(effects);

        if is_odd {
            self.flush(stream, running);
        }
    }

    pub(super) fn add_reply(
        &mut self,
        stream: &Arc<WorkerStream>,
        running: &mut Running,
        header: (u64, u64),
        reply: CallReport,
        permit: OwnedSemaphorePermit,
    ) {
        let agent = reply.id.agent;
        if self.replies.as_ref().is_some_and(|batch| !batch.takes(agent)) {
            self.flush(stream, running);
        }

        // An exchange that only replies does not use its incarnation.
        let batch = self.replies.get_or_insert_with(|| Batch::new(agent, Incarnation::default()));
        batch.add(header, permit);
        batch.exchange.replies.push(reply);
    }

    pub(super) fn flush(&mut self, stream: &Arc<WorkerStream>, running: &mut Running) {
        for batch in self.results.take().into_iter().chain(self.replies.take()) {
            running.requests.spawn(serve(Arc::clone(stream), batch));
        }
    }
}

async fn serve(stream: Arc<WorkerStream>, batch: Batch) {
    let Batch { agent, exchange, ids, leases, refills, timeout_ms, permits } = batch;
    let peer = &stream.peer;
    let worker = Registered { id: agent, incarnation: exchange.incarnation };
    let allowed = check_writer(&stream, agent, !leases.is_empty(), timeout_ms).await;

    // With several shards, a slow one would hold up the leases of the others.
    let wants_tasks = stream.is_post || stream.credits.takes_tasks();
    let refills =
        refills && wants_tasks && allowed.is_ok() && peer.api.node.layout() == ShardLayout::ONE;

    let reports = async {
        let receipts = async {
            allowed?;
            let outcome =
                exchange::run(&peer.api, &peer.access, agent, exchange, timeout_ms).await?;
            Ok([outcome.results, outcome.replies].concat())
        };
        if !answer_all(&stream, ids, receipts.await).await && refills {
            // The slots are not free after all. If this request fails, the poll only waits.
            let end_wait = Request::Worker(WorkerRequest::EndWait(agent));
            drop(peer.api.request_raw(end_wait, timeout_ms).await);
        }
    };
    let refill = async {
        if refills {
            credits::refill(Arc::clone(&stream), worker, leases.into_iter().collect(), timeout_ms)
                .await;
        }
    };

    // The results reach the node first.
    join(reports, refill).await;
    drop(permits);
}

async fn check_writer(
    stream: &WorkerStream,
    agent: AgentId,
    commits: bool,
    timeout_ms: u64,
) -> Result<(), RequestError> {
    if commits {
        stream.peer.access.await_revocations(&stream.peer.api, timeout_ms).await?;
    }
    stream.check_agent(agent, timeout_ms).await
}

/// Returns whether every report was accepted.
async fn answer_all(
    stream: &WorkerStream,
    ids: Vec<u64>,
    receipts: Result<Vec<Receipt>, RequestError>,
) -> bool {
    let receipts = match receipts {
        Ok(receipts) if receipts.len() == ids.len() => receipts,
        other => {
            let refusal = problem(other.err().unwrap_or_else(op::unexpected_reply));
            vec![Receipt { accepted: false, problem: Some(refusal) }; ids.len()]
        }
    };

    let are_accepted = receipts.iter().all(|receipt| receipt.accepted);
    for (id, receipt) in ids.into_iter().zip(receipts) {
        stream.answer(id, receipt.problem.map_or(Ok(WorkAnswer::Done), Err), Urgency::Now).await;
    }
    are_accepted
}
