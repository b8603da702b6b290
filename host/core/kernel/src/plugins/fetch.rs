//! Keeps this node's policy versions in line with the log, and fetches missing components until
//! that succeeds. The native fallback decides meanwhile.
//!
//! A starting node is not ready until it has the active component. The wait is bounded, so that an
//! unavailable component cannot keep the node out. It also happens only once, so that a forced
//! activation cannot make a serving node unready.

use std::time::Duration;

use quorate_dispatch::{CONTROL_PPM, PolicyRef, SecondaryVersion, Versions};
use quorate_ledger::{FEATURE_LEVEL_CAPABILITIES, Policy, SlotHistory};
use quorate_types::limits::PREPARE_TIMEOUT;
use quorate_types::rollout::WHOLE_PPM;
use quorate_types::{Digest, PolicyEpoch, Time};

use super::rollout::current_rollout;
use super::{Cause, Plugins, SlotState, is_loaded};
use crate::agents::Agents;
use crate::context::Ctx;
use crate::io::{Now, PreparationError};
use crate::message::{Message, PolicySlot};

/// The delay after a failed preparation. It doubles, since each attempt may cost a compilation.
const ACTIVE_BACKOFF: Duration = Duration::from_secs(1);
const ACTIVE_BACKOFF_MAX: Duration = Duration::from_secs(64);
const CANDIDATE_BACKOFF: Duration = Duration::from_secs(10);
const CANDIDATE_BACKOFF_MAX: Duration = Duration::from_secs(320);
/// The time from startup after which a node serves without a component that it cannot get.
const STARTUP_WAIT: Duration = Duration::from_secs(45);

#[derive(Debug, Default)]
pub(super) struct Fetch {
    /// The active epoch, and the rollout's epoch and stage, that the versions were built from.
    synced: Option<(PolicyEpoch, Option<(PolicyEpoch, u32)>)>,
    /// While the active component is missing: the time of the next attempt, and the last backoff.
    active_retry: Option<(Time, Duration)>,
    active_error: Option<String>,
    candidate_retry_at: Option<Time>,
    candidate_backoff: Duration,
    /// Whether the node has had the active component since startup, or has given up waiting.
    caught_up: bool,
}

impl Fetch {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.active_retry.map(|(at, _backoff)| at).into_iter().chain(self.candidate_retry_at).min()
    }

    pub(super) fn last_error(&self) -> Option<&str> {
        self.active_error.as_deref()
    }
}

impl Plugins {
    pub(crate) fn is_caught_up(&self) -> bool {
        PolicySlot::ALL.iter().all(|slot| self.slot(*slot).fetch.caught_up)
    }

    /// Switches to the versions that the system group has activated or put on canary.
    pub(crate) fn sync_policy(&mut self, cx: &mut Ctx<'_>, agents: &Agents) {
        for slot in PolicySlot::ALL {
            self.sync_slot(cx, agents, slot);
        }
        self.activations.finish_adopted(cx);
    }

    fn sync_slot(&mut self, cx: &mut Ctx<'_>, agents: &Agents, slot: PolicySlot) {
        let SlotState { versions, fetch, .. } = self.slot_mut(slot);
        let active = cx.view.policy(slot.name());
        let stage = current_rollout(cx, slot).map(|rollout| (rollout.policy.epoch, rollout.stage));
        let logged = (active.map_or(PolicyEpoch(0), |policy| policy.epoch), stage);
        if fetch.synced.replace(logged) == Some(logged) {
            return;
        }
        let active = active.map_or_else(|| versions.active.clone(), |it| reference(slot, it));
        if active.epoch != versions.active.epoch {
            let PolicyRef { name: policy, epoch, .. } = &active;
            tracing::info!(slot = slot.name(), policy, %epoch, "policy activated");
            (fetch.active_retry, fetch.active_error) = (None, None);
            if !is_loaded(cx, &active.digest) {
                self.fetch_active(cx, agents, slot, active.digest);
            }
        }
        // A missing candidate gets no calls, because they would only measure its fallback.
        let mut candidate = slot.history(cx).and_then(|history| candidate(slot, history));
        if let Some(missing) = candidate.take_if(|one| !is_loaded(cx, &one.policy.digest)) {
            let component = (slot.name().to_owned(), missing.policy.digest);
            self.prepare(cx, agents, Cause::Candidate(slot), component, None);
        }
        self.slot_mut(slot).versions = Versions { active, secondary: candidate };
        cx.post(Message::PolicyChanged(slot));
    }

    fn fetch_active(
        &mut self,
        cx: &mut Ctx<'_>,
        agents: &Agents,
        slot: PolicySlot,
        digest: Digest,
    ) {
        self.prepare(cx, agents, Cause::Active(slot), (slot.name().to_owned(), digest), None);
    }

    pub(super) fn on_active_fetched(
        &mut self,
        cx: &mut Ctx<'_>,
        slot: PolicySlot,
        result: Result<(), PreparationError>,
    ) {
        let SlotState { versions, fetch, .. } = self.slot_mut(slot);
        // Waiting helps only if the component was not found. A failed check would fail again.
        fetch.caught_up |= !matches!(result, Err(PreparationError::Absent(_)));
        let Err(error) = result else {
            (fetch.active_retry, fetch.active_error) = (None, None);
            return cx.post(Message::PolicyLoaded(slot));
        };
        let is_new = fetch.active_error.replace(error.to_string()) != fetch.active_error;
        let doubled = fetch.active_retry.map(|(_at, backoff)| backoff * 2);
        let backoff = doubled.unwrap_or(ACTIVE_BACKOFF).min(ACTIVE_BACKOFF_MAX);
        fetch.active_retry = Some((cx.now.mono + backoff, backoff));
        let policy = &versions.active.name;
        tracing::warn!(policy, %error, ?backoff, "cannot load the active policy; retrying");
        if let PreparationError::Denied(reason) = error
            && is_new
            && cx.supports(FEATURE_LEVEL_CAPABILITIES)
        {
            cx.report_denial(&format!("policy {policy}"), reason);
        }
    }

    pub(super) fn on_candidate_fetched(
        &mut self,
        cx: &mut Ctx<'_>,
        agents: &Agents,
        slot: PolicySlot,
        result: Result<(), PreparationError>,
    ) {
        let fetch = &mut self.slot_mut(slot).fetch;
        let Err(error) = result else {
            fetch.synced = None;
            return self.sync_policy(cx, agents);
        };
        let backoff = (2 * fetch.candidate_backoff).clamp(CANDIDATE_BACKOFF, CANDIDATE_BACKOFF_MAX);
        tracing::warn!(%error, ?backoff, "cannot load the candidate policy; retrying");
        fetch.candidate_retry_at = Some(cx.now.mono + backoff);
        fetch.candidate_backoff = backoff;
    }

    /// Retries at once, because the new peer may have the missing component.
    pub(crate) fn on_peer_up(&mut self, now: Now) {
        for SlotState { fetch, .. } in [&mut self.balancer, &mut self.failure] {
            fetch.active_retry = fetch.active_retry.map(|_| (now.mono, ACTIVE_BACKOFF / 2));
        }
    }

    pub(crate) fn tick_fetch(&mut self, cx: &mut Ctx<'_>, agents: &Agents) {
        for slot in PolicySlot::ALL {
            self.tick_slot(cx, agents, slot);
        }
    }

    fn tick_slot(&mut self, cx: &mut Ctx<'_>, agents: &Agents, slot: PolicySlot) {
        let (now, digest) = (cx.now.mono, self.versions(slot).active.digest);
        if !self.slot(slot).fetch.caught_up {
            // A component that embeds a language runtime takes long to compile.
            let is_preparing = self.is_preparing(Cause::Active(slot));
            let wait = if is_preparing { PREPARE_TIMEOUT } else { STARTUP_WAIT };
            self.slot_mut(slot).fetch.caught_up =
                now >= Time::ZERO + wait || is_registered(cx, agents) && is_loaded(cx, &digest);
        }
        let retry = self.slot_mut(slot).fetch.active_retry.as_mut();
        if let Some((retry_at, _)) = retry.filter(|(at, _)| *at <= now) {
            // Retry eventually even if the result never arrives.
            *retry_at = now + ACTIVE_BACKOFF_MAX;
            self.fetch_active(cx, agents, slot, digest);
        }
        let fetch = &mut self.slot_mut(slot).fetch;
        if current_rollout(cx, slot).is_none() {
            fetch.candidate_backoff = Duration::ZERO;
        }
        if fetch.candidate_retry_at.take_if(|at| *at <= now).is_some() {
            fetch.synced = None;
            self.sync_policy(cx, agents);
        }
    }
}

/// Whether this node has applied its own registration, and so every activation before it.
fn is_registered(cx: &Ctx<'_>, agents: &Agents) -> bool {
    let record = cx.view.node(cx.config.node);
    agents.node_incarnation().is_some_and(|own| record.is_some_and(|node| node.incarnation >= own))
}

fn reference(slot: PolicySlot, policy: &Policy) -> PolicyRef {
    let is_native = policy.digest == Digest::default();
    PolicyRef {
        name: if is_native { slot.default_policy().name } else { policy.name.clone() },
        digest: policy.digest,
        epoch: policy.epoch,
        config: policy.config.to_vec(),
    }
}

/// The version that runs next to the active one: a canary, or the previous version while the new
/// one soaks. If the limits compare the two, the previous version always keeps a control share.
fn candidate(slot: PolicySlot, history: &SlotHistory) -> Option<SecondaryVersion> {
    let rollout = history.rollout.as_ref()?;
    let control_ppm = if rollout.plan.limits.compare() { CONTROL_PPM } else { 0 };
    // The control share is the end of the key range, so the same keys stay on the previous version.
    let new_up_to = WHOLE_PPM - control_ppm;
    let (policy, share) = match rollout.current_stage() {
        Some(stage) => (&rollout.policy, 0..stage.share_ppm.min(new_up_to)),
        None => (history.before.as_ref()?, new_up_to..WHOLE_PPM),
    };
    Some(SecondaryVersion { policy: reference(slot, policy), share })
}
