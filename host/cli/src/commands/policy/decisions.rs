//! Reads the recorded decisions about the work of a slot from each node.

use std::time::Duration;

use quorate_client::{Client, ClientError};
use quorate_types::ErrorCode;
use quorate_types::policy_slot::{PolicyScope, PolicySlotName, is_scoped};
use quorate_types::replay::{DetailedDecision, FailureDecision};
use quorate_types::service::Consistency;
use quorate_types::view::PolicyView;
use serde::Serialize;

use super::scopes::{command, is_in_use};
use crate::commands::Session;
use crate::context::Context;
use crate::exit::{Exit, fatal};
use crate::output::notice;

#[derive(Serialize)]
pub(super) struct History<T = DetailedDecision> {
    pub(super) url: String,
    pub(super) decisions: Vec<T>,
    /// The failure policy's decisions, if both slots are shown.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) failures: Vec<FailureDecision>,
}

/// The place where the decisions about a slot's work are recorded.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The slot itself.
    Own(String),
    /// The scope has no policy, so its work is among that of these other slots.
    Shared { scope: PolicyScope, slots: Vec<String> },
}

impl Source {
    pub(super) fn of(slot: &str, policies: &[PolicyView]) -> Self {
        let in_use = policies.iter().filter(|policy| is_in_use(policy));
        Self::among(slot, in_use.filter_map(|policy| PolicySlotName::parse(&policy.slot)).collect())
    }

    fn among(slot: &str, in_use: Vec<PolicySlotName>) -> Self {
        let missing =
            PolicySlotName::parse(slot).filter(|it| is_scoped(slot) && !in_use.contains(it));
        let Some(PolicySlotName { kind, scope }) = missing else {
            return Self::Own(slot.to_owned());
        };

        // A new slot would take work only from slots of lower precedence.
        let loses_work = |other: &PolicySlotName| {
            let namespaces = scope.namespace.as_ref().zip(other.scope.namespace.as_ref());
            other.kind == kind && other.scope > scope && namespaces.is_none_or(|(a, b)| a == b)
        };
        let mut others: Vec<_> = in_use.into_iter().filter(loses_work).collect();
        others.push(kind.into());
        others.sort();
        others.dedup();

        // A slot that encloses the scope leaves none of its work to later ones.
        if let Some(last) = others.iter().position(|other| other.scope.encloses(&scope)) {
            others.truncate(last + 1);
        }
        Self::Shared { scope, slots: others.iter().map(ToString::to_string).collect() }
    }

    pub(super) fn slots(&self) -> &[String] {
        match self {
            Self::Own(slot) => std::slice::from_ref(slot),
            Self::Shared { slots, .. } => slots,
        }
    }

    /// Reads a node's latest routing decisions, oldest first.
    pub(super) async fn routing(
        &self,
        client: &Client,
        last: u32,
    ) -> Result<Vec<DetailedDecision>, ClientError> {
        let (scope, slots) = match self {
            Self::Own(slot) => return client.detailed_decisions(slot, last).await,
            Self::Shared { scope, slots } => (scope, slots),
        };

        let mut found = Vec::new();
        for slot in slots {
            let all = client.detailed_decisions(slot, u32::MAX).await?;
            found.extend(all.into_iter().filter(|record| covers(scope, &record.decision.pool)));
        }
        Ok(latest(found, last, |record| record.decision.ago_ms))
    }

    /// Reads a node's latest decisions on failures, oldest first. They name neither a namespace nor
    /// a capability, so those of a shared slot include other work.
    pub(super) async fn failures(
        &self,
        client: &Client,
        last: u32,
    ) -> Result<Vec<FailureDecision>, ClientError> {
        let mut found = Vec::new();
        for slot in self.slots() {
            found.extend(client.failure_decisions_in(slot, last).await?);
        }
        Ok(latest(found, last, |record| record.ago_ms))
    }
}

fn latest<T>(mut records: Vec<T>, last: u32, ago_ms: impl Fn(&T) -> u64) -> Vec<T> {
    records.sort_by_key(|record| std::cmp::Reverse(ago_ms(record)));
    let older = records.len().saturating_sub(usize::try_from(last).unwrap_or(usize::MAX));
    records.split_off(older)
}

/// Whether a scope includes a decision's `pool`, which is the text of the work's `Requirements`.
fn covers(scope: &PolicyScope, pool: &str) -> bool {
    let parts = pool.strip_prefix('[').and_then(|rest| rest.split_once("] in namespace `"));
    let Some((capabilities, rest)) = parts else { return false };

    let is_namespace = |name: &String| rest.rsplit_once('`').is_some_and(|(own, _)| own == name);
    let is_required =
        |name: &String| format!(", {capabilities}, ").contains(&format!(", {name}, "));
    scope.namespace.as_ref().is_none_or(is_namespace)
        && scope.capability.as_ref().is_none_or(is_required)
}

impl Session<'_> {
    /// Lists the slots from a node's own state, because decisions can be read without a leader.
    pub(super) async fn known_slots(&self) -> anyhow::Result<Vec<PolicyView>> {
        Ok(self.client.policies(Consistency::Stale).await?.policies)
    }

    /// Finds the decisions about a slot's work, and says so if other slots made them.
    pub(super) async fn locate(&self, slot: &str, known: &[PolicyView]) -> anyhow::Result<Source> {
        let source = Source::of(slot, known);
        let (Source::Shared { slots, .. }, Some(widest)) = (&source, source.slots().last()) else {
            return Ok(source);
        };

        // The first refusal means that the token cannot use the slot at all.
        self.client.decisions(slot, 0).await?;
        if let Err(error) = self.client.decisions(widest, 0).await
            && error.code() == Some(ErrorCode::PermissionDenied)
        {
            let message = format!(
                "slot `{slot}` has no policy, and this token cannot read the decisions of slot \
                 `{widest}`, which serves its work"
            );
            return Err(fatal(Exit::Denied, message, command("apply POLICY --shadow 10m", slot)));
        }

        let slots = slots.join(", ");
        notice(&format!("note: slot {slot} has no policy; looking for its work in: {slots}"));
        Ok(source)
    }
}

/// Reads from each node of the context separately, because each records its own decisions.
pub(super) async fn gather<T>(
    context: &Context,
    timeout: Duration,
    read: impl AsyncFn(&Client) -> Result<(Vec<T>, Vec<FailureDecision>), ClientError>,
) -> anyhow::Result<Vec<History<T>>> {
    let (mut nodes, mut failed) = (Vec::new(), Vec::new());
    for url in &context.urls {
        match read(&context.client_of(vec![url.clone()], timeout)?).await {
            Ok((decisions, failures)) => {
                nodes.push(History { url: url.clone(), decisions, failures })
            }
            Err(error) => failed.push((url, error)),
        }
    }
    // Fail only if no node responded; partial results are still useful.
    if let Some((_url, error)) = failed.pop_if(|_failed| nodes.is_empty()) {
        return Err(error.into());
    }
    for (url, error) in failed {
        notice(&format!("note: skipping {url}: {error}"));
    }
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use quorate_types::{NodeId, Requirements};

    use super::*;

    fn name(slot: &str) -> PolicySlotName {
        PolicySlotName::parse(slot).expect("a policy slot")
    }

    #[test]
    fn pool_text_matches_like_its_requirements() {
        let capabilities = ["gpu".to_owned(), "llm".to_owned()];
        let plain = Requirements::new("shop", &capabilities);
        let http =
            Requirements { passthrough: true, excluded_nodes: vec![NodeId(2)], ..plain.clone() };

        for wanted in [plain, http, Requirements::new("shops", &["llm2".to_owned()])] {
            for scope in
                ["capability=llm", "capability=gp", "namespace=shop", "namespace=a/capability=gpu"]
            {
                let scope = name(&format!("balancer/{scope}")).scope;
                assert_eq!(covers(&scope, &wanted.to_string()), scope.covers(&wanted), "{wanted}");
            }
        }
    }

    #[test]
    fn scope_without_slot_reads_the_slots_that_would_lose_its_work() {
        let in_use =
            ["balancer/namespace=a", "balancer/namespace=a/capability=x", "failure/namespace=b"];
        let slots = |slot| Source::among(slot, in_use.map(name).into()).slots().join(" ");

        assert_eq!(slots("balancer"), "balancer");
        assert_eq!(slots("balancer/namespace=a"), "balancer/namespace=a");
        assert_eq!(slots("balancer/namespace=b"), "balancer");
        assert_eq!(slots("balancer/capability=x"), "balancer/namespace=a balancer");
        assert_eq!(slots("balancer/namespace=a/capability=y"), "balancer/namespace=a");
    }
}
