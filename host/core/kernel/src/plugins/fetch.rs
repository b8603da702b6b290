//! Keeps this node's balancer versions in line with the log, and fetches missing components until
//! that succeeds. The native fallback routes meanwhile.
//!
//! A starting node is not ready until it has the active component. The wait is bounded, so that an
//! unavailable component cannot keep the node out. It also happens only once, so that a forced
//! activation cannot make a serving node unready.

use std::time::Duration;

use quorate_dispatch::{CONTROL_PPM, PolicyRef, SecondaryVersion, Versions};
use quorate_ledger::{FEATURE_LEVEL_CAPABILITIES, Policy, SLOT_BALANCER, SlotHistory};
use quorate_types::limits::PREPARE_TIMEOUT;
use quorate_types::rollout::WHOLE_PPM;
use quorate_types::{Digest, PolicyEpoch, Time};

use super::rollout::{current_rollout, history};
use super::{Cause, POLICY_DEFAULT, Plugins, is_loaded};
use crate::agents::Agents;
use crate::context::Ctx;
use crate::io::{Now, PreparationError};
use crate::message::Message;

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
        self.fetch.caught_up
    }

    /// Switches to the versions that the system group has activated or put on canary.
    pub(crate) fn sync_policy(&mut self, cx: &mut Ctx<'_>, agents: &Agents) {
        let active = cx.view.policy(SLOT_BALANCER);
        let stage = current_rollout(cx).map(|rollout| (rollout.policy.epoch, rollout.stage));
        let logged = (active.map_or(PolicyEpoch(0), |policy| policy.epoch), stage);
        if self.fetch.synced.replace(logged) != Some(logged) {
            let active = active.map_or_else(|| self.versions.active.clone(), reference);
            if active.epoch != self.versions.active.epoch {
                tracing::info!(policy = active.name, epoch = %active.epoch, "policy activated");
                (self.fetch.active_retry, self.fetch.active_error) = (None, None);
                if !is_loaded(cx, &active.digest) {
                    self.fetch_balancer(cx, agents, Cause::Active, active.digest);
                }
            }
            // A missing candidate gets no calls, because they would only measure its fallback.
            let mut candidate = history(cx).and_then(candidate);
            if let Some(missing) = candidate.take_if(|one| !is_loaded(cx, &one.policy.digest)) {
                self.fetch_balancer(cx, agents, Cause::Candidate, missing.policy.digest);
            }
            self.versions = Versions { active, secondary: candidate };
            cx.post(Message::PolicyChanged);
        }
        self.activations.finish_adopted(cx);
    }

    fn fetch_balancer(&mut self, cx: &mut Ctx<'_>, agents: &Agents, cause: Cause, digest: Digest) {
        self.prepare(cx, agents, cause, (SLOT_BALANCER.to_owned(), digest), None);
    }

    pub(super) fn on_active_fetched(
        &mut self,
        cx: &mut Ctx<'_>,
        result: Result<(), PreparationError>,
    ) {
        let fetch = &mut self.fetch;
        // Waiting helps only if the component was not found. A failed check would fail again.
        fetch.caught_up |= !matches!(result, Err(PreparationError::Absent(_)));
        let Err(error) = result else {
            (fetch.active_retry, fetch.active_error) = (None, None);
            return cx.post(Message::PolicyLoaded);
        };
        let is_new = fetch.active_error.replace(error.to_string()) != fetch.active_error;
        let doubled = fetch.active_retry.map(|(_at, backoff)| backoff * 2);
        let backoff = doubled.unwrap_or(ACTIVE_BACKOFF).min(ACTIVE_BACKOFF_MAX);
        fetch.active_retry = Some((cx.now.mono + backoff, backoff));
        let policy = &self.versions.active.name;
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
        result: Result<(), PreparationError>,
    ) {
        let Err(error) = result else {
            self.fetch.synced = None;
            return self.sync_policy(cx, agents);
        };
        let backoff =
            (2 * self.fetch.candidate_backoff).clamp(CANDIDATE_BACKOFF, CANDIDATE_BACKOFF_MAX);
        tracing::warn!(%error, ?backoff, "cannot load the candidate policy; retrying");
        self.fetch.candidate_retry_at = Some(cx.now.mono + backoff);
        self.fetch.candidate_backoff = backoff;
    }

    /// Retries at once, because the new peer may have the missing component.
    pub(crate) fn on_peer_up(&mut self, now: Now) {
        self.fetch.active_retry = self.fetch.active_retry.map(|_| (now.mono, ACTIVE_BACKOFF / 2));
    }

    pub(crate) fn tick_fetch(&mut self, cx: &mut Ctx<'_>, agents: &Agents) {
        let now = cx.now.mono;
        if !self.fetch.caught_up {
            // A component that embeds a language runtime takes long to compile.
            let wait =
                if self.is_preparing(Cause::Active) { PREPARE_TIMEOUT } else { STARTUP_WAIT };
            self.fetch.caught_up = now >= Time::ZERO + wait || self.has_active_policy(cx, agents);
        }
        if let Some((retry_at, _)) = self.fetch.active_retry.as_mut().filter(|(at, _)| *at <= now) {
            // Retry eventually even if the result never arrives.
            *retry_at = now + ACTIVE_BACKOFF_MAX;
            self.fetch_balancer(cx, agents, Cause::Active, self.versions.active.digest);
        }
        if current_rollout(cx).is_none() {
            self.fetch.candidate_backoff = Duration::ZERO;
        }
        if self.fetch.candidate_retry_at.take_if(|at| *at <= now).is_some() {
            self.fetch.synced = None;
            self.sync_policy(cx, agents);
        }
    }

    /// Whether this node has applied its own registration and has the component active there.
    fn has_active_policy(&self, cx: &Ctx<'_>, agents: &Agents) -> bool {
        let record = cx.view.node(cx.config.node);
        let is_applied = |own| record.is_some_and(|node| node.incarnation >= own);
        agents.node_incarnation().is_some_and(is_applied)
            && is_loaded(cx, &self.versions.active.digest)
    }
}

fn reference(policy: &Policy) -> PolicyRef {
    let is_native = policy.digest == Digest::default();
    PolicyRef {
        name: if is_native { POLICY_DEFAULT.to_owned() } else { policy.name.clone() },
        digest: policy.digest,
        epoch: policy.epoch,
        config: policy.config.to_vec(),
    }
}

/// The version that runs next to the active one: a canary, or the previous version while the new
/// one soaks. If the limits compare the two, the previous version always keeps a control share.
fn candidate(history: &SlotHistory) -> Option<SecondaryVersion> {
    let rollout = history.rollout.as_ref()?;
    let control_ppm = if rollout.plan.limits.compare() { CONTROL_PPM } else { 0 };
    // The control share is the end of the key range, so the same keys stay on the previous version.
    let new_up_to = WHOLE_PPM - control_ppm;
    let (policy, share) = match rollout.current_stage() {
        Some(stage) => (&rollout.policy, 0..stage.share_ppm.min(new_up_to)),
        None => (history.before.as_ref()?, new_up_to..WHOLE_PPM),
    };
    Some(SecondaryVersion { policy: reference(policy), share })
}
