//! `quorate node drain`: moves leadership and work away from a node, or lets them return.

use std::time::{Duration, Instant};

use quorate_client::ClientError;
use quorate_types::problem::ProblemKind;
use quorate_types::view::MemberView;
use quorate_types::{NodeId, parse};
use serde_json::json;

use crate::args::cluster::DrainArgs;
use crate::commands::wait_hint::with_hint;
use crate::commands::{Session, prior_state, resolve_context};
use crate::context::store;
use crate::exit::{Exit, fatal};
use crate::output::{notice, warn};

/// The time that running tasks and calls get to finish if `--timeout` is not given.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(600);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

impl Session<'_> {
    pub(crate) async fn drain(&self, args: &DrainArgs) -> anyhow::Result<()> {
        let node = match args.node.as_deref() {
            Some(wanted) => match wanted.parse() {
                Ok(id) => id,
                Err(_name) => self.member_named(wanted).await?,
            },
            None => self.addressed_member().await?,
        };
        let done = json!({ "node": node, "drained": !args.undo });
        if args.undo {
            let members = prior_state(self.client.members().await)?.unwrap_or_default();
            self.client.undrain(node).await?;
            if members.iter().any(|member| member.node == node && member.status == "alive") {
                warn(format!("{node} was not drained"));
            }
            return self.output.emit(&done, |_| format!("{node} takes work again"));
        }
        let draining = self.await_drain(node, self.global.timeout.unwrap_or(DRAIN_TIMEOUT));
        let hint = format!("note: waiting for {node} to hand over leadership and finish its work");
        with_hint(draining, async { notice(&hint) }).await?;
        self.output.emit(&done, |_| format!("{node} is drained, and can be stopped"))?;
        notice(&format!("next, after maintenance: quorate node drain {} --undo", node.0));
        Ok(())
    }

    /// Repeats the request, because each timeout tells what is left.
    async fn await_drain(&self, node: NodeId, timeout: Duration) -> Result<(), ClientError> {
        let started = Instant::now();
        let left = || timeout.saturating_sub(started.elapsed());

        while left() > 2 * PROGRESS_INTERVAL {
            match self.client.drain(node, PROGRESS_INTERVAL).await {
                Err(ClientError::Refused(problem)) if problem.kind == ProblemKind::Timeout => {
                    notice(&format!("note: {}", problem.detail));
                }
                result => return result,
            }
        }
        self.client.drain(node, left()).await
    }

    async fn member_named(&self, name: &str) -> anyhow::Result<NodeId> {
        let members = self.client.members().await?;
        only(&members, |member| member.name == name).ok_or_else(|| {
            fatal(
                Exit::NotFound,
                format!("no single member is named `{name}`"),
                "quorate member ls",
            )
        })
    }

    /// The one member at the URLs that the user gave, or that `node start` saved on this machine.
    async fn addressed_member(&self) -> anyhow::Result<NodeId> {
        let context = resolve_context(self.global)?;
        let urls = match &context.name {
            Some(name) => store::load(name)?.urls,
            None => context.urls,
        };
        let members = self.client.members().await?;
        let address = |url: &str| {
            let url = parse::url(url).ok()?;
            Some((url.host_str()?.replace("localhost", "127.0.0.1"), url.port()))
        };
        let wanted: Vec<_> = urls.iter().filter_map(|url| address(url)).collect();
        let is_addressed = |member: &MemberView| {
            member.api.as_deref().and_then(address).is_some_and(|api| wanted.contains(&api))
        };
        only(&members, is_addressed).ok_or_else(|| {
            let next = "pass an id or a name from `quorate member ls`: quorate node drain NODE";
            fatal(Exit::Usage, "cannot tell which node to drain from the URL", next)
        })
    }
}

fn only(members: &[MemberView], is_wanted: impl Fn(&MemberView) -> bool) -> Option<NodeId> {
    let mut found = members.iter().filter(|member| is_wanted(member));
    found.next().filter(|_first| found.next().is_none()).map(|member| member.node)
}
