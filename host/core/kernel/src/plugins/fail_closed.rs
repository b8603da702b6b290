//! Keeps a rollout from giving the requests of a balancer that fails closed to one that does not.
//!
//! Such a balancer may exclude agents that its predecessor picks. If the predecessor does not fail
//! closed too, it is no target for an automatic rollback, and so the balancer has no soak period.

use quorate_dispatch::PolicyRef;
use quorate_ledger::{Policy, SlotHistory};
use quorate_policy::Inputs;
use quorate_types::policy_slot::{OnError, PolicyKind};
use quorate_types::rollout::Plan;
use quorate_types::{Digest, RequestError};

use super::fetch::reference;
use crate::context::Ctx;
use crate::message::ApplySpec;

/// Whether a balancer routes by what a request asks for. `None` if this node cannot open it.
pub(super) fn reads_request(cx: &Ctx<'_>, policy: &PolicyRef) -> Option<bool> {
    let source = &cx.state.source;
    if policy.is_withdrawn || !source.ready(&policy.digest) {
        return None;
    }

    let mut instance = source.open(policy, cx.config.seed, None);
    let reads = instance.balancer().inputs().is_some_and(Inputs::reads_request);
    (!instance.fell_back()).then_some(reads)
}

/// The plan by which a prepared version is rolled out. Fails with `Invalid` for a canary that would
/// leave the other requests to a policy that ignores what they ask for.
pub(super) fn plan_for(cx: &Ctx<'_>, spec: &ApplySpec) -> Result<Plan, RequestError> {
    let ApplySpec { slot, name, digest, plan, config, rules, .. } = spec;
    let predecessor = cx.view.policy(slot).filter(|active| active.fails_closed());
    if rules.on_error != OnError::Reject || predecessor.is_some_and(|it| !it.is_withdrawn()) {
        return Ok(plan.clone());
    }

    let policy = PolicyRef {
        slot: slot.clone(),
        name: name.clone(),
        digest: *digest,
        config: config.clone().into(),
        on_error: rules.on_error,
        ..PolicyRef::default()
    };
    let has_canary = plan.stages.iter().any(|stage| stage.share_ppm > 0);
    if has_canary && predecessor.is_none() && reads_request(cx, &policy) != Some(false) {
        return Err(RequestError::Invalid(format!(
            "`{name}` routes by the request, and a canary would leave the other requests to a \
             policy that may send them anywhere; apply this version without --canary, or try it \
             with --shadow"
        )));
    }
    Ok(Plan { soak_ms: 0, ..plan.clone() })
}

/// Whether the active version soaks beside a predecessor that must not get its requests. The
/// version was then closed by a review, or its predecessor was excluded after the rollout began.
pub(super) fn lacks_rollback_target(cx: &Ctx<'_>, history: &SlotHistory) -> bool {
    let soaking = history.rollout.as_ref().filter(|rollout| rollout.current_stage().is_none());
    soaking.is_some_and(|rollout| rollout.policy.fails_closed())
        && !cx.view.system().rollback_fails_closed(&history.slot)
}

/// The reason to refuse an operator's rollback of the active version, if there is one.
pub(super) fn refuse_rollback(cx: &Ctx<'_>, active: &Policy) -> Option<String> {
    let Policy { slot, name, .. } = active;
    let before = cx.view.system().slot_history(slot)?.before.as_ref()?;
    let is_refused = before.digest == Digest::default()
        && active.fails_closed()
        && reads_request(cx, &reference(PolicyKind::Balancer, slot, active)) != Some(false);

    is_refused.then(|| {
        format!(
            "`{name}` fails closed, and slot `{slot}` has no earlier version, so its requests could \
             reach any agent; replace it instead: {}",
            super::rollout::command("apply POLICY", slot)
        )
    })
}
