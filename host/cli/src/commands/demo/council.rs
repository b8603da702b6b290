//! The demo's council workload: proposes decisions continuously while one member is Byzantine, then
//! checks that the member was caught and that nothing forked.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use quorate_client::{Client, ClientOptions};
use quorate_types::council::{Decided, Proposal};
use quorate_types::kv::Value;
use quorate_types::service::{Consistency, TaskFilter};
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{Digest, NodeId};
use serde::Serialize;

use super::context::STALL_TIMEOUT;

const TASK_PAGE: u32 = 1_000;
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Decisions between checks for evidence, once the rest of the demo is done.
const CHECK_EVERY: u64 = 16;
/// Decisions per page, and the long-poll timeout in milliseconds.
const PAGE: u32 = 1_000;
const WAIT_MS: u64 = 1_000;

/// The council's part of the summary. Field names are public JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct BftReport {
    pub(crate) decided: u64,
    /// Members whose decisions differ from the first member's.
    pub(crate) forks: u64,
    /// 1 if the Byzantine member was caught signing conflicting messages.
    #[serde(rename = "liars_caught")]
    pub(crate) caught: u64,
    pub(crate) wrongly_accused: u64,
    pub(crate) findings: ResultCounts,
}

/// Counts of attested task results, compared with the accepted results.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct ResultCounts {
    pub(crate) signed: u64,
    /// Results from the Byzantine node that were outvoted.
    pub(crate) forged: u64,
    /// Results from honest nodes that were outvoted.
    pub(crate) wrongly_outvoted: u64,
    /// Results from the Byzantine node that were accepted.
    pub(crate) believed: u64,
}

impl ResultCounts {
    pub(crate) async fn count(client: &Client, byzantine: NodeId) -> anyhow::Result<Self> {
        let namespace = NAMESPACE_DEFAULT.to_owned();
        let mut filter = TaskFilter { namespace, limit: TASK_PAGE, ..TaskFilter::default() };
        let mut counts = Self::default();
        loop {
            let page = client.tasks(&filter, Consistency::Linearizable).await?;
            for task in &page.tasks {
                for attested in &task.found {
                    counts.signed += 1;
                    match (attested.witness.node == byzantine, task.is_outvoted(attested)) {
                        (true, false) => counts.believed += 1,
                        (true, true) => counts.forged += 1,
                        (false, true) => counts.wrongly_outvoted += 1,
                        (false, false) => {}
                    }
                }
            }
            if page.cursor.is_none() {
                return Ok(counts);
            }
            filter.cursor = page.cursor;
        }
    }
}

impl BftReport {
    pub(crate) fn is_clean(&self) -> bool {
        let Self { decided, forks, caught, wrongly_accused, findings } = *self;
        let ResultCounts { signed: _, forged, wrongly_outvoted, believed } = findings;
        let is_caught = decided > 0 && caught == 1 && forged > 0;
        is_caught && [forks, wrongly_accused, wrongly_outvoted, believed] == [0; 4]
    }
}

/// One client per council member. The last member is Byzantine.
pub(crate) struct Council(Vec<Client>);

impl Council {
    pub(crate) fn new(urls: &[String], token: &str) -> anyhow::Result<Self> {
        let client =
            |url: &String| Client::new(ClientOptions::new([url.clone()], Some(token.to_owned())));
        Ok(Self(urls.iter().map(client).collect::<Result<_, _>>()?))
    }

    fn honest(&self) -> &[Client] {
        &self.0[..self.0.len().saturating_sub(1)]
    }

    /// Proposes decisions until `stop` is set and the Byzantine member is caught or the wait times
    /// out. Then compares the members' decisions.
    pub(crate) async fn run(self, client: Client, stop: &AtomicBool) -> anyhow::Result<BftReport> {
        let (mut decided, mut since, mut deadline) = (0_u64, Instant::now(), None);
        loop {
            let key = decided.to_string();
            let proposal =
                Proposal { topic: "demo".to_owned(), value: Value::from(key.as_str()), key };
            let height = match client.decide(&proposal).await {
                Ok(done) => done.height,
                // There is no quorum while one member is down and another is Byzantine. The
                // idempotency key makes the retry safe.
                Err(_error) if since.elapsed() < STALL_TIMEOUT => {
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
                Err(error) => return Err(error).context("the council has stalled"),
            };
            (decided, since) = (decided + 1, Instant::now());
            if !stop.load(Ordering::Relaxed) || !decided.is_multiple_of(CHECK_EVERY) {
                continue;
            }
            let deadline = *deadline.get_or_insert(since + STALL_TIMEOUT);
            let (caught, wrongly_accused) = self.accusations().await;
            if caught || since > deadline {
                let (caught, forks) = (u64::from(caught), self.forks(height).await?);
                let findings = ResultCounts::default();
                return Ok(BftReport { decided, forks, caught, wrongly_accused, findings });
            }
        }
    }

    /// Whether an honest member accuses the Byzantine one, and how many other members are accused.
    async fn accusations(&self) -> (bool, u64) {
        let (mut caught, mut accused) = (false, BTreeSet::<Digest>::new());
        for client in self.honest() {
            // A killed member may not have restarted yet.
            let Ok(status) = client.council().await else { continue };
            let byzantine = status.members.last().map(|member| member.key);
            caught |= status.liars.iter().any(|proof| Some(proof.key) == byzantine);
            let keys = status.liars.iter().map(|proof| proof.key);
            accused.extend(keys.filter(|key| Some(*key) != byzantine));
        }
        (caught, u64::try_from(accused.len()).unwrap_or(u64::MAX))
    }

    async fn forks(&self, height: u64) -> anyhow::Result<u64> {
        let mut known = Vec::new();
        for client in &self.0 {
            let fetched = tokio::time::timeout(STALL_TIMEOUT, decisions(client, height)).await;
            known.push(fetched.context("a council member did not catch up")??);
        }
        let forks = known.iter().filter(|decisions| Some(*decisions) != known.first()).count();
        Ok(u64::try_from(forks)?)
    }
}

async fn decisions(client: &Client, height: u64) -> anyhow::Result<Vec<Decided>> {
    let (mut all, mut after) = (Vec::new(), 0);
    while after < height {
        let page = client.council_decisions(after, None, PAGE, WAIT_MS).await?;
        after = page.after;
        all.extend(page.decisions.into_iter().filter(|decided| decided.height <= height));
    }
    Ok(all)
}
