//! Verification of council decisions, which set the council's members and pin slots to policies.
//! Requires feature level 8.
//!
//! A Raft leader could write anything to the log, so no node trusts it. Each node verifies a
//! decision when it applies the entry, against the members established by earlier decisions, and
//! all reach the same verdict. Two things are taken on trust: the council's genesis, from the first
//! entry that carries it, and a snapshot that the leader sends to a lagging node.

use quorate_proof::decision::Decision;
use quorate_proof::members::{Genesis, Members};
use quorate_types::council::{Followed, Heed};
use quorate_types::{EventKind, PolicyEpoch, Refusal, cbor};

use super::plugin_registry::{Item, Place};
use super::{Policy, System};
use crate::command::SLOT_BALANCER;
use crate::entry::Moment;
use crate::outcome::{CommandResult, Outcome};

/// Builds a denial. The audit log stores the text, so it must be the same in every release.
fn denied(why: &str) -> Refusal {
    Refusal::Denied(format!("the council did not decide this: {why}"))
}

impl System {
    /// Verifies a council decision and applies it.
    pub(crate) fn heed(
        &mut self,
        at: Moment,
        heed: &Heed,
        events: &mut Vec<EventKind>,
    ) -> CommandResult {
        let decision = read(heed).ok_or_else(|| denied("it is no decision"))?;
        let known = self.members().cloned();
        let known =
            known.or_else(|| begun(heed)).ok_or_else(|| denied("there is none like that"))?;
        if decision.certificate.epoch < known.council().epoch {
            // The signers may no longer be members, and their keys may have leaked.
            let why = "stale decision: the cluster already follows a later council epoch";
            return Err(Refusal::Conflict(why.to_owned()));
        }
        let members = known
            .after(&decision)
            .map_err(|_bad| denied("its certificate does not hold for the members of now"))?;
        self.store_item(Item::Members(Box::new(members)));
        self.withdraw_undecided(at, events);
        Ok(Outcome::Done)
    }

    /// Checks that the council has not pinned the slot to another policy.
    pub(crate) fn check_mandate(&self, policy: &Policy) -> Result<(), Refusal> {
        let Policy { slot, name, digest, config, epoch, .. } = policy;
        if *epoch == PolicyEpoch(0) && slot == SLOT_BALANCER {
            // The native default is part of every binary, so it is always allowed.
            return Ok(());
        }
        let mandate = self.members().and_then(|members| members.mandates().get(slot));
        let Some(mandate) = mandate.filter(|mandate| !mandate.allows(*digest, config)) else {
            return Ok(());
        };
        let wanted = mandate.component.unwrap_or_default().short();
        Err(Refusal::Denied(format!(
            "slot `{slot}` takes what the council has decided, which is {wanted}, and not `{name}` ({}): \
             `quorate bft slot` has it decide again",
            digest.short()
        )))
    }

    fn members(&self) -> Option<&Members> {
        let item = self.library.get(&Place::Members)?.as_ref();
        if let Item::Members(members) = item { Some(members) } else { None }
    }

    pub(crate) fn followed(&self) -> Option<Followed> {
        let members = self.members()?;
        let (council, mandates) = (members.council(), members.mandates().values().cloned());
        Some(Followed { council: council.id, epoch: council.epoch, mandates: mandates.collect() })
    }
}

fn read(heed: &Heed) -> Option<Decision> {
    cbor::decode(&heed.decision.0, usize::MAX).ok()
}

fn begun(heed: &Heed) -> Option<Members> {
    cbor::decode::<Genesis>(&heed.genesis.0, usize::MAX).ok()?.begin().ok()
}

/// Describes a decision for the audit log.
pub(crate) fn told(heed: &Heed) -> String {
    read(heed).map_or("which nobody can read".to_owned(), |decision| {
        let proof = decision.certificate;
        format!("of height {} in epoch {}", proof.height, proof.epoch)
    })
}
