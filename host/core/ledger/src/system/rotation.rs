//! The record of the cluster secret's rotation (feature level 24). It holds only ids of secrets.

use std::sync::Arc;

use quorate_types::rotation::{Phase, Rotation, RotationStep, SecretId};
use quorate_types::{RequestError, Time};

use super::access::Access;
use super::secrets::Secrets;
use super::table::{Item, Stored, Table};
use crate::outcome::{Outcome, StepResult};

/// Retired ids. A server that was offline for more rotations than this must be replaced.
const RETIRED_MAX: usize = 64;

fn conflict<T>(reason: String) -> Result<T, RequestError> {
    Err(RequestError::Conflict(reason))
}

#[derive(Clone, Debug)]
pub(crate) struct Rotations {
    latest: Table<(), Arc<Rotation>>,
}

impl Rotations {
    pub(super) fn new() -> Self {
        Self { latest: Table::new(|(), rotation| Item::Rotation(rotation)) }
    }

    pub(super) fn table(&self) -> &dyn Stored {
        &self.latest
    }

    pub(crate) fn latest(&self) -> Option<&Rotation> {
        self.latest.get(&()).map(Arc::as_ref)
    }

    /// Whether the step has already been taken, so that a repetition changes nothing.
    pub(super) fn has_taken(&self, step: RotationStep) -> bool {
        let (new, phase) = match step {
            RotationStep::Start { new, .. } => (new, Phase::Trust),
            RotationStep::Enter(new, phase) => (new, phase),
        };
        self.latest().is_some_and(|it| {
            it.new == new && (it.phase == phase || (phase..Phase::Abort).contains(&it.phase))
        })
    }

    pub(super) fn take_step(
        &mut self,
        now: Time,
        step: RotationStep,
        secrets: &Secrets,
        access: &mut Access,
    ) -> StepResult {
        if self.has_taken(step) {
            return Ok(Outcome::Done);
        }

        let mut rotation = match step {
            RotationStep::Start { old, new } => self.started(now, old, new)?,
            RotationStep::Enter(new, phase) => self.entered(now, new, phase, secrets)?,
        };
        rotation.retired.drain(..rotation.retired.len().saturating_sub(RETIRED_MAX));

        if rotation.phase == Phase::Retire {
            access.revoke_open_invitations(now);
        }
        self.latest.insert((), rotation);
        Ok(Outcome::Done)
    }

    fn started(&self, now: Time, old: SecretId, new: SecretId) -> Result<Rotation, RequestError> {
        let mut rotation = Rotation::new(old, new, now);
        if let Some(last) = self.latest() {
            if last.is_open() {
                return conflict(format!(
                    "a rotation to secret {} is in the phase `{}`; finish or abort it first",
                    last.new, last.phase
                ));
            }
            rotation.retired.clone_from(&last.retired);
            // The operator has replaced that secret by hand.
            rotation.retired.extend(last.secrets().iter().filter(|id| *id != old));
        }
        if rotation.retired.contains(&old) {
            return conflict(format!("the server still uses the retired secret {old}; try again"));
        }
        if new == old || rotation.retired.contains(&new) {
            return conflict(format!("the cluster has used secret {new} before; create a new one"));
        }
        Ok(rotation)
    }

    fn entered(
        &self,
        now: Time,
        new: SecretId,
        phase: Phase,
        secrets: &Secrets,
    ) -> Result<Rotation, RequestError> {
        let Some(mut rotation) = self.latest().filter(|it| it.new == new).cloned() else {
            return conflict(format!("no rotation to secret {new} is in progress"));
        };
        match (rotation.phase, phase) {
            (Phase::Trust, Phase::Issue) => {}
            (Phase::Trust | Phase::Issue, Phase::Abort) => rotation.retired.push(new),
            (Phase::Issue, Phase::Retire) => {
                let mut secrets = secrets.iter();
                if let Some((id, _)) = secrets.find(|(_, it)| it.value.key_id == rotation.old.0) {
                    return conflict(format!(
                        "secret `{}` in namespace `{}` still uses the old key; try again, or set \
                         or remove it",
                        id.name, id.namespace
                    ));
                }
                rotation.retired.push(rotation.old);
            }
            (from, to) => {
                return conflict(format!("the phase `{to}` cannot follow the phase `{from}`"));
            }
        }

        rotation.phase = phase;
        rotation.updated = now;
        Ok(rotation)
    }

    pub(super) fn clear(&mut self) {
        self.latest.clear();
    }

    pub(super) fn restore(&mut self, rotation: Arc<Rotation>) {
        self.latest.insert((), rotation);
    }
}
