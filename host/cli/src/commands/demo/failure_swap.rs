//! The demo's last part: swaps the failure policy while one agent fails every call.
//!
//! The calls are not idempotent, so no policy may repeat them. Under `fixed-retry`, the failing
//! agent therefore fails its share of the calls. Under `standard`, its circuit breaker opens.

use std::io::Write as _;
use std::time::Duration;

use anyhow::Context as _;
use quorate_client::{CallRequest, PolicySource};
use quorate_node::builtin::testing::FAILING_AGENT;
use quorate_types::rollout::Plan;
use serde::Serialize;
use tempfile::NamedTempFile;
use tokio::sync::watch;

use super::chaos;
use super::context::Demo;

const CALLERS: usize = 8;
/// The number of calls that are measured under each policy.
const CALLS: u64 = 1_000;
const TIMEOUT: Duration = Duration::from_secs(120);
const POLICIES: [&str; 2] = ["fixed-retry", "standard"];

/// The calls to a pool with one failing agent, before and after the swap.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct FailureSwap {
    pub(crate) before: Phase,
    pub(crate) after: Phase,
}

/// The calls that ended while one policy was active.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Phase {
    pub(crate) policy: &'static str,
    pub(crate) calls: u64,
    pub(crate) failed: u64,
}

impl FailureSwap {
    /// Whether the new policy at least halved the failures.
    pub(crate) const fn had_effect(&self) -> bool {
        2 * self.after.failed < self.before.failed
    }
}

/// Writes the failing agent's component to a file that a node's config can name.
pub(crate) fn failing_agent() -> anyhow::Result<NamedTempFile> {
    let mut file = NamedTempFile::with_suffix(".wasm").context("cannot create a temporary file")?;
    file.write_all(FAILING_AGENT).context("cannot write the failing agent's component")?;
    Ok(file)
}

pub(crate) async fn run(demo: &Demo) -> anyhow::Result<FailureSwap> {
    // This balancer ignores errors, so only the failure policy can avoid the agent.
    chaos::apply(demo, "round-robin").await?;
    let [old, new] = POLICIES;
    // No call is sent earlier, because the default policy would already open the breaker.
    apply(demo, old).await?;
    let phase = watch::Sender::new(Phase::default());
    let measure = async |policy| {
        phase.send_replace(Phase { policy, calls: 0, failed: 0 });
        anyhow::Ok(*phase.subscribe().wait_for(|phase| phase.calls == CALLS).await?)
    };
    let swap = async {
        let before = measure(old).await?;
        apply(demo, new).await?;
        Ok(FailureSwap { before, after: measure(new).await? })
    };
    let caller = async || {
        loop {
            let failed = demo.client.call(&CallRequest::new("echo", "hello")).await.is_err();
            phase.send_modify(|phase| {
                if phase.calls < CALLS {
                    phase.calls += 1;
                    phase.failed += u64::from(failed);
                }
            });
        }
    };
    tokio::select! {
        swap = tokio::time::timeout(TIMEOUT, swap) => swap.context("the calls stalled")?,
        _never = futures::future::join_all((0..CALLERS).map(|_nth| caller())) => {
            unreachable!("the callers run until they are dropped")
        }
    }
}

async fn apply(demo: &Demo, policy: &str) -> anyhow::Result<()> {
    let source = PolicySource::Builtin(policy.to_owned());
    let applied = demo.client.apply_policy("failure", source, Plan::default()).await;
    applied.with_context(|| format!("cannot apply failure policy {policy}"))?;
    demo.set_status(format!("one agent fails every call, under failure policy {policy}"));
    Ok(())
}
