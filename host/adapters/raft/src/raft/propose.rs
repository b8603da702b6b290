//! Writes and linearizable reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use openraft::errors::{ClientWriteError, ForwardToLeader, RaftError};
use openraft::raft::WriteOption;
use openraft_rt::AsyncRuntime;
use quorate_ledger::Outcome;
use quorate_types::limits::COMMAND_BYTES_MAX;
use quorate_types::{Disk, Index, NodeId};

use crate::instance::Instance;
use crate::raft::Raft;
use crate::types::{Framed, LogId, Tc, index_of};

/// Maximum pending proposals and reads. At 20,000 commits per second this is a fifth of the
/// arrivals during a 1 s quorum stall; the rest are rejected as busy.
pub(crate) const WAITING_MAX: usize = 4_096;

/// The result of a proposal: its log index and outcome.
pub type Proposed = Result<(Index, Outcome), ProposeError>;

/// An error proposing a command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Rejected: this node is not the leader.
    #[error("this node does not lead the group")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// Rejected: too many proposals and reads are pending.
    #[error("{0} proposals and reads are already pending; retry later")]
    Busy(usize),
    /// Rejected until the disk has free space again.
    #[error("the disk is full")]
    DiskFull,
    /// Rejected: the command exceeds the size limit.
    #[error("a command of {got} bytes; the limit is {limit}")]
    TooLarge {
        /// The command's size in bytes.
        got: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// Rejected: the group has stopped on this node.
    #[error("the group has stopped on this node")]
    Stopped,
    /// Accepted, but leadership was lost: the command may or may not commit.
    #[error("leadership lost; the proposal may or may not be committed")]
    Unknown,
}

/// An error from a read barrier.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This node is not the leader.
    #[error("this node does not lead the group")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// No quorum confirmed this node's leadership in time.
    #[error("no quorum confirms that this node leads")]
    NoQuorum,
    /// Too many proposals and reads are pending.
    #[error("{0} proposals and reads are already pending; retry later")]
    Busy(usize),
    /// The group has stopped on this node.
    #[error("the group has stopped on this node")]
    Stopped,
}

impl<RT: AsyncRuntime, D: Disk> Raft<RT, D> {
    /// Proposes a command and waits until it is committed on a quorum and applied here. `view`
    /// shows it from then on.
    pub async fn propose(&self, command: Bytes) -> Proposed {
        let framed = frame(&command)?;
        let instance = self.leading_instance()?;
        let _permits = Permits::take(&self.inner.waiting, 1).map_err(ProposeError::Busy)?;
        match instance.client_write(framed).await {
            Ok(response) => proposed(&response.log_id, response.data),
            Err(RaftError::APIError(error)) => Err(refused(error)),
            Err(RaftError::Fatal(_ended)) => Err(ProposeError::Unknown),
        }
    }

    /// Proposes commands together, in order, and waits for all of them; each has its own outcome.
    pub async fn propose_batch(&self, commands: &[Bytes]) -> Result<Vec<Proposed>, ProposeError> {
        let framed: Vec<Framed> = commands.iter().map(frame).collect::<Result<_, _>>()?;
        let instance = self.leading_instance()?;
        let permits = Permits::take(&self.inner.waiting, commands.len());
        let _permits = permits.map_err(ProposeError::Busy)?;
        let mut answers = Vec::with_capacity(framed.len());
        if let Ok(mut written) = instance.client_write_many(framed, WriteOption::default()).await {
            while let Some(Ok(answer)) = written.next().await {
                answers.push(match answer {
                    Ok(response) => proposed(&response.log_id, response.response),
                    Err(error) => Err(refused(error)),
                });
            }
        }
        // Commands without a reply from the stopped instance may have been accepted.
        answers.resize(commands.len(), Err(ProposeError::Unknown));
        Ok(answers)
    }

    /// Makes a following read of `view` linearizable. Waits until a quorum confirms this node's
    /// leadership and all entries committed before the call are applied (`ReadIndex`, Raft thesis
    /// 6.4). Leases are not used, because a leadership transfer voids them. Concurrent reads share
    /// one confirmation.
    pub async fn read_barrier(&self) -> Result<Index, ReadError> {
        let _permits = Permits::take(&self.inner.waiting, 1).map_err(ReadError::Busy)?;
        self.inner.reads.confirm().await
    }

    /// Whether the log rejects entries for lack of space. All groups of a node share the log.
    pub fn is_disk_full(&self) -> bool {
        self.inner.log.is_full()
    }

    /// Whether a write of this group has waited for its sync for so long that a leader hands over.
    pub fn is_disk_stalled(&self) -> bool {
        self.unsynced_for() > self.inner.profile.timing().stall()
    }

    /// The time for which this group's oldest write has waited for its sync.
    pub fn unsynced_for(&self) -> Duration {
        self.inner.log.unsynced_for().unwrap_or_default()
    }

    fn leading_instance(&self) -> Result<Instance<RT, D>, ProposeError> {
        let instance = self.inner.slot.current().ok_or_else(|| {
            if self.inner.slot.has_ended() {
                ProposeError::Stopped
            } else {
                ProposeError::NotLeader { leader: None }
            }
        })?;
        // The remaining space is reserved for elections and for entries already accepted.
        if self.inner.log.is_full() && self.status().is_leader {
            return Err(ProposeError::DiskFull);
        }
        Ok(instance)
    }
}

fn frame(command: &Bytes) -> Result<Framed, ProposeError> {
    let (got, limit) = (command.len(), COMMAND_BYTES_MAX);
    if got > limit {
        return Err(ProposeError::TooLarge { got, limit });
    }
    Ok(Framed::command(command))
}

fn proposed(id: &LogId, outcome: Option<Outcome>) -> Proposed {
    // A command always has an outcome.
    outcome.map(|outcome| (index_of(id.index), outcome)).ok_or(ProposeError::Unknown)
}

fn refused<RT: AsyncRuntime>(error: ClientWriteError<Tc<RT>>) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(to) => ProposeError::NotLeader { leader: leader(&to) },
        ClientWriteError::LogEntryDiscarded(_)
        | ClientWriteError::ChangeMembershipError(_)
        | ClientWriteError::PreconditionFailed(_) => ProposeError::Unknown,
    }
}

fn leader<RT: AsyncRuntime>(to: &ForwardToLeader<Tc<RT>>) -> Option<NodeId> {
    to.leader_id.map(NodeId)
}

/// Permits for pending proposals and reads, released on drop.
struct Permits {
    taken: Arc<AtomicUsize>,
    count: usize,
}

impl Permits {
    fn take(taken: &Arc<AtomicUsize>, count: usize) -> Result<Self, usize> {
        let before = taken.fetch_add(count, Ordering::Relaxed);
        let permits = Self { taken: Arc::clone(taken), count };
        if before + count <= WAITING_MAX { Ok(permits) } else { Err(before) }
    }
}

impl Drop for Permits {
    fn drop(&mut self) {
        self.taken.fetch_sub(self.count, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_size_limit_is_inclusive() {
        let sized = |bytes| frame(&Bytes::from(vec![0; bytes])).map(|_framed| ());
        assert_eq!(sized(COMMAND_BYTES_MAX), Ok(()));
        let (got, limit) = (COMMAND_BYTES_MAX + 1, COMMAND_BYTES_MAX);
        assert_eq!(sized(got), Err(ProposeError::TooLarge { got, limit }));
    }
}
