//! `/v1/cluster/diagnosis`: gathers facts from every node, and derives findings from them.
//! `/v1/cluster/blobs` reports one part of those facts.
//!
//! No request here needs a quorum.

mod checks;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join, join_all};
use quorate_types::doctor::Diagnosis;
use quorate_types::http::{BlobStatus, ServerBlobs};
use quorate_types::service::op;
use tokio::time::{Instant, sleep};

use self::checks::Facts;
use crate::server::answer::Json;
use crate::server::route::Param;
use crate::server::{ApiResult, Input};

/// A node that does not report within this time is left out, as it is from `GET /v1/cluster`.
const EXAMINE_MS: u64 = 1000;
/// The time that an election, a reconnection or a follower gets before it becomes a finding.
const SETTLE: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(250);

pub(crate) const QUICK: Param = Param::new::<bool>(
    "quick",
    "With `true`, the node does not wait for passing faults to end, and finds no lagging member.",
);

pub(crate) async fn diagnosis(input: &Input) -> ApiResult<Json<Diagnosis>> {
    let is_quick = input.params.flag("quick")?.unwrap_or(false);
    let settled = Instant::now() + SETTLE.min(Duration::from_millis(input.deadline() / 2));
    let mut facts = gather(input).await?;
    if is_quick {
        return Ok(Json(facts.diagnose()));
    }
    // A busy follower is always a little behind. One that lags does not even reach these indexes.
    let expected = facts.highest_indexes();
    loop {
        facts.expected.clone_from(&expected);
        let diagnosis = facts.diagnose();
        if Instant::now() >= settled || !diagnosis.findings.iter().any(checks::may_pass) {
            return Ok(Json(diagnosis));
        }
        sleep(PAUSE).await;
        facts = gather(input).await?;
    }
}

pub(crate) async fn blobs(input: &Input) -> ApiResult<Json<BlobStatus>> {
    let own = input.request(op::examine(None)).await?;
    let members = input.request(op::member_details()).await?;

    // Waiting for a server that is known to be down would only delay the answer.
    let peers = members.iter().filter(|it| it.role.is_server()).map(|it| &it.member);
    let peers = peers.filter(|peer| peer.node != own.node && peer.status != "down");
    let examined =
        peers.map(|peer| input.api.request_raw(op::examine(Some(peer.node)), EXAMINE_MS));
    let reports = join_all(examined).await.into_iter().flatten().chain([own]);

    let mut status = BlobStatus::default();
    let servers = reports.filter_map(|facts| Some(ServerBlobs::of(facts.node, &facts.blobs?)));
    status.servers.extend(servers);
    status.servers.sort_by_key(|server| server.node);
    Ok(Json(status))
}

async fn gather(input: &Input) -> ApiResult<Facts> {
    let own = input.request(op::examine(None)).await?;
    let members = input.request(op::member_details()).await?;
    let peers = members.iter().map(|it| it.member.node).filter(|node| *node != own.node);
    let examine = |node| input.api.request_raw(op::examine(Some(node)), EXAMINE_MS);
    let (views, peers) = join(input.request(op::cluster()), join_all(peers.map(examine))).await;
    let peers = peers.into_iter().flatten();
    let (restricted, expected) =
        (input.api.node.restrictions().into_keys().collect(), BTreeMap::new());
    let tokens = input.api.node.tokens();
    let cluster_time = input.api.node.cluster_time(own.time);
    Ok(Facts {
        own,
        tokens,
        cluster_time,
        peers: peers.collect(),
        members,
        restricted,
        views: views?,
        expected,
    })
}
