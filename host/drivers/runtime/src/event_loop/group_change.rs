//! Executes the kernel's membership and leadership changes on a Raft group, and classifies their
//! errors as retryable or final.

use openraft_rt::AsyncRuntime;
use quorate_kernel::{GroupChange, GroupSetback};
use quorate_raft::{MembersError, Raft, TransferError};
use quorate_types::{Disk, GroupId, Refusal};

pub(crate) async fn change<RT: AsyncRuntime, D: Disk>(
    raft: &Raft<RT, D>,
    group: GroupId,
    change: GroupChange,
    leave: impl AsyncFnOnce() -> Result<(), Refusal>,
) -> Result<(), GroupSetback> {
    tracing::info!(%group, ?change, "changing group membership");
    match change {
        GroupChange::AddLearner(node) => raft.add_learner(node).await.map_err(members_error),
        GroupChange::RemoveLearner(node) => raft.remove_learner(node).await.map_err(members_error),
        GroupChange::Voters(voters) => raft.change_voters(voters).await.map_err(members_error),
        GroupChange::Leave => leave().await.map_err(GroupSetback::NotYet),
        GroupChange::HandOver(to) => raft.hand_over_if_ready(to).await.map_err(transfer_error),
        GroupChange::Lead(to) => raft.hand_over(to).await.map_err(transfer_error),
    }
}

fn members_error(error: MembersError) -> GroupSetback {
    let message = error.to_string();
    match error {
        MembersError::NotLeader { .. } | MembersError::Stopped => GroupSetback::NotLeader,
        MembersError::Unknown(_)
        | MembersError::UnderWay
        | MembersError::Silent(_)
        | MembersError::Behind { .. } => GroupSetback::NotYet(Refusal::Conflict(message)),
        MembersError::Unadmitted(_) | MembersError::Voter(_) => {
            GroupSetback::Refused(Refusal::Conflict(message))
        }
        MembersError::Size(_) => GroupSetback::Refused(Refusal::Invalid(message)),
        MembersError::NoQuorum => GroupSetback::Refused(Refusal::Unavailable(message)),
    }
}

fn transfer_error(error: TransferError) -> GroupSetback {
    let message = error.to_string();
    match error {
        TransferError::NotLeader | TransferError::Stopped => GroupSetback::NotLeader,
        TransferError::Behind(_) | TransferError::Silent(_) => {
            GroupSetback::NotYet(Refusal::Conflict(message))
        }
        TransferError::NotVoter(_) | TransferError::Gone(_) => {
            GroupSetback::Refused(Refusal::Conflict(message))
        }
        TransferError::Late(_) => GroupSetback::Refused(Refusal::Timeout(message)),
    }
}
