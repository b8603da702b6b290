//! `/v1/cluster/compact`: erases deleted data from every node.

use quorate_types::RequestError;
use quorate_types::compaction::Compaction;

use crate::server::answer::Json;
use crate::server::{ApiResult, Closing, Input};

/// The request has no deadline, because its time grows with the data. Closing it stops the work.
pub(crate) async fn compact(input: &Input) -> ApiResult<Json<Compaction>> {
    let run = async { Ok(input.api.node.compact().await?) };
    let identity = input.identity(&input.key_scope(), &());

    let mut closing = input.api.closing();
    tokio::select! {
            compaction = input.once(identity, run) => {
    let compaction = compaction?;
    input.audit("complete", compaction.complete);
    Ok(Json(compaction))
    }
            () = Closing::wait(&mut closing) => {
                Err(RequestError::Unavailable("this node is stopping".to_owned()).into())
            }
        }
}
