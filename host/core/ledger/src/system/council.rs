//! Verifies council decisions, which set its members and pin slots to policies (feature level 8).
//!
//! A Raft leader could write anything to the log, so no node trusts it. Each node verifies a
//! decision when it applies the entry, against the members established by earlier decisions, and
//! all reach the same verdict. Two things are taken on trust: the council's genesis, from the first
//! entry that carries it, and a snapshot that the leader sends to a lagging node.

use std::sync::Arc;

use quorate_signing::decision::Decision;
use quorate_signing::members::{Genesis, Members};
use quorate_types::council::{ApplyDecision, FollowedCouncil};
use quorate_types::policy_slot::{PolicyKind, is_scoped};
use quorate_types::{Digest, PolicyEpoch, RequestError, cbor};

use super::records::{Policy, has_default};
use super::table::{Item, Stored, Table};

/// Builds a denial. The audit log stores the text, so it must be the same in every release.
fn denied(reason: &str) -> RequestError {
    RequestError::Denied(format!("the council did not decide this: {reason}"))
}

#[derive(Clone, Debug)]
pub(crate) struct Council {
    /// The council's members and the slots that it has pinned.
    members: Table<(), Arc<Members>>,
}

impl Council {
    pub(super) fn new() -> Self {
        Self { members: Table::new(|(), members| Item::Members(members)) }
    }

    pub(super) fn table(&self) -> &dyn Stored {
        &self.members
    }

    /// Verifies a council decision and applies it.
    pub(super) fn follow(&mut self, proof: &ApplyDecision) -> Result<(), RequestError> {
        let decision = decode_decision(proof).ok_or_else(|| denied("it is no decision"))?;
        let known = self.members().cloned();
        let known = known
            .or_else(|| genesis_members(proof))
            .ok_or_else(|| denied("there is none like that"))?;
        if decision.certificate.epoch < known.council().epoch {
            // The signers may no longer be members, and their keys may have leaked.
            let reason = "stale decision: the cluster already follows a later council epoch";
            return Err(RequestError::Conflict(reason.to_owned()));
        }

        let members = known
            .after(&decision)
            .map_err(|_error| denied("its certificate does not hold for the members of now"))?;
        self.members.insert((), members);
        Ok(())
    }

    /// Checks that the council has not pinned the slot to another policy.
    pub(super) fn check_pinned(&self, policy: &Policy, level: u32) -> Result<(), RequestError> {
        let Policy { slot, name, digest, config, epoch, .. } = policy;
        if *epoch == PolicyEpoch(0) && has_default(slot, level) {
            // The native default is part of every binary, so it is always allowed.
            return Ok(());
        }
        if is_scoped(slot) && *digest == Digest::default() {
            return Ok(());
        }

        // The pin of the cluster's slot covers every scope, or a scope would be a way around it.
        let names = PolicyKind::of_slot(slot).map(PolicyKind::name).into_iter().chain([&**slot]);
        let mut pins = names.filter_map(|name| self.members()?.pins().get(name));
        let Some(pin) = pins.find(|pin| !pin.allows(*digest, config)) else {
            return Ok(());
        };
        let pinned = pin.component.unwrap_or_default().short();
        Err(RequestError::Denied(format!(
            "slot `{slot}` takes what the council has decided, which is {pinned}, and not `{name}` ({}): \
             `quorate bft slot` has it decide again",
            digest.short()
        )))
    }

    fn members(&self) -> Option<&Members> {
        self.members.get(&()).map(|members| &**members)
    }

    pub(crate) fn followed(&self) -> Option<FollowedCouncil> {
        let members = self.members()?;
        let council = members.council();
        let mandates = members.pins().values().cloned().collect();
        Some(FollowedCouncil { council: council.id, epoch: council.epoch, mandates })
    }

    pub(super) fn clear(&mut self) {
        self.members.clear();
    }

    pub(super) fn restore(&mut self, members: Arc<Members>) {
        self.members.insert((), members);
    }
}

fn decode_decision(proof: &ApplyDecision) -> Option<Decision> {
    cbor::decode(&proof.decision.0, usize::MAX).ok()
}

fn genesis_members(proof: &ApplyDecision) -> Option<Members> {
    cbor::decode::<Genesis>(&proof.genesis.0, usize::MAX).ok()?.initial_members().ok()
}

pub(super) fn describe(proof: &ApplyDecision) -> String {
    decode_decision(proof).map_or("which nobody can read".to_owned(), |decision| {
        let certificate = decision.certificate;
        format!("of height {} in epoch {}", certificate.height, certificate.epoch)
    })
}
