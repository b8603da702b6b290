//! Batches the leadership confirmations of linearizable reads.
//!
//! A read must confirm that this node led after the read started (`ReadIndex`, Raft thesis 6.4),
//! which costs a round of heartbeats. Reads that arrive during a round share the next one, which
//! starts after all of them.

use std::sync::Arc;

use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft_rt::{
    AsyncRuntime, Mpsc, MpscReceiver, MpscSender, Oneshot, OneshotSender, WatchReceiver as _,
};
use quorate_types::{Disk, Index, NodeId};

use crate::instance::InstanceSlot;
use crate::raft::propose::{ReadError, WAITING_MAX};
use crate::types::{MpscRx, MpscTx, OneshotTx, index_of};

type ReadResult = Result<Index, ReadError>;

/// The readers' handle. Dropping it ends the confirmation task.
pub(crate) struct Reads<RT: AsyncRuntime>(MpscTx<RT, OneshotTx<RT, ReadResult>>);

impl<RT: AsyncRuntime> Reads<RT> {
    /// Spawns the confirmation task. The injected bug `unconfirmed` skips the quorum check.
    pub(crate) fn start<D: Disk>(slot: Arc<InstanceSlot<RT, D>>, unconfirmed: bool) -> Self {
        // Each reader already holds a permit, so this queue never fills.
        let (readers, queue) = RT::Mpsc::channel(WAITING_MAX);
        drop(RT::spawn(serve(slot, queue, unconfirmed)));
        Self(readers)
    }

    /// Waits for a confirmation that begins after this call.
    pub(crate) async fn confirm(&self) -> ReadResult {
        let (answer, answered) = RT::Oneshot::channel();
        self.0.send(answer).await.map_err(|_ended| ReadError::Stopped)?;
        answered.await.unwrap_or(Err(ReadError::Stopped))
    }
}

async fn serve<RT: AsyncRuntime, D: Disk>(
    slot: Arc<InstanceSlot<RT, D>>,
    mut queue: MpscRx<RT, OneshotTx<RT, ReadResult>>,
    unconfirmed: bool,
) {
    let mut readers = Vec::new();
    while let Some(first) = queue.recv().await {
        readers.push(first);
        while let Ok(next) = queue.try_recv() {
            readers.push(next);
        }
        let answer = if unconfirmed { unconfirmed_read(&slot) } else { confirm(&slot).await };
        for reader in readers.drain(..) {
            // The reader may have stopped waiting.
            drop(reader.send(answer.clone()));
        }
    }
}

/// Injected bug: a node that once led assumes that it still does.
fn unconfirmed_read<RT: AsyncRuntime, D: Disk>(slot: &InstanceSlot<RT, D>) -> ReadResult {
    let instance = slot.current().ok_or(ReadError::Stopped)?;
    let metrics = instance.metrics();
    let metrics = metrics.borrow_watched();
    if metrics.current_leader == Some(metrics.id) {
        Ok(index_of(metrics.last_applied.map_or(0, |last| last.index)))
    } else {
        Err(ReadError::NotLeader { leader: metrics.current_leader.map(NodeId) })
    }
}

async fn confirm<RT: AsyncRuntime, D: Disk>(slot: &InstanceSlot<RT, D>) -> ReadResult {
    let lost = || match slot.has_ended() {
        true => ReadError::Stopped,
        false => ReadError::NotLeader { leader: None },
    };
    let instance = slot.current().ok_or_else(lost)?;
    let linearizer = match instance.get_read_linearizer(ReadPolicy::ReadIndex).await {
        Ok(linearizer) => linearizer,
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
            return Err(ReadError::NotLeader { leader: to.leader_id.map(NodeId) });
        }
        Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
            return Err(ReadError::NoQuorum);
        }
        Err(RaftError::Fatal(_ended)) => return Err(lost()),
    };
    let ready = linearizer.await_ready(&instance).await.map_err(|_ended| lost())?;
    Ok(index_of(ready.read_log_id().index()))
}
