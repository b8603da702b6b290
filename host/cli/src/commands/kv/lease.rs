//! `quorate kv lease`: grants, renews, revokes and lists key leases.

use std::time::Duration;

use quorate_client::{ClientError, StreamSession};
use quorate_types::http::{KvLeases, Renewed};
use quorate_types::kv::{LeaseId, LeaseInfo};
use quorate_types::problem::ProblemKind;
use tokio::time::Instant;

use crate::args::kv::LeaseCommand;
use crate::commands::{Session, prior_state};
use crate::exit::{Exit, fatal};
use crate::output::{Table, notice, warn};
use crate::signals::Signals;

const PAGE: u32 = 1000;
const KEEPALIVES_PER_TTL: u32 = 3;

impl Session<'_> {
    pub(crate) async fn lease(&self, cmd: &LeaseCommand) -> anyhow::Result<()> {
        let namespace = self.global.namespace();
        match cmd {
            LeaseCommand::Grant { partition_key, ttl } => {
                let link = self.client.connect_stream().await?;
                let info = link.grant(namespace, partition_key, *ttl).await?;
                // Print only the id, for use in shell substitutions.
                self.output.item(&info, |info| {
                    let mut table = Table::fields();
                    table.row([info.lease.to_string()]);
                    table
                })
            }
            LeaseCommand::KeepAlive { lease, once } => self.keep_alive(*lease, *once).await,
            LeaseCommand::Revoke { lease } => {
                let link = self.client.connect_stream().await?;
                self.check_lease_namespace(&link, *lease).await?;
                let is_absent =
                    prior_state(has_lease(&link, namespace, *lease).await)? == Ok(false);
                link.revoke(namespace, *lease).await?;
                if is_absent {
                    warn(format!("nothing was revoked: {lease} has ended, or never existed"));
                }
                let done = serde_json::json!({ "lease": lease, "revoked": true });
                self.output.item(&done, |_| {
                    let mut table = Table::fields();
                    let state = if is_absent { "does not exist" } else { "revoked" };
                    table.note(format!("{lease} {state}"));
                    table
                })
            }
            LeaseCommand::Ls => self.lease_ls().await,
        }
    }

    /// Fails if the given namespace does not have the lease.
    async fn check_lease_namespace(
        &self,
        link: &StreamSession,
        lease: LeaseId,
    ) -> anyhow::Result<()> {
        let Some(namespace) = self.global.given_namespace() else { return Ok(()) };
        if has_lease(link, namespace, lease).await? {
            return Ok(());
        }
        let message = format!("namespace `{namespace}` has no lease {lease}");
        Err(fatal(Exit::NotFound, message, format!("quorate kv lease ls{}", self.namespace_flag())))
    }

    /// Renews the lease, retrying a failed keepalive until the TTL would have expired.
    async fn keep_alive(&self, lease: LeaseId, once: bool) -> anyhow::Result<()> {
        let link = self.client.connect_stream().await?;
        self.check_lease_namespace(&link, lease).await?;
        let mut signals = Signals::listen()?;
        let mut expiry = Instant::now();
        loop {
            let sent = Instant::now();
            let pause = match link.keep_alive(lease).await {
                Ok(ttl) => {
                    expiry = sent + ttl;
                    let term_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
                    self.output
                        .emit(&Renewed { term_ms }, |_| format!("{lease} renewed, TTL {ttl:?}"))?;
                    ttl / KEEPALIVES_PER_TTL
                }
                Err(error)
                    if error.kind() != Some(ProblemKind::NotFound) && Instant::now() < expiry =>
                {
                    notice(&format!("{error}; retrying"));
                    Duration::ZERO
                }
                Err(error) => return Err(error.into()),
            };
            if once {
                return Ok(());
            }
            tokio::select! {
                _signal = signals.next() => return Ok(()),
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    async fn lease_ls(&self) -> anyhow::Result<()> {
        let link = self.client.connect_stream().await?;
        let mut leases: Vec<LeaseInfo> = Vec::new();
        loop {
            let after = leases.last().map(|info| info.lease);
            let page = link.leases(self.global.namespace(), after, PAGE).await?;
            let more = KvLeases::page(page, PAGE);
            leases.extend(more.leases);
            if more.cursor.is_none() {
                break;
            }
        }
        let all = KvLeases { leases, cursor: None };
        self.output.list(&all, &all.leases, |leases| {
            let mut table = Table::new(&["LEASE", "PARTITION KEY", "TTL", "ATTACHED"]);
            for info in leases {
                table.row([
                    info.lease.to_string(),
                    info.segment.clone(),
                    format!("{:?}", Duration::from_millis(info.ttl_ms)),
                    info.holds.to_string(),
                ]);
            }
            table
        })
    }
}

async fn has_lease(
    link: &StreamSession,
    namespace: &str,
    lease: LeaseId,
) -> Result<bool, ClientError> {
    let before = lease.0.checked_sub(1).map(LeaseId);
    Ok(link.leases(namespace, before, 1).await?.iter().any(|info| info.lease == lease))
}
