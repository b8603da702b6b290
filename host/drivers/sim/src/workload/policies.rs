//! The policy workload: an operator replaces the balancer or the failure policy every few seconds,
//! for the whole cluster or for one scope.

use std::time::Duration;

use crate::runtime::SimRuntime;
use bytes::Bytes;
use openraft_rt::AsyncRuntime as _;
use quorate_ledger::{SLOT_BALANCER, SLOT_FAILURE};
use quorate_types::policy_slot::{SlotRequest, is_scoped};
use quorate_types::rng::Rng;
use quorate_types::rollout::{Plan, Stage};
use quorate_types::{Digest, NodeService as _, Reply, Request};

use super::Api;

/// Each slot with the policies that take turns in it.
pub(super) const SLOTS: [(&str, &[&str]); 2] = [
    (SLOT_BALANCER, &["round-robin", "bounded-hash", "peak-ewma"]),
    (SLOT_FAILURE, &["standard", "fixed-retry", "adaptive-retry"]),
];
/// Scopes that overlap, so that their precedence matters. `outside` is the external workers'.
pub(super) const SCOPED_SLOTS: [(&str, &[&str]); 3] = [
    ("balancer/capability=outside", SLOTS[0].1),
    ("balancer/namespace=default", SLOTS[0].1),
    ("failure/capability=outside", SLOTS[1].1),
];
/// A swap first prepares the policy on every member.
const TIMEOUT_MS: u64 = 10_000;

/// Draws a rollout plan: immediate or with shadow and canary stages, with or without a soak period.
fn plan(rng: &mut Rng) -> Plan {
    let stage = |share_ppm| Stage { share_ppm, span_ms: 500 };
    let stages = if rng.bernoulli(300_000) { vec![stage(0), stage(250_000)] } else { Vec::new() };
    Plan { stages, soak_ms: 2_000 * rng.below(2), ..Plan::default() }
}

pub(super) async fn run(api: Api, mut rng: Rng, (slot, policies): (&str, &[&str])) {
    let mut count = 0_usize;
    loop {
        SimRuntime::sleep(Duration::from_millis(4_000 + rng.below(12_000))).await;
        if api.is_over() {
            return;
        }
        if is_scoped(slot) && rng.bernoulli(300_000) {
            let remove = Request::Slot(SlotRequest::Remove(slot.to_owned()));
            api.request_any(&mut rng, "remove policy", remove).await;
            continue;
        }
        count += 1;
        let name = policies[count % policies.len()];
        let component = Bytes::from(format!("component {name} {count}"));
        if !api.put_component(&mut rng, &component).await {
            continue;
        }
        let digest = Digest::of(&component);
        let force = rng.bernoulli(500_000);
        let plan = plan(&mut rng);
        let has_stages = !plan.stages.is_empty();
        let request = Request::ApplyPolicy {
            config: String::new(),
            slot: slot.to_owned(),
            name: name.to_owned(),
            digest,
            force,
            allow_slow: false,
            plan,
            rules: Default::default(),
        };
        let Some(endpoint) = api.any(&mut rng) else { continue };
        let answer = api.request(&endpoint, "apply policy", request, TIMEOUT_MS).await;
        if let Some(Ok(Reply::Applied(view))) = answer {
            api.world().count(|stats| match slot {
                SLOT_BALANCER => stats.swaps += 1,
                SLOT_FAILURE => stats.failure_swaps += 1,
                _scoped => stats.scoped_swaps += 1,
            });
            // A scope that inherits its policy has no epoch for the shards to adopt.
            if is_scoped(slot) && view.digest == Digest::default() {
                continue;
            }
            // A canary is acknowledged when it starts. The epoch is then that of an earlier version.
            if has_stages && view.digest != digest {
                continue;
            }
            let layout = endpoint.handle.layout();
            api.world()
                .check(|checkers| checkers.policies.applied(slot, view.epoch, layout.shards()));
        }
    }
}
