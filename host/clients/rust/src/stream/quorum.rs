//! Noticing that a session's node has no quorum, and waiting for the search for another node.

use quorate_types::RequestError;
use quorate_types::problem::ProblemKind;
use quorate_types::stream_protocol::ServerFrame;
use tokio::task::JoinHandle;

/// Waits for the search's result. Never resolves if no search is running.
pub(super) async fn found(search: &mut Option<JoinHandle<Option<usize>>>) -> Option<usize> {
    match search {
        Some(searching) => searching.await.ok().flatten(),
        None => std::future::pending().await,
    }
}

/// Whether the response suggests a partitioned node, which has no leader or waits for the old one.
pub(super) fn has_no_quorum(response: &ServerFrame) -> bool {
    let is_unavailable = |error: &RequestError| {
        matches!(error, RequestError::Unavailable(_) | RequestError::Timeout(_))
    };
    match response {
        ServerFrame::Kv(_, Err(error))
        | ServerFrame::Read(_, Err(error))
        | ServerFrame::Renewed(_, Err(error))
        | ServerFrame::Exchanged(_, Err(error))
        | ServerFrame::Submitted(_, Err(error)) => is_unavailable(error),
        // A batch spans several groups, so each task has its own result.
        ServerFrame::Submitted(_, Ok(each)) => {
            !each.is_empty() && each.iter().all(|one| one.as_ref().is_err_and(is_unavailable))
        }
        ServerFrame::Exchanged(_, Ok(exchanged)) => {
            let mut problems = exchanged.results.iter().map(|one| one.problem.as_ref());
            let kinds = [ProblemKind::Unavailable, ProblemKind::Timeout];
            !exchanged.results.is_empty()
                && problems.all(|one| one.is_some_and(|problem| kinds.contains(&problem.kind)))
        }
        ServerFrame::Kv(_, Ok(_))
        | ServerFrame::Called(..)
        | ServerFrame::Broadcast(..)
        | ServerFrame::Proxy(..)
        | ServerFrame::Read(_, Ok(_))
        | ServerFrame::Renewed(_, Ok(_))
        | ServerFrame::Changed(..) => false,
    }
}
