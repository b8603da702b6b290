//! `quorate member ls`: the members, with the blobs that each server lacks.

use std::time::Duration;

use quorate_types::http::ServerBlobs;
use quorate_types::member::MemberDetail;
use quorate_types::restriction::WithRestriction;
use serde::Serialize;

use super::restrict;
use crate::commands::{Session, or_dash};
use crate::output::Table;

/// The answering node waits a second for its peers.
const BLOBS_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Serialize)]
struct Listing {
    members: Vec<Listed>,
}

#[derive(Serialize)]
struct Listed {
    #[serde(flatten)]
    member: WithRestriction<MemberDetail>,
    #[serde(skip_serializing_if = "Option::is_none")]
    blobs: Option<ServerBlobs>,
}

impl Session<'_> {
    pub(super) async fn list_members(&self) -> anyhow::Result<()> {
        let members = self.client.members_with_restrictions().await?;

        // The list matters most when the cluster is in trouble, so it does not depend on the counts.
        let status = tokio::time::timeout(BLOBS_TIMEOUT, self.client.blob_status()).await;
        let servers = status.ok().and_then(Result::ok).unwrap_or_default().servers;

        let listed = members.into_iter().map(|member| {
            let blobs = servers.iter().find(|it| it.node == member.record.member.node).copied();
            Listed { member, blobs }
        });
        let listing = Listing { members: listed.collect() };
        self.output.list(&listing, &listing.members, table)
    }
}

fn table(members: &[Listed]) -> Table {
    let headers = [
        "NODE",
        "NAME",
        "STATUS",
        "INCARNATION",
        "ADDRESS",
        "HTTP",
        "PEER",
        "ROLE",
        "LABELS",
        "RESTRICTED",
        "BLOBS",
    ];
    let mut table = Table::new(&headers);
    for Listed { member: WithRestriction { record, restriction }, blobs } in members {
        let MemberDetail { member, role, labels } = record;
        let labels: Vec<_> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        table.row([
            member.node.to_string(),
            member.name.clone(),
            member.status.clone(),
            member.incarnation.to_string(),
            member.address.clone(),
            or_dash(member.api.as_ref()),
            member.peer.clone(),
            role.to_string(),
            or_dash((!labels.is_empty()).then(|| labels.join(","))),
            restrict::cell(restriction.as_ref()),
            or_dash(blobs.as_ref().map(blobs_cell)),
        ]);
    }
    table
}

fn blobs_cell(blobs: &ServerBlobs) -> String {
    if blobs.missing == 0 {
        return "ok".to_owned();
    }

    let mut cell = format!("{} missing", blobs.missing);
    if blobs.lost > 0 {
        cell += &format!(", {} lost", blobs.lost);
    }
    if blobs.lacks_space {
        cell += ", no space";
    }
    cell
}
