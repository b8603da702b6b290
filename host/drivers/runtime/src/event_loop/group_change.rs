//! Executes a Raft group's membership and leadership changes, and marks errors retryable or final.

use openraft_rt::AsyncRuntime;
use quorate_kernel::{GroupChange, GroupChangeError};
use quorate_raft::{MembersError, Raft, TransferError};
use quorate_types::{Disk, GroupId, Network, RequestError};

use crate::blobs::BlobExchange;

pub(crate) async fn change<RT: AsyncRuntime, D: Disk, W: Network>(
    raft: &Raft<RT, D>,
    blobs: &BlobExchange<RT, D, W>,
    group: GroupId,
    change: GroupChange,
) -> Result<(), GroupChangeError> {
    tracing::info!(%group, ?change, "changing group membership");
    match change {
        GroupChange::AddLearner(node) => raft.add_learner(node).await.map_err(members_error),
        GroupChange::RemoveLearner(node) => raft.remove_learner(node).await.map_err(members_error),
        GroupChange::Voters(voters) => {
            // Blobs follow the system group's voters, without a majority of which nothing runs.
            let _prepared = match group {
                GroupId::SYSTEM => blobs.prepare_voters(raft, &voters).await?,
                _shard => None,
            };
            raft.change_voters(voters).await.map_err(members_error)
        }
        GroupChange::Leave(node) => blobs.prepare_removal(raft, node).await,
        GroupChange::Rebalance(to) => raft.transfer_if_ready(to).await.map_err(transfer_error),
        GroupChange::TransferLeadership(to) => {
            raft.transfer_leadership(to).await.map_err(transfer_error)
        }
    }
}

fn members_error(error: MembersError) -> GroupChangeError {
    let message = error.to_string();
    match error {
        MembersError::NotLeader { .. } | MembersError::Stopped => GroupChangeError::NotLeader,
        MembersError::Unknown(_)
        | MembersError::InProgress
        | MembersError::Unresponsive(_)
        | MembersError::Behind { .. } => GroupChangeError::NotYet(RequestError::Conflict(message)),
        MembersError::Unadmitted(_) | MembersError::Voter(_) => {
            GroupChangeError::Refused(RequestError::Conflict(message))
        }
        MembersError::Size(_) => GroupChangeError::Refused(RequestError::Invalid(message)),
        MembersError::NoQuorum => GroupChangeError::Refused(RequestError::Unavailable(message)),
    }
}

fn transfer_error(error: TransferError) -> GroupChangeError {
    let message = error.to_string();
    match error {
        TransferError::NotLeader | TransferError::Stopped => GroupChangeError::NotLeader,
        TransferError::Behind(_) | TransferError::Unresponsive(_) => {
            GroupChangeError::NotYet(RequestError::Conflict(message))
        }
        TransferError::NotVoter(_) | TransferError::Disconnected(_) => {
            GroupChangeError::Refused(RequestError::Conflict(message))
        }
        TransferError::Timeout(_) => GroupChangeError::Refused(RequestError::Timeout(message)),
    }
}
