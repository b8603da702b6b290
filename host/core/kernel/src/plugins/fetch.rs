//! Keeps this node's policy versions in line with the log, and fetches missing components until
//! that succeeds. Meanwhile work waits, or the native fallback decides (`Pools::is_loading`).
//!
//! A starting node is not ready until it has the active component. The wait is bounded, so that an
//! unavailable component cannot keep the node out. It also happens only once, so that a forced
//! activation cannot make a serving node unready.

use std::time::Duration;

use quorate_dispatch::{CONTROL_PPM, PolicyRef, Scopes, SecondaryVersion, Versions};
use quorate_ledger::{Policy, SlotHistory};
use quorate_types::limits::PREPARE_TIMEOUT;
use quorate_types::policy_slot::{OnError, PolicyKind, PolicySlotName};
use quorate_types::rollout::WHOLE_PPM;
use quorate_types::{Digest, PolicyEpoch, Time};

use super::fail_closed::lacks_rollback_target;
use super::slot::default_policy;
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

/// The parts of a slot in the log that its versions are built from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Logged {
    /// The active version, the rollout's and the previous one: the epoch, the error mode, and
    /// whether it is withdrawn. The last two can change within an epoch.
    versions: [Option<(PolicyEpoch, OnError, bool)>; 3],
    stage: Option<u32>,
}

impl Logged {
    fn new(active: Option<&Policy>, history: Option<&SlotHistory>) -> Self {
        let rollout = history.and_then(|history| history.rollout.as_ref());
        let previous = history.and_then(|history| history.before.as_ref());
        let versions = [active, rollout.map(|rollout| &rollout.policy), previous];

        let describe = |it: &Policy| (it.epoch, it.rules.on_error, it.is_withdrawn());
        let versions = versions.map(|version| version.map(describe));
        Self { versions, stage: rollout.map(|rollout| rollout.stage) }
    }
}

#[derive(Debug, Default)]
pub(super) struct Fetch {
    synced: Option<Logged>,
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

    /// Whether the slot had a rollout when it was last compared with the log.
    pub(super) const fn has_rollout(&self) -> bool {
        matches!(self.synced, Some(Logged { stage: Some(_), .. }))
    }

    pub(super) fn last_error(&self) -> Option<&str> {
        self.active_error.as_deref()
    }
}

impl Plugins {
    pub(crate) fn is_caught_up(&self) -> bool {
        self.slots.values().all(|slot| slot.fetch.caught_up)
    }

    /// Switches to the versions that the system group has activated or put on canary.
    pub(crate) fn sync_policy(&mut self, cx: &mut Ctx<'_>, agents: &Agents) {
        for kind in PolicyKind::ALL {
            let mut has_changed = self.sync_scoped_slots(cx, kind);
            let slots = self.slots.keys().filter(|slot| slot.kind == kind);
            for slot in slots.copied().collect::<Vec<_>>() {
                has_changed |= self.sync_slot(cx, agents, slot);
            }
            if !has_changed {
                continue;
            }

            let scoped = self.slots.values().filter(|it| it.id.kind == kind && it.is_scoped());
            let scoped = scoped.map(|slot| (&slot.scope, &slot.versions)).collect();
            let scopes = Scopes::new(&self.versions(kind).active, &scoped);
            self.scopes.insert(kind, scopes);
            cx.post(Message::PolicyChanged(kind));
        }
    }

    /// Adds the scoped slots that are new in the log. Returns whether it removed any others.
    fn sync_scoped_slots(&mut self, cx: &Ctx<'_>, kind: PolicyKind) -> bool {
        let caught_up = self.is_caught_up();
        for name in cx.view.system().scoped_slots(kind).filter_map(PolicySlotName::parse) {
            let mut slot = SlotState::new(name);
            slot.fetch.caught_up = caught_up;
            self.slots.entry(slot.id).or_insert(slot);
        }

        let before = self.slots.len();
        self.slots
            .retain(|id, slot| id.kind != kind || !slot.is_scoped() || slot.history(cx).is_some());
        self.slots.len() < before
    }

    /// Returns whether the slot's versions may have changed.
    fn sync_slot(&mut self, cx: &mut Ctx<'_>, agents: &Agents, id: PolicySlot) -> bool {
        let Some(slot) = self.slots.get_mut(&id) else { return false };
        let active = cx.view.policy(&slot.name);
        let logged = Logged::new(active, slot.history(cx));
        if slot.fetch.synced.replace(logged) == Some(logged) {
            return false;
        }
        if logged.stage.is_none() {
            slot.fetch.candidate_backoff = Duration::ZERO;
        }

        let active =
            active.map_or_else(|| default_policy(id.kind), |it| reference(id.kind, &slot.name, it));
        if active.is_withdrawn {
            slot.fetch.active_retry = None;
        }
        let mut missing = Vec::new();
        if active.epoch != slot.versions.active.epoch {
            let PolicyRef { name: policy, epoch, .. } = &active;
            tracing::info!(slot = slot.name, policy, %epoch, "policy activated");
            slot.fetch.active_retry = None;
            slot.fetch.active_error = None;
            if !is_loaded(cx, &active.digest) {
                missing.push((Cause::Active(id), active.digest));
            }
        }

        // A missing candidate gets no calls, because they would only measure its fallback.
        let history = slot.history(cx).filter(|history| !lacks_rollback_target(cx, history));
        let mut candidate = history.and_then(|history| candidate(id.kind, &slot.name, history));
        if let Some(absent) = candidate.take_if(|one| !is_loaded(cx, &one.policy.digest)) {
            missing.push((Cause::Candidate(id), absent.policy.digest));
        }

        // The component that runs until now must stay cached while its successor is prepared.
        let name = slot.name.clone();
        for (cause, digest) in missing {
            self.prepare(cx, agents, cause, (name.clone(), digest), None);
        }
        let versions = Versions { active, secondary: candidate };
        self.slots.entry(id).and_modify(|slot| slot.versions = versions);
        true
    }

    pub(super) fn on_active_fetched(
        &mut self,
        cx: &mut Ctx<'_>,
        slot: PolicySlot,
        digest: Digest,
        result: Result<(), PreparationError>,
    ) {
        // The version may have been replaced meanwhile.
        let state = self.slots.get_mut(&slot).filter(|it| it.versions.active.digest == digest);
        let Some(SlotState { versions, fetch, .. }) = state else { return };

        // Waiting helps only if the component was not found. A failed check would fail again.
        fetch.caught_up |= !matches!(result, Err(PreparationError::Absent(_)));
        let Err(error) = result else {
            (fetch.active_retry, fetch.active_error) = (None, None);
            return cx.post(Message::PolicyLoaded(slot.kind, digest));
        };
        let is_new = fetch.active_error.replace(error.to_string()) != fetch.active_error;
        let doubled = fetch.active_retry.map(|(_at, backoff)| backoff * 2);
        let backoff = doubled.unwrap_or(ACTIVE_BACKOFF).min(ACTIVE_BACKOFF_MAX);
        fetch.active_retry = Some((cx.now.mono + backoff, backoff));
        let policy = &versions.active.name;
        tracing::warn!(policy, %error, ?backoff, "cannot load the active policy; retrying");
        if let PreparationError::Denied(reason) = error
            && is_new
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
        let Some(SlotState { fetch, .. }) = self.slots.get_mut(&slot) else { return };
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
        for SlotState { fetch, .. } in self.slots.values_mut() {
            fetch.active_retry = fetch.active_retry.map(|_| (now.mono, ACTIVE_BACKOFF / 2));
        }
    }

    pub(crate) fn tick_fetch(&mut self, cx: &mut Ctx<'_>, agents: &Agents) {
        let now = cx.now.mono;
        let is_due =
            |fetch: &Fetch| !fetch.caught_up || fetch.poll_timeout().is_some_and(|at| at <= now);
        let due = self.slots.values().filter(|slot| is_due(&slot.fetch)).map(|slot| slot.id);
        for slot in due.collect::<Vec<_>>() {
            self.tick_slot(cx, agents, slot);
        }
    }

    fn tick_slot(&mut self, cx: &mut Ctx<'_>, agents: &Agents, slot: PolicySlot) {
        // A component that embeds a language runtime takes long to compile.
        let is_preparing = self.is_preparing(Cause::Active(slot));
        let wait = if is_preparing { PREPARE_TIMEOUT } else { STARTUP_WAIT };
        let Some(SlotState { name, versions, fetch, .. }) = self.slots.get_mut(&slot) else {
            return;
        };
        let now = cx.now.mono;
        let digest = versions.active.digest;
        fetch.caught_up |=
            now >= Time::ZERO + wait || is_registered(cx, agents) && is_loaded(cx, &digest);

        let is_candidate_due = fetch.candidate_retry_at.take_if(|at| *at <= now).is_some();
        if is_candidate_due {
            fetch.synced = None;
        }
        if let Some((retry_at, _)) = fetch.active_retry.as_mut().filter(|(at, _)| *at <= now) {
            // Retry eventually even if the result never arrives.
            *retry_at = now + ACTIVE_BACKOFF_MAX;
            let component = (name.clone(), digest);
            self.prepare(cx, agents, Cause::Active(slot), component, None);
        }
        if is_candidate_due {
            self.sync_policy(cx, agents);
        }
    }
}

/// Whether this node has applied its own registration, and so every activation before it.
fn is_registered(cx: &Ctx<'_>, agents: &Agents) -> bool {
    let record = cx.view.node(cx.config.node);
    agents.node_incarnation().is_some_and(|own| record.is_some_and(|node| node.incarnation >= own))
}

pub(super) fn reference(kind: PolicyKind, slot: &str, policy: &Policy) -> PolicyRef {
    let is_native = policy.digest == Digest::default();
    PolicyRef {
        slot: slot.to_owned(),
        name: if is_native { default_policy(kind).name } else { policy.name.clone() },
        digest: if policy.is_withdrawn() { Digest::default() } else { policy.digest },
        epoch: policy.epoch,
        config: policy.config.to_vec(),
        on_error: policy.rules.on_error,
        is_withdrawn: policy.is_withdrawn(),
    }
}

/// The version that runs next to the active one: a canary, or the previous version while the new
/// one soaks. If the limits compare the two, the previous version always keeps a control share.
fn candidate(kind: PolicyKind, slot: &str, history: &SlotHistory) -> Option<SecondaryVersion> {
    let rollout = history.rollout.as_ref()?;
    let control_ppm = if rollout.criteria().compare() { CONTROL_PPM } else { 0 };
    // The control share is the end of the key range, so the same keys stay on the previous version.
    let new_up_to = WHOLE_PPM - control_ppm;
    let (policy, share) = match rollout.current_stage() {
        Some(stage) => (&rollout.policy, 0..stage.share_ppm.min(new_up_to)),
        None => (history.before.as_ref()?, new_up_to..WHOLE_PPM),
    };
    Some(SecondaryVersion { policy: reference(kind, slot, policy), share })
}
