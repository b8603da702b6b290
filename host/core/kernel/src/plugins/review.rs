//! Migrates the policy versions that were stored below feature level 28.
//!
//! The log has neither their signers, nor whether their error mode was chosen. After the raise, the
//! system group's leader loads each component, and logs its signer and whether it reads requests.

use std::time::Duration;

use quorate_ledger::{Review, SystemCommand};
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::plugin::PluginOrigin;
use quorate_types::policy_slot::PolicyKind;
use quorate_types::{GroupId, PolicyEpoch, Time};

use super::fail_closed::reads_request;
use super::fetch::reference;
use super::{Cause, Plugins};
use crate::agents::Agents;
use crate::context::Ctx;
use crate::io::PreparationError;

/// The delay before the second round. It doubles, since each round may cost compilations.
const BACKOFF: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_secs(320);

#[derive(Debug, Default)]
pub(super) struct Reviews {
    /// Set once no version needs a review. No later version does.
    are_done: bool,
    next_round_at: Time,
    backoff: Duration,
}

impl Plugins {
    pub(crate) fn tick_review(&mut self, cx: &mut Ctx<'_>, agents: &Agents) {
        let reviews = &mut self.reviews;
        let is_due = !reviews.are_done && reviews.next_round_at <= cx.now.mono;
        if !is_due || !cx.state.leads(GroupId::SYSTEM) || !cx.supports(FEATURE_LEVEL_SAFE_RUNS) {
            return;
        }

        let versions = cx.view.system().unreviewed_policies();
        let versions: Vec<_> = versions.map(|it| (it.epoch, it.slot.clone(), it.digest)).collect();
        reviews.are_done = versions.is_empty();
        reviews.backoff = (2 * reviews.backoff).clamp(BACKOFF, BACKOFF_MAX);
        reviews.next_round_at = cx.now.mono + reviews.backoff;

        for (epoch, slot, digest) in versions {
            let preparation = (Cause::Review(epoch), slot.clone());
            if !self.preparing.values().any(|other| *other == preparation) {
                self.prepare(cx, agents, Cause::Review(epoch), (slot, digest), None);
            }
        }
    }
}

/// Logs the review of a version. The next round repeats a review that fails or is lost.
pub(super) fn on_prepared(
    cx: &mut Ctx<'_>,
    slot: &str,
    epoch: PolicyEpoch,
    result: Result<Option<PluginOrigin>, PreparationError>,
) {
    let publisher = match result {
        Ok(origin) => origin.map(|origin| origin.publisher),
        Err(error) => return tracing::warn!(slot, %epoch, %error, "cannot review a stored policy"),
    };
    let mut versions = cx.view.system().unreviewed_policies();
    let Some(policy) = versions.find(|it| it.slot == slot && it.epoch == epoch) else { return };

    let reads_request = match PolicyKind::of_slot(slot) {
        Some(kind @ PolicyKind::Balancer) => reads_request(cx, &reference(kind, slot, policy)),
        Some(PolicyKind::Failure) | None => Some(false),
    };
    if let Some(reads_request) = reads_request
        && cx.state.leads(GroupId::SYSTEM)
    {
        let review = Review { slot: slot.to_owned(), epoch, publisher, reads_request };
        cx.propose(GroupId::SYSTEM, SystemCommand::ReviewPolicy(review));
    }
}
